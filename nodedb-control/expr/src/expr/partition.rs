//! Partitioned tables: their trees as statements bind them, and how the parts of a table and its partitions correspond.
//!
//! A partitioned table is a collection without rows, and each partition is a table of its own. A scan of it has its
//! [`Partitions`], which `nodedb_planner::access::partitions` puts in its place once the parameters are known. Columns correspond by
//! name. So do checks and triggers; indexes and foreign keys correspond by their definitions.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_sql::name::lowered;
use nodedb_sql::parse;
use nodedb_sql::print::Edits;
use nodedb_types::arrow_map::value_at;
use nodedb_types::name::PUBLIC;
use nodedb_types::partition::{self, Bound, KeyRange, Strategy};
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, DataType, Failure, Index, Result, SqlState, Value, budget, text};
use sqlparser::ast;

use super::rel::Scan;
use crate::batch::arrow_failure;
use crate::collation::{is_by_code_point, is_nondeterministic, order_of_column};
use crate::expr::{ColumnId, Expr, eval};
use crate::function::collation::key_under;
use crate::function::overloads;
use crate::name::name_parts;

/// The tree of partitions below a partitioned table.
#[derive(Debug)]
pub struct Partitions {
    pub root: Level,
    pub leaves: Vec<Leaf>,
    /// The scan column that holds the OID of each row's partition.
    pub oid: ColumnId,
}

/// A leaf partition, which stores rows and is not partitioned further.
#[derive(Debug)]
pub struct Leaf {
    pub scan: Scan,
    /// For each column of the root table, its position in this partition. `None` for a hidden column.
    pub positions: Vec<Option<usize>>,
    /// Maps the indexes of the partitioned (root) table to this partition's own indexes. Entry `i` corresponds to
    /// `Scan::indexes[i]`, and is `None` if the partition has no such index.
    pub indexes: Vec<Option<Arc<Index>>>,
}

/// One partitioned table in a partition tree: the root or an inner node.
#[derive(Debug)]
pub struct Level {
    pub table: Arc<Collection>,
    /// The expressions of the partition key. They refer to the columns of the root table's scan.
    pub key: Vec<Expr>,
    pub children: Vec<Child>,
    /// The keys of range and list partitions in ascending order, each with its child.
    ranges: Vec<(KeyRange, usize)>,
    /// The modulus, the remainder and the child of each hash partition.
    hashes: Vec<(u32, u32, usize)>,
    default: Option<usize>,
}

#[derive(Debug)]
pub enum Child {
    /// A leaf partition, given by its position in [`Partitions::leaves`].
    Leaf(usize),
    Level(Level),
}

impl Partitions {
    /// If the root is partitioned by ranges of only `column`, returns the place of the leaf `table` in their ascending
    /// order. Returns `None` for the default partition, and for a leaf that is not directly below the root.
    pub fn place_in_order(&self, column: ColumnId, table: &Collection) -> Option<usize> {
        let root = &self.root;
        let is_key = matches!(root.key[..], [Expr::Column { id, .. }] if id == column);
        let is_it = |(_, child): &(KeyRange, usize)| matches!(root.children[*child], Child::Leaf(at) if self.leaves[at].scan.collection.id == table.id);
        let is_ordered = is_key && root.strategy() == Strategy::Range;
        root.ranges.iter().position(is_it).filter(|_| is_ordered)
    }
}

impl Level {
    pub fn new(table: Arc<Collection>, key: Vec<Expr>) -> Level {
        Level {
            table,
            key,
            children: Vec::new(),
            ranges: Vec::new(),
            hashes: Vec::new(),
            default: None,
        }
    }

    pub fn add(&mut self, bound: &Bound<Vec<u8>>, child: Child) {
        let at = self.children.len();
        self.children.push(child);
        match bound {
            Bound::Default => self.default = Some(at),
            Bound::Hash { modulus, remainder } => self.hashes.push((*modulus, *remainder, at)),
            _ => self
                .ranges
                .extend(bound.ranges().into_iter().map(|range| (range, at))),
        }
    }

    /// Sorts the key ranges of this table's child partitions, for later lookups. Call it after the last [`Level::add`].
    pub fn sorted(mut self) -> Level {
        self.ranges.sort();
        self
    }

    pub fn strategy(&self) -> Strategy {
        self.table
            .properties
            .partitioning
            .as_ref()
            .map_or(Strategy::Range, |own| own.strategy)
    }

    /// If the table is partitioned by ranges of only the column `name`, and these compare as its values do, returns the
    /// children in ascending order, without the default partition. Otherwise returns none.
    pub fn ranges_of(&self, name: &str) -> Vec<usize> {
        let is_key = matches!(self.key[..], [Expr::Column { .. }])
            && matches!(self.table.partition_key(), [at] if self.table.columns[*at].name == name);
        if is_key && self.strategy() == Strategy::Range {
            self.ranges.iter().map(|(_, child)| *child).collect()
        } else {
            Vec::new()
        }
    }

    /// Whether [`Level::ranges_of`] finds children here or at a level below.
    pub fn has_ranges_of(&self, name: &str) -> bool {
        let is_below = |own: &Child| matches!(own, Child::Level(own) if own.has_ranges_of(name));
        !self.ranges_of(name).is_empty() || self.children.iter().any(is_below)
    }

    /// Returns the child partition that accepts a row with these values of the partition key, if there is one.
    pub fn child_for(&self, values: &[Value]) -> Result<Option<usize>> {
        // Every other modulus is a factor of the largest.
        if let Some(largest) = self.hashes.iter().map(|own| own.0).max() {
            let remainder = partition::remainder(largest, values)?;
            return Ok(self
                .hashes
                .iter()
                .find(|own| remainder % own.0 == own.1)
                .map(|own| own.2));
        }
        let key = partition::key(0, values)?;
        let found = self
            .ranges
            .get(self.ranges.partition_point(|(range, _)| range.1 <= key));
        Ok(found
            .filter(|(range, _)| range.0 <= key)
            .map(|(_, child)| *child)
            .or(self.default))
    }

    /// Sets `marks[i]` to true for each child partition `i` that can hold keys in the given range.
    pub fn mark(&self, (from, to): &KeyRange, marks: &mut [bool]) {
        let first = self.ranges.partition_point(|(range, _)| range.1 <= *from);
        let (mut covered, mut has_gap) = (from, false);
        for (range, child) in self.ranges[first..]
            .iter()
            .take_while(|(range, _)| range.0 < *to)
        {
            has_gap |= range.0 > *covered;
            (covered, marks[*child]) = (&range.1, true);
        }
        // With several columns, a NULL in a later one sends any row to the default partition.
        if let Some(default) = self
            .default
            .filter(|_| has_gap || covered < to || self.key.len() > 1)
        {
            marks[default] = true;
        }
    }

    /// Returns the parts of the keys of this table and the tables below it that call routines.
    pub fn calling_keys(&self) -> Vec<Expr> {
        let mut all = Vec::from_iter(self.key.iter().filter(|e| e.calls_routine()).cloned());
        for child in &self.children {
            if let Child::Level(below) = child {
                let mut more = below.calling_keys();
                more.retain(|e| !all.contains(e));
                all.extend(more);
            }
        }
        all
    }

    /// Finds the leaf partition for each of `rows`, which are positions in `batch`, and stores it in `leaves`. `position`
    /// maps a column to its position in the batch. The last columns of the batch have the values of the keys `called`.
    /// Fails with 23514 for a row that no partition accepts.
    pub fn route(
        &self,
        batch: &RecordBatch,
        position: &dyn Fn(ColumnId) -> Option<usize>,
        called: &[Expr],
        rows: &[u32],
        leaves: &mut [usize],
    ) -> Result<()> {
        let own = take(batch, rows)?;
        let column = |e: &Expr| {
            if let Some(at) = called.iter().position(|known| known == e) {
                return Ok(own.column(own.num_columns() - called.len() + at).clone());
            }
            eval::evaluate(
                &crate::expr::compiled::positioned(e.clone(), &mut |id| position(id))?,
                &own,
            )
        };
        let columns = self.key.iter().map(column).collect::<Result<Vec<_>>>()?;
        let mut of_children = vec![Vec::new(); self.children.len()];
        for (at, row) in budget::ticking(rows.iter().enumerate()) {
            let values = columns
                .iter()
                .zip(&self.key)
                .map(|(column, e)| value_at(column, at, &e.data_type()));
            let values = values.collect::<Result<Vec<_>>>()?;
            of_children[self
                .child_for(&values)?
                .ok_or_else(|| self.no_partition(&values))?]
            .push(*row);
        }
        for (child, rows) in self
            .children
            .iter()
            .zip(of_children)
            .filter(|(_, rows)| !rows.is_empty())
        {
            match child {
                Child::Leaf(leaf) => rows.iter().for_each(|row| leaves[*row as usize] = *leaf),
                Child::Level(level) => level.route(batch, position, called, &rows, leaves)?,
            }
        }
        Ok(())
    }

    /// The failure for a row that no child accepts. `values` are those of its partition key.
    pub fn no_partition(&self, values: &[Value]) -> Failure {
        let table = &self.table;
        let shown = |value: &Value| {
            if value.is_null() {
                "null".to_owned()
            } else {
                formatted(value)
            }
        };
        // The text of a collation key is not known here.
        let is_readable = (values.iter().zip(key_types(table)))
            .all(|(value, of)| !of.is_string() || !matches!(value, Value::Bytea(_)));
        let (names, values) = (
            table.names_of(table.partition_key()),
            values.iter().map(shown).collect::<Vec<_>>(),
        );
        let object = nodedb_types::failure::Object {
            table: Some(table.name.clone()),
            column: None,
            constraint: None,
        };
        let message = format!("no partition of relation \"{}\" found for row", table.name);
        let failure = Failure::new(SqlState::CheckViolation, message).with_object(object);
        if !is_readable {
            return failure;
        }
        failure.with_detail(format!(
            "Partition key of the failing row contains ({names}) = ({}).",
            values.join(", ")
        ))
    }
}

/// Returns a batch with the rows of `batch` at the positions `rows`, in that order.
pub fn take(batch: &RecordBatch, rows: &[u32]) -> Result<RecordBatch> {
    let rows = arrow::array::UInt32Array::from(rows.to_vec());
    arrow::compute::take_record_batch(batch, &rows).map_err(arrow_failure)
}

pub fn formatted(value: &Value) -> String {
    let mut shown = String::new();
    text::format(value, &mut shown);
    shown
}

/// Returns the column types of a table's partition key.
pub fn key_types(table: &Collection) -> Vec<DataType> {
    table
        .partition_key()
        .iter()
        .map(|at| table.columns[*at].data_type)
        .collect()
}

/// The parts of a partition key that are not compared by their bytes. The catalog stores their bounds as text. Rows and
/// bounds are compared by their collation keys.
pub struct CollatedParts(Vec<(usize, DataType, String)>);

impl CollatedParts {
    /// `created` gives the order of a collation that a user has created.
    pub fn of(table: &Collection, created: impl Fn(&str) -> Option<String>) -> CollatedParts {
        let partitioning = table.properties.partitioning.as_ref();
        let is_ordered = partitioning.is_some_and(|own| own.strategy == Strategy::Range);
        let part = |(place, at): (usize, &usize)| {
            let column = &table.columns[*at];
            let order = order_of_column(column, &created)?;
            let matters = is_nondeterministic(&order) || is_ordered && !is_by_code_point(&order);
            matters.then_some((place, column.data_type, order))
        };
        let all = table.partition_key().iter().enumerate();
        CollatedParts(all.filter_map(part).collect())
    }

    /// The position of each part in the key, with the order of its collation.
    pub fn orders(&self) -> impl Iterator<Item = (usize, &str)> {
        self.0.iter().map(|(place, _, order)| (*place, &**order))
    }

    /// Replaces the texts among the values of a key with their collation keys.
    pub fn values(&self, mut values: Vec<Value>) -> Result<Vec<Value>> {
        for (place, order) in self.orders() {
            values[place] = key_under(values[place].clone(), order)?;
        }
        Ok(values)
    }

    /// Returns a stored bound with collation keys in place of its texts.
    pub fn bound<'b>(&self, stored: &'b Bound<Vec<u8>>) -> Result<Cow<'b, Bound<Vec<u8>>>> {
        if self.0.is_empty() {
            return Ok(Cow::Borrowed(stored));
        }
        let convert = |place: usize, bytes: &Vec<u8>| {
            let Some((_, of, order)) = self.0.iter().find(|own| own.0 == place) else {
                return Ok(bytes.clone());
            };
            let (text, _) = nodedb_types::key::decode(bytes, of)?;
            nodedb_types::key::of(&key_under(text, order)?)
        };
        let mut bound = stored.try_map(convert)?;
        if let Bound::List(all) = &mut bound {
            all.sort();
            all.dedup();
        }
        Ok(Cow::Owned(bound))
    }
}

/// Returns, for each column of `parent`, its position in `partition`, or `None` for a hidden column. Fails with 42804
/// unless both tables have the same columns.
pub fn positions(parent: &Collection, partition: &Collection) -> Result<Vec<Option<usize>>> {
    let (name, mismatch) = (&partition.name, |message| {
        Failure::new(SqlState::DatatypeMismatch, message)
    });
    if let Some((_, other)) = partition
        .shown()
        .find(|(_, column)| parent.column(&column.name).is_none())
    {
        return Err(mismatch(format!(
            "table \"{name}\" contains column \"{}\" not found in parent \"{}\"",
            other.name, parent.name
        ))
        .with_detail("The new partition may contain only the columns present in parent."));
    }
    let mut all = vec![None; parent.columns.len()];
    for (at, column) in parent.shown() {
        let own = partition.column(&column.name);
        let own = own.ok_or_else(|| {
            mismatch(format!("child table is missing column \"{}\"", column.name))
        })?;
        let kind =
            |of: &nodedb_types::Column| (of.declared(), of.collation.clone(), of.is_generated);
        if kind(&partition.columns[own]) != kind(column) {
            return Err(mismatch(format!(
                "child table \"{name}\" has different type for column \"{}\"",
                column.name
            )));
        }
        all[at] = Some(own);
    }
    Ok(all)
}

fn names<'a>(table: &'a Collection, columns: &[usize]) -> Vec<&'a str> {
    columns.iter().map(|at| &*table.columns[*at].name).collect()
}

/// Whether two lists have the same stored expressions. A call of a routine in `public` may lack the schema in one of them.
fn are_same_texts<T: AsRef<str>>(wanted: &[T], own: &[T]) -> bool {
    let is_same = |(a, b): (&T, &T)| {
        let (a, b) = (a.as_ref(), b.as_ref());
        // The replacement only saves the parsing of texts that differ in more.
        a == b
            || a.replace("public.", "") == b.replace("public.", "")
                && without_public(a).is_some_and(|a| Some(a) == without_public(b))
    };
    wanted.len() == own.len() && wanted.iter().zip(own).all(is_same)
}

/// Removes the schema `public` from the calls of a stored expression that do not need it.
fn without_public(text: &str) -> Option<String> {
    let (tree, mut edits) = (parse::expression(text).ok()?, Edits::default());
    Edits::default().text_with(&tree, &mut |part| {
        if let ast::Expr::Function(call) = part
            && let [schema, name] = name_parts(&call.name).ok()?[..]
            && lowered(schema) == PUBLIC
            && overloads(&lowered(name)).is_empty()
        {
            edits.names.insert(schema.span.start, Vec::new());
        }
        None
    });
    Some(edits.text(&tree))
}

/// Whether a partition has the primary key of its parent.
pub fn has_same_key(parent: &Collection, partition: &Collection) -> bool {
    parent.has_primary_key() && names(parent, &parent.key) == names(partition, &partition.key)
}

/// Finds the foreign key of a partition that corresponds to the foreign key `key` of its parent.
pub fn same_reference<'a>(
    parent: &Collection,
    key: &Reference,
    partition: &'a Collection,
) -> Option<&'a Reference> {
    let rules = |of: &Reference| {
        (
            of.to,
            of.on_delete,
            of.on_update,
            of.timing,
            of.is_match_full,
            of.is_valid,
        )
    };
    let same = partition.references.iter().filter(|own| {
        rules(own) == rules(key)
            && own.to_columns == key.to_columns
            && names(partition, &own.columns) == names(parent, &key.columns)
            && names(partition, &own.set_columns) == names(parent, &key.set_columns)
    });
    same.min_by_key(|own| own.name != key.name)
}

/// Finds the foreign key of `parent` that corresponds to `own`, a foreign key of its partition. Returns its position among
/// the parent's foreign keys.
pub fn parent_reference(
    parent: &Collection,
    partition: &Collection,
    own: &Reference,
) -> Option<usize> {
    parent
        .references
        .iter()
        .position(|key| same_reference(parent, key, partition) == Some(own))
}

/// Returns, for each index of the parent table, the matching index of the partition, or `None` if there is none. Each index
/// of the partition is matched at most once, and older ones are preferred.
pub fn same_indexes(
    (parent, indexes): (&Collection, &[Arc<Index>]),
    (partition, mut own): (&Collection, Vec<Arc<Index>>),
) -> Vec<Option<Arc<Index>>> {
    let is_same = |wanted: &Index, index: &Index| {
        let (wanted, index) = (&*wanted.declared(), &*index.declared());
        let exclusion = |of: &Index| {
            of.properties
                .exclusion
                .as_ref()
                .map(|own| (own.operators.clone(), own.timing))
        };
        let unique = |of: &Index| of.unique.map(|unique| unique.nulls_are_equal);
        (&wanted.method, &wanted.orders, &wanted.operator_class)
            == (&index.method, &index.orders, &index.operator_class)
            && wanted.options == index.options
            && are_same_texts(wanted.condition.as_slice(), index.condition.as_slice())
            && (unique(wanted), exclusion(wanted)) == (unique(index), exclusion(index))
            && are_same_texts(
                &names(parent, &wanted.columns),
                &names(partition, &index.columns),
            )
            && names(parent, &wanted.included) == names(partition, &index.included)
            && (index.is_constraint() || !wanted.is_constraint())
            && (index.is_primary() || !wanted.properties.is_collated_key)
    };
    own.sort_by_key(|index| index.id.0);
    let mut order: Vec<usize> = (0..indexes.len()).collect();
    order.sort_by_key(|at| (!indexes[*at].is_constraint(), indexes[*at].id.0));
    let mut all = vec![None; indexes.len()];
    for at in order {
        all[at] = own
            .iter()
            .position(|index| is_same(&indexes[at], index))
            .map(|found| own.remove(found));
    }
    all
}
