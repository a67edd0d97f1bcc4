//! Locks the routines and extensions that a new definition uses, so that a concurrent `DROP` cannot miss it. It
//! also locks the names that the definition calls, so that a concurrent overload cannot take a call over (S3).
//!
//! Stored SQL has no list of what it calls. Its text is searched for names instead, which may lock more than it calls.
//! The search is limited to the schemas that the author may use.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::extension::{PLPGSQL, Package};
use nodedb_expr::name::qualified;
use nodedb_expr::routine::{Declared, Form, Language, Routine};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::mentions::Mentions;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::Change;
use nodedb_types::name::OWN_TEMPORARY;
use nodedb_types::trigger::Triggers;
use nodedb_types::{Collection, CollectionId, DataType, Failure, RelationName, Result};

use crate::change::DdlContext;
use crate::locks;
use crate::stop::Stop;

/// What the new definitions of a statement refer to.
#[derive(Default)]
struct Uses {
    /// Their SQL, in lower case, without the quotes of names and without space before a parenthesis.
    text: String,
    ids: Vec<CollectionId>,
    types: Vec<DataType>,
    collations: BTreeSet<String>,
    /// The objects that the statement itself has changed.
    own: Vec<CollectionId>,
}

impl Uses {
    fn add(&mut self, change: &Change) {
        match change {
            Change::MakeCollection(table) | Change::ChangeCollection(table) => {
                self.add_table(table)
            }
            Change::MakeIndex(index) => self.add_texts(&index.condition),
            Change::PutObject(object) if let Some(view) = object.stored_query() => {
                self.add_texts([&view.query]);
                self.add_triggers(&view.triggers);
                self.types.extend(view.columns.iter().map(|(_, of)| *of));
            }
            Change::PutObject(Object::Type(own)) => {
                if let Some(domain) = own.as_domain() {
                    self.add_texts(domain.checks.iter().map(|check| &check.condition));
                    self.add_texts(&domain.default);
                    self.collations.extend(domain.collation.clone());
                }
            }
            Change::PutObject(Object::Routine(own)) => self.add_routine(&own.routine),
            _ => {}
        }
        if let Change::PutObject(object) | Change::DropObject(object) = change {
            self.own.push(object.header().id);
        }
    }

    fn add_texts<T: AsRef<str>>(&mut self, texts: impl IntoIterator<Item = T>) {
        for text in texts {
            self.add_collations(text.as_ref());
            self.text += &plain(text.as_ref());
        }
    }

    fn add_collations(&mut self, text: &str) {
        self.collations
            .extend(Mentions::of(text).collations.iter().cloned());
    }

    fn add_table(&mut self, table: &Collection) {
        self.add_texts(table.columns.iter().flat_map(|column| &column.default));
        self.add_texts(table.checks.iter().map(|check| &check.condition));
        self.add_texts(
            Vec::from_iter(table.declared_masks().map(|(_, text)| text.to_owned())).iter(),
        );
        let policies = table.policies.all.iter();
        let conditions = policies.flat_map(|policy| policy.using.iter().chain(&policy.check));
        self.add_texts(conditions.map(|condition| &condition.text));
        self.add_texts(table.defining_view().iter().map(|view| &view.query));
        self.add_triggers(&table.triggers);
        self.collations.extend(
            table
                .columns
                .iter()
                .filter_map(|column| column.collation.clone()),
        );
        self.types
            .extend(table.columns.iter().map(|column| column.data_type));
    }

    fn add_triggers(&mut self, triggers: &Triggers) {
        self.add_texts(triggers.iter().flat_map(|trigger| &trigger.condition));
        self.ids
            .extend(triggers.iter().map(|trigger| trigger.routine));
    }

    fn add_routine(&mut self, routine: &Routine) {
        self.ids.extend(&routine.requires.routines);
        for text in routine.bound_texts() {
            self.add_collations(text);
        }
        if routine.language == Language::PlPgSql {
            self.ids.push(PLPGSQL.id);
        }
        let parameters = routine
            .parameters
            .iter()
            .map(|parameter| &parameter.declared);
        for declared in parameters.chain([&routine.returns]) {
            if let Declared::Is(of) = declared {
                self.types.push(*of);
            }
        }
    }

    fn calls(&self, name: &str) -> bool {
        self.text.contains(&(plain(name) + "("))
    }

    /// The routines that may be called. The search goes on in the bodies of those for which `is_followed` is true.
    fn routines<'a>(
        &mut self,
        ddl: &DdlContext,
        catalog: &'a Snapshot,
        is_followed: fn(&Routine) -> bool,
    ) -> Vec<&'a Routine> {
        let info = &ddl.context.info;
        let seen = ddl.catalog().along(&info.inputs.path, info.role);
        let is_in_reach = |name: &RelationName| {
            if name.is_temporary() {
                info.inputs.path.is_own_temporary(name.schema())
            } else {
                seen.check_uses(Some(name.schema())).is_ok()
            }
        };
        let mut others: Vec<&Routine> = catalog.all_routines().map(|own| &**own).collect();
        let mut all = Vec::new();
        loop {
            let is_used = |own: &mut &Routine| {
                self.ids.contains(&own.id) || self.calls(&own.name) && is_in_reach(&own.name)
            };
            let found: Vec<_> = others.extract_if(.., is_used).collect();
            if found.is_empty() {
                return all;
            }
            let followed = found.iter().filter(|own| is_followed(own));
            // An unquoted body was resolved with the rights of its own author.
            let resolved = followed.clone().filter(|own| own.form != Form::Quoted);
            self.ids
                .extend(resolved.flat_map(|own| &own.requires.routines));
            self.add_texts(followed.map(|own| &own.source));
            all.extend(found);
        }
    }

    /// The names in `public` under which a routine would overload a built-in function that may be called.
    fn built_in_names(&self) -> impl Iterator<Item = RelationName> {
        let is_outside = |c: char| !c.is_alphanumeric() && c != '_';
        let heads = self.text.split_inclusive('(');
        let heads = heads.filter_map(|head| head.strip_suffix('('));
        let words = heads.filter_map(move |head| head.rsplit(is_outside).next());
        words
            .filter(|word| nodedb_query::has_built_in_meaning(word))
            .map(RelationName::from)
    }

    fn has_package(&self, package: &Package) -> bool {
        self.ids.contains(&package.id)
            || package.functions.iter().any(|name| self.calls(name))
            || self.types.iter().any(|of| package.has_type(*of))
    }
}

fn plain(text: &str) -> String {
    let text = text.to_lowercase().replace('"', "");
    Vec::from_iter(text.split('(').map(str::trim_end)).join("(")
}

fn may_be_inlined(routine: &Routine) -> bool {
    routine.language == Language::Sql
}

/// Whether a definition can depend on the body of a routine: by inlining it, or by storing its results.
fn body_matters(routine: &Routine) -> bool {
    may_be_inlined(routine) || routine.is_immutable()
}

/// Locks the routines, collations and extensions that a statement's new definitions use, so that they are not dropped or replaced
/// before the commit. The statement starts over if one of them has changed since `before`, the catalog at the start of the
/// statement.
pub async fn hold(ddl: &DdlContext, before: &Snapshot, stop: &mut Stop) -> Result<()> {
    let mut uses = Uses::default();
    for change in ddl
        .command
        .transaction
        .schema
        .since(ddl.command.transaction_ref.command)
    {
        uses.add(&change);
    }
    for own in before.collations() {
        if uses.collations.contains(&qualified(&own.name)) && !uses.own.contains(&own.id) {
            super::collation::hold(ddl, own, stop).await?;
        }
    }
    // A table may inline the new body of a function that the statement has replaced.
    let after = ddl.catalog();
    let replaced = uses
        .own
        .iter()
        .filter_map(|id| before.routine_by_id(*id).and(after.routine_by_id(*id)));
    let replaced = replaced.map(|own| &**own).filter(|own| body_matters(own));
    let (inlined, stored): (Vec<&Routine>, Vec<&Routine>) =
        replaced.partition(|own| may_be_inlined(own));
    uses.add_texts(inlined.iter().map(|own| &own.source));
    let mut bound = uses.routines(ddl, before, may_be_inlined);
    super::inlined::hold_types(ddl, before, &[&bound[..], &inlined].concat(), stop).await?;
    bound.retain(|own| !uses.own.contains(&own.id));
    let owners = bound.iter().map(|own| (own.access.owner, &own.name));
    before.check_trusted(&ddl.context.info, owners)?;
    uses.add_texts(stored.iter().map(|own| &own.source));
    let mut routines = uses.routines(ddl, before, body_matters);
    routines.retain(|own| !uses.own.contains(&own.id));
    hold_configurations(ddl, before, &routines, &uses.own, stop).await?;
    let mut extensions = before.extensions();
    extensions.retain(|own| uses.has_package(own.package) && !uses.own.contains(&own.package.id));

    // Names come first, as in `CREATE FUNCTION`. The other order could deadlock with it.
    let called = routines.iter().map(|routine| routine.name.clone());
    let names: BTreeSet<_> = called.chain(uses.built_in_names()).collect();
    for name in &names {
        ddl.share(locks::routine_name(name), stop).await?;
    }
    let ids = routines.iter().map(|routine| routine.id);
    for id in ids.chain(extensions.iter().map(|extension| extension.package.id)) {
        ddl.share(locks::relation(id), stop).await?;
    }
    let (now, installed) = (ddl.catalog(), ddl.catalog().extensions());
    let is_kept = |old: &Routine| {
        let new = now.routine(&old.key());
        let is_same =
            |new: &Routine| (&new.source, &new.attributes) == (&old.source, &old.attributes);
        new.is_some_and(|new| new.id == old.id && (!body_matters(old) || is_same(new)))
    };
    let is_installed = |name: &nodedb_types::RelationName| {
        installed.iter().any(|extension| extension.name == *name)
    };
    // A routine that another transaction has created during the attempt is not locked.
    let has_new = ddl.has_catalog_changed() && {
        let (used, own) = (uses.routines(ddl, &now, body_matters), &uses.own);
        let is_new =
            |new: &&Routine| !own.contains(&new.id) && before.routine_by_id(new.id).is_none();
        used.iter().any(is_new)
    };
    let is_known =
        |new: &Arc<Routine>| uses.own.contains(&new.id) || before.routine(&new.key()).is_some();
    let is_current = routines.iter().all(|old| is_kept(old))
        && names
            .iter()
            .flat_map(|name| now.routines_named(name))
            .all(is_known)
        && extensions.iter().all(|old| is_installed(&old.name));
    if is_current && !has_new {
        Ok(())
    } else {
        Err(ddl.outdated())
    }
}

/// Locks the text search configurations that the immutable ones among `routines` may name, except for `changed`. Stored
/// results depend on them. The statement starts over if one of them differs from the catalog `before`.
async fn hold_configurations(
    ddl: &DdlContext,
    before: &Snapshot,
    routines: &[&Routine],
    changed: &[CollectionId],
    stop: &mut Stop,
) -> Result<()> {
    for old in before
        .configurations()
        .filter(|own| !changed.contains(&own.id))
    {
        let names_it =
            |own: &&Routine| own.is_immutable() && super::inlined::mentions(own, &old.name);
        if routines.iter().any(names_it) && before.check_uses(Some(old.name.schema())).is_ok() {
            ddl.share(locks::relation(old.id), stop).await?;
            if ddl.catalog().configurations().all(|new| new != old) {
                return Err(ddl.outdated());
            }
        }
    }
    Ok(())
}

/// Fails with 0A000 if the statement has made a permanent object depend on a temporary one. Such a dependency would
/// break after a crash or in another session.
///
/// There are two exceptions: a synchronous trigger may call a temporary function, and a column default may use a
/// temporary sequence. Startup removes such triggers and defaults.
pub fn refuse_temporary(ddl: &DdlContext) -> Result<()> {
    let catalog = ddl.catalog();
    let routines = catalog.all_routines().filter(|own| own.name.is_temporary());
    let routines: Vec<_> = routines.collect();
    let is_temporary = |id: &CollectionId| routines.iter().any(|own| own.id == *id);
    let (mut uses, mut is_found) = (Uses::default(), false);
    for change in ddl
        .command
        .transaction
        .schema
        .since(ddl.command.transaction_ref.command)
    {
        match &change {
            Change::MakeCollection(table) | Change::ChangeCollection(table)
                if !table.name.is_temporary() =>
            {
                let policies = table.policies.all.iter();
                let conditions = policies.flat_map(|own| own.using.iter().chain(&own.check));
                is_found |= conditions
                    .flat_map(|own| &own.reads)
                    .any(|(read, _)| read.is_temporary());
                is_found |= table
                    .triggers
                    .iter()
                    .any(|own| own.is_async && is_temporary(&own.routine));
            }
            Change::PutObject(Object::Routine(own)) if !own.routine.name.is_temporary() => {
                let routine = &own.routine;
                is_found |= routine.required_relations().any(|name| name.is_temporary());
                is_found |= routine.requires.routines.iter().any(is_temporary);
            }
            Change::PutObject(object) if !object.header().name.is_temporary() => {}
            Change::MakeIndex(index) if !index.name.is_temporary() => {}
            _ => continue,
        }
        if !routines.is_empty() {
            uses.add(&change);
        }
    }
    is_found |= routines.iter().any(|own| {
        let schemas = [OWN_TEMPORARY, own.name.schema()];
        schemas
            .iter()
            .any(|schema| uses.calls(&format!("{schema}.{}", &*own.name)))
    });
    if is_found {
        Err(Failure::unsupported(
            "a permanent definition that needs a temporary object",
        ))
    } else {
        Ok(())
    }
}
