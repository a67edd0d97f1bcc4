"""The kinds of statements, each with its templates. They follow what Django, Rails, Prisma, Hibernate and SQLAlchemy send.

| in a template | stands for |
|---|---|
| `{t}` | any table, with the alias `t` and one of its rows (see `Row` in `draw.py`) |
| `{c}`, `{p}`, `{cp}` | a child table, its parent, and the condition that joins them |
| `{a}`, `{o}`, `{l}`, `{e}` | accounts, orders, lines and events. `{oa}`, `{lo}` and `{ea}` join them. |
| `{h}`, `{ch}`, `{of_h}` | a parent of `{c}` with up to thousands of children, their join, and the condition for these children |
| `{m}`, `{u}` | an account that follows others, and one that many follow |
| `{limit}`, `{deep}` | one of the first pages, and a page after hundreds of rows |
| `{t.x}`, `{t[x]}` | an indexed column of any type, and the row's value in it |
| `{t.few}`, `{t.many}` | a condition of `FEW` or `MANY` |
| `«text»` | a literal or a parameter |

Every statement must have only one right answer. So an order above a limit has no ties.
"""

# Conditions that an index answers with few rows, and conditions that many rows meet. `{n}` is the table's alias.
FEW = [
    "{t.by_key}",
    "{n}.name = {t[name]}",
    "{n}.id IN ({t[id]}, {t[id+1]}, {t[id+30]})",
    "{n}.at BETWEEN {t[at]} AND {t[at+12]}",
    "{n}.v = {t[v typed]}",
]
MANY = [
    "{n}.active",
    "{n}.amount > 300",
    "{n}.status = «open»",
    "{n}.status <> 'done'",
    "{n}.w IS NOT NULL",
    "{n}.tenant = {t[tenant]}",
]

# The statements that a condition of `CONDITIONS` is put into.
USES = [
    "SELECT * FROM {t} WHERE {condition}",
    "SELECT {n}.id, {n}.name FROM {t} WHERE {condition} ORDER BY {n}.amount, {n}.id",
    "SELECT * FROM {t} WHERE {condition} ORDER BY {t.key} LIMIT 21",
    "SELECT count(*), sum({n}.amount) FROM {t} WHERE {condition}",
    "SELECT 1 AS one FROM {t} WHERE {condition} LIMIT 1",
    "SELECT {n}.id FROM {t} WHERE {condition} FOR UPDATE",
    "UPDATE {t} SET amount = amount + 1 WHERE {condition} RETURNING id, amount",
    "DELETE FROM {t} WHERE {condition} RETURNING id",
]

CONDITIONS = {
    "whole key": ["{t.by_key}", "({t.key}) = ({t.key_values})"],
    "prefix of a key": ["{l.by_prefix}"],
    "range within a key": [
        "{t.by_prefix} AND {t.last} BETWEEN {t[last]} AND {t[last+20]}",
        "{t.by_prefix} AND {t.last} > {t[last other]} AND {t.last} < {t[last+20 other]}",
    ],
    "list within a key": [
        "{t.by_prefix} AND {t.last} IN ({t[last]}, {t[last+1]})",
        "{t.by_prefix} AND {t.last} = ANY ({t[last array]})",
    ],
    "lists on two columns": ["t.tenant IN ({t[tenant]}, {t[tenant+1]}) AND t.at IN ({t[at]}, {t[at+7]})"],
    "list of rows": [
        "({t.key}) IN (({t.key_values}), ({t.next.key_values}))",
        "({c.ref}) IN (({c.ref_values}), ({c.next.ref_values}))",
    ],
    "alternatives of keys": ["({t.by_key}) OR ({t.next.by_key})", "({c.by_ref}) OR ({c.next.by_ref})"],
    "alternatives of indexes": ["{t.x} = {t[x]} OR t.name = {t[name+9]}", "({t.few}) OR ({t.next.few})"],
    "foreign key": ["{c.by_ref}", "{c.by_ref} AND c.at >= {c[at]}"],
    "equality": ["{t.x} = {t[x]}", "{t[x]} = {t.x}"],
    "equality with another type": ["{t.x} = {t[x other]}"],
    "range": ["{t.x} BETWEEN {t[x]} AND {t[x+5]}", "{t.x} > {t[x]} AND {t.x} <= {t[x+9]}"],
    "range of another type": ["{t.x} >= {t[x other]} AND {t.x} < {t[x+5 other]}"],
    "negated range": ["NOT ({t.x} < {t[x]} OR {t.x} > {t[x+5]})"],
    "computed range": [
        "t.tenant = {t[tenant]} AND t.at >= {t[at typed]} AND t.at < {t[at typed]} + interval '2 days'",
        "t.at > now() + interval '9000 years' AND {t.many}",
    ],
    "list": ["{t.x} IN ({t[x]}, {t[x+2]}, {t[x+70]})", "{t.x} IN ({t[x other]}, {t[x+3 other]}, NULL)"],
    "array of values": [
        "t.id = ANY ({t[id array]})",
        "t.name = ANY (string_to_array(«{t[name bare]},{t[name+4 bare]}», ','))",
        "t.id IN (SELECT unnest({t[id array]}))",
    ],
    "null": ["t.w IS NULL AND {t.many}", "t.w = {t[w]} OR t.w IS NULL"],
    "rare value": ["t.status = 'new' AND {t.many}", "t.status = 'new' AND t.at <= {t[at]}"],
    "optional filter": [
        "({t[x typed]} IS NULL OR {t.x} = {t[x]}) AND (NULL::text IS NULL OR t.name = NULL)",
        "1 = 1 AND ({t.x} = {t[x]}) = true",
    ],
    "prefix of text": [
        "t.name LIKE «{t.stem}%»",
        "t.name::text LIKE «{t.stem}_»",
        "t.name LIKE «{t.stem}» || '%' ESCAPE '/'",
        "t.name ^@ «{t.stem}»",
        "t.name ~ «^{t.stem}»",
    ],
    "expression index": [
        "upper(a.name::text) = upper({a[name]})",
        "a.attrs ->> 'ref' IN ({a[name]}, {a[name+1]})",
        "upper(a.name) LIKE upper(«{a.stem}%»)",
    ],
    "containment": ["a.tags @> {a[tags]}", "a.tags && ARRAY[«{a[name bare]}», 'none']", "a.attrs @> {a[attrs]}"],
    "stable function": ["t.name = same({t[name]})", "t.name = coalesce(current_setting('app.name', true), {t[name]})"],
    "value of a subquery": [
        "{t.x} = (SELECT {t.x} FROM {t} WHERE {t.by_key})",
        "t.at > (SELECT max(at) - interval '1 day' FROM {t.table})",
    ],
    "keys of a subquery": [
        "({c.ref}) IN (SELECT {p.key} FROM {p} WHERE {p.few})",
        "({p.key}) IN (SELECT {c.ref} FROM {c} WHERE {c.few})",
        "t.id = ANY (ARRAY(SELECT t.id FROM {t} WHERE {t.few}))",
    ],
}

STATEMENTS = {
    "first page": ["SELECT * FROM {t} ORDER BY {t.order} {limit}"],
    "filtered page": ["SELECT * FROM {t} WHERE {t.many} ORDER BY {t.order} {limit}"],
    "page within a prefix": [
        "SELECT * FROM {t} WHERE {t.by_prefix} ORDER BY {t.last} {dir} {limit}",
        "SELECT * FROM {t} WHERE t.tenant = {t[tenant]} ORDER BY t.at {dir} {limit}",
    ],
    "page of children": ["SELECT * FROM {c} WHERE {c.by_ref} ORDER BY {c.order} {limit}"],
    "next page": [
        "SELECT * FROM {t} WHERE t.id > {t[id]} ORDER BY t.id {limit}",
        "SELECT * FROM {t} WHERE t.at < {t[at]} AND {t.many} ORDER BY t.at DESC {limit}",
    ],
    "next batch": [
        "SELECT t.id FROM {t} WHERE t.id > {t[id]} ORDER BY t.id LIMIT 1000",
        "SELECT t.id FROM {t} ORDER BY {t.order} LIMIT 20 OFFSET 1200",
    ],
    "next page by a row": [
        "SELECT * FROM {t} WHERE ({t.key}) > ({t.key_values}) ORDER BY {t.key} {limit}",
        "SELECT * FROM {t} WHERE t.tenant = {t[tenant]} AND (t.at, t.id) < ({t[at]}, {t[id]}) ORDER BY t.at DESC, t.id DESC {limit}",
    ],
    "next page by alternatives": [
        "SELECT * FROM {t} WHERE t.at >= {t[at]} AND (t.at > {t[at]} OR t.id > {t[id]}) ORDER BY t.at, t.id {limit}"
    ],
    "next page by a subquery": [
        "SELECT * FROM {t} WHERE t.at >= (SELECT t.at FROM {t} WHERE {t.by_key}) ORDER BY t.at {limit}"
    ],
    "order longer than an index": [
        "SELECT * FROM {t} ORDER BY {t.x} {dir}, t.id {limit}",
        "SELECT * FROM {t} WHERE {t.many} ORDER BY t.at DESC, t.amount {limit}",
    ],
    "order by an expression": [
        "SELECT a.id FROM {a} ORDER BY upper(a.name) {dir} {limit}",
        "SELECT a.id FROM {a} ORDER BY a.attrs ->> 'ref' {limit}",
    ],
    "page with ties": ["SELECT count(*) FROM (SELECT 1 FROM {t} ORDER BY {t.x} FETCH FIRST 5 ROWS WITH TIES) s"],
    "least and greatest": [
        "SELECT min(t.at), max(t.at) FROM {t}",
        "SELECT max(t.at) FROM {t} WHERE t.tenant = {t[tenant]}",
        "SELECT coalesce(min(t.name), '') FROM {t} WHERE t.name > {t[name]}",
    ],
    "any row": [
        "SELECT 1 AS one FROM {t} WHERE {t.many} LIMIT 1",
        "SELECT EXISTS (SELECT 1 FROM {t} WHERE {t.many})",
        "SELECT count(*) FROM (SELECT 1 FROM {t} WHERE {t.many} LIMIT 100) s",
    ],
    "any row of a range": [
        "SELECT 1 FROM {t} WHERE t.name > {t[name]} LIMIT 1",
        "SELECT EXISTS (SELECT 1 FROM {t} WHERE t.at < {t[at]})",
    ],
    "no rows": [
        "SELECT * FROM {t} WHERE 1 = 0",
        "SELECT * FROM {c} JOIN {p} ON {cp} LIMIT 0",
        "SELECT * FROM {t} WHERE t.id IN (NULL) AND 1 != 1",
    ],
    "distinct page": [
        "SELECT DISTINCT {t.x} FROM {t} ORDER BY 1 {limit}",
        "SELECT DISTINCT t.id, t.name, t.amount FROM {t} WHERE {t.many} ORDER BY t.id {limit}",
    ],
    "page of DISTINCT ON": ["SELECT DISTINCT ON ({c.ref}) c.id FROM {c} ORDER BY {c.ref}, c.at DESC {limit}"],
    "page of groups": [
        "SELECT {c.ref}, count(*), sum(c.amount) FROM {c} GROUP BY {c.ref} ORDER BY {c.ref} {limit}",
        "SELECT t.v, count(*) FROM {t} GROUP BY t.v HAVING count(*) > 1 ORDER BY t.v {limit}",
    ],
    "page by row number": [
        "SELECT * FROM (SELECT t.id, row_number() OVER (ORDER BY {t.order}) AS n FROM {t}) s WHERE n <= 10"
    ],
    "page with a window": ["SELECT t.id, sum(t.amount) OVER (ORDER BY t.at) FROM {t} ORDER BY t.at {limit}"],
    "window over few rows": [
        "SELECT t.id, count(*) OVER (), lag(t.amount) OVER (ORDER BY t.at) FROM {t} WHERE {t.few}"
    ],
    "page of a union": [
        "SELECT name FROM names ORDER BY name {dir} {limit}",
        "(SELECT c.name FROM {c} ORDER BY {c.order} LIMIT 5) UNION ALL (SELECT p.name FROM {p} ORDER BY {p.order} LIMIT 5)",
    ],
    "set operation": [
        "SELECT t.id FROM {t} WHERE {t.few} UNION SELECT t.id FROM {t} WHERE {t.next.few}",
        "SELECT t.id FROM {t} WHERE {t.few} EXCEPT SELECT t.id FROM {t} WHERE {t.by_key}",
        "SELECT * FROM names WHERE name = {t[name]}",
    ],
    "page of partitions": [
        "SELECT * FROM {e} ORDER BY {e.order} {limit}",
        "SELECT * FROM {e} WHERE e.at < {e[at]} ORDER BY e.at DESC {limit}",
    ],
    "join with the parent": ["SELECT c.*, p.name FROM {c} {join} {p} ON {cp} WHERE {c.few}"],
    "join with children": [
        "SELECT p.name, c.* FROM {p} {join} {c} ON {cp} WHERE {p.few}",
        "SELECT c.id FROM {c}, {p} WHERE {cp} AND {p.few} AND {c.many} ORDER BY {c.order} {limit}",
    ],
    "join of three": [
        "SELECT a.name, o.id, l.amount FROM {a} {join} {o} ON {oa} {join} {l} ON {lo} WHERE {a.few}",
        "SELECT a.name, l.id FROM {a} JOIN {o} ON {oa} JOIN {l} ON {lo} WHERE {l.few} AND {a.many}",
    ],
    "join of four": [
        "SELECT a.name, l.id, e.id FROM {o} JOIN {a} ON {oa} LEFT JOIN {l} ON {lo} {join} {e} ON {ea} WHERE {o.few}"
    ],
    "nested join": ["SELECT a.id, l.id FROM {a} LEFT JOIN ({o} JOIN {l} ON {lo}) ON {oa} WHERE {a.few}"],
    "page with parents": [
        "SELECT c.id, p.name FROM {c} {join} {p} ON {cp} ORDER BY {c.order} {limit}",
        "SELECT l.id, a.name FROM {l} JOIN {o} ON {lo} {join} {a} ON {oa} WHERE {l.many} ORDER BY {l.order} {limit}",
    ],
    "page filtered by parents": ["SELECT c.* FROM {c} JOIN {p} ON {cp} WHERE {p.many} ORDER BY {c.order} {limit}"],
    "page ordered by parents": ["SELECT c.id FROM {c} JOIN {p} ON {cp} ORDER BY {p.order}, c.id {limit}"],
    "page with children": [
        "SELECT p.id, c.id FROM (SELECT * FROM {p} WHERE {p.many} ORDER BY {p.order} {limit}) p LEFT JOIN {c} ON {cp}"
    ],
    "distinct page of a join": [
        "SELECT DISTINCT p.id, p.at FROM {p} {join} {c} ON {cp} WHERE c.active ORDER BY p.at {dir} {limit}"
    ],
    "page with counts": [
        "SELECT p.id, count(c.id) FROM {p} LEFT JOIN {c} ON {cp} GROUP BY {p.key} ORDER BY {p.key} {limit}"
    ],
    "groups of a join": [
        "SELECT p.name, count(DISTINCT c.id), max(c.at) FROM {p} {join} {c} ON {cp} WHERE {p.few} GROUP BY {p.key}"
    ],
    "any row of a join": [
        "SELECT 1 FROM {c} JOIN {p} ON {cp} WHERE p.active LIMIT 1",
        "SELECT count(*) FROM (SELECT 1 FROM {c} {join} {p} ON {cp} LIMIT 10) s",
    ],
    "semi join": [
        "SELECT p.id FROM {p} WHERE {p.few} AND EXISTS (SELECT 1 FROM {c} WHERE {cp} AND {c.many})",
        "SELECT p.id FROM {p} WHERE {p.few} AND ({p.key}) IN (SELECT {c.ref} FROM {c} WHERE {c.many})",
    ],
    "semi join from few rows": [
        "SELECT p.id FROM {p} WHERE EXISTS (SELECT 1 FROM {c} WHERE {cp} AND {c.few})",
        "SELECT l.id FROM {l} WHERE EXISTS (SELECT 1 FROM {o} JOIN {a} ON {oa} WHERE {lo} AND {a.few})",
    ],
    "anti join": [
        "SELECT p.id FROM {p} WHERE {p.few} AND NOT EXISTS (SELECT 1 FROM {c} WHERE {cp})",
        "SELECT p.id FROM {p} LEFT JOIN {c} ON {cp} WHERE c.id IS NULL AND {p.few}",
    ],
    "page with EXISTS": [
        "SELECT p.id FROM {p} WHERE EXISTS (SELECT 1 FROM {c} WHERE {cp}) ORDER BY {p.order} {limit}",
        "SELECT p.id FROM {p} WHERE NOT EXISTS (SELECT 1 FROM {c} WHERE {cp}) ORDER BY {p.order} {limit}",
    ],
    "EXISTS in an expression": [
        "SELECT p.id FROM {p} WHERE {p.few} AND (p.amount < 100 OR EXISTS (SELECT 1 FROM {c} WHERE {cp}))",
        "SELECT p.id, EXISTS (SELECT 1 FROM {c} WHERE {cp} LIMIT 1) FROM {p} ORDER BY {p.order} {limit}",
    ],
    "aggregate for each row": [
        "SELECT p.id, (SELECT count(*) FROM {c} WHERE {cp}) FROM {p} WHERE {p.few}",
        "SELECT p.id, (SELECT sum(c.amount) FROM {c} WHERE {cp} GROUP BY {c.ref}) FROM {p} ORDER BY {p.order} {limit}",
    ],
    "latest for each row": [
        "SELECT p.id, (SELECT c.id FROM {c} WHERE {cp} ORDER BY c.at DESC LIMIT 1) FROM {p} WHERE {p.few}",
        "SELECT p.id, s.id FROM {p} {join} LATERAL (SELECT c.id FROM {c} WHERE {cp} ORDER BY c.at {dir} LIMIT 2) s ON true WHERE {p.few}",
    ],
    "neighbour of each row": [
        "SELECT t.id, (SELECT s.id FROM {t.table} s WHERE s.at > t.at ORDER BY s.at LIMIT 1) FROM {t} WHERE {t.few}"
    ],
    "nested JSON": [
        "SELECT p.id, s.list FROM {p} LEFT JOIN LATERAL (SELECT coalesce(jsonb_agg(jsonb_build_object('id', c.id) ORDER BY c.at), '[]') AS list FROM {c} WHERE {cp}) s ON true ORDER BY {p.order} {limit}",
        "SELECT (SELECT jsonb_agg(jsonb_build_array(o.id, ARRAY(SELECT l.name FROM {l} WHERE {lo} ORDER BY l.at)) ORDER BY o.at) FROM {o} WHERE {oa}) FROM {a} WHERE {a.few}",
    ],
    "join on a range": [
        "SELECT t.id, s.id FROM {t} JOIN {t.table} s ON s.at BETWEEN t.at AND t.at + interval '1 day' WHERE {t.by_key}"
    ],
    "join on alternatives": ["SELECT s.id FROM {a} JOIN accounts s ON s.id = a.boss OR s.boss = a.id WHERE {a.by_key}"],
    "join on an expression": [
        "SELECT a.id FROM {t} JOIN {a} ON upper(a.name) = upper(t.name) WHERE {t.few}",
        "SELECT t.id FROM {a} JOIN {t} ON t.name = a.attrs ->> 'ref' WHERE {a.few}",
    ],
    "join on containment": [
        "SELECT s.id FROM {a} JOIN accounts s ON s.tags @> a.tags WHERE {a.by_key}",
        "SELECT t.id FROM {a} JOIN {t} ON t.name = ANY (a.tags) WHERE {a.by_key}",
    ],
    "self join": [
        "SELECT t.id, s.id FROM {t} {join} {t.table} s ON s.{t.chosen} = {t.x} AND s.id <> t.id WHERE {t.few}"
    ],
    "join with values": [
        "SELECT t.name FROM (VALUES ({t.key_typed}), ({t.next.key_typed})) s ({t.key_names}) {join} {t} USING ({t.key_names})",
        "SELECT t.name FROM unnest({t[id array]}) WITH ORDINALITY s (id, n) JOIN {t} ON t.id = s.id ORDER BY s.n",
    ],
    "view": ["SELECT * FROM {t.table}_active t WHERE {t.few}", "SELECT * FROM {c.table}_joined c WHERE {c.few}"],
    "page of a view": [
        "SELECT * FROM {t.table}_active t ORDER BY {t.order} {limit}",
        "SELECT * FROM {c.table}_joined c ORDER BY {c.order} {limit}",
    ],
    "view with groups": [
        "SELECT * FROM {c.table}_totals c WHERE {c.by_ref}",
        "SELECT c.total FROM {p} {join} {c.table}_totals c ON {cp} WHERE {p.by_key}",
    ],
    "view with a window": [
        "SELECT * FROM {c.table}_ranked c WHERE {c.by_ref} AND place <= 2",
        "SELECT c.id, c.place FROM {p} JOIN {c.table}_ranked c ON {cp} WHERE {p.by_key}",
    ],
    "table function": ["SELECT c.id FROM {p}, {c.table}_of({p.key}) c WHERE {p.few}"],
    "WITH": [
        "WITH mine AS (SELECT * FROM {p} WHERE {p.few}) SELECT (SELECT count(*) FROM mine), (SELECT sum(c.amount) FROM {c} JOIN mine p ON {cp})",
        "WITH live AS (SELECT * FROM {t} WHERE t.active) SELECT * FROM live t WHERE {t.few}",
    ],
    "recursion": [
        "WITH RECURSIVE s AS (SELECT a.id, a.boss FROM {a} WHERE {a.by_key} UNION ALL SELECT a.id, a.boss FROM {a} JOIN s ON a.id = s.boss) SELECT id FROM s",
        "WITH RECURSIVE s AS (SELECT a.id FROM {a} WHERE a.id = {a[boss]} UNION SELECT a.id FROM {a} JOIN s ON a.boss = s.id) SELECT count(*) FROM s",
    ],
    "skip scan by recursion": [
        "WITH RECURSIVE s AS ((SELECT t.tenant FROM {t} ORDER BY 1 LIMIT 1) UNION ALL SELECT (SELECT t.tenant FROM {t} WHERE t.tenant > s.tenant ORDER BY 1 LIMIT 1) FROM s WHERE s.tenant IS NOT NULL) SELECT * FROM s"
    ],
    # These read hundreds or thousands of rows.
    "page of a popular parent": [
        "SELECT * FROM {c} WHERE {of_h} ORDER BY c.at {dir} {limit}",
        "SELECT h.name, c.id FROM {h} JOIN {c} ON {ch} WHERE {h.by_key} AND c.active ORDER BY c.at DESC {limit}",
    ],
    "groups of a popular parent": [
        "SELECT c.status, count(*), sum(c.amount) FROM {c} WHERE {of_h} GROUP BY c.status",
        "SELECT h.name, count(DISTINCT c.amount), max(c.at) FROM {h} {join} {c} ON {ch} WHERE {h.by_key} GROUP BY h.name",
    ],
    "deep page": [
        "SELECT * FROM {t} ORDER BY {t.order} {deep}",
        "SELECT * FROM {t} WHERE {t.many} ORDER BY {t.order} {deep}",
        "SELECT * FROM {c} WHERE {of_h} ORDER BY c.at {dir} {deep}",
    ],
    "deep page of a join": [
        "SELECT c.id, p.name FROM {c} {join} {p} ON {cp} ORDER BY {c.order} {deep}",
        "SELECT a.name FROM follows f JOIN {a} ON a.id = f.follower WHERE f.followed = {u[id]} ORDER BY f.follower {deep}",
    ],
    "join of a long range": [
        "SELECT p.status, count(*), sum(c.amount) FROM {c} JOIN {p} ON {cp} WHERE c.at BETWEEN {c[at]} AND {c[at+900]} GROUP BY 1",
        "SELECT p.id, count(c.id) FROM {p} {join} {c} ON {cp} WHERE p.at BETWEEN {p[at]} AND {p[at+400]} GROUP BY p.id",
    ],
    "feed": [
        "SELECT o.id, a.name FROM follows f JOIN {a} ON a.id = f.followed JOIN {o} ON {oa} WHERE f.follower = {m[id]} ORDER BY o.at DESC {limit}",
        "SELECT e.id FROM {e} JOIN {a} ON {ea} WHERE a.id IN (SELECT followed FROM follows WHERE follower = {m[id]}) AND e.active ORDER BY e.at DESC {limit}",
        "SELECT s.id FROM follows f JOIN {a} ON a.id = f.followed, LATERAL (SELECT o.id, o.at FROM {o} WHERE {oa} ORDER BY o.at DESC LIMIT 3) s WHERE f.follower = {m[id]} ORDER BY s.at DESC {limit}",
    ],
    "friends of friends": [
        "SELECT count(DISTINCT g.followed) FROM follows f JOIN follows g ON g.follower = f.followed WHERE f.follower = {m[id]}",
        "SELECT g.followed, count(*) FROM follows f JOIN follows g ON g.follower = f.followed WHERE f.follower = {m[id]} GROUP BY 1 ORDER BY 2 DESC, 1 {limit}",
    ],
    "common friends": [
        "SELECT f.followed FROM follows f JOIN follows g USING (followed) WHERE f.follower = {m[id]} AND g.follower = {u[id]}",
        "SELECT f.follower FROM follows f JOIN follows g ON (g.follower, g.followed) = (f.followed, f.follower) WHERE f.followed = {u[id]}",
    ],
    "counts over neighbours": [
        "SELECT f.followed, (SELECT count(*) FROM follows g WHERE g.followed = f.followed) FROM follows f WHERE f.follower = {m[id]}",
        "SELECT a.status, count(*) FROM follows f JOIN {a} ON a.id = f.follower WHERE f.followed = {u[id]} GROUP BY 1",
    ],
    "anti join of many rows": [
        "SELECT g.followed, count(*) FROM follows f JOIN follows g ON g.follower = f.followed WHERE f.follower = {m[id]} AND NOT EXISTS (SELECT 1 FROM follows k WHERE k.follower = {m[id]} AND k.followed = g.followed) GROUP BY 1 ORDER BY 2 DESC, 1 {limit}",
        "SELECT f.follower FROM follows f WHERE f.followed = {u[id]} AND NOT EXISTS (SELECT 1 FROM follows g WHERE g.follower = {u[id]} AND g.followed = f.follower)",
        "SELECT count(*) FROM {p} WHERE p.at BETWEEN {p[at]} AND {p[at+600]} AND NOT EXISTS (SELECT 1 FROM {c} WHERE {cp})",
    ],
    "join with a union": [
        "SELECT a.name FROM (SELECT followed AS id FROM follows WHERE follower = {u[id]} UNION SELECT follower FROM follows WHERE followed = {u[id]}) s JOIN {a} ON a.id = s.id ORDER BY a.name {limit}",
        "SELECT count(*) FROM follows f JOIN (SELECT followed FROM follows WHERE follower = {m[id]} UNION SELECT followed FROM follows WHERE follower = {u[id]}) s ON s.followed = f.follower WHERE f.followed = {u[id]}",
    ],
    "set operation of many rows": [
        "SELECT follower FROM follows WHERE followed = {u[id]} INTERSECT SELECT follower FROM follows WHERE followed = {m[id]}",
        "SELECT follower FROM follows WHERE followed = {u[id]} EXCEPT SELECT followed FROM follows WHERE follower = {u[id]} ORDER BY 1 {limit}",
        "SELECT c.id FROM {c} WHERE {of_h} UNION SELECT c.id FROM {c} WHERE c.at BETWEEN {c[at]} AND {c[at+500]} ORDER BY 1 {limit}",
    ],
    "insert": ["INSERT INTO {t.table} VALUES ({t.new.whole}), ({t.next.new.whole}) RETURNING id"],
    "insert if absent": [
        "INSERT INTO {c.table} SELECT {c.new.whole} WHERE NOT EXISTS (SELECT 1 FROM {c} WHERE {c.by_ref} AND c.amount > 800)",
        "INSERT INTO {t.table} SELECT * FROM {t} WHERE {t.few} ON CONFLICT DO NOTHING",
    ],
    "upsert": [
        "INSERT INTO {t.table} AS t VALUES ({t.whole}), ({t.new.whole}) ON CONFLICT ({t.key_names}) DO UPDATE SET amount = t.amount + excluded.amount RETURNING amount"
    ],
    "update from values": [
        "UPDATE {t} SET amount = s.amount FROM (VALUES ({t.key_typed}, 5), ({t.next.key_typed}, 6)) s ({t.key_names}, amount) WHERE {t.same_key} RETURNING t.id, t.amount",
        "UPDATE {t} SET amount = CASE WHEN t.id = {t[id]} THEN 1 ELSE 2 END WHERE t.id IN ({t[id]}, {t[id+1]}) RETURNING t.id, t.amount",
    ],
    "write with a join": [
        "UPDATE {c} SET amount = p.amount FROM {p} WHERE {cp} AND {p.few} RETURNING c.id, c.amount",
        "DELETE FROM {c} USING {p} WHERE {cp} AND {p.few} RETURNING c.id",
    ],
    "write with a subquery": [
        "UPDATE {p} SET amount = (SELECT count(*) FROM {c} WHERE {cp}) WHERE {p.few} RETURNING p.id, p.amount",
        "DELETE FROM {p} WHERE {p.few} AND NOT EXISTS (SELECT 1 FROM {c} WHERE {cp}) RETURNING p.id",
    ],
    "write of a batch": [
        "DELETE FROM {t} WHERE ({t.key}) IN (SELECT {t.key} FROM {t} ORDER BY {t.order} LIMIT 10) RETURNING t.id",
        "UPDATE {t} SET active = false WHERE t.id IN (SELECT t.id FROM {t} WHERE {t.many} ORDER BY {t.order} LIMIT 10) RETURNING t.id",
    ],
    "write through a view": ["UPDATE {t.table}_active t SET amount = 0 WHERE {t.few} RETURNING t.id"],
    "write in WITH": [
        "WITH p AS (UPDATE {p} SET amount = 0 WHERE {p.few} RETURNING *) SELECT c.id FROM p JOIN {c} ON {cp}"
    ],
    "cascade": ["DELETE FROM {p} WHERE {p.by_key}", "UPDATE {p} SET id = {p.new[id]} WHERE {p.by_key}"],
    # NodeDB refuses MERGE on a partitioned table.
    "MERGE": [
        "MERGE INTO {l} USING (SELECT * FROM {o} WHERE {o.few}) o ON {lo} WHEN MATCHED AND l.active THEN UPDATE SET amount = o.amount WHEN MATCHED THEN DELETE",
        "MERGE INTO {o} USING (VALUES ({o.key_typed})) s ({o.key_names}) ON {o.same_key} WHEN MATCHED THEN UPDATE SET amount = 0 WHEN NOT MATCHED THEN INSERT VALUES ({o.new.whole})",
    ],
    "lock of a page": [
        "SELECT t.id FROM {t} WHERE {t.many} ORDER BY {t.order} LIMIT 5 FOR UPDATE SKIP LOCKED",
        "SELECT t.id FROM {t} WHERE {t.by_prefix} ORDER BY {t.last} LIMIT 1 FOR UPDATE",
    ],
    "lock with a join": ["SELECT c.id, p.name FROM {c} JOIN {p} ON {cp} WHERE {c.few} FOR UPDATE OF c"],
    "job queue": [
        "UPDATE {t} SET status = 'done' WHERE t.id = (SELECT t.id FROM {t} WHERE t.status = 'open' ORDER BY t.at LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING t.id",
        "WITH s AS (SELECT {t.key} FROM {t} WHERE t.status = 'new' ORDER BY t.at LIMIT 3 FOR UPDATE SKIP LOCKED) UPDATE {t} SET status = 'open' FROM s WHERE {t.same_key} RETURNING t.id",
    ],
}
