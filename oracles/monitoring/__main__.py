"""Checks the metrics, the reload of settings, the dashboard and the alert rules. Needs `prometheus` and `openssl`.

    python -m monitoring --ndb ../target/debug/ndb [--all] [--only NAME ...]

`--all` causes the fault of every alert. That needs root, `strace` and a debug build, and takes some minutes.
"""

import argparse
import contextlib
import json
import os
import re
import sys
import tempfile
import time
import traceback
from pathlib import Path

from . import figures, reloads
from .faults import ALLOW, CONSUMER, FAULTS, archiving_to, repeating, subscribed
from .site import PACKAGED, ROOT, Site, wait


def rules(site):
    """Each rule has a fault here, and a section of the guide that names it."""
    all_rules = site.prometheus.rules()
    assert set(all_rules) == set(FAULTS), set(all_rules) ^ set(FAULTS)
    for name, rule in all_rules.items():
        page, anchor = rule["annotations"]["runbook"].split("#")
        sections = (text.split("\n", 1) for text in re.split(r"^#+ ", (ROOT / page).read_text(), flags=re.M)[1:])
        assert any(title.lower().replace(" ", "-") == anchor and f"`{name}`" in text for title, text in sections), name
        assert rule["health"] != "err", rule["lastError"]


def dashboard(site):
    """Every query of the dashboard returns numbers, and every metric of a rule exists."""
    panels = json.loads((PACKAGED / "dashboard.json").read_text())["panels"]
    variables = {"cluster": "main", "instance": ".*", "__rate_interval": "10s"}
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    empty = {re.sub(r"\$(\w+)", lambda found: variables[found[1]], query) for query in queries}
    empty |= set(re.findall(r"ndb_\w+", (PACKAGED / "alerts.yml").read_text()))

    def have_data():
        empty.difference_update([query for query in empty if site.prometheus.values(query)])
        return not empty

    writes = repeating(site.nodes[1], "INSERT INTO orders VALUES (1)", "SELECT 1 / 0")
    with subscribed(site.leader()), writes, contextlib.suppress(AssertionError):
        wait("data", have_data)
    assert not empty, f"no data for {sorted(empty)}"
    print(f"  {len(queries)} queries return data")


def healthy_cluster(site):
    followers = "SELECT count(replay_lag) FROM pg_stat_replication WHERE sync_state = 'quorum'"
    wait("two followers", lambda: site.leader().sql(followers) == [(2,)])
    site.wait_for_scrape("main")
    of_machine = {"NodeDBDiskAlmostFull", "NodeDBSlowDisk"}
    with contextlib.suppress(AssertionError):
        return wait("silence", lambda: set(site.prometheus.firing("main")) <= of_machine)
    raise AssertionError(f"alerts fire without a fault: {site.prometheus.firing('main')}")


def cause(site, fault, cluster):
    alerts = {name for name, (own, *_) in FAULTS.items() if own is fault}
    firing = lambda: {name: text for name, text in site.prometheus.firing(cluster).items() if name in alerts}

    def is_quiet():
        # An alert also ends when a scrape fails.
        return not firing() and site.prometheus.values(f'min(up{{cluster="{cluster}"}}) == 1')

    with contextlib.closing(fault(site)) as steps:
        next(steps)
        site.wait_for_scrape(cluster)
        wait(f"a start without {alerts}", is_quiet)
        next(steps)
        for name, summary in wait(alerts, lambda: set(found := firing()) == alerts and found).items():
            print(f"  {name}: {summary}")
            assert not re.search("error expanding|no value|  ", summary)
        next(steps)
        site.wait_for_scrape(cluster)
        wait(f"the end of {alerts}", is_quiet)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ndb", required=True, type=os.path.abspath)
    parser.add_argument("--all", action="store_true", help="cause every fault")
    parser.add_argument("--only", nargs="+", metavar="NAME", help="run only these checks and faults")
    options, outcomes = parser.parse_args(), []

    def run(name, check, *arguments):
        if options.only and name not in options.only:
            return
        begun = time.monotonic()
        try:
            check(*arguments)
            outcomes.append(True)
        except Exception:
            traceback.print_exc()
            outcomes.append(False)
        print(f"{'ok' if outcomes[-1] else 'FAILED'} {name} ({time.monotonic() - begun:.1f} s)", flush=True)

    with tempfile.TemporaryDirectory(prefix="ndb-") as folder, Site(options.ndb, Path(folder)) as site:
        site.start_prometheus()
        with site.single() as node:
            for check in figures.CHECKS + reloads.CHECKS:
                run(check.__name__, check, node)
        for check in (reloads.proxies, reloads.archive):
            run(check.__name__, check, site)
        site.start_cluster(**ALLOW, **archiving_to(site.folder / "archive"))
        site.start_group()
        site.leader().sql(CONSUMER)
        for check in (dashboard, rules, healthy_cluster):
            run(check.__name__, check, site)
        for fault, cluster, is_short in dict.fromkeys(FAULTS.values()):
            if is_short or options.all or options.only:
                run(fault.__name__, cause, site, fault, cluster)
    print(f"monitoring: {outcomes.count(True)} passed {outcomes.count(False)} failed")
    return not all(outcomes)


sys.exit(main())
