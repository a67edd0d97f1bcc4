#!/bin/bash
# Supabase's postgres-meta, the REST API behind its table editor: builds a schema, reads it, changes it, generates types, and drops it.
. "$(dirname "$0")/common.bash"
from_npm @supabase/postgres-meta@0.91.6
# It reads the privileges on columns with the help of pg_authid, which a plain role may not read.
admin -c "GRANT pg_read_all_data TO $PGUSER"
# serve NAME URL: starts postgres-meta on that connection, and exports its address as NAME.
serve() {
  local port; port=$(free_port)
  PG_META_DB_URL=$2 PG_META_HOST=127.0.0.1 PG_META_PORT=$port node node_modules/@supabase/postgres-meta/dist/server/server.js >"$1.log" &
  await "http://127.0.0.1:$port/health"
  export "$1=http://127.0.0.1:$port"
}
serve API "$URL"
# Its list of table privileges asks for MAINTAIN on the tables of other owners. PostgreSQL 15 does not know that privilege,
# so only a superuser can read the list.
serve ADMIN_API "$ADMIN_URL"
node --input-type=module <<'JS'
import assert from 'assert'
const call = (method, api = process.env.API) => async (path, body) => {
  const answer = await fetch(api + path, { method, ...(body && { headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) }) })
  const text = await answer.text()
  assert(answer.ok, `${method} ${path}: ${text}`)
  return path.startsWith('/generators') ? text : JSON.parse(text)
}
const [get, post, patch, remove] = ['GET', 'POST', 'PATCH', 'DELETE'].map(method => call(method))
const query = query => post('/query', { query }), names = (list, key = 'name') => list.map(item => item[key]).sort()
const listed = kind => get(`/${kind}?included_schemas=public`)

const schema = await post('/schemas', { name: 'archive', owner: process.env.PGUSER })
const role = await post('/roles', { name: `clerk_${process.pid}`, can_login: true, password: 'secret', connection_limit: 5 })
await post('/schemas', { name: 'extensions', owner: process.env.PGUSER }); await post('/extensions', { name: 'pgcrypto', schema: 'extensions' })
await query("CREATE TYPE state AS ENUM ('open', 'paid')")
const customers = await post('/tables', { name: 'customers', comment: 'Who buys' })
const orders = await post('/tables', { name: 'orders' })
const column = (table, name, type, more) => post('/columns', { table_id: table.id, name, type, ...more })
const expression = default_value => ({ default_value, default_value_format: 'expression' })
await column(customers, 'id', 'int8', { is_identity: true, is_primary_key: true })
const email = await column(customers, 'email', 'varchar', { is_unique: true, is_nullable: false, comment: 'Login' })
await column(customers, 'tags', 'text[]'); await column(customers, 'created_at', 'timestamptz', expression('now()'))
await column(orders, 'id', 'uuid', expression('gen_random_uuid()')); await column(orders, 'customer_id', 'int8')
const total = await column(orders, 'total', 'int4', { default_value: 0, check: 'total >= 0' })
const note = await column(orders, 'note', 'jsonb')
await patch(`/tables/${orders.id}`, { primary_keys: [{ name: 'id' }], rls_enabled: true })
await query(`ALTER TABLE orders ADD state state NOT NULL DEFAULT 'open', ADD FOREIGN KEY (customer_id) REFERENCES customers;
  CREATE VIEW open_orders AS SELECT id, customer_id, total FROM orders WHERE state = 'open';
  CREATE MATERIALIZED VIEW customer_count AS SELECT count(*) FROM customers`)
const lower = await post('/functions', { name: 'lower_email', language: 'plpgsql', return_type: 'trigger', definition: 'BEGIN NEW.email := lower(NEW.email); RETURN NEW; END' })
const add = await post('/functions', { name: 'add', args: ['a int', 'b int'], return_type: 'int', behavior: 'IMMUTABLE', definition: 'SELECT a + b' })
const trigger = await post('/triggers', { table: 'customers', name: 'tidy', function_name: lower.name, activation: 'BEFORE', events: ['INSERT', 'UPDATE'], orientation: 'ROW' })
const policy = await post('/policies', { table: 'orders', name: 'small', definition: 'total < 100', command: 'SELECT', roles: [role.name] })
await post('/table-privileges', [{ relation_id: orders.id, grantee: role.name, privilege_type: 'SELECT' }])
await post('/column-privileges', [{ column_id: email.id, grantee: role.name, privilege_type: 'UPDATE' }])
assert.deepEqual(await query("INSERT INTO customers (email) VALUES ('Ada@Example.com') RETURNING id, email"), [{ id: 1, email: 'ada@example.com' }])

const table = await get(`/tables/${orders.id}`)
assert.deepEqual([table.rls_enabled, names(table.primary_keys), names(table.relationships, 'target_table_name')], [true, ['id'], ['customers']])
assert.deepEqual(table.columns.find(c => c.name == 'state').enums, ['open', 'paid'])
assert.deepEqual([total.check, total.default_value, email.is_unique, email.comment], ['total >= 0', '0', true, 'Login'])
assert.deepEqual([policy.definition, policy.roles, trigger.events.sort(), add.argument_types], ['(total < 100)', [role.name], ['INSERT', 'UPDATE'], 'a integer, b integer'])
for (const [kind, expected] of Object.entries({ tables: ['customers', 'orders'], views: ['open_orders'], 'materialized-views': ['customer_count'], functions: ['add', 'lower_email'], types: ['state'], 'foreign-tables': [] }))
  assert.deepEqual(names(await listed(kind)), expected)
assert(names(await listed('indexes'), 'index_definition').includes('CREATE UNIQUE INDEX orders_pkey ON public.orders USING btree (id)'))
const granted = list => list.flatMap(item => item.privileges).filter(p => p.grantee == role.name).map(p => p.privilege_type)
assert.deepEqual(granted(await call('GET', process.env.ADMIN_API)('/table-privileges?included_schemas=public')), ['SELECT'])
assert(granted(await listed('column-privileges')).includes('UPDATE'))
assert(names(await get('/config')).includes('search_path') && names(await get('/roles')).includes(role.name))
assert.deepEqual(await get('/publications'), []); await get('/config/version')
assert.match(await get('/generators/typescript?included_schemas=public'), /referencedRelation: "customers"/)

// The second migration.
await query('DROP VIEW open_orders')
assert.equal((await patch(`/policies/${policy.id}`, { name: 'known', definition: 'customer_id IS NOT NULL' })).name, 'known')
const amount = await patch(`/columns/${total.id}`, { name: 'amount', type: 'numeric', is_nullable: false, default_value: 1, check: 'total > 0' })
assert.deepEqual([amount.name, amount.format, amount.check], ['amount', 'numeric', 'amount > 0::numeric'])
assert.equal((await patch(`/columns/${email.id}`, { is_unique: false })).is_unique, false)
await remove(`/columns/${note.id}`)
assert.equal((await patch(`/tables/${orders.id}`, { name: 'purchases', replica_identity: 'FULL' })).replica_identity, 'FULL')
assert.equal((await patch(`/triggers/${trigger.id}`, { enabled_mode: 'DISABLED' })).enabled_mode, 'DISABLED')
assert.equal((await patch(`/functions/${add.id}`, { name: 'plus', definition: 'SELECT b + a' })).name, 'plus')
assert.equal((await patch(`/roles/${role.id}`, { connection_limit: 9 })).connection_limit, 9)
await remove(`/triggers/${trigger.id}`); await remove(`/schemas/${schema.id}`)
for (const { id } of [orders, customers]) await remove(`/tables/${id}?cascade=true`)
await remove(`/roles/${role.id}`)
JS
