"""Groups of processes on free loopback ports, and the nodes of the `orders` example."""

import atexit
import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Self, TypeVar

T = TypeVar("T")
HOST = "127.0.0.1"
BINARIES = Path(os.environ["BROKER_BINARIES"]).resolve()
TOKEN = "a-token-for-these-tests-only"


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server((HOST, 0)) for _ in range(count)]
    ports = [it.getsockname()[1] for it in sockets]
    for it in sockets:
        it.close()
    return ports


def until(what: str, attempt: Callable[[], T | None], seconds: float = 90) -> T:
    """Repeats an attempt until it neither fails nor returns something false."""
    deadline, last = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except Exception as error:
            last = repr(error)
        time.sleep(0.2)
    raise AssertionError(f"timed out before {what} {last}")


def run(*command: str | Path, **options: Any) -> str:
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command} failed: {done.stdout}{done.stderr}"
    return done.stdout


class Group:
    """Processes that share a temporary directory. Leaving the context kills them."""

    def __init__(self) -> None:
        self.temporary = tempfile.TemporaryDirectory()
        self.dir = Path(self.temporary.name)
        self.commands: list[list[str | Path]] = []
        self.variables: dict[int, dict[str, str]] = {}
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        # An interrupted test does not leave its contexts.
        atexit.register(self.__exit__)
        for index in range(len(self.commands)):
            self.start(index)
        return self

    def __exit__(self, *_: object) -> None:
        for index in list(self.running):
            self.kill(index)
        self.temporary.cleanup()

    def start(self, index: int) -> None:
        with open(self.dir / f"{index}.log", "ab") as log:
            env = os.environ | self.variables.get(index, {})
            self.running[index] = subprocess.Popen(self.commands[index], stdout=log, stderr=log, env=env)

    def kill(self, index: int) -> None:
        self.running[index].kill()
        self.running.pop(index).wait()

    @contextlib.contextmanager
    def stopped(self, index: int = 0) -> Iterator[None]:
        self.kill(index)
        try:
            yield
        finally:
            self.start(index)

    @contextlib.contextmanager
    def frozen(self, index: int = 0) -> Iterator[None]:
        """Suspends a process, which keeps its connections and notices nothing."""
        self.running[index].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.running[index].send_signal(signal.SIGCONT)

    def log(self) -> str:
        return "".join(file.read_text(errors="replace") for file in sorted(self.dir.glob("*.log")))


class Orders(Group):
    """A standalone node or a cluster."""

    def __init__(self, flags: list[str], count: int = 1, **variables: str) -> None:
        super().__init__()
        self.http, self.admin, links = thirds(free_ports(3 * count))
        for index in range(count):
            serve = ["serve", "--listen", f"{HOST}:{self.http[index]}", "--admin", f"{HOST}:{self.admin[index]}"]
            self.commands.append([BINARIES / "orders", *serve, *flags])
            settings = {"admin_token": TOKEN, "node_data_dir": str(self.dir / str(index)), **variables}
            if count > 1:
                settings |= {
                    "node_number": str(index + 1),
                    "net_listen": f"{HOST}:{links[index]}",
                    "net_insecure": "true",
                    "discovery_seeds": ",".join(f"{HOST}:{port}" for port in links),
                    "cluster_bootstrap_expect": str(count),
                }
            self.variables[index] = {f"DURACTOR_{key.upper()}": it for key, it in settings.items()}

    def request(self, port: int, path: str, body: object = None) -> str:
        headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{HOST}:{port}{path}", data, headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
            return str(response.read().decode())

    def cli(self, *arguments: str) -> str:
        variables = {"DURACTOR_AT": f"http://{HOST}:{self.admin[0]}", "DURACTOR_ADMIN_TOKEN": TOKEN}
        return run(BINARIES / "duractor", *arguments, env=os.environ | variables)

    def source(self) -> Any:
        return json.loads(self.request(self.admin[min(self.running)], "/api/v1/sources"))["sources"][0]

    def balance(self, customer: str) -> int:
        return int(json.loads(self.request(self.http[0], f"/accounts/{urllib.parse.quote(customer)}"))["free_cents"])

    def expect_balance(self, customer: str, cents: int) -> None:
        is_there = lambda: self.balance(customer) >= cents and self.source()["lag"] == 0
        try:
            until(f"{customer} has {cents} cents", is_there, 45)
        except AssertionError as error:
            raise AssertionError(self.source(), self.log()[-2_000:]) from error
        assert self.balance(customer) == cents, f"{customer} has {self.balance(customer)} cents instead of {cents}"

    def expect_error(self, text: str, seconds: float = 10) -> None:
        """Waits for the source's status to name a cause, from when the node serves it."""
        until("the node is up", self.source)
        try:
            until(f"the source reports {text!r}", lambda: text in json.dumps(self.source()), seconds)
        except AssertionError as error:
            raise AssertionError(self.source()) from error


def thirds(ports: list[int]) -> list[list[int]]:
    return [ports[start::3] for start in range(3)]
