"""Tests an application against `holdfast demo`, as docs/guide/demo.md suggests: with a plain client and a cluster client.

Usage: demo.py HOLDFAST
"""

import json
import subprocess
import sys
import time

import redis

KEYS = [f"key:{number}" for number in range(50)]
TYPES = {
    "string", "hash", "list", "set", "zset", "stream", "array", "vectorset", "ReJSON-RL", "TSDB-TYPE", "trietype0",
    "MBbloom--", "MBbloomCF", "CMSk-TYPE", "TopK-TYPE", "TDIS-TYPE",
}


def ask(command):
    print(command, file=demo.stdin, flush=True)
    answer = json.loads(demo.stdout.readline())
    assert answer["error"] is None, answer
    return answer


def eventually(action):
    """Repeats an action until it returns a true value, as an application repeats a request after an error."""
    deadline = time.monotonic() + 180
    while True:
        try:
            if result := action():
                return result
            outcome = result
        except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
            outcome = error
        assert time.monotonic() < deadline, outcome
        time.sleep(0.05)


options = ["--shards=2", "--replicas=1", "--sample-data", "--port=0", "--admin-port=0"]
with subprocess.Popen([sys.argv[1], "demo", *options], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as demo:
    try:
        started = json.loads(demo.stdout.readline())
        nodes = started["nodes"]
        assert sorted(node["role"] for node in nodes) == ["primary", "primary", "replica", "replica"], nodes
        plain = redis.Redis.from_url(started["url"], decode_responses=True)
        seeds = [redis.cluster.ClusterNode("127.0.0.1", node["port"]) for node in nodes]
        cluster = redis.RedisCluster(startup_nodes=seeds, decode_responses=True)

        types = {plain.type(key) for key in plain.scan_iter()}
        assert types == TYPES, types ^ TYPES
        assert eventually(lambda: plain.ft("products").search("steel").total == 2)

        eventually(lambda: plain.mset(dict.fromkeys(KEYS, "plain")))
        assert all(eventually(lambda: cluster.get(key)) == "plain" for key in KEYS)

        eventually(lambda: ask("status")["output"].count("  in sync  ") == 2)
        primary = next(node for node in ask("")["nodes"] if node["role"] == "primary")
        ask(f"kill {primary['name']}")
        assert eventually(lambda: plain.mget(KEYS)) == ["plain"] * len(KEYS)
        for key in KEYS:
            eventually(lambda: cluster.set(key, "cluster"))
        assert eventually(lambda: plain.mget(KEYS)) == ["cluster"] * len(KEYS)
    finally:
        demo.terminate()
assert demo.returncode == 0
