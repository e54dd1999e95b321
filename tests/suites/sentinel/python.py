"""Increments a counter through Sentinel with redis-py. See `run` for the protocol."""

import sys
import time

import redis

addresses = [(host, int(port)) for host, port in (address.split(":") for address in sys.argv[1].split(","))]
protocol = int(sys.argv[3])
sentinel = redis.Sentinel(addresses, sentinel_kwargs={"protocol": protocol}, protocol=protocol, password="secret", db=int(sys.argv[2]))
primary, replica = sentinel.master_for("mymaster"), sentinel.slave_for("mymaster")
while True:
    try:
        print("wrote", primary.incr("counter"), flush=True)
        print("read", int(replica.get("counter") or 0), flush=True)
    except redis.RedisError as error:
        print("error", repr(error), flush=True)
    time.sleep(0.01)
