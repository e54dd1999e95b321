"""Starts the profile `cluster` of docker-compose.yml, and changes and breaks it while a client writes.

Usage: check.py IMAGE [STEP...]

IMAGE must have the tags `old` and `new`. Without steps, all of STEPS run. A container stands for a machine.
"""

import itertools
import json
import os
import pathlib
import socket
import ssl
import sys
import threading
import time

sys.path.insert(0, "tests")
from scenarios import (SEED, assert_closed, attempt, check_shape, choose, longest_pause, make_certificates, operate,
                       refused, run, run_steps, verify, wait_until)

IMAGE, *CHOSEN = sys.argv[1:]
UP = ["docker-compose", "up", "--detach", "--wait"]
UPGRADE = "deploy/compose-upgrade"
SECRETS = pathlib.Path(os.environ["SECRETS_DIR"])
WRITE_INTERVAL_S = 0.05
WRITES_PER_CONNECTION = 20
client = {"password": "first", "tls": False}
# The time of each acknowledged write, by its number.
acknowledged, stop = {}, threading.Event()
shard_count = 3


def choose_ports():
    names = [f"NODE_{node}{kind}_PORT" for node in range(1, 7) for kind in ("", "_TLS", "_ADMIN")]
    names += ["CLUSTER_PORT", "CLUSTER_TLS_PORT"]
    sockets = {name: socket.create_server(("127.0.0.1", 0)) for name in names}
    for name, listener in sockets.items():
        with listener:
            os.environ[name] = str(listener.getsockname()[1])


def configure(name, value):
    operate("sh", "-c", f"echo {name}={value} >> $COMPOSE_ENV_FILES")


def scale(extra, *options):
    configure("EXTRA_NODES", extra)
    operate(*UP, *options)


def port(service):
    return os.environ[f"{service}{'_TLS' * client['tls']}_PORT"]


def cli(service="CLUSTER"):
    tls = ["--tls", "--cacert", f"{SECRETS}/ca.crt"] * client["tls"]
    return ["timeout", "300", "redis-cli", "-p", port(service), *tls, "--no-auth-warning", "--user", "default",
            "--pass", client["password"]]


def connect(service="CLUSTER"):
    connection = socket.create_connection(("127.0.0.1", port(service)), timeout=10)
    if client["tls"]:
        connection = ssl.create_default_context(cafile=SECRETS / "ca.crt").wrap_socket(connection, server_hostname="localhost")
    connection.sendall(f"AUTH default {client['password']}\r\n".encode())
    connection.recv(1000)
    return connection


def write():
    """Uses the one address. Connects again after an error, and also regularly, to check that logins work."""
    numbers = itertools.count(1)
    while not stop.wait(WRITE_INTERVAL_S):
        try:
            with connect() as connection:
                for number in itertools.islice(numbers, WRITES_PER_CONNECTION):
                    connection.sendall(f"MSET written:{number} {number} twin:{number} {number}\r\n".encode())
                    if connection.recv(1000) != b"+OK\r\n":
                        break
                    acknowledged[str(number)] = time.time()
                    stop.wait(WRITE_INTERVAL_S)
        except TimeoutError:
            # A shrink removes the containers, and with them the logs that could explain the pause.
            print("A write has timed out:", attempt("docker-compose", "logs", "--since=15s", "--tail=8").stdout, sep="\n")
        except OSError:
            pass


def status():
    return json.loads(run(*cli("NODE_2"), "-e", "CLUSTER", "STATUS"))


def machines():
    return {node["host"]: node for node in status()["nodes"]}


def wait_until_healthy():
    return wait_until("the cluster has its shape", lambda: check_shape(status(), shard_count))


def wait_for_writes(start=0):
    wanted = len(acknowledged) + 40
    wait_until("writes succeed", lambda: len(acknowledged) >= wanted)
    return longest_pause(list(acknowledged.values()), start)


def install():
    operate(*UP)
    wait_until_healthy()
    run(*cli(), "--pipe", stdin=SEED)
    writer.start()


def grow():
    global shard_count
    shard_count = 6
    before = set(run("docker-compose", "ps", "--quiet").split())
    scale(6)
    assert before < set(run("docker-compose", "ps", "--quiet").split()), "a container was replaced"


def shrink():
    global shard_count
    shard_count = 3
    scale(0)
    assert len(machines()) == 6


def rolling_upgrade():
    """A container that stays behind would be replaced by the next `up`, when nobody expects a pause."""
    os.environ["HOLDFAST_IMAGE"] = f"{IMAGE}:new"
    operate(UPGRADE)
    assert set(run("docker-compose", "ps", "--format", "{{.Image}}", *machines()).split()) == {f"{IMAGE}:new"}
    before = run("docker-compose", "ps", "--quiet")
    run(*UP)
    assert run("docker-compose", "ps", "--quiet") == before, "a container was replaced"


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
    scale(1, "--no-deps", "extra")
    wait_until("the old node is forgotten", is_forgotten)


def drained_machine():
    """A spare in the same zone takes over."""
    scale(1)
    wait_until("there is a spare", lambda: len(machines()) == 7)
    machine = next(name for name in ("extra-1", "node-4") if machines()[name]["role"] != "spare")
    operate("docker-compose", "exec", "-T", "node-2", "holdfast", "cluster", "drain", machine, "--yes")
    assert machine not in machines()


def upgrade_without_a_node():
    """An upgrade leaves a node alone that was drained and stopped."""
    scale(0)
    scale(1)
    wait_until("there is a spare", lambda: len(machines()) == 7)
    run("docker-compose", "exec", "-T", "node-2", "holdfast", "cluster", "drain", "node-1", "--yes")
    run("docker-compose", "stop", "node-1")
    operate(UPGRADE)
    assert "node-1" not in run("docker-compose", "ps", "--services")


def down_and_up():
    """`up` forgets `--scale`, so `down` must move their data to the others."""
    global shard_count
    scale(0)
    run(*UP, "--scale", "extra=2")
    shard_count = 4
    wait_until_healthy()
    operate("docker-compose", "down")
    operate(*UP)
    shard_count = 3


def shrink_one_by_one():
    global shard_count
    scale(2)
    shard_count = 4
    wait_until_healthy()
    scale(1)
    scale(0)
    shard_count = 3


def failed_shrink():
    """Extra nodes that are removed without a drain return with their data."""
    global shard_count
    scale(2)
    shard_count = 4
    wait_until_healthy()
    run("docker", "rm", "--force", "--volumes", *run("docker-compose", "ps", "--quiet", "extra").split())
    scale(2)


def dead_node():
    run("docker-compose", "kill", "node-3")
    operate("docker-compose", "down")
    assert not run("docker-compose", "ps", "--all", "--quiet")
    operate(*UP)
    assert status()["serving"]


def forgotten_scale():
    """After `grow`, this is the state of an operator who has used `--scale`. Too few nodes remain for a drain."""
    configure("EXTRA_NODES", 0)
    run("docker-compose", "kill", "node-3", "node-4")
    operate("docker-compose", "down")
    refused("cluster-check", *UP)
    assert "set EXTRA_NODES=6 in .env" in run("docker-compose", "logs", "cluster-check")
    scale(6)
    assert status()["serving"]


def shrink_with_a_dead_node():
    global shard_count
    scale(2)
    shard_count = 4
    wait_until_healthy()
    run("docker-compose", "kill", "node-3")
    run("docker-compose", "rm", "--stop", "--force", "extra")
    wait_for_writes()
    scale(0)
    shard_count = 3


def shrink_with_the_only_copy():
    """An extra node that has acknowledged writes alone is removed, and its outdated partner starts."""
    scale(1)
    wait_until("there is a spare", lambda: len(machines()) == 7)
    nodes = machines()
    shard = next(node["shard"] for node in nodes.values() if node["role"] == "primary" and node["shard"] != nodes["node-2"]["shard"])
    partner, replaced = (name for name, node in nodes.items() if node["shard"] == shard)
    tool = ["docker-compose", "exec", "-T", "node-2", "holdfast", "cluster"]
    run(*tool, "replace", replaced, "extra-1", "--yes")
    run("docker-compose", "kill", partner, replaced)
    wait_for_writes()
    run("docker-compose", "rm", "--stop", "--force", "extra")
    configure("EXTRA_NODES", 0)
    refused("cluster-check", *UP)
    scale(1)
    wait_until_healthy()
    run(*tool, "drain", "extra-1", "--yes")
    scale(0)


def assert_refused_everywhere(password):
    for node in range(1, 7):
        assert "WRONGPASS" in run(*cli(f"NODE_{node}"), "AUTH", "default", password)


def connect_everywhere():
    return [connect(service) for service in ["CLUSTER", *(f"NODE_{node}" for node in range(2, 7))]]


def password():
    """One node restarts too early, and so has the password before the others."""
    (SECRETS / "password").write_text("first\n")
    run("docker-compose", "restart", "--no-deps", "node-1")
    refused("cluster-check", *UP)
    earlier = connect_everywhere()
    operate(UPGRADE)
    assert_refused_everywhere("wrong")
    assert_closed(earlier)


def new_password():
    (SECRETS / "password").write_text("second\n")
    run("docker-compose", "restart", "--no-deps", "node-1")
    wait_until("node-1 has started", lambda: "OK" in run(*cli("NODE_1"), "AUTH", "second"))
    assert "--drop-old-passwords" in operate(UPGRADE)
    wait_for_writes()
    earlier = connect_everywhere()
    client["password"] = "second"
    operate(UPGRADE, "--drop-old-passwords")
    assert_refused_everywhere("first")
    assert_closed(earlier)


def restart_with_password(password):
    """The cluster state keeps the previous password, which the nodes then do not show."""
    run("docker-compose", "down")
    (SECRETS / "password").write_text(f"{password}\n")
    client["password"] = password
    run(*UP)


def password_changed_while_down():
    """The previous password must not become valid again, whether or not the operator drops it before the next change."""
    for number, drops_first in enumerate([True, False]):
        previous, current, following = client["password"], f"offline-{number}", f"online-{number}"
        restart_with_password(current)
        if drops_first:
            operate(UPGRADE, "--drop-old-passwords")
            # This command starts from the cluster state's passwords.
            run(*cli("NODE_2"), "-e", "ACL", "SETUSER", "default", f">{current}")
            assert_refused_everywhere(previous)
        (SECRETS / "password").write_text(f"{following}\n")
        operate(UPGRADE)
        assert_refused_everywhere(previous)
        wait_for_writes()
        client["password"] = following
        operate(UPGRADE, "--drop-old-passwords")
        assert_refused_everywhere(current)


def missing_password():
    """A node that restarts without the file must not serve without a login."""
    (SECRETS / "password").rename(SECRETS / "moved")
    run("docker-compose", "restart", "--no-deps", "node-1")
    wait_until("node-1 refuses to start", lambda: "secrets/password is missing" in run("sh", "-c", "docker-compose logs node-1 2>&1"))
    (SECRETS / "moved").rename(SECRETS / "password")
    run("docker-compose", "restart", "--no-deps", "node-1")
    wait_until("node-1 has started", lambda: "PONG" in run(*cli("NODE_1"), "PING"))


def sentinel_password():
    """Sentinel reads no variables, so it must not start without the password that one of them asks for."""
    script = "touch s.conf; exec timeout 60 docker-entrypoint.sh redis-sentinel /data/s.conf"
    for variable in "HOLDFAST_PASSWORD=secret", "HOLDFAST_PASSWORD_FILE=/secret", "REDIS_ARGS=--requirepass secret":
        refused("Put requirepass into", "docker", "run", "--rm", f"--env={variable}", f"{IMAGE}:old", "sh", "-c", script)


def tls_mistakes():
    configure("HOLDFAST_TLS", "required")
    refused("secrets/tls.crt is missing", UPGRADE)
    make_certificates(SECRETS.parent)
    refused("First set HOLDFAST_TLS=optional", UPGRADE)
    (SECRETS / "tls.key").write_text("damaged")
    refused("expected a private key", UPGRADE)
    configure("HOLDFAST_TLS", "off")


def tls():
    make_certificates(SECRETS.parent)
    configure("HOLDFAST_TLS", "optional")
    operate(UPGRADE)
    plaintext = cli()
    client["tls"] = True
    configure("HOLDFAST_TLS", "required")
    operate(UPGRADE)
    assert "PONG" not in attempt(*plaintext, "PING").stdout


def new_certificate():
    """The certificate has another CA, which the nodes must trust first."""
    old = (SECRETS / "ca.crt").read_text()
    make_certificates(SECRETS.parent / "next")
    new = SECRETS.parent / "next/secrets"
    (SECRETS / "ca.crt").write_text(old + (new / "ca.crt").read_text())
    operate(UPGRADE)
    for name in "tls.crt", "tls.key":
        (new / name).replace(SECRETS / name)
    operate(UPGRADE)
    for node in range(1, 7):
        assert run(*cli(f"NODE_{node}"), "--cacert", new / "ca.crt", "PING") == "PONG"


STEPS = [grow, dead_node, forgotten_scale, shrink, shrink_with_a_dead_node, shrink_with_the_only_copy, rolling_upgrade,
         lost_volume, lost_machine, drained_machine, upgrade_without_a_node, down_and_up, shrink_one_by_one, failed_shrink,
         password, new_password, password_changed_while_down, missing_password, sentinel_password, tls_mistakes,
         tls, new_certificate]

os.environ.update(HOLDFAST_IMAGE=f"{IMAGE}:old")
choose_ports()
writer = threading.Thread(target=write, daemon=True)
try:
    for step in [install, *choose(STEPS, CHOSEN)]:
        run_steps([step], wait_until_healthy, wait_for_writes)
        verify(cli(), list(acknowledged))
    stop.set()
    writer.join()
except AssertionError:
    print(attempt("docker-compose", "logs", "--tail=25").stdout)
    raise
