#!/bin/bash
# PostGraphile 5: a GraphQL API from the catalog, with relations, cursors, a computed column, mutations and a row policy.
. "$(dirname "$0")/common.bash"
from_npm postgraphile@5.3.0
sql <<'SQL'
CREATE TABLE people (id serial PRIMARY KEY, name text NOT NULL UNIQUE);
CREATE TYPE state AS ENUM ('draft', 'done');
CREATE TABLE posts (id serial PRIMARY KEY, person_id int NOT NULL REFERENCES people, title text, state state DEFAULT 'draft',
  tags text[], extra jsonb, price numeric(6, 2), at timestamptz, days daterange);
CREATE INDEX ON posts (person_id);
CREATE FUNCTION people_shout(p people) RETURNS text LANGUAGE sql STABLE AS 'SELECT upper(p.name)';
CREATE FUNCTION search_posts(word text) RETURNS SETOF posts LANGUAGE sql STABLE AS $$SELECT * FROM posts WHERE title ILIKE '%' || word || '%'$$;
DO $$BEGIN CREATE ROLE visitor; EXCEPTION WHEN duplicate_object THEN END$$;
GRANT ALL ON ALL TABLES IN SCHEMA public TO visitor;
GRANT ALL ON ALL SEQUENCES IN SCHEMA public TO visitor;
ALTER TABLE posts ENABLE ROW LEVEL SECURITY;
CREATE POLICY own ON posts USING (person_id = current_setting('jwt.claims.id')::int);
INSERT INTO people (name) VALUES ('Ada'), ('Bob');
INSERT INTO posts (person_id, title) VALUES (2, 'hidden apples');
SQL
# PostGraphile switches to the role of each request, so its own role must be a member.
admin -c "GRANT visitor TO $PGUSER"
node --input-type=module <<'JS'
import assert from 'assert'
import { postgraphile } from 'postgraphile'
import { makePgService } from 'postgraphile/adaptors/pg'
import { grafast } from 'postgraphile/grafast'
import { PostGraphileAmberPreset } from 'postgraphile/presets/amber'
const service = makePgService({ connectionString: process.env.URL, pgSettings: { role: 'visitor', 'jwt.claims.id': '1' } })
const api = postgraphile({ extends: [PostGraphileAmberPreset], pgServices: [service] })
const { schema, resolvedPreset } = await api.getSchemaResult()
async function ask(source) {
  const { data, errors } = await grafast({ schema, resolvedPreset, requestContext: {}, source })
  assert.ifError(errors?.[0])
  return JSON.parse(JSON.stringify(Object.values(data)[0]))
}
const page = await ask('{ allPeople(first: 1, orderBy: NAME_ASC) { totalCount pageInfo { hasNextPage endCursor } nodes { shout } } }')
assert.deepEqual([page.totalCount, page.pageInfo.hasNextPage, page.nodes], [2, true, [{ shout: 'ADA' }]])
assert.deepEqual(await ask(`{ allPeople(after: "${page.pageInfo.endCursor}", orderBy: NAME_ASC) { nodes { name } } }`), { nodes: [{ name: 'Bob' }] })
const post = 'personId: 1, title: "green apples", tags: ["a", "b,c"], extra: { n: 1 }, price: "1.5", at: "2024-01-01T12:00:00Z", days: { start: { value: "2024-01-01", inclusive: true } }'
assert.deepEqual(await ask(`mutation { createPost(input: { post: { ${post} } }) { post { rowId state tags extra price at days { start { value } } personByPersonId { name } } } }`),
  { post: { rowId: 2, state: 'draft', tags: ['a', 'b,c'], extra: { n: 1 }, price: '1.50', at: '2024-01-01T12:00:00.000000+00:00', days: { start: { value: '2024-01-01' } }, personByPersonId: { name: 'Ada' } } })
await ask('mutation { updatePostByRowId(input: { rowId: 2, postPatch: { state: done } }) { post { id } } }')
assert.deepEqual(await ask('{ allPeople { nodes { postsByPersonId(first: 5) { totalCount nodes { state personByPersonId { name } } } } } }'),
  { nodes: [{ postsByPersonId: { totalCount: 1, nodes: [{ state: 'done', personByPersonId: { name: 'Ada' } }] } }, { postsByPersonId: { totalCount: 0, nodes: [] } }] })
const { id } = await ask('{ personByName(name: "Ada") { id } }')
assert.deepEqual(await ask(`{ node(id: "${id}") { ... on Person { name } } }`), { name: 'Ada' })
assert.deepEqual(await ask('{ searchPosts(word: "apple") { nodes { title } } }'), { nodes: [{ title: 'green apples' }] })
assert.deepEqual(await ask('mutation { deletePostByRowId(input: { rowId: 2 }) { post { title } } }'), { post: { title: 'green apples' } })
await api.release()
JS
