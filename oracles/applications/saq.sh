#!/bin/bash
# SAQ: jobs now, later and by cron, with retries, aborts and a sweep. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/common.bash"
from_pypi 'saq[redis]==0.26.4' typing-extensions==4.15.0
python - <<'PY'
import asyncio, os, time
from saq import CronJob, Queue, Status, Worker
ticks = []
async def double(context, *, n): return n * 2
async def flaky(context):
    if context["job"].attempts < 2: raise ValueError("again")
    await context["job"].update(progress=0.5)
    return "done"
async def endless(context): await asyncio.sleep(600)
async def tick(context): ticks.append(1)
async def main():
    queue = Queue.from_url(f"redis://{os.environ['PGHOST']}:{os.environ['PGPORT']}/1", name="mail")
    await queue.connect()
    unique = await queue.enqueue("double", key="once", n=4)
    assert await queue.enqueue("double", key="once", n=5) is None and await queue.count("queued") == 1
    worker = Worker(queue, functions=[double, flaky, endless], concurrency=4, cron_jobs=[CronJob(tick, cron="* * * * * */1")], timers={"worker_info": 1})
    running = asyncio.create_task(worker.start())
    await unique.refresh(60)
    assert (unique.status, unique.result) == (Status.COMPLETE, 8)
    assert await queue.map("double", [{"n": n} for n in range(20)], timeout=60) == list(range(0, 40, 2))
    assert await queue.apply("flaky", retries=3, retry_delay=0.1, timeout=60) == "done"
    assert await queue.apply("double", n=1, scheduled=int(time.time()) + 1, timeout=60) == 2
    stuck = await queue.enqueue("endless", timeout=0)
    while stuck.status != Status.ACTIVE:
        await asyncio.sleep(0.05)
        await stuck.refresh()
    await stuck.abort("no longer wanted")
    await stuck.refresh(60)
    assert (stuck.status, stuck.error) == (Status.ABORTED, "no longer wanted")
    while not ticks: await asyncio.sleep(0.1)
    assert len((await queue.info(jobs=True))["workers"]) == 1
    assert "once" in [job.key async for job in queue.iter_jobs()]
    await queue.sweep()
    await worker.stop()
    running.cancel()
    await queue.disconnect()
asyncio.run(asyncio.wait_for(main(), 120))
PY
