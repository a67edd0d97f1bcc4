#!/bin/bash
# Bee-Queue: results, progress, retries, delays, timeouts and a stalled job. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/common.bash"
from_npm bee-queue@2.0.0
node --input-type=module <<'JS'
import assert from 'assert'; import { once } from 'events'; import Queue from 'bee-queue'
const redis = { host: process.env.PGHOST, port: +process.env.PGPORT }
const producer = new Queue('mail', { redis, isWorker: false })
const worker = new Queue('mail', { redis, activateDelayedJobs: true })
await Promise.all([producer.ready(), worker.ready()])
const plain = producer.createJob({ n: 1 }), retried = producer.createJob({ n: 2, fails: true }).retries(2).backoff('fixed', 100)
const delayed = producer.createJob({ n: 3 }).delayUntil(Date.now() + 500), slow = producer.createJob({ hangs: true }).timeout(100)
const events = Promise.all([once(plain, 'progress'), ...[plain, retried, delayed].map(job => once(job, 'succeeded')), once(slow, 'failed')])
for (const job of [plain, retried, delayed, slow]) await job.save()
const batch = Array.from({ length: 50 }, (_, n) => producer.createJob({ n }))
const done = Promise.all(batch.map(job => once(job, 'succeeded')))
assert.equal((await producer.saveAll(batch)).size, 0)
await producer.createJob({ n: 0 }).setId('unwanted').delayUntil(Date.now() + 1e6).save()
assert.equal((await producer.createJob({}).setId('unwanted').save()).id, null)
await producer.removeJob('unwanted')
worker.process(4, async job => {
  if (job.data.hangs) await new Promise(() => {})
  if (job.data.fails && job.options.retries === 2) throw new Error('again')
  job.reportProgress({ percent: 50 })
  return job.data.n * 2
})
const [progress, a, b, c, failure] = (await events).flat()
assert.deepEqual([progress, a, b, c], [{ percent: 50 }, 2, 4, 6])
assert.match(failure.message, /timed out/)
assert.deepEqual((await done).flat(), batch.map(job => job.data.n * 2))
const { newestJob, ...counts } = await producer.checkHealth()
assert.deepEqual(counts, { waiting: 0, active: 0, succeeded: 53, failed: 1, delayed: 0 })
assert.equal((await producer.getJobs('succeeded', { size: 20 })).length, 20)
assert.equal((await worker.getJob(slow.id)).status, 'failed')

// A worker ends in the middle of a job, and the next one takes the job over.
const first = new Queue('scan', { redis, stallInterval: 200 })
await first.createJob({ n: 7 }).save()
await new Promise(started => first.process(() => new Promise(started)))
await first.close(50).catch(() => {})
const second = new Queue('scan', { redis, stallInterval: 200 }), taken = once(second, 'succeeded')
second.process(async job => job.data.n)
second.checkStalledJobs(300)
assert.equal((await taken)[1], 7)
await producer.destroy()
assert.equal((await producer.checkHealth()).succeeded, 0)
process.exit(0)
JS
