//! Drops objects with `RESTRICT` or `CASCADE`: the one walk over the dependency graph.
//!
//! An object is locked before its dependents are looked up, and a statement that creates a dependent locks what it
//! requires. So no dependent appears between the lookup and the commit.
//!
//! A column, an index or an attribute is dropped as its own statement with `CASCADE` would drop it. That finds the views,
//! routines and policies which need it.

use std::collections::BTreeSet;

use futures::future::LocalBoxFuture;
use nodedb_sql::name::ident;
use nodedb_sql::statement::alter_table::Operation;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::{Address, Edge, Part, closure, edges_on_drop};
use nodedb_transaction::catalog::object::{Kind, membership};
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use super::change::{self, DdlContext, Outcome};
use super::stop::Stop;
use super::table::{alter, embedding, partition};
use super::{comment, namespace, object, sequence, trigger};

/// Dependents that a message lists, as in PostgreSQL.
const LISTED_MAX: usize = 100;

/// Drops the objects in `targets`, which may depend on each other. Targets that no longer exist are skipped. The caller
/// must have checked the role's right to drop them.
///
/// With `cascade`, other dependent objects are dropped too, and the returned notices name them. Without it, such a
/// dependent makes the call fail with 2BP01.
pub fn drop_all<'a>(
    ddl: &'a DdlContext,
    targets: &'a [Address],
    cascade: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Vec<Failure>>> {
    Box::pin(async move {
        let all = lock_all(ddl, || with_partitions(&ddl.catalog(), targets), stop).await?;
        let members = || {
            let catalog = ddl.catalog();
            Vec::from_iter(
                targets
                    .iter()
                    .flat_map(|own| membership::members(&catalog, own)),
            )
        };
        let with_members = [all.clone(), lock_all(ddl, members, stop).await?].concat();
        let catalog = ddl.catalog();
        object::extension::member::check_droppable(&catalog, targets)?;
        let edges = with_members
            .iter()
            .flat_map(|target| edges_on_drop(&catalog, target));
        let edges = closure(&catalog, edges.collect(), &with_members);
        let mut notices = report(&catalog, targets, &edges, cascade)?;
        // The policies are bound again afterwards, in case one needs something to which it has no edge.
        let broken = ddl.broken_policies();
        let mut doomed = Doomed::new(&all, &edges);
        doomed.all.extend(&with_members);
        for target in targets {
            notices.extend(remove(ddl, target, &doomed, stop).await?);
        }
        notices.extend(ddl.revalidate_policies(&broken, cascade, stop).await?);
        Ok(notices)
    })
}

/// Partitions go with their table, also without `CASCADE`.
fn with_partitions(catalog: &Snapshot, targets: &[Address]) -> Vec<Address> {
    let tables = targets.iter().filter_map(|target| match target {
        Address::Table(name) => catalog.collection(name),
        _ => None,
    });
    let partitions = tables.flat_map(|table| catalog.descendants(table));
    targets
        .iter()
        .cloned()
        .chain(partitions.map(|own| Address::Table(own.name.clone())))
        .collect()
}

/// Drops the `dependents` of a column or a constraint if `cascade` is set, and returns notices that name them. Without
/// `cascade`, it fails with 2BP01 if there are any. The caller drops the column or constraint itself.
pub(super) async fn drop_dependents(
    ddl: &DdlContext,
    required: &Address,
    dependents: impl Fn() -> Vec<Address>,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let dependents = if cascade {
        lock_all(ddl, dependents, stop).await?
    } else {
        dependents()
    };
    let edges = dependents.iter().map(|dependent| Edge {
        dependent: dependent.clone(),
        required: required.clone(),
    });
    let edges = closure(&ddl.catalog(), edges.collect(), &[]);
    let mut notices = report(
        &ddl.catalog(),
        std::slice::from_ref(required),
        &edges,
        cascade,
    )?;
    let doomed = Doomed::new(&[], &edges);
    for dependent in &dependents {
        notices.extend(remove(ddl, dependent, &doomed, stop).await?);
    }
    Ok(notices)
}

/// The notice about what goes with `targets`, or the error without `cascade`.
fn report(
    catalog: &Snapshot,
    targets: &[Address],
    edges: &[Edge],
    cascade: bool,
) -> Result<Vec<Failure>> {
    let named = |address: &Address| address.describe(catalog);
    let listed = |line: &dyn Fn(&Edge) -> String| {
        let mut lines: Vec<String> = edges.iter().take(LISTED_MAX).map(line).collect();
        if edges.len() > LISTED_MAX {
            lines.push(format!("and {} other objects", edges.len() - LISTED_MAX));
        }
        lines.join("\n")
    };
    if edges.is_empty() {
        return Ok(Vec::new());
    }
    if !cascade {
        let message = match targets {
            [one] => format!(
                "cannot drop {} because other objects depend on it",
                named(one)
            ),
            _ => "cannot drop desired object(s) because other objects depend on them".to_owned(),
        };
        return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
            .with_detail(listed(&|e| {
                format!("{} depends on {}", named(&e.dependent), named(&e.required))
            }))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
    }
    let lines = listed(&|edge| format!("drop cascades to {}", named(&edge.dependent)));
    let notice = |message| Failure::new(SqlState::SuccessfulCompletion, message);
    Ok(vec![match edges.len() {
        1 => notice(lines),
        count => notice(format!("drop cascades to {count} other objects")).with_detail(lines),
    }])
}

/// Locks the objects that `find` returns, and repeats this until `find` returns no unlocked object. Returns the final list.
pub(super) async fn lock_all(
    ddl: &DdlContext,
    find: impl Fn() -> Vec<Address>,
    stop: &mut Stop,
) -> Result<Vec<Address>> {
    let mut locked = BTreeSet::new();
    loop {
        let (found, count) = (find(), locked.len());
        for address in &found {
            if locked.insert(address.clone()) {
                lock(ddl, address, stop).await?;
            }
        }
        if locked.len() == count {
            return Ok(found);
        }
    }
}

/// Keeps others from changing an object or creating a dependent of it. One that does not exist is skipped.
async fn lock(ddl: &DdlContext, address: &Address, stop: &mut Stop) -> Result<()> {
    let locked = match address {
        Address::Schema(name) => namespace::lock(ddl, name, stop).await.map(drop),
        Address::Table(name) => change::lock_to_drop(ddl, name, stop).await.map(drop),
        Address::Sequence(name) => sequence::lock_named(ddl, name, stop).await.map(drop),
        Address::Object(kind, name) => object::lock(ddl, *kind, name, stop).await.map(drop),
        Address::Part(
            table,
            Part::Column
            | Part::Constraint
            | Part::Embedding
            | Part::Index
            | Part::Mask
            | Part::Policy,
            _,
        ) => ddl.table(table, |_| Ok(()), stop).await.map(drop),
        // Writers of the table are not blocked.
        Address::Part(table, Part::Default, _) => {
            comment::held(ddl, table, "table", stop).await.map(drop)
        }
        Address::OfType(name, ..) => object::user_type::lock(ddl, name, stop).await.map(drop),
        Address::Part(table, Part::Trigger, _) => trigger::lock_dependent(ddl, table, stop).await,
        Address::Part(_, Part::Stream, _) => Ok(()),
    };
    match locked {
        Err(failure) if failure.code() == SqlState::UndefinedTable => Ok(()),
        locked => locked,
    }
}

/// What a statement is going to drop.
struct Doomed<'a> {
    targets: &'a [Address],
    /// The targets and their dependents.
    all: BTreeSet<&'a Address>,
}

impl<'a> Doomed<'a> {
    fn new(targets: &'a [Address], edges: &'a [Edge]) -> Doomed<'a> {
        let dependents = edges.iter().map(|edge| &edge.dependent);
        let all = targets.iter().chain(dependents).collect();
        Doomed { targets, all }
    }

    /// The table or type of a column, if that is dropped as a whole.
    fn whole_of(&self, column: &Address) -> Option<Address> {
        let whole = match column {
            Address::Part(table, Part::Column, _) => Address::Table(table.clone()),
            Address::OfType(of, Part::Column, _) => Address::Object(Kind::Type, of.clone()),
            _ => return None,
        };
        self.all.contains(&whole).then_some(whole)
    }

    /// The direct dependents of an object, in the order in which they are deleted. `begun`: what is being deleted already.
    fn dependents(
        &self,
        catalog: &Snapshot,
        of: &Address,
        begun: &BTreeSet<Address>,
    ) -> Vec<Address> {
        let mut all = Vec::new();
        let is_extension = |own: &Address| matches!(own, Address::Object(Kind::Extension, _));
        for Edge { dependent, .. } in edges_on_drop(catalog, of) {
            match self.whole_of(&dependent) {
                // An extension and its members depend on each other.
                _ if (is_extension(of) || is_extension(&dependent))
                    && begun.contains(&dependent) => {}
                _ if matches!(dependent, Address::Part(..))
                    && dependent.is_within(self.targets) => {}
                Some(whole) if begun.contains(&whole) => {}
                whole => all.push(whole.unwrap_or(dependent)),
            }
        }
        // Columns go last, so that their own cascade does not report the others again.
        all.sort_by_key(|own| {
            matches!(
                own,
                Address::Part(_, Part::Column, _) | Address::OfType(_, Part::Column, _)
            )
        });
        all
    }

    /// Fails with 2BP01 for a change stream whose table stays. No transaction can drop it.
    fn check_stream(&self, dependent: &Address, required: &Address) -> Result<()> {
        let Address::Part(table, Part::Stream, _) = dependent else {
            return Ok(());
        };
        let table = Address::Table(table.clone());
        if table == *required || self.all.contains(&table) {
            return Ok(());
        }
        let message = format!("cannot drop {required} because the filter of {dependent} needs it");
        Err(Failure::new(SqlState::DependentObjectsStillExist, message)
            .with_hint("Drop the change stream first."))
    }
}

/// Deletes a locked object after its dependents. Returns notices about what has gone with a column or an index.
async fn remove(
    ddl: &DdlContext,
    address: &Address,
    doomed: &Doomed<'_>,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let (mut stack, mut begun) = (vec![address.clone()], BTreeSet::new());
    let mut notices = Vec::new();
    while let Some(address) = stack.pop() {
        if !begun.insert(address.clone()) {
            notices.extend(Box::pin(delete(ddl, &address, stop)).await?);
            continue;
        }
        let dependents = || doomed.dependents(&ddl.catalog(), &address, &begun);
        let dependents = lock_all(ddl, dependents, stop).await?;
        for dependent in &dependents {
            doomed.check_stream(dependent, &address)?;
        }
        stack.push(address);
        stack.extend(dependents.into_iter().rev());
    }
    Ok(notices)
}

/// Deletes a locked object, unless it is gone already. Returns notices about the objects that were dropped with it.
pub(super) async fn delete(
    ddl: &DdlContext,
    address: &Address,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    match address {
        Address::Schema(name) => namespace::delete(ddl, name, stop).await?,
        Address::Table(name) => change::delete_table(ddl, name).await?,
        Address::Sequence(name) => sequence::delete(ddl, name).await?,
        Address::Object(kind, name) => object::delete(ddl, *kind, name).await?,
        Address::Part(table, Part::Trigger, name) => {
            return trigger::delete_dependent(ddl, table, name, stop).await;
        }
        // Boxed, because these have dependents of their own.
        Address::OfType(of, part, name) => {
            let part = (*part, name.as_str());
            return Box::pin(object::user_type::delete_part(ddl, of, part, stop)).await;
        }
        Address::Part(table, part, name) => {
            return Box::pin(delete_part(ddl, table, *part, name, stop)).await;
        }
    }
    Ok(Vec::new())
}

async fn delete_part(
    ddl: &DdlContext,
    table: &RelationName,
    part: Part,
    name: &str,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let catalog = ddl.catalog();
    let Some(found) = catalog.collection(table) else {
        return Ok(Vec::new());
    };
    let mut changed = Collection::clone(found);
    match part {
        Part::Column => return Box::pin(partition::drop_column(ddl, found, name, stop)).await,
        Part::Index => return Box::pin(delete_index(ddl, table, name, stop)).await,
        Part::Embedding => drop(embedding::remove(ddl, found, name, true).await?),
        Part::Default => sequence::delete_default(ddl, found.id, name).await?,
        Part::Constraint => {
            changed.references.retain(|key| key.name != name);
            changed.checks.retain(|check| check.name != name);
            ddl.replace(changed).await?;
        }
        Part::Mask => super::table::mask::make_null(ddl, changed, name).await?,
        Part::Policy => {
            changed.policies.all.retain(|policy| policy.name != name);
            ddl.replace(changed).await?;
        }
        // It leaves the catalog with its table. Its row is deleted by the next startup, because streams are
        // created and dropped outside of transactions.
        Part::Stream => {}
        Part::Trigger => return Err(Failure::internal("a trigger may belong to a view")),
    }
    Ok(Vec::new())
}

/// Deletes an index, or the constraint that it enforces.
async fn delete_index(
    ddl: &DdlContext,
    table: &RelationName,
    name: &str,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let index = table.beside(name);
    let outcome = match ddl.catalog().index(&index).map(|own| own.is_constraint()) {
        None => Outcome::Done,
        Some(false) => change::drop_index(ddl, &index, true, true, stop).await?,
        Some(true) => {
            let operation = Operation::DropConstraint {
                name: ident(name),
                if_exists: true,
                cascade: true,
            };
            alter::alter_if(ddl, table, operation, &|_| Ok(()), stop).await?
        }
    };
    Ok(outcome.into_notices())
}
