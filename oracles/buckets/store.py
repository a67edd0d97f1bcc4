"""An S3 server for tests (SeaweedFS), and a proxy in front of it that fails, delays and damages requests."""

import collections
import contextlib
import hashlib
import hmac
import http.client
import http.server
import os
import random
import re
import threading
import time
import urllib.parse

from testbed.server import Process, free_port

BUCKET, ACCESS_KEY, SECRET_KEY = "tests", "access-key-of-tests", "secret-key-of-tests"
KEYS = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
FAULTS = ["500", "503", "delay", "lost request", "lost reply", "cut reply", "damaged request", "damaged reply"]


def environment(port):
    """The variables that lead `ndb` to the store or the proxy at this port. An outage fails a request within 2 s."""
    return {**KEYS, "AWS_MAX_ATTEMPTS": "7", "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}", "NO_PROXY": "127.0.0.1"}


def exchange(port, method, path, body, headers):
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.getheaders(), response.read()


class Store(Process):
    """SeaweedFS with one bucket, and a small client for it."""

    name = "SeaweedFS"

    def __init__(self, program):
        super().__init__()
        os.mkdir(self.data_dir)
        parts = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
        ports = set()
        while len(ports) < len(parts):
            ports.add(free_port())
        ports = dict(zip(parts, ports, strict=True))
        command = [program, "server", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-dir={self.data_dir}"]
        command += [f"-{part}={port}" for part, port in ports.items()]
        command += [f"-{part}.localSocket={self.folder}/{part}.sock" for part in ("s3", "filer")]
        command += ["-s3.port.iceberg=0", "-master.telemetry=false", "-master.peers=none", "-volume.max=100"]
        self.port = int(ports["s3.port"])
        self.launch([*command, "-master.volumeSizeLimitMB=1000", "-volume.minFreeSpace=0"], KEYS, cwd=self.folder)
        self.wait_until(self.takes_objects, 0.2)

    def takes_objects(self):
        with contextlib.suppress(OSError):
            self.request("PUT", "")
            return self.request("PUT", "ready", b"x" * 10_000)[0] == 200
        return False

    def request(self, method, key, body=b"", query=()):
        """Sends a request with AWS Signature Version 4. Returns the status and the body."""
        path = urllib.parse.quote(f"/{BUCKET}/{key}".rstrip("/"))
        query = urllib.parse.urlencode(sorted(query), quote_via=urllib.parse.quote)
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
        headers = {"host": f"127.0.0.1:{self.port}", "x-amz-content-sha256": digest, "x-amz-date": now}
        names, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
        canonical = "\n".join([method, path, query, *map(":".join, headers.items()), "", names, digest])
        text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(canonical.encode()).hexdigest()])
        signature = f"AWS4{SECRET_KEY}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = (
            f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        )
        status, _, answer = exchange(self.port, method, f"{path}?{query}", body, headers)
        return status, answer

    def get(self, key):
        status, body = self.request("GET", key)
        assert status == 200, (key, body)
        return body

    def put(self, key, body):
        assert self.request("PUT", key, body)[0] == 200, key

    def keys(self, prefix):
        keys = []
        while True:
            page = self.request("GET", "", query=[("prefix", prefix), ("marker", keys[-1] if keys else "")])[1].decode()
            keys += re.findall("<Key>(.*?)</Key>", page)
            if "<IsTruncated>true" not in page:
                return keys


class Relay(http.server.BaseHTTPRequestHandler):
    def relay(self):
        proxy, length = self.server, int(self.headers.get("content-length", 0))
        body, fault = self.rfile.read(length), proxy.next_fault()
        proxy.is_running.wait()
        if fault == "lost request" or len(body) < length:
            return
        if fault in ("500", "503"):
            self.send_error(int(fault))
            return
        if self.command == "PUT" and "content-md5" not in self.headers:
            self.send_error(400, "without Content-MD5, the store would keep a damaged body")
            return
        if fault == "delay":
            time.sleep(proxy.random.uniform(0, 0.5))
        sent = proxy.damaged(body) if fault == "damaged request" else body
        status, headers, answer = exchange(proxy.store.port, self.command, self.path, sent, dict(self.headers))
        if status == 412 and proxy.ignores_conditions:
            status, headers, answer = 200, [("etag", '"0"')], b""
        proxy.requests.append((self.command, self.path, len(answer)))
        proxy.after_request(self.command, self.path)
        if fault == "lost reply":
            return
        self.send_response_only(status)
        headers = {"content-length": len(answer)} | {name.lower(): value for name, value in headers}
        for name in headers.keys() - {"transfer-encoding", "connection"}:
            self.send_header(name, headers[name])
        self.end_headers()
        answer = proxy.damaged(answer) if fault == "damaged reply" else answer
        self.wfile.write(answer[: len(answer) // 2] if fault == "cut reply" else answer)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    def log_message(self, *_):
        pass


class Proxy(http.server.ThreadingHTTPServer):
    """Gives the fraction `share` of the requests one of the `faults`. While `is_running` is clear, requests hang.

    `requests` has the method, the path and the size of the reply of each request that reached the store.
    `after_request(method, path)` is called before the reply is sent.
    """

    request_queue_size = 64

    def __init__(self, store, seed, share=0.0, faults=FAULTS):
        super().__init__(("127.0.0.1", 0), Relay)
        self.store, self.random, self.share, self.faults = store, random.Random(seed), share, faults
        self.port, self.requests, self.injected = self.server_address[1], [], collections.Counter()
        self.ignores_conditions, self.after_request = False, lambda *_: None
        self.is_running = threading.Event()
        self.is_running.set()
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def next_fault(self):
        fault = self.random.choice(self.faults) if self.random.random() < self.share else None
        self.injected[fault] += 1
        return fault

    def damaged(self, body):
        body = bytearray(body)
        if body:
            body[self.random.randrange(len(body))] ^= 1 << self.random.randrange(8)
        return bytes(body)

    def handle_error(self, *_):
        """A client that is killed breaks its connections."""

    def __exit__(self, *_):
        self.is_running.set()
        self.shutdown()
        self.server_close()
