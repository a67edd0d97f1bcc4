//! Keeps the objects that stored definitions name in literals such as `'t'::regclass` (C1).
//!
//! A `DROP` finds these definitions in the dependency graph. This module gives the literals the new names of their
//! objects, and checks what any other statement has left.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::name::relation_name;
use nodedb_expr::routine::{Form, Routine};
use nodedb_query::{ObjectLiteral, Place};
use nodedb_sql::print::Edits;
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::catalog::literals::{Reference, references};
use nodedb_transaction::catalog::mentions::Mentions;
use nodedb_transaction::catalog::object::Kind;
use nodedb_transaction::catalog::{Snapshot, serial};
use nodedb_types::quote::quoted;
use nodedb_types::schema::View;
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId};
use sqlparser::ast::{Expr, Value};

use super::routine;
use super::user_type::definitions::{Edit, edit_all, edit_body, edited};
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::stop::Stop;

/// Literals whose objects were renamed, each with its new text.
struct Renamed(Vec<(ObjectLiteral, String)>);

impl Renamed {
    fn new_text(&self, old: &ObjectLiteral) -> Option<&String> {
        self.0.iter().find(|own| own.0 == *old).map(|own| &own.1)
    }

    fn is_in(&self, text: &str) -> bool {
        Mentions::of(text)
            .literals
            .iter()
            .any(|own| self.new_text(own).is_some())
    }

    fn edit(&self, part: &Expr, edits: &mut Edits) {
        if let Some((at, old)) = ObjectLiteral::of(part)
            && let Some(new) = self.new_text(&old)
        {
            edits
                .operands
                .insert(at, Expr::value(Value::SingleQuotedString(new.clone())));
        }
    }

    /// Updates the names of the relations on which a definition depends through the literals in its new text.
    fn rename_required<'n>(&self, text: &str, names: impl Iterator<Item = &'n mut RelationName>) {
        let relation = |text: &str| {
            let (schema, name) = relation_name(text).ok()?;
            Some(serial::kept(schema.as_deref(), &name))
        };
        let mentions = Mentions::of(text);
        for name in names {
            for (old, new) in &self.0 {
                if old.registry == Registry::Relation
                    && mentions.literals.iter().any(|own| own.text == *new)
                    && relation(&old.text).as_ref() == Some(&*name)
                    && let Some(new) = relation(new)
                {
                    *name = new;
                }
            }
        }
    }
}

impl Edit for Renamed {
    fn text(&self, _: RoleId, place: Place<'_>, text: &str) -> Result<String> {
        if self.is_in(text) {
            edited(place, text, &|part, edits| self.edit(part, edits))
        } else {
            Ok(text.to_owned())
        }
    }

    fn table(&self, table: &mut Collection) {
        for policy in &mut table.policies.all {
            for own in policy.using.iter_mut().chain(&mut policy.check) {
                self.rename_required(&own.text, own.reads.iter_mut().map(|(name, _)| name));
            }
        }
        if let Some(own) = table.materialized.as_mut().map(Arc::make_mut) {
            self.rename_required(&own.query, own.reads.iter_mut().map(|(name, _)| name));
        }
    }

    fn view(&self, view: &mut View) {
        self.rename_required(&view.query, view.reads.iter_mut().map(|(name, _)| name));
    }

    fn routine(&self, routine: &mut Routine) -> Result<()> {
        if routine.form != Form::Quoted && self.is_in(&routine.source) {
            edit_body(routine, &|part, edits| self.edit(part, edits))?;
        }
        for text in Vec::from_iter(routine.bound_texts().map(str::to_owned)) {
            self.rename_required(&text, routine.requires.relations.iter_mut());
        }
        Ok(())
    }
}

/// Rewrites the stored literals whose objects have got another name or schema since the catalog `before`.
pub(crate) async fn follow(ddl: &DdlContext, before: &Snapshot, stop: &mut Stop) -> Result<()> {
    let now = ddl.catalog();
    replace(
        ddl,
        |old| Some(now.renamed_literal(before, old)?.text),
        stop,
    )
    .await
}

/// Rewrites the stored `regnamespace` literals of a schema that is being renamed.
pub(crate) async fn follow_schema(
    ddl: &DdlContext,
    from: &str,
    to: &str,
    stop: &mut Stop,
) -> Result<()> {
    let (now, schema) = (ddl.catalog(), Some(Address::Schema(from.to_owned())));
    replace(
        ddl,
        |old| (now.named_by(old) == schema).then(|| quoted(to)),
        stop,
    )
    .await
}

/// Replaces the stored literals for which `new_text` gives a text. Fails with 0A000 if a routine also has the old name
/// outside of its literals.
async fn replace(
    ddl: &DdlContext,
    new_text: impl Fn(&ObjectLiteral) -> Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let (old, mut seen) = (ddl.catalog(), BTreeSet::new());
    let all = references(&old).into_iter().map(|own| own.literal);
    let all = all.filter(|own| seen.insert((own.registry as usize, own.text.clone())));
    let renamed = Renamed(
        all.filter_map(|own| new_text(&own).map(|new| (own, new)))
            .collect(),
    );
    if renamed.0.is_empty() {
        return Ok(());
    }
    Box::pin(edit_all(ddl, &renamed, stop)).await?;
    for new in ddl.catalog().all_routines() {
        let has_followed = |old: &Arc<Routine>| old.requires.relations != new.requires.relations;
        if old.routine(&new.key()).is_some_and(has_followed) && !routine::has_valid_texts(ddl, new)
        {
            return Err(routine::keeps_name(new));
        }
    }
    Ok(())
}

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
            if let Some(definition) = named.as_ref().and_then(|named| definition_of(&now, named)) {
                ddl.rely_on(definition, stop).await?;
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

/// The definition that a statement locks before it drops or renames an object.
fn definition_of(catalog: &Snapshot, object: &Address) -> Option<Definition> {
    Some(match object {
        Address::Schema(name) => Definition::Schema(name.clone()),
        Address::Sequence(name) => Definition::Sequence(name.clone()),
        Address::Object(kind, name) => Definition::Object(*kind, name.clone()),
        Address::Table(name) | Address::Part(name, ..) => {
            Definition::Table(catalog.collection(name)?.id)
        }
        Address::OfType(..) => return None,
    })
}
