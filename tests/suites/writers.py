"""Runs client programs that increment counters while the servers change, and checks their reports.

Each line of a program's output is one report:

    wrote N   INCR of the program's only counter returned N. A repeated or lower N means that a write was lost.
    read N    GET returned N. This line is ignored, because a replica may lag.
    at N      The program has made N increments. It has several counters, and checks their values itself.
    over N    The program has checked its counters for the last time, because its standard input has ended.

Any other line counts as an error. `wrong KEY is N and must be M` also means that a write was lost, if N is less than M.
"""

import collections
import re
import signal
import subprocess
import threading
import time

import common


class Writer:
    """A running client program and its reports."""

    def __init__(self, name, command, **options):
        self.name, self.count, self.longest_pause_s = name, 0, 0
        self.errors, self.lost_write, self.is_over = collections.deque(), None, False
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = subprocess.Popen([str(word) for word in command], text=True, **streams, **options)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        last = None
        for line in self.process.stdout:
            word, _, rest = line.strip().partition(" ")
            if word in ("wrote", "at", "over") and rest.isdigit():
                if word == "wrote" and int(rest) <= self.count:
                    self.lost_write = f"INCR returned {rest} after {self.count}"
                now = time.monotonic()
                self.longest_pause_s, last = max(self.longest_pause_s, now - (last or now)), now
                self.count, self.is_over = int(rest), word == "over"
            elif word != "read":
                self.errors.append(line.rstrip())
                wrong = re.fullmatch(r"wrong \S+ is (\d+) and must be (\d+)", line.strip())
                if wrong and int(wrong[1]) < int(wrong[2]):
                    self.lost_write = wrong[0]

    def take_errors(self):
        """Returns the errors since the last call."""
        return [self.errors.popleft() for _ in range(len(self.errors))]


class Writers:
    """The writers of one run, killed when it ends. Each must make `writes_per_phase` increments after each change."""

    def __init__(self, commands, writes_per_phase, **options):
        self.writers = [Writer(name, command, **options) for name, command in commands.items()]
        self.writes_per_phase = writes_per_phase

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for writer in self.writers:
            writer.process.kill()

    def phase(self, what, change=lambda: None, allows_errors=False, stalled=(), fragile=()):
        """Makes a change, waits for more writes, and prints the results. The writers named in `stalled` need not write.

        A writer named in `fragile` may end with a segmentation fault. The run then goes on without it.
        """
        start, counts = time.monotonic(), {writer: writer.count for writer in self.writers}
        change()
        change_s = time.monotonic() - start
        goals = {writer: writer.count + self.writes_per_phase for writer in self.writers if writer.name not in stalled}

        def have_written():
            ended = [writer for writer in self.writers if not writer.reader.is_alive()]
            for writer in ended:
                if writer.name in fragile and not writer.lost_write and writer.process.wait() == -signal.SIGSEGV:
                    print(f"{what}: {writer.name} has crashed, which is a known fault of that client", flush=True)
                    self.writers.remove(writer)
                    goals.pop(writer, None)
            late = [(writer.name, writer.count, list(writer.errors)[-5:]) for writer, goal in goals.items() if writer.count < goal]
            for writer in self.writers:
                if writer.lost_write or writer in ended:
                    raise SystemExit(f"{what}: {writer.name}: {writer.lost_write or 'it has ended'}: {writer.take_errors()[-20:]}")
            assert not late, late
            return True

        common.wait_until(f"all clients write after '{what}'", have_written)
        print(f"{what}: {change_s:.2f} s, {sum(writer.count - count for writer, count in counts.items())} writes", flush=True)
        error_count = 0
        for writer in self.writers:
            errors = writer.take_errors()
            summary = f"  {writer.name}: longest pause {writer.longest_pause_s:.2f} s, {len(errors)} errors"
            print(summary, *list(dict.fromkeys(errors))[:3], sep="\n    ", flush=True)
            writer.longest_pause_s, error_count = 0, error_count + len(errors)
        if error_count and not allows_errors:
            raise SystemExit(f"{what}: the clients saw {error_count} errors")

    def finish(self):
        """Lets the programs check their counters for the last time. Each must report `over`, and no error."""
        for writer in self.writers:
            writer.process.stdin.close()
        for writer in self.writers:
            common.wait_until(f"{writer.name} ends", lambda: writer.is_over or not writer.reader.is_alive())
            if writer.errors or not writer.is_over:
                raise SystemExit(f"{writer.name} failed its last check, status {writer.process.poll()}: {writer.take_errors()}")
