"""One Prometheus scrapes a cluster and writes to it. Another, with empty storage, must give the same answers from there."""

import contextlib
import json
import math
import re
import tempfile
import time
from pathlib import Path

from monitoring.faults import ALLOW, CONSUMER, archiving_to, repeating, subscribed
from monitoring.site import PACKAGED, PASSWORD, Prometheus, Site, wait

from .peer import Peer

# The raw samples, the ends of series, and what uses the hints of a read.
OTHER_QUERIES = [
    '{__name__=~".+"}',
    "timestamp(ndb_sessions)",
    "count_over_time(up[1h])",
    "ndb_statements_total - ndb_statements_total offset 3s",
    "max_over_time(rate(ndb_statements_total[4s])[8s:2s])",
    'absent(ndb_leader{instance!~".*", job=""})',
]


def dashboard_queries():
    panels = json.loads((PACKAGED / "dashboard.json").read_text())["panels"]
    variables = {"cluster": "main", "instance": ".*", "__rate_interval": "10s"}
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    return [re.sub(r"\$(\w+)", lambda found: variables[found[1]], query) for query in queries]


def answer(prometheus, query, start, end):
    result = prometheus.ask("query_range", query=query, start=start, end=end, step=1)["result"]
    return {(frozenset(own["metric"].items()), at): value for own in result for at, value in own["values"]}


def are_equal(query, expected, found):
    if query.startswith("topk("):
        # The order of series decides a tie, and local storage does not sort them.
        values = lambda points: dict(enumerate(sorted((at, float(value)) for (_, at), value in points.items())))
        expected, found = ({key: own[1] for key, own in values(points).items()} for points in (expected, found))
    # That order also changes the last digits of a sum.
    is_close = lambda a, b: a == b or ("sum" in query and math.isclose(float(a), float(b), rel_tol=1e-9))
    return expected.keys() == found.keys() and all(is_close(expected[key], found[key]) for key in expected)


def compare(first, second, start, end):
    """Waits until the samples up to `end` have arrived. Returns the number of points of each query."""
    points, differing = {}, [*OTHER_QUERIES, *dashboard_queries()]

    def agree():
        while differing:
            expected, found = (answer(own, differing[0], start, end) for own in (first, second))
            if not are_equal(differing[0], expected, found):
                time.sleep(0.5)
                return False
            points[differing.pop(0)] = len(expected)
        return True

    with contextlib.suppress(AssertionError):
        wait("equal answers", agree)
    assert agree(), f"the answers to {differing[0]} differ"
    return points


def dashboard(ndb):
    with tempfile.TemporaryDirectory(prefix="ndb-") as folder, Site(ndb, Path(folder)) as site:
        site.issue(90)
        site.start_cluster(**ALLOW, **archiving_to(site.folder / "archive"))
        site.leader().sql(CONSUMER, "CREATE SCHEMA prometheus AUTHORIZATION prometheus")
        # A follower relays both.
        remote = {"basic_auth": {"username": "prometheus", "password": PASSWORD}}
        remote["tls_config"] = {"ca_file": str(site.certificate)}
        url = f"https://127.0.0.1:{site.followers()[0].settings['http_port']}/prometheus"
        queue = {"batch_send_deadline": "500ms", "max_backoff": "500ms", "max_shards": 4, "retry_on_http_429": True}
        writing = {"url": f"{url}/write", "queue_config": queue, "metadata_config": {"send_interval": "2s"}}
        start = int(time.time())
        first = site.prometheus = Prometheus(site.folder, {"main": site.ports}, remote_write=[remote | writing])
        site.enter_context(first)
        second = site.enter_context(Peer(remote_read=[remote | {"url": f"{url}/read", "read_recent": True}]))

        def check(when):
            site.wait_for_scrape("main")
            points = compare(first, second, start, math.ceil(time.time()))
            assert all(points.values()), [query for query, count in points.items() if not count]
            print(f"  {when}: {len(points)} queries have equal answers, with {sum(points.values())} points", flush=True)

        writes = repeating(site.nodes[1], "INSERT INTO orders VALUES (1)", "SELECT 1 / 0")
        with subscribed(site.leader()), writes:
            empty = [*OTHER_QUERIES, *dashboard_queries()]

            def have_data():
                empty[:] = [query for query in empty if not first.values(query)]
                return not empty

            wait("data for all panels", have_data)
        check("at first")
        for victims in ([site.leader()], site.nodes):
            for node in victims:
                node.kill()
            wait("failed scrapes", lambda victims=victims: len(first.values("up == 0")) == len(victims))
            for node in victims:
                node.start()
            site.settle()
            check(f"after kill -9 of {len(victims)} of 3 nodes")
        [(stale,)] = site.leader().sql("SELECT count(*) FROM prometheus.samples WHERE value IS NULL")
        assert stale, "no series has ended"
        assert "non-recoverable" not in first.output(), first.tail()
        assert second.ask("status/tsdb")["headStats"]["numSeries"] == 0
