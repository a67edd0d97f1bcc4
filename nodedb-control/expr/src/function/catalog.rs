//! Functions that read the catalog: definitions, comments, and the names behind OIDs.

use nodedb_types::datatype::table::bit::BIT;
use nodedb_types::datatype::table::identifier::{OID, REGCLASS};
use nodedb_types::datatype::table::string::NAME;
use nodedb_types::{DataType, Result, Value};

use super::registry::OIDS_TYPE;
use super::{
    Argument, BOOL, Function, INT4, INT8, Kernel, Returns, TEXT, TEXT_TYPE, arguments,
    wrong_arguments,
};
use crate::catalog::Registry;
use crate::catalog::lookup::{CatalogLookup, Definition};

/// The name of the internal function that implements `pg_partition_ancestors`.
pub const PARTITION_ANCESTORS: &str = "partition_ancestors";

/// The OID of an object.
const OBJECT: Argument = Argument::Is(OID);

/// The catalog tables of the objects that belong to no database.
const SHARED_CATALOGS: [&str; 3] = ["pg_authid", "pg_database", "pg_tablespace"];

type Look = fn(&[Value], &dyn CatalogLookup) -> Result<Value>;

const fn lookup(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: Look,
    summary: &'static str,
) -> Function {
    Function::new(
        name,
        arguments,
        Returns::Is(returns),
        Kernel::Access(kernel),
        summary,
    )
}

const fn defined(name: &'static str, arguments: &'static [Argument], kernel: Look) -> Function {
    lookup(
        name,
        arguments,
        TEXT_TYPE,
        kernel,
        "the definition of an object, or a part of it",
    )
}

const fn commented(name: &'static str, arguments: &'static [Argument]) -> Function {
    lookup(
        name,
        arguments,
        TEXT_TYPE,
        comment,
        "the comment of an object",
    )
}

const fn visible(name: &'static str, kernel: Look) -> Function {
    lookup(
        name,
        &[OBJECT],
        DataType::Bool,
        kernel,
        "whether an object is found without its schema",
    )
}

pub(super) static FUNCTIONS: &[Function] = &[
    defined("pg_get_expr", &[TEXT, OBJECT], expression),
    defined("pg_get_expr", &[TEXT, OBJECT, BOOL], expression),
    defined("pg_get_function_arg_default", &[OBJECT, INT4], |v, l| {
        arguments!(v, _, Value::Int4(number) => {
            definition(Definition::ArgumentDefault(usize::try_from(*number).unwrap_or(0)), v, l)
        })
    }),
    defined("pg_get_indexdef", &[OBJECT], |v, l| {
        definition(Definition::Index, v, l)
    }),
    defined("pg_get_indexdef", &[OBJECT, INT4, BOOL], |v, l| match v {
        [_, Value::Int4(number @ 1..), _] => {
            definition(Definition::IndexColumn(*number as usize), v, l)
        }
        _ => definition(Definition::Index, v, l),
    }),
    defined("pg_get_constraintdef", &[OBJECT], |v, l| {
        definition(Definition::Constraint, v, l)
    }),
    defined("pg_get_constraintdef", &[OBJECT, BOOL], |v, l| {
        definition(Definition::Constraint, v, l)
    }),
    defined("pg_get_triggerdef", &[OBJECT], |v, l| {
        definition(Definition::Trigger, v, l)
    }),
    defined("pg_get_triggerdef", &[OBJECT, BOOL], |v, l| {
        definition(Definition::Trigger, v, l)
    }),
    defined("pg_get_statisticsobjdef", &[OBJECT], |v, l| {
        definition(Definition::Statistics, v, l)
    }),
    defined("pg_get_statisticsobjdef_columns", &[OBJECT], |v, l| {
        definition(Definition::StatisticsColumns, v, l)
    }),
    defined("pg_get_viewdef", &[OBJECT], view),
    defined("pg_get_viewdef", &[OBJECT, BOOL], view),
    defined("pg_get_viewdef", &[OBJECT, INT4], view),
    defined("pg_get_viewdef", &[TEXT], view),
    defined("pg_get_viewdef", &[TEXT, BOOL], view),
    defined("pg_get_ruledef", &[OBJECT], |v, l| {
        definition(Definition::Rule, v, l)
    }),
    defined("pg_get_ruledef", &[OBJECT, BOOL], |v, l| {
        definition(Definition::Rule, v, l)
    }),
    defined("pg_get_functiondef", &[OBJECT], |v, l| {
        definition(Definition::Routine, v, l)
    }),
    defined("pg_get_function_arguments", &[OBJECT], |v, l| {
        definition(Definition::Arguments, v, l)
    }),
    defined("pg_get_function_identity_arguments", &[OBJECT], |v, l| {
        definition(Definition::IdentityArguments, v, l)
    }),
    defined("pg_get_function_result", &[OBJECT], |v, l| {
        definition(Definition::Result, v, l)
    }),
    defined("pg_get_function_sqlbody", &[OBJECT], |v, l| {
        definition(Definition::Body, v, l)
    }),
    defined("pg_get_partkeydef", &[OBJECT], |v, l| {
        definition(Definition::PartitionKey, v, l)
    }),
    defined("pg_get_partition_constraintdef", &[OBJECT], |v, l| {
        definition(Definition::PartitionConstraint, v, l)
    }),
    lookup(
        PARTITION_ANCESTORS,
        &[INT8],
        OIDS_TYPE,
        |v, l| arguments!(v, Value::Int8(oid) => Ok(l.ancestors(*oid).into())),
        "the OIDs of a partition and of the tables above it",
    ),
    lookup(
        "pg_partition_root",
        &[Argument::Is(REGCLASS)],
        REGCLASS,
        |v, l| arguments!(v, Value::Int8(oid) => Ok(l.ancestors(*oid).last().copied().into())),
        "the OID of the table at the top of a tree of partitions",
    ),
    commented("obj_description", &[OBJECT]),
    commented("obj_description", &[OBJECT, TEXT]),
    lookup(
        "shobj_description",
        &[OBJECT, TEXT],
        TEXT_TYPE,
        |v, l| match v {
            [_, Value::Text(class)] if SHARED_CATALOGS.contains(&class.as_str()) => comment(v, l),
            _ => Ok(Value::Null),
        },
        "the comment of a role or a database",
    ),
    commented("col_description", &[OBJECT, INT4]),
    visible("pg_table_is_visible", |v, l| {
        is_visible(Registry::Relation, v, l)
    }),
    visible("pg_type_is_visible", |v, l| {
        is_visible(Registry::Type, v, l)
    }),
    visible("pg_function_is_visible", |v, l| {
        is_visible(Registry::Signature, v, l)
    }),
    lookup(
        "format_type",
        &[OBJECT, INT4],
        TEXT_TYPE,
        format_type,
        "a type's name",
    )
    .sees_null(),
    lookup(
        "pg_get_userbyid",
        &[OBJECT],
        NAME,
        |v, l| arguments!(v, Value::Int8(oid) => Ok(l.role_name(*oid).unwrap_or_else(|| format!("unknown (OID={oid})")).into())),
        "name of a role",
    ),
    lookup(
        "pg_my_temp_schema",
        &[],
        OID,
        |_, l| Ok(l.temporary_schema().into()),
        "the OID of the session's temporary schema, or 0",
    ),
    // The catalog of a session does not have those of others.
    super::row(
        "pg_is_other_temp_schema",
        &[OBJECT],
        DataType::Bool,
        |_| Ok(false.into()),
        "whether a schema is the temporary one of another session",
    ),
];

/// The arguments are the OID, and at the end whether the text is for people.
fn definition(what: Definition, values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [Value::Int8(oid), more @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    Ok(lookup
        .definition(what, *oid, more.last() == Some(&Value::Bool(true)))
        .into())
}

fn expression(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [Value::Text(tree), more @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let is_pretty = more.last() == Some(&Value::Bool(true));
    Ok(lookup.expression(tree, is_pretty).into())
}

fn view(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    match values {
        [Value::Text(name), more @ ..] => {
            let oid = Value::from(lookup.oid_of(Registry::Relation, name, true)?);
            definition(Definition::View, &[&[oid], more].concat(), lookup)
        }
        [_, Value::Int4(width)] => definition(Definition::WrappedView(*width), values, lookup),
        _ => definition(Definition::View, values, lookup),
    }
}

fn comment(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    Ok(match values {
        [Value::Int8(oid)] => lookup.comment(*oid, None, 0),
        [Value::Int8(oid), Value::Text(class)] => lookup.comment(*oid, Some(class), 0),
        [Value::Int8(oid), Value::Int4(column)] => lookup.comment(*oid, Some("pg_class"), *column),
        _ => return Err(wrong_arguments(values)),
    }
    .into())
}

fn is_visible(registry: Registry, values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid) => Ok(lookup.is_visible(registry, *oid).into()))
}

fn format_type(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    Ok(match values {
        // `character` would be read as `character(1)`.
        [Value::Int8(oid), Value::Int4(-1)]
            if let Some(of) = u32::try_from(*oid).ok().and_then(DataType::from_oid)
                && of.element_or_self() == DataType::BPCHAR =>
        {
            of.name().into()
        }
        // `bit` would be read as `bit(1)`, so it has quotes unless the modifier is not given.
        [Value::Int8(oid), Value::Null] if *oid == i64::from(BIT.oid()) => {
            Value::Text(BIT.plain_name().into())
        }
        [Value::Int8(oid), Value::Int4(modifier)] => lookup.format_type(*oid, *modifier).into(),
        [Value::Int8(oid), _] => lookup.format_type(*oid, -1).into(),
        _ => Value::Null,
    })
}
