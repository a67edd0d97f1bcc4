//! Locks the routines and extensions that a new definition uses, so that a concurrent `DROP` cannot miss it. It
//! also locks the names that the definition calls, so that a concurrent overload cannot take a call over (S3).
//!
//! The definition has recorded their ids ([`super::recorded`]). A quoted body has only names, which may lock more than it
//! calls. These count only in the schemas that the author may use.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::extension::{PLPGSQL, Package};
use nodedb_expr::name::qualified;
use nodedb_expr::routine::{Declared, Language, Routine};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::body::BodyNames;
use nodedb_transaction::catalog::mentions::Mentions;
use nodedb_transaction::catalog::object::{KeyedRoutine, Kind};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::uses::Holder;
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result};

use super::recorded;
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::stop::Stop;

/// What the new definitions of a statement refer to.
#[derive(Default)]
struct Needs {
    ids: BTreeSet<CollectionId>,
    built_in: BTreeSet<String>,
    types: Vec<DataType>,
    collations: BTreeSet<String>,
    /// The objects that the statement itself has changed.
    own: BTreeSet<CollectionId>,
}

impl Needs {
    fn of(changes: &[Change], now: &Snapshot) -> Needs {
        let mut all = Needs::default();
        for holder in recorded::holders(changes, now) {
            all.add(holder);
        }
        for change in changes {
            if let Change::PutObject(object) | Change::DropObject(object) = change {
                all.own.insert(object.header().id);
            }
        }
        all
    }

    fn add(&mut self, holder: Holder<'_>) {
        if let Some(used) = holder.uses().and_then(|uses| uses.0.as_ref()) {
            self.ids.extend(&used.ids);
            self.built_in.extend(used.built_in.iter().cloned());
        }
        match holder {
            Holder::Table(table) => {
                self.ids
                    .extend(table.triggers.iter().map(|own| own.routine));
                for column in &table.columns {
                    self.collations.extend(column.collation.clone());
                    self.types.push(column.data_type);
                }
            }
            Holder::View(view) => {
                self.ids.extend(view.triggers.iter().map(|own| own.routine));
                self.types.extend(view.columns.iter().map(|(_, of)| *of));
            }
            Holder::Type(own) => self
                .collations
                .extend(own.as_domain().and_then(|domain| domain.collation.clone())),
            Holder::Routine(own) => self.add_routine(&own.routine),
        }
    }

    fn add_routine(&mut self, routine: &Routine) {
        self.ids.extend(&routine.requires.routines);
        let defaults = routine.parameters.iter();
        let defaults = BodyNames::of_texts(defaults.filter_map(|own| own.default.as_deref()));
        self.built_in.extend(defaults.built_in);
        for text in routine.bound_texts() {
            self.collations
                .extend(Mentions::of(text).collations.iter().cloned());
        }
        if routine.language == Language::PlPgSql {
            self.ids.insert(PLPGSQL.id);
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

    /// Returns the routines of `catalog` that the definitions or the bodies of `replaced` may call. The search goes on in the
    /// bodies of those for which `is_followed` is true.
    fn routines<'a>(
        &mut self,
        ddl: &DdlContext,
        (catalog, replaced): (&'a Snapshot, &[&'a KeyedRoutine]),
        is_followed: fn(&Routine) -> bool,
    ) -> Vec<&'a KeyedRoutine> {
        let seen = ddl.catalog();
        let is_in_reach = |name: &RelationName| {
            !seen.path().is_foreign(name.schema()) && seen.check_uses(Some(name.schema())).is_ok()
        };
        let (mut all, mut others): (Vec<_>, Vec<_>) = catalog
            .keyed_routines()
            .partition(|own| self.ids.contains(&own.routine.id));
        let mut left = [&all[..], replaced].concat();
        while let Some(caller) = left.pop() {
            if !is_followed(&caller.routine) {
                continue;
            }
            self.built_in.extend(caller.body.built_in.iter().cloned());
            // What a routine requires was resolved with the rights of its own author.
            let is_called = |own: &mut &KeyedRoutine| {
                caller.routine.requires.routines.contains(&own.routine.id)
                    || caller.body.calls(&own.routine.name) && is_in_reach(&own.routine.name)
            };
            for called in others.extract_if(.., is_called) {
                all.push(called);
                left.push(called);
            }
        }
        all.retain(|own| !self.own.contains(&own.routine.id));
        all
    }

    /// The names in `public` under which a routine would overload a built-in function that may be called.
    fn built_in_names(&self) -> impl Iterator<Item = RelationName> {
        self.built_in.iter().map(|name| RelationName::from(&**name))
    }

    fn has_package(&self, package: &Package) -> bool {
        self.ids.contains(&package.id)
            || package
                .functions
                .iter()
                .any(|name| self.built_in.contains(*name))
            || self.types.iter().any(|of| package.has_type(*of))
    }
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
    let after = ddl.catalog();
    let mut uses = Needs::of(&recorded::changes(ddl), &after);
    for own in before.collations() {
        let is_used = uses.ids.contains(&own.id) || uses.collations.contains(&qualified(&own.name));
        if is_used && !uses.own.contains(&own.id) {
            super::collation::hold(ddl, own, stop).await?;
        }
    }
    // A table may inline the new body of a function that the statement has replaced.
    let replaced = Vec::from_iter(after.keyed_routines().filter(|own| {
        uses.own.contains(&own.routine.id) && before.routine_by_id(own.routine.id).is_some()
    }));
    let bound = uses.routines(ddl, (before, &replaced), may_be_inlined);
    super::inlined::hold_types(ddl, before, &[&bound[..], &replaced].concat(), stop).await?;
    let owners = bound
        .iter()
        .map(|own| (own.routine.access.owner, &own.routine.name));
    before.check_trusted(&ddl.context.info, owners)?;
    let routines = uses.routines(ddl, (before, &replaced), body_matters);
    hold_configurations(ddl, before, &routines, &uses.own, stop).await?;
    let mut extensions = before.extensions();
    extensions.retain(|own| uses.has_package(own.package) && !uses.own.contains(&own.package.id));

    // Names come first, as in `CREATE FUNCTION`. The other order could deadlock with it.
    let called = routines.iter().map(|own| own.routine.name.clone());
    let names: BTreeSet<_> = called.chain(uses.built_in_names()).collect();
    for name in &names {
        ddl.keep_overloads(name, stop).await?;
    }
    for own in &routines {
        ddl.rely_on(Definition::Object(Kind::Routine, own.routine.key()), stop)
            .await?;
    }
    for extension in &extensions {
        ddl.keep_extension(extension, stop).await?;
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
        let used = uses.routines(ddl, (&now, &replaced), body_matters);
        used.iter()
            .any(|new| before.routine_by_id(new.routine.id).is_none())
    };
    let is_known = |new: &Arc<Routine>| {
        let old = before.routine(&new.key());
        uses.own.contains(&new.id) || old.is_some_and(|old| old.parameters == new.parameters)
    };
    let is_current = routines.iter().all(|old| is_kept(&old.routine))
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
    routines: &[&KeyedRoutine],
    changed: &BTreeSet<CollectionId>,
    stop: &mut Stop,
) -> Result<()> {
    for old in before
        .configurations()
        .filter(|own| !changed.contains(&own.id))
    {
        let names_it = |own: &&KeyedRoutine| own.routine.is_immutable() && own.body.has(&old.name);
        if routines.iter().any(names_it) && before.check_uses(Some(old.name.schema())).is_ok() {
            ddl.rely_on(
                Definition::Object(Kind::Configuration, old.name.clone()),
                stop,
            )
            .await?;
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
    let routines = BTreeSet::from_iter(routines.map(|own| own.id));
    let needs_one = |holder: Holder<'_>| {
        let calls_one = holder
            .uses()
            .is_some_and(|uses| uses.ids().any(|id| routines.contains(&id)));
        match holder {
            Holder::Table(table) if !table.name.is_temporary() => {
                let policies = table.policies.all.iter();
                let conditions = policies.flat_map(|own| own.using.iter().chain(&own.check));
                let mut reads = conditions.flat_map(|own| &own.reads);
                let mut triggers = table.triggers.iter();
                calls_one
                    || reads.any(|(read, _)| read.is_temporary())
                    || triggers.any(|own| own.is_async && routines.contains(&own.routine))
            }
            Holder::Routine(own) if !own.routine.name.is_temporary() => {
                let routine = &own.routine;
                routine.required_relations().any(|name| name.is_temporary())
                    || routine
                        .requires
                        .routines
                        .iter()
                        .any(|id| routines.contains(id))
            }
            Holder::View(view) => calls_one && !view.name.is_temporary(),
            Holder::Type(_) => calls_one,
            Holder::Table(_) | Holder::Routine(_) => false,
        }
    };
    let is_found = recorded::holders(&recorded::changes(ddl), &catalog)
        .into_iter()
        .any(needs_one);
    if is_found {
        Err(Failure::unsupported(
            "a permanent definition that needs a temporary object",
        ))
    } else {
        Ok(())
    }
}
