//! Finds the partition of each row of a bulk load, and builds the row for that partition.
//!
//! The defaults and policies are those of the table that the statement names. The generated columns, checks and keys are
//! those of the partition, as in an `INSERT` (C1).

use std::sync::Arc;

use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::partition::{Child, Level};
use nodedb_types::{Failure, Result, Value};

use super::{Cell, RowMaker, WriteTemplate};
use crate::bind::write::partition::LeafWrites;

pub(super) struct Routing {
    leaves: Arc<LeafWrites>,
    /// By leaf. Each is created for its first row.
    makers: Vec<Option<Box<RowMaker>>>,
    /// The leaf of the row that is being built.
    pub current: Option<usize>,
    /// Whether no key, column or check has an expression to evaluate.
    pub is_plain: bool,
    key: Vec<Value>,
}

/// Whether the rows of an `INSERT` into a partitioned table can be stored as they arrive, without the session.
pub(super) fn is_possible(write: &WriteTemplate) -> bool {
    write.partitions.as_ref().is_some_and(|leaves| {
        let mut writes = leaves.writes.iter().chain([write]);
        leaves.calling_keys.is_empty() && !writes.any(WriteTemplate::needs_session)
    })
}

fn has_plain_keys(level: &Level) -> bool {
    let is_plain = |child: &Child| match child {
        Child::Leaf(_) => true,
        Child::Level(below) => has_plain_keys(below),
    };
    level.key.iter().all(|e| matches!(e, Expr::Column { .. }))
        && level.children.iter().all(is_plain)
}

impl Routing {
    pub fn new(leaves: &Arc<LeafWrites>) -> Routing {
        let is_plain = |write: &WriteTemplate| {
            write.generated.is_empty()
                && write.policies.is_empty()
                && write
                    .checks
                    .iter()
                    .all(|(name, _)| is_implied(leaves, name))
        };
        Routing {
            makers: leaves.writes.iter().map(|_| None).collect(),
            current: None,
            is_plain: has_plain_keys(&leaves.tree.root) && leaves.writes.iter().all(is_plain),
            key: Vec::new(),
            leaves: leaves.clone(),
        }
    }

    /// The maker that has the row which is being built.
    pub fn maker(&self) -> Option<&RowMaker> {
        self.makers[self.current?].as_deref()
    }

    /// Builds the row of a partition, moving the `values` of the table's columns out. If the call is interrupted, calling it
    /// again continues. Fails with 23514 if no partition takes the row, and with 55000 if a cold one does.
    pub fn complete(&mut self, values: &mut [Value], environment: &Environment) -> Result<()> {
        let at = match self.current {
            Some(at) => at,
            None => self.leaf_for(values, environment)?,
        };
        let maker = match &mut self.makers[at] {
            Some(maker) => maker,
            none => none.insert(Box::new(maker_of(&self.leaves, at, environment)?)),
        };
        if self.current.replace(at).is_none() {
            maker.begin(values)?;
        }
        maker.complete(&mut []).map(drop)
    }

    fn leaf_for(&mut self, values: &[Value], environment: &Environment) -> Result<usize> {
        let (scan, mut level) = (&self.leaves.scan, &self.leaves.tree.root);
        let value = |e: &Expr| match e {
            Expr::Column { id, .. } => Some(values[scan.position(*id)?].clone()),
            _ => None,
        };
        loop {
            self.key.clear();
            for part in &level.key {
                let constant = |e: &Expr| Some(Expr::Constant(value(e)?, e.data_type()));
                self.key.push(match value(part) {
                    Some(own) => own,
                    None => Given::new(&[], environment).value(&part.clone().replace(&constant))?,
                });
            }
            match level.child_for(&self.key)?.map(|at| &level.children[at]) {
                Some(Child::Leaf(at)) => return Ok(*at),
                Some(Child::Level(below)) => level = below,
                None => return Err(level.no_partition(&self.key)),
            }
        }
    }
}

/// Whether a check of a leaf holds for each row that is routed to it. The partition constraint does, unless it also has the
/// bounds of the table that the statement names.
fn is_implied(leaves: &LeafWrites, check: &str) -> bool {
    check.is_empty() && leaves.scan.collection.bound().is_none()
}

/// Creates the maker for a leaf. It is given the columns of the partitioned table.
fn maker_of(leaves: &LeafWrites, at: usize, environment: &Environment) -> Result<RowMaker> {
    let (write, leaf) = (&leaves.writes[at], &leaves.tree.leaves[at]);
    let table = &write.collection;
    if table.is_cold() {
        return Err(table.read_only());
    }
    let mut cells = vec![Cell::Constant(Value::Null); table.columns.len()];
    for (given, own) in leaf.positions.iter().enumerate() {
        if let Some(own) = own {
            let missing = || Failure::internal("a partition without a column of its table");
            *cells.get_mut(*own).ok_or_else(missing)? = Cell::Given(given);
        }
    }
    let mut conditions = write.checks.clone();
    conditions.retain(|(name, _)| !is_implied(leaves, name));
    let given = Given::new(&[], environment);
    let checks = write.checks_of(&conditions, &write.policies, &given)?;
    Ok(RowMaker::new(
        table.clone(),
        cells,
        checks,
        environment.clone(),
    ))
}
