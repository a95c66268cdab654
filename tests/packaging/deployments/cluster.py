"""A real Kubernetes control plane on loopback. Its nodes and volumes are only objects, and a mock is their kubelet."""

import json
import os
import secrets
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from commands import attempt, create_certificate
from manifests import run_check
from support import free_port, wait_until

CONTROLLERS = ("deployment,replicaset,statefulset,job,disruption,garbagecollector,serviceaccount,endpoint,"
               "persistentvolume-binder,pvc-protection")
CORE = "/api/v1/namespaces/meridian"
POLICIES = "/apis/networking.k8s.io/v1/namespaces/meridian/networkpolicies"
# Name, region, pool, CPUs. The CPUs also bound a Deployment that creates pods without end.
NODES = [("eu-1", "eu-central-1", "edge", 6), ("eu-2", "eu-central-1", "system", 1), ("iad-1", "iad", "edge", 8),
         ("iad-2", "iad", "system", 1), ("fra-1", "fra", "edge", 8), ("fra-2", "fra", "system", 1)]


@dataclass
class Api:
    url: str
    token: str
    context: ssl.SSLContext

    def call(self, method, path, body=None):
        """Returns None if the object is gone."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        request = Request(self.url + path, body and json.dumps(body).encode(), method=method,
                          headers={"Authorization": f"Bearer {self.token}", "Content-Type": kind})
        try:
            with build_opener(ProxyHandler({}), HTTPSHandler(context=self.context)).open(request, timeout=60) as reply:
                return json.load(reply)
        except HTTPError as error:
            assert error.code == 404, error.read()
            return None


def start_servers(stack, folder):
    client, peer, port = (free_port() for _ in range(3))
    chain, key = create_certificate(folder, "localhost")
    token, etcd = secrets.token_hex(), f"http://127.0.0.1:{client}"
    (folder / "tokens").write_text(f"{token},test,test,system:masters\n")
    log = stack.enter_context(Path(os.environ["TOOLS"], "api-server.log").open("w"))
    for command in [
        ["etcd", f"--data-dir={folder}/etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
         f"--listen-peer-urls=http://127.0.0.1:{peer}"],
        ["kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", f"--secure-port={port}",
         "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24",
         f"--tls-cert-file={chain}", f"--tls-private-key-file={key}", f"--token-auth-file={folder}/tokens",
         f"--service-account-key-file={chain}", f"--service-account-signing-key-file={key}",
         "--service-account-issuer=https://localhost", "--authorization-mode=RBAC",
         "--feature-gates=PodTopologyLabelsAdmission=true", "--disable-admission-plugins=TaintNodesByCondition"],
    ]:
        stack.callback(stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log)).kill)
    cluster = {"server": f"https://localhost:{port}", "certificate-authority": str(chain)}
    (folder / "kubeconfig").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}], "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "meridian"}}],
    }))
    # Nothing may lead to a developer's own cluster.
    for name in [name for name in os.environ if name.startswith(("HELM_", "KUBE"))]:
        del os.environ[name]
    os.environ.update(KUBECONFIG=f"{folder}/kubeconfig", KUBECACHEDIR=f"{folder}/cache")
    wait_until(f"kube-apiserver ({log.name})", lambda: attempt("kubectl", "get", "--raw=/readyz").returncode == 0)
    options = [f"--kubeconfig={folder}/kubeconfig", "--secure-port=0", "--leader-elect=false"]
    for command in [["kube-controller-manager", f"--controllers={CONTROLLERS}"], ["kube-scheduler"]]:
        stack.callback(stack.enter_context(subprocess.Popen([*command, *options], stdout=log, stderr=log)).kill)
    return Api(f"https://localhost:{port}", token, ssl.create_default_context(cafile=chain))


def create_nodes(api):
    for name, region, pool, cpus in NODES:
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/region": region, "pool": pool}
        capacity = {"cpu": cpus, "memory": "64Gi", "ephemeral-storage": "200Gi", "pods": 110}
        api.call("POST", "/api/v1/nodes", {
            "metadata": {"name": name, "labels": labels},
            "status": {"capacity": capacity, "conditions": [{"type": "Ready", "status": "True"}]},
        })
    for number in range(30):
        api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"volume-{number}"}, "spec": {
            "capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"],
            "csi": {"driver": "none.example", "volumeHandle": str(number)},
        }})


class Kubelet:
    """Makes scheduled pods ready, removes deleted ones, and runs the check Job."""

    def __init__(self, stack, api):
        self.api = api
        self.addresses = ip_network("192.0.2.0/24").hosts()  # nothing connects to them
        # A Service and its policy, and how many ready pods they selected. Pods become ready only after each count,
        # so no gap between old and new pods is missed.
        self.watched = None
        self.counts = []
        self.stopped = threading.Event()
        task = stack.enter_context(ThreadPoolExecutor()).submit(self.run)
        stack.callback(task.result)
        stack.callback(self.stopped.set)

    def run(self):
        while not self.stopped.wait(0.2):
            name = self.watched
            selectors = name and [self.api.call("GET", f"{CORE}/services/{name}")["spec"]["selector"],
                                  self.api.call("GET", f"{POLICIES}/{name}")["spec"]["podSelector"]["matchLabels"]]
            pods = self.api.call("GET", f"{CORE}/pods")["items"]
            if name:
                self.counts.append(sum(is_selected(pod, selectors) for pod in pods))
            for pod in pods:
                self.update_pod(pod)

    def update_pod(self, pod):
        path = f"{CORE}/pods/{pod['metadata']['name']}"
        if "deletionTimestamp" in pod["metadata"]:
            self.api.call("DELETE", f"{path}?gracePeriodSeconds=0")
        elif "nodeName" in pod["spec"] and pod["status"]["phase"] == "Pending":
            [container] = pod["spec"]["containers"]
            if container["name"] == "check":
                files = self.api.call("GET", f"{CORE}/configmaps/meridian-check")["data"]
                status = {"phase": "Failed" if run_check(container, files).returncode else "Succeeded"}
            else:
                # Long ago, so that no test waits for minReadySeconds.
                ready = {"type": "Ready", "status": "True", "lastTransitionTime": "2000-01-01T00:00:00Z"}
                status = {"phase": "Running", "podIP": str(next(self.addresses)), "conditions": [ready]}
            self.api.call("PATCH", f"{path}/status", {"status": status})


def is_selected(pod, selectors):
    return (pod["status"]["phase"] == "Running" and "deletionTimestamp" not in pod["metadata"]
            and all(selector.items() <= pod["metadata"]["labels"].items() for selector in selectors))
