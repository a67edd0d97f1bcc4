"""The cases of `edges.py`: for each limit that a statement can reach, statements of any size `n`.

Each case has a schema of its own. `@` stands for its name.
"""

import pathlib
import re
from collections.abc import Callable
from dataclasses import dataclass, field

ROOT = pathlib.Path(__file__).resolve().parents[2]


def constants(path):
    """The integer constants of a Rust file, by name."""
    with open(f"{ROOT}/{path}") as file:
        found = re.findall(r"^(?:pub )?const (\w+): [ui]\w+ =\s+([^;]+);", file.read(), re.M)
    values = {}
    for name, expression in sorted(found, key=lambda constant: bool(re.search("[A-Z]", constant[1]))):
        values[name] = eval(re.sub(r" as \w+", "", expression).replace("/", "//"), {}, values)
    return values


DECLARED = constants("nodedb-types/src/limits.rs")
LIMITS = {
    **DECLARED,
    "JSON_DEPTH_MAX": constants("nodedb-types/src/value/json.rs")["DEPTH_MAX"],
    "TOKEN_BYTES_MAX": constants("nodedb-bridge/src/op/text/words.rs")["TOKEN_BYTES_MAX"],
    "INDEX_COLUMNS_MAX": 32,
    # Codecs often store a length in 16 bits.
    "SHORT_LENGTH_MAX": 0xFFFF,
}

# Limits that no size in one statement reaches, by a part of their name. Other tests cover them.
NOT_OF_A_STATEMENT = {
    "a time": "_MS _SECONDS _NS _US _ATTEMPTS RETRIES_ FAILURES_ SCHEMA_STEP_",
    "the server's log": "LOG_LINES_ LOG_FIELD_ LOG_UNKNOWN_FIELD_ LOG_AUTHORS_",
    "starts of the node, and changes of its clock": "HISTORIES_ CLOCK_PERIODS_ RETAINED_CHAINS_",
    "a share of memory": "SHARE REPLY_MEMORY_ PROCESS_BYTES CORE_BUFFER_ BUFFER_POOL_ INDEX_BYTES_MIN STACK_BYTES SCOPE_FREE_ HISTORY_BYTES_ DEFINITION_ "
    "CACHED_BYTES_",
    "a setting of the node": "SHARDS_ BACKUP_LOG_ STREAM_RETENTION_ WAL_SEGMENT_",
    "concurrent clients or work": "CONNECTIONS HTTP_TRANSACTIONS_ _QUERIES_MAX OFFLOAD_ READERS_ SCHEDULE_RUNS_ STREAMS_PER_ _RING "
    "SCANS_PER_ PAUSED_QUERY_ OPENING DESCRIPTOR_ PASSWORD_CHECKS_ WAITING_JOBS_ SET_ASIDE_ REPLY_CREDITS REPLICA_ NOTIFY_QUEUE_ LIVE_INBOX_ "
    "ENDED_TRANSACTIONS_",
    "a cache or a batch, which results do not show": "PLAN_CACHE_ STATEMENT_STATISTICS_MAX RECALL_KINDS_ TYPE_SWEEP_ _PAGE_BYTES "
    "STREAM_WINDOW_ STREAM_PENDING_ PER_SECOND CONSUMER_ GROUP_BATCH_ EMBEDDING_ SEQUENCE_RESERVED_ EXPIRY_SKIPPED_ ATTEMPT_UNITS_ "
    "SYNC_ PEER_KEYS_ DEAD_LETTER VECTOR_WALK_VISITS_ IDS_BEFORE_REUSE",
    "a request of another protocol": "MESSAGE_BYTES_MAX HTTP_HEAD_ REPLY_BYTES_ REPLY_KEY_ FETCH_ PARAMETERS_MAX MERGED_POINTS_ LIVE_ NATIVE_",
    "a file of an extension": "EXTENSION_SCRIPT_ EXTENSION_CONTROL_ EXTENSION_FILES_",
    "a login": "JWT_ SUBJECT_ INVERTED_WRITE_",
    "gigabytes, or minutes of a debug build": "LARGE_COMMIT_ LOAD_CHUNKS_ STATEMENT_BYTES_ LARGE_ROW_ ARRAY_ELEMENTS_ BITS_MAX "
    "SORTED_EXPORT_ NOTIFY_TRANSACTION_ GEOMETRY_CROSSINGS_ GEOMETRY_SEGMENTS_ GEOMETRY_PAIRS_ H3_CELLS_ STREAM_TABLE_EVENTS_ "
    "STREAM_HISTORY_ REPLICATION_HISTORY_ DATABASES_MAX STATEMENT_EXPANSION_",
}


@dataclass
class Case:
    name: str
    limit: str
    # The statements of size n. Each runs by itself, until one fails. A pair is a COPY with its input.
    statements: Callable
    # Statements that must work once those have: a stored row can be read, changed and deleted.
    afterwards: list = field(default_factory=list)
    # How far below the limit a header can move the true edge. It is then found by bisection.
    slack: int = 0


def listed(pattern, count, separator=", "):
    return separator.join(pattern.replace("#", str(at)) for at in range(count))


def nested(opening, core, closing, depth):
    return opening * depth + core + closing * depth


@dataclass
class Value:
    """A column's value of size n, as a literal and as computed by functions."""

    limit: str
    type: str
    literal: Callable
    computed: Callable
    indexes: tuple
    slack: int = 0


def text_of(limit, indexes, slack=0):
    return Value(limit, "text", lambda n: f"'{'x' * n}'", lambda n: f"repeat('x', {n})", indexes, slack)


ORDERED = ("(v)", "(id, v)", "UNIQUE (id, v)", "USING hash (v)", "((v::text || ''))", "(id) INCLUDE (v)")
TEXT = ("USING fulltext (v)", "USING gin (v gin_trgm_ops)", "USING gin (to_tsvector('simple', v))")
JSON = ("(v)", "USING gin (v)", "USING gin (v jsonb_path_ops)", "((v -> 0))", "USING gin ((jsonb_build_array(v)))")
GIN = ("(v)", "USING gin (v)")
HNSW = ("USING hnsw (v vector_l2_ops)",)


def deep_json(function):
    return Value(
        "JSON_DEPTH_MAX", "jsonb", lambda n: f"'{nested('[', '', ']', n)}'",
        lambda n: function.replace("#", f"'{nested('[', '', ']', n - 1)}'::jsonb"), JSON, 2)  # fmt: skip


VALUES = {
    "key": text_of("KEY_BYTES_MAX", ORDERED, 40),
    "binary key": Value("KEY_BYTES_MAX", "bytea", lambda n: f"'\\x{'00' * n}'", lambda n: f"decode(repeat('00', {n}), 'hex')", ORDERED, 600),
    "numeric key": Value("KEY_BYTES_MAX", "numeric", lambda n: "77" * n, lambda n: f"repeat('77', {n})::numeric", ORDERED, 600),
    "row": text_of("ROW_BYTES_MAX", ORDERED[:1] + TEXT, 1400),
    "frame": text_of("FRAME_BYTES_MAX", (), 0),
    "log frame": text_of("WAL_FRAME_BYTES_MAX", TEXT[:1]),
    "short length": text_of("SHORT_LENGTH_MAX", ORDERED[:2] + TEXT),
    "token": text_of("TOKEN_BYTES_MAX", TEXT),
    "lexeme": text_of("LEXEME_BYTES_MAX", TEXT),
    "inverted text": text_of("INVERTED_BYTES_MAX", TEXT),
    "lexemes": Value("INVERTED_LEXEMES_MAX", "tsvector", lambda n: f"'{listed('w#', n, ' ')}'",
                     lambda n: f"(SELECT array_to_tsvector(array_agg('w' || g)) FROM generate_series(1, {n}) g)", GIN),
    "long lexeme": Value("LEXEME_BYTES_MAX", "tsvector", lambda n: f"'{'x' * n}'", lambda n: f"array_to_tsvector(ARRAY[repeat('x', {n})])", GIN),
    "lexeme bytes": Value("LEXEMES_BYTES_MAX", "tsvector", lambda n: f"'{listed('#' + 'x' * 1020, n // 1024, ' ')}'",
                          lambda n: f"(SELECT array_to_tsvector(array_agg(rpad(g::text, 1024, 'x'))) FROM generate_series(1, {n // 1024}) g)", GIN[1:]),
    "position": Value("LEXEME_POSITION_MAX", "tsvector", lambda n: f"'a:{n}'", lambda n: f"'a:{n - 1}'::tsvector || 'b:1'", GIN),
    "positions": Value("LEXEME_POSITIONS_MAX", "tsvector", lambda n: f"'a:{listed('1#', n, ',')}'",
                       lambda n: f"to_tsvector('simple', repeat('a ', {n - 1})) || 'a:1'", GIN),
    "tsquery": Value("TSQUERY_DEPTH_MAX", "tsquery", lambda n: f"'{listed('a', n, '&')}'",
                     lambda n: f"'{listed('a', n - 1, '&')}'::tsquery && 'b'", GIN[:1], 2),
    "jsonpath": Value("JSONPATH_DEPTH_MAX", "jsonpath", lambda n: f"'${'.a' * n}'", lambda n: f"('$' || repeat('.a', {n}))::jsonpath", (), 2),
    "jsonb_agg": deep_json("(SELECT jsonb_agg(#))"),
    "jsonb_object_agg": deep_json("(SELECT jsonb_object_agg('k', #))"),
    "jsonb_build_object": deep_json("jsonb_build_object('k', #)"),
    "jsonb_set": deep_json("jsonb_set('[0]', '{0}', #)"),
    "to_jsonb": deep_json("to_jsonb(ARRAY[#])"),
    "jsonb concatenation": deep_json("'{}'::jsonb || (SELECT to_jsonb(r) FROM (SELECT # AS k) r)"),
    "json key": Value("INVERTED_BYTES_MAX", "jsonb", lambda n: f"""'{{"{'k' * n}": 1}}'""", lambda n: f"jsonb_build_object(repeat('k', {n}), 1)", JSON),
    "json number": Value("NUMERIC_WHOLE_DIGITS_MAX", "jsonb", lambda n: f"'[{'9' * n}]'", lambda n: f"to_jsonb(ARRAY[repeat('9', {n})::numeric])", JSON[1:3]),
    "array element": Value("KEY_BYTES_MAX", "text[]", lambda n: f"'{{{'x' * n}}}'", lambda n: f"ARRAY[repeat('x', {n})]", GIN, 40),
    "array dimensions": Value("ARRAY_DIMENSIONS_MAX", "int[]", lambda n: f"'{nested('{', '1', '}', n)}'",
                              lambda n: f"(SELECT array_agg('{nested('{', '1', '}', n - 1)}'::int[]))", GIN),
    "whole digits": Value("NUMERIC_WHOLE_DIGITS_MAX", "numeric", lambda n: f"1e{n - 1}", lambda n: f"1e{n - 2} * 10", ORDERED[:2]),
    "scale": Value("NUMERIC_SCALE_MAX", "numeric", lambda n: f"1e-{n}", lambda n: f"1e-{n - 1} * 0.1", ORDERED[:2]),
    "vector": Value("VECTOR_DIMENSIONS_MAX", "vector(#)", lambda n: f"'[{listed('1', n)}]'", lambda n: f"array_fill(3e38::real, ARRAY[{n}])::vector", HNSW),
    "sparse vector": Value("SPARSE_DIMENSIONS_MAX", "sparsevec(#)", lambda n: f"'{{{n}:1}}/{n}'", lambda n: f"('{{1:1}}/' || {n})::sparsevec",
                           ("USING hnsw (v sparsevec_l2_ops)",)),
    "geometry": Value("GEOMETRY_DEPTH_MAX", "geometry", lambda n: f"'{nested('GEOMETRYCOLLECTION(', 'POINT(1 1)', ')', n)}'",
                      lambda n: f"st_collect('{nested('GEOMETRYCOLLECTION(', 'POINT(1 1)', ')', n - 1)}'::geometry, 'POINT(2 2)'::geometry)",
                      ("USING rtree (v)",), 2),
}  # fmt: skip

# The table `t` with the columns `id` and `v`, whose type is `?`.
ENGINES = {
    "strict": "CREATE TABLE t (id int PRIMARY KEY, v ?)",
    "document": "CREATE TABLE t (id int PRIMARY KEY, v ?) WITH (engine = 'document')",
    "kv": "CREATE TABLE t (id int PRIMARY KEY, v ?) WITH (engine = 'kv', ttl = '1 year')",
    "columnar": "CREATE TABLE t (id int, v ?) WITH (engine = 'columnar')",
    "timeseries": "CREATE TABLE t (id int, v ?) WITH (engine = 'timeseries', retention = '1 year')",
    "array": "CREATE ARRAY t DIMS (id INT [0..9]) ATTRS (v ?) TILE_EXTENTS (5)",
    "versioned": "CREATE TABLE t (id int PRIMARY KEY, v ?) WITH SYSTEM VERSIONING",
    "partitioned": "CREATE TABLE t (id int PRIMARY KEY, v ?) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF t DEFAULT",
    "streamed": "CREATE TABLE t (id int PRIMARY KEY, v ?) WITH (sync = true, audit = true)",
    "keyed by the value": "CREATE TABLE t (id int, v ? PRIMARY KEY)",
}
# A row that was accepted can be written again and deleted.
USE_ROW = ["BEGIN; UPDATE t SET v = v; DELETE FROM t; ROLLBACK", "UPDATE t SET v = v"]


def value_cases():
    def case(name, value, engine, index, form, is_indexed_first):
        def statements(n):
            keys = index.removeprefix("UNIQUE ")
            indexing = [f"CREATE {index.removesuffix(keys)}INDEX ON t {keys}"] if index else []
            insert = [f"INSERT INTO t (id, v) VALUES (1, {getattr(value, form)(n)})"]
            create = ENGINES[engine].replace("?", value.type.replace("#", str(n)))
            stream = ["CREATE CHANGE STREAM @ ON t"] if engine == "streamed" else []
            return [create, *stream] + (indexing + insert if is_indexed_first else insert + indexing)

        order = "index first" if is_indexed_first else "row first"
        return Case(
            f"{name},{engine},{index or 'no index'},{form},{order}", value.limit, statements, USE_ROW, value.slack
        )

    for name, value in VALUES.items():
        for engine in ENGINES:
            for index in ("", *value.indexes):
                for form in ("literal", "computed"):
                    yield case(name, value, engine, index, form, True)
                if index:
                    yield case(name, value, engine, index, "computed", False)


def width_cases():
    """Engines add hidden columns, and so do indexes on expressions."""
    changes = {"created": "SELECT 1", "added": "ALTER TABLE t ADD more int DEFAULT 1", "indexed": "CREATE INDEX ON t ((id + 1))",
               "versioned": "ALTER TABLE t ADD SYSTEM VERSIONING", "synced": "ALTER TABLE t SET (sync = true)"}  # fmt: skip
    for engine, create in ENGINES.items():
        for name, change in changes.items():
            statements = lambda n, create=create, change=change: [
                create.replace("v ?", f"{listed('c# int', n - 2)}, v int"), "INSERT INTO t (id, v) VALUES (1, 1)", change]  # fmt: skip
            yield Case(f"columns,{engine},{name}", "COLUMNS_MAX", statements, USE_ROW, 8)


T = "CREATE TABLE t (id int PRIMARY KEY, v text)"
ROW = "INSERT INTO t VALUES (1, 'a')"
TOUCH = "CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'"

# Places of a stored definition that take an expression `?` over `v`.
DEFINITIONS = {
    "check": "ALTER TABLE t ADD CHECK (? IS NOT NULL)",
    "generated": "ALTER TABLE t ADD g boolean GENERATED ALWAYS AS (? IS NULL) STORED",
    "index": "CREATE INDEX ON t ((? IS NULL))",
    "text index": "CREATE INDEX ON t USING fulltext (left(?, 5))",
    "predicate": "CREATE INDEX ON t (id) WHERE ? IS NOT NULL",
    "view": "CREATE VIEW w AS SELECT ? IS NULL AS n FROM t",
    "incremental": "CREATE MATERIALIZED VIEW w WITH (incremental) AS SELECT id, ? IS NULL AS n FROM t",
    "policy": "CREATE POLICY p ON t USING (? IS NOT NULL)",
    "stream": "CREATE CHANGE STREAM @ ON t WHERE ? IS NOT NULL",
    "function": "CREATE FUNCTION f(v text) RETURNS text LANGUAGE sql RETURN ?",
}
EXPRESSIONS = {
    "SHORT_LENGTH_MAX": (lambda n: f"(v || '{'x' * n}')", 200),
    "DEFINITION_BYTES_MAX": (lambda n: f"(v || '{'x' * n}')", 2000),
    "STATEMENT_DEPTH_MAX": (lambda n: nested("lower(", "v", ")", n), 255),
    "STATEMENT_TERMS_MAX": (lambda n: f"({listed('v', n, '||')})", 9990),
}


def definition_cases():
    for limit, (expression, slack) in EXPRESSIONS.items():
        for name, place in DEFINITIONS.items():
            statements = lambda n, place=place, expression=expression: [T, ROW, place.replace("?", expression(n))]
            yield Case(f"{limit},{name}", limit, statements, USE_ROW, slack)
    texts = {
        "comment": "COMMENT ON COLUMN t.v IS '?'",
        "default": "ALTER TABLE t ADD d text DEFAULT '?'",
        "bound": "CREATE TABLE p (v text) PARTITION BY LIST (v); CREATE TABLE q PARTITION OF p FOR VALUES IN ('?')",
        "domain": "CREATE DOMAIN d AS text DEFAULT '?'; ALTER TABLE t ADD d d",
        "trigger argument": f"{TOUCH}; CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION touch('?')",
        "schedule": "CREATE SCHEDULE s CRON '0 0 29 2 *' AS SELECT '?'",
        "stop word": "CREATE INDEX ON t USING fulltext (v) WITH (stopwords = '?')",
        "role setting": "CREATE ROLE @; ALTER ROLE @ SET app.note = '?'",
    }
    for limit, slack in (("ADDED_DEFAULT_BYTES_MAX", 0), ("SHORT_LENGTH_MAX", 0), ("DEFINITION_BYTES_MAX", 2000)):
        for name, place in texts.items():
            yield Case(
                f"{limit},{name}", limit, lambda n, place=place: [T, ROW, place.replace("?", "x" * n)], USE_ROW, slack
            )


def copy(count, width):
    return ("COPY t FROM STDIN", "".join(f"{key}\t{'x' * width}\n" for key in range(count)))


def nested_types(n):
    types = [f"CREATE TYPE r{at} AS (a {f'r{at - 1}' if at else 'int'})" for at in range(n)]
    return [*types, f"CREATE TABLE t (id int, v r{n - 1})", f"INSERT INTO t VALUES (1, {nested('ROW(', '1', ')', n)})"]


def chain_of_triggers(n):
    body = f"BEGIN IF NEW.id < {n} THEN INSERT INTO @.t VALUES (NEW.id + 1); END IF; RETURN NULL; END"
    return [T, f"CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS '{body}'",
            "CREATE TRIGGER g AFTER INSERT ON t FOR EACH ROW ASYNC EXECUTE FUNCTION f()", ROW]  # fmt: skip


def repeated(statement, n):
    return f"DO $$ BEGIN FOR i IN 1..{n} LOOP EXECUTE replace($x${statement}$x$, '#', i::text); END LOOP; END $$"


SERIES = lambda n: [T, "CREATE INDEX ON t (v)", f"INSERT INTO t SELECT g, g % 7 FROM generate_series(1, {n}) g"]
TEXT_INDEX = [T, ROW, "CREATE INDEX ON t USING fulltext (v)"]
TRIGRAMS = "CREATE INDEX ON t USING gin (v gin_trgm_ops)"
NO_SLOTS = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
WEBHOOK = f"CREATE WEBHOOK w# ON TOPIC p URL 'http://127.0.0.1:9/' SECRET 'whsec_{'QUFB' * 8}'"
COUNTS = {
    "NAME_BYTES_MAX": lambda n: [f"CREATE TABLE {'é' * (n // 2)}{'t' * (n % 2)} ({'c' * n} serial PRIMARY KEY, {'d' * n} int UNIQUE CHECK ({'d' * n} > 0)) "
                                 "WITH SYSTEM VERSIONING", f"CREATE TOPIC {'p' * n}", f"CREATE TYPE {'e' * n} AS ENUM ('{'l' * n}')"],
    "VALUE_BYTES_MAX": lambda n: [T, f"INSERT INTO t VALUES (1, repeat('x', {n}))", "DELETE FROM t"],
    "CHARACTERS_MAX": lambda n: [f"CREATE TABLE t (v varchar({n}), c char({n}))", "INSERT INTO t (v) VALUES ('a')"],
    "PADDED_BATCH_BYTES_MAX": lambda n: [f"CREATE TABLE t (c char({n}))", "INSERT INTO t VALUES ('a'), ('b')"],
    "NUMERIC_PRECISION_MAX": lambda n: [f"CREATE TABLE t (v numeric({n}, {n}) UNIQUE)", "INSERT INTO t VALUES (0.7)"],
    "VERSION_END_BYTES": lambda n: [f"{T} WITH SYSTEM VERSIONING", TEXT_INDEX[2], f"INSERT INTO t VALUES (1, repeat('x', {LIMITS['ROW_BYTES_MAX'] - n}))",
                                    "DELETE FROM t"],
    "LOAD_BYTES_MIN": lambda n: [T, copy(2, n // 2 - 16)],
    "LOAD_CHUNK_BYTES_MIN": lambda n: [T, copy(8, n // 8)],
    "STAGE_CHUNK_BYTES_MAX": lambda n: [T, f"BEGIN; INSERT INTO t SELECT g, repeat('x', {n // 4}) FROM generate_series(1, 4) g; COMMIT"],
    "EXPRESSION_ROWS_MAX": SERIES,
    "CHUNK_IDS": lambda n: SERIES(4 * n),
    "BLOCK_IDS": SERIES,
    "IDS_PER_RANGE": lambda n: ["CREATE TABLE t (id int) WITH (engine = 'columnar')", f"INSERT INTO t SELECT generate_series(1, {n})"],
    "INDEX_COLUMNS_MAX": lambda n: [f"CREATE TABLE t ({listed('c# int DEFAULT 1', n)}, PRIMARY KEY ({listed('c#', n)}))",
                                    f"CREATE INDEX ON t ({listed('(c# + 1)', n)})", "INSERT INTO t DEFAULT VALUES"],
    "TABLE_INDEXES_MAX": lambda n: [T, f"BEGIN; {listed('CREATE INDEX ON t (v)', n - 1, ';')}; COMMIT", ROW],
    "COSTLY_INDEXES_MAX": lambda n: [T, f"BEGIN; {listed(TRIGRAMS, n, ';')}; COMMIT", ROW],
    "INDEX_COPIES_MAX": lambda n: [T, listed(TRIGRAMS, LIMITS["COSTLY_INDEXES_MAX"], ";"), ROW,
                                   f"BEGIN; {listed('REINDEX TABLE t', n - 1, ';')}; COMMIT"],
    "CONSTRAINTS_MAX": lambda n: [f"CREATE TABLE t (id int, {listed('CHECK (id > -#)', n)})", "INSERT INTO t VALUES (1)"],
    "ROW_DEPTH_MAX": nested_types,
    "NESTED_FIELDS_MAX": lambda n: [f"CREATE TYPE r AS ({listed('c# int', 99)})",
        f"CREATE TYPE s AS ({listed('r# r', n // 100)}, {listed('c# int', n % 100)})", "ALTER TYPE r ADD ATTRIBUTE z int"],
    "TOKEN_DICTIONARIES_MAX": lambda n: ["CREATE TEXT SEARCH CONFIGURATION c (COPY = simple)",
        f"ALTER TEXT SEARCH CONFIGURATION c ALTER MAPPING FOR word WITH {listed('simple', n)}", "SELECT to_tsvector('c', 'Été')"],
    "ENUM_LABELS_MAX": lambda n: [f"CREATE TYPE e AS ENUM ({listed(repr('#' + 'l' * 58), n - 1)})", "ALTER TYPE e ADD VALUE 'last'",
                                  "CREATE TABLE t (v e PRIMARY KEY)", "INSERT INTO t VALUES ('last')"],
    "SELECT_LIST_MAX": lambda n: [f"SELECT {listed('#', n)}", f"CREATE VIEW w AS SELECT {listed('# AS c#', n)}"],
    "COLUMNS_MAX": lambda n: [f"CREATE TYPE r AS ({listed('c# int', n)})", f"CREATE MATERIALIZED VIEW w AS SELECT {listed('# AS c#', n)}"],
    "ACCESS_TOKENS_MAX": lambda n: ["CREATE ROLE @ LOGIN", repeated("CREATE TOKEN k# FOR @ VALID FOR '1 day'", n)],
    "KEY_SET_BYTES_MAX": lambda n: ["CREATE ROLE @", f"""CREATE AUTH PROVIDER @ ISSUER 'i' AUDIENCE 'a' JWKS '{{"keys":[],"x":"{'x' * (n - 18)}"}}' ROLES (@)"""],
    "STATEMENT_TEXT_BYTES_MAX": lambda n: [f"SELECT length('{'x' * (n - 17)}')"],
    "STATEMENT_STATISTICS_TEXT_BYTES_MAX": lambda n: [f"SELECT 1 AS a /*{'x' * (n - 17)}é*/", "SELECT max(query) FROM pg_stat_statements"],
    "GROUPING_SETS_MAX": lambda n: [T, ROW, f"SELECT count(*) FROM t GROUP BY GROUPING SETS ({listed('(id)', n)})"],
    "CORE_GROUPING_SETS_MAX": lambda n: [T, ROW, f"SELECT count(*) FROM t GROUP BY GROUPING SETS ({listed('(id + #)', n)})"],
    "FACETS_MAX": lambda n: [f"CREATE TABLE t ({listed('c# int', n)})", f"SELECT {listed('facet(c#) OVER ()', n)} FROM t"],
    "RANKINGS_MAX": lambda n: [*TEXT_INDEX, f"SELECT id FROM t ORDER BY rrf({listed('''bm25_score(t, 'a#')''', n)}) DESC LIMIT 1"],
    "EXPLAINED_CONDITIONS_MAX": lambda n: [T, ROW, f"EXPLAIN WHY 1 SELECT id FROM t WHERE {listed('id + # > 0', n, ' AND ')}"],
    "INVERTED_LOOKUPS_MAX": lambda n: ["CREATE TABLE t (v int[])", "CREATE INDEX ON t USING gin (v)", f"INSERT INTO t VALUES (ARRAY[{listed('#', n)}])",
                                       f"SELECT 1 / count(*) FROM t WHERE v @> ARRAY[{listed('#', n)}] AND v && ARRAY[{listed('-#', n)}]"],
    "VECTOR_WALK_ROWS_MAX": lambda n: ["CREATE TABLE t (v vector(2))", "CREATE INDEX ON t USING hnsw (v vector_l2_ops)", "INSERT INTO t VALUES ('[1,1]')",
                                       f"SELECT v FROM t ORDER BY v <-> '[0,0]' LIMIT {n}"],
    "LTREE_LABELS_MAX": lambda n: ["CREATE TABLE t (v ltree)", f"INSERT INTO t VALUES ('{listed('a', n, '.')}')", "SELECT v ~ '*.a' FROM t"],
    "LTREE_LABEL_CHARACTERS_MAX": lambda n: ["CREATE TABLE t (v ltree PRIMARY KEY)", f"INSERT INTO t VALUES ('a.{'x' * n}')"],
    "PREPARED_PER_SESSION_MAX": lambda n: [listed("PREPARE p# AS SELECT 1", n, ";")],
    "CURSORS_PER_SESSION_MAX": lambda n: [f"BEGIN; {listed('DECLARE c# CURSOR FOR SELECT 1', n, ';')}; COMMIT"],
    "ADVISORY_LOCKS_PER_SESSION_MAX": lambda n: [f"SELECT count(pg_advisory_xact_lock(g)) FROM generate_series(1, {n}) g"],
    "EXPORTED_SNAPSHOTS_MAX": lambda n: [f"BEGIN; {listed('SELECT pg_export_snapshot()', n, ';')}; COMMIT"],
    "LISTEN_CHANNELS_MAX": lambda n: [listed("LISTEN c#", n, ";")],
    "NOTIFY_PAYLOAD_BYTES_MAX": lambda n: ["LISTEN c", f"SELECT pg_notify('c', repeat('x', {n}))"],
    "NOTICE_BYTES_MAX": lambda n: [f"DO $$ BEGIN RAISE NOTICE '%', repeat('é', {n // 2}) || repeat('x', {n % 2}); END $$"],
    "CONTEXT_BYTES_MAX": lambda n: [f"DO $$ BEGIN PERFORM 1 / (random() * 0)::int /* {'é' * (n // 2)}{'x' * (n % 2)} */; END $$"],
    "SETTINGS_BYTES_MAX": lambda n: [f"SELECT length(set_config('a.b', repeat('x', {n - 3}), false))"],
    "SEARCH_PATH_BYTES_MAX": lambda n: [f"SELECT set_config('search_path', rpad('@', {n}, ',a'), false)", T],
    "ROUTINE_DEPTH_MAX": lambda n: ["CREATE FUNCTION f(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN IF n > 1 THEN RETURN f(n - 1); END IF; RETURN 0; END'",
                                    f"SELECT f({n})"],
    "ROUTINE_PARAMETERS_MAX": lambda n: [f"CREATE FUNCTION f({listed('p# int', n)}) RETURNS int LANGUAGE sql RETURN 1", f"SELECT f({listed('#', n)})"],
    "ASYNC_TRIGGER_DEPTH_MAX": chain_of_triggers,
    "TOPIC_PARTITIONS_MAX": lambda n: [f"CREATE TOPIC p WITH (partitions = {n})", "CREATE CONSUMER GROUP @ ON TOPIC p", "PUBLISH TO p VALUE 'a'"],
    "TOPIC_MESSAGE_BYTES_MAX": lambda n: ["CREATE TOPIC p", f"PUBLISH TO p VALUE '{'x' * n}'"],
    "SCHEDULE_HISTORY": lambda n: [f"CREATE SCHEDULE s CRON '0 0 29 2 *' WITH (history = {n}) AS SELECT 1"],
    "SCHEDULE_HISTORY_MAX": lambda n: [f"CREATE SCHEDULE s CRON '0 0 29 2 *' WITH (history = {n}) AS SELECT 1"],
    "OWNED_CONSUMERS_MAX": lambda n: [f"BEGIN; {listed('''CREATE SCHEDULE s# CRON '0 0 29 2 *' AS SELECT 1''', n, ';')}; ROLLBACK"],
    "WEBHOOKS_MAX": lambda n: ["CREATE TOPIC p", f"BEGIN; {listed(WEBHOOK, n, ';')}; ROLLBACK"],
    "REPLICATION_SLOTS_MAX": lambda n: [NO_SLOTS, f"SELECT pg_create_logical_replication_slot('s' || g, 'wal2json') FROM generate_series(1, {n}) g", NO_SLOTS],
    "STREAM_TABLES_MAX": lambda n: [listed("CREATE TABLE t# (id int)", n, ";"), f"CREATE CHANGE STREAM @ ON {listed('t#', n)}", "SELECT * FROM STREAM @"],
}  # fmt: skip

CASES = [
    *value_cases(),
    *width_cases(),
    *definition_cases(),
    *(Case(limit, limit, statements) for limit, statements in COUNTS.items()),
]


def unclassified():
    """The limits that have neither a case nor a reason for having none."""
    parts = " ".join(NOT_OF_A_STATEMENT.values()).split()
    covered = {case.limit for case in CASES}
    return [name for name in DECLARED if name not in covered and not any(part in name for part in parts)]
