"""Random expressions that mix the types of a family, so that PostgreSQL has to add casts."""

# Each family with its columns and their types, and with literals.
COLUMNS = {
    "number": {
        "i2": "smallint",
        "i4": "int",
        "i8": "bigint",
        "n": "numeric",
        "np": "numeric(10,2)",
        "f4": "real",
        "f8": "double precision",
        "amount": "amount",
    },
    "string": {
        "t": "text",
        "v": "varchar(20)",
        "vu": "varchar",
        "c": "char(4)",
        '"Mixed Name"': "text",
        "code": "app.code",
        "ci": "citext",
    },
    "moment": {"d": "date", "ts": "timestamp", "tz": "timestamptz", "t3": "timestamp(3)"},
    "span": {"iv": "interval"},
    "truth": {"b": "boolean"},
    "json": {"j": "jsonb"},
    "numbers": {"ia": "int[]"},
    "strings": {"ta": "text[]", "va": "varchar(20)[]"},
    "mood": {"m": "mood"},
    "uuid": {"u": "uuid"},
    "range": {"r": "int4range"},
    "address": {"ip": "inet"},
    "bytes": {"bin": "bytea"},
    "time": {"tm": "time"},
    "bits": {"bits": "bit(3)"},
    "pair": {"p": "app.pair"},
}
LITERALS = {
    "number": ["0", "1", "7", "-1", "1.5", "-0.25", "100.00", "1e2", "3000000000", "'2'", "+3"],
    "string": ["''", "'a'", "'it''s'", "'a%'", "'Zoë'", r"E'a\\b'", "$$x$$"],
    "moment": ["date '2024-02-29'", "'2024-03-01 12:30'::timestamp", "timestamptz '2024-01-01 00:00+02'"],
    "span": ["interval '1 day'", "'90 minutes'::interval", "interval '2' hour", "interval '1-2' year to month"],
    "truth": ["true", "false", "'t'"],
    "json": ["'{}'", """'{"b":1,  "a":[1,2]}'::jsonb""", "'[]'::jsonb"],
    "numbers": ["'{}'", "'{1, 2}'", "ARRAY[1, 2]", "ARRAY[]::int[]"],
    "strings": ["'{}'", "ARRAY['a', 'b']", "'{a,\"b c\"}'::varchar[]", "ARRAY['a']::varchar[]"],
    "mood": ["'ok'", "'sad'::mood"],
    "uuid": ["'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'"],
    "range": ["'[1,5]'", "int4range(1, 9)", "'empty'"],
    "address": ["'10.0.0.1'", "'10.0.0.0/8'::cidr"],
    "bytes": [r"'\x00ff'", "'ab'"],
    "time": ["'12:30'", "time '1:02:03'"],
    "bits": ["B'101'", "'010'"],
    "pair": ["ROW(1, 'a')::app.pair", "'(1,x)'::app.pair"],
}
# Expressions of each family. A family's name in braces stands for an operand, and `a¦b` in brackets for a choice.
FORMS = {
    "number": """{number} «+¦-¦*¦/» {number}; ({number} «+¦-» {number}) «*¦/¦-» {number}; {number} - ({number} - {number});
        - ({number}); «abs¦round¦floor¦ceil¦sign»({number}); round(({number})::numeric, 1); length({string});
        ({number})::«int¦bigint¦numeric¦numeric(12,3)¦float8¦real¦amount»; CAST({number} AS «smallint¦decimal(9)»);
        extract(«year¦epoch¦dow» FROM {moment}); date_part('day', {moment}); position({string} IN {string}); (i4 % 3);
        cardinality({numbers}); ia[{number}]; ({json} ->> 'a')::int; twice({number}); app.scaled({number}, by => 2);
        power({number}, 2); (i8 & 3); lower({range}); (p).x; char_length({string}); (d - d); jsonb_array_length({json})""",
    "string": """{string} || {string}; ({string} || {number}); «lower¦upper¦md5¦initcap¦btrim»({string}); ta[1];
        ({string})::«text¦varchar¦varchar(5)¦char(3)¦app.code»; ({number})::«text¦varchar(30)»; {json} ->> {string};
        trim(«¦both 'x' from¦leading from¦trailing 'y' from» {string}); substring({string} «from 2¦from 1 for 2¦, 1, 2¦for 3»);
        substr({string}, 2); «left¦right»({string}, 2); replace({string}, 'a', {string}); concat({string}, {number}, 'x');
        overlay({string} placing 'x' from 2); ({string} COLLATE "C"); regexp_replace({string}, 'a+', '', 'g');
        ({json} #>> '{{a,0}}'); jsonb_extract_path_text({json}, 'a', 'b'); ({mood})::text; encode({bytes}, 'hex');
        split_part({string}, '@', 2); array_to_string({strings}, ','); to_char({moment}, 'YYYY'); host({address});
        (to_tsvector('english', {string}))::text; format('%s', {number}); lpad({string}, 4, '0'); app.shout({string})""",
    "moment": """{moment} «+¦-» {span}; ({moment})::«date¦timestamp¦timestamp(0)»; date_trunc('day', {moment}); (d + 1);
        ({moment} AT TIME ZONE 'UTC'); timezone('utc', {moment}); date({moment}); make_date(2020, 1, 1)""",
    "span": "{span} «+¦-» {span}; ({span} * {number}); (ts - {moment}); make_interval(days => 2); age(ts, t3)",
    "truth": """{number} «=¦<>¦!=¦<¦>=» {number}; {string} «=¦<>¦>» {string}; {moment} «<¦>=» {moment}; {mood} «=¦<» {mood};
        ({truth}) «AND¦OR» ({truth}); {truth} «AND¦OR» {truth} «AND¦OR» {truth}; NOT ({truth}); ({any}) IS «¦NOT» NULL;
        ({truth}) IS «TRUE¦NOT TRUE¦FALSE¦UNKNOWN»; {number} «¦NOT» IN ({number}, {number}, 3); {string} «¦NOT» IN ('a', 'b');
        {string} «¦NOT» IN ({string}); m IN ('ok', 'sad'); {number} «¦NOT» BETWEEN «¦¦SYMMETRIC» {number} AND {number};
        {string} «¦NOT» «LIKE¦ILIKE¦SIMILAR TO» «'a%'¦'a#%' ESCAPE '#'¦{string}»; {string} «~¦!~*» '^a'; {json} ? {string};
        ({number} IS «¦NOT» DISTINCT FROM {number}); ({string} IS DISTINCT FROM «{string}¦NULL»); {json} @> {json};
        {number} «= ANY¦> ALL» ({numbers}); {string} «= ANY¦<> ALL¦LIKE ANY» ({strings}); {strings} «@>¦&&¦=» {strings};
        ({number}, {string}) «=¦<>¦<» ({number}, {string}); {range} @> i4; {range} && {range}; {address} << {address};
        u = {uuid}; {span} > {span}; tm < {time}; bits = {bits}; d > '2020-1-2'; (ts, t3) OVERLAPS ({moment}, {moment});
        num_nonnulls({number}, {string}) = 1; jsonb_typeof({json}) = 'object'; {bytes} <> {bytes}; starts_with({string}, 'a')""",
    "json": """{json} -> «'a'¦0»; ({json} || {json}); jsonb_build_object('a', {number}, 'b', {string}); to_jsonb({any});
        jsonb_set({json}, '{{a}}', '1'); ({json} - 'a'); j['a']""",
    "numbers": "ARRAY[{number}, {number}]::int[]; ({numbers} || 1); ia[1:2]; array_append({numbers}, 2); ARRAY[i4, 2]",
    "strings": "ARRAY[{string}, {string}]; string_to_array({string}, ','); ({strings})::text[]",
    "range": "int4range(i2, i4, '[]'); ({range} * {range})",
    "bytes": "sha256({bytes}); ({bytes} || {bytes})",
}
COMMON = """CASE WHEN {truth} THEN {same} «¦ELSE {same}» END; coalesce({same}, {same}); nullif({same}, {same});
    CASE «{number} WHEN 1¦{string} WHEN 'a'» THEN {same} WHEN '2' THEN {same} ELSE {same} END; «greatest¦least»({same}, {same})"""
# What only a default can have.
OF_SESSION = {
    "number": ["nextval('counter')", "nextval('app.\"Other\"')", "random()", "extract(epoch from now())", "NULL"],
    "string": ["current_user", "session_user", "current_setting('x.y', true)", "gen_random_uuid()", "NULL", "now()"],
    "moment": ["now()", "CURRENT_TIMESTAMP", "current_timestamp(3)", "current_date", "localtimestamp", "'infinity'"],
    "uuid": ["gen_random_uuid()", "uuid_generate_v4()"],
    "time": ["localtime", "current_time"],
}


def choose(draw, text):
    """Replaces each `«a¦b»` with one of its parts."""
    while "«" in text:
        before, rest = text.split("«", 1)
        parts, after = rest.split("»", 1)
        text = before + draw.choice(parts.split("¦")) + after
    return text


class Operands(dict):
    """Makes a new operand whenever a format string asks for one."""

    def __init__(self, make):
        self.make = make

    def __missing__(self, family):
        return self.make(family)


def expression(draw, family, depth=2, has_columns=True, more=None):
    """An expression of a family. PostgreSQL refuses some of them. `more` has further forms, like `FORMS`."""
    if family == "any":
        family = draw.choice(list(COLUMNS))
    if depth == 0 or draw.random() < 0.25:
        return draw.choice(list(COLUMNS[family]) if has_columns and draw.random() < 0.6 else LITERALS[family])
    forms = FORMS[family] if family in FORMS and draw.random() < 0.85 else COMMON
    if more and family in more and draw.random() < 0.4:
        forms = more[family]
    form = choose(draw, draw.choice(forms.split(";")).strip())
    operands = Operands(lambda own: expression(draw, family if own == "same" else own, depth - 1, has_columns, more))
    return form.format_map(operands)


def default(draw, family):
    kind = draw.random()
    if kind < 0.2 and family in OF_SESSION:
        return draw.choice(OF_SESSION[family])
    return draw.choice(LITERALS[family]) if kind < 0.7 else f"({expression(draw, family, 1, has_columns=False)})"
