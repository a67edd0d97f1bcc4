//! Properties of relations, indexes, collations and tablespaces, and the visibility of objects.

use std::collections::VecDeque;

use nodedb_types::datatype::table::identifier::REGCLASS;
use nodedb_types::trigger::Event;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Columns, look, look_rows};
use crate::catalog::lookup::{CatalogLookup, CatalogRow, Object};
use crate::function::{
    Argument, BOOL, Function, INT2, INT4, INT8, TEXT, TEXT_TYPE, arguments, wrong_arguments,
};
use crate::publication::is_publishable;

const B: DataType = DataType::Bool;
const I: DataType = DataType::Int4;
const RELATION: Argument = Argument::Is(REGCLASS);
const VISIBLE: &str = "whether an object is found without its schema";
const NO_WORK: &str = "0: an index is always up to date";

static TREE: Columns = Columns::new(&[
    ("relid", REGCLASS),
    ("parentrelid", REGCLASS),
    ("isleaf", B),
    ("level", I),
]);

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    look("pg_collation_is_visible", &[INT8], B, |v, l| is_first("pg_collation", "collname", "collnamespace", v, l), VISIBLE),
    look("pg_conversion_is_visible", &[INT8], B, |v, l| is_visible("pg_conversion", "connamespace", v, l), VISIBLE),
    look("pg_opclass_is_visible", &[INT8], B, |v, l| is_visible("pg_opclass", "opcnamespace", v, l), VISIBLE),
    look("pg_operator_is_visible", &[INT8], B, |v, l| is_visible("pg_operator", "oprnamespace", v, l), VISIBLE),
    look("pg_opfamily_is_visible", &[INT8], B, |v, l| is_visible("pg_opfamily", "opfnamespace", v, l), VISIBLE),
    look("pg_statistics_obj_is_visible", &[INT8], B, |v, l| is_first("pg_statistic_ext", "stxname", "stxnamespace", v, l), VISIBLE),
    look("pg_ts_config_is_visible", &[INT8], B, |v, l| is_first("pg_ts_config", "cfgname", "cfgnamespace", v, l), VISIBLE),
    look("pg_ts_dict_is_visible", &[INT8], B, |v, l| is_visible("pg_ts_dict", "dictnamespace", v, l), VISIBLE),
    look("pg_ts_parser_is_visible", &[INT8], B, |v, l| is_visible("pg_ts_parser", "prsnamespace", v, l), VISIBLE),
    look("pg_ts_template_is_visible", &[INT8], B, |v, l| is_visible("pg_ts_template", "tmplnamespace", v, l), VISIBLE),
    look("pg_relation_is_publishable", &[RELATION], B, relation_is_publishable, "whether a publication can have the table"),
    look("pg_relation_is_updatable", &[RELATION, BOOL], I, relation_is_updatable, "the sum of 4, 8 and 16 if `UPDATE`, `INSERT` and `DELETE` work"),
    look("pg_column_is_updatable", &[RELATION, INT2, BOOL], B, column_is_updatable, "whether `UPDATE` can set a column"),
    look("pg_indexam_has_property", &[INT8, TEXT], B, method_has, "whether an index method has a property"),
    look("pg_index_has_property", &[RELATION, TEXT], B, index_has, "whether an index has a property"),
    look("pg_index_column_has_property", &[RELATION, INT4, TEXT], B, index_column_has, "whether a column of an index has a property"),
    look_rows("pg_partition_tree", &[RELATION], |_| TREE.array_type(), partition_tree, "a row for a partitioned table or index, and for each partition below it"),
    look("pg_collation_actual_version", &[INT8], TEXT_TYPE, |v, l| of_existing("pg_collation", "collation", Value::Null, v, l), "NULL: collations have no versions"),
    look("pg_database_collation_actual_version", &[INT8], TEXT_TYPE, |v, l| of_existing("pg_database", "database", Value::Null, v, l), "NULL: collations have no versions"),
    look("pg_tablespace_location", &[INT8], TEXT_TYPE, tablespace_location, "the URL of a tablespace, or an empty text for `pg_default`"),
    look("brin_summarize_new_values", &[RELATION], I, |v, l| maintain("brin", 0i32.into(), v, l), NO_WORK),
    look("brin_summarize_range", &[RELATION, INT8], I, |v, l| maintain("brin", 0i32.into(), v, l), NO_WORK),
    look("gin_clean_pending_list", &[RELATION], DataType::Int8, |v, l| maintain("gin", 0i64.into(), v, l), NO_WORK),
];

fn is_visible(
    table: &'static str,
    schema: &str,
    values: &[Value],
    lookup: &dyn CatalogLookup,
) -> Result<Value> {
    arguments!(values, Value::Int8(oid) => Ok(lookup.row(table, *oid).map(|own| lookup.searches(own.number(schema))).into()))
}

/// Works like [`is_visible`] for a kind of object of which several schemas can have one with the same name.
fn is_first(
    table: &'static str,
    name: &'static str,
    schema: &str,
    values: &[Value],
    lookup: &dyn CatalogLookup,
) -> Result<Value> {
    let is_found = |oid: i64| {
        let own = lookup.row(table, oid)?;
        let namesakes = lookup.rows(table, name, &Value::Text(own.text(name)));
        let schemas = Vec::from_iter(namesakes.iter().map(|other| other.number(schema)));
        Some(lookup.first_searched(&schemas) == Some(own.number(schema)))
    };
    arguments!(values, Value::Int8(oid) => Ok(is_found(*oid).into()))
}

/// Returns `answer` if the object exists, and fails with 42704 otherwise.
fn of_existing(
    table: &'static str,
    kind: &str,
    answer: Value,
    values: &[Value],
    lookup: &dyn CatalogLookup,
) -> Result<Value> {
    // The tablespace 0 stands for the default one.
    arguments!(values, Value::Int8(oid) => if lookup.row(table, *oid).is_some() || (table, *oid) == ("pg_tablespace", 0) {
    Ok(answer)
    } else {
    Err(Failure::new(SqlState::UndefinedObject, format!("{kind} with OID {oid} does not exist")))
    })
}

fn tablespace_location(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let own = match values {
        [Value::Int8(oid)] => lookup.tablespace(*oid),
        _ => None,
    };
    let location = own.map(|own| own.location.clone()).unwrap_or_default();
    of_existing(
        "pg_tablespace",
        "tablespace",
        Value::Text(location),
        values,
        lookup,
    )
}

/// The events that a relation accepts. With `column`, only that column counts for `UPDATE`.
fn events(
    relation: &Value,
    column: Option<usize>,
    with_triggers: bool,
    lookup: &dyn CatalogLookup,
) -> Result<Vec<Event>> {
    let all = [Event::Update, Event::Insert, Event::Delete];
    Ok(match lookup.relation(relation)?.map(|own| own.object) {
        Some(Object::Table(table)) if table.materialized.is_none() => all.into(),
        Some(Object::View(view)) => {
            let works = |event: &Event| {
                let column = column.filter(|_| *event != Event::Delete);
                let has_column =
                    |own: Vec<bool>| column.is_none_or(|at| own.get(at) == Some(&true));
                (with_triggers && view.has_instead_of(*event))
                    || lookup
                        .updatable_columns(&view, *event, with_triggers)
                        .is_some_and(has_column)
            };
            all.into_iter().filter(works).collect()
        }
        _ => Vec::new(),
    })
}

fn relation_is_updatable(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let bit = |event: Event| match event {
        Event::Update => 4,
        Event::Insert => 8,
        _ => 16,
    };
    arguments!(values, relation, Value::Bool(with_triggers) => {
        Ok(Value::Int4(events(relation, None, *with_triggers, lookup)?.into_iter().map(bit).sum()))
    })
}

fn relation_is_publishable(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, relation => {
        let fits = |own| matches!(own, Object::Table(table) if is_publishable(&table));
        Ok(lookup.relation(relation)?.map(|own| fits(own.object)).into())
    })
}

fn column_is_updatable(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, relation, Value::Int2(number), Value::Bool(with_triggers) => {
        let Ok(at) = usize::try_from(i32::from(*number) - 1) else {
            return Ok(false.into());
        };
        let events = events(relation, Some(at), *with_triggers, lookup)?;
        Ok((events.contains(&Event::Update) && events.contains(&Event::Delete)).into())
    })
}

/// Properties, each with the index methods that have it.
type Properties = [(&'static str, &'static str)];

const OF_METHODS: &Properties = &[
    ("can_order", "btree"),
    ("can_unique", "btree"),
    ("can_multi_col", "btree gist gin brin"),
    ("can_exclude", "btree hash gist spgist"),
    ("can_include", "btree gist spgist"),
];

const OF_INDEXES: &Properties = &[
    ("clusterable", "btree gist"),
    ("index_scan", "btree hash gist spgist hnsw ivfflat"),
    ("bitmap_scan", "btree hash gist spgist gin brin"),
    ("backward_scan", "btree hash"),
];

const OF_COLUMNS: &Properties = &[
    ("asc", "btree"),
    ("desc", "btree"),
    ("nulls_first", "btree"),
    ("nulls_last", "btree"),
    ("orderable", "btree"),
    ("distance_orderable", "gist hnsw ivfflat"),
    ("returnable", "btree"),
    ("search_array", "btree"),
    ("search_nulls", "btree gist spgist brin"),
];

/// Whether a method has a property. `None` if the property is not one of `all`.
fn has(all: &Properties, method: &str, property: &str) -> Option<bool> {
    let (_, methods) = all
        .iter()
        .find(|own| own.0.eq_ignore_ascii_case(property))?;
    Some(methods.split(' ').any(|own| own == method))
}

/// The name of the index method with this OID.
fn method(oid: i64, lookup: &dyn CatalogLookup) -> Option<String> {
    let row = lookup.row("pg_am", oid)?;
    (row.text("amtype") == "i").then(|| row.text("amname"))
}

/// The row of an index in `pg_index`, and the name of its method.
fn index(oid: i64, lookup: &dyn CatalogLookup) -> Option<(CatalogRow, String)> {
    let row = lookup.rows("pg_index", "indexrelid", &oid.into()).pop()?;
    Some((
        row,
        method(lookup.row("pg_class", oid)?.number("relam"), lookup)?,
    ))
}

fn method_has(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid), Value::Text(property) => {
        Ok(method(*oid, lookup).and_then(|method| has(OF_METHODS, &method, property)).into())
    })
}

fn index_has(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid), Value::Text(property) => {
        Ok(index(*oid, lookup).and_then(|(_, method)| has(OF_INDEXES, &method, property)).into())
    })
}

fn index_column_has(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [Value::Int8(oid), Value::Int4(number), Value::Text(property)] = values else {
        return Err(wrong_arguments(values));
    };
    let is_column =
        |own: &(CatalogRow, String)| (1..=own.0.number("indnatts")).contains(&i64::from(*number));
    let Some((row, method)) = index(*oid, lookup).filter(is_column) else {
        return Ok(Value::Null);
    };
    let (property, options) = (property.to_ascii_lowercase(), row.text("indoption"));
    // A column of `INCLUDE` has no options.
    let option = options.split(' ').nth(*number as usize - 1);
    let option = option.and_then(|own| own.parse::<u8>().ok());
    let of_column = match (&*property, option) {
        ("asc", Some(option)) => option & 1 == 0,
        ("desc", Some(option)) => option & 1 != 0,
        ("nulls_last", Some(option)) => option & 2 == 0,
        ("nulls_first", Some(option)) => option & 2 != 0,
        (_, Some(_)) | ("returnable", None) => true,
        ("orderable" | "distance_orderable", None) => false,
        (_, None) => return Ok(Value::Null),
    };
    let of_method = has(OF_COLUMNS, &method, &property);
    Ok(of_method.map(|own| own && of_column).into())
}

/// The functions that finish the deferred work of an index. No index has any here.
fn maintain(
    wanted: &str,
    answer: Value,
    values: &[Value],
    lookup: &dyn CatalogLookup,
) -> Result<Value> {
    let [Value::Int8(oid), ..] = values else {
        return Err(wrong_arguments(values));
    };
    if index(*oid, lookup).is_some_and(|(_, method)| method == wanted) {
        return Ok(answer);
    }
    let name = lookup.name_of(crate::catalog::Registry::Relation, *oid);
    let message = format!("\"{name}\" is not a {} index", wanted.to_uppercase());
    Err(Failure::new(SqlState::WrongObjectType, message))
}

fn partition_tree(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [Value::Int8(top)] = values else {
        return Err(wrong_arguments(values));
    };
    let is_leaf = |oid| {
        let row = lookup.row("pg_class", oid);
        !row.is_some_and(|own| matches!(&*own.text("relkind"), "p" | "I"))
    };
    let above = lookup.rows("pg_inherits", "inhrelid", &values[0]).pop();
    let above = above.map(|own| own.number("inhparent"));
    let (mut waiting, mut rows) = (VecDeque::new(), Vec::new());
    if above.is_some() || !is_leaf(*top) {
        waiting.push_back((*top, above, 0i32));
    }
    while let Some((oid, parent, level)) = waiting.pop_front() {
        rows.push(TREE.row([oid.into(), parent.into(), is_leaf(oid).into(), level.into()])?);
        let below = lookup.rows("pg_inherits", "inhparent", &oid.into());
        let mut below: Vec<i64> = below.iter().map(|own| own.number("inhrelid")).collect();
        below.sort_unstable();
        waiting.extend(below.into_iter().map(|own| (own, Some(oid), level + 1)));
    }
    TREE.array(&rows)
}
