"""Runs compose.yaml on a Docker engine of its own, in the namespaces that `container` creates."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from hosts import PATIENCE_S, TOKEN, new_directory, request, run, until
from orders import BINARIES, DEPLOY, NAMES, Load, expect_one_cluster

SCRATCH = Path(os.environ["TMPDIR"])
PUBLISHED = "127.0.0.1"

# Stand-ins for the base images. In the second, `cargo` only copies the prebuilt binaries.
STAND_INS = {
    "haproxy:3.2": "USER haproxy",
    "rust:1.100-bookworm": "COPY . /usr/bin/",
}
CARGO = "#!/bin/sh\nexec install -D -t target/release /usr/bin/orders /usr/bin/duractor\n"


def docker(*arguments, **options):
    return run("docker", *arguments, timeout=PATIENCE_S, **options)


def compose(*arguments):
    return run("docker-compose", "--progress=quiet", *arguments, cwd=DEPLOY, timeout=PATIENCE_S)


def start_engine():
    socket = f"unix://{SCRATCH}/docker.sock"
    os.environ.update(DOCKER_HOST=socket, DOCKER_CONFIG=str(SCRATCH), DOCKER_BUILDKIT="1", DURACTOR_ADMIN_TOKEN=TOKEN)
    run("ip", "link", "set", "lo", "up")
    # The engine writes to these directories whatever its settings are.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    for path in ["/etc", "/opt"]:
        layers = f"lowerdir={path},upperdir={new_directory()},workdir={new_directory()}"
        run("mount", "-t", "overlay", "-o", layers, "overlay", path)
    settings = {"hosts": [socket], "data-root": str(new_directory()), "cgroup-parent": SCRATCH.name, "dns": ["127.0.0.1"]}
    (SCRATCH / "daemon.json").write_text(json.dumps(settings))
    with (SCRATCH / "log").open("w") as log:
        engine = subprocess.Popen(["dockerd", "--config-file", SCRATCH / "daemon.json"], stdout=log, stderr=log)
    answers = lambda: subprocess.run(["docker", "version"], capture_output=True, timeout=PATIENCE_S).returncode == 0
    until("the engine answers", lambda: engine.poll() is not None or answers())
    assert engine.poll() is None, "the engine has exited"


def build_images(base):
    context = new_directory()
    for name in ["orders", "duractor"]:
        shutil.copy(BINARIES / name, context)
    (context / "cargo").write_text(CARGO)
    (context / "cargo").chmod(0o755)
    docker("import", base, "debian:bookworm-slim")
    for tag, line in STAND_INS.items():
        docker("build", "--quiet", "--tag", tag, "--file=-", context, input=f"FROM debian:bookworm-slim\n{line}")
    # `up --build` needs Buildx. Debian 12 has none, and Compose rejects conda-forge's build.
    service = json.loads(compose("config", "--format=json"))["services"]["certs"]
    build = service["build"]
    docker("build", "--quiet", "--tag", service["image"], "--file", build["dockerfile"], ".", cwd=build["context"])


class Container:
    def __init__(self, name):
        self.name, self.id = name, compose("ps", "--all", "--quiet", name).strip()

    def inspect(self, template):
        return docker("inspect", "--format", template, self.id).strip()

    @property
    def address(self):
        return self.inspect("{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")

    def answers(self, path):
        assert self.inspect("{{.State.Status}} {{.RestartCount}}") == "running 0", f"{self.name} has exited"
        return request(self.address, 9400, path)[0] == 200

    def expect_confinement(self):
        process = Path("/proc", self.inspect("{{.State.Pid}}"))
        status = dict(line.split(":\t", 1) for line in (process / "status").read_text().splitlines())
        assert set(f"{status['Uid']} {status['Gid']}".split()) == {"10001"}, f"{self.name} has the wrong user"
        assert (int(status["CapBnd"], 16), status["NoNewPrivs"]) == (0, "1"), f"{self.name} can gain privileges"
        assert os.statvfs(process / "root").f_flag & os.ST_RDONLY, f"{self.name} has a writable root"


def up():
    compose("up", "--detach", "--no-build")
    nodes = [Container(name) for name in NAMES]
    expect_one_cluster(nodes)
    for node in nodes:
        node.expect_confinement()
    for port, path in [(8080, "/alive"), (9400, "/api/v1/cluster/status")]:
        until(f"the published port {port} answers", lambda: request(PUBLISHED, port, path)[0] == 200)
    return nodes


def check():
    nodes, load = up(), Load(PUBLISHED)
    load.check("the start")
    for node in nodes:
        compose("stop", node.name)
        assert node.inspect("{{.State.ExitCode}}") == "0", f"{node.name} failed while stopping"
        docker("start", node.id)
        until(f"{node.name} is ready again", lambda: node.answers("/readyz"))
    load.check("the rolling restart")

    docker("kill", nodes[0].id)
    load.stop()
    load.expect_deposits()
    docker("start", nodes[0].id)
    expect_one_cluster(nodes)
    print(f"  killing a node: all {sum(load.deposits)} acknowledged deposits remain")

    compose("down")
    up()
    load.expect_deposits()
    print("  down and up: they still remain")


assert os.getpid() == 1, "run .ci/deploy/container instead, which isolates this program"
try:
    start_engine()
    build_images(sys.argv[1])
    check()
except Exception:
    print("--- the end of the engine's log", *(SCRATCH / "log").read_text().splitlines()[-25:], sep="\n")
    print(compose("logs", "--tail=25"))
    raise
print("The containers passed.")
