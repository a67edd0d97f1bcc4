//! RETURNING: columns of the written row, and of what it was joined with.
//!
//! The write itself computes most lists. For one with a subquery or a volatile call, the write is a part of its statement
//! that returns the columns, and a query computes the list from them ([`LateReturning`]).

use std::sync::Arc;

use nodedb_bridge::plan::OutputColumn;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::rel::{ColumnId, Rel, Scan, SortKey};
use nodedb_expr::user_type::Declared;
use nodedb_planner::plan::{Command, Projection, ROW_IDENTITY, Returning};
use nodedb_planner::relational::row_number;
use nodedb_types::datatype::table::counter::XID;
use nodedb_types::{DataType, Failure, Result, Value};
use sqlparser::ast;

use super::BoundWrite;
use crate::bind::end_user::has_trusted_before_trigger;
use crate::bind::name::{NamedColumn, Scope};
use crate::bind::system_column::{self, CTID, XMAX, XMIN};
use crate::bind::{Binder, registry};

/// The input position that stands for `tableoid` in the list of a partitioned table. Each leaf puts its OID there.
pub(super) const PARTITION_OID: u32 = u32::MAX;

type Columns = Vec<(ColumnId, DataType)>;

/// A `RETURNING` list that a query computes after the write.
pub(in crate::bind) struct LateReturning {
    /// The columns that the write returns.
    read: Vec<ColumnId>,
    list: Vec<(String, Expr)>,
    declared: Vec<Declared>,
}

impl LateReturning {
    /// Makes `write` a part of the statement, and returns the query that computes the list in the order of its rows.
    pub fn after(self, binder: &mut Binder<'_>, write: BoundWrite) -> Result<BoundWrite> {
        let command = write.0;
        let index = binder.add_counted_part(write);
        let mut input = binder.rows_of_part("written rows", index)?.rel;
        if let Rel::Virtual { columns, .. } = &mut input {
            columns.splice(..self.read.len(), self.read);
        }
        let number = binder.column_id();
        let numbered = Rel::Window {
            input: Box::new(input),
            calls: vec![(number, row_number(Vec::new(), Vec::new()))],
        };
        let order = SortKey {
            expr: Expr::column(number, DataType::Int8),
            descending: false,
            nulls_first: false,
        };
        let query =
            binder.finish_declared(numbered, self.list, self.declared, vec![order], false, None)?;
        let (template, columns) = binder.read_template(query)?;
        Ok((command, template, columns))
    }
}

impl Binder<'_> {
    /// Binds a `RETURNING` list. `is_upsert` says that the statement has `ON CONFLICT DO UPDATE`.
    #[allow(clippy::type_complexity)]
    pub(super) fn returning(
        &mut self,
        items: Option<&[ast::SelectItem]>,
        mut scope: Scope,
        scan: &Scan,
        command: Command,
        is_upsert: bool,
    ) -> Result<(Option<Arc<Returning>>, Vec<ResultColumn>)> {
        let Some(items) = items else {
            return Ok((None, Vec::new()));
        };
        crate::bind::routine::indirect::check_returning(self.context, &scan.collection)?;
        let mut joined = self.joined_columns(&scope);
        if let Some(target) = scope.relations.first_mut().filter(|own| own.scan.is_some()) {
            let existed = self.column_id();
            joined.extend(is_upsert.then_some((existed, DataType::Int8)));
            let existed = is_upsert.then_some(existed);
            target.system = self.written_system_columns(scan, command, existed)?;
        }
        // A default may have taken a number, which the list must see before the next row takes one.
        let has_sequences = self.statement.calls.sequences;
        self.levels.scopes.push(scope);
        let written = self.declared_list(items);
        self.levels.scopes.pop();
        let (written, declared) = written?;
        let (mut list, mut described) = (Vec::new(), Vec::new());
        for ((name, e), declared) in written.into_iter().zip(&declared) {
            let source = self.statement.columns.source(&e);
            let e = registry::with_names(self, e).replace(&|part| has_no_row(part, scan));
            described.push(ResultColumn {
                source,
                collation: crate::bind::collation::common_name(&self.statement, [&e]),
                ..ResultColumn::new(name.clone(), e.data_type(), *declared)
            });
            list.push((name, e));
        }
        let read = self.returned_columns(&list, scan, &joined, command)?;
        // Routines see a row only after its policies, checks and keys have passed. So must all that could quote it.
        let waits = command != Command::Delete && self.context.session.inputs.is_restricted;
        let is_call = |e: &Expr| {
            e.calls_routine()
                || has_sequences && e.sequence_calls() > 0
                || waits && !e.is_leakproof()
        };
        let has_calls = list.iter().any(|(_, e)| is_call(e));
        self.statement.calls.routines |= has_calls || waits && self.may_add_hidden_values(scan);
        let reads_partition = read.iter().any(|(id, _)| is_partition_oid(*id, scan));
        let is_late = |(_, e): &(String, Expr)| {
            e.has_subquery()
                || if has_calls {
                    reads_partition
                } else {
                    e.is_volatile()
                }
        };
        if !list.iter().any(is_late) {
            let (returning, _) = projected(list, has_calls.then_some(&read), scan, &joined)?;
            return Ok((returning, described));
        }
        let columns = read
            .iter()
            .map(|(id, data_type)| Expr::column(*id, *data_type));
        // A part returns at least one column.
        let columns = columns
            .chain([Expr::bool(true)])
            .map(|e| (String::new(), e))
            .collect();
        let read = read.into_iter().map(|(id, _)| id).collect();
        self.statement.effects.returned_later = Some(LateReturning {
            read,
            list,
            declared,
        });
        projected(columns, None, scan, &joined)
    }

    /// Whether a trigger or a view can give a written row values that a restricted session could not read otherwise (S1).
    fn may_add_hidden_values(&self, scan: &Scan) -> bool {
        let leaves = scan.partitions.iter().flat_map(|tree| &tree.leaves);
        let mut scans = leaves.map(|leaf| &leaf.scan).chain([scan]);
        let routine = |id| self.context.catalog.routine(id);
        self.statement.effects.written_view_computes
            || scans.any(|own| has_trusted_before_trigger(&own.collection, routine))
    }

    /// The system columns that differ between a written row and the row that was read. `xmax` of a new version is 0, unless
    /// the column `existed` says that an upsert has updated the row.
    fn written_system_columns(
        &mut self,
        scan: &Scan,
        command: Command,
        existed: Option<ColumnId>,
    ) -> Result<Vec<NamedColumn>> {
        let own = system_column::own_xid(self)?;
        let values = if command == Command::Delete {
            vec![(XMAX, own)]
        } else {
            let xmax = existed.map_or(Expr::Constant(Value::Int8(0), DataType::Int8), |id| {
                Expr::column(id, DataType::Int8)
            });
            let ctid = system_column::ctid_of_written(scan, scan.identity[3]);
            vec![(XMIN, own), (XMAX, self.coerce(xmax, XID)?), (CTID, ctid)]
        };
        let column = |(name, value)| system_column::computed(&mut self.statement, name, value);
        Ok(values.into_iter().map(column).collect())
    }

    /// The columns that a list reads, in the order of their first use. Fails with 0A000 for those that a write lacks.
    fn returned_columns(
        &self,
        list: &[(String, Expr)],
        scan: &Scan,
        joined: &Columns,
        command: Command,
    ) -> Result<Columns> {
        let mut read = Columns::new();
        for (_, e) in list {
            let mut own = e.columns();
            e.visit(&mut |part| {
                if let Expr::Subquery(subquery) = part {
                    own.extend(subquery.rel.outer_columns());
                }
            });
            for column in own {
                if !read.iter().any(|(id, _)| *id == column.0) {
                    read.push(column);
                }
            }
        }
        let is_known = |(id, _): &(ColumnId, DataType)| {
            scan.position(*id).is_some()
                || joined.iter().any(|(own, _)| own == id)
                || is_partition_oid(*id, scan)
                || *id == scan.identity[3]
                || command == Command::Delete && scan.identity.contains(id)
        };
        let mut searches = self.statement.searches.extras.values().flatten();
        match searches.find(|x| read.iter().any(|(id, _)| *id == x.column)) {
            Some(search) => Err(Failure::unsupported(format!(
                "{} in RETURNING",
                search.function.name
            ))),
            None if read.iter().all(is_known) => Ok(read),
            None => Err(Failure::unsupported("this system column in RETURNING")),
        }
    }

    /// Returns the columns of the relations that a write's target is joined with. The target is the first relation in
    /// `scope`.
    pub(super) fn joined_columns(&self, scope: &Scope) -> Vec<(ColumnId, DataType)> {
        let columns = scope.relations.iter().skip(1).flat_map(|r| &r.columns);
        let columns = columns.filter(|c| !self.statement.columns.merged_values.contains_key(&c.id));
        columns.map(|c| (c.id, c.data_type)).collect()
    }
}

fn is_partition_oid(id: ColumnId, scan: &Scan) -> bool {
    scan.partitions.as_ref().is_some_and(|tree| tree.oid == id)
}

/// Answers the test by which `tableoid` finds out whether an outer join has found a row. A written row is always there.
fn has_no_row(test: &Expr, scan: &Scan) -> Option<Expr> {
    let Expr::IsNull(position) = test else {
        return None;
    };
    let is_ctid = matches!(&**position, Expr::Call { function, arguments, .. }
        if std::ptr::eq(*function, &nodedb_expr::function::registry::TID_OF_ROW) && arguments[0].as_column() == Some(scan.identity[0]));
    is_ctid.then(|| Expr::bool(false))
}

/// Plans a list that the write computes. If it calls routines, `called_with` has the columns that it reads.
#[allow(clippy::type_complexity)]
fn projected(
    list: Vec<(String, Expr)>,
    called_with: Option<&Columns>,
    scan: &Scan,
    joined: &Columns,
) -> Result<(Option<Arc<Returning>>, Vec<ResultColumn>)> {
    let (mut output, mut columns, mut expressions) = (Vec::new(), Vec::new(), Vec::new());
    for (name, e) in list {
        columns.push(ResultColumn::plain(name, e.data_type()));
        expressions.push(positioned(e, &mut |id| {
            if is_partition_oid(id, scan) {
                return Some(PARTITION_OID as usize);
            }
            // Columns of what it is joined with are read behind the row.
            let column = scan.position(id).or_else(|| {
                let at = joined.iter().position(|(other, _)| *other == id)?;
                Some(scan.columns.len() + at)
            });
            let column = column.map(OutputColumn::Column).or_else(|| {
                let at = scan.identity.iter().position(|own| *own == id)?;
                Some(ROW_IDENTITY[at].clone())
            })?;
            let known = output.iter().position(|own: &OutputColumn| *own == column);
            Some(known.unwrap_or_else(|| {
                output.push(column);
                output.len() - 1
            }))
        })?);
    }
    let projection = Projection::new(columns.clone(), expressions);
    let (projection, calls) = match called_with {
        Some(read) => (
            Projection::of_input(read.iter().map(|(_, t)| *t)),
            Some(projection),
        ),
        None => (projection, None),
    };
    let returning = Returning {
        output: output.into(),
        projection: Arc::new(projection),
        calls,
    };
    Ok((Some(Arc::new(returning)), columns))
}
