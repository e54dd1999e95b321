"""Installs the Helm chart on the cluster of tests/kubernetes/cluster, and injects faults while a client writes.

Usage: check.py IMAGE [STEP...]

IMAGE must have the tags `old` and `new`. Without steps, all of STEPS run. The script must run in the network namespace
of the control plane, where it reaches the API and the pods without starting kubectl for each request.
"""

import base64
import json
import socket
import sys
import tempfile
import urllib.request

sys.path.insert(0, "tests")
from scenarios import (SEED, TIMEOUT_S, assert_closed, attempt, check_shape, choose, longest_pause, make_certificates,
                       operate, refused, run, run_steps, verify, wait_until)

IMAGE, *CHOSEN = sys.argv[1:]
CHART = "deploy/helm/holdfast"
NAME = "cache-holdfast"
ZONE = "topology.kubernetes.io/zone"
PODS = "/api/v1/namespaces/default/pods"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# The failover time suits a machine on which all of Kubernetes shares two cores.
VALUES = f"image.repository={IMAGE},image.tag=old,resources.requests.cpu=10m,resources.requests.memory=64Mi," \
    "auth.password=secret,config=cluster-failover-time 5000"
client = {"password": "secret", "tls": False}
WRITE = f"""
echo -p 6380 >/tmp/options
until [ -e /tmp/stop ]; do
    n=$((n + 1))
    reply=$(timeout 5 redis-cli -h {NAME} $(cat /tmp/options) MSET written:$n $n twin:$n $n 2>&1)
    if [ "$reply" = OK ]; then echo $n $EPOCHREALTIME; fi
    sleep 0.5
done
touch /tmp/stopped
sleep 3600"""


def get(path):
    return json.load(HTTP.open(f"http://127.0.0.1:8001{path}"))


def helm(*arguments):
    return operate("helm", *arguments, "--wait", f"--timeout={TIMEOUT_S}s")


def upgrade(values):
    helm("upgrade", "cache", CHART, "--reuse-values", f"--set={values}")


def pods(release="cache"):
    items = get(f"{PODS}?labelSelector=app.kubernetes.io/name=holdfast,app.kubernetes.io/instance={release}")["items"]
    return {pod["metadata"]["name"]: pod for pod in items}


def is_ready(pod):
    conditions = {(condition["type"], condition["status"]) for condition in pod["status"].get("conditions", [])}
    return ("Ready", "True") in conditions and "deletionTimestamp" not in pod["metadata"]


def address(name):
    found = pods(name.split("-")[0]).get(name, {}).get("status", {}).get("podIP")
    assert found, f"{name} has no address"
    return found


def client_options(port):
    transport = ["-p", str(port + 100), "--tls", "--insecure"] if client["tls"] else ["-p", str(port)]
    return ["--no-auth-warning", "-a", client["password"], *transport]


def cli(pod, port=6379):
    return ["timeout", "300", "redis-cli", *client_options(port), "-h", address(pod)]


def redis(pod, *command):
    return run(*cli(pod), "-e", *command)


def shards():
    """Returns the names of each shard's running pods, with the primary first."""
    names = {pod["status"].get("podIP"): name for name, pod in pods().items()}
    rows = [line.split() for line in redis(f"{NAME}-0", "CLUSTER", "NODES").splitlines()]
    assert not any("fail" in row[2] for row in rows), rows
    name = {row[0]: names.get(row[1].split(":")[0]) for row in rows}
    assert None not in name.values(), rows
    return [[name[row[0]], *(name[other[0]] for other in rows if other[3] == row[0])] for row in rows if row[8:]]


def node_label(pod, label):
    return get(f"/api/v1/nodes/{pod['spec']['nodeName']}")["metadata"]["labels"][label]


def in_sync_replicas(primary):
    return int(redis(primary, "CLUSTER", "INFO").split("cluster_in_sync_replicas:")[1].split()[0])


def wait_until_healthy():
    shard_count = get(f"/apis/apps/v1/namespaces/default/statefulsets/{NAME}")["spec"]["replicas"] // 2

    def is_healthy():
        found, groups = pods(), shards()
        assert len(found) == 2 * shard_count and all(map(is_ready, found.values())), "not all pods are ready"
        assert [len(group) for group in groups] == [2] * shard_count, groups
        for group in groups:
            assert len({node_label(found[name], ZONE) for name in group}) == 2, f"{group} is in one zone"
            assert in_sync_replicas(group[0]) == 1, group
        return check_shape(json.loads(redis(f"{NAME}-0", "CLUSTER", "STATUS")), shard_count)

    return wait_until("every shard has two copies in two zones", is_healthy)


def acknowledged():
    """Returns the time of each acknowledged write, by its number."""
    words = HTTP.open(f"http://127.0.0.1:8001{PODS}/writer/log").read().decode().split()
    return dict(zip(words[::2], map(float, words[1::2])))


def wait_for_writes(start=0):
    wanted = len(acknowledged()) + 10
    wait_until("writes succeed", lambda: len(acknowledged()) >= wanted)
    return longest_pause(list(acknowledged().values()), start)


def in_writer(script, stdin=None):
    return run("kubectl", "exec", "-i", "writer", "--", "bash", "-c", script, stdin=stdin)


def evict(pod):
    """Returns the error of the API, or nothing if the pod was evicted."""
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    return attempt("kubectl", "create", "--raw", f"{PODS}/{pod}/eviction", "-f", "-", stdin=json.dumps(eviction)).stderr


def assert_labels_reach_the_servers(release, label):
    for name, pod in pods(release).items():
        settings = redis(name, "CONFIG", "GET", "availability-zone", "cluster-host-id").split()
        assert {node_label(pod, label), pod["spec"]["nodeName"]} <= set(settings), settings


def install():
    helm("install", "cache", CHART, f"--set={VALUES},mode=cluster,backup.size=1Gi")
    run("kubectl", "run", "writer", f"--image={IMAGE}:old", "--env=REDISCLI_AUTH=secret",
        '--overrides={"spec": {"nodeName": "n2"}}', "--command", "--", "bash", "-c", WRITE)
    run("kubectl", "wait", "--for=condition=Ready", "pod/writer", f"--timeout={TIMEOUT_S}s")
    run(*cli(f"{NAME}-0", 6380), "--pipe", stdin=SEED)


def zones():
    assert_labels_reach_the_servers("cache", ZONE)


def metrics():
    login = get(f"/api/v1/namespaces/default/secrets/{NAME}")["data"]
    user, password = (base64.b64decode(login[key]).decode() for key in ("metrics-user", "metrics-password"))
    request = f"GET /metrics HTTP/1.0\r\nHost: {NAME}-1.{NAME}-pods\r\n" \
        f"Authorization: Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}\r\n\r\n"
    assert "redis_up 1" in in_writer(f"socat -T 30 -,ignoreeof TCP:{NAME}-1.{NAME}-pods:9121", stdin=request)
    assert "NOPERM" in in_writer(f"redis-cli -h {NAME} --user {user} --pass {password} DBSIZE")


def backup():
    wait_until("no scheduled backup is running", lambda: redis(f"{NAME}-1", "HF.BACKUP", "START", "WAIT"))
    assert redis(f"{NAME}-2", "HF.BACKUP", "VERIFY") == "OK"


def last_copy():
    """A replica that runs but is not in sync is not ready, and its primary cannot be evicted."""
    primary, replica = shards()[0]
    redis(replica, "CONFIG", "SET", "masterauth", "wrong")
    redis(replica, "CLIENT", "KILL", "TYPE", "master")
    wait_until("the replica is not ready", lambda: not is_ready(pods()[replica]))
    budget = f"/apis/policy/v1/namespaces/default/poddisruptionbudgets/{NAME}"
    wait_until("the budget is used up", lambda: get(budget)["status"]["disruptionsAllowed"] == 0)
    assert "disruption budget" in evict(primary)
    redis(replica, "CONFIG", "SET", "masterauth", "secret")
    wait_until("the replica is ready", lambda: is_ready(pods()[replica]))
    assert in_sync_replicas(primary) == 1
    wait_until("the primary is evicted", lambda: not evict(primary))


def grow():
    before = {pod["metadata"]["uid"] for pod in pods().values()}
    upgrade("cluster.primaries=6")
    assert before < {pod["metadata"]["uid"] for pod in pods().values()}, "a pod was restarted"


def shrink():
    upgrade("cluster.primaries=3")


def regrow():
    """The new pods start on the volumes of drained nodes."""
    upgrade("cluster.primaries=4")
    run("kubectl", "exec", f"{NAME}-0", "--", "holdfast", "cluster", "status", "--wait")
    assert len(shards()) == 4


def rollback():
    helm("rollback", "cache")


def lost_volume():
    """The first seed is the hardest case, because it must not create a second cluster."""
    lost = redis(f"{NAME}-0", "CLUSTER", "MYID")
    run("kubectl", "delete", "pvc", f"data-{NAME}-0", "--wait=false")
    run("kubectl", "delete", "pod", f"{NAME}-0", "--grace-period=1")
    wait_until("the pod is ready", lambda: f"{NAME}-0" in pods() and is_ready(pods()[f"{NAME}-0"]))
    assert "master_link_status:up" in redis(f"{NAME}-0", "INFO", "replication") or int(redis(f"{NAME}-0", "DBSIZE"))
    wait_until("the old node is forgotten", lambda: lost not in redis(f"{NAME}-1", "CLUSTER", "NODES"))


def machines():
    return {pod["spec"].get("nodeName") for pod in pods().values()}


def machine_with_a_substitute():
    """Returns a machine with pods in the zone that has two machines."""
    run("kubectl", "uncordon", "n1", "n4")
    return min(machines() & {"n1", "n4"})


def drained_machine():
    machine = machine_with_a_substitute()
    operate("kubectl", "drain", machine, f"--timeout={TIMEOUT_S}s")
    assert machine not in machines()


def lost_machine():
    """The machine never returns. Kubernetes moves the pods of a StatefulSet only when the machine is deleted."""
    machine = machine_with_a_substitute()
    run("docker", "kill", f"holdfast-kubernetes-{machine}")
    wait_for_writes()
    operate("kubectl", "delete", "node", machine)
    wait_until("its pods have moved", lambda: machine not in machines())


def rolling_upgrade():
    refused("add --reuse-values", "helm", "upgrade", "cache", CHART, f"--set={VALUES}")
    upgrade("image.tag=new")
    run("kubectl", "rollout", "status", f"statefulset/{NAME}", f"--timeout={TIMEOUT_S}s")
    assert {pod["spec"]["containers"][0]["image"] for pod in pods().values()} == {f"{IMAGE}:new"}


def node_labels():
    """The init container reads any label of a node. A release of its own covers the mode `failover`."""
    helm("install", "racks", CHART, f"--set={VALUES},mode=failover,zones.nodeLabel=example.com/rack")
    assert_labels_reach_the_servers("racks", "example.com/rack")
    assert in_writer("redis-cli -h racks-holdfast MSET a 1 b 2") == "OK"
    helm("uninstall", "racks")


def move_clients(**settings):
    client.update(settings)
    in_writer(f"echo {' '.join(client_options(6380))} >/tmp/next && mv /tmp/next /tmp/options")


def wait_for_rollout():
    operate("kubectl", "rollout", "status", f"statefulset/{NAME}", f"--timeout={TIMEOUT_S}s")


def new_password():
    set_user = ["kubectl", "exec", f"{NAME}-0", "--", "as-admin", "redis-cli", "ACL", "SETUSER", "default"]
    revision = json.loads(run("helm", "status", "cache", "--output=json"))["version"]
    refused("ACL SETUSER", "helm", "upgrade", "cache", CHART, "--reuse-values", "--set=auth.password=second")
    operate(*set_user, ">second")
    upgrade("auth.password=second")
    operate("kubectl", "rollout", "restart", f"statefulset/{NAME}")
    wait_for_rollout()
    earlier = [socket.create_connection((address(pod), 6380), timeout=TIMEOUT_S) for pod in pods()]
    for connection in earlier:
        connection.sendall(b"AUTH secret\r\n")
        assert connection.recv(1000) == b"+OK\r\n"
    move_clients(password="second")
    operate(*set_user, "resetpass", ">second")
    assert all("WRONGPASS" in run(*cli(pod), "AUTH", "secret") for pod in pods())
    for pod in run("kubectl", "get", "pods", "-l", "app.kubernetes.io/instance=cache", "-o", "name").split():
        operate("kubectl", "exec", pod, "--", "as-admin", "redis-cli", "CLIENT", "KILL", "USER", "default")
    assert_closed(earlier)
    refused("shows as deployed", "helm", "rollback", "cache", str(revision))
    history = json.loads(run("helm", "history", "cache", "--output=json"))
    [deployed] = [entry["revision"] for entry in history if entry["status"] == "deployed"]
    helm("rollback", "cache", str(deployed))


def tls():
    command = ["helm", "upgrade", "cache", CHART, "--reuse-values", "--set=tls.existingSecret=cache-tls"]
    refused("First upgrade with tls.mode=optional", *command)
    refused("First create the secret", *command, "--set=tls.mode=optional")
    with tempfile.TemporaryDirectory() as directory:
        make_certificates(directory)
        operate("kubectl", "create", "secret", "generic", "cache-tls", f"--from-file={directory}/secrets")
    upgrade("tls.existingSecret=cache-tls,tls.mode=optional")
    wait_for_rollout()
    move_clients(tls=True)
    upgrade("tls.mode=required")
    wait_for_rollout()
    for pod in pods():
        refused("Connection refused", "redis-cli", "-h", address(pod), "PING")
    run("kubectl", "exec", f"{NAME}-0", "--", "as-admin", "holdfast", "cluster", "status")


STEPS = [zones, metrics, backup, last_copy, grow, shrink, regrow, rollback, lost_volume, rolling_upgrade, drained_machine,
         lost_machine, node_labels, new_password, tls]


def main():
    run_steps([install, *choose(STEPS, CHOSEN)], wait_until_healthy, wait_for_writes)
    in_writer("touch /tmp/stop; until [ -e /tmp/stopped ]; do sleep 0.1; done")
    verify(cli(f"{NAME}-0", 6380), list(acknowledged()))


try:
    main()
except AssertionError:
    print(attempt("kubectl", "get", "pods", "-o", "wide").stdout)
    print(attempt("kubectl", "logs", "--prefix", "--tail=15", "-l", "app.kubernetes.io/instance").stdout)
    raise
