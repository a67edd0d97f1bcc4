#!/bin/bash
# arq, rate limits, Redlock, Channels, Flask-Session, a consumer group. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/common.bash"
from_pypi arq==0.28.0 limits==5.8.0 pottery==3.0.1 channels_redis==4.3.0 Flask==3.1.3 Flask-Session==0.8.0 redis==5.3.1
python - "redis://$1:$2" <<'PY'
import asyncio, sys, arq, channels_redis.core, flask, flask_session, limits, pottery, redis
url = sys.argv[1]
client = redis.from_url(url)
for strategy in limits.strategies.STRATEGIES.values():
    limiter, limit = strategy(limits.storage.storage_from_string(url)), limits.parse("2/hour")
    assert [limiter.hit(limit, strategy.__name__) for _ in range(3)] == [True, True, False]
    limiter.storage.reset()
with pottery.Redlock(key="report", masters={client}, auto_release_time=60) as lock:
    assert lock.locked() and not pottery.Redlock(key="report", masters={client}).acquire(blocking=False)
async def channels():
    layer = channels_redis.core.RedisChannelLayer(hosts=[url])
    await layer.group_add("room", channel := await layer.new_channel())
    await layer.group_send("room", {"type": "hello"})
    assert await layer.receive(channel) == {"type": "hello"}
    await layer.flush()
asyncio.run(channels())
async def add(context, a, b): return a + b
async def jobs(settings):
    pool = await arq.create_pool(settings)
    queued = [await pool.enqueue_job("add", 2, 3, _defer_by=delay) for delay in (0, 0.5)]
    await arq.Worker([add], redis_settings=settings, burst=True, handle_signals=False).main()
    assert [await job.result(timeout=30) for job in queued] == [5, 5]
asyncio.run(jobs(arq.connections.RedisSettings.from_dsn(url)))
app = flask.Flask("app")
app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client)
flask_session.Session(app)
@app.get("/")
def visit():
    flask.session["visits"] = flask.session.get("visits", 0) + 1
    return str(flask.session["visits"])
browser = app.test_client()
assert [browser.get("/").text for _ in range(2)] == ["1", "2"]
for protocol in (2, 3):
    client = redis.from_url(url, protocol=protocol, client_name="reader")
    client.xgroup_create("orders", "packers", mkstream=True)
    entry = client.xadd("orders", {"item": "book"})
    assert client.xreadgroup("packers", "a", {"orders": ">"}, block=1000)
    assert client.xautoclaim("orders", "packers", "b", 0)[1] == [(entry, {b"item": b"book"})]
    assert client.xpending_range("orders", "packers", "-", "+", 9)[0]["times_delivered"] == 2
    assert client.xack("orders", "packers", entry) == 1 and client.xinfo_groups("orders")[0]["lag"] == 0
    assert client.xinfo_stream("orders", full=True)["length"] == client.delete("orders") == 1
    assert client.client_info()["name"] == "reader" and client.client_list() and client.info()["used_memory"]
    assert client.command()["get"]["arity"] == 2
PY
