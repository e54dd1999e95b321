"""Celery, with the server as broker and as result backend."""

from celery import Celery

import workload

app = Celery("with_celery", broker="redis://localhost", backend="redis://localhost")
job = app.task(name="job")(workload.job)

if __name__ == "__main__":
    workload.produce(job.delay)
