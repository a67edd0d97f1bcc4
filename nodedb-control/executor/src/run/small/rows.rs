//! Rows of the small executor, and how expressions are evaluated, compared and matched over them.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, RecordBatch, UInt32Array, new_empty_array, new_null_array,
};
use arrow::compute::{SortOptions, take};
use arrow::datatypes::{Field, Fields, Schema};

use nodedb_expr::batch::batch_of;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_expr::function::compare::{is_its_key, key_form};
use nodedb_expr::rel::SortKey;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Failure};

use super::keys::Keys;
use super::progress::Progress;
use super::{BYTES_MAX, Outcome, ROWS_MAX, attempt, within};
use crate::run::size;
use crate::run::walk::key_map::Seed;

/// The rows that an operator returns for a batch of outer rows.
#[derive(Clone)]
pub(super) struct Rows {
    pub columns: Vec<(ColumnId, ArrayRef)>,
    /// For each row, the position of its outer row. The positions ascend.
    pub origins: Vec<u32>,
}

/// What an operator may refer to besides its input.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub given: &'a Given<'a>,
    pub outer: &'a Rows,
    /// The working table of the innermost recursion.
    pub working: Option<&'a Rows>,
    /// Set below a step that may evaluate its input again with a larger row goal.
    pub progress: Option<&'a Progress>,
}

/// Rows divided into groups of equal values, which are numbered in the order of their first rows.
pub(super) struct Groups {
    pub of_row: Vec<u32>,
    pub firsts: Vec<u32>,
}

/// The columns that some expressions read, in the order of the batch over which they are evaluated.
#[derive(Default)]
pub(super) struct Inputs(pub Vec<(ColumnId, DataType)>);

pub(super) fn numbers(values: &[u32]) -> ArrayRef {
    Arc::new(UInt32Array::from(values.to_vec()))
}

pub(super) fn batch(arrays: Vec<ArrayRef>, rows: usize) -> Outcome<RecordBatch> {
    let fields = arrays
        .iter()
        .map(|array| Field::new("", array.data_type().clone(), true));
    let schema = Arc::new(Schema::new(fields.collect::<Fields>()));
    Ok(batch_of(schema, arrays, rows)?)
}

/// Copies values by position, and adds their size to `bytes`. A NULL position gives NULL.
fn taken(array: &ArrayRef, positions: &UInt32Array, bytes: &mut usize) -> Outcome<ArrayRef> {
    let size = |at: Option<u32>| size::of_value(array, at.unwrap_or(0) as usize);
    *bytes += match array.data_type().primitive_width() {
        Some(width) => width * positions.len(),
        None if array.is_empty() => {
            new_null_array(array.data_type(), 1).get_buffer_memory_size() * positions.len()
        }
        None => positions.iter().map(size).sum(),
    };
    within(*bytes, BYTES_MAX)?;
    Ok(if array.is_empty() {
        new_null_array(array.data_type(), positions.len())
    } else {
        take(array, positions, None)?
    })
}

impl Groups {
    /// Groups `rows` rows by the bits of `arrays`.
    pub(super) fn of(arrays: &[ArrayRef], rows: usize) -> Outcome<Groups> {
        if arrays.is_empty() || rows <= 1 {
            return Ok(Groups {
                of_row: vec![0; rows],
                firsts: vec![0; rows.min(1)],
            });
        }
        let keys = Keys::of(arrays)?;
        let mut known = HashMap::with_capacity_and_hasher(rows, Seed::default());
        let (mut of_row, mut firsts) = (Vec::with_capacity(rows), Vec::with_capacity(rows));
        for at in 0..rows as u32 {
            let next = firsts.len() as u32;
            let group = *known.entry(keys.row(at)).or_insert(next);
            firsts.extend((group == next).then_some(at));
            of_row.push(group);
        }
        Ok(Groups { of_row, firsts })
    }
}

impl Rows {
    pub(super) fn new(origins: Vec<u32>) -> Rows {
        Rows {
            columns: Vec::new(),
            origins,
        }
    }

    pub(super) fn empty(columns: &[(ColumnId, DataType)]) -> Rows {
        let columns = columns
            .iter()
            .map(|(id, of)| (*id, new_empty_array(&arrow_type(of))));
        Rows {
            columns: columns.collect(),
            origins: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.origins.len()
    }

    pub(super) fn arrays(&self) -> Vec<ArrayRef> {
        self.columns
            .iter()
            .map(|(_, array)| array.clone())
            .collect()
    }

    pub(super) fn bytes(&self) -> usize {
        let bytes = |(_, array): &(ColumnId, ArrayRef)| match array.data_type().primitive_width() {
            Some(width) => width * array.len(),
            None => (0..array.len()).map(|at| size::of_value(array, at)).sum(),
        };
        self.columns.iter().map(bytes).sum()
    }

    pub(super) fn get(&self, id: ColumnId) -> Option<&ArrayRef> {
        self.columns
            .iter()
            .rfind(|(own, _)| *own == id)
            .map(|(_, array)| array)
    }

    /// The positions of the rows of one outer row.
    pub(super) fn range(&self, origin: u32) -> Range<u32> {
        let from = |origin| self.origins.partition_point(|own| *own < origin) as u32;
        from(origin)..from(origin + 1)
    }

    /// The rows at `positions`, with new origins.
    pub(super) fn gather(&self, positions: UInt32Array, origins: Vec<u32>) -> Outcome<Rows> {
        within(origins.len(), ROWS_MAX)?;
        let is_all = positions.iter().eq((0..self.len() as u32).map(Some));
        let (mut columns, mut bytes) = (self.columns.clone(), 0);
        for (_, array) in columns.iter_mut().filter(|_| !is_all) {
            *array = taken(array, &positions, &mut bytes)?;
        }
        Ok(Rows { columns, origins })
    }

    pub(super) fn take(&self, positions: Vec<u32>) -> Outcome<Rows> {
        let origins = positions
            .iter()
            .map(|at| self.origins[*at as usize])
            .collect();
        self.picked(positions, origins)
    }

    /// Like [`Rows::gather`], for positions without NULL.
    fn picked(&self, positions: Vec<u32>, origins: Vec<u32>) -> Outcome<Rows> {
        if self.columns.is_empty() || positions.iter().copied().eq(0..self.len() as u32) {
            let columns = self.columns.clone();
            return within(origins.len(), ROWS_MAX).map(|()| Rows { columns, origins });
        }
        self.gather(positions.into(), origins)
    }

    /// Keeps the rows whose positions pass a test.
    pub(super) fn retain(&self, mut test: impl FnMut(usize) -> bool) -> Outcome<Rows> {
        self.take(
            (0..self.len() as u32)
                .filter(|at| test(*at as usize))
                .collect(),
        )
    }

    /// Skips `offset` rows of each outer row, and keeps at most `limit` of the others.
    pub(super) fn cut(self, offset: usize, limit: Option<usize>) -> Outcome<Rows> {
        let limit = limit.unwrap_or(usize::MAX);
        if offset == 0 && self.len() <= limit {
            return Ok(self);
        }
        let mut first = 0;
        self.retain(|at| {
            if self.origins[at] != self.origins[first] {
                first = at;
            }
            (offset..offset.saturating_add(limit)).contains(&(at - first))
        })
    }

    /// Concatenates at least one part. All parts have the same columns. The origins of the result may not ascend.
    pub(super) fn concat(mut parts: Vec<Rows>) -> Outcome<Rows> {
        if parts.len() == 1 {
            return Ok(parts.remove(0));
        }
        within(parts.iter().map(Rows::len).sum(), ROWS_MAX)?;
        within(parts.iter().map(Rows::bytes).sum(), BYTES_MAX)?;
        let mut all = Rows::new(
            parts
                .iter()
                .flat_map(|part| &part.origins)
                .copied()
                .collect(),
        );
        for (id, _) in &parts[0].columns {
            // A branch of a union may have more columns than its parent needs.
            let arrays = parts.iter().map(|part| part.get(*id).map(|array| &**array));
            if let Some(arrays) = arrays.collect::<Option<Vec<&dyn Array>>>() {
                all.columns.push((*id, arrow::compute::concat(&arrays)?));
            }
        }
        Ok(all)
    }

    /// Returns adjacent rows, without copying their values.
    pub(super) fn slice(&self, range: Range<usize>) -> Rows {
        let columns = self.columns.iter();
        let columns = columns.map(|(id, array)| (*id, array.slice(range.start, range.len())));
        Rows {
            columns: columns.collect(),
            origins: self.origins[range].to_vec(),
        }
    }

    /// Turns the rows for a selection of outer rows into rows for all of them. The selection has these `positions`.
    pub(super) fn among_all(mut self, positions: &[u32]) -> Rows {
        for origin in &mut self.origins {
            *origin = positions[*origin as usize];
        }
        self
    }

    /// Gives outer row `i` a copy of the rows whose origin is `groups[i]`.
    pub(super) fn spread(self, groups: &[u32]) -> Outcome<Rows> {
        if groups == [0] && self.origins.last().is_none_or(|last| *last == 0) {
            return within(self.len(), ROWS_MAX).map(|()| self);
        }
        self.pairs(groups.iter().map(|group| self.range(*group)))
    }

    /// Gives each outer row a copy of the rows at its positions.
    pub(super) fn pairs(
        &self,
        matches: impl Iterator<Item = impl Iterator<Item = u32>>,
    ) -> Outcome<Rows> {
        let mut positions = Vec::with_capacity(self.len());
        let mut origins = Vec::with_capacity(self.len());
        for (own, origin) in matches.zip(0..) {
            positions.extend(own);
            within(positions.len(), ROWS_MAX)?;
            origins.resize(positions.len(), origin);
        }
        self.picked(positions, origins)
    }

    /// A hash join: gives each outer row up to `goal` rows whose keys `own` equal its keys `outer`. NULL equals nothing.
    pub(super) fn matched(
        &self,
        own: &[ArrayRef],
        outer: &[ArrayRef],
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let (keys, wanted) = (Keys::of(own)?, Keys::of(outer)?);
        // Rows with equal keys form a list, in the order of their positions.
        let mut firsts = HashMap::with_capacity_and_hasher(self.len(), Seed::default());
        let mut next: Vec<Option<u32>> = vec![None; self.len()];
        for at in (0..self.len()).rev() {
            if own.iter().all(|array| array.is_valid(at)) {
                next[at] = firsts.insert(keys.row(at as u32), at as u32);
            }
        }
        let next = &next;
        self.pairs((0..outer[0].len() as u32).map(|at| {
            let first = firsts.get(&wanted.row(at)).copied();
            let equal = std::iter::successors(first, move |at| next[*at as usize]);
            equal.take(goal.unwrap_or(usize::MAX))
        }))
    }
}

impl Inputs {
    /// Fills in the parameters of an expression, and makes it refer to its columns by their positions in this list.
    pub(super) fn position(&mut self, e: &Expr, given: &Given<'_>) -> Outcome<Expr> {
        Ok(e.clone().transform(&mut |part| {
            let Expr::Column { id, data_type, .. } = part else {
                return given.fold_node(part);
            };
            let known = self.0.iter().position(|(own, _)| *own == id);
            let at = known.unwrap_or_else(|| {
                self.0.push((id, data_type));
                self.0.len() - 1
            });
            Ok(Expr::column(ColumnId(at as u32), data_type))
        })?)
    }

    pub(super) fn batch(&self, scope: Scope<'_>, rows: &Rows) -> Outcome<RecordBatch> {
        let arrays = nodedb_types::budget::ticking(&self.0).map(|(id, _)| scope.column(rows, *id));
        batch(arrays.collect::<Outcome<_>>()?, rows.len())
    }
}

impl Scope<'_> {
    /// One row without columns for each outer row.
    pub(super) fn each(self) -> Rows {
        Rows::new((0..self.outer.len() as u32).collect())
    }

    /// Returns a column of `rows` or of their outer rows.
    pub(super) fn column(self, rows: &Rows, id: ColumnId) -> Outcome<ArrayRef> {
        match (rows.get(id), self.outer.get(id)) {
            (Some(own), _) => Ok(own.clone()),
            (None, Some(outer)) => taken(outer, &rows.origins.clone().into(), &mut 0),
            (None, None) => Err(Failure::internal(format!("{id:?} is not computed")).into()),
        }
    }

    pub(super) fn evaluate(self, e: &Expr, rows: &Rows) -> Outcome<ArrayRef> {
        if let Expr::Column { id, .. } = e {
            return self.column(rows, *id);
        }
        attempt(|| {
            let mut inputs = Inputs::default();
            let e = inputs.position(e, self.given)?;
            Ok(eval::evaluate(&e, &inputs.batch(self, rows)?)?)
        })
    }

    /// Returns the positions of the rows for which a condition is true.
    pub(super) fn select(self, condition: &Expr, rows: &Rows) -> Outcome<Vec<u32>> {
        let mask = attempt(|| {
            if let Expr::Column { id, .. } = condition {
                return Ok(eval::true_only(self.column(rows, *id)?.as_boolean()));
            }
            let mut inputs = Inputs::default();
            let e = inputs.position(condition, self.given)?;
            Ok(eval::holds(&e, &inputs.batch(self, rows)?)?)
        })?;
        Ok(mask.values().set_indices().map(|at| at as u32).collect())
    }

    /// Returns `first`, followed by the values of expressions in the form in which equal values have equal bits.
    pub(super) fn keys<'e>(
        self,
        first: &[u32],
        list: impl IntoIterator<Item = &'e Expr>,
        rows: &Rows,
    ) -> Outcome<Vec<ArrayRef>> {
        let mut keys = Rows::new(Vec::new());
        keys.columns.push((ColumnId(0), numbers(first)));
        for e in list {
            let (mut array, data_type) = (self.evaluate(e, rows)?, e.data_type());
            if !is_its_key(data_type) {
                array = attempt(|| Ok(key_form(&array, &data_type)))?;
            }
            keys.columns.push((ColumnId(0), array));
            within(keys.bytes(), BYTES_MAX)?;
        }
        Ok(keys.arrays())
    }

    /// Groups the rows of each outer row by the values of expressions.
    pub(super) fn groups<'e>(
        self,
        list: impl IntoIterator<Item = &'e Expr>,
        rows: &Rows,
    ) -> Outcome<Groups> {
        Groups::of(&self.keys(&rows.origins, list, rows)?, rows.len())
    }

    /// Sorts rows by their origin and then by `order`. The sort is stable.
    pub(super) fn sort(self, rows: Rows, order: &[SortKey]) -> Outcome<Rows> {
        if rows
            .origins
            .is_sorted_by(|a, b| a < b || a == b && order.is_empty())
        {
            return Ok(rows);
        }
        rows.take(self.sorted(&rows, order)?)
    }

    /// Returns the positions of the rows in the order of [`Scope::sort`].
    pub(super) fn sorted(self, rows: &Rows, order: &[SortKey]) -> Outcome<Vec<u32>> {
        let arrays = self.keys(&rows.origins, order.iter().map(|key| &key.expr), rows)?;
        let keys = Keys::ordered(&arrays, |at| match at.checked_sub(1) {
            Some(at) => SortOptions::new(order[at].descending, order[at].nulls_first),
            None => SortOptions::default(),
        })?;
        Ok(keys.sorted())
    }
}
