#!/usr/bin/env python3
"""Usage: write.py ORDERS_BINARY POSTGRES_URL ARCHIVE.tar.gz

Records what a release of `orders` stores. The database must be empty, and `pg_dump` on PATH.
"""

import contextlib
import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.request
from pathlib import Path

TOKEN = "test-admin-token"
SMALL_LOG = {"LOG_SEGMENT_BYTES": "16384", "LOG_UNSEALED_SEGMENTS": "1"}


def send(url: str, body: object = None, key: str = "") -> bytes:
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    headers |= {"idempotency-key": key} if key else {}
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
    return urllib.request.urlopen(request, timeout=30).read()


@contextlib.contextmanager
def serve(binary: Path, settings: dict[str, str], *arguments: str):
    """Runs a node, and yields the URLs of its service and its admin API."""
    variables = {f"DURACTOR_{key}": it for key, it in {**settings, "ADMIN_TOKEN": TOKEN}.items()}
    command = [binary, "serve", "--listen=127.0.0.1:0", "--admin=127.0.0.1:0", *arguments]
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True) as node:
        try:
            yield [node.stdout.readline().split()[-1] for _ in range(2)]
        finally:
            node.terminate()


def fill(service: str, name: str) -> None:
    """Writes orders, a finished saga and a snapshot, and saves the node's answers."""
    line = {"sku": "tea", "quantity": 1, "unit_cents": 500}
    send(f"{service}/accounts/buyer/deposit", {"cents": 2000}, "deposit")
    send(f"{service}/depot/stock", {"sku": "tea", "pieces": 10}, "stock")
    orders = []
    for n in range(4):
        placed = send(f"{service}/orders", {"customer": f"Zoë {n}", "lines": [line]}, f"order-{n}")
        orders.append(f"/orders/{json.loads(placed)['id']}")
    send(f"{service}{orders[0]}/checkout", {"account": "buyer", "amount_cents": 500}, "buy")
    for n in range(130):
        send(f"{service}{orders[1]}/lines", line, f"line-{n}")
    # The saga, the projections and the backup finish in the background.
    time.sleep(5)
    paths = ["/accounts/buyer", "/depot", "/orders", f"{orders[0]}/checkout", *orders]
    paths += [f"{order}/history?limit=1000" for order in orders]
    answers = {path: json.loads(send(service + path)) for path in paths}
    Path(f"{name}.json").write_text(json.dumps(answers))


def main(binary: Path, database: str, archive: Path) -> None:
    with serve(binary, SMALL_LOG, "--data=plain") as (service, admin):
        fill(service, "plain")
        Path("export.jsonl").write_bytes(send(f"{admin}/api/v1/export"))
    with serve(binary, {**SMALL_LOG, "LOG_COMPRESSION": "lz4"}, "--data=compressed") as (service, _):
        fill(service, "compressed")
    Path("key").write_text(os.urandom(32).hex())
    backed_up = {"ENCRYPTION_KEY_FILE": "key", "BACKUP_URL": Path("backup").absolute().as_uri()}
    with serve(binary, SMALL_LOG | backed_up, "--data=encrypted") as (service, _):
        fill(service, "encrypted")
    with tempfile.TemporaryDirectory() as node:
        subprocess.run([binary, "certs", f"--dir={node}", "--nodes=1"], check=True)
        settings = {"JOURNAL_URL": database, "CLUSTER_SHARDS": "6"}
        arguments = [f"--config={node}/node1.toml", "--bootstrap", f"--postgres={database}"]
        with serve(binary, settings, *arguments) as (service, _):
            fill(service, "postgres")
    dump = ["pg_dump", "--inserts", "--no-owner", "--no-privileges", database]
    lines = subprocess.check_output(dump, text=True).splitlines(keepends=True)
    # Lines that start with a backslash are commands for psql.
    Path("postgres.sql").write_text("".join(it for it in lines if not it.startswith("\\")))
    with tarfile.open(archive, "w:gz") as tar:
        tar.add(".")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    arguments = Path(sys.argv[1]).resolve(), sys.argv[2], Path(sys.argv[3]).resolve()
    with tempfile.TemporaryDirectory() as root:
        os.chdir(root)
        main(*arguments)
