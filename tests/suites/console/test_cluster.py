"""The whole cluster from the console of one node."""

import json
import re
import socket

import common
from conftest import SCRIPT
from playwright.sync_api import expect


def test_all_nodes_and_keys_without_a_standalone_port(console, cluster):
    page = console.page
    first, second, replica, _ = (cluster.add() for _ in range(4))
    cluster.form(shards=2)
    # The key "bar" belongs to the first shard, and "foo" to the second.
    first("SET", "bar", "near")
    second("RPUSH", b"{foo}\xff", *range(1000))
    second("SET", "foo", "far")
    console.open(replica, "topology")
    console.shows(re.compile(rf"{replica.address}\s+this node\s+Replica\s+In sync.*0 B"))
    console.open(replica, "overview")
    console.shows(re.compile(r"Nodes\s+4 of 4.*Keys\s+3\s", re.DOTALL), ".stats >> nth=0")
    page.get_by_role("link", name=second.address).click()
    console.shows(str(second.process.pid))
    console.check_layout()
    # The choice of the node applies to the other views too.
    second("CLIENT", "SETNAME", "on-the-second-node")
    console.open(replica, "clients")
    console.shows("on-the-second-node")

    console.open(replica, "memory")
    console.shows("Full scan of 3 keys in the cluster")
    page.get_by_role("link", name="{foo}").click()
    console.shows("3 keys in the cluster")
    console.button("Prepend").click()
    console.save(Value="new")
    assert second("LINDEX", b"{foo}\xff", 0) == b"new"

    first("ACL", "SETUSER", "limited", "on", ">secret", "~bar", "+@read", "+info", "+cluster|nodes")
    common.wait_until("the user exists", lambda: b"limited" in replica("ACL", "USERS"))
    login = {"user": "limited", "password": "secret"}
    assert page.request.post(f"{replica.url}api/login", data=login, headers={"X-Holdfast-Console": "1"}).ok
    page.reload()
    console.shows("1 key in the cluster, 2 more not readable")
    console.shows("NOPERM", ".key-detail")
    expect(console.button("New key")).to_have_count(0)


def test_changing_the_cluster(console, cluster):
    page = console.page
    console.expected_errors = "status of (400|404|50[23])"
    first, second = cluster.add(), cluster.add()
    cluster.form(shards=1)
    third = cluster.add()
    report = lambda: json.loads(first("CLUSTER", "STATUS"))
    first("SET", "key", "kept")
    console.open(first, "topology")
    console.shows("Not managed")
    console.button("Change shape").click()
    console.submit("Show plan", Shards=1, Replicas=1)
    console.answer("Apply")
    console.shows("1 shard with 1 replica each")
    console.click_in_row(second.address, "Drain")
    console.shows("This is not possible", "dialog")
    console.answer("Close")

    console.button("Add node").click()
    console.save("Add", IP="127.0.0.1", Port=third.port)
    console.shows(re.compile(rf"{third.address}\s+Spare"))
    console.button("Pause").click()
    console.answer("Pause")
    console.shows("Paused")
    for answer in "Cancel", "Drain":
        console.click_in_row(second.address, "Drain")
        console.shows(third.address, "dialog .steps")
        assert not any(node["draining"] for node in report()["nodes"])
        console.answer(answer)
    console.shows("Draining")
    console.check_layout()
    for label in "Cancel drains", "Resume", "Rebalance":
        console.button(label).click()
        console.answer(label)
    console.shows("Steady")
    console.click_in_row(second.address, "Replace")
    console.submit("Show plan")
    console.answer("Replace")
    expect(page.locator("tr", has_text=second.address)).to_have_count(0)
    console.click_in_row(third.address, "Promote")
    console.answer("Promote")
    console.shows(re.compile(rf"{third.address}\s+Primary"))
    assert third("GET", "key") == b"kept"

    console.open(first, "events")
    console.shows(f"{third.address} has taken over as primary from {first.address}")
    console.enter("Filter events", "removed")
    expect(page.locator("tbody tr")).to_have_text([re.compile(f"{second.address} has been removed")])
    console.check_layout()

    reads = [f"+cluster|{name}" for name in ("nodes", "shards", "info", "status")]
    first("ACL", "SETUSER", "viewer", "on", ">secret", "+info", *reads)
    login = {"user": "viewer", "password": "secret"}
    assert page.request.post(f"{first.url}api/login", data=login, headers={"X-Holdfast-Console": "1"}).ok
    console.open(first, "topology")
    page.reload()
    console.shows("1 shard with 1 replica each")
    expect(page.locator("main button")).to_have_count(0)


def test_a_transaction_in_doubt(console, cluster):
    options = ["--enable-debug-command", "yes", "--cluster-require-full-coverage", "no", "--cluster-transaction-timeout", "3000"]
    options += ["--cluster-failover-time", "3000"]
    lost, second, third = (cluster.add(*options, "--standalone-port", str(port)) for port in range(6401, 6404))
    cluster.form(shards=3)
    # A later entry shows that the change of voters is complete, so that any one node may fail.
    lost("ACL", "SETUSER", "barrier")
    lost("ACL", "DELUSER", "barrier")
    console.expected_errors = "status of 50[23]"
    # The tags b, c and a belong to the three shards.
    held = "{a}" + SCRIPT
    lost("DEBUG", "EXIT-BEFORE", "decide")
    with socket.create_connection(("127.0.0.1", 6401)) as client:
        client.sendall(f"MSET b 1 c 2 {held} 3\r\n".encode())
        lost.process.wait(60)
    with socket.create_connection(("127.0.0.1", third.port)) as client:
        client.sendall(f"GET {held}\r\n".encode())
        assert client.recv(100).startswith(b"-TRYAGAIN")

    console.open(second, "transactions")
    console.shows("1 transaction in doubt")
    console.shows(f"{lost.address} is left out")
    console.shows(f"{second.address}, {third.address}")
    expect(console.page.locator(".card", has_text="Keys that cause waits")).to_contain_text(held)
    assert console.page.locator("main img, main script").count() == 0
    console.check_layout()
    has_failed = lambda node: b"master,fail " in node("CLUSTER", "NODES")
    common.wait_until("the coordinator has failed", lambda: has_failed(second) and has_failed(third))
    console.button("Abort").click()
    console.answer("Cancel")
    assert len(third("CLUSTER", "TRANSACTIONS")) == 1
    console.button("Commit").click()
    console.answer("Commit")
    console.shows("No open transactions")
    assert (second("GET", "c"), third("GET", held)) == (b"2", b"3")


def test_a_plan_uses_the_names_of_the_nodes_and_warns(console, cluster):
    first, _, spare = (cluster.add() for _ in range(3))
    spare("CONFIG", "SET", "cluster-announce-human-nodename", "gamma")
    cluster.form(shards=1)
    common.wait_until("the name is known", lambda: b"gamma" in first("CLUSTER", "STATUS"))
    console.open(first, "topology")
    console.click_in_row("gamma", "Drain")
    console.shows("Remove gamma from the cluster", "dialog .steps")
    console.shows("cannot fail over automatically", "dialog")
    expect(console.page.locator("dialog")).not_to_contain_text(spare.address)


def test_the_whole_cluster_before_and_during_an_outage(console, cluster):
    page = console.page
    console.expected_errors = "status of 50[234]|net::ERR_"
    options = ["--cluster-require-full-coverage", "no", "--cluster-failover-time", "2000"]
    first, second = cluster.add(*options), cluster.add(*options, "--admin-port", "0")
    # As in Docker Compose, clients know the replica under another address than its primary does.
    replica = cluster.add(*options, "--cluster-announce-client-port", "1234")
    cluster.form(shards=2)
    clients = [socket.create_connection((node.host, node.port)) for node in (first, second) for _ in range(100)]
    console.open(replica, "topology")
    console.shows(re.compile(r"Replica\s+In sync.*0 B"))

    # The names "bar" and "foo" belong to the first and the second shard.
    console.open(replica, "pubsub")
    page.get_by_label("Subscribe to").select_option(label="Shard channel")
    console.enter("Channel or pattern", "foo")
    console.shows("Subscribed to foo")
    second("SPUBLISH", "foo", "from afar")
    console.shows("from afar")
    first("SET", "bar", 1)
    second("SET", "foo", 1)
    console.open(replica, "keys")
    page.get_by_label("All matches").check()
    console.button("Delete keys").click()
    console.answer("Delete")
    console.shows("2 of 2 keys deleted", "#toast")

    console.open(replica, "overview")
    console.shows(re.compile(r"Total clients\s+connected\s+2[01]\d"))
    for client in clients:
        client.close()
    console.shows("Serving clients", ".service.good")
    second("CLIENT", "PAUSE", 100_000, "WRITE")
    console.shows(f"{second.address}: Writes are paused", ".service.bad")

    replica.kill()
    replica.start()
    console.open(replica, "events")
    console.shows(f"{second.address} has joined")
    second.kill()
    console.shows("Outage: some keys are not served", ".service")
    expect(page.locator("main > :first-child")).to_have_css("background-color", "rgb(189, 47, 47)")
    console.check_layout()
    first.kill()
    console.shows("Outage: clients are not served", ".service.bad")
