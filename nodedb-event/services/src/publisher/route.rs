//! Decides which changes of a table a reader gets, under which name and with which columns, and whether it may (L5).
//!
//! A table is checked at its first change. So a table that has none does not stop the slot.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::sync::Arc;

use nodedb_bridge::event::{EventOp, WriteEvent};
use nodedb_bridge::expression::RowTest;
use nodedb_control::session::Session;
use nodedb_expr::name::denied;
use nodedb_expr::publication::Actions;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::replication_history::Version;
use nodedb_types::access::{Access, Authority, ObjectKind, Part, Privilege};
use nodedb_types::row::{self, RowView};
use nodedb_types::{Collection, CollectionId, Failure, NamespaceId, Result, SqlState, budget};

use super::timeline::{Source, Timeline};

pub type EncodedRow = Arc<[u8]>;

/// What a plugin sends of a table.
pub struct Selection {
    /// The table under whose name the changes are sent, by its index in the lineage.
    pub at: usize,
    /// The positions of the sent columns in that table, or the error for its first change.
    pub columns: Result<Vec<usize>>,
    /// A change is sent if any rule selects it.
    pub rules: Vec<Rule>,
}

pub struct Rule {
    pub actions: Actions,
    /// A condition on the rows, as SQL.
    pub filter: Option<String>,
    /// The definition whose names `filter` uses, if the rule is from before the schema changes of a commit.
    pub earlier: Option<Arc<Collection>>,
}

/// The way of one collection's changes to the client.
pub struct Route {
    pub source: Source,
    /// The table under whose name the changes are sent, and then those above it.
    lineage: Vec<Arc<Version>>,
    selection: Selection,
    layout: OnceCell<Layout>,
}

/// The columns of a route, by their positions in its source.
pub struct Layout {
    pub columns: Vec<usize>,
    /// The replica identity. `None` if all sent columns together identify a row.
    pub identity: Option<Vec<usize>>,
    /// The compiled filter of each rule.
    filters: Vec<Option<Arc<dyn RowTest>>>,
}

#[derive(Clone)]
pub enum Change {
    Insert(EncodedRow),
    Delete(EncodedRow),
    Update { old: EncodedRow, new: EncodedRow },
}

impl Route {
    pub fn new(source: Source, mut lineage: Vec<Arc<Version>>, selection: Selection) -> Route {
        Route {
            source,
            lineage: lineage.split_off(selection.at),
            selection,
            layout: OnceCell::new(),
        }
    }

    /// Marks the rules as those of `table`, which is the definition before the schema changes of a commit.
    pub fn with_earlier_rules(mut self, table: &Arc<Collection>) -> Route {
        let table = (table.id == self.table().id).then(|| table.clone());
        (self.selection.rules.iter_mut()).for_each(|rule| rule.earlier.clone_from(&table));
        self
    }

    /// Also sends the deletes that `earlier` selects. Otherwise a commit that narrows a filter could leave rows behind.
    pub fn with_deletes_of(mut self, earlier: Route) -> Route {
        if earlier.named().first_id() == self.named().first_id() {
            let rules = earlier
                .selection
                .rules
                .into_iter()
                .filter(|own| own.actions.delete);
            let actions = Actions {
                insert: false,
                update: false,
                delete: true,
                truncate: false,
            };
            self.selection
                .rules
                .extend(rules.map(|rule| Rule { actions, ..rule }));
        }
        self
    }

    /// The table under whose name the changes are sent.
    pub fn named(&self) -> &Arc<Collection> {
        &self.lineage[0].table
    }

    /// The definition by which the rows are encoded.
    pub fn table(&self) -> &Arc<Collection> {
        &self.source.version.table
    }

    pub fn sends(&self, action: impl Fn(Actions) -> bool) -> bool {
        self.selection.rules.iter().any(|own| action(own.actions))
    }

    /// Returns the layout of a route that [`Route::prepare`] has accepted.
    pub fn layout(&self) -> &Layout {
        self.layout.get().expect("the route is prepared")
    }

    /// Checks the reader's privileges, and compiles the filters. Fails with 42501.
    pub fn prepare(&self, session: &Session, timeline: &Timeline) -> Result<()> {
        if self.layout.get().is_some() {
            return Ok(());
        }
        let (named, sent) = (self.named(), self.selection.columns.clone()?);
        // A partition has the columns of the tables above it, perhaps at other positions.
        let own = |at: &usize| match self.selection.at {
            0 => Some(*at),
            _ => self.table().column(&named.columns[*at].name),
        };
        let (mut filters, mut read) = (Vec::new(), sent.clone());
        for rule in &self.selection.rules {
            let compile = |text| {
                let table = Arc::new(Collection {
                    name: named.name.clone(),
                    ..Collection::clone(rule.earlier.as_ref().unwrap_or(self.table()))
                });
                match budget::scope(|| session.stream_filter(&table, text)) {
                    // The filter is newer than the rewrite that has replaced this collection, and so than its rows.
                    Err(failure)
                        if self.source.age > 0
                            && matches!(
                                failure.code(),
                                SqlState::UndefinedColumn | SqlState::UndefinedFunction
                            ) =>
                    {
                        budget::scope(|| session.stream_filter(&table, "false"))
                    }
                    compiled => compiled,
                }
            };
            let filter = rule.filter.as_deref().map(compile).transpose()?;
            let tested = filter.iter().flat_map(|own| own.columns());
            read.extend(tested.filter_map(|at| named.column(&self.table().columns[*at].name)));
            filters.push(filter);
        }
        self.check_readable(&session.who(), timeline, &read)?;
        // PostgreSQL refuses updates of a table without an identity that is sent. Here the event has the whole old row.
        let identity = self.lineage[0].identity.as_ref();
        let identity = identity.filter(|all| all.iter().all(|at| sent.contains(at)));
        self.layout.get_or_init(|| Layout {
            columns: sent.iter().filter_map(own).collect(),
            identity: identity.and_then(|all| all.iter().map(own).collect()),
            filters,
        });
        Ok(())
    }

    /// Fails unless a query could show the role these columns of all rows, through the table or one that is above it now.
    fn check_readable(&self, who: &Authority, timeline: &Timeline, read: &[usize]) -> Result<()> {
        let versions = |id: CollectionId| timeline.versions.get(&id).map(Vec::as_slice);
        let own = versions(self.named().first_id());
        let own = own.ok_or_else(|| Failure::internal("a table without a definition"))?;
        let parent = |of: &&Versions| versions(of[0].0.properties.partition.as_ref()?.parent);
        // The last definitions of dropped tables are from different times, and can form a cycle.
        let mut above = std::iter::successors(Some(own), parent)
            .skip(1)
            .take(timeline.versions.len());
        let names = Vec::from_iter(read.iter().map(|at| &self.named().columns[*at].name));
        let through = |other: &Versions| {
            let columns: Option<Vec<_>> =
                names.iter().map(|name| other[0].0.column(name)).collect();
            columns.is_some_and(|all| check_versions(who, &timeline.catalog, other, &all).is_ok())
        };
        match check_versions(who, &timeline.catalog, own, read) {
            Err(_) if above.any(through) => Ok(()),
            checked => checked,
        }
    }

    /// Converts an event of a prepared route to the changes that a rule selects. `committed_us` returns the time of its commit.
    pub fn changes(
        &self,
        event: &WriteEvent,
        committed_us: impl FnOnce() -> i64,
    ) -> Result<[Option<Change>; 2]> {
        let whole = |given: &EncodedRow| match &self.table().added {
            Some(added) if let Cow::Owned(longer) = row::extended(given, added) => longer.into(),
            _ => given.clone(),
        };
        let (old, new) = (
            event.before.as_ref().map(whole),
            event.after.as_ref().map(whole),
        );
        let insert = |new: EncodedRow| {
            let is_sent = self.selects(|own| own.insert, &new);
            is_sent.map(|is_sent| is_sent.then_some(Change::Insert(new)))
        };
        let delete = |old: EncodedRow| {
            let is_sent = self.selects(|own| own.delete, &old);
            is_sent.map(|is_sent| is_sent.then_some(Change::Delete(old)))
        };
        let table = self.table();
        let change = match (old, new) {
            (None, Some(new)) if event.op == EventOp::Insert => insert(new)?,
            (Some(old), None) => delete(old)?,
            // The write has taken the key of an expired row, which a reader may never have got.
            (Some(old), Some(new))
                if table.expiry().is_some() && table.is_expired(&old, committed_us())? =>
            {
                return Ok([delete(old)?, insert(new)?]);
            }
            (Some(old), Some(new)) => {
                let selects = |row| self.selects(|own| own.update, row);
                match (selects(&old)?, selects(&new)?) {
                    (true, true) => Some(Change::Update { old, new }),
                    (true, false) => Some(Change::Delete(old)),
                    (false, true) => Some(Change::Insert(new)),
                    (false, false) => None,
                }
            }
            (None, _) => return Err(Failure::internal("an event without its old row")),
        };
        Ok([change, None])
    }

    fn selects(&self, action: fn(Actions) -> bool, row: &EncodedRow) -> Result<bool> {
        for (rule, filter) in self.selection.rules.iter().zip(&self.layout().filters) {
            if action(rule.actions) && filter.as_ref().map_or(Ok(true), |own| own.holds(row))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a change is an update of a column that a unique index or an exclusion constraint reads.
    pub fn moves_unique(&self, change: &Change) -> Result<bool> {
        match change {
            Change::Update { old, new } => differ(old, new, &self.source.version.unique),
            Change::Insert(_) | Change::Delete(_) => Ok(false),
        }
    }
}

/// The definitions of a table, as in [`Timeline::versions`].
type Versions = [(Arc<Collection>, NamespaceId)];

/// Fails with 42501 unless `who` may read these columns of all rows. The present privileges count, and for a dropped table or
/// column the last ones.
fn check_versions(
    who: &Authority,
    catalog: &Snapshot,
    all: &Versions,
    read: &[usize],
) -> Result<()> {
    let (table, schema) = &all[0];
    let name = &table.name;
    // The privileges of a schema that is gone are not known.
    let of_owner = Access::of(table.access.owner);
    let schema = catalog
        .schema(name.schema())
        .filter(|own| own.id == *schema);
    let of_schema = schema.as_ref().map_or(&of_owner, |own| &own.access);
    if !of_schema
        .allows(ObjectKind::Schema, who)
        .has(Privilege::Usage)
    {
        return Err(denied("schema", name.schema()));
    }
    let reads_all = |of: &Collection| {
        of.access
            .allows(ObjectKind::Table, who)
            .has(Privilege::Select)
    };
    let mut is_masked = table.masks_any(who);
    for at in read {
        let has_it =
            |own: &&Arc<Collection>| own.columns.get(*at).is_some_and(|own| !own.is_hidden);
        let last = all.iter().map(|own| &own.0).find(has_it).unwrap_or(table);
        let reads = |of: &Collection| {
            reads_all(of)
                || of
                    .access
                    .allows_part(Part::Column(*at), who)
                    .has(Privilege::Select)
        };
        // A role that has lost the whole table does not keep a dropped column of it.
        let keeps_some = || {
            reads_all(table)
                || read.iter().any(|at| {
                    table
                        .access
                        .allows_part(Part::Column(*at), who)
                        .has(Privilege::Select)
                })
        };
        if !reads(last) || !Arc::ptr_eq(last, table) && !keeps_some() {
            return Err(denied("table", name));
        }
        is_masked |= last.masks_column(*at, who);
    }
    if read.is_empty() && !reads_all(table) {
        return Err(denied("table", name));
    }
    if is_masked || table.policies.hold_for(&table.access, who) {
        let message = format!("permission denied to replicate table {name}");
        return Err(Failure::new(SqlState::InsufficientPrivilege, message)
            .with_detail("Row policies or masks of the table apply to the role.")
            .with_hint("Give the role BYPASSRLS, and the privilege UNMASK."));
    }
    Ok(())
}

/// Whether two encoded rows differ in any of these columns.
pub fn differ<'c>(
    old: &[u8],
    new: &[u8],
    columns: impl IntoIterator<Item = &'c usize>,
) -> Result<bool> {
    let (old, new) = (RowView::new(old)?, RowView::new(new)?);
    for at in columns {
        if old.column_bytes(*at)? != new.column_bytes(*at)? {
            return Ok(true);
        }
    }
    Ok(false)
}
