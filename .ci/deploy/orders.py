"""The files of the `orders` example, and what every deployment of it must achieve."""

import json
import os
import re
from pathlib import Path

from hosts import new_directory, request, run, until

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "examples/deploy"
BINARIES = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve() / "sim"
ENTRYPOINT = json.loads(re.search(r"^ENTRYPOINT (.*)", (DEPLOY / "Dockerfile").read_text(), re.M)[1])
NAMES = ["orders-0", "orders-1", "orders-2"]


def issue_certificates():
    tls, path = new_directory(), f"{BINARIES}:{os.environ['PATH']}"
    run(DEPLOY / "issue-certs.sh", new_directory(), tls, env={"PATH": path})
    return tls


def expect_one_cluster(nodes):
    for node in nodes:
        until(f"{node.name} is ready", lambda: node.answers("/readyz"))
    status = lambda node: json.loads(request(node.address, 9400, "/api/v1/cluster/status")[1])
    assert len({status(node)["cluster_id"] for node in nodes}) == 1
    assert [status(node)["node"] for node in nodes] == [1, 2, 3]
    # This figure comes from the leader's periodic report, so it can lag behind readiness.
    until("a failure is survived", lambda: all(status(it)["failures_survived"] == 1 for it in nodes))
    assert request(nodes[0].address, 8080, "/cluster")[0] == 404
