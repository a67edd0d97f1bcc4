#!/bin/bash
# MikroORM: generated migrations and their undo, the unit of work, JSON, upserts, locks, and entities from the schema.
. "$(dirname "$0")/common.bash"
from_npm @mikro-orm/{core,postgresql,migrations,entity-generator}@6.6.16
cat >app.mjs <<'JS'
import assert from 'assert'; import { EntitySchema, LockMode, MikroORM, UniqueConstraintViolationException, raw } from '@mikro-orm/postgresql'
import { Migrator } from '@mikro-orm/migrations'; import { EntityGenerator } from '@mikro-orm/entity-generator'
const entities = later => [
  new EntitySchema({ name: 'User', properties: {
    id: { type: 'uuid', primary: true, defaultRaw: 'gen_random_uuid()' },
    email: { type: 'string', length: later ? 200 : 80, unique: true, comment: 'for logins' },
    role: { enum: true, items: later ? ['reader', 'writer', 'admin'] : ['reader', 'writer'], default: 'reader' },
    settings: { type: 'json', nullable: true },
    createdAt: { type: 'datetime', defaultRaw: 'now()' },
    posts: { kind: '1:m', entity: 'Post', mappedBy: 'author' },
    ...(later && { nickname: { type: 'text', nullable: true, index: true } }) } }),
  new EntitySchema({ name: 'Post', checks: [{ expression: 'price >= 0', name: 'not_negative' }], properties: {
    id: { type: 'number', primary: true },
    title: { type: 'string' },
    state: { enum: true, items: ['draft', 'live'], nativeEnumName: 'post_state', default: 'draft' },
    price: { type: 'decimal', precision: 8, scale: 2, default: 0 },
    words: { type: 'string[]', nullable: true },
    cover: { type: 'blob', nullable: true },
    version: { type: 'number', version: true },
    author: { kind: 'm:1', entity: 'User', deleteRule: 'cascade' },
    tags: { kind: 'm:n', entity: 'Tag', owner: true } } }),
  new EntitySchema({ name: 'Tag', properties: { id: { type: 'number', primary: true }, name: { type: 'string', unique: true } } })]
async function migrate(later) {
  const orm = await MikroORM.init({ clientUrl: process.env.URL, entities: entities(later), extensions: [Migrator, EntityGenerator], migrations: { path: 'migrations', emit: 'cjs', snapshot: false } })
  await orm.migrator.createMigration(undefined, false, false, later ? 'later' : 'first')
  await orm.migrator.up()
  assert.equal(await orm.schema.getUpdateSchemaSQL({ wrap: false }), '')
  return orm
}
let orm = await migrate(false), em = orm.em.fork()
em.create('User', { email: 'ada@example.com', settings: { theme: { size: 2 } }, posts: [
  { title: 'Running engines', price: '1.5', words: ['a', 'b'], cover: Buffer.from([0, 255]), tags: [{ name: 'sql' }, { name: 'js' }] }, { title: 'Two' }] })
await em.flush()
await em.upsertMany('User', [{ email: 'ada@example.com', role: 'writer' }, { email: 'bob@example.com', role: 'reader' }])
await assert.rejects(em.insert('Tag', { name: 'sql' }), UniqueConstraintViolationException)
em.clear()
const [[ada], count] = await em.findAndCount('User', { settings: { theme: { size: { $gt: 1 } } }, posts: { $some: { words: { $contains: ['a'] } } } },
  { populate: ['posts.tags'], orderBy: { email: 'asc' }, populateOrderBy: { posts: { id: 'asc' } }, limit: 5 })
assert.deepEqual([count, ada.role, ada.posts[0].tags.length, ada.posts[0].cover], [1, 'writer', 2, Buffer.from([0, 255])])
await em.transactional(async em => {
  for (const post of await em.find('Post', {}, { lockMode: LockMode.PESSIMISTIC_WRITE })) post.state = 'live'
  await em.flush()
  await em.nativeUpdate('Post', { title: { $fulltext: 'engines' } }, { price: raw('price + 1') })
})
assert.deepEqual(await em.qb('Post').select(['state', raw('sum(price) as total'), raw('max(version) as version')]).groupBy('state').execute(), [{ state: 'live', total: '2.50', version: 3 }])
assert.equal((await em.findByCursor('User', {}, { first: 1, orderBy: { email: 'desc' } })).items[0].email, 'bob@example.com')
await orm.close()
orm = await migrate(true)
assert.match((await orm.entityGenerator.generate()).join(), /nickname\?: string/)
if (!process.env.APPS_KEEP) { await orm.migrator.down(); await orm.schema.dropSchema() }
await orm.close()
JS
node app.mjs
