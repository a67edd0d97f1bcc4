//! Built-in functions, operators, casts, access methods and operator classes, from the tables that the binder uses.
//!
//! Their OIDs are positions in these lists, so they can change with a release.

use std::collections::HashMap;
use std::sync::LazyLock;

use nodedb_bridge::op::CONTRACTS;
use nodedb_expr::coercion::{casts_explicitly, casts_implicitly, casts_on_assignment};
use nodedb_expr::function::{Argument, Function, Returns, reference};
use nodedb_expr::oid::{OWNER_OID, PG_CATALOG_OID};
use nodedb_expr::volatility::Volatility;
use nodedb_types::DataType;
use nodedb_types::datatype::TYPES;
use nodedb_types::datatype::table::Comparison;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::string::VARCHAR;

use super::pg_type::{ARRAY_STATISTICS, ARRAY_SUBSCRIPTS, built_in_types};
use super::{Row, Snapshot, Table, named, numbers};

pub(super) static TABLES: &[Table] = &[
    named("pg_aggregate", aggregates),
    named("pg_operator", |snapshot| {
        operators()
            .into_iter()
            .chain(super::indirect::operators(snapshot))
            .collect()
    }),
    named("pg_cast", |snapshot| {
        casts()
            .into_iter()
            .chain(super::indirect::casts(snapshot))
            .collect()
    }),
    named("pg_am", methods),
    named("pg_opclass", classes),
    named("pg_opfamily", families),
];

/// First OIDs. `pg_dump` takes casts and methods from 16384 on for a user's.
const CAST_OIDS: i64 = 10_000;
const METHOD_OIDS: i64 = 14_000;
const ROUTINE_OIDS: i64 = 100_000;
const OPERATOR_OIDS: i64 = 200_000;
const CLASS_OIDS: i64 = 300_000;

const ANY: i64 = 2276;
const ANY_ARRAY: i64 = 2277;
const INTERNAL: i64 = 2281;
const ANY_ELEMENT: i64 = 2283;

pub(super) struct Signature {
    pub name: String,
    /// `prokind`.
    kind: &'static str,
    pub arguments: Vec<i64>,
    returns: i64,
    function: Option<&'static Function>,
    returns_set: bool,
}

impl Signature {
    fn new(name: &str, kind: &'static str, arguments: Vec<i64>, returns: i64) -> Signature {
        Signature {
            name: name.to_owned(),
            kind,
            arguments,
            returns,
            function: None,
            returns_set: false,
        }
    }

    fn of(function: &'static Function) -> Signature {
        let argument = |argument: &Argument| match argument {
            Argument::Is(of) => of.oid().into(),
            Argument::Any => ANY,
            Argument::Array => ANY_ARRAY,
            Argument::Same
            | Argument::Element
            | Argument::Range
            | Argument::Multirange
            | Argument::Bound => ANY_ELEMENT,
        };
        let returns = match function.returns {
            Returns::Is(of) => of.oid().into(),
            _ => ANY_ELEMENT,
        };
        Signature {
            function: Some(function),
            ..Signature::new(
                function.name,
                "f",
                function.arguments.iter().map(argument).collect(),
                returns,
            )
        }
    }
}

static ROUTINES: LazyLock<Vec<Signature>> = LazyLock::new(|| {
    let mut all: Vec<Signature> = reference()
        .filter(|function| !function.is_operator())
        .map(Signature::of)
        .collect();
    all.extend(
        nodedb_expr::aggregate::aggregates()
            .map(|name| Signature::new(name, "a", vec![ANY], ANY_ELEMENT)),
    );
    for (name, arguments) in
        nodedb_expr::function::set::set_functions().filter(|(name, _)| !name.contains('.'))
    {
        let arguments = arguments.iter().map(|of| of.oid().into()).collect();
        all.push(Signature {
            returns_set: true,
            ..Signature::new(name, "f", arguments, ANY_ELEMENT)
        });
    }
    all.extend(operator_functions());
    let types = built_in_types().into_iter();
    let mut prefixes: Vec<(String, i64)> = types.map(|own| (own.functions, own.oid)).collect();
    prefixes.extend(["enum_", "domain_"].map(|prefix| (prefix.to_owned(), ANY)));
    prefixes.sort_unstable();
    prefixes.dedup_by(|a, b| a.0 == b.0);
    all.extend(
        prefixes
            .iter()
            .flat_map(|(prefix, of)| io_functions(prefix, *of))
            // Some of them can be called, and so are listed already.
            .filter(|own| nodedb_expr::function::overloads(&own.name).is_empty()),
    );
    for (name, returns) in [
        (ARRAY_SUBSCRIPTS, INTERNAL),
        (ARRAY_STATISTICS, DataType::Bool.oid().into()),
    ] {
        all.push(Signature::new(name, "f", vec![INTERNAL], returns));
    }
    all
});

/// The functions behind operators and operator classes. [`io_functions`] has those of types.
fn operator_functions() -> impl Iterator<Item = Signature> {
    use nodedb_expr::function::operator_function::Operation::{Absent, Cast, Input, Output, Send};
    use nodedb_expr::function::operator_function::{BY_NAME, type_oid};
    let unlisted = BY_NAME
        .iter()
        .filter(|(name, _)| nodedb_expr::function::overloads(name).is_empty());
    unlisted
        .flat_map(|(name, all)| all.iter().map(move |own| (name, own)))
        .filter(|(_, own)| !matches!(own.operation, Absent | Cast | Input | Output | Send))
        .filter_map(|(name, own)| {
            let oid = |name: &&str| type_oid(name).map(i64::from);
            let operands = own.operands.iter().map(oid).collect::<Option<_>>()?;
            Some(Signature::new(name, "f", operands, oid(&own.returns)?))
        })
}

/// The signatures of the four functions that read and write the text form and the binary form of a type.
fn io_functions(prefix: &str, of: i64) -> [Signature; 4] {
    const CSTRING: i64 = 2275;
    let [oid, int4, bytea] = [OID, DataType::Int4, DataType::Bytea].map(|own| i64::from(own.oid()));
    let (of, more) = match prefix {
        "array_" => (ANY_ARRAY, vec![oid, int4]),
        "enum_" => (3500, vec![oid]),
        "range_" => (3831, vec![oid, int4]),
        "multirange_" => (4537, vec![oid, int4]),
        "record_" | "domain_" | "bpchar" | "varchar" | "numeric_" | "bit_" | "varbit_"
        | "interval_" | "time_" | "timetz_" | "timestamp_" | "timestamptz_" => {
            (of, vec![oid, int4])
        }
        _ => (of, Vec::new()),
    };
    let new = |ending, arguments, returns| {
        Signature::new(&format!("{prefix}{ending}"), "f", arguments, returns)
    };
    [
        new("in", [&[CSTRING], &more[..]].concat(), of),
        new("out", vec![of], CSTRING),
        new("recv", [&[INTERNAL], &more[..]].concat(), of),
        new("send", vec![of], bytea),
    ]
}

pub(super) fn routines() -> impl DoubleEndedIterator<Item = (i64, &'static Signature)> {
    ROUTINES
        .iter()
        .enumerate()
        .map(|(at, own)| (ROUTINE_OIDS + at as i64, own))
}

/// The OID of the first built-in function of this name; 0 if there is none.
pub(super) fn oid_of(name: &str) -> i64 {
    static OIDS: LazyLock<HashMap<&str, i64>> = LazyLock::new(|| {
        routines()
            .rev()
            .map(|(oid, own)| (&*own.name, oid))
            .collect()
    });
    OIDS.get(name).copied().unwrap_or(0)
}

/// Returns the `pg_proc` rows of the built-in functions.
pub(super) fn procedures() -> impl Iterator<Item = Row> {
    routines().map(|(oid, own)| row! {
        oid: oid, proname: &*own.name, pronamespace: PG_CATALOG_OID, proowner: OWNER_OID, prolang: 12, procost: 1.0f32,
        provariadic: own.arguments.last().copied().filter(|_| own.function.is_some_and(|function| function.variadic)).unwrap_or(0),
        prokind: own.kind,
        proisstrict: own.function.is_none_or(|function| function.strict),
        proretset: own.returns_set,
        provolatile: match own.function.map(|function| function.volatility) {
            Some(Volatility::Volatile) => "v",
            Some(Volatility::Stable) => "s",
            _ => "i",
        },
        proparallel: "s", pronargs: own.arguments.len() as i16, prorettype: own.returns, proargtypes: numbers(&own.arguments), prosrc: &*own.name,
    })
}

fn aggregates(snapshot: &Snapshot) -> Vec<Row> {
    routines()
        .filter(|(_, own)| own.kind == "a")
        .map(|(oid, _)| row! { aggfnoid: oid, aggkind: "n", aggtranstype: INTERNAL })
        .chain(super::routine::aggregates(snapshot))
        .collect()
}

static OPERATORS: LazyLock<Vec<Signature>> = LazyLock::new(|| {
    let mut all: Vec<Signature> = reference()
        .filter(|function| function.is_operator())
        .map(Signature::of)
        .collect();
    for known in TYPES {
        let count = match known.comparison {
            Comparison::None => 0,
            Comparison::Equality => 2,
            Comparison::Order => 6,
        };
        let new = |name| {
            Signature::new(
                name,
                "f",
                vec![known.oid.into(); 2],
                DataType::Bool.oid().into(),
            )
        };
        all.extend(
            ["=", "<>", "<", "<=", ">", ">="]
                .into_iter()
                .take(count)
                .map(new),
        );
    }
    all
});

pub(super) fn all_operators() -> impl Iterator<Item = (i64, &'static Signature)> {
    (OPERATOR_OIDS..).zip(OPERATORS.iter())
}

/// Returns the OID of the built-in operator `name` whose two operands have the type `of`. Returns 0 if there is no such
/// operator.
pub(super) fn operator_oid(name: &str, of: DataType) -> i64 {
    let find = |of: i64| {
        OPERATORS
            .iter()
            .position(|own| own.arguments == [of; 2] && own.name == name)
    };
    let found = find(of.oid().into()).or_else(|| find(ANY_ELEMENT));
    found.map_or(0, |at| OPERATOR_OIDS + at as i64)
}

fn operators() -> Vec<Row> {
    let row = |(at, own): (usize, &Signature)| {
        row! {
            oid: OPERATOR_OIDS + at as i64, oprname: &*own.name, oprnamespace: PG_CATALOG_OID, oprowner: OWNER_OID,
            oprkind: if own.arguments.len() == 1 { "l" } else { "b" },
            oprcanmerge: own.name == "=", oprcanhash: own.name == "=",
            oprleft: own.arguments.iter().copied().rev().nth(1).unwrap_or(0),
            oprright: own.arguments.last().copied().unwrap_or(0),
            oprresult: own.returns,
        }
    };
    OPERATORS.iter().enumerate().map(row).collect()
}

/// Without those through text, which every type has.
fn casts() -> Vec<Row> {
    let pairs = TYPES
        .iter()
        .flat_map(|from| TYPES.iter().map(move |to| (from, to)));
    let pairs = pairs.filter(|(from, to)| {
        from.oid != to.oid
            && (from.category == "S") == (to.category == "S")
            && [from, to]
                .iter()
                .all(|own| own.category == "S" || !matches!(own.data_type, DataType::Text(_)))
            && casts_explicitly(from.data_type, to.data_type)
    });
    let context = |from, to| {
        if casts_implicitly(from, to) {
            "i"
        } else if casts_on_assignment(from, to) {
            "a"
        } else {
            "e"
        }
    };
    pairs.zip(CAST_OIDS..).map(|((from, to), oid)| row! {
        oid: oid, castsource: i64::from(from.oid), casttarget: i64::from(to.oid), castcontext: context(from.data_type, to.data_type), castmethod: "i",
    }).collect()
}

/// With PostgreSQL's OIDs where it has them.
static METHODS: LazyLock<Vec<(i64, &str)>> = LazyLock::new(|| {
    let mut all = vec![
        (2, "heap"),
        (403, "btree"),
        (405, "hash"),
        (783, "gist"),
        (2742, "gin"),
        (3580, "brin"),
        (4000, "spgist"),
    ];
    let own = CONTRACTS.iter().flat_map(|contract| {
        [contract.method]
            .into_iter()
            .chain(contract.aliases.iter().copied())
    });
    let own: Vec<_> = (METHOD_OIDS..)
        .zip(own)
        .filter(|(_, name)| all.iter().all(|(_, known)| known != name))
        .collect();
    all.extend(own);
    all
});

pub(super) fn method_oid(name: &str) -> i64 {
    METHODS
        .iter()
        .find(|(_, known)| *known == name)
        .map_or(0, |(oid, _)| *oid)
}

fn methods(_: &Snapshot) -> Vec<Row> {
    METHODS.iter().map(|(oid, name)| row! { oid: *oid, amname: *name, amtype: if *name == "heap" { "t" } else { "i" } }).collect()
}

struct Class {
    method: &'static str,
    name: String,
    /// The OID of its type.
    of: i64,
    is_default: bool,
}

/// The operator classes of `hstore`, `ltree` and the geometric types: the methods, the name, and the name of the type.
/// The first class of a type for a method is the default.
const NAMED_CLASSES: &[(&[&str], &str, &str)] = &[
    (&["btree"], "btree_hstore_ops", "hstore"),
    (&["hash"], "hash_hstore_ops", "hstore"),
    (&["gin"], "gin_hstore_ops", "hstore"),
    (&["gist"], "gist_hstore_ops", "hstore"),
    (&["btree"], "ltree_ops", "ltree"),
    (&["gist"], "gist_ltree_ops", "ltree"),
    (&["gist"], "gist__ltree_ops", "_ltree"),
    (&["gist"], "point_ops", "point"),
    (&["spgist"], "quad_point_ops", "point"),
    (&["spgist"], "kd_point_ops", "point"),
    (&["gist", "spgist"], "box_ops", "box"),
    (&["brin"], "box_inclusion_ops", "box"),
    (&["gist", "spgist"], "poly_ops", "polygon"),
    (&["gist"], "circle_ops", "circle"),
];

/// Whether `name` is one of [`NAMED_CLASSES`], and a default.
pub(super) fn is_named_default(name: &str) -> bool {
    let mut same = NAMED_CLASSES.iter().filter(|own| own.1 == name);
    same.any(|(methods, _, of)| {
        let mut all = NAMED_CLASSES.iter();
        all.find(|own| own.0 == *methods && own.2 == *of)
            .is_some_and(|first| first.1 == name)
    })
}

static CLASSES: LazyLock<Vec<Class>> = LazyLock::new(|| {
    let mut all = Vec::new();
    let mut add = |method, name: String, of: i64, is_default| {
        all.push(Class {
            method,
            name,
            of,
            is_default,
        })
    };
    let spatial = [DataType::Geometry(None), DataType::Geography(None)];
    for own in &nodedb_bridge::op::spatial::OPERATOR_CLASSES {
        let of = spatial[usize::from(own.is_geodetic)].oid().into();
        add(own.method, own.name.to_owned(), of, own.is_default);
    }
    for of in spatial {
        for method in ["btree", "hash"] {
            let name = format!("{method}_{}_ops", of.catalog_name());
            add(method, name, of.oid().into(), true);
        }
    }
    for &(methods, name, of) in NAMED_CLASSES {
        let of = nodedb_expr::function::operator_function::type_oid(of).map_or(0, i64::from);
        for &method in methods {
            add(method, name.to_owned(), of, is_named_default(name));
        }
    }
    for known in TYPES
        .iter()
        .filter(|known| known.comparison != Comparison::None && !spatial.contains(&known.data_type))
        .filter(|known| NAMED_CLASSES.iter().all(|own| own.2 != known.catalog_name))
    {
        let (name, of) = (known.catalog_name, i64::from(known.oid));
        for method in ["btree", "hash", "gist"] {
            add(method, format!("{name}_ops"), of, true);
        }
        add("brin", format!("{name}_minmax_ops"), of, true);
        match name {
            "text" | "varchar" | "bpchar" => add("btree", format!("{name}_pattern_ops"), of, false),
            "jsonb" | "tsvector" => add("gin", format!("{name}_ops"), of, true),
            "vector" | "halfvec" | "sparsevec" | "bit" => {
                let distances: &[&str] = if name == "bit" {
                    &["hamming", "jaccard"]
                } else {
                    &["l2", "ip", "cosine", "l1"]
                };
                for method in ["hnsw", "ivfflat"] {
                    distances.iter().for_each(|distance| {
                        add(method, format!("{name}_{distance}_ops"), of, false)
                    });
                }
            }
            _ => {}
        }
    }
    let text = i64::from(DataType::Text(None).oid());
    add(
        "gin",
        "jsonb_path_ops".to_owned(),
        DataType::Jsonb.oid().into(),
        false,
    );
    add("gin", "gin_trgm_ops".to_owned(), text, false);
    add("gist", "gist_trgm_ops".to_owned(), text, false);
    for (_, method) in METHODS.iter().filter(|(_, name)| *name != "heap") {
        add(method, "array_ops".to_owned(), ANY_ARRAY, true);
        add(method, "any_ops".to_owned(), ANY_ELEMENT, true);
    }
    all
});

/// Returns the OID of an index column's operator class: the class called `name`, or else the default class for the type
/// `of`.
pub(super) fn class_oid(method: &str, name: Option<&str>, of: DataType) -> i64 {
    let own = match of {
        DataType::Array(_) => ANY_ARRAY,
        DataType::Text(_) if of.without_modifier() == VARCHAR => DataType::Text(None).oid().into(),
        other => other.oid().into(),
    };
    let find = |is_it: &dyn Fn(&Class) -> bool| {
        CLASSES
            .iter()
            .position(|class| is_it(class) && class.method == method)
    };
    let found = name.and_then(|name| find(&|class| class.name == name));
    let found = found.or_else(|| {
        [own, ANY_ELEMENT]
            .into_iter()
            .find_map(|of| find(&|class| class.of == of && class.is_default))
    });
    found.map_or(0, |at| CLASS_OIDS + at as i64)
}

fn classes(_: &Snapshot) -> Vec<Row> {
    CLASSES.iter().zip(CLASS_OIDS..).map(|(class, oid)| row! {
        oid: oid, opcmethod: method_oid(class.method), opcname: &*class.name, opcnamespace: PG_CATALOG_OID, opcowner: OWNER_OID,
        opcfamily: oid, opcintype: class.of, opcdefault: class.is_default,
    }).collect()
}

/// Each class has a family of its own.
fn families(_: &Snapshot) -> Vec<Row> {
    CLASSES.iter().zip(CLASS_OIDS..).map(|(class, oid)| row! {
        oid: oid, opfmethod: method_oid(class.method), opfname: &*class.name, opfnamespace: PG_CATALOG_OID, opfowner: OWNER_OID,
    }).collect()
}
