//! Writes the changes of one published table to its local table, as the owner of that (L5).
//!
//! The statements are those that a client could run. So indexes, embeddings, streams, incremental views and live queries
//! follow as after any write.

use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_control::session::execution::Tag;
use nodedb_query::plans::Prepared;
use nodedb_types::replication::malformed;
use nodedb_types::replication::pgoutput::{Field, Relation};
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::trigger::Event;
use nodedb_types::{Collection, DataType, Failure, Result, Value, budget, text, threshold};

use super::copy;
use super::shape::{Change, Mapping, Shape, Step, Verb};

/// The numbers of rows that statements have. They are few, so that the statements are prepared once.
const STATEMENT_ROWS: [usize; 2] = [64, 8];
const STATEMENT_VALUES_MAX: usize = 2048;
/// Beyond so many prepared statements for one table, all are forgotten.
const STATEMENTS_MAX: usize = 32;
/// From so many inserts in a row on, they are written by `COPY`, which needs less memory until the commit.
const COPY_ROWS_MIN: usize = 512;
/// Values of more bytes are parsed on another thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

pub(super) struct Target {
    pub table: Arc<Collection>,
    mapping: Mapping,
    /// For each published column, the type of a parameter that takes its value.
    types: Vec<DataType>,
    /// Whether the table or a partition has a trigger that fires in a subscription.
    pub has_triggers: bool,
    pub has_deferrable: bool,
    /// Rows can exchange the values of a unique index, so each update is then a statement.
    has_unique: bool,
    statements: HashMap<(Shape, usize), Rc<Prepared>>,
}

fn bytes_of(field: &Field) -> Result<Option<&[u8]>> {
    match field {
        Field::Null => Ok(None),
        Field::Text(bytes) => Ok(Some(bytes)),
        Field::Unchanged => Err(malformed("a value that is needed was not sent")),
        Field::Binary(_) => Err(malformed("a value is not text")),
    }
}

/// How a field becomes a parameter: its type, and the type of the column if that must round it.
type Conversion = (DataType, Option<DataType>);

fn parse(fields: &[Field], conversions: &[Conversion]) -> Result<Arc<[Value]>> {
    let value = |(field, (of, rounded)): (&Field, &Conversion)| {
        let Some(bytes) = bytes_of(field)? else {
            return Ok(Value::Null);
        };
        let value = text::parse(&Encoding::Utf8.decode(bytes)?, of)?;
        match rounded {
            Some(to) => value.coerce(to),
            None => Ok(value),
        }
    };
    let pairs = fields.iter().zip(conversions.iter().cycle());
    pairs.map(value).collect()
}

/// Appends a line in the text format of `COPY`.
fn push_line(fields: &[Field], out: &mut Vec<u8>) -> Result<()> {
    for (at, field) in fields.iter().enumerate() {
        if at > 0 {
            out.push(b'\t');
        }
        let Some(bytes) = bytes_of(field)? else {
            out.extend(b"\\N");
            continue;
        };
        for byte in bytes {
            match byte {
                b'\\' => out.extend(b"\\\\"),
                b'\t' => out.extend(b"\\t"),
                b'\n' => out.extend(b"\\n"),
                b'\r' => out.extend(b"\\r"),
                other => out.push(*other),
            }
        }
    }
    out.push(b'\n');
    Ok(())
}

impl Target {
    /// `columns` has the position in the locked `table` of each column of `relation`.
    pub async fn new(
        session: &mut Session,
        table: Arc<Collection>,
        relation: &Relation,
        columns: Vec<usize>,
    ) -> Result<Target> {
        let (catalog, mapping) = (session.catalog(), Mapping::new(&table, relation, columns));
        let insert = Arc::new(
            mapping
                .inserting()
                .statement(&table, &mapping, 1)
                .statement()?,
        );
        let prepare = async |session: &mut Session| session.prepare(&insert, &[]).await;
        let types = session.as_owner(&table, prepare).await?.parameters.clone();
        if types.len() != mapping.columns.len() {
            return Err(Failure::internal("an insert lacks a parameter"));
        }
        let ids = catalog.tree_of(table.id);
        let tables = ids.iter().filter_map(|id| catalog.collection_by_id(*id));
        let mut triggers = tables.flat_map(|own| &own.triggers);
        let events = [Event::Insert, Event::Update, Event::Delete];
        let indexes = || ids.iter().flat_map(|id| catalog.indexes_of(*id));
        let mut exclusions = indexes().filter_map(|own| own.properties.exclusion.as_ref());
        Ok(Target {
            has_triggers: triggers.any(|own| events.iter().any(|on| own.fires_in(true, *on))),
            has_deferrable: exclusions.any(|own| own.timing != ReferenceTiming::Always),
            has_unique: indexes().any(|own| own.is_enforcing()),
            types: types
                .into_iter()
                .map(|of| session.present_type(of))
                .collect(),
            table,
            mapping,
            statements: HashMap::new(),
        })
    }

    /// Writes changes in their order. Returns the number of updates and deletes that have found no row (L6).
    pub async fn write(
        &mut self,
        session: &mut Session,
        changes: Vec<Change>,
        is_careful: bool,
    ) -> Result<u64> {
        let (table, mut steps) = (self.table.clone(), Vec::with_capacity(changes.len()));
        for change in changes {
            steps.extend(self.mapping.step(&table, change)?);
        }
        let work = async |session: &mut Session| {
            let mut missing = 0;
            for run in steps.chunk_by(|a, b| a.shape == b.shape) {
                missing += self.write_run(session, run, is_careful).await?;
            }
            Ok(missing)
        };
        session.as_owner(&table, work).await
    }

    /// Writes steps of one shape.
    async fn write_run(
        &mut self,
        session: &mut Session,
        mut run: &[Step],
        is_careful: bool,
    ) -> Result<u64> {
        let (shape, mut missing) = (&run[0].shape, 0);
        let shares = shape.can_share()
            && match shape.verb {
                Verb::Insert => true,
                Verb::Update => !is_careful && !self.has_unique,
                Verb::Delete => !is_careful,
            };
        if shares && shape.verb == Verb::Insert && run.len() >= threshold(COPY_ROWS_MIN, 12) {
            let all = async |piece: &mut Vec<u8>| {
                let mut steps = run.iter();
                steps.try_for_each(|step| push_line(&step.fields, piece))?;
                Ok(false)
            };
            let loaded = copy::load(session, &self.table, &self.mapping.columns, all);
            return Box::pin(loaded).await.map(|()| 0);
        }
        while !run.is_empty() {
            let fits = |rows: &usize| {
                *rows <= run.len()
                    && rows * run[0].fields.len() <= STATEMENT_VALUES_MAX
                    && (shape.verb == Verb::Insert || are_distinct(&run[..*rows]))
            };
            let rows = STATEMENT_ROWS.into_iter().filter(|_| shares).find(fits);
            let (steps, rest) = run.split_at(rows.unwrap_or(1));
            let changed = self.run(session, steps).await?;
            if shape.verb != Verb::Insert {
                missing += (steps.len() as u64).saturating_sub(changed);
            }
            run = rest;
        }
        Ok(missing)
    }

    /// Runs one statement for steps of one shape, and returns the number of rows that it has changed.
    async fn run(&mut self, session: &mut Session, steps: &[Step]) -> Result<u64> {
        let prepared = self.prepared(session, &steps[0].shape, steps.len()).await?;
        let conversions = self.conversions(&steps[0].shape);
        let fields = Vec::from_iter(steps.iter().flat_map(|step| step.fields.iter().cloned()));
        let sizes = fields.iter().filter_map(|own| bytes_of(own).ok().flatten());
        let (values, _memory) = if sizes.map(<[u8]>::len).sum::<usize>() > INLINE_BYTES_MAX {
            let parse = move || parse(&fields, &conversions);
            Box::pin(session.prepare_aside(parse)).await?
        } else {
            (budget::scope(|| parse(&fields, &conversions))?, None)
        };
        match Box::pin(session.run(&prepared, &values)).await?.tag {
            Tag::Changed(_, rows) => Ok(rows),
            _ => Err(Failure::internal("a write has no count")),
        }
    }

    fn conversions(&self, shape: &Shape) -> Vec<Conversion> {
        let conversion = |(number, at): (usize, usize)| {
            let column = &self.table.columns[self.mapping.columns[at]];
            // The stored value has the column's scale or length.
            let is_rounded = number >= shape.written.len()
                && matches!(
                    column.data_type.element_or_self(),
                    DataType::Text(Some(_))
                        | DataType::Numeric(_)
                        | DataType::WideNumeric(..)
                        | DataType::Rounded(..)
                );
            (self.types[at], is_rounded.then_some(column.data_type))
        };
        shape.parameters().enumerate().map(conversion).collect()
    }

    async fn prepared(
        &mut self,
        session: &Session,
        shape: &Shape,
        rows: usize,
    ) -> Result<Rc<Prepared>> {
        let key = (shape.clone(), rows);
        if let Some(prepared) = self.statements.get(&key) {
            return Ok(prepared.clone());
        }
        let statement = shape.statement(&self.table, &self.mapping, rows);
        let row = Vec::from_iter(shape.parameters().map(|at| Some(self.types[at])));
        let (parsed, hints) = (Arc::new(statement.statement()?), row.repeat(rows));
        let prepared = Box::pin(session.prepare(&parsed, &hints)).await?;
        if self.statements.len() == STATEMENTS_MAX {
            self.statements.clear();
        }
        self.statements.insert(key, prepared.clone());
        Ok(prepared)
    }
}

/// Whether steps that keep their keys are for different rows. The publisher sends an unchanged key with the same text each time.
fn are_distinct(steps: &[Step]) -> bool {
    let mut keys = BTreeSet::new();
    steps.iter().all(|step| {
        let key = step.fields[step.shape.written.len()..].iter();
        keys.insert(Vec::from_iter(key.map(|own| bytes_of(own).ok())))
    })
}
