#!/bin/bash
# node-pg-migrate: three migrations with most of its operations, a failing one, redo, and the way down.
. "$(dirname "$0")/more.bash"
from_npm node-pg-migrate@7.9.1 pg@8.13.1
export DATABASE_URL=$URL
mkdir migrations
cat >migrations/1700000000001_first.js <<'JS'
exports.shorthands = { created: { type: 'timestamptz', notNull: true, default: { literal: true, value: 'current_timestamp' } } }
exports.up = pgm => {
  pgm.createExtension('uuid-ossp', { ifNotExists: true })
  pgm.createSchema('archive')
  pgm.createType('state', ['draft', 'live'])
  pgm.createType('address', { street: 'text', zip: 'int' })
  pgm.createDomain('email', 'varchar(200)', { check: "VALUE ~ '@'", constraintName: 'has_at' })
  pgm.createSequence('ticket', { start: 100, increment: 5 })
  pgm.createTable('users', { id: 'id', email: { type: 'email', notNull: true, unique: true }, home: 'address', createdAt: 'created' }, { comment: 'Who writes' })
  pgm.createTable('posts', {
    id: { type: 'uuid', primaryKey: true, default: pgm.func('uuid_generate_v4()') },
    number: { type: 'int', sequenceGenerated: { precedence: 'ALWAYS', start: 10 } },
    userId: { type: 'integer', notNull: true, references: '"users"', onDelete: 'CASCADE', comment: 'The author' },
    title: { type: 'string', notNull: true, check: "title <> ''" },
    slug: { type: 'text', expressionGenerated: 'lower(title)' },
    state: { type: 'state', default: 'draft' }, tags: { type: 'text[]', default: ['new'] }, more: 'jsonb', views: { type: 'int', default: 0 }, edited: 'datetime',
  })
  pgm.createIndex('posts', ['userId', { name: 'title', sort: 'DESC' }], { where: 'views > 0', include: 'slug' })
  pgm.createIndex('posts', 'tags', { method: 'gin' })
  pgm.createTrigger('posts', 'touch', { when: 'BEFORE', operation: 'UPDATE', level: 'ROW', language: 'plpgsql' }, 'BEGIN NEW.edited := now(); RETURN NEW; END')
  pgm.createFunction('twice', [{ name: 'n', type: 'int' }], { language: 'sql', returns: 'int', behavior: 'IMMUTABLE' }, 'SELECT n * 2')
  pgm.createView('titles', { columns: ['title'] }, 'SELECT title FROM posts')
  pgm.createMaterializedView('counts', {}, 'SELECT "userId", count(*) FROM posts GROUP BY 1')
}
JS
migrate() { node-pg-migrate --no-verbose "$@"; }
migrate up
sql -c "INSERT INTO users (email, home) VALUES ('ada@example.com', ('Elm', 1)); INSERT INTO posts (\"userId\", title) VALUES (1, 'Hello'); UPDATE posts SET views = twice(2)"
same '10|hello|draft|{new}|4|t' "$(sql -c 'SELECT number, slug, state, tags, views, edited IS NOT NULL FROM posts')"

cat >migrations/1700000000002_second.js <<'JS'
exports.up = pgm => {
  pgm.addColumns('posts', { lead: { type: 'text', notNull: true, default: '' } })
  pgm.renameColumn('users', 'createdAt', 'joined')
  pgm.addConstraint('posts', 'one_title', { unique: ['userId', 'title'], deferrable: true })
  pgm.renameTypeValue('state', 'live', 'published')
  pgm.addTypeAttribute('address', 'city', 'text')
  pgm.renameDomain('email', 'mail')
  pgm.renameSequence('ticket', 'receipt')
  pgm.renameTrigger('posts', 'touch', 'stamp')
  pgm.renameFunction('twice', ['int'], 'doubled')
  pgm.renameView('titles', 'headlines')
  pgm.renameMaterializedViewColumn('counts', 'count', 'posts')
  pgm.renameTable('users', 'authors')
  pgm.createPolicy('posts', 'published', { command: 'SELECT', using: "state = 'published'" })
}
JS
cat >migrations/1700000000003_third.js <<'JS'
exports.up = async pgm => {
  pgm.noTransaction()
  const [{ most }] = await pgm.db.select('SELECT max(views) AS most FROM posts WHERE title = $1', ['Hello'])
  pgm.alterColumn('posts', 'views', { type: 'bigint', notNull: true, default: most })
  pgm.addTypeValue('state', 'review', { before: 'published', ifNotExists: true })
  pgm.createIndex('authors', 'lower(email)', { name: 'by_email', unique: true, concurrently: true })
  pgm.alterSequence('receipt', { restart: 500 })
  pgm.refreshMaterializedView('counts')
}
exports.down = pgm => {
  pgm.dropIndex('authors', [], { name: 'by_email' })
  pgm.alterColumn('posts', 'views', { type: 'int', allowNull: true, default: 0 })
}
JS
migrate up
migrate redo
same '1|500|{draft,review,published}|(Elm,1,)|Hello' "$(sql -c "SELECT posts, nextval('receipt'), enum_range(NULL::state), home, title FROM counts, authors, headlines")"
printf -- '-- Up Migration\nALTER TABLE authors ADD age int;\nSELECT 1/0;\n' >migrations/1700000000004_broken.sql
migrate up && exit 1
rm migrations/*.sql
same '3|0' "$(sql -c "SELECT count(*), (SELECT count(*) FROM information_schema.columns WHERE column_name = 'age') FROM pgmigrations")"
[ -z "${APPS_KEEP:-}" ] || exit 0
migrate down 3
same pgmigrations "$(sql -c "SELECT tablename FROM pg_tables WHERE schemaname = 'public'")"
