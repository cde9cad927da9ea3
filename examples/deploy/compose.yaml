# Three nodes behind HAProxy:
#   export DURACTOR_ADMIN_TOKEN=$(openssl rand -hex 24)
#   docker compose up --build
# Orders are then served on 127.0.0.1:8080, and the dashboard on 127.0.0.1:9400.
name: orders

x-node: &node
  image: orders
  pull_policy: never
  command: [serve, --listen, "0.0.0.0:8080", --no-cluster-routes, --shutdown-delay, 2s]
  environment:
    DURACTOR_CONFIG: /etc/orders/orders.toml
    DURACTOR_ADMIN_TOKEN: ${DURACTOR_ADMIN_TOKEN:?set it to a long random token}
    # Only the proxy's ports leave the containers' own network, and only on loopback.
    DURACTOR_ADMIN_ALLOW_PLAINTEXT: "true"
  depends_on:
    certs: { condition: service_completed_successfully }
  restart: unless-stopped
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  certs:
    image: orders
    pull_policy: build
    build: { context: ../.., dockerfile: examples/deploy/Dockerfile }
    entrypoint: [/bin/sh, /issue-certs.sh, /var/lib/orders/ca, /etc/orders/tls]
    volumes: ["./issue-certs.sh:/issue-certs.sh:ro", "ca:/var/lib/orders", "tls:/etc/orders/tls"]

  orders-0:
    <<: *node
    hostname: orders-0
    volumes:
      - data-0:/var/lib/orders
      - &config ./orders.toml:/etc/orders/orders.toml:ro
      - &tls tls:/etc/orders/tls:ro
  orders-1:
    <<: *node
    hostname: orders-1
    volumes: ["data-1:/var/lib/orders", *config, *tls]
  orders-2:
    <<: *node
    hostname: orders-2
    volumes: ["data-2:/var/lib/orders", *config, *tls]

  proxy:
    image: haproxy:3.2
    command: [haproxy, -db, -f, /etc/haproxy.cfg]
    volumes: ["./haproxy.cfg:/etc/haproxy.cfg:ro"]
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:9400:9400"]
    restart: unless-stopped

volumes: { ca: {}, tls: {}, data-0: {}, data-1: {}, data-2: {} }
