"""Tests the failures and the cleanup of the wheel's servers."""

import os
import socket
import subprocess
import sys
import time

import pytest
import redis
from holdfast_server import Cluster, HoldfastError, Server


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def test_a_wrong_option_is_reported():
    with pytest.raises(HoldfastError, match="maxmemory"):
        Server(maxmemori=1)
    with pytest.raises(HoldfastError, match="--shards"):
        Cluster(shards=0)


def test_a_port_that_was_taken_meanwhile_is_replaced(holdfast, monkeypatch):
    taken, free_port = [holdfast.port], Server._free_port
    monkeypatch.setattr(Server, "_free_port", lambda self: taken.pop() if taken else free_port(self))
    with Server() as other:
        assert other.port != holdfast.port


def test_a_server_ignores_the_environment_and_deletes_its_files(monkeypatch):
    monkeypatch.setenv("HOLDFAST_PASSWORD", "of another server")
    with Server(appendonly=True) as server:
        assert redis.Redis.from_url(server.url).set("a", 1)
        assert (server.directory / "appendonlydir").exists()
    assert not server.directory.exists()


@pytest.mark.parametrize("start", ["Server()", "Cluster(replicas=0)"])
def test_nothing_outlives_a_killed_python(start, tmp_path):
    code = f"from holdfast_server import *; import os; it = {start}; print(it.port, flush=True); os.kill(os.getpid(), 9)"
    port = int(subprocess.run([sys.executable, "-c", code], stdout=subprocess.PIPE, env={"TMPDIR": tmp_path}).stdout)
    deadline = time.monotonic() + 30
    while is_listening(port) or os.listdir(tmp_path):
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_the_log_of_a_cluster_has_that_of_each_node():
    with Cluster(replicas=2) as cluster:
        assert cluster.log().count("Holdfast is starting") == 3
        assert all(f"== {node['name']}\n" in cluster.log() for node in cluster.nodes())


def test_a_directive_that_would_be_overridden_is_refused():
    with pytest.raises(ValueError, match="logfile"):
        Server(logfile="server.log")
