"""A stand-in for a container engine: hosts with their own name, address and file system.

It must run in a network and a mount namespace of its own, as `check` arranges.
"""

import http.client
import json
import os
import signal
import socket
import struct
import subprocess
import tempfile
import threading
import time
from pathlib import Path

GATEWAY = "10.77.0.1"
SEARCH_DOMAIN = "default.svc.cluster.local"
TOKEN = "deploy-check-token"
PATIENCE_S = 120


def run(*command, **options):
    """Runs a command that must succeed, and returns its output."""
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def new_directory():
    return Path(tempfile.mkdtemp())


def until(what, is_done):
    """Returns the first true result of `is_done`."""
    deadline = time.monotonic() + PATIENCE_S
    while not (result := is_done()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)
    return result


def request(address, port, path, body=None, connection=None):
    """Returns a response's status and body. The status is 0 if there is no response."""
    connection = connection or http.client.HTTPConnection(address, port, timeout=30)
    headers = {"authorization": f"Bearer {TOKEN}", "content-type": "application/json"}
    try:
        connection.request("POST" if body else "GET", path, body and json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        return 0, repr(error)


class Network:
    """A bridge with a name server."""

    def __init__(self, programs):
        self.programs, self.names, self.hosts = programs, {}, []
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "name", "br0", "up", "type", "bridge")
        run("ip", "address", "add", f"{GATEWAY}/24", "dev", "br0")
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((GATEWAY, 53))
        threading.Thread(target=self.resolve, args=[server], daemon=True).start()

    def resolve(self, server):
        while True:
            query, client = server.recvfrom(4096)
            labels, at = [], 12
            while query[at]:
                labels.append(query[at + 1 : at + 1 + query[at]].decode().lower())
                at += 1 + query[at]
            address, answer = self.names.get(".".join(labels)), b""
            if address and query[at + 1 : at + 3] == b"\0\1":
                answer = struct.pack("!HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(address)
            header = struct.pack("!5H", 0x8180 if address else 0x8183, 1, bool(answer), 0, 0)
            server.sendto(query[:2] + header + query[12 : at + 5] + answer, client)


class Host:
    """One process. `mounts` has a (source, target, is_read_only) for each volume."""

    def __init__(self, network, name, command, environment, mounts, dns_name=None):
        network.hosts.append(self)
        number = len(network.hosts) + 1
        self.name, self.address, self.process = name, f"10.77.0.{number}", None
        network.names[dns_name or name] = self.address
        space, directory = f"host{number}", new_directory()
        run("ip", "netns", "add", space)
        run("ip", "link", "add", "name", space, "up", "master", "br0", "type", "veth",
            "peer", "name", "eth0", "netns", space)
        run("ip", "-n", space, "address", "add", f"{self.address}/24", "dev", "eth0")
        for link in ["lo", "eth0"]:
            run("ip", "-n", space, "link", "set", link, "up")
        self.log, resolver = directory / "log", directory / "resolv.conf"
        resolver.write_text(f"nameserver {GATEWAY}\nsearch {SEARCH_DOMAIN} cluster.local\n")
        self.command = ["ip", "netns", "exec", space, "bwrap", "--unshare-uts", "--hostname", name]
        for path in ["/usr", "/bin", "/lib", "/lib64", "/etc/alternatives"]:
            self.command += ["--ro-bind-try", path, path]
        self.command += ["--dev", "/dev", "--proc", "/proc", "--tmpfs", "/usr/local", "--clearenv"]
        programs = [(path, f"/usr/local/bin/{path.name}", True) for path in network.programs]
        for source, target, is_read_only in [(resolver, "/etc/resolv.conf", True), *programs, *mounts]:
            self.command += ["--ro-bind" if is_read_only else "--bind", str(source), target]
        for variable in {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/bin", **environment}.items():
            self.command += ["--setenv", *variable]
        self.command += ["--remount-ro", "/", "--chdir", "/", *command]

    def start(self):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=log, start_new_session=True)
        return self

    def terminate(self):
        """Sends SIGTERM to the program, and checks that it exits successfully."""
        self.signal(signal.SIGTERM)
        assert self.process.wait(PATIENCE_S) == 0, f"{self.name} failed while stopping"

    def signal(self, number):
        # Bubblewrap does not forward signals to its child.
        os.kill(int(run("pgrep", "-P", str(self.process.pid))), number)

    def kill(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def answers(self, path, port=9400):
        assert self.process.poll() is None, f"{self.name} has exited"
        return request(self.address, port, path)[0] == 200
