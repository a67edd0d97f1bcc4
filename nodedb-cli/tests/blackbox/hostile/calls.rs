//! Calls of everything in the server's tables of functions and aggregates, and all casts, with hostile arguments.
//!
//! An argument is an expression whose size depends on `#`. That is a number where the call is folded, and a column
//! where the executor or a core computes it for each row.

use nodedb_server::functions::{self, Argument};
use nodedb_types::DataType;
use nodedb_types::datatype::table::{
    bit, box2d, box3d, geometric, halfvec, hstore, jsonpath, ltree, regconfig, sparsevec, tsquery,
    tsvector,
};
use nodedb_types::value::Element;

use super::Case;
use crate::workload::random::Random;

/// Values of `#`. The smaller ones are folded while a statement is planned, or attempted by a core.
const SIZES: [u64; 3] = [3_000, 100_000, 2_000_000];
const ROWS: u64 = 64;

const TEXTS: &[&str] = &[
    "repeat('a', #)",
    "repeat('é', #)",
    "(repeat('ü', # / 10) || 'é')",
    "(repeat('a', # / 2) || 'b')",
    "repeat('a,', #)",
    "repeat('9', #)",
    "repeat('(', #)",
    "repeat('%a', # / 100)",
    "repeat('(a*)*', # / 1000)",
    "left('[ab]*a[ab]{50}c', #)",
    "translate(repeat(md5(#::text), # / 32), '0123456789cdef', 'ababababababab')",
    "repeat('\\1\\&', # / 100)",
    "repeat('%1$99999s', # / 100)",
    "repeat('YYYY Month ', # / 10)",
    "repeat('\"''\\', #)",
    "repeat(chr(65018), #)",
    "('a' || repeat(chr(769) || chr(790), #))",
    "repeat('[', #)",
    "('[' || repeat('1,', #) || '1]')",
    "('{' || repeat('1,', #) || '1}')",
    "('LINESTRING(' || repeat('0 0,1 1,', # / 8) || '2 2)')",
    "left('a', #)",
    "left('g', #)",
    "left('', #)",
];
const DOCUMENTS: &[&str] = &[
    "('[' || repeat('1,', # / 4) || '2]')::jsonb",
    "('[' || repeat('[3],', # / 8) || '[2]]')::jsonb",
    "('[' || repeat('\"a\",', # / 8) || '\"b\"]')::jsonb",
    "(repeat('{\"a\":', 500) || # || repeat('}', 500))::jsonb",
    "(repeat('[', 500) || # || repeat(']', 500))::jsonb",
    "jsonb_build_object('a', ARRAY[repeat('a', #)])",
    "(left((SELECT v FROM samples WHERE id = 1), -1) || ', \"n\": ' || # || '}')::jsonb",
    "('[' || repeat('{\"op\":\"copy\",\"from\":\"/a\",\"path\":\"/a/-\"},', # / 100) || '1]')::jsonb",
    "('[' || repeat('{\"op\":\"copy\",\"from\":\"\",\"path\":\"/a\"},', # / 100) || '1]')::jsonb",
];
const ARRAYS: &[&str] = &[
    "array_fill('a'::text, ARRAY[# / 4])",
    "array_fill('b'::text, ARRAY[# / 4])",
    "array_fill(repeat('a', #), ARRAY[# / 100])",
    "array_fill(NULL::text, ARRAY[# / 4])",
    "ARRAY[repeat('a', #)]",
];
const SHAPES: &[&str] = &[
    "('LINESTRING(' || repeat('0 0,9 1,0 2,9 3,', # / 100) || '0 0)')",
    "('LINESTRING(' || repeat('1 4,2 9,3 4,9 9,', # / 100) || '9 0)')",
    "('POLYGON((' || repeat('0 0,9 9,9 0,0 9,', # / 100) || '0 0))')",
    "('MULTIPOINT(' || repeat('1 5,', # / 10) || '3 3)')",
    "(repeat('GEOMETRYCOLLECTION(', 60) || 'POINT(1 ' || # % 9 || ')' || repeat(')', 60))",
];
const INTEGERS: &[&str] = &[
    "#",
    "(# - # + 2147483647)",
    "(# - # - 2147483647 - 1)",
    "(# - # + 1)",
    "(# * 50)",
];
const FLOATS: &[&str] = &[
    "(# - # + 1e308::float8)",
    "(# - # + 'NaN'::float8)",
    "(1e-300::float8 / #)",
    "#",
];
const NUMERICS: &[&str] = &[
    "left(repeat('9', #), 38)",
    "('0.' || left(repeat('0', #), 36) || '1')",
    "#",
];
const MOMENTS: &[&str] = &[
    "left('200000-12-31', #)",
    "left('4713-01-01 BC', #)",
    "left('2000-01-01', #)",
];
const INTERVALS: &[&str] = &[
    "left('178000000 years', #)",
    "left('1 microsecond', #)",
    "left('-1 day', #)",
];

/// The types between which casts are tried.
const TYPES: &[DataType] = &[
    DataType::Bool,
    DataType::Int4,
    DataType::Float8,
    DataType::Numeric(None),
    DataType::Text(None),
    DataType::Char(10_485_760),
    DataType::Bytea,
    DataType::Uuid,
    DataType::Date,
    DataType::TimestampTz,
    DataType::Interval,
    DataType::Jsonb,
    DataType::Vector(None),
    DataType::Geometry(None),
    DataType::Geography(None),
    DataType::Array(Element::Text(None)),
    DataType::Array(Element::Int4),
];

/// The tables that the cases read.
pub fn tables() -> String {
    let sized = |size| {
        format!(
            "CREATE TABLE rows_{size} (id int PRIMARY KEY, n int, b bool);
             INSERT INTO rows_{size} SELECT g, {size} + g FROM generate_series(1, {ROWS}) g;"
        )
    };
    SIZES.map(sized).concat()
        + "CREATE EXTENSION pgcrypto;
           CREATE EXTENSION pg_trgm;
           CREATE EXTENSION hstore;
           CREATE EXTENSION ltree;
           CREATE EXTENSION postgis;
           CREATE EXTENSION unaccent;
           CREATE EXTENSION fuzzystrmatch;
           CREATE EXTENSION \"uuid-ossp\";
           CREATE TABLE points (id int PRIMARY KEY, v int);
           INSERT INTO points SELECT g, g FROM generate_series(1, 6) g;
           CREATE TABLE samples (id int PRIMARY KEY, v text);
           INSERT INTO samples SELECT 1, jsonb_object_agg(g::text, 1)::text FROM generate_series(1, 20000) g;
           CREATE INDEX ON samples USING fulltext (v);"
}

fn pick<T: Copy>(all: &[T], random: &mut Random) -> T {
    *random.pick(all)
}

/// A hostile value of a type.
fn value(data_type: DataType, random: &mut Random) -> String {
    let choices = match data_type {
        DataType::Text(_) => return pick(TEXTS, random).to_owned(),
        DataType::Bytea => return format!("convert_to({}, 'UTF8')", pick(TEXTS, random)),
        DataType::Record(_) => return format!("ROW(#, {})", pick(TEXTS, random)),
        DataType::Char(_) => TEXTS,
        DataType::Bool => &["(# > 0)"],
        DataType::Int2 => &["(# - # + 32767)"],
        DataType::Int4 => INTEGERS,
        DataType::Int8 => &["#", "(# - # + 9223372036854775807)"],
        DataType::Float4 | DataType::Float8 => FLOATS,
        DataType::Numeric(_) => NUMERICS,
        DataType::Uuid => &["md5(#::text)"],
        DataType::Date | DataType::Timestamp | DataType::TimestampTz => MOMENTS,
        DataType::Interval => INTERVALS,
        DataType::Rounded(..) | DataType::WideNumeric(..) => {
            return value(data_type.unrounded(), random);
        }
        DataType::Jsonb => DOCUMENTS,
        DataType::Logical(_) if data_type.is_json() => DOCUMENTS,
        halfvec::HALFVEC => &["('[' || repeat('1,', least(#, 15999)) || '1]')"],
        sparsevec::SPARSEVEC => &["array_fill(1, ARRAY[least(#, 16000)])", "('{1:1}/' || #)"],
        bit::BIT | bit::VARBIT => &["repeat('1', #)", "(repeat('0', #) || '1')"],
        tsvector::TSVECTOR => &[
            "to_tsvector('simple', repeat('a b ', # / 4))",
            "repeat('a:1 ', # / 4)",
        ],
        tsquery::TSQUERY => &[
            "(repeat('!', #) || 'a')",
            "(repeat('a:* <-> ', least(#, 4000)) || 'b')",
        ],
        jsonpath::JSONPATH => &[
            "('$' || repeat('.**', least(#, 1000)))",
            "('$' || repeat('[0,0]', least(#, 1000)))",
        ],
        regconfig::REGCONFIG | regconfig::REGDICTIONARY => &["left('simple', #)"],
        hstore::HSTORE => &["hstore('a', repeat('1', #))", "repeat('a=>b,', # / 5)"],
        ltree::LTREE => &["(repeat('a.', least(#, 65000)) || 'b')"],
        ltree::LQUERY => &["(repeat('*.a.', least(#, 30000)) || 'c')"],
        ltree::LTXTQUERY => &["(repeat('!', #) || 'a')", "(repeat('c|', # / 2) || 'c')"],
        geometric::POINT => &["point(#, 1e300)", "point(1, #)"],
        geometric::LINE => &["('{1,' || # || ',0}')"],
        geometric::LSEG | geometric::BOX => &["('0,0,1,' || #)"],
        geometric::CIRCLE => &["circle(point(0, 0), #)"],
        geometric::PATH | geometric::POLYGON => &["polygon(# / 16 + 2, circle(point(0, 0), 9))"],
        box2d::BOX2D => &[
            "left('BOX(1 1,5 5)', #)",
            "left('BOX(0 0,1e-300 1e300)', #)",
        ],
        box3d::BOX3D => &["left('BOX3D(1 1 1,5 5 5)', #)"],
        DataType::Logical(_) => &["left('24:00:00', #)", "left('00:00:00.000001', #)"],
        DataType::Vector(_) => &["('[' || repeat('1,', least(#, 15999)) || '1]')"],
        DataType::Geometry(_) | DataType::Geography(_) => SHAPES,
        DataType::Array(Element::Text(_)) => ARRAYS,
        DataType::Array(_) => &["array_fill(1, ARRAY[# / 4])", "ARRAY[#]"],
    };
    format!("{}::{}", pick(choices, random), data_type.name())
}

fn values(arguments: &[Argument], random: &mut Random) -> Vec<String> {
    let (text, texts) = (DataType::Text(None), TYPES[TYPES.len() - 2]);
    let same = pick(&[text, texts, DataType::Jsonb], random);
    let one = |argument: &Argument| match argument {
        Argument::Is(data_type) => value(*data_type, random),
        Argument::Any => value(
            pick(&[text, texts, DataType::Jsonb, DataType::Bytea], random),
            random,
        ),
        Argument::Same => value(same, random),
        Argument::Array => value(texts, random),
        Argument::Element => value(text, random),
        Argument::Range => "numrange(0, #)".to_owned(),
        Argument::Multirange => {
            "(SELECT range_agg(numrange(i, i + 0.5)) FROM generate_series(1, # / 64) i)".to_owned()
        }
        Argument::Bound => value(DataType::Numeric(None), random),
    };
    arguments.iter().map(one).collect()
}

/// Whether a value of it can be long.
fn is_long(argument: &Argument) -> bool {
    use DataType::*;
    !matches!(
        argument,
        Argument::Is(
            Bool | Int2
                | Int4
                | Int8
                | Float4
                | Float8
                | Numeric(_)
                | Uuid
                | Date
                | Timestamp
                | TimestampTz
                | Interval
        )
    )
}

/// Statements in which an expression is folded, computed by the executor, by a core for a condition, and by a core
/// for a write. Each has arguments and a size of its own.
fn everywhere(
    name: &str,
    random: &mut Random,
    mut make: impl FnMut(&mut Random) -> String,
) -> [Case; 4] {
    ["folded", "executor", "core", "write"].map(|place| {
        let (e, size) = (make(random), pick(&SIZES, random));
        // In the name of an operator the character is written as ♯.
        let with = |n: &str| e.replace('#', n).replace('♯', "#");
        let sql = match place {
            "folded" => format!("SELECT ({}) IS NULL", with(&size.to_string())),
            "executor" => format!(
                "SELECT count({}) FROM generate_series({size}, {}) n",
                with("n"),
                size + ROWS
            ),
            "core" => format!("SELECT id FROM rows_{size} WHERE ({}) IS NULL", with("n")),
            _ => format!(
                "UPDATE rows_{size} SET b = ({}) IS NULL WHERE id = 1",
                with("n")
            ),
        };
        Case::new(format!("call {name} {place}"), move || sql.clone())
    })
}

/// `choices`: how often each function is called in each place.
pub fn cases(choices: u64, random: &mut Random) -> Vec<Case> {
    let mut cases = Vec::new();
    for _ in 0..choices {
        for function in functions::reference() {
            let call = |random: &mut Random| {
                let mut arguments = values(function.arguments, random);
                if function.variadic && function.arguments.iter().all(is_long) {
                    let last = arguments.last().cloned();
                    arguments
                        .extend(std::iter::repeat_n(last, pick(&[0, 1, 99], random)).flatten());
                }
                let name = function.name.replace('#', "♯");
                match (function.is_operator(), &arguments[..]) {
                    (true, [left, right]) => format!("{left} {name} {right}"),
                    (true, _) => format!("{name} {}", arguments.concat()),
                    (false, _) => format!("{name}({})", arguments.join(", ")),
                }
            };
            cases.extend(everywhere(function.name, random, call));
        }
        for to in TYPES {
            for from in [TYPES[4], pick(TYPES, random)] {
                let cast =
                    |random: &mut Random| format!("({})::{}", value(from, random), to.name());
                cases.extend(everywhere("cast", random, cast));
            }
            for operator in ["=", "<", "IS DISTINCT FROM"] {
                let compare =
                    |r: &mut Random| format!("{} {operator} {}", value(*to, r), value(*to, r));
                cases.extend(everywhere("comparison", random, compare));
            }
        }
        cases.extend(set_functions(random));
        cases.extend(aggregates(random));
    }
    cases
}

fn set_functions(random: &mut Random) -> Vec<Case> {
    let mut cases = Vec::new();
    for (name, types) in functions::set_functions() {
        let name = name.split('.').next().unwrap_or(name);
        for size in SIZES {
            let arguments: Vec<String> = types.iter().map(|t| value(*t, random)).collect();
            let call = format!("{name}({})", arguments.join(", ").replace('#', "n"));
            let sql = format!("SELECT count(*) FROM rows_{size}, {call}");
            cases.push(Case::new(format!("call {name} rows"), move || sql.clone()));
        }
    }
    cases
}

/// The table does not tell the arguments of an aggregate, so each is tried with several.
fn aggregates(random: &mut Random) -> Vec<Case> {
    let mut cases = Vec::new();
    for name in functions::aggregates() {
        let text = "repeat('a', n) || id";
        let lists = [
            text.to_owned(),
            format!("{text}, {text}"),
            format!("{text}, id"),
            "n".to_owned(),
        ];
        for arguments in lists {
            let rows = format!("rows_{}, generate_series(1, 20) g", pick(&SIZES, random));
            let forms = [
                format!("SELECT {name}({arguments}) IS NULL FROM {rows}"),
                format!("SELECT {name}(DISTINCT {arguments}) IS NULL FROM {rows} GROUP BY g"),
                format!(
                    "SELECT count(v) FROM (SELECT {name}({arguments}) OVER (ORDER BY id, g) v FROM {rows}) x"
                ),
            ];
            cases.extend(
                forms.map(|sql| Case::new(format!("aggregate {name}"), move || sql.clone())),
            );
        }
    }
    cases
}
