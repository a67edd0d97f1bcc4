#!/bin/bash
# TypeORM: generated migrations and their undo, relations, upserts, locks, pagination, views.
. "$(dirname "$0")/common.bash"
from_npm typeorm@1.1.4 pg@8.23.1
cat >source.js <<'JS'
const { DataSource, EntitySchema } = require('typeorm')
const later = !!process.env.LATER
const User = new EntitySchema({
  name: 'User',
  columns: {
    id: { type: 'uuid', primary: true, generated: 'uuid' },
    email: { type: 'varchar', length: 120, unique: true, comment: 'for logins' },
    role: { type: 'enum', enum: ['reader', 'writer'], default: 'reader' },
    plan: { type: 'enum', enum: later ? ['free', 'paid', 'trial'] : ['free', 'paid'], nullable: true },
    active: { type: 'boolean', default: true },
    settings: { type: 'jsonb', default: {} },
    createdAt: { type: 'timestamptz', createDate: true },
    updatedAt: { type: 'timestamp', updateDate: true },
    deletedAt: { type: 'timestamp', deleteDate: true, nullable: true },
    version: { type: 'int', version: true },
    ...(later && { nickname: { type: 'text', nullable: true } }),
  },
  relations: { posts: { type: 'one-to-many', target: 'Post', inverseSide: 'author', cascade: true } },
})
const Post = new EntitySchema({
  name: 'Post',
  columns: {
    id: { type: 'int', primary: true, generated: true },
    title: { type: 'varchar', length: 200 },
    price: { type: 'decimal', precision: 8, scale: 2, default: later ? 1 : 0 },
    words: { type: 'text', array: true, default: [] },
    cover: { type: 'bytea', nullable: true },
    day: { type: 'date', nullable: !later, default: () => 'CURRENT_DATE' },
  },
  indices: [{ columns: ['title'], where: 'price > 0' }, ...(later ? [{ columns: ['day', 'title'], unique: true }] : [])],
  checks: [{ expression: 'price >= 0' }],
  relations: {
    author: { type: 'many-to-one', target: 'User', inverseSide: 'posts', onDelete: 'CASCADE' },
    tags: { type: 'many-to-many', target: 'Tag', joinTable: true, cascade: true },
  },
})
const Tag = new EntitySchema({ name: 'Tag', columns: { id: { type: 'bigint', primary: true, generated: true }, name: { type: 'text', unique: true } } })
const Total = new EntitySchema({
  name: 'Total', type: 'view', columns: { author: { type: 'uuid' }, total: { type: 'decimal' } },
  expression: 'SELECT "authorId" AS author, sum(id) AS total FROM post GROUP BY 1',
})
module.exports = new DataSource({ type: 'postgres', url: process.env.URL, entities: [User, Post, Tag, Total], migrations: ['migrations/*.js'] })
JS
migrate() {
  typeorm -d source.js migration:generate -o "migrations/$1"
  typeorm -d source.js migration:run
  typeorm -d source.js migration:generate --check migrations/Nothing
}
migrate Start
node --input-type=module <<'JS'
import assert from 'assert'; import { ArrayContains, ILike, In, JsonContains } from 'typeorm'; import db from './source.js'
await db.initialize()
const users = db.getRepository('User'), posts = db.getRepository('Post')
const ada = await users.save({ email: 'ada@example.com', settings: { theme: 'dark' }, posts: [
  { title: 'One', price: 1.5, words: ['a', 'b'], cover: Buffer.from([0, 255]), tags: [{ name: 'sql' }, { name: 'js' }] }, { title: 'Two' }] })
assert.deepEqual([ada.role, ada.version, ada.createdAt instanceof Date], ['reader', 1, true])
await users.upsert([{ email: 'ada@example.com', role: 'writer' }, { email: 'bob@example.com', role: 'reader' }], { conflictPaths: ['email'], skipUpdateIfNoValuesChanged: true })
await assert.rejects(users.insert({ email: 'bob@example.com' }), { code: '23505' })
await assert.rejects(posts.insert({ title: 'Bad', price: -1 }), { code: '23514' })
const [page, count] = await users.findAndCount({ relations: { posts: { tags: true } }, order: { email: 'ASC' }, skip: 0, take: 1 })
assert.deepEqual([count, page[0].role, page[0].posts.flatMap(p => p.tags.map(t => t.name)).sort()], [2, 'writer', ['js', 'sql']])
assert.deepEqual((await posts.findOneByOrFail({ words: ArrayContains(['a']), title: ILike('o%') })).cover, Buffer.from([0, 255]))
assert.equal(await users.countBy({ settings: JsonContains({ theme: 'dark' }), role: In(['writer']) }), 1)
await db.transaction('SERIALIZABLE', async outer => {
  const post = await outer.findOne('Post', { where: { title: 'Two' }, lock: { mode: 'pessimistic_write' } })
  await outer.increment('Post', { id: post.id }, 'price', 2)
  await assert.rejects(outer.transaction(async inner => { await inner.delete('Post', post.id); throw new Error('undo') }))
})
assert.equal(await posts.sum('price'), 3.5)
assert.deepEqual(await db.getRepository('Total').find(), [{ author: ada.id, total: '3' }])
await users.softDelete({ email: 'bob@example.com' })
assert.deepEqual([await users.existsBy({ email: 'bob@example.com' }), await users.count({ withDeleted: true })], [false, 2])
await db.destroy()
JS
LATER=1 migrate Later
[ "$(sql -c "UPDATE \"user\" SET plan = 'trial', nickname = 'b' WHERE email LIKE 'bob%' RETURNING plan" -c "DELETE FROM \"user\" WHERE plan = 'trial'")" = trial ]
[ -z "${APPS_KEEP:-}" ] || exit 0
typeorm -d source.js migration:revert
typeorm -d source.js schema:drop
! has_tables 1
