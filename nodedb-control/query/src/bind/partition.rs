//! Binds the tree below a partitioned table, and the condition that the rows of a partition satisfy.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr, call};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::registry::PARTITION_KEY;
use nodedb_expr::partition::{
    Child, CollatedParts, Leaf, Level, Partitions, positions, same_indexes,
};
use nodedb_expr::rel::Scan;
use nodedb_types::partition::{Bound, remainder_key};
use nodedb_types::{Collection, DataType, Failure, Result, Value};

use super::from::named;
use super::name::{NamedColumn, NamedRelation};
use super::{Binder, collation, define};
use crate::context::BindContext;

/// Tests whether stored rows satisfy the bounds of their partition and of its ancestors.
pub struct PartitionCheck {
    /// The positions of the table columns that the check reads. An input batch must have these columns.
    pub columns: Vec<usize>,
    condition: Expr,
}

impl PartitionCheck {
    pub fn new(table: &Arc<Collection>, context: &BindContext<'_>) -> Result<PartitionCheck> {
        let mut binder = Binder::new(context, &[]);
        let (scan, _) = define::scan_of(&mut binder, table)?;
        let condition = constraint(&mut binder, table, &scan.columns)?;
        let columns: Vec<usize> = condition
            .columns()
            .iter()
            .filter_map(|(id, _)| scan.position(*id))
            .collect();
        let condition = positioned(condition, &mut |id| {
            columns.iter().position(|at| scan.columns[*at] == id)
        })?;
        Ok(PartitionCheck { columns, condition })
    }

    /// Whether every row in `batch` lies within the bounds of the table partition that is being checked. `routines` evaluates
    /// the keys.
    pub async fn holds(&self, batch: &RecordBatch, routines: &dyn Routines) -> Result<bool> {
        let within = call::evaluate(&self.condition, batch, routines).await?;
        Ok(within.as_boolean().true_count() == batch.num_rows())
    }
}

/// Whether a partitioned table's condition `wanted` is equivalent to its partition's condition `own`. Both are SQL
/// expressions from the catalog. They are compared after binding, so their text may differ.
pub fn is_same_condition(
    (parent, wanted): (&Collection, &str),
    (partition, own): (&Arc<Collection>, &str),
    context: &BindContext<'_>,
) -> Result<bool> {
    let mut binder = Binder::new(context, &[]);
    let (_, relation) = define::scan_of(&mut binder, partition)?;
    let wanted = define::over(&mut binder, parent, &relation, wanted)?;
    Ok(wanted.is_equivalent(&define::over(&mut binder, partition, &relation, own)?))
}

/// Creates a named relation that exposes a table's columns under the given column ids.
pub(super) fn relation_over(table: &Collection, columns: &[ColumnId]) -> Result<NamedRelation> {
    let column = |(at, column): (usize, &nodedb_types::Column)| NamedColumn {
        name: column.name.clone(),
        id: columns[at],
        data_type: column.data_type.unrounded(),
    };
    named(
        table.name.to_string(),
        table.shown().map(column).collect(),
        None,
    )
}

fn bytes(key: Vec<u8>) -> Expr {
    Expr::Constant(Value::Bytea(key), DataType::Bytea)
}

/// The condition that a row with this `key` is within a bound other than the default. It is never NULL.
fn is_within(key: &[Expr], bound: &Bound<Vec<u8>>) -> Expr {
    let call = |modulus: u32| {
        let modulus = Expr::Constant(Value::Int8(modulus.into()), DataType::Int8);
        Box::new(Expr::Call {
            function: &PARTITION_KEY,
            arguments: std::iter::once(modulus)
                .chain(key.iter().cloned())
                .collect(),
            returns: DataType::Bytea,
        })
    };
    let compare = |op, modulus, key| Expr::Compare(op, call(modulus), Box::new(bytes(key)));
    let ranges = bound.ranges().into_iter();
    match bound {
        Bound::Default => Expr::bool(false),
        Bound::Hash { modulus, remainder } => {
            compare(CompareOp::Eq, *modulus, remainder_key(*remainder))
        }
        Bound::List(_) => Expr::InList(call(0), ranges.map(|(key, _)| bytes(key)).collect()),
        Bound::Range(..) => {
            let ends = |(from, to)| {
                [
                    compare(CompareOp::GtEq, 0, from),
                    compare(CompareOp::Lt, 0, to),
                ]
            };
            Expr::all(ranges.flat_map(ends).collect())
        }
    }
}

/// Attaches the partition tree to the scan of a partitioned table. With `is_only` (`ONLY`), the tree is empty.
pub(super) fn add_partitions(
    binder: &mut Binder<'_>,
    scan: &mut Scan,
    relation: &mut NamedRelation,
    is_only: bool,
) -> Result<()> {
    if !scan.collection.is_partitioned() {
        return Ok(());
    }
    let (table, mut leaves) = (scan.collection.clone(), Vec::new());
    let root = if is_only {
        Level::new(table, Vec::new())
    } else {
        bind_level(binder, table, scan, &mut leaves)?
    };
    let oid = binder.column_id();
    scan.partitions = Some(Arc::new(Partitions { root, leaves, oid }));
    relation.scan = Some(Arc::new(scan.clone()));
    Ok(())
}

fn bind_level(
    binder: &mut Binder<'_>,
    table: Arc<Collection>,
    root: &Scan,
    leaves: &mut Vec<Leaf>,
) -> Result<Level> {
    // A query only compares the key with its conditions. A write binds it again, for the constraints of the partitions.
    let relation = relation_over(&root.collection, &root.columns)?;
    let key = binder.of_row(true, |binder| partition_key(binder, &table, &relation))?;
    let partitions = binder.context.catalog.partitions(&table);
    let parts = collated_parts(binder, &table);
    let mut level = Level::new(table, key);
    for partition in partitions {
        // Columns differ only within an ALTER TABLE that has not reached this partition yet. It validates each by itself.
        let (Ok(positions), Some(bound)) =
            (positions(&root.collection, &partition), partition.bound())
        else {
            continue;
        };
        let child = if partition.is_partitioned() {
            Child::Level(
                binder.nested(|binder| bind_level(binder, partition.clone(), root, leaves))?,
            )
        } else {
            let columns = partition
                .columns
                .iter()
                .map(|_| binder.column_id())
                .collect();
            let mut scan = leaf_scan(binder, &partition, columns)?;
            scan.indexes = binder
                .statement
                .permissions
                .masked
                .usable_indexes(root, &scan);
            let indexes = same_indexes(
                (&root.collection, &root.indexes),
                (&partition, scan.indexes.to_vec()),
            );
            leaves.push(Leaf {
                scan,
                positions,
                indexes,
            });
            Child::Leaf(leaves.len() - 1)
        };
        level.add(&*parts.bound(bound)?, child);
    }
    Ok(level.sorted())
}

/// Creates a scan of a leaf partition. The scan gets its id during planning, and does not count as one of the
/// statement's relations.
pub(super) fn leaf_scan(
    binder: &mut Binder<'_>,
    table: &Arc<Collection>,
    columns: Vec<ColumnId>,
) -> Result<Scan> {
    binder.pin(table);
    let mut indexes = binder.context.catalog.indexes(table.id);
    indexes.retain(|index| super::relation::is_for_scans(index));
    let mut all = Vec::new();
    for (id, column) in columns.iter().zip(&table.columns) {
        collation::declare(binder, *id, column.collation.as_ref());
        all.push(NamedColumn {
            name: column.name.clone(),
            id: *id,
            data_type: column.data_type.unrounded(),
        });
    }
    let resolutions = binder.definition.take_resolutions();
    let computed = define::computed_of(binder, table, &all);
    binder.definition.restore_resolutions(resolutions);
    Ok(Scan {
        id: 0,
        name: table.name.to_string(),
        collection: table.clone(),
        indexes: indexes.into(),
        columns,
        identity: std::array::from_fn(|_| binder.column_id()),
        extras: Vec::new(),
        computed: computed?,
        shards: None,
        allowed: None,
        is_fenced: false,
        hints: super::statistics::hints(binder.context, &binder.statement.effects, table),
        partitions: None,
    })
}

/// The key of a partitioned table, over a relation that has the same columns.
fn partition_key(
    binder: &mut Binder<'_>,
    table: &Collection,
    relation: &NamedRelation,
) -> Result<Vec<Expr>> {
    let resolutions = binder.definition.take_resolutions();
    let part = |at: &usize| {
        let column = &table.columns[*at];
        if let Some(text) = column.default.as_ref().filter(|_| column.is_hidden) {
            let bound = define::over(binder, table, relation, text)?;
            return binder.assigned(table, *at, bound);
        }
        let own = relation.columns.iter().find(|own| own.name == column.name);
        let own =
            own.ok_or_else(|| Failure::internal("a partition without the columns of the key"))?;
        Ok(Expr::column(own.id, own.data_type))
    };
    let key: Result<Vec<Expr>> = table.partition_key().iter().map(part).collect();
    binder.definition.restore_resolutions(resolutions);
    let mut key = key?;
    for (place, order) in collated_parts(binder, table).orders() {
        key[place] = collation::key_under(key[place].clone(), order);
    }
    Ok(key)
}

fn collated_parts(binder: &Binder<'_>, table: &Collection) -> CollatedParts {
    CollatedParts::of(table, |name| collation::order_of(binder, name))
}

/// Builds the partition constraint of a table over `columns`. It is the constant `true` for a table that is not a
/// partition.
pub(super) fn constraint(
    binder: &mut Binder<'_>,
    table: &Arc<Collection>,
    columns: &[ColumnId],
) -> Result<Expr> {
    let (relation, catalog) = (
        relation_over(table, columns)?,
        binder.context.catalog.clone(),
    );
    let (mut terms, mut table) = (Vec::new(), table.clone());
    while let (Some(parent), Some(bound)) = (catalog.parent(&table), table.bound()) {
        let key = partition_key(binder, &parent, &relation)?;
        let parts = collated_parts(binder, &parent);
        match bound {
            Bound::Default => {
                let others = catalog.partitions(&parent);
                let bounds = others
                    .iter()
                    .filter_map(|other| other.bound())
                    .filter(|other| *other != bound);
                for other in bounds {
                    terms.push(is_within(&key, &*parts.bound(other)?).negate());
                }
            }
            bound => terms.push(is_within(&key, &*parts.bound(bound)?)),
        }
        table = parent;
    }
    Ok(Expr::all(terms))
}
