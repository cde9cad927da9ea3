"""Installs the Helm chart, and then grows, shrinks, upgrades and rolls back the cluster."""

import json
import subprocess

from hosts import TOKEN, new_directory, request, run, until
from kube import Kubelet, api_server
from orders import BINARIES, DEPLOY, expect_one_cluster

NAMESPACE = "shop"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CHART = DEPLOY / "helm"

# Values, and a part of the error that each must cause.
PLAINTEXT = {"admin": {"allow_plaintext": True}}

BAD_VALUES = [
    ({"config": {}}, "unencrypted"),
    ({"replica": 3}, "replica"),
    ({"replicas": 0}, "replicas"),
    ({"storage": {"size": "20GB"}}, "size"),
    ({"fullnameOverride": "a.b"}, "lowercase letters"),
    ({"tls": {"existingSecrets": ["a", "b", "a"]}}, "existingSecrets"),
    ({"tls": {"existingSecrets": ["a", "b"]}}, "no Secret for node 3"),
    ({"tls": {"existingSecrets": ["a", "b", "c"], "issuerRef": {"name": "a"}}}, "not both"),
    ({"config": {"node": {"number": 1}}}, "sets node.number itself"),
    ({"env": [{"name": "DURACTOR_TLS_KEY", "value": "a"}]}, "sets tls.key itself"),
    ({"service": {"ports": [{"name": "a", "port": 80, "containerPort": 9400}]}}, "own ports"),
]

# The branches of the templates that the running cluster does not take.
OTHER_VALUES = {
    "fullnameOverride": "other",
    "replicas": 1,
    "command": ["/bin/other"],
    "service": {"ports": []},
    "config": {"admin": {"tls_cert": "/keys/tls.crt", "tls_key": "/keys/tls.key"}},
    "tls": {"issuerRef": {"name": "vault", "kind": "ClusterIssuer"}},
    "storage": {"size": "1Ti", "className": "fast"},
    "env": [{"name": "RUST_LOG", "value": "debug"}],
    "volumes": [{"name": "keys", "secret": {"secretName": "keys"}}],
    "volumeMounts": [{"name": "keys", "mountPath": "/keys"}],
    "affinity": {"podAntiAffinity": {}},
    "podLabels": {"team": "shop"},
}


def pod(node):
    return f"orders-node-{node}-0"


def run_helm(*arguments, values=None, error=None):
    """Runs Helm, which must succeed unless `error` is a part of the message that it must fail with."""
    command = ["helm", *arguments, f"--namespace={NAMESPACE}", *([] if values is None else [CHART, "--values=-"])]
    result = subprocess.run(command, input=json.dumps(values), env=api_server().variables, capture_output=True, text=True)
    assert (result.returncode and error in result.stderr) if error else not result.returncode, (command, values, result.stderr)
    return result.stdout


def prepare(api):
    labels = {f"pod-security.kubernetes.io/{it}": "restricted" for it in ["warn", "enforce"]}
    api.send("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
    api.send("POST", f"{CORE}/secrets", {"metadata": {"name": "orders-admin"}, "stringData": {"token": TOKEN}})
    # These stand in for cert-manager's types, and accept any fields.
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in ["Certificate", "Issuer"]:
        plural = f"{kind.lower()}s"
        api.send("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
            "metadata": {"name": f"{plural}.cert-manager.io"},
            "spec": {
                "group": "cert-manager.io",
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
            },
        })
    api.kubectl("wait", "--for=condition=Established", "--timeout=120s", "customresourcedefinitions", "--all")


def shared_settings(objects):
    """Returns what the manifests and the chart's defaults must agree on."""
    specs = lambda kind: [it["spec"] for it in objects if it["kind"] == kind]
    without = lambda fields, *names: {name: it for name, it in fields.items() if name not in names}
    nodes = specs("StatefulSet")[0]
    spec = nodes["template"]["spec"]
    return [
        without(spec, "containers", "volumes", "serviceAccount", "serviceAccountName", "topologySpreadConstraints"),
        without(spec["containers"][0], "name", "env", "volumeMounts"),
        nodes["volumeClaimTemplates"],
        sorted(json.dumps([it["ports"], it.get("publishNotReadyAddresses")]) for it in specs("Service")),
        sorted(json.dumps(without(it, "secretName")) for it in specs("Certificate") + specs("Issuer")),
    ]


def check_templates(api):
    for values, error in BAD_VALUES:
        run_helm("template", "orders", values={"config": PLAINTEXT} | values, error=error)
    validate = lambda manifests: api.create(NAMESPACE, manifests, "--dry-run=server")
    validate(run_helm("template", "orders", values=OTHER_VALUES))
    chart = shared_settings(validate(run_helm("template", "orders", values={"config": PLAINTEXT})))
    for ours, theirs in zip(chart, shared_settings(validate(api.kubectl("kustomize", DEPLOY)))):
        assert ours == theirs, f"the chart and the manifests differ:\n{ours}\n{theirs}"


class Issuer:
    """A stand-in for cert-manager."""

    def __init__(self, api):
        self.api, self.ca = api, new_directory()
        run(BINARIES / "duractor", "certs", "ca", "--dir", self.ca, "--cluster", "orders")

    def issue(self, secret, node):
        out = new_directory()
        run(BINARIES / "duractor", "certs", "node", "--dir", self.ca, "--out", out, str(node))
        files = {"ca.crt": self.ca / "ca.pem", "tls.crt": out / f"node-{node}.pem", "tls.key": out / f"node-{node}.key"}
        data = {name: path.read_text() for name, path in files.items()}
        self.api.send("POST", f"{CORE}/secrets", {"metadata": {"name": secret}, "stringData": data})
        return secret

    def issue_requested(self):
        for it in self.api.send("GET", f"/apis/cert-manager.io/v1/namespaces/{NAMESPACE}/certificates")["items"]:
            secret = it["spec"]["secretName"]
            if "uris" in it["spec"] and self.api.call("GET", f"{CORE}/secrets/{secret}")[0] == 404:
                self.issue(secret, int(it["spec"]["uris"][0].removeprefix("duractor://orders/node/")))


def expect_only_own_keys(api, secrets):
    """Checks the pods that the API server has admitted. `secrets` has the Secret of each node."""
    for node, secret in enumerate(secrets, 1):
        spec = api.send("GET", f"{CORE}/pods/{pod(node)}")["spec"]
        # Any other kind of volume could hold a Secret or a token.
        others = [it for it in spec["volumes"] if not it.keys() & {"configMap", "persistentVolumeClaim"}]
        assert [it.get("secret", {}).get("secretName") for it in others] == [secret], others
        [container] = spec["containers"] + spec.get("initContainers", [])
        sources = [it["valueFrom"] for it in container["env"] if "valueFrom" in it] + container.get("envFrom", [])
        assert sources == [{"secretKeyRef": {"name": "orders-admin", "key": "token"}}], sources
        assert spec["serviceAccountName"] == "orders-node"
    names = [it["metadata"]["name"] for it in api.send("GET", f"{CORE}/secrets")["items"]]
    forbidden = [("GET", f"{CORE}/secrets/{it}") for it in names] + [("GET", f"{CORE}/secrets")]
    # Each of these would lead to a Secret indirectly.
    forbidden += [("POST", f"{CORE}/pods"), ("POST", f"{CORE}/pods/{pod(1)}/exec"), ("PATCH", f"{CORE}/pods/{pod(1)}")]
    forbidden += [("PATCH", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/orders-node-1")]
    for account in ["orders-node", "orders-rollout"]:
        token = api.token(NAMESPACE, account)
        for method, path in forbidden:
            assert api.call(method, path, token=token)[0] == 403, f"{account} may {method} {path}"


def helm(network):
    api = api_server()
    prepare(api)
    api.start_controllers()
    check_templates(api)
    kubelet, issuer = Kubelet(api, network, NAMESPACE), Issuer(api)
    values = {"args": ["serve", "--listen", "0.0.0.0:8080", "--no-cluster-routes"], "config": PLAINTEXT, "rollout": {"timeoutSeconds": 120}}
    upgrade = lambda error=None, **more: run_helm("upgrade", "orders", values=values | more, error=error)
    address = lambda node: kubelet.nodes[pod(node)].address
    duractor = lambda *arguments: run(
        BINARIES / "duractor", *arguments, "--reason=check",
        env={"DURACTOR_AT": f"http://{address(1)}:9400", "DURACTOR_ADMIN_TOKEN": TOKEN})

    def expect_stops(step, *nodes):
        """Checks that exactly these nodes have stopped, each while the rest of nodes 1 to 3 were ready."""
        assert kubelet.stops == [(pod(node), {pod(it) for it in [1, 2, 3] if it != node}) for node in nodes], (step, kubelet.stops)
        kubelet.stops.clear()
        print(f"  {step}: stopped nodes {list(nodes)}")

    run_helm("install", "orders", values=values)
    issuer.issue_requested()
    until("the pods have started", lambda: len(kubelet.nodes) == 3)
    expect_one_cluster([kubelet.nodes[pod(it)] for it in [1, 2, 3]])
    expect_only_own_keys(api, [f"orders-node-{it}-tls" for it in [1, 2, 3]])
    budget = lambda: api.send("GET", f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/orders")["status"]
    until("one pod may be evicted", lambda: (budget()["currentHealthy"], budget()["disruptionsAllowed"]) == (3, 1))
    assert request(address(1), 8080, "/accounts/a/deposit", {"cents": 7})[0] == 200

    issuer.issue("orders-node-4-tls", 4)
    upgrade(replicas=4)
    assert json.loads(request(address(4), 8080, "/accounts/a")[1])["free_cents"] == 7
    upgrade(error="node 4 still exists")
    run_helm("rollback", "orders", "1", error="no-surplus-nodes")
    # Helm leaves a refused rollback pending, and rejects upgrades until another one succeeds.
    run_helm("rollback", "orders", "2")
    expect_stops("growing, and refusing to shrink")

    duractor("decommission", "4", "--yes")
    api.kubectl("delete", f"--namespace={NAMESPACE}", "statefulset", "orders-node-4")
    until("node 4 has stopped", lambda: api.call("GET", f"{CORE}/pods/{pod(4)}")[0] == 404)
    status = lambda: json.loads(request(address(1), 9400, "/api/v1/cluster/status")[1])
    until("node 4 is down", lambda: not any(it["up"] for it in status()["nodes"] if it["node"] == 4))
    duractor("remove", "4", "--yes")
    expect_stops("removing a node", 4)

    secrets = [issuer.issue(f"own-{it}", it) for it in [1, 2, 3]]
    values["tls"] = {"existingSecrets": secrets}
    upgrade()
    expect_stops("upgrading to three nodes with existing Secrets", 3, 2, 1)
    expect_only_own_keys(api, secrets)

    upgrade(config=PLAINTEXT | {"cluster": {"no_such_key": 1}}, rollout={"timeoutSeconds": 3}, error="orders-rollout")
    until("node 3 has failed to start", lambda: (it := kubelet.nodes.get(pod(3))) and it.process.poll())
    expect_stops("an upgrade that cannot start", 3)
    run_helm("rollback", "orders")
    expect_stops("its rollback", 3)
    expect_one_cluster([kubelet.nodes[pod(it)] for it in [1, 2, 3]])
    assert json.loads(request(address(3), 8080, "/accounts/a")[1])["free_cents"] == 7
    kubelet.stop()
