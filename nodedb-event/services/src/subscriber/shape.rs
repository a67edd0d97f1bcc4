//! Turns a change into the shape of a statement and its values. Changes of one shape share a prepared statement.
//!
//! A column is named by its position among the published ones. An update writes only the published columns that have a value.
//! So the row keeps its local columns, and the large values that the publisher has not sent because they are unchanged.

use std::collections::BTreeSet;

use nodedb_query::INTERNAL_CTID;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::replication::malformed;
use nodedb_types::replication::pgoutput::{Field, OldRow, Relation, Row};
use nodedb_types::{Collection, Column, DataType, Failure, Result, SqlState};

pub(super) enum Change {
    Insert(Row),
    Update(Option<OldRow>, Row),
    Delete(OldRow),
}

impl Change {
    /// Fails with 08P01 unless each of its rows has so many fields.
    pub fn check_width(&self, width: usize) -> Result<()> {
        let (old, new) = match self {
            Change::Insert(new) => (None, Some(new)),
            Change::Update(old, new) => (old.as_ref(), Some(new)),
            Change::Delete(old) => (Some(old), None),
        };
        let old = old.map(|(OldRow::Key(row) | OldRow::Full(row))| row);
        if old.into_iter().chain(new).all(|row| row.len() == width) {
            Ok(())
        } else {
            Err(malformed("a row does not have the columns of its table"))
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Verb {
    Insert,
    Update,
    Delete,
}

/// How an update or a delete finds its row.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Search {
    /// The columns include the local primary key.
    Unique,
    /// By the publisher's replica identity. Of several rows, one is changed.
    Identity,
    /// By all values, which must be the same and not only equal: 1.0 is not 1.00. Of several rows, one is changed.
    Whole,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Shape {
    pub verb: Verb,
    pub search: Search,
    pub written: Vec<usize>,
    /// The columns that find the row: those that have a value, and those that are NULL.
    pub sought: Vec<usize>,
    nulls: Vec<usize>,
}

pub(super) struct Step {
    pub shape: Shape,
    /// One for each of [`Shape::parameters`].
    pub fields: Vec<Field>,
}

/// How the columns of a published table relate to those of a local one.
pub(super) struct Mapping {
    /// The local position of each published column.
    pub columns: Vec<usize>,
    /// The columns that find a row if the publisher sends its replica identity, and if it sends the whole row.
    by_identity: (Search, Vec<usize>),
    by_whole: (Search, Vec<usize>),
}

impl Mapping {
    pub fn new(table: &Collection, relation: &Relation, columns: Vec<usize>) -> Mapping {
        let all = || 0..columns.len();
        let identity = Vec::from_iter(all().filter(|at| relation.columns[*at].is_key));
        let published = |local: &usize| columns.iter().position(|own| own == local);
        let key: Option<Vec<_>> = table.key.iter().map(published).collect();
        let key = key.filter(|_| table.has_primary_key());
        // Without a generated part of the local key, the rest of it could find another row.
        let is_generated = |local: &usize| table.columns[*local].is_generated;
        let rest = table.key.iter().filter(|local| !is_generated(local));
        let rest: Option<BTreeSet<_>> = rest.map(published).collect();
        let is_partial = table.has_primary_key()
            && table.key.iter().any(is_generated)
            && rest == Some(identity.iter().copied().collect());
        let by_identity = match &key {
            Some(key) if key.iter().all(|at| identity.contains(at)) => {
                (Search::Unique, key.clone())
            }
            _ if is_partial => (Search::Identity, Vec::new()),
            _ => (Search::Identity, identity),
        };
        Mapping {
            by_identity,
            by_whole: key.map_or((Search::Whole, all().collect()), |key| {
                (Search::Unique, key)
            }),
            columns,
        }
    }

    /// The shape of an insert.
    pub fn inserting(&self) -> Shape {
        Shape {
            verb: Verb::Insert,
            search: Search::Unique,
            written: (0..self.columns.len()).collect(),
            sought: Vec::new(),
            nulls: Vec::new(),
        }
    }

    /// Returns `None` for an update that has nothing to write. Fails with 55000 if the change does not identify its row.
    pub fn step(&self, table: &Collection, change: Change) -> Result<Option<Step>> {
        let (old, new) = match change {
            Change::Insert(fields) => {
                let shape = self.inserting();
                return Ok(Some(Step { shape, fields }));
            }
            Change::Update(old, new) => (old, Some(new)),
            Change::Delete(old) => (Some(old), None),
        };
        let (search, columns) = match &old {
            Some(OldRow::Full(_)) => &self.by_whole,
            _ => &self.by_identity,
        };
        if columns.is_empty() && *search != Search::Whole {
            let name = &table.name;
            let message =
                format!("the publisher does not send a whole replica identity of table \"{name}\"");
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                message,
            ));
        }
        let old = old.map(OldRow::into_row);
        let found = old.as_ref().or(new.as_ref()).map_or(&[][..], Vec::as_slice);
        let (nulls, sought): (Vec<usize>, Vec<usize>) =
            columns.iter().partition(|at| found[**at] == Field::Null);
        let (mut verb, mut written, mut fields) = (Verb::Delete, Vec::new(), Vec::new());
        if let Some(new) = &new {
            let sent = (0..new.len()).filter(|at| new[*at] != Field::Unchanged);
            // An update that does not name the key takes a shorter path.
            let is_same_key = |at: &usize| {
                *search != Search::Whole && sought.contains(at) && found[*at] == new[*at]
            };
            (verb, written) = (Verb::Update, sent.clone().collect());
            if !sent.clone().all(|at| is_same_key(&at)) {
                written.retain(|at| !is_same_key(at));
            }
            if written.is_empty() {
                return Ok(None);
            }
            fields.extend(written.iter().map(|at| new[*at].clone()));
        }
        fields.extend(sought.iter().map(|at| found[*at].clone()));
        let shape = Shape {
            verb,
            search: *search,
            written,
            sought,
            nulls,
        };
        Ok(Some(Step { shape, fields }))
    }
}

/// Whether two values of a column are the same if they are equal.
pub(crate) fn has_exact_equality(column: &Column) -> bool {
    use DataType::{Bool, Bytea, Date, Int2, Int4, Int8, Text, Timestamp, TimestampTz, Uuid};
    match column.data_type {
        Bool | Int2 | Int4 | Int8 | Uuid | Bytea | Date | Timestamp | TimestampTz => true,
        Text(_) => column.collation.is_none(),
        _ => false,
    }
}

impl Shape {
    /// The column of each parameter of one row.
    pub fn parameters(&self) -> impl Iterator<Item = usize> + Clone + use<'_> {
        self.written.iter().chain(&self.sought).copied()
    }

    /// Whether changes of this shape can be one statement, provided that they are for different rows.
    pub fn can_share(&self) -> bool {
        let keeps_key = || !self.written.iter().any(|at| self.sought.contains(at));
        match self.verb {
            Verb::Insert => !self.written.is_empty(),
            _ => self.search == Search::Unique && self.nulls.is_empty() && keeps_key(),
        }
    }

    /// Builds the statement for so many changes. More than one needs [`Shape::can_share`].
    pub fn statement(&self, table: &Collection, mapping: &Mapping, rows: usize) -> Sql {
        let (target, width) = (Sql::relation(&table.name), self.parameters().count());
        let column = |at: &usize| &table.columns[mapping.columns[*at]];
        let name = |at: &usize| Sql::name(&column(at).name);
        let tuple = |row: usize| {
            let numbers = (1..=width).map(|at| Sql::parameter(row * width + at));
            sql!("({})", Sql::list(numbers))
        };
        let tuples = || Sql::list((0..rows).map(tuple));
        let label = |at: usize| Sql::name(&format!("c{at}"));
        let value = |at: usize| match rows {
            1 => Sql::parameter(at + 1),
            _ => sql!("v.{}", label(at)),
        };
        let equal = |(number, at): (usize, &usize)| {
            if self.search != Search::Whole || has_exact_equality(column(at)) {
                return sql!("t.{} = {}", name(at), value(number));
            }
            sql!(
                "CAST(t.{} AS text) COLLATE \"C\" = CAST({} AS text)",
                name(at),
                value(number)
            )
        };
        let terms = (self.written.len()..).zip(&self.sought).map(equal);
        let terms = terms.chain(self.nulls.iter().map(|at| {
            // `IS NULL` would also hold for a row value whose fields are NULL.
            match column(at).data_type {
                DataType::Record(_) => sql!("CAST(t.{} AS text) IS NULL", name(at)),
                _ => sql!("t.{} IS NULL", name(at)),
            }
        }));
        let condition = match Vec::from_iter(terms) {
            terms if terms.is_empty() => sql!("true"),
            terms => Sql::join(" AND ", terms),
        };
        let condition = match self.search {
            Search::Unique => condition,
            Search::Identity | Search::Whole => first_row(table, &condition),
        };
        let source = |word: Sql| match rows {
            1 => Sql::default(),
            _ => {
                let labels = Sql::list((0..width).map(label));
                sql!("{} (VALUES {}) AS v ({})", word, tuples(), labels)
            }
        };
        match self.verb {
            Verb::Insert if width == 0 => sql!("INSERT INTO {} DEFAULT VALUES", target),
            Verb::Insert => sql!(
                "INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE VALUES {}",
                target,
                Sql::list(self.written.iter().map(name)),
                tuples()
            ),
            Verb::Update => {
                let assign = |(number, at)| sql!("{} = {}", name(at), value(number));
                sql!(
                    "UPDATE {} AS t SET {} {} WHERE {}",
                    target,
                    Sql::list(self.written.iter().enumerate().map(assign)),
                    source(sql!("FROM")),
                    condition
                )
            }
            Verb::Delete => sql!(
                "DELETE FROM {} AS t {} WHERE {}",
                target,
                source(sql!("USING")),
                condition
            ),
        }
    }
}

/// Returns a condition that holds for one of the rows of `t` that satisfy `condition`.
fn first_row(table: &Collection, condition: &Sql) -> Sql {
    let id = Sql::name(table.column("ctid").map_or("ctid", |_| INTERNAL_CTID));
    let from = Sql::relation(&table.name);
    let rest = sql!("FROM {} AS t WHERE {} LIMIT 1", from, condition);
    if table.is_partitioned() {
        // Each partition has its own row ids.
        let pair = sql!("t.tableoid, t.{}", id);
        sql!("{} AND ({}) IN (SELECT {} {})", condition, pair, pair, rest)
    } else {
        sql!("t.{} IN (SELECT t.{} {})", id, id, rest)
    }
}
