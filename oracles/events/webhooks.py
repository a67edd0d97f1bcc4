"""Webhooks against a receiver that fails a third of the requests and restarts, while the server is killed.

The receiver must get every event of a stream and of a topic, in order for each key, with signatures that the package
`standardwebhooks` accepts. Further checks: HTTPS, Retry-After, redirects, dead letters, a dump, and secrets in the log.
"""

import argparse
import base64
import os
import random
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook

from testbed.server import Server

from .consumers import connect

SECRET = "whsec_" + base64.b64encode(b"a secret of thirty-two bytes !!!").decode()
ALLOW = ["--outbound-allow", "127.0.0.1"]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        receiver = self.server.receiver
        length = int(self.headers["content-length"])
        body = self.rfile.read(length)
        if len(body) < length:
            return
        try:
            events = Webhook(SECRET).verify(body, dict(self.headers))
        except Exception as error:
            receiver.problems.append(f"a request was not verified: {error!r}")
            return
        receiver.requests.append((time.monotonic(), self.path, self.headers["webhook-id"]))
        status, headers, keeps = receiver.decide(self.path)
        if keeps:
            receiver.events[self.path] += events
        if status is None:
            self.close_connection = True
            return
        self.send_response(status)
        for name, value in {"content-length": "0", **headers}.items():
            self.send_header(name, value)
        self.end_headers()

    def log_message(self, *_):
        pass


class Listener(ThreadingHTTPServer):
    def process_request(self, request, address):
        self.receiver.sockets.append(request)
        super().process_request(request, address)

    def handle_error(self, *_):
        """Connections are cut on purpose."""


class Receiver:
    """`decide(path)` returns the status (None: no answer), more headers, and whether the events are kept."""

    def __init__(self, decide=lambda path: (200, {}, True), tls=None):
        self.decide, self.tls, self.port = decide, tls, 0
        self.events, self.requests, self.problems, self.sockets = defaultdict(list), [], [], []
        self.start()

    def start(self):
        self.listener = Listener(("127.0.0.1", self.port), Handler)
        self.listener.receiver, self.port = self, self.listener.server_port
        if self.tls:
            self.listener.socket = self.tls.wrap_socket(self.listener.socket, server_side=True)
        threading.Thread(target=self.listener.serve_forever, args=(0.02,), daemon=True).start()

    def stop(self):
        self.listener.shutdown()
        self.listener.socket.close()
        while self.sockets:
            try:
                self.sockets.pop().shutdown(socket.SHUT_RDWR)
            except OSError:
                pass

    def clauses(self, path):
        return f"URL '{'https' if self.tls else 'http'}://127.0.0.1:{self.port}{path}' SECRET '{SECRET}'"


def run(server, *statements):
    """Returns the rows of the last statement."""
    with connect(server) as connection:
        connection.execute("SET statement_timeout = '10min'")
        for statement in statements:
            cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


def expect(what, found, expected):
    return [] if found == expected else [f"{what}: {found!r:.300}, expected {expected!r:.300}"]


def first_seen(pairs):
    """The versions of each key in the order of their first arrival."""
    seen = defaultdict(dict)
    for key, version in pairs:
        seen[key].setdefault(version)
    return {key: list(versions) for key, versions in seen.items()}


def failing_receiver(node, options):
    rng, failures = random.Random(options.seed), random.Random(options.seed)
    wrong = [(500, {}, False), (429, {}, False), (None, {}, False), (None, {}, True)]
    receiver = Receiver(lambda path: failures.choice(wrong) if failures.random() < 1 / 3 else (204, {}, True))
    run(
        node,
        "CREATE TABLE items (id int PRIMARY KEY, version int)",
        "CREATE CHANGE STREAM changes ON items",
        "CREATE TOPIC news WITH (partitions = 3)",
        f"CREATE WEBHOOK of_stream ON STREAM changes {receiver.clauses('/stream')} WITH (batch_size = 7)",
        f"CREATE WEBHOOK of_topic ON TOPIC news {receiver.clauses('/topic?a=b')} WITH (batch_size = 7)",
    )
    write = """INSERT INTO items SELECT g, 1 FROM generate_series({0}, {1}) g ON CONFLICT (id) DO UPDATE SET version = items.version + 1;
               PUBLISH TO news SELECT id::text, to_jsonb(version) FROM items WHERE id BETWEEN {0} AND {1}"""
    for _ in range(options.restarts):
        for is_down in (False, True):
            ranges = [
                (first := rng.randrange(20), first + rng.randrange(9))
                for _ in range(options.events // options.restarts // 10)
            ]
            if is_down:
                receiver.stop()
            run(node, *(write.format(*keys) for keys in ranges))
        receiver.start()
        time.sleep(rng.random() * 0.2)
        node.restart(rng.choice([1, 2, 4]))
    truth = {key: list(range(1, last + 1)) for key, last in run(node, "WAIT FOR CONSUMERS", "TABLE items")}
    of_stream, of_topic = receiver.events["/stream"], receiver.events["/topic?a=b"]
    print(
        f"{sum(map(len, truth.values()))} events each; {len(of_stream)} and {len(of_topic)} arrived, in {len(receiver.requests)} requests"
    )
    run(node, "DROP WEBHOOK of_stream, of_topic")
    return (
        receiver.problems
        + expect("stream", first_seen((event["key"]["id"], event["after"]["version"]) for event in of_stream), truth)
        + expect("topic", first_seen((int(event["key"]), event["value"]) for event in of_topic), truth)
    )


def retries_and_dead_letters(node, _):
    answers = [(503, {"retry-after": "1"}, False), (307, {"location": "/elsewhere"}, False), "slow"]

    def decide(_):
        answer = answers.pop(0) if answers else (200, {}, True)
        return (time.sleep(2) or (200, {}, False)) if answer == "slow" else answer

    receiver = Receiver(decide)
    letters = run(
        node,
        f"CREATE WEBHOOK w ON TOPIC news {receiver.clauses('/')} WITH (max_attempts = 3, timeout_ms = 1000)",
        "PUBLISH TO news VALUE '1'",
        "WAIT FOR CONSUMER w",
        "SHOW DEAD LETTERS FOR w",
    )
    run(node, "ALTER CONSUMER w RETRY DEAD LETTERS", "DROP WEBHOOK w")
    times, paths, ids = zip(*receiver.requests)
    return (
        expect("the pause after Retry-After is long enough", times[1] - times[0] >= 1, True)
        + expect("paths", paths, ("/",) * 4)
        + expect("message ids", len(set(ids)), 1)
        + expect("dead letters", [letter[5] for letter in letters], ["the receiver has not answered within 1000 ms"])
        + expect("retried", [event["value"] for event in receiver.events["/"]], [1])
    )


def https(node, _):
    receivers = [Receiver(tls=context) for context in node.certificates]
    for name, receiver in zip(("trusted", "stranger"), receivers):
        run(node, f"CREATE WEBHOOK {name} ON TOPIC news {receiver.clauses('/')} WITH (max_attempts = 1)")
    run(node, "PUBLISH TO news VALUE '2'", "WAIT FOR CONSUMERS", "DROP WEBHOOK stranger")
    return expect("events over HTTPS", [len(receiver.events["/"]) for receiver in receivers], [1, 0])


def dump_and_log(node, options):
    file = f"{node.folder}/dump.sql"
    copy = Server(options.ndb, f"{node.folder}/copy", 1, ALLOW)
    try:
        dump = [options.ndb, "dump", file, "--allow-incomplete", "--url", node.url()]
        subprocess.run(dump, check=True, capture_output=True)
        subprocess.run([options.ndb, "load", file, "--url", copy.url()], check=True, capture_output=True)
        problems = expect("after a dump", *(run(server, "SHOW WEBHOOKS WITH SECRETS") for server in (copy, node)))
    finally:
        copy.kill()
    for wrong in (
        "URL 'x' SECRET '{}'",
        "URL 'http://a' '{}'",
        "URL 'http://a' SECRET '{}' '{}'",
        "URL 'http://a' SECRET '{}",
    ):
        try:
            run(node, "CREATE WEBHOOK w ON TOPIC news " + wrong.replace("{}", SECRET))
        except Exception:
            continue
        problems.append(f"accepted: {wrong}")
    shown = str(run(node, "TABLE ndb_audit") + run(node, "SHOW WEBHOOKS"))
    node.stop()
    return problems + expect("the secret is shown", SECRET[6:20] in shown + node.tail(1 << 24), False)


class TrustingServer(Server):
    """A server that trusts the first of two certificates."""

    def __init__(self, ndb):
        super().__init__(ndb, options=["--shards", "4", *ALLOW], is_started=False)
        self.certificates = [self.certificate(name) for name in ("trusted", "stranger")]
        os.environ["SSL_CERT_FILE"] = f"{self.folder}/trusted.pem"
        self.start(2)

    def certificate(self, name):
        pem, key = f"{self.folder}/{name}.pem", f"{self.folder}/{name}.key"
        request = (
            f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN={name} -days 1 "
            "-addext basicConstraints=critical,CA:FALSE -addext subjectAltName=IP:127.0.0.1"
        )
        subprocess.run([*request.split(), "-keyout", key, "-out", pem], check=True, capture_output=True)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pem, key)
        return context


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 30))
    parser.add_argument("--events", type=int, default=5000, help="about so many for each webhook")
    parser.add_argument("--restarts", type=int, default=20, help="of the receiver, and of the server")
    options = parser.parse_args()
    node = TrustingServer(options.ndb)
    try:
        results = [check(node, options) for check in (failing_receiver, retries_and_dead_letters, https, dump_and_log)]
    finally:
        node.kill()
    print(*sum(results, []), f"seed {options.seed}", sep="\n")
    print(f"webhooks: {results.count([])} passed {len(results) - results.count([])} failed")
    if any(results):
        sys.exit(f"the data is in {node.folder}")
    node.close()


if __name__ == "__main__":
    main()
