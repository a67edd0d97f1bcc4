"""The recursive forms of SQL, of PL/pgSQL and of the languages inside of values, for `fuzz_depth`.

A form is a text around a hole. `<e>` is a hole for an expression, `<q>` for a query, and so on.
"""

import re

SETUP = """
CREATE TABLE t (id int PRIMARY KEY, n int, body text, doc jsonb, list int[]);
INSERT INTO t VALUES (1, 1, 'green tea', '{"a": 1}', '{1}');
CREATE INDEX ON t USING fulltext (body);
CREATE INDEX ON t USING gin (doc);
CREATE TABLE links (a int, b int, PRIMARY KEY (a, b));
CREATE PROPERTY GRAPH g VERTEX TABLES (t)
    EDGE TABLES (links SOURCE KEY (a) REFERENCES t (id) DESTINATION KEY (b) REFERENCES t (id));
CREATE FUNCTION same(x int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT x'
"""

# For each kind: the smallest text of that kind, and then its forms.
GRAMMAR = {
    "e": """n; (<e>); <e> + 1; 1 + <e>; - <e>; + <e>; ~ <e>; @ <e>; <e> ^ 1; <e>::int; <e> OPERATOR(pg_catalog.+) 1;
        OPERATOR(-) <e>; abs(<e>); same(<e>); same(x => <e>); cast(<e> AS int); coalesce(<e>, 1); nullif(1, <e>);
        greatest(1, <e>); CASE <e> WHEN 1 THEN 1 END; CASE WHEN <b> THEN 1 END; CASE WHEN true THEN <e> END;
        CASE WHEN false THEN 1 ELSE <e> END; (<b>)::int; (<q>); (ARRAY[<e>])[1]; list[<e>]; (list[1:<e>])[1];
        (ARRAY(<q>))[1]; (ROW(<e>)).f1; <e>[1]; (<e>).a; <e>.a; length(<s>); position(<s> IN 'a');
        extract(day FROM to_timestamp(<e>)); sum(<e>); sum(1) FILTER (WHERE <b>); sum(1) OVER (ORDER BY <e>);
        sum(1) OVER (ROWS <e> PRECEDING); min(1 ORDER BY <e>); mode() WITHIN GROUP (ORDER BY <e>); NULL::<y>;
        <e> AT TIME ZONE 'UTC'; now() AT TIME ZONE <e>; INTERVAL <e>; num_nulls(VARIADIC ARRAY[<e>]); ARRAY[<a>];
        floor(<e>); convert(<e>, 1); grouping(<e>); (1, <e>); PRIOR <e>; <e> !""",
    "a": "1; [<a>]; ARRAY[<a>]; <e>",
    "b": """true; NOT <b>; (<b>); <b> AND true; <b> OR n = 2; n = 2 OR <b>; <b> IS TRUE; <b> IS NOT NULL; <b> ISNULL;
        <b> NOTNULL; <b> IS DISTINCT FROM true; true IS DISTINCT FROM <b>; <b> IN (true); true IN (<b>);
        <b> NOT IN (false); <b> BETWEEN false AND true; true BETWEEN <b> AND true; true BETWEEN false AND <b>;
        <b> = true; <b> = ANY (ARRAY[true]); <e> = 1; EXISTS (<q>); n IN (<q>); n > ALL (<q>); (n, <e>) < (1, 1);
        <s> LIKE 'a'; 'a' LIKE <s>; 'a' LIKE 'a' ESCAPE <s>; <s> SIMILAR TO 'a'; <s> ~ 'a'; <b> IS UNKNOWN;
        <s> IS NORMALIZED; <b> OVERLAPS (1, 2); <b> MEMBER OF (1); <b> XOR true; <b> REGEXP 'a'""",
    "s": """body; <s> || 'a'; 'a' || <s>; <s> COLLATE "C"; lower(<s>); trim(BOTH 'a' FROM <s>);
        substring(<s> FROM 1 FOR 2); overlay('a' PLACING <s> FROM 1); (<e>)::text; (<j>)::text; format('%s', <s>)""",
    "j": "doc; <j> -> 'a'; <j> #> '{a}'; <j> || '{}'; <j> - 'a'; (<j>)['a']; jsonb_build_array(<j>); to_jsonb(<e>)",
    "y": "int; <y>[]; <y>[1]; <y> ARRAY; ARRAY<<y>>; STRUCT<a <y>>; TABLE(a <y>); Nullable(<y>); SETOF <y>; a.<y>",
    "q": """SELECT n FROM t; (<q>); <q> UNION ALL SELECT 1; <q> EXCEPT VALUES (1); <q> INTERSECT SELECT 1;
        SELECT 1 UNION <q>; SELECT 1 UNION (<q>); (<q>) ORDER BY 1 LIMIT 1; SELECT <e> AS n FROM t; VALUES (<e>);
        SELECT 1 AS n FROM <f>; SELECT n FROM t WHERE <b>; SELECT 1 AS n FROM t GROUP BY <g>;
        SELECT 1 AS n FROM t HAVING <b>; SELECT n FROM t ORDER BY <e>; SELECT n FROM t LIMIT <e>;
        SELECT DISTINCT ON (<e>) n FROM t; SELECT n FROM t WINDOW w AS (PARTITION BY <e>); WITH w AS (<q>) TABLE w;
        WITH w AS (SELECT 1) <q>; WITH RECURSIVE w AS ((<q>) UNION SELECT 1 FROM w) TABLE w;
        WITH w AS (<w> RETURNING n) TABLE w; <q> FOR UPDATE; <q> |> WHERE true""",
    "f": """t; (<f>); (<q>) x#; LATERAL (<q>) x#; <f> JOIN t x# ON true; <f> CROSS JOIN t x#; t x# JOIN <f> ON true;
        <f> NATURAL JOIN t x#; <f> FULL JOIN t x# USING (id); <f>, t x#; t JOIN links ON <b>; unnest(ARRAY[<e>]);
        ROWS FROM (abs(<e>)); t TABLESAMPLE bernoulli (<e>); t FOR SYSTEM_TIME AS OF <e>; <f> PIVOT (a(1) FOR b IN (1));
        GRAPH_TABLE (g MATCH <p> COLUMNS (1 AS n)); GRAPH_TABLE (g MATCH (a) COLUMNS (<e> AS n))""",
    "p": "(a); <p>-[]->(); (<p>); (<p>){1,2}; <p>, (x#); (a WHERE <b>); (a IS <l>); <p> | (a)",
    "l": "t; <l> | t; <l> & t; !<l>; (<l>)",
    "g": "n; (<g>); ROLLUP (<g>); CUBE (<g>); GROUPING SETS (<g>); <g>, (); <e>",
    "w": """DELETE FROM t WHERE false; INSERT INTO t (id) <q>; UPDATE t SET n = <e>; DELETE FROM t WHERE <b>;
        UPDATE t SET (n) = (<q>); INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET n = <e>;
        MERGE INTO links USING <f> ON true WHEN MATCHED THEN DO NOTHING; WITH w AS (SELECT 1) <w>""",
    "x": """SELECT 1; <q>; <w>; EXPLAIN <x>; EXPLAIN (VERBOSE) <q>; EXPLAIN ANALYZE <x>; PREPARE p# AS <x>; (<x>);
        DECLARE c# CURSOR FOR <q>; COPY (<q>) TO '/dev/null'; CREATE TABLE u# AS <q>; CREATE SCHEMA s# <x>;
        CREATE VIEW v AS <q>¶ SELECT pg_get_viewdef('v')¶ TABLE v; CREATE INDEX i ON t ((<e>))¶ TABLE pg_indexes;
        ALTER TABLE t ADD CHECK (<b>)¶ SELECT pg_get_constraintdef(oid) FROM pg_constraint;
        ALTER TABLE t ADD m int GENERATED ALWAYS AS (<e>) STORED; CREATE TABLE u (a <y>); CALL p(<e>);
        CREATE POLICY p ON t USING (<b>)¶ TABLE pg_policies; CREATE INDEX ON t (n) WHERE <b>;
        CREATE FUNCTION f(n int) RETURNS int RETURN <e>¶ SELECT f(1); CREATE RULE r AS ON INSERT TO t DO <x>;
        CREATE PROCEDURE p#() BEGIN ATOMIC <x>¶ END; CREATE SCHEDULE s# CRON '0 0 1 1 *' AS <x>; DO $x#$ BEGIN <k> END $x#$""",
    "k": """NULL¶; BEGIN <k> END¶; DECLARE a int¶ BEGIN <k> END¶; IF true THEN <k> END IF¶; <<l#>> BEGIN <k> END¶;
        IF false THEN NULL¶ ELSE <k> END IF¶; LOOP <k> EXIT¶ END LOOP¶; FOR i IN 1..1 LOOP <k> END LOOP¶;
        WHILE false LOOP <k> END LOOP¶; CASE WHEN true THEN <k> END CASE¶; PERFORM <e> FROM t¶; <x>¶;
        BEGIN RAISE 'a'¶ EXCEPTION WHEN OTHERS THEN <k> END¶; FOREACH i IN ARRAY '{1}' LOOP <k> END LOOP¶;
        IF false THEN NULL¶ <i> END IF¶; FOR r IN <q> LOOP END LOOP¶; EXECUTE $y#$<x>$y#$¶""",
    "i": "ELSE NULL¶; ELSIF false THEN NULL¶ <i>; ELSE <k>",
}


def parsed(text):
    """The smallest text of a kind, and its forms as (before, kind of the hole, after). `¶` stands for a semicolon."""
    leaf, *forms = (" ".join(form.split()).replace("¶", ";") for form in text.split(";"))
    return leaf, [re.fullmatch(r"(.*?)<(\w)>(.*)", form).groups() for form in forms]


KINDS = {kind: parsed(text) for kind, text in GRAMMAR.items()}

# Words that are keywords in some places and names in others, and brackets, which could make the parser and the bound disagree.
WORDS = """case when then else end interval array operator(+) not at zone is in any all as on using over filter within
    select from with values table union minus lateral row exists variadic collate escape a.case 1::end . , ; ( ) [ ] { }
    :: : => * $1 'a' "a" /**/ --\n""".split(" ")
WORDS = [word for word in WORDS if word.strip()]

# The languages inside of values: statements with a `%s` for the text, the smallest text, and pairs that go around it.
JSON = [("[", "]"), ('{"a":', "}"), ('[1,{"a":', "},2]")]
SHAPES = [("GEOMETRYCOLLECTION(", ")"), ("GEOMETRYCOLLECTION(POINT(1 1),", ")"), ("MULTIPOINT(", ")"), ("(", ")")]
PATTERNS = [
    ("(", ")"),
    ("(?:", ")*"),
    ("(a|", ")"),
    ("", "*"),
    ("", "{1}"),
    ("(?=", ")"),
    ("[", "]"),
    ("a?", ""),
    ("", "|a"),
]
LANGUAGES = [
    (
        """%s::json; %s::jsonb::text; jsonb_pretty(%s::jsonb); doc @> %s::jsonb; jsonb_strip_nulls(%s::jsonb);
        jsonb_path_query_array(%s::jsonb, '$.**'); to_tsvector('simple', %s::jsonb); json_strip_nulls(%s::json);
        jsonb_hash(%s::jsonb); %s::jsonb < doc; jsonb_populate_record(NULL::t, %s::jsonb); ST_GeomFromGeoJSON(%s)""",
        "1",
        JSON,
    ),
    (
        "ST_GeomFromGeoJSON(%s)",
        '{"type":"Point","coordinates":[1,1]}',
        [('{"type":"GeometryCollection","geometries":[', "]}"), ('{"type":"Feature","geometry":', "}")],
    ),
    (
        "%s::jsonpath::text; jsonb_path_exists(doc, %s::jsonpath); doc @? %s::jsonpath; doc @@ %s::jsonpath",
        "$",
        [("(", ")"), ("-", ""), ("", "+1"), ("1*", ""), ("", ".a"), ("$[", "]"), ("$?(exists(", "))"), ("", "?(1>0)")]
        + [("$?(!(", "==1))"), ("", ".abs()"), ("$?(", "==1&&1==1)"), ("", "==1||$"), ("!(", ")"), ("", ".**")],
    ),
    (
        """%s::tsquery::text; to_tsquery('simple', %s); to_tsvector(body) @@ %s::tsquery; querytree(%s::tsquery);
        websearch_to_tsquery(%s); phraseto_tsquery(%s); ts_rewrite(%s::tsquery, 'a', 'b & c'); ts_headline(body, %s::tsquery)""",
        "a",
        [
            ("(", ")"),
            ("!", ""),
            ("", "&a"),
            ("a|", ""),
            ("", "<->a"),
            ("a&(", ")"),
            ("-", ""),
            ("", " or a"),
            ("!(", "|b)"),
        ],
    ),
    (
        "text_match(t, %s); text_search(t, %s)",
        "tea",
        [
            ("(", ")"),
            ("NOT ", ""),
            ("-", ""),
            ("", " OR a"),
            ("a AND (", ")"),
            ("body:", ""),
            ('"', '"'),
            ("", " NEAR a"),
        ],
    ),
    ("body ~ %s; regexp_replace(body, %s, ''); body SIMILAR TO %s; substring(body FROM %s)", "a", PATTERNS),
    ("repeat('a', 100000) LIKE %s; body ILIKE %s", "a", [("%", ""), ("%a", ""), ("_", "%")]),
    (
        "%s::int[]; %s::text[]; %s::t; %s::t[]; %s::int4multirange; %s::vector; %s::point",
        "1",
        [("{", "}"), ("(", ")"), ("[", "]")],
    ),
    ("%s::geometry; ST_AsText(ST_GeomFromText(%s)); %s::geography", "POINT(1 1)", SHAPES),
    (
        "%s::geometry; ST_GeomFromWKB(decode(%s, 'hex'))",
        "010700000000000000",
        [("010700000001000000", ""), ("010400000001000000", "")],
    ),
    (
        "%s::regtype; to_regtype(%s); %s::regprocedure; parse_ident(%s)",
        "int",
        [("", "[]"), ("a.", ""), ("f(", ")"), ("ARRAY<", ">")],
    ),
    (
        "format(%s, 1); to_char(now(), %s); to_char(1, %s); %s::interval",
        "1",
        [("%1$s", ""), ("FM", ""), ("@ ", " ago"), ('"', '"')],
    ),
]

# Values that a loop makes deeper: the type, the first value, and the next one.
GROWING = [
    ("jsonb", "'1'", "jsonb_build_array(v)"),
    ("jsonb", "'1'", "jsonb_build_object('a', v)"),
    ("jsonb", "'{}'", "jsonb_set('{\"a\": 1}', '{a}', v)"),
    ("json", "'1'", "json_build_array(v)"),
    ("tsquery", "'a'", "!!v"),
    ("tsquery", "'a'", "v && 'b'"),
    ("tsquery", "'a'", "'b'::tsquery <-> v"),
    ("tsquery", "'a'", "ts_rewrite(v, 'a', '!(a & b)')"),
    ("geometry", "'POINT(1 1)'", "ST_Collect(v, 'LINESTRING(0 0, 1 1)'::geometry)"),
    ("int[]", "'{1}'", "ARRAY[v]"),
]

# Objects that build on the previous one: the first, the next, and a use of the last. `#` is a number, and `^` the one before.
CHAINS = [
    ("CREATE VIEW v0 AS SELECT 1 n", "CREATE VIEW v# AS SELECT n + 1 n FROM v^", "TABLE v#; DROP VIEW v0 CASCADE"),
    ("CREATE DOMAIN d0 int", "CREATE DOMAIN d# d^ CHECK (true)", "SELECT 1::d#; DROP DOMAIN d0 CASCADE"),
    ("CREATE TYPE c0 AS (a int)", "CREATE TYPE c# AS (a c^[])", "SELECT NULL::c#; DROP TYPE c0 CASCADE"),
    ("CREATE FUNCTION f0() RETURNS int RETURN 1", "CREATE FUNCTION f#() RETURNS int RETURN f^()", "SELECT f#()"),
    ("CREATE ROLE r0", "CREATE ROLE r# IN ROLE r^", "SELECT pg_has_role('r#', 'r0', 'member')"),
]
