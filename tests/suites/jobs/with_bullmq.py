"""BullMQ, without a hash tag in its prefix. With the argument `work`, this is the worker."""

import asyncio
import sys

from bullmq import Queue, Worker

import workload


async def process(job, _token):
    workload.job(job.data["number"])


async def work():
    _worker = Worker("jobs", process)
    await asyncio.Event().wait()


with asyncio.Runner() as runner:
    if sys.argv[1:] == ["work"]:
        runner.run(work())
    else:
        queue = Queue("jobs")
        workload.produce(lambda number: runner.run(queue.add("job", {"number": number})))
