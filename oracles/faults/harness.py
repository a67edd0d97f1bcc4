"""What the scripts share: a server of their own, statements, and a list of what was wrong. NDB names the binary."""
import os, re, shutil, subprocess, sys, tempfile, time
import psycopg

NDB = os.environ["NDB"]


class Server:
    def __init__(self, *flags):
        self.flags, self.password = flags, None

    def __enter__(self):
        self.dir = tempfile.mkdtemp(prefix="ndb-fault-")
        return self.start()

    def start(self):
        ports = ["--pg-port", "0", "--http-port", "0", "--native-port", "0"]
        self.proc = subprocess.Popen([NDB, "serve", "--data-dir", self.dir + "/d", *ports, *self.flags],
                                     stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        ready = next(line for line in self.proc.stdout if line.startswith("ready"))
        self.port = {name: int(port) for name, port in re.findall(r"(\w+)=\S+:(\d+)", ready)}
        self.url = f"postgres://nodedb@127.0.0.1:{self.port['pg']}/nodedb"
        return self

    def __exit__(self, *_):
        self.proc.kill()
        self.proc.wait()
        shutil.rmtree(self.dir, ignore_errors=True)

    def connect(self, user="nodedb"):
        """Every user of these scripts has the password pw."""
        return psycopg.connect(self.url, user=user, password="pw", autocommit=True, prepare_threshold=None)


def run(connection, *statements):
    for statement in statements:
        cursor = connection.execute(statement)
    return cursor.fetchall() if cursor.description else None


def attempt(connection, *statements):
    """The rows of the last statement, or the first error."""
    try:
        return run(connection, *statements)
    except psycopg.Error as error:
        return error


wrong = []


def expect(holds, what):
    if not holds:
        wrong.append(what)
        print("WRONG:", what)
