"""A real Kubernetes API server with its controllers, and a stand-in for the kubelet."""

import base64
import functools
import http.client
import json
import os
import shutil
import ssl
import subprocess
import threading
import time

from hosts import GATEWAY, TOKEN, Host, new_directory, request, run, until
from orders import ENTRYPOINT

PORT = 6443


class ApiServer:
    def __init__(self):
        self.directory, self.processes = new_directory(), []
        self.ca = self.directory / "apiserver.crt"
        run("openssl", "genrsa", "-out", self.directory / "key.pem", "2048")
        (self.directory / "tokens").write_text(f"{TOKEN},check,1,system:masters\n")
        cluster = {"server": f"https://{GATEWAY}:{PORT}", "certificate-authority": str(self.ca)}
        (self.directory / "kubeconfig").write_text(json.dumps({
            "clusters": [{"name": "check", "cluster": cluster}],
            "users": [{"name": "check", "user": {"token": TOKEN}}],
            "contexts": [{"name": "check", "context": {"cluster": "check", "user": "check"}}],
            "current-context": "check",
        }))
        (self.directory / "kubeconfig").chmod(0o600)
        self.variables = {"PATH": os.environ["PATH"], "HOME": self.directory, "KUBECONFIG": self.directory / "kubeconfig"}
        self.start("etcd --data-dir=etcd")
        self.start(
            f"kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address={GATEWAY} --cert-dir=."
            f" --advertise-address={GATEWAY} --token-auth-file=tokens --authorization-mode=RBAC"
            " --service-account-issuer=check --service-account-key-file=key.pem"
            " --service-account-signing-key-file=key.pem"
        )
        until("the API server has started", self.is_ready)
        self.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted")

    def start(self, command):
        with (self.directory / "log").open("a") as log:
            self.processes.append(subprocess.Popen(command.split(), cwd=self.directory, stderr=log))

    def start_controllers(self):
        self.start(
            "kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
            " --controllers=statefulset,job,disruption,garbagecollector"
        )

    def is_ready(self):
        assert all(it.poll() is None for it in self.processes), (self.directory / "log").read_text()[-3000:]
        try:
            return self.call("GET", "/readyz")[0] == self.call("GET", "/api/v1/namespaces/default")[0] == 200
        except OSError:
            return False

    def call(self, method, path, body=None, token=TOKEN):
        """Returns a response's status and body."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca)
        connection = http.client.HTTPSConnection(GATEWAY, PORT, timeout=60, context=context)
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {token}", "content-type": content_type}
        connection.request(method, path, body and json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read()

    def send(self, method, path, body=None):
        """Sends a request that must succeed, and returns the object in the response."""
        status, text = self.call(method, path, body)
        assert status in (200, 201), (method, path, text)
        return json.loads(text)

    def token(self, namespace, account):
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token"
        return self.send("POST", path, {"spec": {}})["status"]["token"]

    def kubectl(self, *arguments, **options):
        return run("kubectl", *arguments, env=self.variables, **options)

    def create(self, namespace, manifests, *flags):
        """Creates several objects, rejecting unknown fields and warnings, and returns them."""
        strictly = ["--validate=strict", "--warnings-as-errors", "--output=json", "--filename=-"]
        return json.loads(self.kubectl("apply", f"--namespace={namespace}", *strictly, *flags, input=manifests))["items"]


# The checks share one server, which ends with the namespaces.
api_server = functools.cache(ApiServer)


class Kubelet:
    """Runs each pod of a namespace once, as a `Host`, and reports its readiness or its result.

    It takes a volume's contents when the pod starts, and ignores security contexts and resources.
    """

    def __init__(self, api, network, namespace):
        self.api, self.network, self.namespace = api, network, namespace
        self.path = f"/api/v1/namespaces/{namespace}"
        # The running nodes by pod name, and for each stop, the pod and the other pods that were ready.
        self.nodes, self.stops = {}, []
        self.claims, self.terminating, self.lock, self.is_stopping = {}, set(), threading.Lock(), False
        self.thread = threading.Thread(target=self.watch, daemon=True)
        self.thread.start()

    def watch(self):
        known = set()
        while not self.is_stopping:
            for pod in self.api.send("GET", f"{self.path}/pods")["items"]:
                uid = pod["metadata"]["uid"]
                if "deletionTimestamp" in pod["metadata"]:
                    self.terminating.add(uid)
                elif uid not in known:
                    known.add(uid)
                    target = self.run_job if pod["spec"]["restartPolicy"] == "Never" else self.run_node
                    threading.Thread(target=target, args=[pod], daemon=True).start()
            time.sleep(0.1)

    def stop(self):
        self.is_stopping = True
        self.thread.join()

    def secret(self, name):
        path = f"{self.path}/secrets/{name}"
        until(f"the Secret {name} exists", lambda: self.api.call("GET", path)[0] == 200)
        return {key: base64.b64decode(it).decode() for key, it in self.api.send("GET", path)["data"].items()}

    def directory_of(self, pod, volume):
        if claim := volume.get("persistentVolumeClaim"):
            return self.claims.setdefault(claim["claimName"], new_directory())
        if "secret" in volume:
            files = self.secret(volume["secret"]["secretName"])
        elif "configMap" in volume:
            files = self.api.send("GET", f"{self.path}/configmaps/{volume['configMap']['name']}")["data"]
        else:
            assert volume["name"].startswith("kube-api-access-"), volume
            token = self.api.token(self.namespace, pod["spec"]["serviceAccountName"])
            files = {"token": token, "ca.crt": self.api.ca.read_text(), "namespace": self.namespace}
        directory = new_directory()
        for name, text in files.items():
            (directory / name).write_text(text)
        return directory

    def start(self, pod, container):
        spec, name = pod["spec"], pod["metadata"]["name"]
        sources = {it["name"]: self.directory_of(pod, it) for it in spec["volumes"]}
        mounts = [(sources[it["name"]], it["mountPath"], it.get("readOnly")) for it in container["volumeMounts"]]
        mounts.append((shutil.which("kubectl"), "/usr/local/bin/kubectl", True))
        variables = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for it in container.get("env", []):
            source = it.get("valueFrom", {}).get("secretKeyRef")
            variables[it["name"]] = self.secret(source["name"])[source["key"]] if source else it["value"]
        command = container.get("command", ENTRYPOINT) + container["args"]
        dns_name = f"{name}.{spec.get('subdomain')}.{self.namespace}.svc.cluster.local"
        with self.lock:
            return Host(self.network, name, command, variables, mounts, dns_name).start()

    def report(self, pod, **status):
        self.api.send("PATCH", f"{self.path}/pods/{pod['metadata']['name']}/status", {"status": status})

    def run_job(self, pod):
        containers = pod["spec"].get("initContainers", []) + pod["spec"]["containers"]
        has_succeeded = all(self.start(pod, it).process.wait() == 0 for it in containers)
        self.report(pod, phase="Succeeded" if has_succeeded else "Failed")

    def run_node(self, pod):
        name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
        # The API server lets only a scheduled pod terminate gracefully.
        self.api.send("POST", f"{self.path}/pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": "host"}})
        probe = container["readinessProbe"]["httpGet"]
        [port] = [it["containerPort"] for it in container["ports"] if it["name"] == probe["port"]]
        is_ready = lambda node: node.process.poll() is None and request(node.address, port, probe["path"])[0] == 200
        node = self.nodes[name] = self.start(pod, container)
        reported = None
        while pod["metadata"]["uid"] not in self.terminating:
            if self.is_stopping:
                return node.process.poll() is None and node.kill()
            if (ready := is_ready(node)) != reported:
                self.report(pod, phase="Running", conditions=[{"type": "Ready", "status": str(ready)}])
                reported = ready
            time.sleep(0.1)
        del self.nodes[name]
        self.stops.append((name, {other for other, it in dict(self.nodes).items() if is_ready(it)}))
        if node.process.poll() is None:
            node.terminate()
        self.api.send("DELETE", f"{self.path}/pods/{name}?gracePeriodSeconds=0")
