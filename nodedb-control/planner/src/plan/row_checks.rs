//! Computes the generated columns of a new row, then evaluates its CHECK constraints.
//!
//! Expressions that call routines have to wait for the session, so they have methods of their own, which end in `calling`.
//! The other methods fail on such an expression. So no path can skip a rule (C1).

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::datatypes::{Field, Schema};
use nodedb_expr::array::Tiling;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::expr::call::Routines;
use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr, call, eval};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::datatype::Enum;
use nodedb_types::datatype::table::json::jsonb_from_written;
use nodedb_types::failure::Object;
use nodedb_types::json::DEPTH_MAX;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value, budget};

use crate::plan::trigger::batch_of;
use crate::plan::{Violation, check_not_null, failing_row};

/// Fails with 22008 for an interval that could be stored and never read: batches count its time in nanoseconds. Fails
/// with 54001 for JSON that no dump could load: the rows of a change stream are one level deeper than their values.
fn check_readable(value: &Value) -> Result<()> {
    let opens = |byte: &u8| matches!(byte, b'[' | b'{');
    match value {
        Value::Jsonb(text)
            if text.len() > 2 * DEPTH_MAX && text.bytes().filter(opens).count() > DEPTH_MAX =>
        {
            jsonb_from_written(text.clone()).map(drop)
        }
        Value::Array(array)
            if match DataType::from(array.element()) {
                DataType::Jsonb => array.bytes().len() > 2 * DEPTH_MAX,
                element => matches!(element, DataType::Interval | DataType::Record(_)),
            } =>
        {
            array.items()?.iter().try_for_each(check_readable)
        }
        Value::Record(record) => record.values()?.iter().try_for_each(check_readable),
        Value::Interval(interval) if interval.micros.checked_mul(1000).is_none() => Err(
            Failure::new(SqlState::DatetimeOverflow, "interval out of range").with_hint(
                "The time part of an interval is at most 2,562,047 hours. Write the rest as days.",
            ),
        ),
        _ => Ok(()),
    }
}

/// Adds the enums that occur in values of a type to `all`.
fn add_enums(of: DataType, all: &mut Vec<Enum>) {
    match of.element_or_self() {
        DataType::Record(row) => {
            for field in row.fields().unwrap_or_default().iter() {
                add_enums(field.data_type, all);
            }
        }
        own @ DataType::Logical(logical) if logical.is_enum() => all.extend(Enum::of(own)),
        _ => {}
    }
}

/// Fails with 40001 if a value has the number that a label of one of `enums` had before it was renumbered. A parameter or
/// a variable can be that old. Stored, it would equal no label, and could not be read after a restart.
fn check_labels(value: &Value, enums: &[Enum]) -> Result<()> {
    let parts = match value {
        Value::Array(array) => array.items()?,
        Value::Record(record) => record.values()?,
        Value::Logical(own) => {
            let Some(of) = enums.iter().find(|of| of.data_type() == own.data_type()) else {
                return Ok(());
            };
            let found = of
                .labels()
                .binary_search_by_key(&own.number(), |label| Some(label.number));
            // A label may also be newer than the statement.
            if found.is_ok() || own.label().is_some_and(|text| of.position(&text).is_none()) {
                return Ok(());
            }
            let message = format!(
                "could not serialize access due to a change of type {}",
                of.data_type().name()
            );
            return Err(Failure::new(SqlState::SerializationFailure, message).without_retry());
        }
        _ => return Ok(()),
    };
    parts.iter().try_for_each(|part| check_labels(part, enums))
}

/// The constraints and row policies that new rows of a collection must satisfy, and the expressions of its generated
/// columns.
#[derive(Clone, Debug)]
pub struct Checks {
    collection: Arc<Collection>,
    /// Values of columns that are computed from others; columns are positions in `reads`.
    generated: Vec<(usize, Expr)>,
    /// By the constraint's name; columns are positions in `reads`, too.
    conditions: Vec<(String, Expr)>,
    /// Of row policies, in the same way.
    policies: Vec<RowCheck>,
    /// Columns of the row that they read.
    reads: Vec<usize>,
    /// Set for an array.
    tiling: Option<Box<Tiling>>,
    /// The columns whose values contain enums, with those enums.
    enums: Vec<(usize, Vec<Enum>)>,
    calls_routines: bool,
    /// Whether a restricted session writes the rows.
    is_restricted: bool,
}

impl Checks {
    /// Creates the checks for the rows that are inserted or updated in a table. `generated` has the position and
    /// expression of each generated column. `conditions` has the name and expression of each CHECK constraint. `position`
    /// maps a column id to its position in the row.
    pub fn new(
        collection: Arc<Collection>,
        generated: Vec<(usize, Expr)>,
        conditions: Vec<(String, Expr)>,
        policies: Vec<RowCheck>,
        position: &dyn Fn(ColumnId) -> Option<usize>,
    ) -> Result<Arc<Checks>> {
        let calls_routines = generated.iter().any(|(_, e)| e.calls_routine())
            || conditions.iter().any(|(_, e)| e.calls_routine());
        let mut reads = Vec::new();
        let mut place = |id: ColumnId| {
            let wanted = position(id)?;
            Some(reads.iter().position(|r| *r == wanted).unwrap_or_else(|| {
                reads.push(wanted);
                reads.len() - 1
            }))
        };
        let generated = generated.into_iter();
        let generated = generated
            .map(|(column, e)| Ok((column, positioned(e, &mut place)?)))
            .collect::<Result<_>>()?;
        let conditions = conditions.into_iter();
        let conditions = conditions
            .map(|(name, e)| Ok((name, positioned(e, &mut place)?)))
            .collect::<Result<_>>()?;
        let policies = policies.into_iter();
        let policies = policies
            .map(|(name, e)| Ok((name, positioned(e, &mut place)?)))
            .collect::<Result<_>>()?;
        let enums = collection
            .columns
            .iter()
            .enumerate()
            .filter_map(|(at, column)| {
                let mut all = Vec::new();
                add_enums(column.data_type, &mut all);
                (!all.is_empty()).then_some((at, all))
            });
        let enums = enums.collect();
        Ok(Arc::new(Checks {
            tiling: Tiling::of(&collection),
            enums,
            collection,
            generated,
            conditions,
            policies,
            reads,
            calls_routines,
            is_restricted: false,
        }))
    }

    /// Adds the limits for the rows of a restricted session.
    pub fn restricted(self: Arc<Self>) -> Arc<Checks> {
        Arc::new(Checks {
            is_restricted: true,
            ..Arc::unwrap_or_clone(self)
        })
    }

    /// Creates no-op checks, which accept every row. They stand in for the real checks until triggers have finished
    /// changing the row.
    pub fn postponed(table: &Collection) -> Result<Arc<Checks>> {
        let lenient = Collection {
            key: Vec::new(),
            ..table.of_cores()
        };
        Checks::new(
            Arc::new(lenient),
            Vec::new(),
            Vec::new(),
            Vec::new(),
            &|_| None,
        )
    }

    /// Whether new rows need only NOT NULL checks, and the table has no generated columns.
    pub fn is_only_not_null(&self) -> bool {
        self.generated.is_empty() && self.conditions.is_empty() && self.policies.is_empty()
    }

    /// Whether a generated column or a CHECK constraint calls a routine.
    pub fn calls_routines(&self) -> bool {
        self.calls_routines
    }

    /// Returns a copy without the generated columns and the CHECK constraints.
    pub(crate) fn without_expressions(&self) -> Checks {
        Checks {
            collection: self.collection.clone(),
            generated: Vec::new(),
            conditions: Vec::new(),
            policies: self.policies.clone(),
            reads: self.reads.clone(),
            tiling: self.tiling.clone(),
            enums: self.enums.clone(),
            calls_routines: false,
            is_restricted: self.is_restricted,
        }
    }

    /// Columns of one row that the expressions read.
    fn input(&self, values: &[Value]) -> Result<RecordBatch> {
        if self.reads.is_empty() {
            return nodedb_expr::batch::rows_only(1);
        }
        let field = |column: &usize| {
            let data_type = self.collection.columns[*column].data_type;
            (String::new(), data_type)
        };
        let fields: Vec<(String, DataType)> = self.reads.iter().map(field).collect();
        let mut builder = BatchBuilder::new(&fields);
        for (at, column) in self.reads.iter().enumerate() {
            builder.push_value(at, &values[*column])?;
        }
        builder.end_row();
        builder.finish()
    }

    /// Fills in the generated columns of the new row `values`, then checks the row against the table's NOT NULL and CHECK
    /// constraints and its row policies.
    pub fn complete(&self, values: &mut [Value]) -> Result<()> {
        self.fill(values)?;
        self.check(values)
    }

    /// Computes the generated columns of an updated row, then checks it. An embedding vector is cleared if its source text
    /// has changed. `old` returns the previous value of a column.
    pub(crate) fn complete_update(
        &self,
        values: &mut [Value],
        old: impl Fn(usize) -> Result<Value>,
    ) -> Result<()> {
        // A text can be generated, and so can a value that is computed from the vector.
        self.fill(values)?;
        if self.clear_vectors(values, old)? {
            self.fill(values)?;
        }
        self.check(values)
    }

    /// Works like [`Checks::complete_update`], and runs calls through `routines`.
    pub(crate) async fn complete_update_calling(
        &self,
        values: &mut [Value],
        old: &[Value],
        routines: &dyn Routines,
    ) -> Result<()> {
        let all = BooleanArray::from(vec![true]);
        let row = loop {
            let row = batch_of(self.collection.types(), [&*values])?;
            let row = self.generate_calling(&row, 0, &all, routines).await?;
            for (at, _) in &self.generated {
                values[*at] =
                    value_at(row.column(*at), 0, &self.collection.columns[*at].data_type)?;
            }
            if !self.clear_vectors(values, |at| Ok(old[at].clone()))? {
                break row;
            }
        };
        self.without_expressions().check(values)?;
        self.check_calling(&row, 0, &all, routines).await
    }

    /// Clears each embedding vector whose source text has changed. Returns whether there was one.
    fn clear_vectors(
        &self,
        values: &mut [Value],
        old: impl Fn(usize) -> Result<Value>,
    ) -> Result<bool> {
        let mut is_changed = false;
        for own in &self.collection.properties.embeddings {
            if !values[own.column].is_null() && old(own.source)? != values[own.source] {
                (values[own.column], is_changed) = (Value::Null, true);
            }
        }
        Ok(is_changed)
    }

    fn fill(&self, values: &mut [Value]) -> Result<()> {
        if let Some(tiling) = &self.tiling {
            tiling.fill(values);
        }
        let filled = self.tiling.as_ref().map(|tiling| tiling.tile_column);
        if self.generated.len() > usize::from(filled.is_some()) {
            let input = self.input(values)?;
            for (column, e) in self.generated.iter().filter(|(at, _)| Some(*at) != filled) {
                let data_type = &self.collection.columns[*column].data_type;
                values[*column] = value_at(&eval::evaluate(e, &input)?, 0, data_type)?;
            }
        }
        Ok(())
    }

    /// Computes the generated columns of one row, except those whose expression fails with a data exception.
    pub(crate) async fn fill_leniently(
        &self,
        values: &mut [Value],
        routines: &dyn Routines,
    ) -> Result<()> {
        let input = budget::scope(|| self.input(values))?;
        let all = BooleanArray::from(vec![true]);
        for (at, e) in &self.generated {
            match call::evaluate_where(&all, e, &input, routines).await {
                Err(failure) if failure.is_data_exception() => {}
                own => values[*at] = value_at(&own?, 0, &self.collection.columns[*at].data_type)?,
            }
        }
        Ok(())
    }

    /// Returns the batch with its generated columns computed. The table's columns begin at position `first`.
    pub(crate) fn generate(&self, rows: &RecordBatch, first: usize) -> Result<RecordBatch> {
        if self.generated.is_empty() {
            return Ok(rows.clone());
        }
        let (input, mut columns) = (self.input_of(rows, first)?, rows.columns().to_vec());
        for (column, e) in &self.generated {
            columns[first + column] = eval::evaluate(e, &input)?;
        }
        with_columns(rows, columns)
    }

    /// Works like [`Checks::generate`] for the rows that `written` selects, and runs calls through `routines`.
    pub(crate) async fn generate_calling(
        &self,
        rows: &RecordBatch,
        first: usize,
        written: &BooleanArray,
        routines: &dyn Routines,
    ) -> Result<RecordBatch> {
        let (input, mut columns) = (self.input_of(rows, first)?, rows.columns().to_vec());
        for (column, e) in &self.generated {
            columns[first + column] = call::evaluate_where(written, e, &input, routines).await?;
        }
        with_columns(rows, columns)
    }

    /// Fails with 23514 if one of the rows that `written` selects violates a CHECK constraint. The table's columns begin at
    /// position `first`. Calls run through `routines`.
    pub(crate) async fn check_calling(
        &self,
        rows: &RecordBatch,
        first: usize,
        written: &BooleanArray,
        routines: &dyn Routines,
    ) -> Result<()> {
        let input = self.input_of(rows, first)?;
        for (name, condition) in &self.conditions {
            let holds = call::evaluate_where(written, condition, &input, routines).await?;
            if let Some(row) = holds.as_boolean().iter().position(|own| own == Some(false)) {
                let columns = self.collection.columns.iter().zip(&rows.columns()[first..]);
                let values = columns.map(|(column, all)| value_at(all, row, &column.data_type));
                return Err(self.violated(name, &values.collect::<Result<Vec<_>>>()?));
            }
        }
        Ok(())
    }

    /// Columns of a batch that the expressions read.
    fn input_of(&self, rows: &RecordBatch, first: usize) -> Result<RecordBatch> {
        let reads: Vec<usize> = self.reads.iter().map(|column| first + column).collect();
        rows.project(&reads).map_err(arrow_failure)
    }

    /// Creates the 42501 error for an existing row that row policies do not let the role change.
    pub fn hidden(&self) -> Failure {
        Violation::Hidden.failure(&self.collection, &[])
    }

    /// Fails with 42501 unless each policy is true for a row.
    fn check_policies(&self, values: &[Value]) -> Result<()> {
        if self.policies.is_empty() {
            return Ok(());
        }
        let input = self.input(values)?;
        for (name, policy) in &self.policies {
            if !eval::holds(policy, &input)?.value(0) {
                return Err(Violation::Policy(name.clone()).failure(&self.collection, values));
            }
        }
        Ok(())
    }

    /// Fails with 23502, 23514 or 42501 if a row violates NOT NULL, a CHECK constraint or a row policy. An unknown (NULL)
    /// result passes a constraint but fails a policy.
    pub fn check(&self, values: &[Value]) -> Result<()> {
        self.check_policies(values)?;
        check_not_null(&self.collection, values)?;
        values.iter().try_for_each(check_readable)?;
        // No dump could read such a row.
        let types = self.collection.columns.iter().map(|own| own.data_type);
        nodedb_expr::size::encoded::check_row(values.iter().zip(types.clone()))?;
        if self.is_restricted {
            nodedb_expr::size::encoded::check_returnable(values.iter().zip(types))?;
            nodedb_expr::size::shared::check_row(values)?;
            values
                .iter()
                .try_for_each(nodedb_expr::spatial::predicate::check_area)?;
        }
        for (at, enums) in &self.enums {
            values
                .get(*at)
                .map_or(Ok(()), |value| check_labels(value, enums))?;
        }
        if let Some(tiling) = &self.tiling {
            tiling.check(values)?;
        }
        if self.conditions.is_empty() {
            return Ok(());
        }
        let input = self.input(values)?;
        for (name, condition) in &self.conditions {
            let holds = eval::evaluate(condition, &input)?;
            let holds = holds.as_boolean();
            if holds.is_valid(0) && !holds.value(0) {
                return Err(self.violated(name, values));
            }
        }
        Ok(())
    }

    /// The error for a row that violates the constraint `name`.
    fn violated(&self, name: &str, values: &[Value]) -> Failure {
        let relation = &self.collection.name;
        if name == super::partition::ROUTED_BEFORE_TRIGGER {
            let what =
                format!("a BEFORE UPDATE trigger that moves a row out of partition \"{relation}\"");
            return Failure::unsupported(what)
                .with_hint("Set the new partition key in the UPDATE statement.");
        }
        // The partition constraint has no name.
        let constraint = Some(name.to_owned()).filter(|name| !name.is_empty());
        let what = constraint
            .as_ref()
            .map_or("partition constraint".to_owned(), |name| {
                format!("check constraint \"{name}\"")
            });
        let message = format!("new row for relation \"{relation}\" violates {what}");
        Failure::new(SqlState::CheckViolation, message)
            .with_detail(failing_row(&self.collection, values))
            .with_object(Object {
                table: Some(relation.clone()),
                column: None,
                constraint,
            })
    }
}

/// A batch with the names of `rows` and other columns.
fn with_columns(rows: &RecordBatch, columns: Vec<ArrayRef>) -> Result<RecordBatch> {
    let mut fields = Vec::new();
    for (field, column) in rows.schema().fields().iter().zip(&columns) {
        fields.push(Field::new(field.name(), column.data_type().clone(), true));
    }
    nodedb_expr::batch::batch_of(Arc::new(Schema::new(fields)), columns, rows.num_rows())
}

/// A row policy condition that new rows must satisfy, with the policy's name if it is restrictive.
pub type RowCheck = (Option<String>, Expr);
