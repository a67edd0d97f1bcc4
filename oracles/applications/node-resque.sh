#!/bin/bash
# node-resque: a worker, the scheduler, plugins and the list of failed jobs. PORT is the RESP port; USER and DB are not used.
. "$(dirname "$0")/common.bash"
from_npm node-resque@9.3.8
node --input-type=module <<'JS'
import assert from 'assert'; import resque from 'node-resque'
const { Queue, Worker, Scheduler, Plugins } = resque
const connection = { host: process.env.PGHOST, port: +process.env.PGPORT, database: 1 }, done = []
const until = async holds => { while (!await holds()) await new Promise(next => setTimeout(next, 50)) }
let tries = 0, isBroken = true
const jobs = {
  add: { plugins: [Plugins.JobLock], perform: async (a, b) => done.push(a + b) },
  once: { plugins: [Plugins.QueueLock], perform: async () => done.push('once') },
  flaky: { plugins: [Plugins.Retry], pluginOptions: { Retry: { retryLimit: 3, retryDelay: 100 } }, perform: async () => { if (++tries < 2) throw new Error('again'); done.push('flaky') } },
  broken: { perform: async () => { if (isBroken) throw new Error('broken'); done.push('repaired') } },
}
const queue = new Queue({ connection }, jobs), scheduler = new Scheduler({ connection, timeout: 100 })
const worker = new Worker({ connection, queues: ['math'], timeout: 100 }, jobs)
await Promise.all([queue, scheduler, worker].map(own => own.connect()))
await queue.enqueue('math', 'add', [1, 2])
for (const name of ['once', 'once', 'flaky', 'broken']) await queue.enqueue('math', name, [])
await queue.enqueue('math', 'add', [0, 0])
await queue.enqueueIn(1000, 'math', 'add', [3, 4])
await queue.enqueueIn(1e7, 'math', 'add', [5, 6])
assert.equal(await queue.del('math', 'add', [0, 0]), 1)
assert.deepEqual([await queue.length('math'), await queue.queues(), (await queue.timestamps()).length], [4, ['math'], 2])
assert.equal((await queue.delDelayed('math', 'add', [5, 6])).length, 1)
scheduler.start(); worker.start()
await until(async () => done.length === 4 && await queue.failedCount() === 1)
assert.deepEqual([...done].sort(), [3, 7, 'flaky', 'once'])
assert.equal(Object.keys(await queue.workers()).length, 1)
const [failed] = await queue.failed(0, -1)
isBroken = false
await queue.retryAndRemoveFailed(failed)
await until(() => done.includes('repaired'))
await Promise.all([worker.end(), scheduler.end()])
assert.deepEqual([failed.error, await queue.failedCount(), await queue.locks(), await queue.workers()], ['broken', 0, {}, {}])
assert.ok((await queue.stats()).processed >= 5)
await queue.delQueue('math')
process.exit(0)
JS
