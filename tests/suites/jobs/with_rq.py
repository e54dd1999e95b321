"""rq."""

from redis import Redis
from rq import Queue

import workload

queue = Queue(connection=Redis())
workload.produce(lambda number: queue.enqueue(workload.job, number))
