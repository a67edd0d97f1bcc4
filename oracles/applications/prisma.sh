#!/bin/bash
# Prisma with its pg adapter and its engines in WebAssembly: two migrations, introspection, nested writes, filters, transactions.
. "$(dirname "$0")/common.bash"
from_npm prisma@6.19.3 @prisma/client@6.19.3 @prisma/adapter-pg@6.19.3
# The native engines are not used, and must not be downloaded.
export PRISMA_SCHEMA_ENGINE_BINARY=/bin/false PRISMA_QUERY_ENGINE_LIBRARY=/bin/false CHECKPOINT_DISABLE=1
# This version of the adapter rejects the types name and "char", which the schema engine reads from every catalog.
sed 's/throw new UnsupportedNativeDataType(fieldTypeId)/return ColumnTypeEnum.Text/' node_modules/@prisma/adapter-pg/dist/index.mjs >adapter.mjs
# Optimizing the WebAssembly code would take longer than running it.
prisma() { node --liftoff-only node_modules/prisma/build/index.js "$@"; }
cat >prisma.config.mjs <<'JS'
import { PrismaPg } from './adapter.mjs'
export default { schema: 'schema.prisma', experimental: { adapter: true }, engine: 'js', adapter: async () => new PrismaPg({ connectionString: process.env.URL }) }
JS
cat >schema.prisma <<'PRISMA'
generator client {
  provider   = "prisma-client-js"
  engineType = "client"
  output     = "client"
}
datasource db {
  provider = "postgresql"
  url      = env("URL")
}
enum Role {
  READER
  WRITER
}
model User {
  id        String   @id @default(uuid()) @db.Uuid
  email     String   @unique @db.VarChar(80)
  role      Role     @default(READER)
  settings  Json     @default("{}")
  createdAt DateTime @default(now())
  posts     Post[]
}
model Post {
  id       Int      @id @default(autoincrement())
  title    String
  price    Decimal  @default(0)
  views    BigInt   @default(0)
  words    String[] @default([])
  cover    Bytes?
  author   User     @relation(fields: [authorId], references: [id], onDelete: Cascade)
  authorId String   @db.Uuid
  tags     Tag[]
  @@index([authorId, title(sort: Desc)])
}
model Tag {
  name  String @id
  posts Post[]
}
PRISMA
prisma db push
cat >app.mjs <<'JS'
import assert from 'assert'; import { PrismaPg } from '@prisma/adapter-pg'; import { PrismaClient } from './client/index.js'
const db = new PrismaClient({ adapter: new PrismaPg({ connectionString: process.env.URL }) })
const ada = await db.user.create({ data: { email: 'ada@example.com', settings: { theme: { name: 'dark' }, langs: ['en'] }, posts: { create: [
  { title: 'One', price: 1.5, words: ['a', 'b'], cover: new Uint8Array([0, 255]), tags: { connectOrCreate: { where: { name: 'sql' }, create: { name: 'sql' } } } }, { title: 'Two' }] } } })
assert.equal((await db.user.createMany({ data: [{ email: 'ada@example.com' }, { email: 'bob@example.com' }], skipDuplicates: true })).count, 1)
assert.equal((await db.user.upsert({ where: { email: ada.email }, create: { email: ada.email }, update: { role: 'WRITER' } })).role, 'WRITER')
await assert.rejects(db.user.create({ data: { email: ada.email } }), { code: 'P2002' })
const [user] = await db.user.findMany({ where: { role: { in: ['WRITER'] }, email: { contains: 'ADA', mode: 'insensitive' }, posts: { some: { words: { has: 'a' } } },
  AND: [{ settings: { path: ['theme', 'name'], string_starts_with: 'da' } }, { settings: { path: ['langs'], array_contains: ['en'] } }] },
  include: { posts: { include: { tags: true }, orderBy: { id: 'asc' } }, _count: true }, orderBy: { posts: { _count: 'desc' } } })
assert.deepEqual([user._count.posts, user.posts[0].tags, [...user.posts[0].cover]], [2, [{ name: 'sql' }], [0, 255]])
await db.$transaction(tx => tx.post.updateMany({ data: { views: { increment: 2 }, words: { push: 'c' } } }), { isolationLevel: 'Serializable', timeout: 60000, maxWait: 60000 })
const [group] = await db.post.groupBy({ by: ['authorId'], _sum: { price: true, views: true }, having: { price: { _avg: { gt: 0 } } } })
assert.deepEqual([Number(group._sum.price), group._sum.views], [1.5, 4n])
assert.deepEqual((await db.post.findMany({ cursor: { id: user.posts[0].id }, skip: 1, take: 1, orderBy: { title: 'asc' } })).map(post => post.words), [['c']])
assert.deepEqual(await db.$queryRaw`SELECT count(*)::int AS n FROM "Post" WHERE "authorId" = ${ada.id}::uuid`, [{ n: 2 }])
await db.$disconnect()
JS
node app.mjs
sed -i 's/^  WRITER$/&\n  ADMIN/; s/VarChar(80)/VarChar(200)/; s/^  cover .*/  slug String? @unique\n  draft Boolean @default(true)/' schema.prisma
prisma db push --skip-generate --accept-data-loss
prisma db push --skip-generate | grep 'already in sync'
prisma db pull --print | grep 'slug .*@unique'
[ "$(sql -c 'SELECT count(*) FROM "Post" WHERE draft')" = 2 ]
