//! What the names in the text of a view or a row policy resolve to.
//!
//! Two texts with equal lists of resolutions mean the same. That verifies what [`resolve`](super::resolve) stores, and it
//! tells which definitions a schema change affects: they are bound before and after it.

use std::borrow::Cow;
use std::sync::Arc;

use nodedb_expr::rel::ColumnId;
use nodedb_types::access::Condition;
use nodedb_types::datatype::Field;
use nodedb_types::schema::View;
use nodedb_types::{Collection, DataType, RelationName, Result};

use super::name::{NamedColumn, NamedRelation, Scope};
use super::state::{Levels, OptionalDefinition};
use super::{Binder, define, policy, view};
use crate::context::BindContext;

/// What one name in a view or row policy refers to. Comparing it before and after a schema change shows whether the
/// name has kept its meaning.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Resolution {
    /// The name resolves to a column. If the column belongs to a table, `position` is its position there.
    Column {
        origin: Origin,
        position: Option<usize>,
        /// The family of the column's type, which decides how values compare. For example, `n > '10'` means something else
        /// for text than for a number.
        family: Option<Cow<'static, str>>,
    },
    /// The name resolves to the top-level field `name` of a document table's document, or to the whole document if `name`
    /// is `None`.
    Field {
        origin: Origin,
        /// The table that holds the document. `None` for a policy's own table and for the sides of an `ASOF JOIN`.
        table: Option<RelationName>,
        name: Option<String>,
    },
    /// The number of columns on which a `NATURAL` or `USING` join matches rows. It is recorded to detect a schema change
    /// that alters the join's meaning.
    Join(usize),
    /// The name resolves to the whole row of a `FROM` item, which has these columns now.
    Row {
        depth: usize,
        columns: Vec<(String, DataType)>,
    },
    /// A field that is taken from a row, with the family of its type.
    Attribute(Cow<'static, str>),
}

impl Resolution {
    /// Whether a name means what it has meant `before`. A whole row does so with other columns too.
    pub fn means_same(&self, before: &Resolution) -> bool {
        match (self, before) {
            (Resolution::Row { depth, .. }, Resolution::Row { depth: other, .. }) => depth == other,
            _ => self == before,
        }
    }
}

/// Identifies the `FROM` item, such as a table or subquery, in which a column name of a view or row policy was found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    /// Query levels between the name and the item.
    depth: usize,
    /// `None` for a column that a join has merged.
    item: Option<usize>,
}

/// Returns what each name in a view's query resolves to, in binding order. Fails if the query no longer binds.
pub fn view_resolutions(view: &Arc<View>, context: &BindContext<'_>) -> Result<Vec<Resolution>> {
    let mut binder = recording(context);
    view::query_of_view(&mut binder, view)?;
    Ok(binder.definition.take_resolutions().unwrap_or_default())
}

/// Returns what each name in a row policy's condition resolves to, in binding order. Fails if the condition no longer
/// binds.
pub fn policy_resolutions(
    table: &Arc<Collection>,
    condition: &Condition,
    context: &BindContext<'_>,
) -> Result<Vec<Resolution>> {
    let mut binder = recording(context);
    let (scan, _) = define::scan_of(&mut binder, table)?;
    policy::stored_policy(&mut binder, table, &scan.columns, condition)?;
    Ok(binder.definition.take_resolutions().unwrap_or_default())
}

/// Whether recreating the view from its SQL text would change its meaning. A name in the text might now resolve to
/// a column that was added after the view was created.
pub fn is_view_shadowed(view: &Arc<View>, context: &BindContext<'_>) -> bool {
    let new = Arc::new(View {
        reads: Vec::new(),
        ..View::clone(view)
    });
    view_resolutions(view, context).ok() != view_resolutions(&new, context).ok()
}

/// Whether recreating the row policy from its SQL text would change its meaning. A name in the text might now
/// resolve to a column that was added after the policy was created.
pub fn is_policy_shadowed(
    table: &Arc<Collection>,
    condition: &Condition,
    context: &BindContext<'_>,
) -> bool {
    let resolve = |condition| policy_resolutions(table, condition, context).ok();
    resolve(condition) != resolve(&Condition::of(&condition.text))
}

pub(super) fn recording<'a>(context: &'a BindContext<'a>) -> Binder<'a> {
    let mut binder = Binder::new(context, &[]);
    // The conditions that policies and expiry add to a scan are not part of the text.
    binder.definition.begin().is_view = true;
    binder.definition.begin().resolutions = Some(Vec::new());
    binder
}

/// Records that a name resolved to `column`, which belongs to the query `depth` levels further out. If the name refers to a
/// document field inside the column, `field` is the first step of the field's path.
pub(super) fn record_column(
    definition: &mut OptionalDefinition,
    levels: &Levels,
    depth: usize,
    column: ColumnId,
    field: Option<&String>,
) {
    if let Some(resolutions) = definition.resolutions_mut() {
        let scope = &levels.scopes[levels.scopes.len() - 1 - depth];
        resolutions.push(resolution(scope, depth, column, field));
    }
}

/// Records the columns of a `*` as if they were named one by one.
pub(super) fn record_star(
    definition: &mut OptionalDefinition,
    levels: &Levels,
    columns: &[NamedColumn],
) {
    if definition.resolutions_mut().is_none() {
        return;
    }
    for column in columns {
        let has_it = |scope: &Scope| {
            let own = scope
                .relations
                .iter()
                .flat_map(|relation| &relation.columns);
            own.chain(scope.merged_columns()).any(|c| c.id == column.id)
        };
        let depth = levels.scopes.iter().rev().position(has_it);
        record_column(definition, levels, depth.unwrap_or(0), column.id, None);
    }
}

/// Records that a name resolved to the whole row of `relation`, which belongs to the query `depth` levels further out.
pub(super) fn record_row(
    definition: &mut OptionalDefinition,
    depth: usize,
    relation: &NamedRelation,
) {
    if let Some(resolutions) = definition.resolutions_mut() {
        let columns = relation.columns.iter();
        let columns = columns
            .map(|own| (own.name.clone(), own.data_type))
            .collect();
        resolutions.push(Resolution::Row { depth, columns });
    }
}

/// Records the fields that are taken from a row.
pub(super) fn record_fields(definition: &mut OptionalDefinition, fields: &[Field]) {
    if let Some(resolutions) = definition.resolutions_mut() {
        let families = fields.iter().map(|field| family(field.data_type));
        resolutions.extend(families.map(Resolution::Attribute));
    }
}

pub(super) fn record_join(definition: &mut OptionalDefinition, columns: usize) {
    if let Some(resolutions) = definition.resolutions_mut() {
        resolutions.push(Resolution::Join(columns));
    }
}

fn resolution(scope: &Scope, depth: usize, column: ColumnId, field: Option<&String>) -> Resolution {
    let item = scope.relations.iter().position(|relation| {
        relation.document == Some(column) || relation.columns.iter().any(|c| c.id == column)
    });
    let origin = Origin { depth, item };
    let relation = item.map(|at| &scope.relations[at]);
    let scan = relation.and_then(|relation| relation.scan.as_ref());
    if relation.is_some_and(|relation| relation.document == Some(column)) {
        Resolution::Field {
            origin,
            table: scan.map(|scan| scan.collection.name.clone()),
            name: field.cloned(),
        }
    } else {
        Resolution::Column {
            origin,
            position: scan.and_then(|scan| scan.position(column)),
            family: relation
                .and_then(|relation| relation.columns.iter().find(|c| c.id == column))
                .map(|column| family(column.data_type)),
        }
    }
}

fn family(data_type: DataType) -> Cow<'static, str> {
    use DataType::{Int2, Int4, Int8, Text};
    match data_type {
        Int2 | Int4 | Int8 => "integer".into(),
        Text(_) => "text".into(),
        other => other.plain_name(),
    }
}
