//! Keeps the objects that stored definitions name in literals such as `'t'::regclass` (C1).
//!
//! A `DROP` finds these definitions in the dependency graph. This module checks what any other statement has left.

use std::collections::BTreeSet;

use nodedb_expr::catalog::Registry;
use nodedb_types::{CollectionId, Failure, Result};

use crate::catalog::Snapshot;
use crate::catalog::dependency::{Address, Part};
use crate::catalog::literals::{Reference, references};
use crate::catalog::object::Kind;
use crate::ddl::change::DdlContext;
use crate::ddl::locks;
use crate::ddl::stop::Stop;

/// Locks the objects that new definitions name in literals such as `'t'::regclass`. `before` is the catalog at the start of
/// the statement.
///
/// Fails with 0A000 if a stored literal no longer resolves after the statement, or if a new literal names a role or a
/// temporary object.
pub(super) async fn hold(ddl: &DdlContext, before: &Snapshot, stop: &mut Stop) -> Result<()> {
    let now = ddl.catalog();
    let all = references(&now);
    if all.is_empty() {
        return Ok(());
    }
    let old = references(before);
    let old = BTreeSet::from_iter(old.iter().map(|old| (&old.definition, &old.literal.text)));
    for reference in &all {
        let named = now.named_by(&reference.literal);
        if !old.contains(&(&reference.definition, &reference.literal.text)) {
            check_new(reference, named.as_ref())?;
            if let Some(lock) = named.as_ref().and_then(|named| lock_of(&now, named)) {
                ddl.share(lock, stop).await?;
                // Stored values may have been computed with a configuration's old dictionaries.
                let is_changed = matches!(&named, Some(Address::Object(kind @ Kind::Configuration, name))
                    if ddl.has_catalog_changed() && before.object(*kind, name) != ddl.catalog().object(*kind, name));
                if is_changed || ddl.catalog().named_by(&reference.literal) != named {
                    return Err(ddl.outdated());
                }
            }
        }
        if named.is_none()
            && let Some(lost) = before.named_by(&reference.literal)
        {
            if ddl.has_catalog_changed() {
                return Err(ddl.outdated());
            }
            let definition = reference.definition.describe(&now);
            return Err(Failure::unsupported(format!("changing {lost} in this way"))
                .with_detail(format!("A string literal in {definition} names it."))
                .with_hint("Drop that definition first, and create it again afterwards."));
        }
    }
    Ok(())
}

fn check_new(reference: &Reference, named: Option<&Address>) -> Result<()> {
    // A role can be dropped from another database. PostgreSQL has the same rule.
    if reference.literal.registry == Registry::Role {
        return Err(Failure::unsupported(
            "a constant of type regrole in a stored definition",
        ));
    }
    // The start of a node removes a default that calls a temporary sequence.
    let is_default = matches!(reference.definition, Address::Part(_, Part::Default, _))
        && matches!(named, Some(Address::Sequence(_)));
    let is_temporary =
        named.is_some_and(Address::is_temporary) || reference.literal.text.starts_with("pg_temp.");
    if is_temporary && !is_default && !reference.definition.is_temporary() {
        return Err(Failure::unsupported(
            "a permanent definition that needs a temporary object",
        ));
    }
    Ok(())
}

/// The lock that a statement takes before it drops or renames an object.
fn lock_of(catalog: &Snapshot, object: &Address) -> Option<CollectionId> {
    Some(match object {
        Address::Schema(name) => locks::schema(catalog.schema(name)?.id),
        Address::Sequence(name) => locks::sequence(catalog.sequence(name)?.definition.id),
        Address::Object(kind, name) => locks::relation(catalog.object(*kind, name)?.header().id),
        Address::Table(name) | Address::Part(name, ..) => {
            locks::relation(catalog.collection(name)?.id)
        }
        Address::OfType(..) => return None,
    })
}
