"""Shared suite helpers: folders, downloads, servers and clusters in a network namespace. Uses only the standard library."""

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

# Many container images set this. Each program of a suite would then compile all its libraries again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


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


def venv(folder, packages):
    """Creates a virtual environment with these packages and their dependencies. Rebuilds it when the list changes."""
    folder = pathlib.Path(folder)
    python = folder / "bin/python"
    stamp = folder / "packages"
    wanted = "\n".join(packages)
    if not (stamp.exists() and stamp.read_text() == wanted):
        shutil.rmtree(folder, ignore_errors=True)
        run(sys.executable, "-m", "venv", folder)
        # The tests import few of the installed modules, so Python compiles those when it needs them.
        run(python, "-m", "pip", "install", "--quiet", "--no-compile", *packages)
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
            self.start_cluster(binary, shards, [Cluster.FIRST_PORT + 100 + shard for shard in range(shards)] + [port], *options)
        else:
            self.start(binary, port, *options)

    def start_cluster(self, binary, shards, standalone_ports, *options):
        """Returns a healthy cluster with one node for each standalone port."""
        cluster = Cluster(self, binary, *options, "--repl-diskless-sync-delay", "0")
        for number, port in enumerate(standalone_ports):
            cluster.add("--standalone-port", str(port), port=Cluster.FIRST_PORT + number)
        cluster.form(shards)
        return cluster

    def check_running(self):
        """Fails if a server has ended."""
        for child, name in self.children.items():
            if child.poll() is not None:
                raise SystemExit(f"the server {name} ended with {child.returncode}:\n{self.log_tail(name, 40)}")

    @contextlib.contextmanager
    def logs_on_failure(self):
        """Prints the last lines of all logs if the block fails."""
        try:
            yield
        except (Exception, SystemExit):
            for log in sorted(self.folder.glob("*.log")):
                print(f"--- {log.stem}\n{self.log_tail(log.stem, 30)}")
            raise

    def log_tail(self, name, lines=20):
        """The last lines of the log of the server with this port, or on this host."""
        text = (self.folder / f"{name}.log").read_text(errors="replace")
        return "\n".join(text.splitlines()[-lines:])


class Node:
    """A server that answers commands. It keeps its address, options and files when it is started again."""

    def __init__(self, servers, binary, *options, port, host=None, password=None):
        self.servers, self.binary, self.options = servers, binary, options
        self.port, self.own_host, self.password = port, host, password
        self.host = host or "127.0.0.1"
        self.address = f"{self.host}:{port}"
        self.start()

    def start(self):
        self.process = self.servers.start(self.binary, self.port, *self.options, host=self.own_host)
        wait_until(f"{self.address} has loaded its data", lambda: self.ask("PING") == "PONG")

    def kill(self):
        del self.servers.children[self.process]
        self.process.kill()
        self.process.wait()

    def is_running(self):
        """Returns `False` after `kill`. A node that has crashed counts as running, so that the next command fails."""
        return self.process in self.servers.children

    def ask(self, *words, port=None):
        """Sends a command, by default to the node's own port. Returns the text of the reply or of the error."""
        with socket.create_connection((self.host, port or self.port), TIMEOUT_S) as client, client.makefile("rb") as replies:
            for command in [("AUTH", self.password), words] if self.password else [words]:
                parts = [str(word).encode() for word in command]
                client.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts))
                reply = read_reply(replies)
            return reply

    def expect_ok(self, *words):
        """Sends a command that must succeed."""
        reply = self.ask(*words)
        assert reply == "OK", f"{self.address} replied to {words} with {reply!r}"
        return True

    def retry_until_ok(self, *words):
        wait_until("a command succeeds", lambda: self.expect_ok(*words))

    def field(self, name):
        """Returns a field of CLUSTER INFO or INFO replication, or None."""
        reply = self.ask("CLUSTER", "INFO") if name.startswith("cluster_") else self.ask("INFO", "replication")
        return dict(line.split(":", 1) for line in reply.splitlines() if ":" in line).get(name)

    def is_primary(self):
        return self.field("role") == "master"

    def id(self):
        return self.ask("CLUSTER", "MYID")

    def rows(self):
        """Returns the words of each line of CLUSTER NODES."""
        return [line.split() for line in self.ask("CLUSTER", "NODES").splitlines()]

    def own_row(self):
        return next(row for row in self.rows() if "myself" in row[2])

    def owns(self, slot):
        """Returns whether the node knows that it owns the slot."""
        ranges = (word.split("-") for word in self.own_row()[8:] if not word.startswith("["))
        return any(int(ends[0]) <= slot <= int(ends[-1]) for ends in ranges)


class Cluster:
    """A cluster of Holdfast or Redis nodes. Start them with `add`, and then call `form` or `form_with_redis_cli`."""

    FIRST_PORT = 7000
    SLOTS = 16384

    def __init__(self, servers, binary, *options, node_type=Node):
        self.servers, self.binary, self.options, self.node_type = servers, binary, options, node_type
        self.shards, self.nodes = 1, []

    def add(self, *options, **keywords):
        """Starts a node that has not met the others yet, and returns it. The keywords are those of `Node`."""
        self.nodes.append(self.node_type(self.servers, self.binary, "--cluster-enabled", "yes", *self.options, *options, **keywords))
        return self.nodes[-1]

    def form(self, shards):
        """Assigns node `n` to shard `n % shards`. The first nodes become the primaries."""
        self.shards = shards
        for shard, node in enumerate(self.nodes[:shards]):
            node.expect_ok("CLUSTER", "ADDSLOTSRANGE", self.first_slot(shard), self.first_slot(shard + 1) - 1)
        for node in self.nodes[1:]:
            self.meet(node)
        for number, node in enumerate(self.nodes[shards:]):
            node.retry_until_ok("CLUSTER", "REPLICATE", self.nodes[number % shards].id())
        self.wait_until_healthy()

    def form_with_redis_cli(self, replicas):
        """Lets `redis-cli --cluster create` assign the nodes, with that many replicas in each shard."""
        self.shards = len(self.nodes) // (1 + replicas)
        redis_cli_cluster("create", *(node.address for node in self.nodes), "--cluster-replicas", replicas, "--cluster-yes")
        self.wait_until_healthy()

    def meet(self, node):
        node.retry_until_ok("CLUSTER", "MEET", self.nodes[0].host, self.nodes[0].port)

    def first_slot(self, shard):
        """Returns the first slot that `form` gives to a shard."""
        return shard * self.SLOTS // self.shards

    def primary(self, shard=0):
        """Returns the running primary of a shard that `form` has assigned, or None."""
        return next((node for node in self.nodes[shard :: self.shards] if node.is_running() and node.is_primary()), None)

    def owner(self, slot):
        """Returns the running node that owns the slot, or None."""
        return next((node for node in self.nodes if node.is_running() and node.owns(slot)), None)

    def wait_until_healthy(self):
        """Waits until all nodes see each other, all replicas are in sync, and the cluster has all its voters."""

        def is_healthy():
            for node in self.nodes:
                rows = node.rows()
                assert node.field("cluster_state") == "ok" and len(rows) == len(self.nodes), (node.address, rows)
                assert not any("fail" in row[2] or "handshake" in row[2] for row in rows), (node.address, rows)
                assert node.is_primary() or node.field("master_link_status") == "up", f"the link of {node.address} is down"
            if not is_redis(self.binary):
                voters = {int(node.field("cluster_raft_voters")) for node in self.nodes}
                assert voters == {min((len(self.nodes) - 1) // 2 * 2 + 1, 5)}, f"the nodes count {voters} voters"
                in_sync = sorted(int(node.field("cluster_in_sync_replicas")) for node in self.nodes if node.is_primary())
                wanted = sorted(len(self.nodes[shard :: self.shards]) - 1 for shard in range(self.shards))
                assert in_sync == wanted, f"the primaries have {in_sync} replicas in sync"
            return True

        wait_until("the cluster is healthy", is_healthy)


def read_reply(replies):
    """Reads a reply as text, with one line for each element of an array. Returns "" if the connection is closed."""
    line = replies.readline().decode().strip()
    if line.startswith("*"):
        return "\n".join(read_reply(replies) for _ in range(int(line[1:])))
    if line.startswith("$"):
        return "" if line == "$-1" else replies.read(int(line[1:]) + 2)[:-2].decode()
    return line[1:]


def redis_cli_cluster(*words):
    """Runs a subcommand of `redis-cli --cluster` that must succeed, and returns its output."""
    return run("redis-cli", "--cluster", *words, stdin=subprocess.DEVNULL, timeout=5 * TIMEOUT_S)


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
