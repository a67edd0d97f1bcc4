//! Column masks: the values that a role without `UNMASK` reads in place of a column (S1).
//!
//! A hidden column gets a second id, and names resolve only to that id. Row policies, constraints and generated columns
//! keep the scan's own id, and so the plain value.
//!
//! * In a query, a projection above the row policies computes the masks. It leaves the plain columns out, so no operator
//!   above it can read them ([`read`]).
//! * A write needs whole rows. There the new id stands for the expression of the mask ([`written`]). The privilege check
//!   refuses a statement that names a plain id ([`Masked::check`]).
//!
//! In both cases the scan loses the indexes that contain a hidden column, because their order would show. [`guard`] refuses
//! the statements for which replacing the values is not enough, and [`store`] keeps masks from being written.

mod choice;
pub(super) mod guard;
mod store;

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::expr::Expr;
use nodedb_expr::function::mask::MASK;
use nodedb_expr::rel::{ColumnId, Rel, Scan};
use nodedb_types::access::{Authority, Mask};
use nodedb_types::{Collection, DataType, Failure, Index, Result, SqlState, Value};

use super::name::NamedRelation;
use super::record::call;
use super::{Binder, collation, define, partition};
use crate::context::BindContext;

/// A column of one scan that a mask hides.
struct Hidden {
    table: Arc<Collection>,
    at: usize,
    /// The id of the scan's own column.
    plain: ColumnId,
    /// The id that the column's name resolves to.
    shown: ColumnId,
    /// The ids of the scan's primary key.
    key: Vec<ColumnId>,
    /// Whether it is hidden only because of the statement's role, and not from the author of a view or a policy.
    is_for_reader: bool,
    /// Whether an item in the `FROM` of an update reads it.
    is_read_by_from: bool,
}

/// The columns that masks hide from a statement.
#[derive(Default)]
pub(super) struct Masked(Vec<Hidden>);

impl Masked {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the scan's own id for the id of a mask, and any other id itself.
    pub fn plain(&self, id: ColumnId) -> ColumnId {
        self.0
            .iter()
            .find(|own| own.shown == id)
            .map_or(id, |own| own.plain)
    }

    /// Returns the id of the mask for the id of a hidden column, and any other id itself.
    pub fn shown(&self, id: ColumnId) -> ColumnId {
        self.0
            .iter()
            .find(|own| own.plain == id)
            .map_or(id, |own| own.shown)
    }

    /// Whether the column at position `at` of a scan is hidden.
    pub fn hides(&self, scan: &Scan, at: usize) -> bool {
        self.0.iter().any(|own| own.plain == scan.columns[at])
    }

    /// Notes the column references in the `FROM` of an update.
    pub fn note_from(&mut self, named: &[Option<ColumnId>]) {
        for own in &mut self.0 {
            own.is_read_by_from |= named.contains(&Some(own.shown));
        }
    }

    /// Fails with 42501 if the statement's column references, `named`, include the plain value of a hidden column.
    pub fn check(&self, named: &[Option<ColumnId>]) -> Result<()> {
        let read = self.0.iter().find(|own| named.contains(&Some(own.plain)));
        read.map_or(Ok(()), |own| {
            Err(own.table.masked(own.at, "Changing a part of a value"))
        })
    }

    /// Whether an index of `table`, which is the table of `root` or one of its partitions, contains a hidden column.
    fn hides_index(&self, root: &Scan, table: &Collection, index: &Index) -> bool {
        let is_hidden = |at: &usize| {
            let in_root = root.collection.target_column(&table.columns[*at].name);
            in_root.is_some_and(|at| self.hides(root, at))
        };
        index
            .columns
            .iter()
            .any(|at| match table.policies.masks.get(at) {
                Some(Mask::Derived(sources)) if table.columns[*at].is_hidden => {
                    sources.iter().any(is_hidden)
                }
                mask => mask.is_some() && is_hidden(at),
            })
    }

    /// Returns the indexes of `scan` that contain no hidden column of `root`. `scan` is `root` or reads one of its partitions.
    pub fn usable_indexes(&self, root: &Scan, scan: &Scan) -> Arc<[Arc<Index>]> {
        let all = scan.indexes.iter();
        all.filter(|index| !self.hides_index(root, &scan.collection, index))
            .cloned()
            .collect()
    }
}

/// Decides which columns of a new scan are hidden, and removes their indexes from it.
///
/// A view does not lend its owner's `UNMASK`: both the owner and the statement's role need it. The subquery of a row policy
/// reads what the owner of the policy's table may read, so that a mask does not change which rows a policy allows. It does not
/// lend that to the owners of the views in it.
pub(super) fn hide(
    binder: &mut Binder<'_>,
    scan: &mut Scan,
    relation: &mut NamedRelation,
) -> Result<()> {
    let (table, catalog) = (scan.collection.clone(), &binder.context.catalog);
    // The text of a view is the same for everybody.
    if table.policies.masks.is_empty() || binder.definition.is_view() {
        return Ok(());
    }
    let authors = &binder.source.policy_authors;
    let readers = if authors.is_empty() {
        vec![catalog.who()]
    } else {
        Vec::from_iter(authors.iter().map(|id| Arc::new(catalog.authority(*id))))
    };
    let is_in_policy = !authors.is_empty();
    let lender = binder.lender().filter(|_| !is_in_policy);
    let lender = lender.map(|role| catalog.authority(role));
    for at in table.policies.masks.keys().copied() {
        let hides = |who: &Authority| {
            table.masks_column(at, who) && !who.unrestricted_tables.contains(&table.name)
        };
        let is_hidden_from_view = lender.as_ref().is_some_and(hides);
        if !is_hidden_from_view && !readers.iter().map(Arc::as_ref).any(hides) {
            continue;
        }
        if !binder.context.session.inputs.row_security {
            return Err(table.masked(at, "A dump, or any statement while row_security is off,"));
        }
        let is_for_reader = !is_in_policy && !is_hidden_from_view;
        let (column, shown) = (&table.columns[at], binder.column_id());
        collation::declare(binder, shown, column.collation.as_ref());
        let statement = &mut binder.statement;
        statement.columns.declare(shown, column.declared());
        statement
            .columns
            .note_source(shown, nodedb_expr::oid::table_oid(&table), at);
        statement.effects.hides_rows = true;
        statement.permissions.notes_names = true;
        statement.permissions.masked.0.push(Hidden {
            table: table.clone(),
            at,
            plain: scan.columns[at],
            shown,
            key: table.key.iter().map(|at| scan.columns[*at]).collect(),
            is_for_reader,
            is_read_by_from: false,
        });
    }
    scan.indexes = binder
        .statement
        .permissions
        .masked
        .usable_indexes(scan, scan);
    relation.scan = Some(Arc::new(scan.clone()));
    Ok(())
}

/// Makes the names of a relation's hidden columns resolve to their masks. Returns the position, the id and the value of
/// each mask.
fn rename(
    binder: &mut Binder<'_>,
    scan: &Scan,
    relation: &mut NamedRelation,
) -> Result<Vec<(usize, ColumnId, Expr)>> {
    let mut masks = Vec::new();
    if scan.collection.policies.masks.is_empty() {
        return Ok(masks);
    }
    let masked = &binder.statement.permissions.masked;
    let ids = relation.columns.iter_mut().map(|own| &mut own.id);
    for id in ids.chain(&mut relation.document) {
        *id = masked.shown(*id);
    }
    let hidden = scan.collection.kept().filter(|at| masked.hides(scan, *at));
    for (at, id) in Vec::from_iter(hidden.map(|at| (at, masked.shown(scan.columns[at])))) {
        masks.push((at, id, bind_mask(binder, scan, at)?));
    }
    Ok(masks)
}

/// Encloses the value of the mask of the column at position `at` in a call of [`MASK`].
fn enclosed(scan: &Scan, at: usize, value: Expr) -> Expr {
    let column = &scan.collection.columns[at];
    let name = Expr::Constant(Value::Text(column.name.clone()), DataType::Text(None));
    call(&MASK, vec![name, value], column.data_type.unrounded())
}

/// Replaces the hidden columns of `rows`, the rows of the table `relation` that its policies allow, by their masks.
pub(super) fn read(
    binder: &mut Binder<'_>,
    rows: Rel,
    relation: &mut NamedRelation,
) -> Result<Rel> {
    let Some(scan) = relation.scan.clone() else {
        return Ok(rows);
    };
    let masks = rename(binder, &scan, relation)?;
    if masks.is_empty() {
        return Ok(rows);
    }
    let masked = &binder.statement.permissions.masked;
    let kept = scan
        .visible()
        .into_iter()
        .filter(|(id, _)| masked.shown(*id) == *id);
    let kept = kept.map(|(id, data_type)| (id, Expr::column(id, data_type)));
    let masks = masks
        .into_iter()
        .map(|(at, id, value)| (id, enclosed(&scan, at, value)));
    Ok(Rel::Project {
        input: Box::new(rows),
        expressions: kept.chain(masks).collect(),
    })
}

/// Makes the names of the hidden columns of a write's target, `relation`, stand for their masks.
pub(super) fn written(
    binder: &mut Binder<'_>,
    scan: &Scan,
    relation: &mut NamedRelation,
) -> Result<()> {
    for (at, id, mut value) in rename(binder, scan, relation)? {
        if let Some(name) = &scan.collection.columns[at].collation {
            value = collation::with_implicit(binder, value, name);
        }
        binder
            .statement
            .columns
            .merged_values
            .insert(id, enclosed(scan, at, value));
    }
    Ok(())
}

/// Converts a value that an `INSERT` writes to the column at position `at`. See [`store::inserted`].
pub(super) fn inserted(
    binder: &mut Binder<'_>,
    table: &Collection,
    at: usize,
    e: Expr,
) -> Result<Expr> {
    let value = binder.assigned(table, at, e)?;
    store::inserted(&binder.statement, &|e| binder.share(e), table, at, value)
}

/// Keeps the `SET` list of an update from storing masks. See [`store::updated`].
pub(super) fn keep_stored(
    binder: &Binder<'_>,
    target: (&Scan, bool),
    assignments: &mut [(usize, Expr)],
) -> Result<()> {
    if binder.statement.permissions.masked.0.is_empty() {
        return Ok(());
    }
    let (share, who) = (|e| binder.share(e), binder.who());
    store::updated(
        &binder.statement,
        &share,
        (binder.context, &who),
        target,
        assignments,
    )
}

/// Returns the input of the projection that [`read`] has added, and any other operator itself.
pub(super) fn below(rel: &Rel) -> &Rel {
    match rel {
        Rel::Project { input, expressions }
            if expressions.iter().any(|(_, e)| column_name(e).is_some())
                && input.base_table().is_some_and(|scan| {
                    expressions.iter().any(|(id, _)| *id == scan.identity[0])
                }) =>
        {
            input
        }
        other => other,
    }
}

/// If `e` is a mask, returns the name of its column.
fn column_name(e: &Expr) -> Option<&str> {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if std::ptr::eq(*function, &MASK) => match arguments[0].constant()? {
            Value::Text(name) => Some(name),
            _ => None,
        },
        _ => None,
    }
}

/// Replaces the masks in an expression over a write's target by their columns. The result tells which columns are meant. It
/// must not be evaluated for stored rows.
pub(super) fn with_plain_columns(e: Expr, scan: &Scan) -> Expr {
    e.replace(&|part| {
        let at = scan.collection.target_column(column_name(part)?)?;
        Some(Expr::column(scan.columns[at], part.data_type()))
    })
}

/// Binds the mask of the column at position `at` over the plain columns of a scan.
///
/// The reader must not choose what a mask computes. With many time zones, for example, it could find the hour that
/// `date_trunc` hides. So the mask gets its own binder, with the default settings.
fn bind_mask(binder: &mut Binder<'_>, scan: &Scan, at: usize) -> Result<Expr> {
    let mut session = binder.context.session.clone();
    session.text = Default::default();
    session.inputs.style = Default::default();
    session.inputs.default_style = None;
    session.inputs.path = Arc::default();
    let context = BindContext {
        catalog: binder.context.catalog.clone(),
        session: &session,
        text: "",
    };
    let (mut inner, table) = (Binder::new(&context, &[]), &*scan.collection);
    inner.statement.last_column = binder.statement.last_column;
    // Like a row policy, a mask is the owner's text, to which the allow lists of a restricted session do not apply.
    inner.source.guarding.push(table.id);
    inner.source.ignores_client = true;
    inner.statement.effects.settings.may_change = Some(false);
    for (id, column) in scan.columns.iter().zip(&table.columns) {
        collation::declare(&mut inner, *id, column.collation.as_ref());
        collation::declare_fields(&mut inner, column.data_type);
    }
    let mut relation = partition::relation_over(table, &scan.columns)?;
    relation.document = table.document().map(|at| scan.columns[at]);
    let value = value_of(&mut inner, table, &relation, at)?;
    binder.count_expressions(inner.statement.expressions)?;
    binder.statement.reads_catalog |= inner.statement.reads_catalog;
    binder.statement.rows.pins.extend(inner.statement.rows.pins);
    Ok(value)
}

/// Binds the expression of a mask with a binder that has bound no call yet, and converts it to the type of its column.
fn value_of(
    binder: &mut Binder<'_>,
    table: &Collection,
    relation: &NamedRelation,
    at: usize,
) -> Result<Expr> {
    let value = define::over(
        binder,
        table,
        relation,
        table.policies.masks[&at].expression(),
    )?;
    let value = binder.assigned(table, at, value)?;
    let (catalog, statement) = (&binder.context.catalog, &binder.statement);
    let is_of_user = |id| {
        catalog.routine(id).is_some() && nodedb_expr::routine::library().all(|own| own.id != id)
    };
    if value.calls_routine() || statement.routines.called_ids().any(is_of_user) {
        return Err(Failure::unsupported("a function that is not built in, in a mask")
            .with_detail("It would get the plain value in the reader's session, whose search path decides what it calls."));
    }
    if value.has_subquery() || value.is_volatile() {
        return Err(Failure::unsupported(
            "a subquery or a volatile function in a mask",
        ));
    }
    if !statement.parameters.types.is_empty() {
        return Err(Failure::new(
            SqlState::UndefinedParameter,
            "there is no parameter $1",
        ));
    }
    Ok(match value {
        Expr::Constant(value, data_type) => {
            Expr::Constant(value.coerce(&data_type)?, data_type.unrounded())
        }
        other => other,
    })
}

/// Validates the mask of the column at position `at`, and returns the positions of the columns that it reads.
pub fn check_mask(
    table: &Arc<Collection>,
    at: usize,
    context: &BindContext<'_>,
) -> Result<BTreeSet<usize>> {
    let mut binder = Binder::new(context, &[]);
    let (scan, _) = define::scan_of(&mut binder, table)?;
    Ok(define::read_by(&bind_mask(&mut binder, &scan, at)?, &scan))
}
