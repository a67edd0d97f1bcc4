#!/bin/bash
# Bull, Redlock, rate-limiter-flexible and node-redis. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/common.bash"
from_npm bull@4.16.5 ioredis@6.2.0 redis@6.4.0 redlock@5.0.0-beta.2 rate-limiter-flexible@11.7.1
node --input-type=module <<'JS'
import assert from 'assert'; import Bull from 'bull'; import Redis from 'ioredis'; import Redlock from 'redlock'
import limiters from 'rate-limiter-flexible'; import { createClient } from 'redis'
const url = `redis://${process.env.PGHOST}:${process.env.PGPORT}`
const queue = new Bull('q', url)
queue.process(3, async job => { if (job.data.fails > job.attemptsMade) throw new Error('again'); return job.data.n * 2 })
const options = [{}, { delay: 300 }, { priority: 1 }, { attempts: 2, backoff: 100 }]
const jobs = await Promise.all(options.map((own, n) => queue.add({ n, fails: own.attempts ? 1 : 0 }, own)))
assert.deepEqual(await Promise.all(jobs.map(job => job.finished())), [0, 2, 4, 6])
assert.equal((await queue.getJobCounts()).completed, 4)
assert.equal((await queue.getWorkers()).length, 1)
await queue.obliterate({ force: true })
const redis = new Redis(url), redlock = new Redlock([redis], { retryCount: 0 })
const lock = await redlock.acquire(['a', 'b'], 60000)
await assert.rejects(redlock.acquire(['b'], 60000))
await (await lock.extend(60000)).release()
const limiter = new limiters.RateLimiterRedis({ storeClient: redis, points: 5, duration: 600 })
const tries = await Promise.allSettled(Array.from({ length: 8 }, () => limiter.consume('ada')))
assert.equal(tries.filter(one => one.status === 'fulfilled').length, 5)
const client = await createClient({ url }).connect(), listener = await client.duplicate().connect()
const heard = new Promise(done => listener.sSubscribe('news', done).then(() => client.sPublish('news', 'hello')))
assert.equal(await heard, 'hello')
await client.geoAdd('places', { longitude: 13.4, latitude: 52.5, member: 'Berlin' })
assert.deepEqual(await client.geoSearch('places', { longitude: 13, latitude: 52 }, { radius: 99, unit: 'km' }), ['Berlin'])
assert.deepEqual(await client.multi().pfAdd('seen', ['a', 'b']).pfCount('seen').exec().then(all => all[1]), 2)
process.exit(0)
JS
