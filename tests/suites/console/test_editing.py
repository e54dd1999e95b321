"""Creating and changing keys, stream groups, indexes, users and backups."""

import json
import re

import common
import pytest
import redis
from conftest import SCRIPT
from playwright.sync_api import expect


def create(console, name, kind, **fields):
    console.button("New key").click()
    console.page.locator("dialog select").select_option(label=kind)
    console.submit("Next", Name=name)
    console.shows(f"New {kind}", "dialog")
    console.save("Create", **fields)
    console.shows(name, ".key-detail h2 code")
    console.shows(kind, ".key-detail .properties >> nth=0")


def test_every_type_can_be_created_and_changed(console, server):
    row = lambda name: lambda: console.button(name, ".key-detail tbody").click()
    key = lambda name: lambda: console.button(name, ".key-detail").click()
    console.open(server, "keys")
    for kind, first, button, verb, change, read, expected in [
        ("string", dict(Value="a"), key("Edit value"), "Save", dict(Value="b\nc"), ["GET"], b"b\nc"),
        ("hash", dict(Field=SCRIPT, Value="a"), row("Edit"), "Save", dict(Value="b"), ["HGET", SCRIPT], b"b"),
        ("list", dict(Value="a"), row("Edit"), "Save", dict(Value="b"), ["LRANGE", 0, -1], [b"b"]),
        ("set", dict(Member="a"), row("Remove"), "Remove", {}, ["SCARD"], 0),
        ("zset", dict(Member="a", Score=1), row("Edit"), "Save", dict(Score=2.5), ["ZSCORE", "a"], 2.5),
        ("stream", dict(Fields='a "b c"'), row("Remove"), "Remove", {}, ["XLEN"], 0),
        ("array", dict(Index=2**60 + 1, Value="a"), row("Edit"), "Save", dict(Value="b"), ["ARGET", 2**60 + 1], b"b"),
        ("vector set", dict(Element="a", Vector="1, 0"), row("Edit"), "Save", dict(Attributes='{"n":1}'), ["VGETATTR", "a"], b'{"n":1}'),
        ("suggestions", dict(Suggestion="a"), row("Remove"), "Remove", {}, ["FT.SUGLEN"], 0),
        ("JSON", dict(JSON='{"a":1}'), key("Edit value"), "Save", dict(JSON=f"[{2**64 - 1}]"), ["JSON.GET"], b"[%d]" % (2**64 - 1)),
        ("Bloom filter", {}, key("Add"), "Save", dict(Item="a"), ["BF.EXISTS", "a"], 1),
        ("cuckoo filter", {}, key("Add"), "Save", dict(Item="a"), ["CF.COUNT", "a"], 1),
        ("count-min sketch", {}, key("Add"), "Save", dict(Item="a", Count=7), ["CMS.QUERY", "a"], [7]),
        ("Top-K", {}, key("Add"), "Save", dict(Item="a", Count=7), ["TOPK.COUNT", "a"], [7]),
        ("t-digest", {}, key("Add"), "Save", dict(Values="1 9"), ["TDIGEST.MAX"], b"9"),
        ("time series", dict(Labels="a b"), key("Add"), "Save", dict(Unix=5, Value=2), ["TS.GET"], [5, b"2"]),
    ]:
        name = f"my {kind}"
        create(console, name, kind, **first)
        button()
        console.save(verb, **change)
        assert server(read[0], name, *read[1:]) == expected, kind
    console.button("New key").click()
    console.submit("Next", Name="my hash")
    console.shows("A key with this name exists", "dialog")


def test_binary_elements_and_concurrent_changes(console, server):
    key, field = b"hash\xff", b"\x00\xfe\\"
    server("HSET", key, field, b"\r\n\x80", *(word for n in range(2000) for word in (f"filler{n}", n)))
    server("HEXPIRE", key, 9000, "FIELDS", 1, field)
    console.open(server, f"keys?key={key.hex()}")
    console.enter("Filter", "???")
    console.shows("1 element", ".key-detail")
    console.button("Edit").click()
    expect(console.page.locator("dialog textarea")).to_have_value(r"\r\n\x80")
    console.submit("Save", Value="\\x8")
    console.shows("An escape is incomplete", "dialog")
    console.save(Value=r"\x81\\é")
    assert server("HGET", key, field) == b"\x81\\" + "é".encode()
    assert server("HTTL", key, "FIELDS", 1, field)[0] > 0

    server("RPUSH", "queue", "first", "second")
    console.open(server, f"keys?key={b'queue'.hex()}")
    console.click_in_row("first", "Edit")
    server("LPOP", "queue")
    console.submit("Save", Value="changed")
    console.shows("Another client has changed", "dialog")
    assert server("LRANGE", "queue", 0, -1) == [b"second"]


def test_stream_groups(console, server):
    server("XADD", "orders", "1-1", "item", "book")
    console.open(server, f"keys?key={b'orders'.hex()}")
    console.button("New group").click()
    console.save(Name=SCRIPT, Last=0)
    server("XREADGROUP", "GROUP", SCRIPT, "worker", "STREAMS", "orders", ">")
    console.button("Show").click()
    console.shows(re.compile(r"1-1\s+worker"), ".groups")
    console.check_layout()
    console.button("Acknowledge").click()
    console.answer("Acknowledge")
    assert server("XPENDING", "orders", SCRIPT)["pending"] == 0
    console.click_in_row(SCRIPT, "Remove")
    console.answer("Remove")
    console.shows("No groups")


def test_memory_by_prefix_and_the_largest_keys(console, server):
    server.client.mset({f"user:{n}:{part}": n for n in range(3000) for part in ("name", "cart")})
    server.client.mset({f"many:name{n}:x": n for n in range(300)} | {b"raw:\xff:x": 1, "[a]:b": 1})
    server("ZADD", "rank:all", *(word for n in range(5000) for word in (n, f"member{n}")))
    console.open(server, "memory")
    console.shows("Full scan of 6,303 keys")
    expect(console.page.locator(".card", has_text="Largest keys").locator("tbody tr").first).to_contain_text("rank:all")
    for prefix in ["user:*", "user:*:*", "many:*"]:
        console.button(f"Expand {prefix}").click()
    console.shows(re.compile(r"user:\*:cart\s+\S+\s+3,000"))
    # The tree has a limited number of children per branch.
    console.shows(re.compile(r"many:\*:\*\s+\S+\s+200"))
    console.shows("raw:*")
    console.check_layout()
    console.page.get_by_role("link", name="[a").click()
    expect(console.page.locator(".key-list code")).to_have_text(["[a]:b"])


def test_indexes_and_queries(console, server):
    for n in range(30):
        server("JSON.SET", f"book:{n}", "$", f'{{"title":"{SCRIPT}","year":{1900 + n},"isbn":{2**63 + n}}}')
    console.open(server, "indexes")
    console.button("New index").click()
    console.page.locator("dialog select").select_option("JSON")
    console.save("Create", Name="books", Prefix="book:", Schema="$.year AS year NUMERIC\n$.title AS title TEXT")
    console.shows("Ready")
    console.enter("Options", "SORTBY year WITHSCORES")
    console.shows("Rows 1–25 of 30")
    console.button("Next").click()
    console.shows(re.compile(rf"book:29\s.*{2**63 + 29}", re.DOTALL), ".results")
    console.shows(SCRIPT, ".results")
    assert console.page.locator("main img, main script").count() == 0
    console.check_layout()
    console.page.get_by_label("Kind of query").select_option(label="Aggregate")
    console.enter("Options", "GROUPBY 0 REDUCE MAX 1 @year AS latest")
    console.shows(re.compile(r"latest\s+1929"), ".results")
    console.enter("Options", "NONSENSE")
    console.shows("NONSENSE", ".card [role=alert]")
    console.button("Drop").click()
    console.answer("Drop")
    console.shows("No indexes")
    assert server("DBSIZE") == 30


def test_users(console, server):
    console.open(server, "users")
    console.button("New user").click()
    console.save("Create", Name=SCRIPT, Password="two words", Rules="~a* +get (~b* +set)")
    client = redis.Redis(port=server.port, username=SCRIPT, password="two words", protocol=2)
    assert client.set("b", 1) and client.get("a") is None
    console.click_in_row(SCRIPT, "Edit")
    console.submit("Save", Rules="+nonsense")
    console.shows("Error in ACL SETUSER", "dialog")
    console.save(Rules="~b* +get")
    client.close()
    assert client.get("b") == b"1"
    with pytest.raises(redis.exceptions.NoPermissionError):
        client.get("a-denied-key")
    console.shows("a-denied-key")
    for password in ["second", "third"]:
        console.click_in_row(SCRIPT, "Edit")
        console.save(New=password)
    assert redis.Redis(port=server.port, username=SCRIPT, password="third", protocol=2).get("b") == b"1"
    console.check_layout()
    console.button("Delete").click()
    console.answer("Delete")
    expect(console.button("Delete")).to_have_count(0)
    assert server("ACL", "USERS") == [b"default"]


def test_backups(console, start, tmp_path):
    console.open(start(), "backups")
    console.shows("Backups are off")
    server = start("--backup-destination", str(tmp_path))
    server("SET", "key", "value")
    console.open(server, "backups")
    console.button("Back up now").click()
    console.button("Verify").click()
    console.shows("is valid", "#toast")
    console.check_layout()
    next(tmp_path.glob("*/*.rdb")).write_bytes(b"damaged")
    console.button("Verify").click()
    console.shows("Failed")


def test_the_times_that_can_be_restored(console, start, tmp_path):
    server = start("--backup-destination", str(tmp_path), "--backup-log-interval", "1")
    windows = lambda: [backup["log"] for backup in json.loads(common.run(server.binary, "backup", "list", tmp_path, "--json"))]
    common.wait_until("the log is archived", lambda: server("INCR", "n") and any(one["until"] > one["from"] for one in windows()))
    server.kill()
    server.start()
    server("INCR", "n")
    common.wait_until("a backup ends the gap", lambda: len(windows()) == 2)
    new, old = windows()
    console.open(server, "backups")
    console.shows(f"Gap {old['until']} {new['from']}")
    console.shows(f"Restorable {old['from']} {old['until']}")
    console.check_layout()


def test_bulk_actions_in_the_key_tree(console, server):
    page = console.page
    # As a pattern, the first prefix would match the second. It has more keys than the tree loads at first.
    server.client.mset({b"*\xff:%d" % n: n for n in range(1500)} | {SCRIPT.encode() + b"\xff:%d" % n: n for n in range(30)})
    console.open(server, "keys")
    console.shows("found so far")
    page.get_by_label(r"Tick folder *\xff:").click()
    assert page.locator("main img, main script").count() == 0
    console.check_layout()
    for answer in "Cancel", "Delete":
        console.button("Delete keys").click()
        console.shows("Delete 1,500 keys in db0?", "dialog")
        expect(console.button("Cancel")).to_be_focused()
        if answer == "Delete":
            server("SET", b"*\xff:late", "not confirmed")
        console.answer(answer)
    console.shows("1,500 of 1,500 keys deleted", "#toast")
    assert server("DBSIZE") == 31

    server("MSET", "a:own:1", 1, "a:own:2", 1, "a:read:1", 1, "a:secret:1", 1)
    server("ACL", "SETUSER", "default", "resetkeys", "~a:own:*", "%R~a:read:*")
    console.enter("Name or pattern", "a:*:1")
    console.shows("2 keys, 1 more not readable")
    page.locator(".key-row button").first.press("Space")
    console.button("Expire keys").click()
    console.shows("not readable: 1 key", "dialog")
    assert "secret" not in page.inner_text("body")
    console.submit("Set expiry", Seconds=9000)
    console.shows("1 of 2 keys changed. NOPERM", "dialog")
    assert [server("TTL", key) > 0 for key in ("a:own:1", "a:own:2", "a:read:1")] == [True, False, False]
