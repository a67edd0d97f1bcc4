//! Functions that tell what a role may do: `has_table_privilege` and its like, `pg_has_role`.
//!
//! The binder makes roles and objects text or bigint: a name, or an OID. Without a first argument for the role,
//! the session's own is meant.

use nodedb_types::access::{Access, Authority, ObjectKind, Part, Privilege, Privileges};
use nodedb_types::{DataType, Failure, Result, RoleId, SqlState, Value};

use super::{Argument, Function, Kernel, Returns, TEXT, wrong_arguments};
use crate::catalog::Registry;
use crate::catalog::lookup::{CatalogLookup, CatalogRow, Object, Relation};

type Ask = fn(&[Value], &dyn CatalogLookup) -> Result<Value>;

const fn ask(name: &'static str, arguments: &'static [Argument], kernel: Ask) -> Function {
    let returns = Returns::Is(DataType::Bool);
    let summary = "whether a role has one of the privileges that a text lists";
    Function::new(name, arguments, returns, Kernel::Access(kernel), summary)
}

const ONE: &[Argument] = &[Argument::Any, TEXT];
const TWO: &[Argument] = &[Argument::Any, Argument::Any, TEXT];
const THREE: &[Argument] = &[Argument::Any, Argument::Any, Argument::Any, TEXT];

pub(super) static FUNCTIONS: &[Function] = &[
    ask("has_table_privilege", ONE, table),
    ask("has_table_privilege", TWO, table),
    ask("has_any_column_privilege", ONE, any_column),
    ask("has_any_column_privilege", TWO, any_column),
    ask("has_column_privilege", TWO, column),
    ask("has_column_privilege", THREE, column),
    ask("has_sequence_privilege", ONE, sequence),
    ask("has_sequence_privilege", TWO, sequence),
    ask("has_function_privilege", ONE, routine),
    ask("has_function_privilege", TWO, routine),
    ask("has_schema_privilege", ONE, schema),
    ask("has_schema_privilege", TWO, schema),
    ask("has_database_privilege", ONE, database),
    ask("has_database_privilege", TWO, database),
    ask("has_type_privilege", ONE, of_type),
    ask("has_type_privilege", TWO, of_type),
    ask("has_language_privilege", ONE, language),
    ask("has_language_privilege", TWO, language),
    ask("has_tablespace_privilege", ONE, tablespace),
    ask("has_tablespace_privilege", TWO, tablespace),
    ask("has_server_privilege", ONE, server),
    ask("has_server_privilege", TWO, server),
    ask("has_foreign_data_wrapper_privilege", ONE, wrapper),
    ask("has_foreign_data_wrapper_privilege", TWO, wrapper),
    ask("has_parameter_privilege", &[TEXT, TEXT], parameter),
    ask(
        "has_parameter_privilege",
        &[Argument::Any, TEXT, TEXT],
        parameter,
    ),
    Function {
        summary: "whether row-level security restricts the current role on a table",
        ..ask("row_security_active", &[Argument::Any], row_security)
    },
    ask("pg_has_role", ONE, role),
    ask("pg_has_role", TWO, role),
];

/// Privileges of which one is enough.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Wanted {
    plain: Privileges,
    /// With the option to grant them.
    passable: Privileges,
}

pub(super) fn unknown_privilege(word: &str) -> Failure {
    let message = format!("unrecognized privilege type: \"{word}\"");
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// What follows the word of a privilege that may be granted further.
const WITH_OPTION: &str = " WITH GRANT OPTION";

/// Reads a list such as `SELECT, UPDATE WITH GRANT OPTION`. 22023 for what objects of the kind do not have.
fn wanted(list: &str, kind: ObjectKind) -> Result<Wanted> {
    let (mut plain, mut passable) = (Privileges::NONE, Privileges::NONE);
    for item in list.split(',').map(str::trim) {
        let upper = item.to_ascii_uppercase();
        let (word, has_option) = match upper.strip_suffix(WITH_OPTION) {
            Some(word) => (word, true),
            None => (&*upper, false),
        };
        // PostgreSQL accepts this name, although no role has the privilege.
        if kind == ObjectKind::Table && word == "RULE" {
            continue;
        }
        let privilege = Privilege::named(word).filter(|privilege| kind.grantable().has(*privilege));
        let privilege = privilege.ok_or_else(|| unknown_privilege(item))?;
        let list = if has_option {
            &mut passable
        } else {
            &mut plain
        };
        *list = list.with(privilege);
    }
    Ok(Wanted { plain, passable })
}

impl Wanted {
    /// Whether a role has one of them, on the whole object or on one of these parts.
    fn is_met(self, who: &Authority, access: &Access, kind: ObjectKind, parts: &[Part]) -> Value {
        let Wanted { plain, passable } = self;
        if who.is_superuser {
            return Value::Bool(!plain.and(passable).is_empty());
        }
        let of_parts = parts.iter().map(|part| access.allows_part(*part, who));
        let mut allowed = of_parts.fold(access.allows(kind, who), Privileges::and);
        if access.is_owned_by(who) {
            allowed = allowed.with(Privilege::Unmask);
        }
        let of_parts = parts.iter().map(|part| access.passable(kind, *part, who));
        let may_pass = access.passable(kind, Part::Whole, who);
        let may_pass = of_parts.fold(may_pass, Privileges::and);
        Value::Bool(!allowed.common(plain).is_empty() || !may_pass.common(passable).is_empty())
    }
}

/// Whose privileges are asked for, the `N` arguments that name the object, and the list of privileges.
fn question<'v, const N: usize>(
    values: &'v [Value],
    lookup: &dyn CatalogLookup,
) -> Result<(Authority, &'v [Value; N], &'v str)> {
    let Some((Value::Text(list), rest)) = values.split_last() else {
        return Err(wrong_arguments(values));
    };
    let Some((before, object)) = rest.split_last_chunk::<N>() else {
        return Err(wrong_arguments(values));
    };
    let role = match before {
        [] => lookup.own_role(),
        [Value::Text(name)] if name == "public" => RoleId::PUBLIC,
        [role] => lookup.role(role)?,
        _ => return Err(wrong_arguments(values)),
    };
    Ok((lookup.authority(role), object, list))
}

/// The columns that have grants of their own.
fn columns_of(relation: &Relation) -> Vec<Part> {
    let columns = relation.columns().into_iter();
    columns.map(|(at, _)| Part::Column(at)).collect()
}

fn table(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [table], list) = question(values, lookup)?;
    let relation = lookup.relation(table)?;
    let wanted = wanted(list, ObjectKind::Table)?;
    Ok(relation.map_or(Value::Null, |relation| {
        wanted.is_met(&who, relation.access(), relation.kind(), &[])
    }))
}

fn any_column(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [table], list) = question(values, lookup)?;
    let relation = lookup.relation(table)?;
    let wanted = wanted(list, ObjectKind::Column)?;
    Ok(relation.map_or(Value::Null, |relation| {
        let columns = columns_of(&relation);
        wanted.is_met(&who, relation.access(), relation.kind(), &columns)
    }))
}

/// The columns that every table and sequence has, in the order of their numbers -1, -2 and so on.
const SYSTEM_COLUMNS: [&str; 6] = ["ctid", "xmin", "cmin", "xmax", "cmax", "tableoid"];

/// The number and the name of each column of a relation.
fn numbered_columns(relation: &Relation, lookup: &dyn CatalogLookup) -> Result<Vec<(i64, String)>> {
    let mut all: Vec<(i64, String)> = if relation.has_rows() {
        let own = relation.columns().into_iter();
        own.map(|(at, name)| (at as i64 + 1, name.to_owned()))
            .collect()
    } else {
        let name = crate::name::qualified(&relation.name);
        let oid = lookup.oid_of(Registry::Relation, &name, false)?;
        let rows = lookup.rows("pg_attribute", "attrelid", &oid.into());
        rows.iter()
            .map(|own| (own.number("attnum"), own.text("attname")))
            .collect()
    };
    if matches!(relation.object, Object::Table(_) | Object::Sequence(_)) {
        all.extend(
            (1i64..)
                .zip(SYSTEM_COLUMNS)
                .map(|(number, name)| (-number, name.to_owned())),
        );
    }
    Ok(all)
}

fn column(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [table, column], list) = question(values, lookup)?;
    let relation = lookup.relation(table)?;
    let Some(relation) = relation else {
        wanted(list, ObjectKind::Column)?;
        return Ok(Value::Null);
    };
    let columns = numbered_columns(&relation, lookup)?;
    let found = match column {
        Value::Text(name) => {
            let found = columns.iter().find(|(_, known)| known == name);
            let missing = || {
                let of = &*relation.name;
                let message = format!("column \"{name}\" of relation \"{of}\" does not exist");
                Failure::new(SqlState::UndefinedColumn, message)
            };
            Some(found.ok_or_else(missing)?)
        }
        Value::Int8(number) => columns.iter().find(|(known, _)| known == number),
        _ => return Err(wrong_arguments(values)),
    };
    let wanted = wanted(list, ObjectKind::Column)?;
    Ok(found.map_or(Value::Null, |(number, _)| {
        let part = usize::try_from(number - 1).ok().map(Part::Column);
        wanted.is_met(&who, relation.access(), relation.kind(), part.as_slice())
    }))
}

fn sequence(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [sequence], list) = question(values, lookup)?;
    let relation = lookup.relation(sequence)?;
    let wanted = wanted(list, ObjectKind::Sequence)?;
    match relation {
        Some(relation) if relation.kind() != ObjectKind::Sequence => {
            let message = format!("\"{}\" is not a sequence", &*relation.name);
            Err(Failure::new(SqlState::WrongObjectType, message))
        }
        Some(sequence) => Ok(wanted.is_met(&who, sequence.access(), ObjectKind::Sequence, &[])),
        None => Ok(Value::Null),
    }
}

fn routine(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [routine], list) = question(values, lookup)?;
    let oid = oid_of(Registry::Signature, routine, lookup)?;
    let built_in = || {
        let row = lookup.row("pg_proc", oid);
        row.map(|_| Access::open(ObjectKind::Routine, Privilege::Execute))
    };
    let access = lookup.routine(&oid.into())?.map(|own| own.access.clone());
    let wanted = wanted(list, ObjectKind::Routine)?;
    Ok(access.or_else(built_in).map_or(Value::Null, |access| {
        wanted.is_met(&who, &access, ObjectKind::Routine, &[])
    }))
}

fn oid_of(registry: Registry, named: &Value, lookup: &dyn CatalogLookup) -> Result<i64> {
    match named {
        Value::Text(name) => Ok(lookup.oid_of(registry, name, true)?.unwrap_or(0)),
        Value::Int8(oid) => Ok(*oid),
        other => Err(wrong_arguments(std::slice::from_ref(other))),
    }
}

/// Answers for an object whose privileges cannot be granted. `words` are its privileges. Its owner has them with the
/// grant option, and all roles have them if `is_open`. `object` is the owner's OID and `is_open`, if the object exists.
fn without_grants(
    who: &Authority,
    list: &str,
    words: &[&str],
    object: Option<(i64, bool)>,
) -> Result<Value> {
    let mut wants_plain = false;
    for item in list.split(',').map(str::trim) {
        let upper = item.to_ascii_uppercase();
        let word = upper.strip_suffix(WITH_OPTION);
        if !words.contains(&word.unwrap_or(&upper)) {
            return Err(unknown_privilege(item));
        }
        wants_plain |= word.is_none();
    }
    let has_one = |(owner, is_open): (i64, bool)| {
        who.is_superuser
            || (is_open && wants_plain)
            || (owner != 0 && who.has_role(RoleId(owner as u32)))
    };
    Ok(object.map(has_one).into())
}

/// Looks up the row of an object by its OID or by its name. Fails with 42704 for an unknown name.
fn listed(
    [table, column, kind]: [&'static str; 3],
    named: &Value,
    lookup: &dyn CatalogLookup,
) -> Result<Option<CatalogRow>> {
    let Value::Text(name) = named else {
        return Ok(lookup.rows(table, "oid", named).pop());
    };
    let missing = || {
        Failure::new(
            SqlState::UndefinedObject,
            format!("{kind} \"{name}\" does not exist"),
        )
    };
    lookup
        .rows(table, column, named)
        .pop()
        .ok_or_else(missing)
        .map(Some)
}

fn of_type(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [named], list) = question(values, lookup)?;
    let row = lookup.row("pg_type", oid_of(Registry::Type, named, lookup)?);
    without_grants(
        &who,
        list,
        &["USAGE"],
        row.map(|own| (own.number("typowner"), true)),
    )
}

fn language(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [named], list) = question(values, lookup)?;
    let row = listed(["pg_language", "lanname", "language"], named, lookup)?;
    without_grants(
        &who,
        list,
        &["USAGE"],
        row.map(|own| (own.number("lanowner"), true)),
    )
}

/// Answers for an object that only superusers may use.
fn of_superusers(
    table: [&'static str; 3],
    word: &str,
    values: &[Value],
    lookup: &dyn CatalogLookup,
) -> Result<Value> {
    let (who, [named], list) = question(values, lookup)?;
    let row = listed(table, named, lookup)?;
    without_grants(&who, list, &[word], row.map(|_| (0, false)))
}

fn tablespace(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let table = ["pg_tablespace", "spcname", "tablespace"];
    let (who, [named], list) = question(values, lookup)?;
    let row = listed(table, named, lookup)?;
    let Some(own) = row.and_then(|row| lookup.tablespace(row.number("oid"))) else {
        return of_superusers(table, "CREATE", values, lookup);
    };
    let kind = ObjectKind::Tablespace;
    Ok(wanted(list, kind)?.is_met(&who, &own.access, kind, &[]))
}

fn server(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    of_superusers(
        ["pg_foreign_server", "srvname", "server"],
        "USAGE",
        values,
        lookup,
    )
}

fn wrapper(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let table = ["pg_foreign_data_wrapper", "fdwname", "foreign-data wrapper"];
    of_superusers(table, "USAGE", values, lookup)
}

fn parameter(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [_], list) = question(values, lookup)?;
    without_grants(&who, list, &["SET", "ALTER SYSTEM"], Some((0, false)))
}

fn row_security(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [named] = values else {
        return Err(wrong_arguments(values));
    };
    let who = lookup.authority(lookup.own_role());
    Ok(Value::Bool(
        match lookup.relation(named)?.map(|own| own.object) {
            Some(Object::Table(table)) => table.policies.hold_for(&table.access, &who),
            _ => false,
        },
    ))
}

fn schema(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [schema], list) = question(values, lookup)?;
    let access = lookup.schema(schema)?;
    let wanted = wanted(list, ObjectKind::Schema)?;
    Ok(access.map_or(Value::Null, |access| {
        wanted.is_met(&who, &access, ObjectKind::Schema, &[])
    }))
}

fn database(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (who, [database], list) = question(values, lookup)?;
    let access = lookup.database(database)?;
    let wanted = wanted(list, ObjectKind::Database)?;
    Ok(access.map_or(Value::Null, |access| {
        wanted.is_met(&who, &access, ObjectKind::Database, &[])
    }))
}

/// `MEMBER`: it may take the other role with `SET ROLE`; `USAGE`: it has its rights without that.
fn role(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let (member, of, list) = match values {
        [of, Value::Text(list)] => (lookup.own_role(), of, list),
        [member, of, Value::Text(list)] => (lookup.role(member)?, of, list),
        _ => return Err(wrong_arguments(values)),
    };
    let (of, who) = (lookup.role(of)?, lookup.authority(member));
    let (is_member, is_admin) = lookup.membership(member, of);
    let mut has_one = false;
    for item in list.split(',').map(str::trim) {
        let upper = item.to_ascii_uppercase();
        let with_option = [WITH_OPTION, " WITH ADMIN OPTION"];
        let word = with_option.iter().find_map(|end| upper.strip_suffix(end));
        has_one |= match (word.unwrap_or(&upper), word.is_some()) {
            ("USAGE" | "MEMBER", true) => is_admin,
            ("USAGE", false) => who.has_role(of),
            ("MEMBER", false) => is_member,
            _ => return Err(unknown_privilege(item)),
        };
    }
    Ok(Value::Bool(has_one || who.is_superuser))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_privileges_are_read() {
        let of = Privileges::of;
        let list = " select,Update WITH GRANT OPTION , RULE";
        let expected = Wanted {
            plain: of(Privilege::Select),
            passable: of(Privilege::Update),
        };
        assert_eq!(wanted(list, ObjectKind::Table).ok(), Some(expected));
        let temporary = wanted("temp", ObjectKind::Database).map(|wanted| wanted.plain);
        assert_eq!(temporary.ok(), Some(of(Privilege::Temporary)));
        for (list, word) in [
            ("", ""),
            ("select,", ""),
            ("select, Usage", "Usage"),
            ("delete  with grant option", "delete  with grant option"),
        ] {
            let failure = wanted(list, ObjectKind::Table).expect_err(list);
            assert_eq!(failure.code(), SqlState::InvalidParameterValue);
            assert!(
                failure.message().ends_with(&format!("\"{word}\"")),
                "{failure:?}"
            );
        }
    }
}
