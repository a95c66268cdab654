"""Hosts on a private network. Each has its own namespaces and Docker, and can lose power.

The suite must run under tests/packaging/kubernetes/isolate, which gives it a network without a way out.
"""

import os
import signal
import subprocess
from pathlib import Path

from commands import attempt, run
from containers import IMAGE, build_image
from support import wait_until

FOLDER = Path(os.environ["FOLDER"])
# The address of the suite itself: visitors, the application and the CA.
OUTSIDE = "10.0.0.100"
RELEASE = "localhost/meridian"
# The shell stays, because the first process of a namespace must reap orphans.
BOOT = """
mount -t tmpfs tmpfs /run
ip link set lo up
until ip link set eth0 up 2>/dev/null; do sleep 0.1; done
ip address add "$1/24" dev eth0
dockerd --data-root "$2/docker" --host "unix://$2/docker.sock" &
wait
"""


def create_network() -> None:
    run("ip", "link", "add", "lan", "address", "02:00:00:00:01:00", "type", "bridge")
    run("ip", "address", "add", f"{OUTSIDE}/24", "dev", "lan")
    run("ip", "link", "set", "lan", "up")


class Host:
    def __init__(self, number: int) -> None:
        self.number = number
        self.address = f"10.0.0.{number}"
        self.folder = FOLDER / f"host-{number}"
        self.directory = self.folder / "work"
        self.directory.mkdir(parents=True)
        self.environment = os.environ | {"DOCKER_HOST": f"unix://{self.folder}/docker.sock"}
        self.releases = 0
        self.boot()

    def __str__(self) -> str:
        return f"host {self.number}"

    def boot(self) -> None:
        namespaces = ["--net", "--mount", "--pid", "--fork", "--mount-proc", "--propagation", "slave"]
        with (self.folder / "dockerd.log").open("a") as log:
            command = ["unshare", *namespaces, "sh", "-ec", BOOT, "sh", self.address, self.folder]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        self.first_pid = int(wait_until(
            f"{self} to boot", lambda: attempt("pgrep", "--parent", self.process.pid).stdout, processes=[self.process]))
        link = f"host{self.number}"
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0",
            "address", f"02:00:00:00:01:0{self.number}", "netns", self.first_pid)
        run("ip", "link", "set", link, "master", "lan", "up")
        wait_until(f"Docker on {self}", lambda: self.attempt("docker info").returncode == 0, processes=[self.process])

    def kill(self) -> None:
        """The link goes first, so that no peer learns of it from a closed connection."""
        run("ip", "link", "delete", f"host{self.number}")
        os.kill(self.first_pid, signal.SIGKILL)
        self.process.wait()

    def add_firewall_rule(self, rule: str) -> None:
        """Puts `rule` before all others for packets to this host."""
        run("nsenter", "--target", self.first_pid, "--net", "iptables", "--insert", "INPUT", *rule.split())

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        return attempt("bash", "-o", "pipefail", "-ec", line, cwd=self.directory, env=self.environment)

    def run(self, line: str) -> str:
        result = self.attempt(line)
        assert result.returncode == 0, f"{self}: {line}:\n{result.stdout}{result.stderr}"
        return result.stdout

    def run_meridian(self, words: str) -> str:
        return self.run(f"docker compose exec console /meridian {words}")

    def build_release(self) -> None:
        """Gives the name of the image to a new one, with the same program."""
        self.releases += 1
        self.run(f"printf 'FROM {IMAGE}\\nLABEL release={self.releases}\\n' | docker build --tag {RELEASE} -")

    def upgrade(self, *services: str) -> None:
        """`docker compose up --detach`, which must replace `services`."""
        self.run("docker compose up --detach")
        images = self.run(f"docker inspect --format '{{{{.Image}}}}' $(docker compose ps -aq {' '.join(services)})")
        assert images.split() == self.run(f"docker images -q --no-trunc {RELEASE}").split() * len(services), images

    def damage_replica(self, service: str, directory: str) -> None:
        """Overwrites the start of each file in `directory` of its volume, so that it exits at every start."""
        self.run(f"docker compose stop {service}")
        container = self.run(f"docker compose ps -aq {service}").strip()
        template = '{{range .Mounts}}{{if eq .Destination "/data"}}{{.Source}}{{end}}{{end}}'
        volume = Path(self.run(f"docker inspect --format '{template}' {container}").strip())
        for path in filter(Path.is_file, (volume / directory).rglob("*")):
            with path.open("r+b") as file:
                file.write(b"damaged!" * 1024)
        self.run(f"docker start {container}")
        wait_until("the replica to fail", lambda: self.count_restarts(service) > 0)

    def count_restarts(self, service: str) -> int:
        return int(self.run(f"docker inspect --format '{{{{.RestartCount}}}}' $(docker compose ps -aq {service})"))

    def print_logs(self) -> None:
        print(f"---- {self}\n{self.attempt('docker compose ps -a; docker compose logs --no-color --tail 20').stdout}")


def install_image(hosts: list[Host]) -> None:
    first, *others = hosts
    os.environ["DOCKER_HOST"] = first.environment["DOCKER_HOST"]
    build_image()
    for host in others:
        first.run(f"docker save {IMAGE} | docker --host {host.environment['DOCKER_HOST']} load")
    for host in hosts:
        host.build_release()
