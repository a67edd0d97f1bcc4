"""The scenarios of a single node."""

import shutil
import time

from . import files
from .rows import Rows, ask, create_schema
from .trial import Finding, Refused, wrong_clock

CLOCK_OFFSETS_S = [7200, -7200, 400 * 86400, -400 * 86400, 20, -20]


class Node:
    """A server with rows, earlier copies of its directory, and a folder for its backups."""

    def __init__(self, trial):
        self.trial, self.rows, self.server = trial, Rows(trial), trial.server("node")
        self.backups, self.older, self.restores = f"{trial.folder}/backups", [], 0
        self.server.start()
        create_schema(trial, self.server)
        if trial.chance():
            trial.note("a change stream keeps the log")
            ask(self.server, "CREATE CHANGE STREAM flow ON plain")

    def work(self):
        """Writes, with checkpoints and restarts, and copies the directory now and then."""
        for _ in range(self.trial.random.randint(2, 4)):
            self.rows.write(self.server)
            self.older.append(f"{self.trial.folder}/older{len(self.older)}")
            files.copy(self.server.data_dir, self.older[-1])
            self.trial.note(
                step := self.trial.random.choice(["CHECKPOINT", "CHECKPOINT", "VACUUM", "restart", "write"])
            )
            if step == "restart":
                self.end()
                self.server.start()
            elif step != "write":
                ask(self.server, step)
        self.rows.write(self.server)

    def end(self):
        is_killed = self.trial.chance(0.75)
        self.trial.note("kill" if is_killed else "stop")
        self.server.kill() if is_killed else self.server.stop()

    def back_up(self):
        """Returns false if the backup is refused with a good reason."""
        try:
            ask(self.server, f"BACKUP TO '{self.backups}'")
        except Refused as error:
            self.trial.explains("a backup", error)
            return False
        self.trial.note("a backup succeeds")
        return True

    def moment(self):
        """A time that is clearly between the earlier and the later writes."""
        time.sleep(0.1)
        [(now,)] = ask(self.server, "SELECT now()::text")
        time.sleep(0.1)
        return now


def restore(trial, source, rows, *options):
    """Returns true if a restore has exactly these rows, and false if it is refused with a good reason."""
    server = trial.server("restored", cores=1)
    shutil.rmtree(server.data_dir, ignore_errors=True)
    is_done, output = trial.run("restore", source, "--data-dir", server.data_dir, *options)
    if not is_done:
        trial.explains("a restore", output)
        return False
    if not trial.start(server) or not rows.check(f"the restore {' '.join(options)}", server):
        raise Finding("a restore reports success, and its database is damaged")
    server.kill()
    return True


def restore_whole(trial, node):
    if not restore(trial, node.backups, node.rows):
        raise Finding("a backup reports success, and cannot be restored")


def after_a_kill(trial):
    node = Node(trial)
    node.work()
    node.end()
    files.hit(trial, node.server.data_dir, node.older)
    is_accepted, output = trial.run("check", node.server.data_dir)
    if not is_accepted:
        trial.explains("ndb check", output)
    # A refused start must not tidy away its own reason.
    for _ in range(2):
        is_whole = trial.start(node.server) and node.rows.check("the start", node.server)
        if is_accepted and not is_whole and "tls/" not in trial.event:
            raise Finding("ndb check has found nothing")
        if is_whole:
            node.rows.write(node.server, 3)
        node.server.kill()


def before_a_backup(trial):
    node = Node(trial)
    if trial.chance(0.7):
        node.back_up()
    node.work()
    if trial.chance():
        trial.note("CHECKPOINT")
        ask(node.server, "CHECKPOINT")
    if is_stopped := trial.chance():
        node.end()
    files.hit(trial, node.server.data_dir, node.older, only="(?!lock|url|tls)")
    if is_stopped and not trial.start(node.server):
        return
    if node.back_up():
        restore_whole(trial, node)
        return
    node.server.kill()
    # Damage outside of the store does not end the backups of a node that has all its rows.
    if "store" in trial.event or not trial.start(node.server) or not node.rows.check("the start", node.server):
        return
    ask(node.server, "CHECKPOINT")
    if not node.back_up() and not node.back_up():
        raise Finding("the tables are whole, and no backup succeeds")
    restore_whole(trial, node)


def before_a_restore(trial):
    node, older = Node(trial), []
    for number in range(trial.random.randint(2, 3)):
        node.rows.write(node.server)
        if trial.chance():
            ask(node.server, "CHECKPOINT")
        node.back_up()
        older.append(f"{trial.folder}/backups{number}")
        files.copy(node.backups, older[-1])
    files.hit(trial, node.backups, older)
    restore(trial, node.backups, node.rows)
    node.rows.write(node.server)
    if node.back_up():
        restore_whole(trial, node)


def to_a_cold_file(trial):
    """The tablespace has the only copy of these rows, so every reader has them all or says that it has not."""
    node = Node(trial)
    while not any(table == "cold" for table, _ in node.rows.present):
        node.rows.write(node.server)
    node.back_up()
    node.end()
    files.hit(trial, f"{trial.folder}/lake", [], only=r".*\.parquet")
    sources = node.server.data_dir, node.backups
    checks = [trial.run("check", source) for source in sources]
    node.server.start()
    is_whole = node.rows.check("the start", node.server)
    for source, (is_accepted, output) in zip(sources, checks, strict=True):
        if is_accepted != is_whole:
            raise Finding(f"ndb check {source} and the queries disagree: {output}")


def older_directory(trial):
    """The node comes back from an older copy, and goes on with the same folder for its backups."""
    node, trial.event = Node(trial), "older directory"
    if trial.chance(0.7):
        node.back_up()
    node.rows.write(node.server)
    node.end()
    files.copy(node.server.data_dir, f"{trial.folder}/copy")
    copied = node.rows.copy()
    node.server.start()
    node.rows.write(node.server)
    lost, moment = node.rows.copy(), node.moment()
    node.rows.write(node.server, 2)
    node.back_up()
    node.end()
    files.copy(f"{trial.folder}/copy", node.server.data_dir)
    trial.note("the older copy starts")
    first, node.rows = node.rows, copied
    node.server.start()
    # It may stay behind its lost future, or pass it.
    node.rows.write(node.server, trial.random.choice([1, 10, 80]))
    if trial.chance():
        ask(node.server, "CHECKPOINT")
    restore(trial, node.backups, node.rows if node.back_up() else first)
    restore(trial, node.backups, lost, "--to", moment)


def after_a_wrong_clock(trial):
    node, offset_s = Node(trial), trial.in_turn(CLOCK_OFFSETS_S)
    trial.event = f"a clock that is off by {offset_s:+d} s"
    node.rows.write(node.server)
    node.back_up()
    earlier = node.rows.copy(), node.moment()
    for environment in wrong_clock(offset_s), None:
        node.end()
        node.server.environment = environment
        node.server.start()
        node.rows.write(node.server)
        if trial.chance():
            node.back_up()
    later = node.rows.copy(), node.moment()
    node.rows.write(node.server)
    node.back_up()
    restore_whole(trial, node)
    for rows, moment in later, earlier:
        restore(trial, node.backups, rows, "--to", moment)
