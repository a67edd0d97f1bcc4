"""The arguments with which signatures.py calls functions, and the functions that it treats specially."""

import re

NAME = "function_signatures"
SCHEMA = f"""
CREATE EXTENSION pgcrypto; CREATE EXTENSION unaccent; CREATE EXTENSION fuzzystrmatch; CREATE EXTENSION pg_trgm;
CREATE EXTENSION "uuid-ossp"; CREATE SCHEMA hidden;
CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy'); CREATE TYPE pair AS (a int, b text);
CREATE DOMAIN short AS varchar(5);
CREATE TYPE rainbow AS ENUM ('red', 'orange', 'yellow', 'green', 'blue', 'purple');
CREATE TABLE t (id serial PRIMARY KEY, s text, n int CONSTRAINT positive CHECK (n > 0));
CREATE INDEX t_s ON t (s DESC, n) INCLUDE (id); CREATE TABLE hidden.h (a int);
CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1);
CREATE VIEW v AS SELECT id, n + 1 AS m FROM t; CREATE VIEW sums AS SELECT sum(n) FROM t; CREATE SEQUENCE q;
CREATE FUNCTION f(a int) RETURNS int LANGUAGE sql AS 'SELECT a';
COMMENT ON TABLE t IS 'a table'; COMMENT ON COLUMN t.s IS 'a column';
GRANT SELECT (s), INSERT ON t TO {NAME}_user
"""


def words(text):
    return text.split("|")


# The first samples of a type are ordinary values, and the others are edge cases. A sample that begins with `=` is an
# expression.
SAMPLES = {
    "boolean": words("t|f"),
    "smallint": words("2|1|0|-3|32767|-32768"),
    "integer": words("2|1|3|0|-1|7|-5|40|2147483647|-2147483648"),
    "bigint": words("2|1|5|0|-1|123456789012|9223372036854775807|-9223372036854775808"),
    "real": words("0.5|2|0|-1.5|1e30|NaN|Infinity|-Infinity"),
    "double precision": words("0.5|2|1|0|-1.5|30|1e300|1e-300|NaN|Infinity|-Infinity"),
    "numeric": words("2.50|1|0|-1.5|0.001|12345678901234567890.123|NaN|Infinity|-Infinity"),
    "text": words("abc|b|Hello wörld||  a,b ,c |1|%b_|日本語|a'b\"c\\d"),
    "character": words("ab |b||Ü"),
    "character varying": words("ab |b|"),
    "name": words("abc|b|"),
    '"char"': words("a|B|r|"),
    "bytea": words("\\x616263|\\x62|\\x|\\x00ff80|\\x000102030405060708090a0b0c0d0e0f"),
    "bit": ["=B'1011'", "=B'0110'", "=B'1'", "=B''", "=B'101100111'"],
    "bit varying": words("1011|0|"),
    "date": words("2021-03-14|2020-02-29|0044-03-15 BC|infinity|-infinity"),
    "time without time zone": words("12:34:56.789|00:00|24:00"),
    "time with time zone": words("12:34:56.789+02|00:00-05:30|24:00+00"),
    "timestamp without time zone": words("2021-03-14 01:59:26.535|2020-02-29|0044-03-15 12:00 BC|infinity|-infinity"),
    "timestamp with time zone": words("2021-03-14 01:59:26.535+03|2020-02-29|0044-03-15 12:00+00 BC|infinity"),
    "interval": words("1 day 02:03:04.5|2 hours|1 year 2 months|0|-35 days 27 hours"),
    "uuid": words("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11|00000000-0000-0000-0000-000000000000"),
    "inet": words("192.168.1.5/24|192.168.1.7|::1|2001:db8::1/32|0.0.0.0/0|255.255.255.255"),
    "cidr": words("192.168.1.0/24|10.0.0.0/8|2001:db8::/32"),
    "macaddr": words("08:00:2b:01:02:03|ff:ff:ff:00:00:00"),
    "macaddr8": words("08:00:2b:01:02:03:04:05|ff:ff:ff:ff:fe:00:00:00"),
    "json": words('{"a": 1, "b": [2, null]}|[1, "b", {"a": null}]|"abc"|1.50|null|{}|[]'),
    "jsonb": words('{"a": 1, "b": [2, null]}|[1, "b", {"a": null}]|"abc"|1.50|null|{}|[]'),
    "jsonpath": words("$.a|$[*]|$.b[0] > 1|strict $.c|$.* ? (@ > $a)"),
    "tsvector": words("cat:1A fat:2,4 rat:3|abc b|"),
    "tsquery": ["cat & rat", "fat <-> rat", "!b | ab:*", ""],
    "regconfig": words("english|simple|german"),
    "regdictionary": words("english_stem|simple|unaccent"),
    "regclass": words("t|v|t_s|q|p|p1|sums|pg_class"),
    "regtype": words("integer|mood"),
    "regproc": words("f|now"),
    "regprocedure": words("f(int)|now()"),
    "regoper": words("0"),
    "regoperator": words("0"),
    "regnamespace": words("public|hidden"),
    "regrole": [NAME, f"{NAME}_user"],
    "regcollation": words('"C"|"POSIX"'),
    "refcursor": words("abc|"),
    "unknown": words("abc|"),
    "void": [""],
    "oid": ["='t'::regclass", "='t_s'::regclass", "='v'::regclass", "='f'::regproc", "='mood'::regtype", "23", "0"],
    "tid": words("(0,1)|(7,2)"),
    "xid": words("5|0"),
    "cid": words("5|0"),
    "xid8": words("12|15|9|25"),
    "pg_lsn": words("16/B374D848|0/0|FFFFFFFF/FFFFFFFF"),
    "pg_snapshot": words("10:20:10,14,15|7:7:"),
    "txid_snapshot": words("10:20:10,14,15|7:7:"),
    "aclitem": [f"{NAME}_user=r*w/{NAME}", f"=r/{NAME}"],
    "aclitem[]": [f"{{{NAME}_user=r*w/{NAME},=a/{NAME}}}", "{}"],
    "oidvector": words("23 25|"),
    "int2vector": words("1 2|"),
    "pg_node_tree": ["=(SELECT conbin FROM pg_constraint WHERE conname = 'positive')"],
    "mood": words("ok|sad|happy"),
    "pair": words("(1,a)|(2,)"),
    "record": ["=ROW(1, 'a'::text)", "=ROW(2, NULL::text)"],
    "integer[]": words("{1,2,3}|{2}|{}|{3,NULL,1}|{{1,2},{3,4}}|[0:1]={2,5}"),
    "text[]": words("{a,b}|{b,0}|{a}|{}|{a,NULL}|{{a,1},{b,2}}"),
    '"char"[]': words("{a,b}|{}"),
    "real[]": words("{0.1,0.2,0.4,1}|{1}"),
    "double precision[]": words("{0.25,0.5}|{}|{0,NULL,1}|{{0.1},{0.9}}|{2}"),
    "int4range": words("[1,5)|[3,9)|[5,7)|empty|(,2)"),
    "int8range": words("[1,5)|empty"),
    "daterange": words("[2020-01-01,2020-02-01]|empty"),
    "tsrange": words("[2020-01-01,2020-02-01]|empty"),
    "tstzrange": words("[2020-01-01,2020-02-01]|empty"),
    "smallint[]": words("{1,2}|{}|{1,NULL}|{{1},{2}}"),
    "bigint[]": words("{2,7}|{0,0}|{1}"),
    "oid[]": words("{23,25}|{}|{23,NULL}|{{23},{25}}"),
    "regtype[]": words("{text,integer}|{}"),
    "regclass[]": words("{pg_class}|{}"),
    "regproc[]": words("{0}|{}"),
    "interval[]": words("{3 hours,2 seconds}|{0,0}|{0}"),
    "point": words("(1,2)|(0,0)|(-1.5,1e10)"),
    "lseg": words("[(0,0),(2,2)]|[(0,2),(2,0)]|[(1,1),(1,1)]"),
    "line": words("{1,-1,0}|{0,1,-2}|{1,0,3}"),
    "box": words("(2,2),(0,0)|(3,4),(1,1)|(5,5),(5,5)"),
    "path": words("[(0,0),(2,2),(4,0)]|((0,0),(0,3),(3,0))|[(1,1)]"),
    "polygon": words("((0,0),(0,3),(3,0))|((1,1),(1,4),(4,4),(4,1))|((1,1))"),
    "circle": words("<(0,0),2>|<(3,1),1.5>|<(1,1),0>"),
    "numrange": words("[1.0,2.5]|(2.5,)|empty"),
    "int4multirange": words("{[1,3),[5,9)}|{[2,6)}|{}|{(,1)}"),
    "nummultirange": words("{[1.0,2.5],(3,4)}|{}"),
}

# The values for a cast where the OIDs of the ordinary samples differ between servers.
REGISTRIES = [name for name in SAMPLES if re.fullmatch("reg[a-z]+", name)]
CAST_SAMPLES = {
    **{(name, to): ["0"] for name in REGISTRIES for to in ("oid", "integer", "bigint")},
    **{(name, to): ["0"] for name in ("smallint", "integer", "bigint", "oid") for to in REGISTRIES},
    **{(name, "regtype"): words("23|25|0") for name in ("smallint", "integer", "bigint", "oid")},
    **{("oid", to): words("23|0|4294967295") for to in ("integer", "bigint")},
    **{(name, "regclass"): words("t|hidden.h|nothing") for name in ("text", "character varying")},
}
# The targets of the casts that apply a modifier.
MODIFIED = {
    "bit": "bit(4)",
    "bit varying": "varbit(2)",
    "character": "char(2)",
    "character varying": "varchar(2)",
    "interval": "interval(0)",
    "numeric": "numeric(5,1)",
    **{
        f"{name} {zone} time zone": f"{name}(1) {zone} time zone"
        for name in ("time", "timestamp")
        for zone in ("with", "without")
    },
}

# Each polymorphic signature is called once for each of these assignments of types.
POLYMORPHIC = [
    {"element": "integer", "array": "integer[]", "range": "int4range", "multirange": "int4multirange"},
    {"element": "text", "array": "text[]"},
    {"element": "numeric", "range": "numrange", "multirange": "nummultirange"},
    {"element": "timestamp with time zone"},
]

ROLES = [f"{NAME}_user", NAME, "public", "nobody"]
ROLE_OIDS = [f"='{NAME}_user'::regrole", f"='{NAME}'::regrole", "0"]
FIELDS = words(
    "day|hour|epoch|century|decade|dow|doy|isodow|isoyear|julian|microseconds|millennium|milliseconds|minute|month|"
    "quarter|second|timezone|timezone_hour|timezone_minute|week|year|x"
)
PATTERNS = words(r"b|(\w)(\w+)||[[:alpha:]]{2}|\mw|\B|\b|(?i)HE|^\s*|(?<=a)b|\u00f6|\x62|\cA|\e|(a)\1|***=b|[[.a.]]|(")
PRIVILEGES = words("SELECT|insert, update|USAGE|EXECUTE|CREATE|CONNECT|MEMBER|SET|USAGE WITH GRANT OPTION|x")
SMALL = words("2|1|3|0|-1|7")
ENCODINGS = words("UTF8|LATIN1|SQL_ASCII|WIN1252|x")
CATALOGS = ["='pg_class'::regclass", "='pg_proc'::regclass", "='pg_type'::regclass"]
CIPHERS = words("aes|aes-ecb|aes-cbc/pad:none|bf|bf-ecb|x")
SALTS = words("$2a$04$abcdefghijklmnopqrstuu|$1$saltsalt|ab|_J9..salt|$2a$99$x|")
OBJECTS = {
    "table|column|sequence": ["t", "q", "v", "pg_class", "nothing"],
    "function": ["f(int)", "abs(int)", "nothing()"],
    "schema": ["public", "hidden", "pg_catalog", "nothing"],
    "database": [NAME, "nothing"],
    "language": ["sql", "plpgsql", "c", "nothing"],
    "type": ["mood", "int", "nothing"],
    "tablespace": ["pg_default", "nothing"],
    "parameter": ["work_mem", "log_statement", "a.b"],
}

# The functions, the type and the position of an argument (None is any, -1 the last), and its samples. The first match wins.
ARGUMENTS = [
    ("reg.*send", "reg.*", None, ["0"]),
    ("(array|record|domain|enum|range|multirange)_in", "oid", None, words("23|0")),
    (".*in|bit|varbit|bpchar|varchar|numeric|interval|time(stamp)?(tz)?|.*typmodout", "integer", None, words("-1|6|2")),
    ("[<=>]+|min|max|.*oid.*|int[48]", "oid", None, words("23|25|0|4294967295")),
    ("has_.*|pg_has_role|makeaclitem", "text", -1, PRIVILEGES),
    ("makeaclitem", "text", None, words("SELECT|usage|x")),
    ("has_.*|pg_has_role", "name", None, ROLES),
    ("has_column_privilege", "text", -2, words("s|id|relname|ctid|nothing")),
    *[(f"has_(any_)?({kinds})_privilege", "text", None, names) for kinds, names in OBJECTS.items()],
    ("has_column_privilege", "oid", -3, SAMPLES["oid"]),
    ("has_column_privilege", "oid", None, ROLE_OIDS),
    ("has_.*", "oid", -2, SAMPLES["oid"]),
    ("has_.*|pg_has_role|makeaclitem|acldefault|pg_get_userbyid", "oid", None, ROLE_OIDS),
    ("acldefault", '"char"', None, list("rcsdflLnptFSTx")),
    ("row_security_active|pg_get_viewdef|to_regclass|pg_get_serial_sequence", "text", 0, words("t|v|hidden.h|nothing")),
    ("pg_get_serial_sequence", "text", 1, words("id|s|nothing")),
    ("to_reg.*", "text", 0, words('f|f(int)|int|public|"C"|+(int,int)|nothing')),
    ("(sh)?obj_description", "name", None, words("pg_class|pg_proc")),
    ("pg_(describe|identify)_object.*", "oid", 0, CATALOGS),
    ("pg_(describe|identify)_object.*", "integer", None, words("0|0|2|9")),
    ("pg_get_object_address", "text", 0, words("table|index|view|type|schema|x")),
    ("pg_get_object_address", "text[]", 1, words("{t}|{public,t_s}|{v}|{mood}|{public}")),
    ("pg_get_object_address", "text[]", 2, ["{}"]),
    ("pg_index_column_has_property", "text", None, words("asc|desc|nulls_first|nulls_last|orderable|returnable|x")),
    ("pg_index.*_has_property", "regclass", None, words("t_s|t_pkey|t")),
    ("pg_index_has_property", "text", None, words("clusterable|index_scan|bitmap_scan|backward_scan|x")),
    ("pg_indexam_has_property", "text", None, words("can_order|can_unique|can_multi_col|can_exclude|can_include|x")),
    ("pg_indexam_has_property", "oid", None, words("403|405|783|2742|0")),
    ("current_setting|set_config|pg_settings_get_flags", "text", 0, words("application_name|work_mem|a.b|nothing")),
    ("format_type|_pg_.*", "oid", 0, words("1043|1700|23|1114|1186|1560|1042|701|25|0")),
    ("format_type|_pg_.*", "integer", -1, words("14|-1|655366|6")),
    ("date_part|extract|date_trunc", "text", 0, FIELDS),
    ("timezone|date_trunc|make_timestamptz", "text", None, words("Europe/Berlin|UTC|EST|+03|x")),
    ("to_char", "text", None, words("YYYY-MM-DD HH24:MI:SS.US|FM999G990D00|Day, Mon DDth IW J TZ|S9.9EEEE|RN|")),
    ("to_date|to_timestamp", "text", 0, words("2021-03-14|14 Mar 21|2021-13-40|")),
    ("to_date|to_timestamp", "text", 1, words("YYYY-MM-DD|DD Mon YY|")),
    ("to_number", "text", None, words("1,234.5|9,999.9|-12|S99|")),
    ("regexp_.*|~|!~|~\\*|!~\\*", "text", 1, PATTERNS),
    ("regexp_.*", "text", -1, words("i|g||n|x|q|z")),
    ("format", "text", 0, words("%s|%I and %%|%L|%1$-5s.|%2$s|%")),
    ("encode|decode", "text", -1, words("hex|base64|escape|x")),
    ("convert.*|length|to_ascii|pg_char_to_encoding", "name", None, ENCODINGS),
    ("pg_encoding_to_char|to_ascii", "integer", None, words("6|8|0|24|99")),
    ("normalize|is_normalized", "text", 1, words("NFC|NFKD|x")),
    ("unistr", "text", None, words(r"d\0061t\+000061|\u00e4\\|\d83d\de00|\x")),
    ("pg_size_bytes", "text", None, words("1 kB|1.5GB|-3 bytes|1e3 mb|7|1 x|")),
    ("jsonb_set_lax", "text", -1, words("use_json_null|delete_key|return_target|raise_exception|x")),
    ("ts_headline", "text", -1, words("MaxWords=3, MinWords=1|StartSel=<, StopSel=>|x")),
    ("ts_parse|ts_token_type", "text", 0, words("default|x")),
    ("ts_parse|ts_token_type", "oid", 0, words("3722|0")),
    ("ts_stat", "text", 0, ["SELECT 'a:1A b:2,3'::tsvector"]),
    ("ts_rewrite", "text", None, ["SELECT 'cat'::tsquery, 'dog'::tsquery"]),
    ("digest|hmac", "text", -1, words("md5|sha1|sha256|SHA512|x")),
    ("(en|de)crypt(_iv)?", "text", -1, CIPHERS),
    ("crypt", "text", 1, SALTS),
    ("gen_salt", "text", 0, words("bf|md5|des|xdes|x")),
    ("pgp_sym_.*", "text", 2, words("cipher-algo=aes256|compress-algo=1|s2k-mode=1, sess-key=1|x=1")),
    ("pg_sleep", "double precision", None, words("0|-1")),
    ("pg_sleep_for", "interval", None, ["0"]),
    ("pg_sleep_until", "timestamp with time zone", None, ["2020-01-01"]),
    ("pg_(cancel|terminate)_backend", "integer", None, words("0|-1")),
    ("array_fill", "integer[]", None, words("{2}|{1,2}|{}|{0}|{NULL}|{-1}")),
    ("generate_series", "interval", None, words("5000 years|0|-5000 years")),
    ("generate_series", "timestamp.*", None, words("2021-03-14|2020-02-29")),
    ("generate_series", "numeric", None, words("2.50|1|0|-1.5|NaN")),
    ("repeat|[lr]pad|generate_series|factorial|_pg_keysequal", "integer|bigint", None, SMALL),
]

# What is left out on purpose, and must fail with 0A000.
LEFT_OUT_TYPES = re.compile(r"(money|xml)(\[\])?")
LEFT_OUT = re.compile(
    r"(?!pg_wal_lsn_diff|pg_current_wal_)"
    r"(xml.*|.*_to_xml.*|xpath.*|lo_.*|pg_(ls|read|backup|wal|replication|logical|event_trigger)_.*|"
    r"pg_.*(wal|replication|replay|restore_point|logfile|filenode|filepath|standby).*|pg_walfile.*|pg_stat_file|pg_promote|"
    r"pg_control_.*|brin_desummarize_range|pg_import_system_collations|pg_log_backend_memory_contexts|pgp_pub_.*|pgp_key_id|"
    r"pg_mcv_list_items|pg_tablespace_databases|pg_get_multixact_members)"
)
# Functions that change the state of the server, or show its statistics.
ADMINISTERING = re.compile(r"binary_upgrade_.*|pg_stat_.*|pg_stop_making.*|lo(read|write)|pg_rotate_.*|pg_nextoid")
# The value depends on the server or on the moment. Only the type is compared, and whether there is a value.
UNSTABLE = re.compile(
    r"random|gen_.*|uuid_generate_v(1|1mc|4)|.*_timestamp\(\)|now|timeofday|version|inet_(client|server)_.*|pg_backend_pid|"
    r"pg_conf_load_time|pg_postmaster_start_time|pg_export_snapshot|(txid|pg)_current.*|pgp_sym_encrypt.*|aclexplode|"
    r"pg_get_object_address|pg_get_keywords|pg_get_catalog_foreign_keys|age\((xid)\)|mxid_age|pg_jit_available|"
    r"pg_collation_actual_version|pg_database_collation_actual_version|(txid|pg_xact)_status|"
    r"pg_(column|database|indexes|relation|table|total_relation|tablespace)_size"
)
