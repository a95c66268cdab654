"""The servers of a one-node Kubernetes cluster. Only for the namespaces of `isolate`, with which they end."""

import hashlib
import json
import os
import secrets
import shutil
import subprocess
from pathlib import Path

from commands import attempt, create_certificate, run
from support import is_listening, wait_until

HOME = Path.home()
NODE = "10.244.0.1"
KUBECONFIG = HOME / ".kube/config"
# Two names of one image.
IMAGES = ["registry.example/meridian:1", "registry.example/meridian:2"]
CTR = ["ctr", "--namespace=k8s.io", "images"]
servers = {}


def start_server(*command):
    with open(f"/var/log/{command[0]}.log", "a") as log:
        servers[command[0]] = subprocess.Popen(command, stdout=log, stderr=log, cwd=HOME)


def stop_server(name):
    if server := servers.pop(name, None):
        server.kill()
        server.wait()


def wait_for_command(*command):
    wait_until(" ".join(command), lambda: attempt(*command).returncode == 0, 180, pause=2, processes=servers.values())


def write_file(name, content):
    file = HOME / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(content if isinstance(content, str) else json.dumps(content))
    return file


def create_objects(*objects):
    run("kubectl", "create", "--filename=-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def list_objects(kinds, *options):
    return json.loads(run("kubectl", "get", kinds, "--output=json", *options))["items"]


def start_control_plane():
    chain, key = create_certificate(HOME, "localhost")
    token = secrets.token_hex()
    tokens = write_file("tokens", f"{token},test,test,system:masters\n")
    cluster = {"server": "https://localhost:6443", "certificate-authority": str(chain)}
    write_file(KUBECONFIG, {
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}], "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "meridian"}}],
    })
    start_server("etcd", "--unsafe-no-fsync", "--data-dir=/var/lib/etcd")
    start_server(
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--advertise-address={NODE}",
        "--service-cluster-ip-range=10.96.0.0/24", "--kubelet-preferred-address-types=InternalIP",
        f"--tls-cert-file={chain}", f"--tls-private-key-file={key}", f"--token-auth-file={tokens}",
        f"--service-account-key-file={chain}", f"--service-account-signing-key-file={key}",
        "--service-account-issuer=https://localhost", "--authorization-mode=RBAC",
        "--feature-gates=PodTopologyLabelsAdmission=true",  # the default from 1.35
    )
    wait_for_command("kubectl", "get", "--raw=/readyz")
    options = [f"--kubeconfig={KUBECONFIG}", "--secure-port=0", "--leader-elect=false"]
    # If it misses that a volume was bound, its default wait is as long as Helm's timeout.
    start_server("kube-scheduler", *options, "--pod-max-in-unschedulable-pods-duration=30s")
    start_server("kube-controller-manager", *options, f"--root-ca-file={chain}",
                 "--flex-volume-plugin-dir=/var/lib/plugins")


def start_runtime():
    write_file("cni/bridge.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [{
        "type": "bridge", "bridge": "cni0", "isDefaultGateway": True, "hairpinMode": True,
        "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"},
    }]})
    config = write_file("containerd.toml", f"""version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "localhost/pause:1"
        restrict_oom_score_adj = true # lower scores need CAP_SYS_RESOURCE
        cni = {{bin_dir = "{os.environ['TOOLS']}/debian/usr/lib/cni", conf_dir = "{HOME}/cni"}}
    """)
    start_server("containerd", f"--config={config}")
    wait_for_command(*CTR, "list")
    run(*CTR, "import", build_pause_image())
    run(*CTR, "import", HOME / "new.tar")
    run(*CTR, "tag", "localhost/meridian:built", *IMAGES)


def build_pause_image():
    source = write_file("pause/pause.c", "#include <unistd.h>\nint main(void) { for (;;) pause(); }")
    run("gcc", "-static", "-o", "pause", source, cwd=source.parent)
    run("tar", "--create", "--mode=755", "--file=layer.tar", "pause", cwd=source.parent)
    layer = hashlib.sha256((HOME / "pause/layer.tar").read_bytes()).hexdigest()
    write_file("pause/config.json", {
        "os": "linux", "architecture": run("dpkg", "--print-architecture").strip(),
        "config": {"Entrypoint": ["/pause"]}, "rootfs": {"type": "layers", "diff_ids": [f"sha256:{layer}"]},
    })
    manifest = {"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}
    write_file("pause/manifest.json", [manifest])
    return shutil.make_archive(HOME / "pause", "tar", source.parent)


def start_node():
    config = write_file("kubelet.json", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "cgroupDriver": "cgroupfs", "protectKernelDefaults": True, "oomScoreAdj": 0, "maxOpenFiles": 20000,
        "failSwapOn": False, "makeIPTablesUtilChains": False, "volumePluginDir": "/var/lib/plugins",
        "clusterDNS": [NODE], "clusterDomain": "cluster.local",
        "imageGCHighThresholdPercent": 100, "evictionHard": {"memory.available": "100Mi"},
        # Nothing outside the namespace reaches it.
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
    })
    start_server("kubelet", f"--config={config}", f"--kubeconfig={KUBECONFIG}", f"--node-ip={NODE}",
                 "--node-labels=topology.kubernetes.io/region=eu-central-1")
    wait_for_command("kubectl", "wait", "node/node1", "--for=condition=Ready")
    # With the zeros, it leaves global settings alone.
    start_server("kube-proxy", f"--kubeconfig={KUBECONFIG}", "--proxy-mode=nftables", "--cluster-cidr=10.244.0.0/24",
                 "--oom-score-adj=0", "--conntrack-max-per-core=0", "--conntrack-tcp-timeout-established=0",
                 "--conntrack-tcp-timeout-close-wait=0")


def start_dns(has_cache):
    """Replaces a running server. The cache is that of kubeadm."""
    stop_server("coredns")
    config = write_file("Corefile", f"""cluster.local {{
            bind {NODE}
            kubernetes cluster.local {{
                kubeconfig {KUBECONFIG} test
                ttl 30
            }}
            {"cache 30" if has_cache else ""}
        }}
        . {{
            bind {NODE}
            template ANY ANY {{
                rcode NXDOMAIN
            }}
        }}
    """)
    start_server("coredns", "-conf", config)
    wait_until("CoreDNS", lambda: is_listening((NODE, 53)), processes=servers.values())


def describe_volume(number):
    folder = Path(f"/var/lib/volumes/{number}")
    folder.mkdir(parents=True)
    terms = [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"volume-{number}"}, "spec": {
        "capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
    }}


def create_origin_service():
    """web.shop.svc leads to a port of the node."""
    metadata = {"name": "web", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}}
    create_objects(
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}},
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 8000}]}},
        {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4",
         "ports": [{"name": "", "port": 8000}], "endpoints": [{"addresses": [NODE]}]},
    )


def start_cluster():
    assert os.getppid() == 1 and os.uname().nodename == "node1", "use tests/packaging/kubernetes/run"
    start_control_plane()
    start_runtime()
    start_node()
    start_dns(has_cache=True)
    create_objects(*map(describe_volume, range(100)))  # none is used twice
    create_origin_service()
