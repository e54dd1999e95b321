"""huey."""

from huey import RedisHuey

import workload

huey = RedisHuey()
job = huey.task()(workload.job)

if __name__ == "__main__":
    workload.produce(job)
