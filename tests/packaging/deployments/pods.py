"""Runs the chart's pods under Docker, with their arguments, environment, files, user and DNS names."""

import json
from base64 import b64decode

import yaml
from commands import attempt, copy_scripts, create_certificate, run
from containers import IMAGE, build_image, check_console, describe_echo, fetch, open_project
from manifests import APPLICATION, EXTENDED, RELEASED, render, resolve_environment
from support import wait_until

SUBNET = "172.29.51"


def write_files(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def mount_volumes(folder, name, pod, secrets):
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    for mount in pod["containers"][0]["volumeMounts"]:
        match volumes.get(mount["name"]):
            case {"configMap": source}:
                yield f"{folder / source['name']}:{mount['mountPath']}:ro"
            case {"projected": {"sources": sources}}:
                for source in (one["secret"] for one in sources):
                    secret = secrets[source["name"]]
                    write_files(folder / name, {item["path"]: secret[item["key"]] for item in source["items"]})
                yield f"{folder / name}:{mount['mountPath']}:ro"
            case None:  # a claim
                yield f"{name}:{mount['mountPath']}"
            case _:
                yield mount["mountPath"]


def start_pods(compose, folder, objects, secrets):
    """Returns the address of each pod, once all are ready."""
    write_files(folder / "meridian", objects["ConfigMap", "meridian"]["data"])
    services, addresses, probes = {"web": describe_echo(networks={"default": {"aliases": ["web.shop.svc"]}})}, {}, []
    for (_, workload), one in objects.items():
        for number in range(one.get("spec", {}).get("replicas", 0)):
            name, pod = f"{workload}-{number + 1}", one["spec"]["template"]["spec"]
            [container] = pod["containers"]
            addresses[name] = address = f"{SUBNET}.{len(services) + 10}"
            aliases = [workload, f"{name}.{workload}"] if ("Service", workload) in objects else []
            services[name] = {
                "image": IMAGE, "command": container["args"], "read_only": True, "cap_drop": ["ALL"],
                "user": str(pod["securityContext"]["runAsUser"]), "healthcheck": {"disable": True},
                "mem_limit": container["resources"]["limits"]["memory"].replace("Mi", "m"),
                "environment": resolve_environment(container, name, address, secrets),
                "volumes": list(mount_volumes(folder, name, pod, secrets)),
                "networks": {"default": {"ipv4_address": address, "aliases": aliases}},
            }
            ports = {port["name"]: port["containerPort"] for port in container["ports"]}
            for probe in (value["httpGet"] for key, value in container.items() if key.endswith("Probe")):
                probes.append(f"http://{address}:{ports[probe['port']]}{probe['path']}")
    networks = {"default": {"ipam": {"config": [{"subnet": f"{SUBNET}.0/24"}]}}}
    volumes = {name: {} for name in services}
    (folder / "compose.yaml").write_text(json.dumps({"services": services, "networks": networks, "volumes": volumes}))
    run(*compose, "up", "--detach")
    for url in probes:
        wait_until(url, lambda url=url: fetch(url).status == 200)
    wait_until("a healthy cluster", lambda: attempt(*format_command(compose, "status", "--check")).returncode == 0)
    return addresses


def format_command(compose, *arguments):
    return [*compose, "exec", "-T", "console-1", "/meridian", *arguments, "--control", "http://control:8080"]


def check_application(compose, folder, addresses):
    def visit(url, pod="front-1"):
        return fetch(url, "--cacert", folder / "shop.example.pem", "--connect-to", f":80:{addresses[pod]}:8080",
                     "--connect-to", f":443:{addresses[pod]}:8443")

    page = "https://shop.example/"
    wait_until("a hit", lambda: "; hit" in visit(page).cache)
    seen = json.loads(visit(page + "api/").body)
    assert (seen["host"], seen["x-forwarded-proto"]) == ("shop.example", "https"), seen
    assert seen["x-forwarded-for"].split(",")[0] == f"{SUBNET}.1", seen
    assert visit("http://shop.example/").headers["location"] == page
    wait_until("the second region", lambda: "edge-syd" in visit(page + "?meridian-from=syd").cache)
    assert visit(page, "edge-syd-1").status == 200
    run(*format_command(compose, "explain", page))
    check_console(f"http://{addresses['console-1']}:8080", folder, edges=3)

    assert visit("http://blog.example/").body == "{{ first }}"
    changed = render(APPLICATION | {"sites": {"blog": APPLICATION["sites"]["blog"].replace("first", "second")}})
    assert changed["Deployment", "edge-fra"] == render(APPLICATION)["Deployment", "edge-fra"]
    write_files(folder / "meridian", changed["ConfigMap", "meridian"]["data"])
    wait_until("the changed site", lambda: visit("http://blog.example/").body == "{{ second }}")
    assert "; hit" in visit(page).cache
    run(*format_command(compose, "purge", "--all", "--wait", "effective"))
    assert "uri-miss" in visit(page).cache
    print("the pods serve HTTPS at one address, reload a site and purge")


def check_released(_compose, _folder, addresses):
    front = f"http://{addresses['front-1']}:8080/"
    assert wait_until("a redirect", lambda: fetch(front).headers.get("location")) == "http://fra.cdn.example/"
    assert fetch(f"http://{addresses['edge-fra-1']}:8080/").status == 200
    print("the pods redirect to a region, and serve the built-in origin")


def check_extended(compose, _folder, addresses):
    def visit(*options):
        return fetch(f"http://{addresses['front-1']}:8080/?meridian-from=syd", "-H", "Host: shop.example", *options)

    # As from an Ingress controller that ends TLS.
    forwarded = ["-H", "X-Forwarded-Proto: https", "-H", "X-Forwarded-For: 203.0.113.9"]
    assert visit().headers["location"].startswith("https://shop.example/")
    page = wait_until("a hit", lambda: "edge-syd-1; hit" in (one := visit(*forwarded)).cache.replace('"', "") and one)
    assert json.loads(page.body)["x-forwarded-for"].startswith("203.0.113.9"), page
    run(*compose, "up", "--detach", "--force-recreate", "edge-syd-1")
    wait_until("the new pod", lambda: fetch(f"http://{addresses['edge-syd-1']}:9080/readyz").status == 200)
    again = wait_until("a response from it", lambda: "edge-syd-1" in (one := visit(*forwarded)).cache and one)
    assert "detail=disk" in again.cache and again.body == page.body, again
    print("the pods trust an Ingress controller, and a replaced edge keeps its disk cache")


build_image()
for values, check in [(APPLICATION, check_application), (RELEASED, check_released), (EXTENDED, check_extended)]:
    with copy_scripts() as folder, open_project("-p", "meridian-pods", "--file", folder / "compose.yaml") as compose:
        data = yaml.safe_load(run(folder / "prepare", "--kubernetes"))["data"]
        chain, key = create_certificate(folder, "shop.example")
        secrets = {
            "meridian": {name: b64decode(value).decode() for name, value in data.items()},
            "shop-tls": {"tls.crt": chain.read_text(), "tls.key": key.read_text()},
        }
        check(compose, folder, start_pods(compose, folder, render(values), secrets))
