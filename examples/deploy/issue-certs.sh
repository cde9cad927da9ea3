#!/bin/sh
# Usage: issue-certs.sh CA_DIR TLS_DIR
# Creates a CA in CA_DIR, and each node's files in TLS_DIR/orders-N. Keeps what already exists.
set -eu
ca=$1 tls=$2
[ -e "$ca/ca.pem" ] || duractor certs ca --dir "$ca" --cluster orders
for node in 1 2 3; do
    [ -e "$ca/node-$node.pem" ] || duractor certs node --dir "$ca" "$node"
    to="$tls/orders-$((node - 1))"
    [ -e "$to/tls.key" ] && continue
    install -D -m 644 "$ca/ca.pem" "$to/ca.crt"
    install -m 644 "$ca/node-$node.pem" "$to/tls.crt"
    install -m 600 "$ca/node-$node.key" "$to/tls.key"
done
