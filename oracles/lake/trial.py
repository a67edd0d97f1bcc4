"""What a trial works with: servers, a tablespace in a folder or behind the faulty proxy, and a token for the catalog."""

import functools
import os
import pathlib
import re
import threading

from buckets.store import BUCKET, Store
from buckets.trial import Trial, connect


class LazyStore:
    """SeaweedFS, which starts when a trial first uses it."""

    def __init__(self, program, stack):
        self._start = functools.cache(lambda: stack.enter_context(Store(program)))
        # The proxy's threads may be the first users.
        self._starting = threading.Lock()

    def __getattr__(self, name):
        with self._starting:
            return getattr(self._start(), name)


class Lake(Trial):
    """A trial with the tablespace `lake` at `location`. `token` is of the role `reader`, which may read all tables."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.location = self.token = None
        # Debug builds take their paths for large data with a few rows if a trial sets this to "low".
        self.environment["NODEDB_TEST_THRESHOLDS"] = ""

    def connect(self, server=None, **login):
        """A connection that is closed with the trial. The default server is the one that was started last."""
        return self.stack.enter_context(connect(server or self.servers[-1], **login))

    def session(self, *options, in_bucket=False, keep=None):
        """Starts a server with `options`, creates the tablespace, and returns a superuser's connection."""
        connection = self.connect(self.serve(*options))
        self.create_tablespace(connection, in_bucket, keep)
        return connection

    def create_tablespace(self, connection, in_bucket=False, keep=None):
        self.location = f"{self.url}/lake" if in_bucket else f"file://{self.folder}/lake"
        if in_bucket:
            self.store.takes_objects()
        else:
            os.makedirs(f"{self.folder}/lake", exist_ok=True)
        options = f" WITH (keep = '{keep}')" if keep else ""
        connection.execute(f"CREATE TABLESPACE lake LOCATION '{self.location}'{options}")
        connection.execute("CREATE ROLE reader LOGIN; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reader")
        [self.token] = connection.execute("CREATE TOKEN engines FOR reader VALID FOR '1 day'").fetchone()

    @property
    def is_in_bucket(self):
        return self.location.startswith("s3://")

    def catalog_url(self, server=None):
        return f"http://{(server or self.servers[-1]).http}/iceberg"

    def files(self):
        """The URL and the size of each file in the tablespace."""
        if not self.is_in_bucket:
            sizes = {}
            for folder, _, names in os.walk(self.location.removeprefix("file://")):
                for name in names:
                    try:
                        sizes[f"file://{folder}/{name}"] = os.path.getsize(f"{folder}/{name}")
                    except FileNotFoundError:
                        continue
            return sizes
        sizes, last = {}, ""
        while True:
            page = self.store.request("GET", "", query=[("prefix", f"{self.name}/lake/"), ("marker", last)])[1].decode()
            for entry in re.findall("<Contents>(.*?)</Contents>", page, re.S):
                last = re.search("<Key>(.*?)</Key>", entry)[1]
                sizes[f"s3://{BUCKET}/{last}"] = int(re.search(r"<Size>(\d+)", entry)[1])
            if "<IsTruncated>true" not in page:
                return sizes

    def read(self, url):
        """The contents of a file of the tablespace."""
        if self.is_in_bucket:
            return self.store.get(url.removeprefix(f"s3://{BUCKET}/"))
        return pathlib.Path(url.removeprefix("file://")).read_bytes()

    def write(self, url, contents):
        if self.is_in_bucket:
            self.store.put(url.removeprefix(f"s3://{BUCKET}/"), contents)
        else:
            pathlib.Path(url.removeprefix("file://")).write_bytes(contents)

    def fetched(self, connection, query):
        """The rows of a query, and the bytes that the server has fetched from the bucket meanwhile."""
        self.proxy.requests.clear()
        rows = connection.execute(query).fetchall()
        return rows, sum(size for _, _, size in self.proxy.requests)
