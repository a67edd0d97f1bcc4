"""An object store that only serves reads, for the scripts that need no real one."""

import http.server
import threading
import time

from harness import NDB, Server


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests += 1
        time.sleep(self.server.delay_s)
        is_list, is_part = "list-type" in self.path, "range" in self.headers
        pieces = [b"<ListBucketResult></ListBucketResult>"] if is_list else self.server.pieces
        size = sum(map(len, pieces))
        self.send_response_only(206 if is_part else 200)
        self.send_header("content-length", size)
        self.send_header("content-range", f"bytes 0-{size - 1}/{size}")
        self.send_header("last-modified", self.date_time_string(0))
        self.send_header("etag", '"1"')
        self.end_headers()
        self.wfile.writelines(pieces if self.command == "GET" else [])

    do_HEAD = do_GET

    def do_PUT(self):
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response_only(412)
        self.end_headers()


class FakeStore(http.server.ThreadingHTTPServer):
    """Every object consists of `pieces`, and is served whole after `delay_s`. Listings are empty."""

    def __init__(self, pieces):
        super().__init__(("127.0.0.1", 0), Handler)
        self.pieces, self.delay_s, self.requests = pieces, 0, 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def start_server(self, *flags):
        """Starts NodeDB with this store as its endpoint."""
        environment = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b", "NO_PROXY": "127.0.0.1"}
        environment["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{self.server_address[1]}"
        return Server(NDB, None, 1, ("--shards", "4", *flags), environment)

    def handle_error(self, *_):
        """A client may close its connection early."""
