"""The files of the `orders` example, and what every deployment of it must achieve."""

import http.client
import json
import os
import re
import threading
from pathlib import Path

from hosts import new_directory, request, run, until

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "examples/deploy"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BINARIES = Path(os.environ.get("DEPLOY_CHECK_BINARIES", TARGET / "sim")).resolve()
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


class Load:
    """Clients that deposit one cent at a time through the proxy, and never retry."""

    def __init__(self, address):
        self.address, self.failures, self.is_stopping = address, {}, False
        self.deposits = [0] * 6
        self.threads = [threading.Thread(target=self.deposit, args=[n], daemon=True) for n in range(6)]
        for thread in self.threads:
            thread.start()

    def deposit(self, n):
        connection = http.client.HTTPConnection(self.address, 8080, timeout=30)
        while not self.is_stopping and not self.failures:
            reply = request(None, None, f"/accounts/{n}/deposit", {"cents": 1}, connection)
            if reply[0] == 200:
                self.deposits[n] += 1
            else:
                self.failures[n] = reply

    def check(self, step):
        before = list(self.deposits)
        has_progressed = lambda: all(now > old for now, old in zip(self.deposits, before))
        until("every client has progressed", lambda: self.failures or has_progressed())
        assert not self.failures, f"requests failed during {step}: {self.failures}"
        print(f"  {step}: {sum(self.deposits)} requests so far, and none failed")

    def stop(self):
        self.is_stopping = True
        for thread in self.threads:
            thread.join()

    def expect_deposits(self):
        for n, acknowledged in enumerate(self.deposits):
            read = lambda: (reply := request(self.address, 8080, f"/accounts/{n}"))[0] == 200 and reply[1]
            cents = json.loads(until(f"account {n} can be read", read))["free_cents"]
            # A client stops at its first failure, and that deposit may have taken effect.
            assert 0 <= cents - acknowledged <= (n in self.failures), f"account {n} has {cents} of {acknowledged} cents"
