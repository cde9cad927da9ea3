# Scrapes three nodes and evaluates the alert rules. Use one job for each cluster, and begin its name
# with "duractor". See docs/reference/metrics.md.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: duractor
    # The file contains the token of a user with the viewer role. If the nodes set admin.tls_cert,
    # also set `scheme: https` and `tls_config`.
    authorization:
      credentials_file: token
    static_configs:
      # Each node's admin address. Do not scrape through a load balancer.
      - targets: ["orders-0:9400", "orders-1:9400", "orders-2:9400"]
