"""Shared suite helpers: folders, downloads, servers in a private network namespace. Uses only the standard library."""

import argparse
import contextlib
import fcntl
import os
import pathlib
import shutil
import socket
import struct
import subprocess
import sys
import tarfile
import time
import xml.etree.ElementTree

ROOT = pathlib.Path(__file__).resolve().parents[2]
# Set in the child that runs inside the namespace.
INSIDE = "HOLDFAST_SUITE_NAMESPACE"
# Upper bound for a wait or a reply, in seconds.
TIMEOUT_S = 120
# An option for `arguments`. Pass its value to `Servers.start_entry`.
FORWARDED = (
    "--forwarded",
    {"nargs": "?", "type": int, "const": 1, "metavar": "SHARDS", "help": "use the standalone port of a replica in a cluster"},
)


def arguments(description, *more):
    """Parses the command line: the server, the download folder, and suite-specific options."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--server", default=str(ROOT / "target/debug/holdfast"), help="the binary to test")
    parser.add_argument("--work", default=str(ROOT / "target/suites"), help="folder for downloads and results")
    for name, options in more:
        parser.add_argument(name, **options)
    return parser.parse_args()


def run(*command, **options):
    """Runs a program that must succeed."""
    command = [str(part) for part in command]
    done = subprocess.run(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options)
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(command)} ended with {done.returncode}:\n{done.stdout}")
    return done.stdout


@contextlib.contextmanager
def alone(name):
    """Waits until no other suite of this name prepares or installs something."""
    with open(f"/tmp/holdfast-suites-{os.getuid()}-{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def venv(folder, packages, *pip_options):
    """Creates a virtual environment with these packages and their dependencies. Rebuilds it when the list changes."""
    folder = pathlib.Path(folder)
    python = folder / "bin/python"
    stamp = folder / "packages"
    wanted = "\n".join(packages)
    if not (stamp.exists() and stamp.read_text() == wanted):
        shutil.rmtree(folder, ignore_errors=True)
        run(sys.executable, "-m", "venv", folder)
        run(python, "-m", "pip", "install", "--quiet", *pip_options, *packages)
        stamp.write_text(wanted)
    return python


def source_archive(python, work, package, version):
    """Downloads and unpacks a package's source from PyPI, unless it is present. Returns its folder."""
    source = work / f"{package.replace('-', '_')}-{version}"
    if not source.exists():
        options = ["--quiet", "--no-deps", "--no-binary", package, "--dest", work]
        run(python, "-m", "pip", "download", *options, f"{package}=={version}")
        with tarfile.open(f"{source}.tar.gz") as archive:
            archive.extractall(work, filter="data")
    return source


def outcomes(report):
    """Returns the passed, failed and skipped tests of pytest's XML report. Each case of a parametrized test counts separately."""
    passed, failed, skipped = [], [], []
    for case in xml.etree.ElementTree.parse(report).iter("testcase"):
        file, classname = case.get("file"), case.get("classname").rsplit(".", 1)[-1]
        is_method = classname != pathlib.Path(file).stem
        name = "::".join([file, classname, case.get("name")] if is_method else [file, case.get("name")])
        if case.find("failure") is not None or case.find("error") is not None:
            failed.append(name)
        elif case.find("skipped") is not None:
            skipped.append(name)
        else:
            passed.append(name)
    return passed, failed, skipped


def cargo_build(package, target):
    """Builds a Rust client without debug information. The suites share one target directory."""
    options = ["--config", "profile.dev.debug=false", "--manifest-path", package / "Cargo.toml", "--target-dir", target]
    run("cargo", "build", "--quiet", "--locked", *options)


def apt(packages):
    """Installs Debian packages that are missing."""
    missing = [package for package in packages if not is_installed(package)]
    if not missing:
        return
    print("Installing:", *missing, flush=True)
    root = [] if os.getuid() == 0 else ["sudo"]
    # Installed servers must not start automatically.
    environment = ["env", "DEBIAN_FRONTEND=noninteractive", "RUNLEVEL=1"]
    with alone("apt"):
        run(*root, "apt-get", "update", "-qq")
        run(*root, *environment, "apt-get", "install", "-y", "-qq", "--no-install-recommends", *missing)


def is_installed(package):
    """Whether a Debian package is installed."""
    query = ["dpkg-query", "-W", "-f=${Status}", package]
    state = subprocess.run(query, text=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    return "install ok installed" in state.stdout


def in_namespace():
    """Continues in a private network namespace, where every port is free and nothing outside can be reached."""
    if os.environ.get(INSIDE):
        loopback_up()
        return
    unshare = ["unshare", "--net"] if os.getuid() == 0 else ["unshare", "--user", "--map-root-user", "--net"]
    os.environ[INSIDE] = "1"
    os.execvp(unshare[0], [*unshare, sys.executable, *sys.argv])


def loopback_up():
    set_flags, up_and_running = 0x8914, 0x41
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        fcntl.ioctl(any_socket, set_flags, struct.pack("16sh", b"lo", up_and_running))


class Servers:
    """The servers of one run, stopped when it ends."""

    def __init__(self, folder):
        self.folder = pathlib.Path(folder)
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        self.children = {}

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for child in reversed(self.children):
            child.terminate()
        for child in self.children:
            try:
                child.wait(timeout=10)
            except subprocess.TimeoutExpired:
                child.kill()
                child.wait()

    def start(self, binary, port, *options, host=None):
        """Starts a server and waits until it takes connections; its log is `PORT.log` in the folder, or `HOST.log`."""
        name = host or str(port)
        folder = self.folder / name
        folder.mkdir(exist_ok=True)
        log = self.folder / f"{name}.log"
        if host:
            options = ("--bind", host, "--protected-mode", "no", *options)
        with open(log, "ab") as out:
            child = subprocess.Popen(
                [str(binary), *options, "--port", str(port), "--dir", str(folder), "--save", ""],
                stdout=out,
                stderr=out,
                stdin=subprocess.DEVNULL,
            )
        self.children[child] = name
        deadline = time.monotonic() + 60
        while True:
            try:
                socket.create_connection((host or "127.0.0.1", port), timeout=1).close()
                return child
            except OSError:
                if child.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"the server {name} did not start:\n{log.read_text()}")
                time.sleep(0.05)

    def start_entry(self, binary, port, shards, *options):
        """Starts a server for clients on `port`. With a number of `shards`, that is the standalone port of a replica."""
        if shards:
            Cluster(self, binary, shards, [Cluster.FIRST_PORT + 100 + shard for shard in range(shards)] + [port], *options)
        else:
            self.start(binary, port, *options)

    def check_running(self):
        """Fails if a server has ended."""
        for child, name in self.children.items():
            if child.poll() is not None:
                raise SystemExit(f"the server {name} ended with {child.returncode}:\n{self.log_tail(name, 40)}")

    def log_tail(self, name, lines=20):
        """The last lines of the log of the server with this port, or on this host."""
        text = (self.folder / f"{name}.log").read_text(errors="replace")
        return "\n".join(text.splitlines()[-lines:])


class Cluster:
    """A Holdfast cluster with one node for each standalone port. Node `n` belongs to shard `n % shards`, and the first
    nodes start as the primaries."""

    FIRST_PORT = 7000
    SLOTS = 16384

    def __init__(self, servers, binary, shards, standalone_ports, *options):
        self.servers, self.binary, self.standalone_ports, self.options = servers, binary, standalone_ports, options
        self.shards, self.nodes = shards, range(len(standalone_ports))
        self.children = {}
        for node in self.nodes:
            self.start(node)
        for shard in range(shards):
            self.ask(shard, f"CLUSTER ADDSLOTSRANGE {self.first_slot(shard)} {self.first_slot(shard + 1) - 1}")
        for node in self.nodes[1:]:
            self.ask(node, f"CLUSTER MEET 127.0.0.1 {self.FIRST_PORT}")
        for node in self.nodes[shards:]:
            primary = self.ask(node % shards, "CLUSTER MYID")
            wait_until("the node is a replica", lambda: self.ask(node, f"CLUSTER REPLICATE {primary}") == "+OK")
        self.wait_until_healthy()

    def first_slot(self, shard):
        """Returns the first slot that a shard has at the start."""
        return shard * self.SLOTS // self.shards

    def start(self, node):
        options = ["--cluster-enabled", "yes", "--standalone-port", str(self.standalone_ports[node]), *self.options]
        options += ["--repl-diskless-sync-delay", "0"]
        self.children[node] = self.servers.start(self.binary, self.FIRST_PORT + node, *options)
        wait_until("the node has loaded its data", lambda: self.ask(node, "PING") == "+PONG")

    def kill(self, node):
        child = self.children.pop(node)
        del self.servers.children[child]
        child.kill()
        child.wait()

    def ask(self, node, line):
        """Sends a command to a node's cluster port. Returns a bulk string's text, or else the reply's first line."""
        with socket.create_connection(("127.0.0.1", self.FIRST_PORT + node)) as client, client.makefile("rb") as replies:
            client.sendall(f"{line}\r\n".encode())
            first = replies.readline().decode().strip()
            return replies.read(int(first[1:])).decode() if first.startswith("$") else first

    def primary(self, shard=0):
        """Returns the running node that is the shard's primary, or None."""
        nodes = (node for node in self.children if node % self.shards == shard)
        return next((node for node in nodes if "role:master" in self.ask(node, "INFO replication")), None)

    def owns(self, node, slot):
        """Returns whether a node knows that it owns the slot."""
        own = next(line for line in self.ask(node, "CLUSTER NODES").splitlines() if "myself" in line)
        ranges = (field.split("-") for field in own.split()[8:] if not field.startswith("["))
        return any(int(ends[0]) <= slot <= int(ends[-1]) for ends in ranges)

    def wait_until_healthy(self):
        """Waits until all replicas are in sync, and the cluster has all its voters."""
        voters = min((len(self.nodes) - 1) // 2 * 2 + 1, 5)

        def is_healthy():
            infos = [self.ask(node, "CLUSTER INFO").split() for node in self.nodes]
            primaries = [self.primary(shard) for shard in range(self.shards)]
            return all("cluster_state:ok" in info and f"cluster_raft_voters:{voters}" in info for info in infos) and all(
                primary is not None
                and f"cluster_in_sync_replicas:{len(self.nodes[shard :: self.shards]) - 1}" in infos[primary]
                for shard, primary in enumerate(primaries)
            )

        wait_until("the cluster is healthy", is_healthy)


def wait_until(what, condition, timeout_s=TIMEOUT_S, interval_s=0.05):
    """Polls until the condition holds, and returns its result. Retries failed assertions too, and reports the last one."""
    deadline, reason = time.monotonic() + timeout_s, ""
    while time.monotonic() < deadline:
        try:
            if result := condition():
                return result
        except AssertionError as failure:
            reason = f": {failure}"
        time.sleep(interval_s)
    raise AssertionError(f"timed out waiting until {what}{reason}")


def is_redis(binary):
    """Whether the binary is a `redis-server`, with which the suites test themselves."""
    return "redis-server" in pathlib.Path(binary).name
