//! Objects by their addresses, as `pg_depend` has them: the OID of a catalog table, an OID in it, and a column number.

use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::quote::quoted;
use nodedb_types::value::Array;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Columns, look, look_rows};
use crate::catalog::Registry;
use crate::catalog::lookup::{CatalogLookup, CatalogRow};
use crate::function::{
    Argument, Function, INT4, INT8, TEXT, TEXT_TYPE, TEXTS, array, wrong_arguments,
};
use crate::name::PG_CATALOG;

const T: DataType = TEXT_TYPE;
const AT: &[Argument] = &[INT8, INT8, INT4];

static IDENTITY: Columns =
    Columns::new(&[("type", T), ("schema", T), ("name", T), ("identity", T)]);
static NAMES: Columns = Columns::new(&[
    ("type", T),
    ("object_names", array::TEXTS),
    ("object_args", array::TEXTS),
]);
static ADDRESS: Columns = Columns::new(&[
    ("classid", OID),
    ("objid", OID),
    ("objsubid", DataType::Int4),
]);

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    look("pg_describe_object", AT, T, |v, l| Ok(described(v, l)?.1.map(|own| own.description).into()), "an object's kind and name, for people"),
    look_rows("pg_identify_object", AT, |_| IDENTITY.row_type(), identify, "an object's kind, schema, name and qualified name"),
    look_rows("pg_identify_object_as_address", AT, |_| NAMES.row_type(), as_names, "an object's kind and the parts of its name"),
    look_rows("pg_get_object_address", &[TEXT, TEXTS, TEXTS], |_| ADDRESS.row_type(), address, "the address of the object with a kind and a name"),
];

/// A catalog table that lists objects.
struct Class {
    table: &'static str,
    kind: &'static str,
    /// The column of the name.
    name: &'static str,
    /// The column of the schema. Empty if the objects are in none.
    schema: &'static str,
    /// The column of the relation to which an object belongs. Empty if it belongs to none.
    relation: &'static str,
}

const fn class(table: &'static str, kind: &'static str, columns: [&'static str; 3]) -> Class {
    let [name, schema, relation] = columns;
    Class {
        table,
        kind,
        name,
        schema,
        relation,
    }
}

#[rustfmt::skip]
static CLASSES: &[Class] = &[
    class("pg_class", "relation", ["relname", "relnamespace", ""]),
    class("pg_proc", "routine", ["proname", "pronamespace", ""]),
    class("pg_type", "type", ["typname", "typnamespace", ""]),
    class("pg_operator", "operator", ["oprname", "oprnamespace", ""]),
    class("pg_collation", "collation", ["collname", "collnamespace", ""]),
    class("pg_ts_config", "text search configuration", ["cfgname", "cfgnamespace", ""]),
    class("pg_ts_dict", "text search dictionary", ["dictname", "dictnamespace", ""]),
    class("pg_statistic_ext", "statistics object", ["stxname", "stxnamespace", ""]),
    class("pg_opclass", "operator class", ["opcname", "opcnamespace", ""]),
    class("pg_opfamily", "operator family", ["opfname", "opfnamespace", ""]),
    class("pg_constraint", "constraint", ["conname", "connamespace", "conrelid"]),
    class("pg_attrdef", "default value", ["", "", "adrelid"]),
    class("pg_rewrite", "rule", ["rulename", "", "ev_class"]),
    class("pg_trigger", "trigger", ["tgname", "", "tgrelid"]),
    class("pg_policy", "policy", ["polname", "", "polrelid"]),
    class("pg_cast", "cast", ["", "", ""]),
    class("pg_namespace", "schema", ["nspname", "", ""]),
    class("pg_authid", "role", ["rolname", "", ""]),
    class("pg_database", "database", ["datname", "", ""]),
    class("pg_tablespace", "tablespace", ["spcname", "", ""]),
    class("pg_language", "language", ["lanname", "", ""]),
    class("pg_extension", "extension", ["extname", "", ""]),
    class("pg_am", "access method", ["amname", "", ""]),
    class("pg_event_trigger", "event trigger", ["evtname", "", ""]),
    class("pg_publication", "publication", ["pubname", "", ""]),
];

impl Class {
    fn named(table: &str) -> Option<&'static Class> {
        CLASSES.iter().find(|own| own.table == table)
    }

    /// The table from which every role may read these objects.
    fn source(&self) -> &'static str {
        match self.table {
            "pg_authid" => "pg_roles",
            table => table,
        }
    }
}

struct Object {
    kind: String,
    description: String,
    schema: Option<String>,
    /// The name, if it identifies the object in its schema.
    name: Option<String>,
    identity: String,
    names: Vec<String>,
    arguments: Vec<String>,
}

fn dotted(names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| quoted(name)).collect();
    names.join(".")
}

fn schema_name(oid: i64, lookup: &dyn CatalogLookup) -> Option<String> {
    Some(lookup.row("pg_namespace", oid)?.text("nspname"))
}

/// The name of a type with its schema, unless the grammar has a name for it.
fn type_identity(oid: i64, lookup: &dyn CatalogLookup) -> Option<String> {
    let row = lookup.row("pg_type", oid)?;
    let (name, shown) = (row.text("typname"), lookup.name_of(Registry::Type, oid));
    if shown.ends_with("[]") {
        return Some(type_identity(row.number("typelem"), lookup)? + "[]");
    }
    let schema = schema_name(row.number("typnamespace"), lookup)?;
    let is_of_grammar = schema == PG_CATALOG && shown != quoted(&name);
    Some(if is_of_grammar {
        shown
    } else {
        dotted(&[schema, name])
    })
}

/// The kind of the objects at an address, and the object if it exists.
fn described(
    values: &[Value],
    lookup: &dyn CatalogLookup,
) -> Result<(&'static str, Option<Object>)> {
    let [Value::Int8(class), Value::Int8(oid), Value::Int4(column)] = values else {
        return Err(wrong_arguments(values));
    };
    // Old versions of `pg_depend` have this address for objects of the system.
    if (*class, *oid) == (0, 0) {
        return Ok(("", None));
    }
    let table = lookup.name_of(Registry::Relation, *class);
    let class = Class::named(table.trim_start_matches("pg_catalog."));
    let class =
        class.ok_or_else(|| Failure::unsupported(format!("describing an object of {table}")))?;
    Ok((class.kind, object(class, *oid, (*column).into(), lookup)))
}

fn object(class: &Class, oid: i64, column: i64, lookup: &dyn CatalogLookup) -> Option<Object> {
    let row = lookup.row(class.source(), oid)?;
    let name = row.text(class.name);
    let schema = schema_name(row.number(class.schema), lookup);
    let names: Vec<String> = schema.iter().chain([&name]).cloned().collect();
    let shown = match &schema {
        None => name.clone(),
        Some(_) if lookup.searches(row.number(class.schema)) => quoted(&name),
        Some(_) => dotted(&names),
    };
    let mut own = Object {
        kind: class.kind.to_owned(),
        description: format!("{} {shown}", class.kind),
        schema,
        name: Some(name),
        identity: dotted(&names),
        names,
        arguments: Vec::new(),
    };
    match class.table {
        "pg_class" => own.of_relation(&row, column, lookup)?,
        "pg_proc" | "pg_operator" => own.of_callable(class, &row, lookup)?,
        "pg_type" => {
            own.description = format!("type {}", lookup.name_of(Registry::Type, oid));
            own.identity = type_identity(oid, lookup)?;
            own.names = vec![own.identity.clone()];
        }
        "pg_cast" => {
            let types = [row.number("castsource"), row.number("casttarget")];
            let [from, to] = types.map(|oid| lookup.name_of(Registry::Type, oid));
            own.description = format!("cast from {from} to {to}");
            let (from, to) = (
                type_identity(types[0], lookup)?,
                type_identity(types[1], lookup)?,
            );
            own.identity = format!("({from} AS {to})");
            (own.name, own.names, own.arguments) = (None, vec![from], vec![to]);
        }
        "pg_opclass" | "pg_opfamily" => {
            let method = row.number("opcmethod").max(row.number("opfmethod"));
            let method = lookup.row("pg_am", method)?.text("amname");
            own.description = format!("{} for access method {method}", own.description);
            own.identity = format!("{} USING {}", own.identity, quoted(&method));
            own.names.insert(0, method);
        }
        _ if !class.relation.is_empty() => own.of_part(class, &row, lookup)?,
        _ => {}
    }
    Some(own)
}

impl Object {
    fn of_relation(
        &mut self,
        row: &CatalogRow,
        column: i64,
        lookup: &dyn CatalogLookup,
    ) -> Option<()> {
        let kind = match &*row.text("relkind") {
            "i" | "I" => "index",
            "S" => "sequence",
            "v" => "view",
            "m" => "materialized view",
            "c" => "composite type",
            _ => "table",
        };
        let oid = row.number("oid");
        self.kind = kind.to_owned();
        self.description = format!("{kind} {}", lookup.name_of(Registry::Relation, oid));
        if column != 0 {
            let mut columns = lookup
                .rows("pg_attribute", "attrelid", &oid.into())
                .into_iter();
            let name = columns
                .find(|own| own.number("attnum") == column)?
                .text("attname");
            self.kind.push_str(" column");
            self.description = format!("column {name} of {}", self.description);
            self.names.push(name);
            self.identity = dotted(&self.names);
        }
        Some(())
    }

    /// Completes a routine or an operator.
    fn of_callable(
        &mut self,
        class: &Class,
        row: &CatalogRow,
        lookup: &dyn CatalogLookup,
    ) -> Option<()> {
        let oid = row.number("oid");
        let types: Vec<i64> = if class.table == "pg_proc" {
            self.description = format!("function {}", lookup.name_of(Registry::Signature, oid));
            self.kind = match &*row.text("prokind") {
                "a" => "aggregate",
                "p" => "procedure",
                _ => "function",
            }
            .to_owned();
            row.text("proargtypes")
                .split(' ')
                .filter_map(|own| own.parse().ok())
                .collect()
        } else {
            self.description = format!(
                "operator {}",
                lookup.name_of(Registry::OperatorSignature, oid)
            );
            self.identity = format!("{}.{}", quoted(self.schema.as_ref()?), row.text(class.name));
            vec![row.number("oprleft"), row.number("oprright")]
        };
        let types = types.into_iter().map(|oid| type_identity(oid, lookup));
        self.arguments = types
            .map(|own| own.unwrap_or_else(|| "NONE".to_owned()))
            .collect();
        self.identity = format!("{}({})", self.identity, self.arguments.join(","));
        self.name = None;
        Some(())
    }

    /// Completes an object that belongs to a relation or to a domain.
    fn of_part(
        &mut self,
        class: &Class,
        row: &CatalogRow,
        lookup: &dyn CatalogLookup,
    ) -> Option<()> {
        let (name, domain) = (self.name.take()?, row.number("contypid"));
        if domain != 0 {
            let domain = type_identity(domain, lookup)?;
            self.kind = "domain constraint".to_owned();
            self.description = format!("constraint {name}");
            self.identity = format!("{} on {domain}", quoted(&name));
            (self.names, self.arguments) = (vec![domain], vec![name]);
            return Some(());
        }
        let (relation, column) = (row.number(class.relation), row.number("adnum"));
        let whole = object(Class::named("pg_class")?, relation, column, lookup)?;
        self.names = whole.names;
        if column != 0 {
            self.description = format!("default value for {}", whole.description);
            self.identity = format!("for {}", whole.identity);
            return Some(());
        }
        if class.table == "pg_constraint" {
            self.kind = "table constraint".to_owned();
        }
        self.description = format!("{} {name} on {}", class.kind, whole.description);
        self.identity = format!("{} on {}", quoted(&name), whole.identity);
        self.names.push(name);
        Some(())
    }
}

fn identify(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let quote = |name: Option<String>| Value::from(name.as_deref().map(quoted));
    IDENTITY.row(match described(values, lookup)? {
        (_, Some(own)) => [
            own.kind.into(),
            quote(own.schema),
            quote(own.name),
            own.identity.into(),
        ],
        (kind, None) => [kind.into(), Value::Null, Value::Null, Value::Null],
    })
}

fn as_names(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    NAMES.row(match described(values, lookup)? {
        (_, Some(own)) => [own.kind.into(), own.names.into(), own.arguments.into()],
        (kind, None) => [kind.into(), Value::Null, Value::Null],
    })
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn texts(list: &Array) -> Result<Vec<String>> {
    let text = |item: Value| match item {
        Value::Text(text) => Ok(text),
        _ => Err(invalid(
            "name or argument lists may not contain nulls".to_owned(),
        )),
    };
    list.items()?.into_iter().map(text).collect()
}

fn address(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [
        Value::Text(kind),
        Value::Array(names),
        Value::Array(arguments),
    ] = values
    else {
        return Err(wrong_arguments(values));
    };
    let (table, oid, column) = find(kind, &texts(names)?, &texts(arguments)?, lookup)?;
    let class = lookup.oid_of(Registry::Relation, &format!("{PG_CATALOG}.{table}"), true)?;
    ADDRESS.row([class.into(), oid.into(), column.into()])
}

/// Returns the catalog table, the OID and the column number of an object.
fn find(
    kind: &str,
    names: &[String],
    arguments: &[String],
    lookup: &dyn CatalogLookup,
) -> Result<(&'static str, i64, i64)> {
    let Some((last, before)) = names.split_last() else {
        return Err(invalid("name list length must be at least 1".to_owned()));
    };
    let oid_of = |registry: Registry, text: &str| -> Result<i64> {
        Ok(lookup.oid_of(registry, text, true)?.unwrap_or(0))
    };
    let missing = |code: SqlState, kind: &str| {
        Failure::new(code, format!("{kind} \"{last}\" does not exist"))
    };
    let column = || -> Result<(i64, i64)> {
        let oid = oid_of(Registry::Relation, &dotted(before))?;
        let mut all = lookup
            .rows("pg_attribute", "attrelid", &oid.into())
            .into_iter();
        let found = all.find(|own| own.text("attname") == *last);
        let found = found.ok_or_else(|| missing(SqlState::UndefinedColumn, "column"))?;
        Ok((oid, found.number("attnum")))
    };
    let signature = |name: String| format!("{name}({})", arguments.join(","));
    let among = |table: &'static str,
                 column: &'static str,
                 key: Value,
                 is_it: &dyn Fn(&CatalogRow) -> bool| {
        let found = lookup
            .rows(table, column, &key)
            .into_iter()
            .find(|own| is_it(own));
        let found = found.ok_or_else(|| missing(SqlState::UndefinedObject, kind));
        found.map(|own| own.number("oid"))
    };
    if !before.is_empty() && matches!(kind, "type" | "schema" | "cast" | "domain constraint") {
        return Err(invalid("name list length must be exactly 1".to_owned()));
    }
    let first_argument = arguments.first().map_or("", String::as_str);
    let (table, oid) = match kind {
        "table column" | "foreign table column" => {
            return column().map(|(oid, number)| ("pg_class", oid, number));
        }
        "table" | "index" | "sequence" | "view" | "materialized view" | "foreign table" => {
            let oid = oid_of(Registry::Relation, &dotted(names))?;
            let found = Class::named("pg_class").and_then(|class| object(class, oid, 0, lookup));
            if found.is_none_or(|own| own.kind != kind) {
                let message = format!("\"{last}\" is not a {kind}");
                return Err(Failure::new(SqlState::WrongObjectType, message));
            }
            ("pg_class", oid)
        }
        "function" | "procedure" | "aggregate" | "routine" => (
            "pg_proc",
            oid_of(Registry::Signature, &signature(dotted(names)))?,
        ),
        "operator" => (
            "pg_operator",
            oid_of(Registry::OperatorSignature, &signature(last.clone()))?,
        ),
        "type" => ("pg_type", oid_of(Registry::Type, last)?),
        "schema" => ("pg_namespace", oid_of(Registry::Schema, &quoted(last))?),
        "cast" => {
            let (from, to) = (
                oid_of(Registry::Type, last)?,
                oid_of(Registry::Type, first_argument)?,
            );
            (
                "pg_cast",
                among("pg_cast", "castsource", from.into(), &|own| {
                    own.number("casttarget") == to
                })?,
            )
        }
        "default value" => {
            let (oid, number) = column()?;
            (
                "pg_attrdef",
                among("pg_attrdef", "adrelid", oid.into(), &|own| {
                    own.number("adnum") == number
                })?,
            )
        }
        "domain constraint" => {
            let domain = oid_of(Registry::Type, last)?.into();
            (
                "pg_constraint",
                among("pg_constraint", "contypid", domain, &|own| {
                    own.text("conname") == first_argument
                })?,
            )
        }
        _ => find_listed(kind, before, last, lookup)?,
    };
    Ok((table, oid, 0))
}

/// Finds an object by the name in its catalog table. `before` names its relation, or its schema and its index method.
fn find_listed(
    kind: &str,
    before: &[String],
    name: &str,
    lookup: &dyn CatalogLookup,
) -> Result<(&'static str, i64)> {
    let class = CLASSES
        .iter()
        .find(|own| own.kind == kind.trim_start_matches("table "));
    let class = class.ok_or_else(|| invalid(format!("unrecognized object type \"{kind}\"")))?;
    let (column, key): (_, Value) = match class.relation {
        "" => (class.name, name.into()),
        relation => (
            relation,
            lookup
                .oid_of(Registry::Relation, &dotted(before), true)?
                .into(),
        ),
    };
    let fits = |own: Object| {
        !class.relation.is_empty() || before.iter().all(|name| own.names.contains(name))
    };
    let is_it = |own: &CatalogRow| {
        own.text(class.name) == name
            && object(class, own.number("oid"), 0, lookup).is_some_and(fits)
    };
    let found = lookup
        .rows(class.source(), column, &key)
        .into_iter()
        .find(is_it);
    let missing = || {
        Failure::new(
            SqlState::UndefinedObject,
            format!("{kind} \"{name}\" does not exist"),
        )
    };
    Ok((class.table, found.ok_or_else(missing)?.number("oid")))
}
