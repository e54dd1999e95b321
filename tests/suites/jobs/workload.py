"""The producer's loop and the job of all Python programs. `run` reads the files that they write."""

import itertools
import os
import pathlib
import select
import sys
import traceback

FOLDER = pathlib.Path(os.environ["JOBS_FOLDER"])
INTERVAL_SECONDS = 0.2


def note(state, number):
    with open(FOLDER / state, "a") as file:
        file.write(f"{number}\n")


def job(number):
    note("done", number)


def produce(submit, is_stored=None):
    """Submits jobs until standard input ends. A cache has no worker, so its job is done if it `is_stored` at the end."""
    acknowledged = []
    for number in itertools.count():
        if select.select([sys.stdin], [], [], INTERVAL_SECONDS)[0]:
            break
        try:
            submit(number)
        except AssertionError:
            raise
        except Exception:
            traceback.print_exc()
            note("failed", number)
        else:
            note("acknowledged", number)
            acknowledged.append(number)
    for number in acknowledged:
        if is_stored and is_stored(number):
            job(number)
