"""Low, limits: failed logins are counted for each IPv6 address, but one client has a whole /64 network. It is never
delayed, and can fill the table of addresses so that nobody else is."""

import http.client
import sys
import time

from harness import OwnServer, expect, run, wrong

with OwnServer("--cores", "1", "--shards", "4", "--trusted-proxies", "127.0.0.1") as server:
    run(server.connect(), "ALTER USER nodedb PASSWORD 'pw'")
    for n in range(1, 7):
        proxy, started = http.client.HTTPConnection(*server.address("http")), time.monotonic()
        proxy.request("GET", "/metrics", headers={"Authorization": "Bearer x", "X-Forwarded-For": f"2001:db8::{n}"})
        expect(proxy.getresponse().status == 401, "the login is not refused")
    expect(time.monotonic() - started > 1.5, "the sixth failure from one network is not delayed")

sys.exit(1 if wrong else 0)
