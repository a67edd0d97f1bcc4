"""pytest plug-in (-p outcomes): one JSON line a test into $OUTCOMES, with the SQLSTATE and the statement where there is one."""

import json
import os

import pytest

out = open(os.environ["OUTCOMES"], "w")


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    r = (yield).get_result()
    if r.when != "call" and r.passed:
        return
    d = dict(
        id=item.nodeid, when=r.when, outcome="xfail" if hasattr(r, "wasxfail") else r.outcome, s=round(r.duration, 2)
    )
    if call.excinfo:
        e = call.excinfo.value
        o = getattr(e, "orig", None) or e
        d.update(
            exc=type(e).__name__, msg=str(e)[:1500], state=getattr(o, "sqlstate", None) or getattr(o, "pgcode", None)
        )
        own = [
            t
            for t in call.excinfo.traceback
            if "test" in os.path.basename(str(t.path)) and "_pytest" not in str(t.path)
        ]
        if own and r.failed:
            try:
                d["at"] = (
                    f"{os.path.basename(str(own[-1].path))}:{own[-1].lineno + 1}: "
                    + " ".join(str(own[-1].statement).split())[:300]
                )
            except Exception:
                pass
    print(json.dumps(d, default=str), file=out, flush=True)
