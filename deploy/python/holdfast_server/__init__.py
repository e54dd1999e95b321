"""Starts a temporary Holdfast server or cluster on 127.0.0.1. Must not depend on pytest or on a client library."""

import contextlib
import functools
import importlib.metadata
import json
import os
import pathlib
import socket
import subprocess
import tempfile
import time

__all__ = ["Cluster", "HoldfastError", "Server", "binary"]

_START_TIMEOUT_S = 60
_POLL_INTERVAL_S = 0.002
_PORT_ATTEMPTS = 5
# The log tells when the server is ready.
_FIXED_DIRECTIVES = {"logfile": "", "loglevel": "notice", "daemonize": "no"}
# The kernel closes the shell's input even if Python is killed. The shell then stops the process and deletes its files.
_CLEANUP_SCRIPT = 'read -r _; kill -s KILL "$1"; rm -rf -- "$2"'


class HoldfastError(Exception):
    """A server did not start, or an action on a cluster failed."""


@functools.cache
def binary():
    """Returns the path of the `holdfast` program of this package, which need not be on the PATH."""
    files = importlib.metadata.files("holdfast-server")
    return next(pathlib.Path(file.locate()).resolve() for file in files if file.name == "holdfast")


class _Instance:
    """A process with a temporary directory. Neither outlives `stop` or this Python process."""

    host = "127.0.0.1"

    @property
    def url(self):
        """The address, for `redis.Redis.from_url` and similar functions. It has no password."""
        return f"redis://{self.host}:{self.port}"

    def log(self):
        """Returns what the process has logged so far."""
        return (self.directory / "log").read_text(errors="replace")

    def stop(self):
        """Ends the process and deletes its data."""
        self._cleanup.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    @contextlib.contextmanager
    def _starting(self, arguments, stop, stdout=None):
        """Starts the process, and stops it again if the body fails. `stop` is the method of `Popen` that ends it."""
        # These variables describe another server.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
        # Ctrl-C in a debugger must not reach the processes.
        spawn = functools.partial(subprocess.Popen, stdin=subprocess.PIPE, bufsize=0, start_new_session=True, env=environment)
        with contextlib.ExitStack() as stack:
            self.directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-")))
            with open(self.directory / "log", "ab") as log:
                process = spawn([binary(), *arguments], cwd=self.directory, stdout=stdout or log, stderr=log)
            self._process = stack.enter_context(process)
            stack.callback(stop, process)
            guard = spawn(["/bin/sh", "-c", _CLEANUP_SCRIPT, "sh", str(process.pid), self.directory])
            stack.callback(stack.enter_context(guard).kill)
            yield
            self._cleanup = stack.pop_all()


class Server(_Instance):
    """One empty server. Each keyword is a directive, with `_` for `-`. Without `port`, it takes a free one."""

    def __init__(self, port=None, **directives):
        if fixed := sorted(_FIXED_DIRECTIVES.keys() & directives.keys()):
            raise ValueError(f"Remove {', '.join(fixed)}: the server must run in the foreground and write to log().")
        arguments = []
        for name, value in {"bind": self.host, "save": "", "io_threads": 2, **directives, **_FIXED_DIRECTIVES}.items():
            if isinstance(value, bool):
                value = "yes" if value else "no"
            arguments += [f"--{name.replace('_', '-')}", str(value)]
        for attempts_left in reversed(range(1 if port else _PORT_ATTEMPTS)):
            self.port = port or self._free_port()
            try:
                with self._starting([*arguments, "--port", str(self.port)], subprocess.Popen.kill):
                    self._wait_until_ready()
                return
            except HoldfastError as error:
                # Another process can take a free port before the server does.
                if not attempts_left or "in use" not in str(error):
                    raise

    def _free_port(self):
        with socket.socket() as probe:
            probe.bind((self.host, 0))
            return probe.getsockname()[1]

    def _wait_until_ready(self):
        deadline = time.monotonic() + _START_TIMEOUT_S
        while "Ready to accept" not in self.log():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise HoldfastError(f"The server did not start:\n{self.log()}")
            time.sleep(_POLL_INTERVAL_S)


class Cluster(_Instance):
    """The cluster of `holdfast demo`. Its `url` acts as one server, and survives a failover."""

    def __init__(self, shards=1, replicas=2):
        arguments = ["demo", "--port=0", "--admin-port=0", f"--shards={shards}", f"--replicas={replicas}"]
        with self._starting(arguments, subprocess.Popen.terminate, stdout=subprocess.PIPE):
            state = self._read()
            self.port, self._nodes_directory = state["port"], pathlib.Path(state["directory"])

    def log(self):
        """Returns what the demo has logged so far, and then the log of each node under its name."""
        files = sorted(self._nodes_directory.glob("*/server.log"))
        return super().log() + "".join(f"== {file.parent.name}\n{file.read_text(errors='replace')}" for file in files)

    def nodes(self, role=None):
        """Returns all nodes, or those with a role, as dictionaries with `name`, `address`, `port`, `pid` and `role`."""
        return [node for node in self._ask("")["nodes"] if role in (None, node["role"])]

    def run(self, *words):
        """Runs a command of the demo's prompt, such as `kill node-1`, and returns its output."""
        return self._ask(" ".join(words))["output"]

    def _ask(self, line):
        if "\n" in line:
            raise ValueError("A command must be one line.")
        self._process.stdin.write(f"{line}\n".encode())
        return self._read()

    def _read(self):
        line = self._process.stdout.readline()
        if not line:
            raise HoldfastError(f"The cluster is not running:\n{super().log()}")
        state = json.loads(line)
        if state.get("error"):
            raise HoldfastError(state["error"])
        return state
