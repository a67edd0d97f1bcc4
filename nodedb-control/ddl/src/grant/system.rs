//! `GRANT` and `REVOKE` on the objects of the system, whose privileges are fixed.
//!
//! The setup scripts of monitors grant what every role has already, such as `SELECT` on `pg_stat_database`. That succeeds
//! and stores nothing. Anything else is refused (Q1).

use nodedb_expr::function::{absent, overloads};
use nodedb_expr::name::{INFORMATION_SCHEMA, PG_CATALOG};
use nodedb_query::{is_secret, is_system_relation};
use nodedb_sql::name::{lowered, qualified};
use nodedb_sql::statement::grant::{Objects, Wanted};
use nodedb_sql::statement::routine::Signature;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::{Failure, Result};
use sqlparser::ast::ObjectName;

fn is_system(schema: &str) -> bool {
    schema == PG_CATALOG || schema == INFORMATION_SCHEMA
}

fn refused() -> Failure {
    Failure::unsupported("changing the privileges on a system object")
}

/// Returns the objects of a statement without those of the system. `granted` is empty for a `REVOKE` and for a grant
/// option.
pub(super) fn other_objects(
    catalog: &Snapshot,
    on: &Objects,
    granted: &[Wanted],
) -> Result<Objects> {
    let adds_nothing = |common: Privilege| {
        !granted.is_empty() && granted.iter().all(|own| own.privilege == Some(common))
    };
    let (mut others, mut is_allowed) = (on.clone(), true);
    match &mut others {
        Objects::Tables(names) => names.retain(|name| {
            let found = system_relation(catalog, name);
            is_allowed &= found
                .as_ref()
                .is_none_or(|own| adds_nothing(Privilege::Select) && !is_secret(own));
            found.is_none()
        }),
        Objects::Schemas(names) => names.retain(|name| {
            let is_other = !is_system(&lowered(name));
            is_allowed &= is_other || adds_nothing(Privilege::Usage);
            is_other
        }),
        Objects::AllIn(ObjectKind::Table, schemas) => schemas.retain(|name| {
            let schema = lowered(name);
            // `pg_catalog` also has the tables with passwords.
            is_allowed &=
                !is_system(&schema) || schema != PG_CATALOG && adds_nothing(Privilege::Select);
            !is_system(&schema)
        }),
        Objects::AllIn(_, schemas) | Objects::RoutinesIn(_, schemas) => {
            is_allowed = !schemas.iter().any(|name| is_system(&lowered(name)));
        }
        Objects::Routines(all) => is_allowed = !all.iter().any(|own| is_built_in(catalog, own)),
        _ => {}
    }
    is_allowed.then_some(others).ok_or_else(refused)
}

/// The name of the system relation that `written` means, if it means one.
fn system_relation(catalog: &Snapshot, written: &ObjectName) -> Option<String> {
    let (schema, name) = qualified(written).ok()?;
    let found = catalog.find(schema.as_deref(), &name);
    (is_system(found.schema()) && is_system_relation(found.schema(), &found)).then_some(name)
}

/// Whether a signature can only mean a function of the system.
fn is_built_in(catalog: &Snapshot, signature: &Signature) -> bool {
    match qualified(&signature.name) {
        Ok((Some(schema), _)) => is_system(&schema),
        Ok((None, name)) => {
            // The function of a cast has the name of its type.
            let is_cast = nodedb_expr::user_type::is_built_in(&name);
            (is_cast || absent::is_absent(&name) || !overloads(&name).is_empty())
                && catalog
                    .routines_called(None, &name)
                    .is_ok_and(|own| own.is_empty())
        }
        Err(_) => false,
    }
}
