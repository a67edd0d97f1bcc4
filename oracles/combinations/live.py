"""Live queries over the round's tables and views, compared with the queries themselves after some writes."""

import base64
import json
import time
import urllib.error
import urllib.request

from websockets.sync.client import connect

from .connection import GUEST, Difference
from .node import PASSWORD
from .schema import SECRET

PATIENCE_S = 30


class Subscriber:
    """A WebSocket of one role, and its copies of the results."""

    def __init__(self, node, role):
        self._http, self._role = node.http, role
        login = base64.b64encode(f"{role or 'nodedb'}:{PASSWORD}".encode()).decode()
        self._headers = {"Authorization": f"Basic {login}", "Database": node.database}
        self._socket = connect(f"ws://{self._http}/v1/live", additional_headers=self._headers, proxy=None)
        # By query: its rows by id, or the error that has ended it.
        self._copies = {}
        self._queries = []

    def subscribe(self, sql):
        self._socket.send(json.dumps({"subscribe": len(self._queries), "sql": sql}))
        self._queries.append(sql)
        while len(self._copies) < len(self._queries):
            self._receive(PATIENCE_S)

    def _receive(self, timeout):
        text = self._socket.recv(timeout)
        message = json.loads(text)
        query, event = message["query"], message["event"]
        if query is None or self._role == GUEST and SECRET in text or message.get("error", {}).get("code") == "XX000":
            raise Difference(f"a live query of {self._queries} gives {text}")
        if event == "error":
            self._copies[query] = message["error"]["code"]
        elif event == "rows":
            self._copies[query] = {row["id"]: row["row"] for row in message["rows"]}
        elif event == "leave":
            del self._copies[query][message["id"]]
        else:
            self._copies[query][message["id"]] = message["row"]

    def _rows_of(self, sql):
        headers = self._headers | {"Content-Type": "application/sql"}
        try:
            with urllib.request.urlopen(
                urllib.request.Request(f"http://{self._http}/v1/query", sql.encode(), headers)
            ) as reply:
                return sorted(json.load(reply)["rows"], key=repr)
        except urllib.error.HTTPError:
            return None

    def check(self):
        """A query that has failed at some time has ended, and is not compared."""
        for query, sql in enumerate(self._queries):
            expected, deadline = self._rows_of(sql), time.monotonic() + PATIENCE_S
            while expected is not None and isinstance(copy := self._copies[query], dict):
                if (found := sorted(copy.values(), key=repr)) == expected:
                    break
                try:
                    self._receive(deadline - time.monotonic())
                except TimeoutError:
                    raise Difference(f"LIVE {sql}\n  expected: {expected}\n  found: {found}") from None

    def close(self):
        self._socket.close()
