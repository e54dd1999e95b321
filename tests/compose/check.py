"""Starts the profile `cluster` of docker-compose.yml, and changes and breaks it while a client writes.

Usage: check.py IMAGE [STEP...]

IMAGE must have the tags `old` and `new`. Without steps, all of STEPS run. A container stands for a machine.
"""

import itertools
import json
import os
import socket
import sys
import threading

sys.path.insert(0, "tests")
from scenarios import SEED, attempt, check_shape, choose, operate, run, run_steps, verify, wait_until

IMAGE, *CHOSEN = sys.argv[1:]
UP = ["docker-compose", "up", "--detach"]
WRITE_INTERVAL_S = 0.05
acknowledged, stop = [], threading.Event()
shard_count = 3


def choose_ports():
    names = [f"NODE_{node}{kind}_PORT" for node in range(1, 7) for kind in ("", "_STANDALONE", "_ADMIN")]
    sockets = {name: socket.create_server(("127.0.0.1", 0)) for name in names}
    for name, listener in sockets.items():
        with listener:
            os.environ[name] = str(listener.getsockname()[1])


def cli(node, kind=""):
    return ["timeout", "300", "redis-cli", "-p", os.environ[f"NODE_{node}{kind}_PORT"]]


def write():
    """Turns to the next node after an error."""
    ports = itertools.cycle(os.environ[f"NODE_{node}_STANDALONE_PORT"] for node in range(1, 7))
    numbers = itertools.count(1)
    while not stop.wait(WRITE_INTERVAL_S):
        try:
            with socket.create_connection(("127.0.0.1", next(ports)), timeout=10) as connection:
                while not stop.wait(WRITE_INTERVAL_S):
                    number = next(numbers)
                    connection.sendall(f"MSET written:{number} {number} twin:{number} {number}\r\n".encode())
                    if connection.recv(1000) != b"+OK\r\n":
                        break
                    acknowledged.append(str(number))
        except OSError:
            pass


def status():
    return json.loads(run(*cli(2), "-e", "CLUSTER", "STATUS"))


def machines():
    return {node["host"]: node for node in status()["nodes"]}


def wait_until_healthy():
    return wait_until("the cluster has its shape", lambda: check_shape(status(), shard_count))


def wait_for_writes():
    wanted = len(acknowledged) + 40
    wait_until("writes succeed", lambda: len(acknowledged) >= wanted)


def install():
    operate(*UP, "--wait")
    wait_until_healthy()
    run(*cli(2, "_STANDALONE"), "--pipe", stdin=SEED)
    writer.start()


def grow():
    global shard_count
    shard_count = 6
    operate(*UP, "--scale", "extra=6")


def shrink():
    global shard_count
    shard_count = 3
    operate(*UP, "--scale", "extra=0")
    assert len(machines()) == 6


def rolling_upgrade():
    os.environ["HOLDFAST_IMAGE"] = f"{IMAGE}:new"
    operate("deploy/compose-upgrade", "cluster")
    assert set(run("docker-compose", "ps", "--format", "{{.Image}}").split()) == {f"{IMAGE}:new"}


def destroy(service):
    """Removes a container and its volume. Returns a function that tells whether the cluster has forgotten the node."""
    lost = machines()[service]["id"]
    run("docker", "rm", "--force", run("docker-compose", "ps", "--quiet", service))
    run("docker", "volume", "rm", f"{os.environ['COMPOSE_PROJECT_NAME']}_{service}")
    return lambda: all(node["id"] != lost for node in status()["nodes"])


def lost_volume():
    """The first seed is the hardest case, because it must not create a second cluster."""
    is_forgotten = destroy("node-1")
    operate(*UP, "node-1")
    wait_until("the old node is forgotten", is_forgotten)


def lost_machine():
    is_forgotten = destroy("node-4")
    operate(*UP, "--no-deps", "--scale", "extra=1", "extra")
    wait_until("the old node is forgotten", is_forgotten)


def drained_machine():
    """A spare in the same zone takes over."""
    run(*UP, "--wait", "--scale", "extra=1")
    wait_until("there is a spare", lambda: len(machines()) == 7)
    machine = next(name for name in ("extra-1", "node-4") if machines()[name]["role"] != "spare")
    operate("docker-compose", "exec", "-T", "node-2", "holdfast", "cluster", "drain", machine, "--yes")
    assert machine not in machines()


def upgrade_without_a_node():
    """An upgrade leaves a node alone that was drained and stopped."""
    run(*UP, "--wait", "--scale", "extra=0")
    run(*UP, "--wait", "--scale", "extra=1")
    wait_until("there is a spare", lambda: len(machines()) == 7)
    run("docker-compose", "exec", "-T", "node-2", "holdfast", "cluster", "drain", "node-1", "--yes")
    run("docker-compose", "stop", "node-1")
    operate("deploy/compose-upgrade", "cluster")
    assert "node-1" not in run("docker-compose", "ps", "--services")


def down_and_up():
    """A plain `up` starts no extra nodes, so `down` must move their data to the others."""
    global shard_count
    run(*UP, "--scale", "extra=0")
    run(*UP, "--scale", "extra=2")
    shard_count = 4
    wait_until_healthy()
    operate("docker-compose", "down")
    operate(*UP, "--wait")
    shard_count = 3


def shrink_one_by_one():
    global shard_count
    run(*UP, "--scale", "extra=2")
    shard_count = 4
    wait_until_healthy()
    operate(*UP, "--scale", "extra=1")
    operate(*UP, "--scale", "extra=0")
    shard_count = 3


def failed_shrink():
    """Extra nodes that are removed without a drain return with their data."""
    global shard_count
    run(*UP, "--scale", "extra=2")
    shard_count = 4
    wait_until_healthy()
    run("docker", "rm", "--force", "--volumes", *run("docker-compose", "ps", "--quiet", "extra").split())
    operate(*UP, "--scale", "extra=2")


STEPS = [grow, shrink, rolling_upgrade, lost_volume, lost_machine, drained_machine, upgrade_without_a_node, down_and_up,
         shrink_one_by_one, failed_shrink]

os.environ.update(HOLDFAST_IMAGE=f"{IMAGE}:old")
choose_ports()
writer = threading.Thread(target=write, daemon=True)
try:
    run_steps([install, *choose(STEPS, CHOSEN)], wait_until_healthy, wait_for_writes)
    stop.set()
    writer.join()
    verify(cli(2, "_STANDALONE"), acknowledged)
except AssertionError:
    print(attempt("docker-compose", "logs", "--tail=25").stdout)
    raise
