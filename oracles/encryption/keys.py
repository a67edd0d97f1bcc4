"""The format page is enough to decrypt a directory. A wrong key changes nothing (K2). A rotation survives every kill."""

import hashlib
import itertools
import pathlib
import re
import shutil
import signal

from testbed import transfers
from testbed.server import Server
from testbed.suite import connect, wait

from .decrypt import KEY_FILES, decrypt_directory
from .traces import require_root

# The system calls of a rotation. A kill before each of them covers every state of the files.
STEPS = ["openat", "write,pwrite64", "fsync,fdatasync", "rename,renameat,renameat2"]
DAMAGE = re.compile("damage|corrupt|checksum|salvage|restore", re.I)


def secret(trial, form):
    """Returns a new secret as a line, and the options that give it in this form."""
    line = f"pass phrase ü {trial.random.random()}\n" if form == "passphrase" else trial.new_key()
    path = trial.write(f"secret{trial.random.getrandbits(32)}", line)
    options = {"file": ["--key-file", path], "command": ["--key-command", f"cat {path}"]}
    return line, options.get(form, ["--passphrase-file", path])


def serve(trial, data_dir, *options):
    server = trial.serve(data_dir, *options)
    # The only node of a cluster must elect itself first.
    wait("the node", lambda: server.get("/readyz").startswith("ready"))
    return server


def fill(trial, *options, is_killed=True):
    """Returns a stopped server, and its transfers. After a kill, some of them are only in the WAL."""
    server = serve(trial, "data", *options)
    connection = trial.connect(server.url())
    connection.execute(transfers.SCHEMA)
    writers = transfers.Transfers(trial, server.url)
    writers.advance(30)
    connection.execute("CHECKPOINT")
    writers.advance(30)
    writers.stop()
    numbers = transfers.committed(server.url())
    server.kill() if is_killed else server.stop()
    return server, numbers


def has_mark(folder):
    return any(
        transfers.MARK.encode() in path.read_bytes() for path in pathlib.Path(folder).rglob("*") if path.is_file()
    )


def check_rows(trial, data_dir, numbers, *options):
    server = serve(trial, data_dir, *options)
    transfers.check_same(transfers.committed(server.url()), numbers, f"{data_dir} with {options}")
    return server


def decryption(trial):
    """A trial with an odd number decrypts a node of a cluster, with its Raft log."""
    form = ["variable", "passphrase", "command"][trial.number % 3]
    line, options = secret(trial, form.replace("variable", "file"))
    if form == "variable":
        # CI encrypts the servers of other oracles in this way.
        trial.environment["NODEDB_KEY_FILE"], options = options[1], []
    of_cluster = ["--cluster-port", "0"] * (trial.number % 2)
    if of_cluster:
        trial.ndb("cluster", "init", "--data-dir", "data", *options)
    server, numbers = fill(trial, *options, *of_cluster, is_killed=trial.number < 4)
    trial.environment.clear()
    assert not has_mark(server.data_dir), "the directory is not encrypted"
    given = {"passphrase": line.rstrip("\n")} if form == "passphrase" else {"master_key": bytes.fromhex(line)}
    decrypt_directory(pathlib.Path(server.data_dir), pathlib.Path(trial.folder, "plain"), **given)
    assert has_mark(f"{trial.folder}/plain")
    trial.ndb("check", "plain")
    plain = check_rows(trial, "plain", numbers, *of_cluster)
    transfers.Transfers(trial, plain.url, side=1).advance(5)


def fingerprints(folder):
    """The time of the last change and the contents of everything in a folder."""
    digest = lambda path: path.is_file() and hashlib.sha256(path.read_bytes()).digest()
    return {path: (path.stat().st_mtime_ns, digest(path)) for path in [folder, *folder.rglob("*")]}


def refusals(trial):
    form = ["file", "passphrase", "command"][trial.number % 3]
    _, right = secret(trial, form)
    server, numbers = fill(trial, *right)
    data, new = pathlib.Path(server.data_dir), trial.key_file()
    commands = [
        ["serve", "--data-dir", data, "--pg-port", "0", "--http-port", "0", "--native-port", "0"],
        [data, "-c", "SELECT 1"],
        ["check", data],
        ["salvage", data, "rescued"],
        ["accept-loss", data, "--yes"],
        ["cluster", "init", "--data-dir", data],
        ["key", "rotate", data, "--new-key-file", new],
    ]
    wrong = [(secret(trial, own)[1], "does not open") for own in ("file", "passphrase")]
    before = fingerprints(data)
    for command, (options, message) in itertools.product(commands, [([], "is encrypted"), *wrong]):
        done = trial.ndb(*command, *options, status=1)
        said = (done.stdout + done.stderr).replace(trial.folder, "")
        assert message in said and not DAMAGE.search(said), f"ndb {command} {options} says: {said}"
        after = fingerprints(data)
        changed = {path for path in before | after if before.get(path) != after.get(path)}
        assert not changed, f"ndb {command} {options} has changed {changed}"
    check_rows(trial, "data", numbers, *right).stop()
    # One of the two key files is enough, and a start writes the other again.
    for name in KEY_FILES:
        (data / name).unlink()
        assert name in trial.ndb("check", data, *right, status=1).stdout
        check_rows(trial, "data", numbers, *right).stop()
    trial.ndb("check", data, *right)


def killing(data, calls, number, *more):
    """The strace command that kills a process at its call `number` of these on the new key files, or on the paths `more`."""
    paths = [word for path in [*(f"{data}/{name}.new" for name in KEY_FILES), *more] for word in ("-P", str(path))]
    return ["strace", "-D", "-f", "-qq", "-o", "/dev/null", *paths, "-e", f"inject={calls}:signal=KILL:when={number}"]


def kill_at_each_step(trial, data, numbers, old, new, rotate):
    """`rotate(calls, number)` rotates from the key file `old` to `new` in `data`, and returns whether it was killed."""
    original, outcomes = f"{trial.folder}/original", []
    shutil.copytree(data, original)
    opens = lambda key: "does not open" not in trial.ndb("check", data, "--key-file", key, status=None).stderr
    for calls in STEPS:
        for number in itertools.count(1):
            shutil.rmtree(data)
            shutil.copytree(original, data)
            is_killed = rotate(calls, number)
            keys = [key for key in (old, new) if opens(key)]
            assert keys, f"neither key opens the directory after a kill at {calls} {number}"
            if not is_killed:
                assert keys == [new], "the old key still opens the directory after a whole rotation"
                assert number > len(KEY_FILES), f"only {number - 1} calls of {calls} were found"
                break
            key = trial.random.choice(keys)
            outcomes.append("new" if key == new else "old")
            check_rows(trial, data, numbers, "--key-file", key).stop()
            if key == old:
                trial.ndb("key", "rotate", data, "--key-file", old, "--new-key-file", new)
            trial.ndb("check", data, "--key-file", new)
            assert not opens(old), f"the old key outlasts the rotation after a kill at {calls} {number}"
    return f"{len(outcomes)} kills; the old key was used after {outcomes.count('old')}"


def killed_rotations(trial):
    """`ndb key rotate` on a stopped directory. It rewrites no data."""
    require_root()
    old, new = trial.key_file(), trial.key_file()
    server, numbers = fill(trial, "--key-file", old, is_killed=False)
    data = pathlib.Path(server.data_dir)

    def rotate(calls, number):
        contents = lambda: [fingerprints(data / name) for name in ("store", "wal")]
        before, words = contents(), ["key", "rotate", data, "--key-file", old, "--new-key-file", new]
        done = trial.ndb(*words, status=None, before=killing(data, calls, number, data))
        assert done.returncode in (0, -signal.SIGKILL), done.stderr
        assert contents() == before, "a rotation has changed the store or the WAL"
        return done.returncode != 0

    return kill_at_each_step(trial, data, numbers, old, new, rotate)


def killed_reloads(trial):
    """A running server gets a new first line in its key file."""
    require_root()
    old, new = trial.key_file(), trial.key_file()
    lines = [pathlib.Path(path).read_text() for path in (new, old)]
    stopped, numbers = fill(trial, "--key-file", old, is_killed=False)
    data = pathlib.Path(stopped.data_dir)

    def rotate(calls, number):
        class Doomed(Server):
            def serve_command(self):
                return [*killing(data, calls, number), *super().serve_command()]

        server = trial.serve(data, "--key-file", trial.write("both", lines[1]), kind=Doomed)
        key_id = lambda: re.findall(r'^ndb_master_key_timestamp_seconds\{.*id="(\w+)"', server.get("/metrics"), re.M)
        before = wait("the key's metric", key_id)
        trial.write("both", "".join(lines))
        server.process.send_signal(signal.SIGHUP)
        wait("the rotation", lambda: server.has_exited() or key_id() not in ([], before))
        if server.has_exited():
            return True
        with connect(server.url()) as connection:
            connection.execute("CHECKPOINT")
        assert server.stop() == 0
        return False

    return kill_at_each_step(trial, data, numbers, old, new, rotate)
