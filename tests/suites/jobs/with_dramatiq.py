"""dramatiq."""

import dramatiq
from dramatiq.brokers.redis import RedisBroker

import workload

dramatiq.set_broker(RedisBroker())
job = dramatiq.actor(workload.job)

if __name__ == "__main__":
    workload.produce(job.send)
