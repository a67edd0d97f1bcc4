#!/bin/bash
# Celery, Dramatiq and huey: a job now and a job later in each. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/common.bash"
from_pypi celery==5.7.0 dramatiq==2.2.1 huey==3.5.6 packaging==25.0 redis==8.2.1
cat >jobs.py <<'PY'
import os, celery, dramatiq, dramatiq.brokers.redis, dramatiq.results.backends, huey
URL = f"redis://{os.environ['PGHOST']}:{os.environ['PGPORT']}"
def add(a, b): return a + b
app = celery.Celery(broker=URL + "/1", backend=URL + "/2")
def total(parts): return sum(parts)
celery_add, celery_sum = app.task(add), app.task(total)
broker = dramatiq.brokers.redis.RedisBroker(url=URL + "/3")
broker.add_middleware(dramatiq.results.Results(backend=dramatiq.results.backends.RedisBackend(url=URL + "/3")))
dramatiq.set_broker(broker)
dramatiq_add = dramatiq.actor(add, store_results=True)
queue = huey.PriorityRedisHuey(url=URL + "/4")
huey_add = queue.task()(add)
PY
celery -A jobs worker --pool solo --loglevel warning &
python - <<'PY'
import celery, dramatiq, time
from jobs import *
assert celery_add.delay(2, 3).get(timeout=90) == 5 and celery_add.apply_async((1, 1), countdown=1).get(timeout=60) == 2
assert celery.chord(celery_add.s(n, n) for n in range(4))(celery_sum.s()).get(timeout=60) == 12
assert app.control.ping(timeout=30, limit=1)
(worker := dramatiq.Worker(broker, worker_threads=2)).start()
for delay in (None, 300):
    assert dramatiq_add.send_with_options(args=(2, 3), delay=delay).get_result(block=True, timeout=60000) == 5
worker.stop()
result = huey_add.schedule((2, 3), delay=0.5)
queue.execute(queue.dequeue())
time.sleep(1)
for task in queue.read_schedule(): queue.execute(task)
assert result() == 5
PY
