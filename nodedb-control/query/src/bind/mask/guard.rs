//! Refuses the statements that would tell something about the plain values of masked columns, or that a mask would turn
//! into a leak of other values. Each refusal depends only on definitions, never on rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_bridge::op::ordered;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::may_be_long;
use nodedb_expr::rel::search::is_distance;
use nodedb_expr::rel::{ColumnId, Rel, Scan};
use nodedb_planner::plan::upsert::ConflictUpdate;
use nodedb_types::schema::View;
use nodedb_types::trigger::{Event, Timing};
use nodedb_types::{Collection, DataType, Failure, Index, Result};

use super::choice::chooses_by;
use super::{Hidden, Masked, column_name};
use crate::bind::{Binder, define, domain};
use crate::context::BindContext;

/// Functions that succeed for all texts. `to_tsvector` is none of them: it stores a word once, so the limits on the size of a
/// row would tell whether two texts share a word.
const TOTAL: [&str; 6] = ["btrim", "length", "lower", "md5", "setweight", "upper"];

/// Texts of at most this declared length stay far below the limit on the size of an index entry, in characters.
const SHORT_CHARS_MAX: u32 = 255;

impl Masked {
    /// Returns the hidden column whose mask `e` is.
    fn find(&self, e: &Expr) -> Option<&Hidden> {
        self.0.iter().rfind(|own| {
            e.as_column() == Some(own.shown)
                || column_name(e) == Some(&*own.table.columns[own.at].name)
        })
    }

    /// Fails with 42501 if `e` is a masked column. `action` is as for [`Collection::masked`].
    pub fn refuse(&self, e: &Expr, action: &str) -> Result<()> {
        self.find(e)
            .map_or(Ok(()), |own| Err(own.table.masked(own.at, action)))
    }

    /// Fails with 42501 if `e` is a distance from a masked vector.
    pub fn refuse_vector_search(&self, e: &Expr) -> Result<()> {
        if self.0.is_empty() || !is_distance(e) {
            return Ok(());
        }
        for mut operand in e.children() {
            while let Expr::Cast { operand: inner, .. } = operand {
                operand = inner;
            }
            if !matches!(
                operand.data_type(),
                DataType::Geometry(_) | DataType::Geography(_) | DataType::Text(_)
            ) {
                self.refuse(operand, "A vector search")?;
            }
        }
        Ok(())
    }

    /// Fails with 42501 if an index of a scan's table contains a hidden column.
    pub fn refuse_index(&self, scan: &Scan, index: &Index, action: &str) -> Result<()> {
        let hidden = index.columns.iter().find(|at| self.hides(scan, **at));
        hidden.map_or(Ok(()), |at| Err(scan.collection.masked(*at, action)))
    }

    /// Fails with 42501 if a view chooses its rows, `rel`, by a column that is hidden from the reader but not from the
    /// view's owner. With the mask in its place, the view could show rows that it is meant to hide. `since` is
    /// [`Masked::count`] from before the view was bound.
    pub fn check_view(
        &self,
        context: &BindContext<'_>,
        view: &View,
        rel: &Rel,
        since: usize,
    ) -> Result<()> {
        let mut imposed = self.imposed(context, view, since);
        let deciding = imposed.find(|own| chooses_by(rel, own.shown, &own.key));
        deciding.map_or(Ok(()), |own| Err(in_view(own, view)))
    }

    /// Like [`Masked::check_view`], for a view that a statement writes through. `rel` has its condition and its columns.
    pub fn check_written_view(
        &self,
        context: &BindContext<'_>,
        view: &View,
        rel: &Rel,
        since: usize,
    ) -> Result<()> {
        for own in self.imposed(context, view, since) {
            // The masks of a write's target stand in the expressions, and are no columns.
            let mut rel = rel.clone();
            if with_shown_column(&mut rel, &own.table.columns[own.at].name, own.shown)
                || chooses_by(&rel, own.shown, &own.key)
            {
                return Err(in_view(own, view));
            }
        }
        Ok(())
    }

    /// The columns of a view's query that are hidden from the reader, but not from the role whose rights it has.
    fn imposed(
        &self,
        context: &BindContext<'_>,
        view: &View,
        since: usize,
    ) -> impl Iterator<Item = &Hidden> {
        let hidden = &self.0[since..];
        let has_own_rights = !hidden.is_empty() && !view.options.is_invoker();
        let owner = has_own_rights.then(|| context.catalog.authority(view.access.owner));
        hidden.iter().filter(move |own| {
            own.is_for_reader
                && owner
                    .as_ref()
                    .is_some_and(|owner| !own.table.masks_column(own.at, owner))
        })
    }
}

/// Replaces the masks of a write's target column of this name by the column `shown`. Returns whether a subquery has one.
fn with_shown_column(rel: &mut Rel, name: &str, shown: ColumnId) -> bool {
    let mut is_left = false;
    for slot in rel.expressions_mut() {
        let column = |e: &Expr| Expr::column(shown, e.data_type());
        *slot = (slot.clone()).replace(&|e| (column_name(e) == Some(name)).then(|| column(e)));
        is_left |= slot.any(|part| is_mask_of(part, name));
    }
    for input in rel.inputs_mut() {
        is_left |= with_shown_column(input, name, shown);
    }
    is_left
}

fn in_view(column: &Hidden, view: &View) -> Failure {
    column.table.masked(
        column.at,
        &format!("Choosing rows or values by it in view \"{}\"", view.name),
    )
}

/// Whether `e` is the mask of a write's target column of this name, or a subquery that has it.
pub(super) fn is_mask_of(e: &Expr, name: &str) -> bool {
    match e {
        Expr::Subquery(own) => has_mask(&own.rel, name),
        other => column_name(other) == Some(name),
    }
}

/// Whether a tree has the mask of a write's target column of this name.
fn has_mask(rel: &Rel, name: &str) -> bool {
    let is_it = |e: &Expr| is_mask_of(e, name);
    let rel = super::below(rel);
    rel.expressions().into_iter().any(|e| e.any(is_it))
        || rel.inputs().into_iter().any(|input| has_mask(input, name))
}

/// Fails with 42501 if a search of the whole table would use a full-text index that contains a hidden column.
pub(in crate::bind) fn check_text_search(binder: &Binder<'_>, scan: &Scan) -> Result<()> {
    let masked = &binder.statement.permissions.masked;
    if masked.0.is_empty() {
        return Ok(());
    }
    let all = binder
        .context
        .catalog
        .indexes_of(&scan.collection)
        .into_iter();
    let oldest = all
        .filter(|index| index.method == "fulltext")
        .min_by_key(|index| index.id.0);
    oldest.map_or(Ok(()), |index| {
        masked.refuse_index(scan, &index, "A text search")
    })
}

/// Fails with 42501 if the `SET` list of an update would reveal a hidden column.
pub(in crate::bind) fn check_assignments(
    binder: &Binder<'_>,
    scan: &Scan,
    assignments: &[(usize, Expr)],
) -> Result<()> {
    let (masked, root) = (&binder.statement.permissions.masked, &scan.collection);
    if !root.policies.masks.keys().any(|at| masked.hides(scan, *at)) {
        return Ok(());
    }
    check_updated(
        binder,
        scan,
        &Vec::from_iter(assignments.iter().map(|(at, _)| *at)),
    )
}

/// Whether a trigger can change the rows that are inserted into the table of `scan`, or into one of its partitions.
fn changes_new_rows(scan: &Scan) -> bool {
    let leaves = scan.partitions.iter().flat_map(|tree| &tree.leaves);
    let mut tables = leaves
        .map(|leaf| &leaf.scan.collection)
        .chain([&scan.collection]);
    tables.any(|table| has_before_insert(table))
}

/// Whether a table has a `BEFORE INSERT` row trigger. It could change an existing row that is inserted again, so that its
/// masks show the plain values.
pub fn has_before_insert(table: &Collection) -> bool {
    table
        .triggers
        .iter()
        .any(|own| own.timing == Timing::Before && own.is_per_row && own.fires_on(Event::Insert))
}

/// For a write that inserts existing rows again. Fails with 42501 if a trigger could change them so that their masks show
/// the plain values. `action` names the write, and is followed by "a table".
pub(in crate::bind) fn check_reinserted(
    binder: &Binder<'_>,
    scan: &Scan,
    action: &str,
) -> Result<()> {
    let masked = &binder.statement.permissions.masked;
    match scan.collection.kept().find(|at| masked.hides(scan, *at)) {
        Some(at) if changes_new_rows(scan) => Err(scan.collection.masked(
            at,
            &format!("{action} a table with a BEFORE INSERT trigger"),
        )),
        _ => Ok(()),
    }
}

/// Fails with 42501 if `ON CONFLICT DO UPDATE` reads a hidden column of `excluded` that a trigger or a default may have filled.
/// `proposed` has the ids of that row.
pub(in crate::bind) fn check_excluded(
    binder: &Binder<'_>,
    scan: &Scan,
    proposed: &[ColumnId],
    update: &ConflictUpdate,
    has_view_defaults: bool,
) -> Result<()> {
    let others = update
        .row_values
        .iter()
        .map(|(_, e)| e)
        .chain(&update.condition);
    let uses = update.assignments.iter().map(|(at, e)| (Some(*at), e));
    let uses = uses.chain(others.map(|e| (None, e)));
    let (masked, table) = (&binder.statement.permissions.masked, &scan.collection);
    let is_filled = |at: usize| {
        let column = &table.columns[at];
        let inherits = || {
            !matches!(
                domain::with_default(binder.context, column.domain),
                Ok(None)
            )
        };
        column.default.is_some() || has_view_defaults || changes_new_rows(scan) || inherits()
    };
    let filled = Vec::from_iter(
        table
            .kept()
            .filter(|at| masked.hides(scan, *at) && is_filled(*at)),
    );
    for (target, mut e) in uses.filter(|_| !filled.is_empty()) {
        let is_own_type =
            |of: &DataType| target.is_some_and(|at| table.columns[at].data_type == *of);
        while let Expr::Cast { operand, to, .. } = e
            && is_own_type(to)
        {
            e = operand;
        }
        // A trigger can fill the column for another row than the existing one, whose mask may show the value.
        let is_copy =
            match target.filter(|at| filled.contains(at) && e.as_column() == Some(proposed[*at])) {
                Some(at) if changes_new_rows(scan) => super::check_mask(table, at, binder.context)?
                    .iter()
                    .all(|read| *read == at),
                other => other.is_some(),
            };
        let used = nodedb_planner::relational::search::columns_used(e);
        let read = filled
            .iter()
            .find(|at| used.iter().any(|(id, _)| *id == proposed[**at]));
        if let Some(at) = read.filter(|_| !is_copy) {
            return Err(table.masked(
                *at,
                "Reading a value of EXCLUDED that a trigger or a default may have given",
            ));
        }
    }
    Ok(())
}

/// Applies [`check_masked_update`] to the target of a write.
pub(in crate::bind) fn check_updated(
    binder: &Binder<'_>,
    scan: &Scan,
    assigned: &[usize],
) -> Result<()> {
    let leaves = scan.partitions.iter().flat_map(|tree| &tree.leaves);
    let is_hidden = |at| binder.statement.permissions.masked.hides(scan, at);
    check_masked_update(
        &scan.collection,
        leaves.map(|leaf| &leaf.scan.collection),
        assigned,
        is_hidden,
        binder.context,
    )
}

/// Fails with 42501 if an update assigns a column that a rule of the table combines with a hidden column which it does not
/// assign. With `CHECK (bonus < salary)`, for example, a few updates of `bonus` would find the salary. A mask is such a
/// rule too: under `CASE WHEN login = current_user THEN phone END`, an update of `login` would show the phone.
///
/// `assigned` and the argument of `is_hidden` are positions of columns in `root`.
pub fn check_masked_update<'a>(
    root: &'a Arc<Collection>,
    partitions: impl IntoIterator<Item = &'a Arc<Collection>>,
    assigned: &[usize],
    is_hidden: impl Fn(usize) -> bool,
    context: &BindContext<'_>,
) -> Result<()> {
    if !root.policies.masks.keys().copied().any(&is_hidden) {
        return Ok(());
    }
    // `DEFAULT` computes a generated column from its sources again, so it keeps what is hidden.
    let is_assigned = |at: &usize| assigned.contains(at) && !root.columns[*at].is_generated;
    for read in combinations(root, partitions, &is_hidden, context)? {
        let hidden = read.iter().find(|at| is_hidden(**at) && !is_assigned(at));
        if let (Some(hidden), Some(assigned)) = (hidden, read.iter().find(|at| is_assigned(at))) {
            let name = &root.columns[*assigned].name;
            let action = format!(
                "A mask, a constraint, an index or a stored expression combines it with \"{name}\", so updating that column alone"
            );
            return Err(root.masked(*hidden, &action));
        }
    }
    Ok(())
}

/// Returns the columns that each rule of `root` or of its partitions combines, as positions in `root`.
pub(super) fn combinations<'a>(
    root: &'a Arc<Collection>,
    partitions: impl IntoIterator<Item = &'a Arc<Collection>>,
    is_hidden: &dyn Fn(usize) -> bool,
    context: &BindContext<'_>,
) -> Result<Vec<Vec<usize>>> {
    let is_hidden_name = |name: &str| root.target_column(name).is_some_and(is_hidden);
    let mut all = Vec::new();
    for table in partitions.into_iter().chain([root]) {
        let in_root = |at: &usize| root.target_column(&table.columns[*at].name);
        for read in revealing_rules(table, &is_hidden_name, context)? {
            all.push(read.iter().filter_map(in_root).collect());
        }
    }
    Ok(all)
}

/// Fails with 42501 if a view that its `INSTEAD OF` triggers write reads a hidden column. The triggers would take the masks
/// in `OLD` and `NEW` for the values, and store them. `since` is [`Masked::count`] from before the view was bound.
pub(in crate::bind) fn check_instead_of(
    binder: &Binder<'_>,
    view: &View,
    since: usize,
) -> Result<()> {
    let permissions = &binder.statement.permissions;
    let mut hidden = permissions.masked.0[since..].iter();
    let read = hidden.find(|own| permissions.has_named(&[own.plain]));
    read.map_or(Ok(()), |own| {
        let action = format!("An INSTEAD OF trigger of view \"{}\"", view.name);
        Err(own.table.masked(own.at, &action))
    })
}

/// For each rule that can reject a row of a table, and for the mask of each hidden column, returns the positions of the
/// columns that decide it. `is_hidden` takes the name of a column.
fn revealing_rules(
    table: &Arc<Collection>,
    is_hidden: &dyn Fn(&str) -> bool,
    context: &BindContext<'_>,
) -> Result<Vec<BTreeSet<usize>>> {
    Binder::new(context, &[]).of_row(true, |binder| {
        let (scan, relation) = define::scan_of(binder, table)?;
        let (mut rules, mut sources) = (Vec::new(), BTreeMap::new());
        for (at, e) in define::generated_of(binder, table, &relation)? {
            let read = define::read_by(&e, &scan);
            rules.extend((table.columns[at].not_null || e.any(can_fail)).then(|| read.clone()));
            sources.insert(at, read);
        }
        let mut reads = Vec::new();
        for (_, check) in define::checks_of(binder, table, &relation)? {
            reads.push(define::read_by(&check, &scan));
        }
        for (at, _) in table.declared_masks() {
            if is_hidden(&table.columns[at].name) {
                reads.push(super::check_mask(table, at, context)?);
            }
        }
        let hides = |at: &usize| is_hidden(&table.columns[*at].name);
        // The entry of an ordered index has a limit on its size, which tells the length of its other values.
        for index in context.catalog.indexes(table.id) {
            let is_long = |at: &usize| match table.columns[*at].data_type {
                DataType::Text(Some(length)) | DataType::Char(length) => length > SHORT_CHARS_MAX,
                other => may_be_long(&other),
            };
            if index.method == ordered::CONTRACT.method && index.columns.iter().any(is_long) {
                let varies = |at: &usize| may_be_long(&table.columns[*at].data_type);
                let counts = |at: &usize| {
                    is_long(at) || varies(at) && (hides(at) || sources.contains_key(at))
                };
                reads.push(index.columns.iter().copied().filter(counts).collect());
            }
        }
        let sources_of = |at: &usize| sources.get(at).cloned().unwrap_or_else(|| [*at].into());
        for read in reads {
            rules.push(read.iter().flat_map(sources_of).collect());
            // The sources of a hidden generated column need not be hidden. Then the column itself is at stake.
            let at_stake = |at: &usize| match sources_of(at) {
                own if hides(at) && !own.iter().any(hides) => BTreeSet::from([*at]),
                own => own,
            };
            rules.push(read.iter().flat_map(at_stake).collect());
        }
        Ok(rules)
    })
}

/// Whether the top node of a generated column's expression can fail for some values.
fn can_fail(e: &Expr) -> bool {
    match e {
        Expr::Call {
            function, returns, ..
        } if function.name == "||" => matches!(returns, DataType::Array(_)),
        Expr::Call { function, .. } => !TOTAL.contains(&function.name),
        Expr::Cast { to, .. } => *to != DataType::Text(None),
        other => matches!(other, Expr::Routine { .. }),
    }
}
