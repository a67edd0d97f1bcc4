"""Writers that run beside a migration, and the time for which they wait."""

import os
import random
import threading
import time

from combinations.connection import Difference

# The time between two writes of a writer.
PAUSE_S = 0.02
WAIT_MAX_S = 1


class Writers:
    """Threads that write until the block ends. No write may fail, but for a lost connection.

    `write(draw, number)` returns a statement. `log` has those that have succeeded, in each writer's order.
    """

    def __init__(self, database, write, seed, count=2, settings="SELECT"):
        self.database, self.write, self.settings = database, write, settings
        self.log, self.waits, self.errors, self.load, self.kills = [], [0], [], 0, 0
        self.is_over, self.gate = threading.Event(), threading.Event()
        self.threads = [
            threading.Thread(target=self.run, args=(random.Random(f"{seed} {number}"), number))
            for number in range(count)
        ]
        self.gate.set()

    def run(self, draw, number):
        connection, kills = None, 0
        while not self.is_over.wait(PAUSE_S):
            self.gate.wait()
            sql = self.write(draw, number)
            try:
                if not connection or kills != self.kills:
                    kills = self.kills
                    connection = self.database.connect()
                    connection.must(self.settings)
                    # After a restart, the first use of a table reads it from the disk.
                    connection.must("SELECT FROM t LIMIT 1")
                began = time.monotonic()
                answer = connection.run(sql)
            except Exception as error:
                if kills == self.kills and self.gate.is_set():
                    self.errors.append(str(error))
                connection = None
                continue
            self.waits.append(time.monotonic() - began)
            self.load = max(self.load, os.getloadavg()[0] / os.cpu_count())
            (self.errors if answer.code else self.log).append(f"{sql}\n  fails: {answer}" if answer.code else sql)

    def kill_server(self):
        """Kills the server under the writers, and starts it again."""
        node = self.database.node
        self.gate.clear()
        self.kills += 1
        node.restart(node.server.cores)
        self.database.connection = self.database.connect()
        self.gate.set()

    def check_waits(self, is_busy):
        """With `is_busy`, the bound grows with the number of threads that compete for a core."""
        bound = WAIT_MAX_S * (max(1, 2 * self.load) if is_busy else 1)
        print(f"the longest of {len(self.waits)} writes took {max(self.waits):.2f} s; {self.load:.1f} threads per core")
        if max(self.waits) > bound:
            raise Difference(f"a writer has waited for more than {bound:.1f} s")

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, failure, *_):
        self.is_over.set()
        self.gate.set()
        for thread in self.threads:
            thread.join()
        if self.errors and not failure:
            raise Difference(f"{len(self.errors)} writes have failed, first {self.errors[0]}")
