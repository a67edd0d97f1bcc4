#!/bin/bash
# Graphile Worker, a job queue: its migrations, jobs from JavaScript, SQL and a trigger, keys, retries, queues, cron and cleanup.
. "$(dirname "$0")/common.bash"
from_npm graphile-worker@0.16.6
graphile-worker -c "$URL" --schema-only
graphile-worker -c "$URL" --schema-only
sql <<'SQL'
CREATE TABLE users (id serial PRIMARY KEY, email text NOT NULL UNIQUE);
CREATE FUNCTION trigger_job() RETURNS trigger AS $$
BEGIN
  PERFORM graphile_worker.add_job(TG_ARGV[0], json_build_object('table', TG_TABLE_NAME, 'op', TG_OP, 'id', NEW.id));
  RETURN NEW;
END $$ LANGUAGE plpgsql VOLATILE;
CREATE TRIGGER welcome AFTER INSERT ON users FOR EACH ROW EXECUTE PROCEDURE trigger_job('welcome');
INSERT INTO users (email) VALUES ('ada@example.com');
SELECT graphile_worker.add_job('note', json_build_object('n', 1), priority := -1, queue_name := 'serial', max_attempts := 3);
SELECT count(*) FROM graphile_worker.add_jobs(ARRAY[
  ('note', '{"n": 2}', 'serial', NULL, NULL, NULL, 1, NULL), ('note', '{"n": 3}', 'serial', NULL, NULL, NULL, 2, NULL)
]::graphile_worker.job_spec[]);
SQL
node --input-type=module <<'JS'
import assert from 'assert'; import { once } from 'events'; import { makeWorkerUtils, run, runOnce } from 'graphile-worker'
const connectionString = process.env.URL, seen = []
const taskList = {
  note: ({ n }) => { seen.push(n) },
  welcome: ({ table, op, id }) => { seen.push(`${table} ${op} ${id}`) },
  batch: items => { seen.push(items.length) },
  broken: () => { throw new Error('on purpose') },
}
const utils = await makeWorkerUtils({ connectionString })
const rows = text => utils.withPgClient(async client => (await client.query(text)).rows)
await runOnce({ connectionString, taskList })
assert.deepEqual(seen.splice(0), [1, 'users INSERT 1', 2, 3])

await utils.addJob('note', { n: 4 }, { jobKey: 'k' }); await utils.addJob('note', { n: 5 }, { jobKey: 'k' })
await utils.addJob('note', { n: 6 }, { jobKey: 'k', jobKeyMode: 'unsafe_dedupe' })
for (const n of [1, 2]) await utils.addJob('batch', [{ n }], { jobKey: 'b', jobKeyMode: 'preserve_run_at', priority: 1 })
await utils.addJob('note', { n: 7 }, { jobKey: 'gone' }); await rows("SELECT graphile_worker.remove_job('gone')")
const flagged = await utils.addJob('note', { n: 8 }, { flags: ['slow'] })
const later = await utils.addJob('note', { n: 9 }, { runAt: new Date(Date.now() + 3600e3) })
const broken = await utils.addJob('broken', {}, { queueName: 'fragile' })
await runOnce({ connectionString, taskList, forbiddenFlags: ['slow'] })
assert.deepEqual(seen.splice(0), [5, 2])
assert.deepEqual(await rows("SELECT attempts > 0 AS tried, last_error FROM graphile_worker.jobs WHERE task_identifier = 'broken'"), [{ tried: true, last_error: 'on purpose' }])
assert.equal((await utils.permanentlyFailJobs([broken.id], 'given up'))[0].last_error, 'given up')
assert.equal((await utils.completeJobs([flagged.id])).length, 1)
assert.equal((await utils.rescheduleJobs([later.id], { runAt: new Date(0), priority: 5 }))[0].priority, 5)
await utils.forceUnlockWorkers(['worker-0'])

// The poll interval is long, so only LISTEN can wake the workers in time.
const runner = await run({ connectionString, taskList, concurrency: 4, pollInterval: 60e3, noHandleSignals: true, crontab: '0 4 * * * note ?fill=1d {n:0}' })
await once(runner.events, 'job:complete')
for (let n = 10; n < 40; n++) await runner.addJob('note', { n })
for (let waited = 0; seen.length < 31 && waited < 300; waited++) await new Promise(done => setTimeout(done, 100))
await runner.stop()
assert.deepEqual(seen.sort((a, b) => a - b), Array.from({ length: 31 }, (_, n) => n + 9))
await utils.cleanup({ tasks: ['DELETE_PERMAFAILED_JOBS', 'GC_JOB_QUEUES', 'GC_TASK_IDENTIFIERS'] })
assert.deepEqual(await rows('SELECT count(*)::int AS n FROM graphile_worker.jobs'), [{ n: 0 }])
await utils.release()
JS
[ -n "${APPS_KEEP:-}" ] || sql -c 'DROP SCHEMA graphile_worker CASCADE'
