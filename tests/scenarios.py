"""What tests/compose and tests/kubernetes share: running steps, and the checks after each."""

import bisect
import contextlib
import functools
import os
import subprocess
import sys
import time

from suites import common

TIMEOUT_S = 600
# Enough data to outweigh the memory that a node needs without keys.
SEED_KEYS = 30000
SEED = "".join(f"SET seed:{number} {'x' * 8000}\r\n" for number in range(SEED_KEYS))
MAX_MEMORY_SPREAD = 0.1
operator_commands = []
wait_until = functools.partial(common.wait_until, timeout_s=TIMEOUT_S, interval_s=2)


def attempt(*command, stdin=None):
    return subprocess.run(command, input=stdin, capture_output=True, text=True)


def run(*command, stdin=None):
    result = attempt(*command, stdin=stdin)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout.strip()


def operate(*command):
    """Runs a command that an operator would type, as opposed to a fault or a check."""
    operator_commands.append(" ".join(command))
    return run(*command)


def make_certificates(directory):
    """Runs the commands of the guide, which write to the folder `secrets`."""
    with open("docs/operations/rollout.md") as page:
        commands = page.read().split("## Certificates")[1].split("```")[1].removeprefix("sh")
    os.makedirs(f"{directory}/secrets", exist_ok=True)
    run("env", "-C", directory, f"HOME={directory}", "sh", "-ec", commands)


def refused(advice, *command):
    """Runs a command that must fail and say what to do."""
    result = attempt(*command)
    assert result.returncode != 0 and advice in result.stdout + result.stderr, result


def assert_closed(connections):
    """Checks that the server has closed each of these sockets."""
    for connection in connections:
        with connection, contextlib.suppress(ConnectionError):
            connection.sendall(b"PING\r\n")
            assert connection.recv(1000) == b"", f"the connection to {connection.getpeername()} still works"


def check_shape(status, shard_count):
    """Checks a reply to CLUSTER STATUS, and describes the spread of the memory."""
    nodes = {node["id"]: node for node in status["nodes"]}
    assert status["serving"], status
    assert status["state"] == "steady" and len(status["shards"]) == shard_count and not status["risks"], status
    assert all(node["up"] and node["used_memory"] for node in nodes.values()), status
    for shard in status["shards"]:
        copies = [nodes[id] for id in (shard["primary"], *shard["replicas"])]
        assert len(copies) == len({node["zone"] for node in copies if node["in_sync"]}) == 2, copies
    spread = lambda values: max(values) / min(values) - 1
    data, keys = (spread([shard[field] or 1 for shard in status["shards"]]) for field in ("data_bytes", "keys"))
    assert max(data, keys) <= MAX_MEMORY_SPREAD, status["shards"]
    used = spread([nodes[shard["primary"]]["used_memory"] for shard in status["shards"]])
    assert used <= MAX_MEMORY_SPREAD or not any(shard["keys"] for shard in status["shards"]), \
        [(node["host"], node["role"], node["used_memory"]) for node in nodes.values()]
    return f"{shard_count} shards differ by {data:.1%} in data, {keys:.1%} in keys and {used:.1%} in used_memory"


def choose(steps, names):
    by_name = {step.__name__: step for step in steps}
    if unknown := set(names) - set(by_name):
        sys.exit(f"There is no step {unknown.pop()}. The steps are: {', '.join(by_name)}")
    return [by_name[name] for name in names or by_name]


def run_steps(steps, wait_until_healthy, wait_for_writes):
    """`wait_for_writes` returns the longest time between two writes since the given Unix time, in seconds."""
    for step in steps:
        start = time.time()
        operator_commands.clear()
        step()
        health = wait_until_healthy()
        seconds = time.time() - start
        pause = wait_for_writes(start)
        print(f"{step.__name__}: passed in {seconds:.0f} s; {health}; longest pause of writes: {pause:.1f} s; "
              f"commands: {operator_commands}", flush=True)


def longest_pause(times, start):
    times = times[max(bisect.bisect(times, start) - 1, 0):]
    return max(later - earlier for earlier, later in zip(times, times[1:]))


def verify(redis_cli, numbers):
    """Checks the seed keys and the acknowledged writes through a standalone port."""
    for prefix in ("written", "twin"):
        values = run(*redis_cli, stdin="".join(f"GET {prefix}:{number}\n" for number in numbers)).split("\n")
        assert values == numbers, f"{prefix}: missing {sorted(set(numbers) - set(values))}, unexpected {set(values) - set(numbers)}"
    assert len(run(*redis_cli, "KEYS", "seed:*").split()) == SEED_KEYS
    print(f"All {len(numbers)} acknowledged writes exist. {int(numbers[-1]) - len(numbers)} others failed or timed out.")
