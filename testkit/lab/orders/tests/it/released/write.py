#!/usr/bin/env python3
"""Usage: write.py ORDERS_BINARY POSTGRES_URL ARCHIVE.tar.gz PART...

Records what a release of `orders` stores. The database must be empty, and `pg_dump` on PATH.
Each part is a function below. These were written with the binary of their commit:

    9d77486b.tar.gz  directories postgres
    8e684baf.tar.gz  tiered_with_redundant_backup postgres_version_3
    98f1b5a0.tar.gz  unencrypted_tiered postgres
    32276f8a.tar.gz  unencrypted_tiered postgres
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


def encrypted() -> dict[str, str]:
    """Returns the setting of the archive's encryption key, and creates that if it is missing."""
    if not Path("key").exists():
        Path("key").write_text(os.urandom(32).hex())
    return {"ENCRYPTION_KEY_FILE": "key"}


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


def directories(binary: Path, _: str) -> None:
    with serve(binary, SMALL_LOG, "--data=plain") as (service, admin):
        fill(service, "plain")
        Path("export.jsonl").write_bytes(send(f"{admin}/api/v1/export"))
    with serve(binary, {**SMALL_LOG, "LOG_COMPRESSION": "lz4"}, "--data=compressed") as (service, _):
        fill(service, "compressed")
    backed_up = encrypted() | {"BACKUP_URL": Path("backup").absolute().as_uri()}
    with serve(binary, SMALL_LOG | backed_up, "--data=encrypted") as (service, _):
        fill(service, "encrypted")


def tiered_with_redundant_backup(binary: Path, _: str, is_encrypted: bool = True) -> None:
    places = [Path(name).absolute() for name in ["tier", "backup-1", "backup-2", "backup-3"]]
    for place in places:
        place.mkdir()
    tier, *backups = [place.as_uri() for place in places]
    settings = {"TIER_URL": tier, "TIER_AFTER_MS": "1", "BACKUP_URL": ",".join([*backups, "parity=1"])}
    settings |= encrypted() if is_encrypted else {}
    with serve(binary, SMALL_LOG | settings, "--data=tiered") as (service, _):
        fill(service, "tiered")
        while not any(Path("tier").glob("*/files/*/*")):
            time.sleep(1)
        time.sleep(5)


def unencrypted_tiered(binary: Path, database: str) -> None:
    """Writes the same without encryption, which makes the archive much smaller."""
    tiered_with_redundant_backup(binary, database, is_encrypted=False)


def postgres(binary: Path, database: str, is_version_3: bool = False) -> None:
    with tempfile.TemporaryDirectory() as node:
        subprocess.run([binary, "certs", f"--dir={node}", "--nodes=1"], check=True)
        settings = {"JOURNAL_URL": database, "CLUSTER_SHARDS": "6", "NODE_DATA_DIR": "postgres"}
        settings |= encrypted() if is_version_3 else {}
        arguments = [f"--config={node}/node1.toml", "--bootstrap", f"--postgres={database}"]
        with serve(binary, settings, *arguments) as (service, admin):
            fill(service, "postgres")
            for shard in range(6 if is_version_3 else 0):
                send(f"{admin}/api/v1/cluster/shards/{shard}/split", {"reason": "a fixture"})
    dump = ["pg_dump", "--inserts", "--no-owner", "--no-privileges", database]
    lines = subprocess.check_output(dump, text=True).splitlines(keepends=True)
    # Lines that start with a backslash are commands for psql.
    Path("postgres.sql").write_text("".join(it for it in lines if not it.startswith("\\")))


def postgres_version_3(binary: Path, database: str) -> None:
    """Writes an encrypted database, and splits each of its shards."""
    postgres(binary, database, is_version_3=True)


if __name__ == "__main__":
    if len(sys.argv) < 5:
        sys.exit(__doc__)
    binary, database, archive = Path(sys.argv[1]).resolve(), sys.argv[2], Path(sys.argv[3]).resolve()
    with tempfile.TemporaryDirectory() as root:
        os.chdir(root)
        for part in sys.argv[4:]:
            globals()[part](binary, database)
        with tarfile.open(archive, "w:gz") as tar:
            tar.add(".")
