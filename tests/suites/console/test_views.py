"""Each view, with hostile, binary and large data."""

import re
import socket

import common
from conftest import SCRIPT
from playwright.sync_api import expect


def test_monitoring_views(console, server):
    page = console.page
    console.open(server, "hotkeys")
    console.button("Start tracking").click()
    console.shows("Running")
    server("CONFIG", "SET", "slowlog-log-slower-than", 0)
    server("SET", SCRIPT * 20, SCRIPT)
    server("CONFIG", "SET", "slowlog-log-slower-than", -1)
    client = socket.create_connection(("127.0.0.1", server.port), timeout=60)
    client.sendall(f"CLIENT SETNAME {SCRIPT}\r\n".encode())
    assert client.recv(5) == b"+OK\r\n"
    console.button("Stop tracking").click()
    console.shows("Stopped")

    for title in ["Hot keys", "Memory", "Slow log", "Clients"]:
        page.get_by_role("link", name=title).click()
        console.shows(title, "h1")
        console.shows(SCRIPT)
        assert page.locator("main img, main script").count() == 0
        console.check_layout()
    page.get_by_label("Filter clients").fill("onerror")
    page.get_by_label("Disconnect client").click()
    console.answer("Disconnect")
    assert client.recv(1) == b""

    console.open(server, "slowlog")
    console.button("Clear log").click()
    console.answer("Clear")
    console.shows("No slow commands")

    console.open(server, "tasks")
    console.shows(re.compile(r"Unsaved changes\s+1"))
    console.button("Save now").click()
    console.shows(re.compile(r"Unsaved changes\s+0"))

    page.keyboard.press("1")
    console.shows(re.compile(r"Keys\s+1\s"), ".stats")
    chart = page.get_by_label("Memory chart")
    expect(chart.locator(".line")).to_have_count(1)
    chart.press("ArrowLeft")
    expect(chart.get_by_role("status")).to_contain_text("MiB")
    console.check_layout()

    console.button("Switch theme").click()
    page.reload()
    expect(page.locator("body")).to_have_css("background-color", "rgb(15, 19, 22)")


def test_values_of_every_type(console, server):
    cases = [
        (["SET", SCRIPT.encode(), SCRIPT], SCRIPT),
        (["HSET", b"hash", SCRIPT, b"\xfe"], "\\xfe"),
        (["SADD", b"set", SCRIPT], SCRIPT),
        (["ZADD", b"zset", 2.125, "member"], "2.125"),
        (["XADD", b"stream", "*", "field", "a b", SCRIPT, b"\xfe"], re.compile(r"field\na b\n<img.*\n\\xfe")),
        (["ARSET", b"array", 2**60 + 1, "far"], str(2**60 + 1)),
        (["VADD", b"vectors", "VALUES", 2, 1, 0, "north"], "north"),
        (["FT.SUGADD", b"titles", "abc", 5], "2.5"),
        (["FT.SUGADD", b"payloads", "other", 1, "PAYLOAD", SCRIPT], SCRIPT),
        (["JSON.SET", b"document", "$", '{"id":18446744073709551615}'], '"id": 18446744073709551615'),
        (["SET", b"binary\xff", b"\x00\xfe\x01"], "00 fe 01"),
        # The preview ends inside a character.
        (["SET", b"long" * 1000, "price € " * 500_000], "price € price"),
        (["RPUSH", b"list", *range(150)], "First 100 elements"),
    ]
    for command, text in cases:
        server(*command)
        console.open(server, f"keys?key={command[1].hex()}")
        console.shows(text, ".key-detail")
        assert console.page.locator("main img, main script").count() == 0
        if command[1].startswith(b"long"):
            console.shows("Showing the first 64 KiB")
            expect(console.button("Edit value")).to_have_count(0)
            console.check_layout()
    console.button("Load more").click()
    console.shows("150 elements")


def test_the_highest_scores_of_a_sorted_set(console, server):
    server.client.zadd("scores", {f"player:{n}": n for n in range(150)})
    console.open(server, f"keys?key={b'scores'.hex()}")
    console.page.get_by_label("Order").select_option(label="Highest first")
    console.shows("player:149", "tbody tr:first-child")
    console.check_layout()
    console.button("Load more").click()
    console.shows("player:0", "tbody tr:last-child")


def test_filters_and_sketches(console, server):
    server("TOPK.RESERVE", "top", 3)
    server("TDIGEST.CREATE", "digest")
    for command, text in [
        (["BF.RESERVE", b"bloom", 0.01, 4321, "NONSCALING"], "4321"),
        (["CF.RESERVE", b"cuckoo", 1000, "MAXITERATIONS", 4322], "4322"),
        (["CMS.INITBYDIM", b"counts", 4323, 2], "4323"),
        (["TOPK.ADD", b"top", SCRIPT], SCRIPT),
        (["TDIGEST.ADD", b"digest", 1, 43.25, 99], "43.25"),
    ]:
        server(*command)
        console.open(server, f"keys?key={command[1].hex()}")
        console.shows(text, ".key-detail")
        assert console.page.locator("main img, main script").count() == 0


def test_the_chart_of_a_time_series(console, server):
    server("TS.CREATE", "series", "LABELS", SCRIPT, SCRIPT)
    start = 1_700_000_000_000
    server("TS.MADD", *(word for n in range(3000) for word in ("series", start + n * 60_000, n % 700 / 10 - 20)))
    console.open(server, f"keys?key={b'series'.hex()}")
    console.shows("Averages of 9 min", ".key-detail")
    console.shows(f"{SCRIPT}={SCRIPT}", ".key-detail")
    console.shows("-20", ".plot")
    console.check_layout()
    console.page.get_by_label("Period").select_option(label="Last hour")
    console.shows("Every sample", ".key-detail")
    assert console.page.locator(".plot path.line").get_attribute("d").count("L") == 60
    console.page.locator(".plot").press("End")
    console.shows("-0.1", ".tooltip")


def test_changing_a_key_with_the_keyboard(console, server):
    page, key = console.page, b"user:2\xff"
    server("MSET", "user:1", "first", key, "second", "other", "third", "x" * 2**20, "oversized name")
    console.open(server, "keys")
    console.shows("3 keys, 1 more not readable")
    page.keyboard.type("/user:*\n")
    console.shows("2 keys")
    for name in ["Tab", "Tab", "Tab", "Tab", "ArrowDown", "ArrowDown", "Enter"]:
        page.keyboard.press(name)
    console.shows("second", ".value")

    console.button("Set expiry").press("Enter")
    page.keyboard.type("9000\n")
    console.shows("in 2 h")
    for concurrent_write, result in [(True, "theirs"), (False, "mine")]:
        console.button("Edit value").press("Enter")
        page.locator("dialog textarea").fill("mine")
        if concurrent_write:
            server("SET", key, "theirs", "KEEPTTL")
            console.submit("Save")
            console.shows("Another client has changed", "dialog")
        console.answer("Cancel" if concurrent_write else "Save")
        console.shows(result, ".value")

    console.button("Delete").press("Enter")
    expect(console.button("Cancel")).to_be_focused()
    console.answer("Cancel")
    assert server("TTL", key) > 0
    console.button("Delete").press("Enter")
    console.answer("Delete")
    expect(page.locator(".key-list code")).to_have_text(["user:1"])
    assert server("EXISTS", key) == 0


def test_command_line(console, server):
    page = console.page
    console.open(server, "terminal")
    field = page.get_by_label("Command")
    expect(field).to_be_focused()
    for prefix in ["conf", "g"]:
        page.keyboard.type(prefix)
        page.keyboard.press("Tab")
    expect(field).to_have_value("CONFIG GET ")
    console.shows("CONFIG GET parameter", "#syntax")

    console.run(r'SET "a b" "\xff\n"', "OK")
    assert server("GET", "a b") == b"\xff\n"
    console.run("GET 'a b'", r'"\xff\n"')
    page.keyboard.press("ArrowUp")
    expect(field).to_have_value("GET 'a b'")
    console.run('GET "a', "A quote is not closed")
    console.run(f"ECHO {SCRIPT * 9}", SCRIPT)
    console.run("MULTI", "Not sent")
    console.run(f"MULTI\nINCRBY n {2**60 + 1}\nEXEC", f"1) (integer) {2**60 + 1}")
    console.run("SELECT 1", "OK")
    console.run("DBSIZE", "(integer) 0")
    console.check_layout()
    for answer, reply, keys in [("Cancel", "Cancelled", 2), ("Run", "OK", 0)]:
        console.enter("Command", "flushall")
        console.answer(answer)
        console.shows(reply, ".entry:last-child")
        assert server("DBSIZE") == keys


def test_the_command_line_hides_passwords(console, server):
    page = console.page
    console.open(server, "terminal")
    for template, secret in [
        ("auth {}", "hunter2"),
        ('"AUTH" {}', '"not closed hunter2'),
        ("HELLO 2 AUTH {0} {0} SETNAME me", "hunter2"),
        ("MIGRATE host 1 key 0 10 COPY AUTH {}", r'"\xff hunter2"'),
        ('MIGRATE host 1 "" 0 10 AUTH2 {0} {0} KEYS key', "hunter2"),
        ("CONFIG SET requirepass {0} tls-key-file-pass {0} cluster-bus-secret {0} unknown 1", "hunter2"),
        ("ECHO 'auth x'\nCONFIG SET maxmemory 0 masterauth {}", "'a hunter2'"),
        ("ACL SETUSER app <{}", "hunter2"),
        ("ACL SETUSER app on >{} +get", "hunter2"),
    ]:
        console.run(template.format(secret), re.compile("^(?!Running)."))
        shown = template.format("(redacted)")
        expect(page.locator(".echo pre").last).to_have_text(shown)
        assert "hunter2" not in page.content()
        page.keyboard.press("ArrowUp")
        expect(page.get_by_label("Command")).to_have_value(shown)

    # The placeholder must not become a password.
    page.keyboard.press("Enter")
    console.shows("Not sent", ".entry:last-child")
    assert server("CONFIG", "GET", "masterauth")[1] == b"a hunter2"
    assert server("AUTH", "app", "hunter2")


def test_replication(console, start):
    primary = start()
    primary("SET", "key", "replicated")
    console.open(primary, "topology")
    console.shows("No replicas")
    replica = start("--replicaof", "127.0.0.1", str(primary.port))
    console.shows(re.compile(rf"{replica.address}\s+Replica\s+Online"))
    console.check_layout()
    console.open(replica, "topology")
    console.shows(re.compile(rf"{primary.address}\s+Primary\s+Online"))
    console.open(replica, f"keys?key={b'key'.hex()}")
    console.shows("replicated")
    expect(console.page.locator(".key-detail button")).to_have_text(["Reload"])


def test_cluster(console, cluster):
    source, target, last = (cluster.add() for _ in range(3))
    cluster.form_with_redis_cli(replicas=0)
    console.open(source, "topology")
    console.shows("Serving clients", ".service.good")
    source("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, 99, "NODE", target("CLUSTER", "MYID"))
    console.shows("0–99, 5461–10922")
    console.shows("5,562", ".slot-map")
    target("CLUSTER", "SETSLOT", 200, "IMPORTING", source("CLUSTER", "MYID"))
    source("CLUSTER", "SETSLOT", 200, "MIGRATING", target("CLUSTER", "MYID"))
    expect(console.page.locator(".slot-row").nth(1).get_by_title("200: moving here")).to_be_visible()
    console.check_layout()

    console.open(source, "tasks")
    console.shows(re.compile("Key by key.*0–99.*Done", re.DOTALL))
    console.check_layout()
    console.open(source, "terminal")
    console.run("GET foo", f"Slot 12182 is served by {last.address}")
    console.page.get_by_label("Run on").select_option(label=f"{last.address} · primary")
    console.run("SET foo far", "OK")
    assert last("GET", "foo") == b"far"


def test_the_whole_cluster_from_a_replica(console, cluster):
    first, second = (cluster.add("--standalone-port", port) for port in ("6401", "6402"))
    cluster.form(shards=2)
    replica = cluster.add("--standalone-port", "6403")
    cluster.meet(replica)
    console.open(replica, "topology")
    console.shows("3 of 3")
    console.shows(second.address)
    replica("CLUSTER", "REPLICATE", first("CLUSTER", "MYID"))
    console.shows("Replica in cluster", ".node")

    # The key "bar" belongs to the first shard, and "foo" to the second.
    console.open(replica, "terminal")
    console.run("SELECT 7", "OK")
    console.run("SET foo far\nSET bar near\nDBSIZE", "(integer) 2")
    console.run("CLUSTER INFO", "Choose “This node”")
    console.page.get_by_label("Run on").select_option("node")
    console.run("CLUSTER INFO", "cluster_known_nodes:3")
    console.run("GET foo", f"served by {second.address}")
    console.check_layout()

    console.open(replica, "keys")
    console.shows("2 keys in the cluster")
    expect(console.page.get_by_label("Database").locator("option")).to_have_count(16)
    console.page.locator(".key-list").get_by_text("foo").click()
    console.shows("far", ".value")
    console.button("Delete").click()
    console.answer("Delete")
    console.shows("1 key in the cluster")
    second("SELECT", 7)
    assert second("DBSIZE") == 0

    with socket.create_connection(("127.0.0.1", 6401), timeout=60) as client:
        client.sendall(b"SUBSCRIBE news\r\n")
        client.recv(100)
        console.open(replica, "pubsub")
        console.shows("news 1 Watch")

    console.open(replica, "overview")
    console.shows(re.compile(r"Forwarded requests\s+[1-9]"))
    console.shows(re.compile(r"Failed\s+0"))
    console.check_layout()


def test_a_running_save_shows_its_progress(console, server):
    server.client.mset({f"key:{n}": n for n in range(30_000)})
    server("CONFIG", "SET", "rdb-key-save-delay", 5000)
    console.open(server, "tasks")
    console.button("Save now").click()
    console.shows("of 30,000 keys")
    bar = console.page.get_by_role("progressbar")
    expect(bar).to_be_visible()
    expect(bar).to_have_js_property("max", 30_000)
    expect(bar).not_to_have_js_property("value", 0)
    expect(console.button("Save now")).to_have_count(0)

    server("CONFIG", "SET", "rdb-key-save-delay", 0)
    console.shows(re.compile(r"Unsaved changes\s+0"))
    expect(bar).to_have_count(0)


def test_pub_sub(console, server):
    page = console.page
    listener = server.client.pubsub()
    listener.subscribe(b"raw\xff")
    console.open(server, "pubsub")
    console.enter("Channel or pattern", "<*")
    console.shows("Subscribed to <*")
    server("PUBLISH", SCRIPT, SCRIPT + "\u202e" + "€" * 1000)
    console.shows(rf"{SCRIPT}\xe2\x80\xae€€", ".messages")
    console.shows("KiB in all")
    assert page.locator("main img, main script").count() == 0
    console.check_layout()

    console.click_in_row("raw", "Watch")
    console.shows(r"Subscribed to raw\xff")
    console.button("Publish").click()
    page.get_by_label("Read escapes").check()
    console.save("Publish", Channel=r"raw\xff", Message="hello")
    console.shows("hello", ".messages")
    console.open(server, "tasks")
    common.wait_until("the console has unsubscribed", lambda: server("PUBLISH", b"raw\xff", "") + server("PUBLISH", "<", "") == 1)
