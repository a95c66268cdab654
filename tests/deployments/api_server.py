"""The chart in a real kube-apiserver. Without controllers and nodes no pod starts, so hooks are only validated."""

import json
import os
import secrets
import subprocess
from contextlib import ExitStack
from pathlib import Path

import yaml
from commands import attempt, copy_scripts, create_certificate, expect_failure, find_free_ports, run, wait_until
from manifests import APPLICATION, RELEASED, render

INSTALL = ["helm", "upgrade", "--install", "meridian", "deploy/helm", "--no-hooks", "--values", "-"]
APPLY = ["kubectl", "apply", "--warnings-as-errors", "--filename", "-"]


def start_servers(stack, folder):
    client, peer, port = find_free_ports(3)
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
         "--service-account-issuer=https://localhost", "--authorization-mode=RBAC"],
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


def list_objects(kinds):
    return json.loads(run("kubectl", "get", kinds, "--output=json"))["items"]


def check_adoption():
    for name in ["cluster", "control", "edge-fra", "front", "origin"]:
        manifest = run("git", "show", f"6eb5281c:deploy/kubernetes/{name}.yaml")
        run("kubectl", "apply", "--filename", "-", input=manifest)
    kinds = "deployments,statefulsets,services,networkpolicies,poddisruptionbudgets"
    before = {one["metadata"]["uid"] for one in list_objects(kinds)}
    expect_failure("ownership", *INSTALL, input=json.dumps(RELEASED))
    run(*INSTALL, "--take-ownership", "--server-side=false", input=json.dumps(RELEASED))
    assert before < {one["metadata"]["uid"] for one in list_objects(kinds)}
    for workload in list_objects("deployments,statefulsets"):
        [container] = workload["spec"]["template"]["spec"]["containers"]
        assert {"config", "credentials"} <= {mount["name"] for mount in container["volumeMounts"]}, container
    run(*INSTALL, input=json.dumps(APPLICATION))
    run("helm", "uninstall", "meridian")
    assert list_objects(kinds) == []
    print(f"the chart adopts all {len(before)} objects of the released manifests")


def check_installation(folder):
    run(*APPLY, input=run(folder / "prepare", "--kubernetes"))
    run(*INSTALL, input=json.dumps(APPLICATION))
    run(*APPLY, input=json.dumps(render(APPLICATION)["Job", "meridian-check"]))
    run("kubectl", "create", "serviceaccount", "default")
    for workload in list_objects("deployments,statefulsets,jobs"):
        pod = {"apiVersion": "v1", "kind": "Pod", **workload["spec"]["template"]}
        pod["metadata"]["name"] = name = workload["metadata"]["name"]
        for claim in workload["spec"].get("volumeClaimTemplates", []):
            pod["spec"]["volumes"].append({"name": claim["metadata"]["name"], "emptyDir": {}})
        run(*APPLY, input=json.dumps(pod))
        run("kubectl", "patch", "pod", name, "--subresource=status", "--patch", '{"status": {"podIP": "192.0.2.1"}}')
    pod["metadata"]["name"], pod["spec"]["securityContext"] = "unrestricted", {}
    expect_failure("violates PodSecurity", *APPLY, input=json.dumps(pod))
    print("the chart installs, and its pods meet the restricted Pod Security Standard")


def check_discovery(stack, folder):
    address = f"127.0.0.1:{find_free_ports(1)[0]}"
    config = yaml.safe_load(Path("deploy/monitoring/prometheus-kubernetes.yml").read_text())
    [job] = config["scrape_configs"]
    job["kubernetes_sd_configs"][0]["kubeconfig_file"] = os.environ["KUBECONFIG"]
    job["relabel_configs"].append({"target_label": "__address__", "replacement": address})  # the pods do not exist
    (folder / "prometheus.yml").write_text(json.dumps(config))
    # Debian's build has no Kubernetes discovery.
    command = [f"{os.environ['TOOLS']}/kubernetes/bin/prometheus", f"--web.listen-address={address}"]
    stack.callback(stack.enter_context(subprocess.Popen([*command, "--log.level=error"], cwd=folder)).kill)
    query = ["curl", "-s", f"http://{address}/api/v1/targets"]
    wait_until("four targets", lambda: attempt(*query).stdout.count("scrapeUrl") >= 4)
    targets = sorted(
        (one["labels"]["role"], one["labels"].get("region", ""), one["discoveredLabels"]["__address__"][-4:])
        for one in json.loads(run(*query))["data"]["activeTargets"]
    )
    wanted = [("control", "", "8080"), ("edge", "fra", "9080"), ("edge", "syd", "9080"), ("front", "", "9080")]
    assert targets == wanted, targets
    print("Prometheus discovers each node once")


with copy_scripts() as folder, ExitStack() as stack:
    start_servers(stack, folder)
    check_adoption()
    check_installation(folder)
    check_discovery(stack, folder)
