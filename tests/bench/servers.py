"""Servers on their cores, what they cost, and how to start Meridian and a bare HTTP server."""

import ctypes
import http.client
import json
import os
import pathlib
import re
import resource
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "scripts"))
from support import TIME_SCALE, Failed, fetch_status, free_port, is_listening, wait_until

PATIENCE = 30 * TIME_SCALE  # seconds for a response, or until a server has ended
SERVER_CORE, CLIENT_CORE = "0", "1" if (os.cpu_count() or 1) > 1 else "0"
BOTH_CORES = f"{SERVER_CORE},{CLIENT_CORE}"
STORE = "1GiB"
REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
# What all clients offer over TLS, and nothing else.
CIPHER, CURVE = "TLS_AES_128_GCM_SHA256", "X25519"


class Certificate:
    """A certificate for this machine that signs itself, and the settings of OpenSSL for all clients."""

    def __init__(self, folder):
        self.chain, self.key, self.settings = (folder / name for name in ("own.pem", "own.key", "openssl.cnf"))
        self.settings.write_text(f"""
openssl_conf = programs
[programs]
ssl_conf = connections
[connections]
system_default = offered
[offered]
MinProtocol = TLSv1.3
Ciphersuites = {CIPHER}
Groups = {CURVE}
[req]
prompt = no
distinguished_name = subject
x509_extensions = extensions
[subject]
CN = bench
[extensions]
basicConstraints = critical, CA:FALSE
subjectAltName = IP:127.0.0.1, DNS:localhost
""")
        command = ["openssl", "req", "-x509", "-config", self.settings, "-newkey", "ec", "-pkeyopt",
                   "ec_paramgen_curve:P-256", "-nodes", "-days", "36500", "-keyout", self.key, "-out", self.chain]
        subprocess.run(command, check=True, capture_output=True, text=True, timeout=PATIENCE)
        self.key.chmod(0o600)


class Server:
    """A server on its core: its process, where it answers, and where over HTTP/2 and over TLS."""

    def __init__(self, name, command, address=None, http2=None, core=SERVER_CORE, https=None, certificate=None,
                 admin=None, log=None):
        self.name, self.https, self.certificate, self.admin, self.log = name, https, certificate, admin, log
        self.origin, self.folder, self.twin, self.has_many = None, None, None, False
        self.said = tempfile.TemporaryFile("w+")  # a pipe that is not read would stop it
        self.command = ["taskset", "-c", core, *map(str, command)]
        self.begin(subprocess.PIPE if address is None else subprocess.DEVNULL)
        try:
            self.address = address or self.said_address()
            self.http2 = http2 or self.address
            self.wait_until_it_answers()
        except BaseException:
            self.end()
            raise
        self.started_in = time.monotonic() - self.began

    def begin(self, stdout):
        self.began = time.monotonic()
        self.process = subprocess.Popen(
            self.command, stdin=subprocess.PIPE, stdout=stdout, stderr=self.said, text=True)

    def crash(self):
        """Kills all its processes, and starts it again with the files that it has."""
        for pid in family(self.process.pid):
            os.kill(pid, signal.SIGKILL)
        self.process.wait(PATIENCE)
        self.process.stdin.close()
        self.begin(subprocess.DEVNULL)
        self.wait_until_it_answers()

    def disk(self):
        """What a Meridian edge says of its disk; nothing until it listens for operators."""
        try:
            return fetch_status(self.admin)["disk"]
        except OSError:
            return {}

    def metrics(self, name, label=""):
        """The sum of a metric of a Meridian edge over all lines that have `label`."""
        with urllib.request.urlopen(f"http://{self.admin}/metrics", timeout=PATIENCE) as answer:
            lines = answer.read().decode().splitlines()
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines
                   if re.match(rf"{name}[{{ ]", line) and label in line)

    def is_written(self):
        """Whether everything that it has to write is on disk. nginx writes before it answers."""
        return self.admin is None or self.disk().get("waiting_bytes") == 0

    def knows_its_disk(self):
        """Whether it has read what is on disk after a start."""
        if self.admin is not None:
            return self.disk().get("state") == "on"
        return not any(b"cache loader" in command_line(pid) for pid in family(self.process.pid))

    def said_address(self):
        line = self.process.stdout.readline().strip()
        if not line:
            raise self.ended()
        return line

    def ended(self):
        self.process.wait(PATIENCE)
        self.said.seek(0)
        return Failed(f"{self.name} ended: {self.said.read()}")

    def wait_until_it_answers(self):
        host, port = self.address.split(":")
        wait_until(f"{self.name} listens at {self.address}",
                   lambda: self.process.poll() is not None or is_listening((host, int(port))), 300, pause=0.002)
        if self.process.poll() is not None:
            raise self.ended()

    def get(self, path, over_tls=False):
        """One request: status, length of the body, header fields."""
        if over_tls:
            trusting = ssl.create_default_context(cafile=self.certificate.chain)
            connection = http.client.HTTPSConnection(self.https, timeout=PATIENCE, context=trusting)
        else:
            connection = http.client.HTTPConnection(self.address, timeout=PATIENCE)
        try:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, len(answer.read()), answer.headers
        finally:
            connection.close()

    def check(self, path, size, over_tls=False, status=200):
        """The body is whole, and the second answer comes from the store. Other statuses have no such body."""
        for turn in ("first", "second"):
            got, length, headers = self.get(path, over_tls)
            if got != status or status == 200 and length != size:
                raise Failed(f"{self.name}: {turn} answer {got} with {length} of {size} bytes")
        if status != 200:
            return
        is_hit = {
            "bare hyper": lambda: True,
            # As a front door, it passes on the status of an edge.
            **dict.fromkeys(("nginx", "Debian's nginx"),
                            lambda: headers["X-Cache"] == "HIT" or "; hit" in (headers["Cache-Status"] or "")),
            "Varnish": lambda: len((headers["X-Varnish"] or "").split()) == 2,
            "HAProxy": lambda: headers["X-Cache"] == "HIT",
            "Squid": lambda: (headers["X-Cache"] or "").startswith("HIT"),
            "Traffic Server": lambda: re.search(r"\[c[HR]", headers["Via"] or ""),
        }.get(self.name, lambda: "; hit" in (headers["Cache-Status"] or ""))
        if not is_hit():
            raise Failed(f"{self.name}: the second answer is no hit: {dict(headers)}")

    def list_processes(self):
        """The processes that are measured."""
        return family(self.process.pid)

    def cpu_seconds(self):
        return sum(map(nanoseconds, self.list_processes())) / 1e9

    def memory(self):
        """Bytes in memory, of all its processes; what they share counts once."""
        return sum(map(resident, family(self.process.pid)))

    def end(self):
        for step in (signal.SIGTERM, signal.SIGKILL):
            if self.process.poll() is None:
                self.process.send_signal(step)
                try:
                    self.process.wait(PATIENCE)
                except subprocess.TimeoutExpired:
                    continue
        for pipe in (self.process.stdin, self.process.stdout, self.said):
            if pipe:
                pipe.close()


def nanoseconds(pid):
    """The CPU time of a process, including that of its threads that have ended."""
    try:
        return time.clock_gettime_ns(~pid << 3 | 2)  # what clock_getcpuclockid returns
    except OSError:
        return 0  # ended meanwhile


def command_line(pid):
    try:
        return pathlib.Path(f"/proc/{pid}/cmdline").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return b""  # ended meanwhile


def resident(pid):
    lines = pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return sum(int(line.split()[1]) * 1024 for line in lines if line.startswith("Pss:"))


def family(pid):
    """A process and its descendants."""
    children = {}
    for entry in pathlib.Path("/proc").iterdir():
        if entry.name.isdigit():
            try:  # the second field, the name, may hold anything
                fields = (entry / "stat").read_text().rsplit(")", 1)[1].split()
                children.setdefault(int(fields[1]), []).append(int(entry.name))
            except (FileNotFoundError, ProcessLookupError):
                pass  # ended meanwhile
    found = [pid]
    for one in found:
        found.extend(children.get(one, []))
    return found


def open_more_files():
    """Lets this process and those it starts have as many files open as the system allows."""
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    for limit in (1 << 18, most):
        try:
            return resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
        except (ValueError, OSError):
            continue  # more than anybody may raise it to here


def own_network():
    """Moves to a network of its own, if it may: packet filters, such as those that Docker leaves behind,
    make every request dearer, and all caches look more alike."""
    new_network = 0x40000000  # CLONE_NEWNET
    if not find("ip") or ctypes.CDLL(None).unshare(new_network):
        return False
    subprocess.run([find("ip"), "link", "set", "lo", "up"], check=True)
    return True


def find(program):
    return shutil.which(program, path=os.environ.get("PATH", "") + ":/usr/sbin:/sbin")


def bare(binaries, core=SERVER_CORE, name="bare hyper", arguments=()):
    return Server(name, [binaries / "examples" / "bench", "bare", *arguments], core=core)


def meridian(program, folder, origin, name="Meridian", certificate=None, on_disk=False, decides=None, logs=False,
             threads=None, mix=False, origin_kind="http", core=SERVER_CORE):
    """`on_disk`: with so little memory that nearly all hits come from its disk. `decides`: by its site, for each
    request. `logs`: writes an access log. `threads`: so many serve, on any core. `origin_kind`: http, https or
    directory."""
    config, log = folder / "edge.toml", folder / "access.log" if logs or mix else None
    port, https, admin = free_port(), free_port(), free_port()
    store = f'capacity = "{STORE}"' if not on_disk else 'capacity = "16MiB"\nmax_body = "4MiB"'
    disk = (on_disk or mix) and f"""
[disk]
folder = "{folder}/disk"
keep_free = "0B"
min_uses = 1
write_rate = "0B"
"""
    tls = certificate and f"""
[tls]
listen = "127.0.0.1:{https}"
[[certificate]]
chain = "{certificate.chain}"
key = "{certificate.key}"
"""
    rule = decides and decides.meridian and f"""
[[site.rule]]
name = "measured"
{decides.meridian}
"""
    access_log = log and f"""
[access_log]
to = "{log}"
format = "combined"
"""
    origin_tls = origin_kind == "https" and f'tls = {{ name = "localhost", roots = "{origin.certificate.chain}" }}'
    source = f'origin = "{origin.folder}"' if origin_kind == "directory" else 'origins = ["origin-1"]'
    write_files(folder, decides)
    config.write_text(f"""
name = "bench-1"
region = "fra"
listen = "127.0.0.1:{port}"
admin = "127.0.0.1:{admin}"
cores = {threads or 1}
[accept]
max_connections = 20000
[cache]
{store}
{disk or ""}
{access_log or ""}
[peers]
origin-1 = "{origin.https if origin_tls else origin.address}"
[[origin]]
name = "origin-1"
{origin_tls or ""}
[[site]]
name = "bench"
default = true
{source}
{rule or ""}
{decides.meridian_site if decides else ""}
{tls or ""}""")
    command = [program, "edge", "--config", config]
    return Server(name, command, f"127.0.0.1:{port}", https=f"127.0.0.1:{https}", certificate=certificate,
                  admin=f"127.0.0.1:{admin}", log=log, core=BOTH_CORES if threads else core)


class FrontDoor(Server):
    """The address `site` of `meridian up` with one edge. Only the front door has the server's core, and is measured."""

    def __init__(self, program, folder, origin, name="Meridian"):
        self.cluster = folder / "cluster" / "cluster.json"
        super().__init__(name, [program, "up", f"http://{origin.address}", "--regions", "fra", "--replicas", "1",
                                "--port", "0", "--direct", "--disk", "off", "--dir", self.cluster.parent],
                         core=CLIENT_CORE)
        self.front, = (pid for pid in family(self.process.pid) if command_line(pid).split(b"\0")[1:2] == [b"front"])
        for thread in pathlib.Path(f"/proc/{self.front}/task").iterdir():
            os.sched_setaffinity(int(thread.name), {int(SERVER_CORE)})

    def said_address(self):
        wait_until("the cluster is ready", lambda: self.cluster.exists() or self.process.poll() is not None, pause=0.005)
        if not self.cluster.exists():
            raise self.ended()
        cluster = json.loads(self.cluster.read_text())
        return f"127.0.0.1:{urllib.parse.urlsplit(cluster['site']).port}"

    def list_processes(self):
        return [self.front]


def write_files(folder, decides):
    for name, text in (decides.files if decides else {}).items():
        (folder / name).write_text(text)
