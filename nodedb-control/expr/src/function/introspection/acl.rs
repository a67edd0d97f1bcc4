//! Functions of access control lists.

use nodedb_types::access::{Access, Grant, ObjectKind, Privilege};
use nodedb_types::acl::{self, AclItem};
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::string::ACLITEM;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, RoleId, SqlState, Value};

use super::{Columns, look, look_rows};
use crate::catalog::lookup::CatalogLookup;
use crate::function::privilege::unknown_privilege;
use crate::function::{
    Argument, BOOL, Function, INT8, TEXT, TEXT_TYPE, TEXTS, arguments, row, wrong_arguments,
};

const ACLITEMS: DataType = match ACLITEM {
    DataType::Text(code) => DataType::Array(Element::Text(code)),
    _ => panic!("aclitem is a string type"),
};

static EXPLODED: Columns = Columns::new(&[
    ("grantor", OID),
    ("grantee", OID),
    ("privilege_type", TEXT_TYPE),
    ("is_grantable", DataType::Bool),
]);

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    look("acldefault", &[TEXT, INT8], ACLITEMS, default, "the privileges of a new object of a kind and an owner"),
    look("makeaclitem", &[INT8, INT8, TEXT, BOOL], ACLITEM, make, "the entry for a grantee, a grantor, a privilege and a grant option"),
    look_rows("aclexplode", &[TEXTS], |_| EXPLODED.array_type(), explode, "a row for each privilege in an access control list"),
    row("aclcontains", &[TEXTS, Argument::Is(ACLITEM)], DataType::Bool, contains, "whether a list has the privileges of an entry; also written `@>`"),
];

/// Writes an entry from the letters of its privileges, which may be some that no object has here.
fn entry(to: i64, by: i64, letters: &str, lookup: &dyn CatalogLookup) -> String {
    let name = |oid: i64| {
        let name = lookup.role_name(oid).unwrap_or_else(|| oid.to_string());
        if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            name
        } else {
            format!("\"{}\"", name.replace('"', "\"\""))
        }
    };
    let grantee = if to == 0 { String::new() } else { name(to) };
    format!("{grantee}={letters}/{}", name(by))
}

fn default(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [Value::Text(letter), Value::Int8(owner)] = values else {
        return Err(wrong_arguments(values));
    };
    let own = |letters| entry(*owner, *owner, letters, lookup);
    let of_kind = |kind: ObjectKind| -> Vec<String> {
        let granted = |own: Grant| entry(own.to.0.into(), *owner, &own.what.letters(), lookup);
        let all = Access::of(RoleId(*owner as u32)).whole(kind);
        all.into_iter().map(granted).collect()
    };
    let entries = match &**letter {
        "r" => of_kind(ObjectKind::Table),
        "s" => of_kind(ObjectKind::Sequence),
        "n" => of_kind(ObjectKind::Schema),
        "f" => of_kind(ObjectKind::Routine),
        "d" => of_kind(ObjectKind::Database),
        "c" => Vec::new(),
        "T" | "l" => vec![entry(0, *owner, "U", lookup), own("U")],
        "F" | "S" => vec![own("U")],
        "L" => vec![own("rw")],
        "t" => vec![own("C")],
        "p" => vec![own("sA")],
        _ => {
            let message = format!("unrecognized object type abbreviation: {letter}");
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
    };
    Value::from(entries).coerce(&ACLITEMS)
}

fn make(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(to), Value::Int8(by), Value::Text(word), Value::Bool(is_passable) => {
        let letter = match &*word.to_ascii_uppercase() {
            "SET" => "s".to_owned(),
            "ALTER SYSTEM" => "A".to_owned(),
            "RULE" => return Ok(entry(*to, *by, "", lookup).into()),
            _ => Privilege::named(word).ok_or_else(|| unknown_privilege(word))?.letter().to_string(),
        };
        Ok(entry(*to, *by, &(letter + if *is_passable { "*" } else { "" }), lookup).into())
    })
}

fn read(value: &Value) -> Result<AclItem> {
    let Value::Text(text) = value else {
        let message = "ACL arrays must not contain null values";
        return Err(Failure::new(SqlState::NullValueNotAllowed, message));
    };
    acl::read(text)
        .and_then(|mut all| all.pop())
        .ok_or_else(|| {
            let message = format!("invalid input syntax for type aclitem: \"{text}\"");
            Failure::new(SqlState::InvalidTextRepresentation, message)
        })
}

fn items(list: &Array) -> Result<Vec<AclItem>> {
    list.items()?.iter().map(read).collect()
}

fn explode(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let [Value::Array(list)] = values else {
        return Err(wrong_arguments(values));
    };
    // A role that does not exist is written as its OID.
    let oid = |name: &str| match lookup.role(&name.into()) {
        Ok(role) => Ok(i64::from(role.0)),
        Err(_) if name.is_empty() => Ok(0),
        Err(failure) => name.parse().map_err(|_| failure),
    };
    let mut rows = Vec::new();
    for item in items(list)? {
        let (by, to) = (oid(&item.by)?, oid(&item.to)?);
        for privilege in item.what.iter() {
            let (word, is_passable) = (privilege.word(), item.passable.has(privilege));
            rows.push(EXPLODED.row([by.into(), to.into(), word.into(), is_passable.into()])?);
        }
    }
    EXPLODED.array(&rows)
}

fn contains(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Array(list), wanted => {
        let wanted = read(wanted)?;
        let covers = |own: &AclItem| {
            (&own.to, &own.by) == (&wanted.to, &wanted.by)
                && wanted.what.without(own.what).is_empty()
                && wanted.passable.without(own.passable).is_empty()
        };
        Ok(items(list)?.iter().any(covers).into())
    })
}
