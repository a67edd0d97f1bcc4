//! Imports CSV, NDJSON, Parquet and `.npy` into a collection, for `ndb import` and the demo.
//!
//! Columns are matched by name, and text is cast to the column's type if that keeps its value (W4). Each batch of rows is one `INSERT`; the next
//! batch is read while the server works. After a bad row, the error names it and all rows before it are committed.
//!
//! Each format provides [`Rows`]: [`csv`], [`ndjson`], [`parquet`], [`npy`]. [`source`] detects the format and opens the file.
//! [`watch`] handles interrupts.

pub mod csv;
pub mod mapping;
pub mod ndjson;
pub mod npy;
mod parquet;
mod shapes;
pub mod source;
pub mod watch;

use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use nodedb_client::{Client, DataType, Failure, Row, SqlState, Value};
use nodedb_files::text::shape::Shape;
use nodedb_files::text::{Notation, exact, names::matching};
use nodedb_server::schedule;
use nodedb_types::quote::quoted;
use nodedb_types::schema::DOCUMENT;
use tokio::task::JoinHandle;

pub use self::parquet::parquet;
use watch::Progress;

/// Rows of one `INSERT`: more are loaded a little faster, and keep the server's other clients waiting
/// longer. Its parameters stay far below the protocol's limit.
const BATCH_ROWS: usize = 150;
/// Bytes of values of one `INSERT`, about.
const BATCH_BYTES: usize = 4 << 20;
const PARAMETERS_MAX: usize = 30_000;

/// The columns of a relation that have a type modifier, and the part of it that is the precision of a time.
const PRECISIONS: &str = "SELECT a.attname::pg_catalog.text, greatest(a.atttypmod, t.typtypmod) & 65535 \
    FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_type t ON t.oid = a.atttypid \
    WHERE a.attrelid = pg_catalog.to_regclass($1) AND greatest(a.atttypmod, t.typtypmod) >= 0";

/// Asks the server for the names and types of a collection's columns.
pub async fn columns_of(client: &Client, collection: &str) -> Result<Vec<(String, DataType)>> {
    let sql = format!("SELECT * FROM {} LIMIT 0", quoted_relation(collection));
    let mut rows = client.sql(&sql, &[]).await?;
    let mut columns = rows.columns().await?.to_vec();
    // The times of a result have no precision.
    let name = [Value::Text(quoted_relation(collection))];
    for row in client.sql(PRECISIONS, &name).await?.collect().await? {
        if let [Value::Text(name), Value::Int4(digits)] = row.values()
            && let Some((_, of)) = columns.iter_mut().find(|(own, _)| own == name)
            && let Ok(digits) = u8::try_from(*digits)
        {
            *of = of.with_precision(digits).unwrap_or(*of);
        }
    }
    Ok(columns)
}

/// Whether a collection uses the `document` engine, and so accepts objects with any fields.
pub async fn holds_documents(client: &Client, collection: &str) -> Result<bool> {
    let name = collection.strip_prefix("public.").unwrap_or(collection);
    let rows = client.sql("SHOW COLLECTIONS", &[]).await?.collect().await?;
    let is_it = |row: &Row| match row.values() {
        [Value::Text(known), Value::Text(engine), ..] => known == name && engine == "document",
        _ => false,
    };
    Ok(rows.iter().any(is_it))
}

/// Quotes the name of a relation, which may begin with a schema and a dot.
pub fn quoted_relation(name: &str) -> String {
    name.split('.').map(quoted).collect::<Vec<_>>().join(".")
}

/// Finds a file's column among the `known` columns of a collection.
fn column_for(name: &str, known: &[&str], collection: &str) -> Result<usize> {
    matching(name, known).with_context(|| {
        let known = known.join(", ");
        format!("collection {collection} has no column \"{name}\"; it has {known}\n  --column '{name}=NAME' chooses one")
    })
}

/// Inserts the rows of an imported file into a table, in batches. On a terminal, it shows a progress bar once the
/// import has run for half a second.
pub struct Loader<'a> {
    client: &'a Client,
    collection: String,
    /// Of the collection.
    columns: Vec<(String, DataType)>,
    /// Of the same columns.
    shapes: Vec<(String, Shape)>,
    /// Positions in `columns` of the source's columns.
    chosen: Vec<usize>,
    notation: Notation,
    batch_rows: usize,
    pending: Cells,
    pending_rows: usize,
    pending_bytes: usize,
    under_way: Option<Batch>,
    /// The last one, with its [`Cells::are_given`].
    statement: (Vec<bool>, Arc<str>),
    committed: u64,
    progress: Arc<Progress>,
    bar: ProgressBar,
}

/// The cells of some rows, row by row.
#[derive(Default)]
struct Cells {
    /// False for a cell that gets its default.
    are_given: Vec<bool>,
    /// Of those that are given.
    values: Vec<Value>,
}

/// Rows as a format reads them.
trait Rows {
    /// The next row, its values in the order of the source's columns. `None` for one that is omitted. An
    /// error names the row at fault.
    fn next(&mut self, loader: &Loader<'_>) -> Result<Option<Vec<Option<Value>>>>;
}

/// Rows that the server is writing.
struct Batch {
    rows: usize,
    /// Gives the values back, with the number of rows committed.
    answer: JoinHandle<(Cells, nodedb_client::Result<u64>)>,
}

impl<'a> Loader<'a> {
    /// Creates a loader for a collection. `names` are the source's columns, and `total` is the expected number of rows, if
    /// known.
    pub async fn new(
        client: &'a Client,
        collection: &str,
        names: &[String],
        total: Option<u64>,
        progress: &Arc<Progress>,
    ) -> Result<Loader<'a>> {
        let mut columns = columns_of(client, collection).await?;
        let is_declared = columns.iter().any(|(name, _)| name == DOCUMENT);
        if !is_declared && names == [DOCUMENT] {
            // The column of the fields is there all the same.
            columns.push((DOCUMENT.to_owned(), DataType::Jsonb));
        }
        let shapes = shapes::of_columns(client, collection, &columns).await?;
        // A result has a composite value as JSON, but a file has its text.
        for ((_, of), (_, shape)) in columns.iter_mut().zip(&shapes) {
            *of = shape.written_as();
        }
        let mut chosen = Vec::new();
        let known = Vec::from_iter(columns.iter().map(|(name, _)| name.as_str()));
        for name in names {
            let at = column_for(name, &known, collection)?;
            if chosen.contains(&at) {
                bail!("the file names column \"{name}\" twice");
            }
            chosen.push(at);
        }
        let bar = match total {
            Some(rows) => ProgressBar::new(rows),
            None => ProgressBar::no_length(),
        };
        bar.set_draw_target(ProgressDrawTarget::stderr_with_hz(5));
        bar.set_style(ProgressStyle::with_template(match total {
            Some(_) => "{bar:32} {pos} of {len} rows  {per_sec}  {eta}",
            None => "{spinner} {pos} rows  {per_sec}",
        })?);
        Ok(Loader {
            client,
            collection: collection.to_owned(),
            shapes,
            columns,
            chosen,
            notation: Notation::default(),
            batch_rows: BATCH_ROWS,
            pending: Cells::default(),
            pending_rows: 0,
            pending_bytes: 0,
            under_way: None,
            statement: (Vec::new(), "".into()),
            committed: 0,
            progress: progress.clone(),
            bar,
        })
    }

    /// Returns the type of the table column that an input column is loaded into. `at` is the column's position in the
    /// input.
    pub fn data_type(&self, at: usize) -> &DataType {
        &self.columns[self.chosen[at]].1
    }

    /// Of the row that is read now; the first is 1.
    fn row_number(&self) -> u64 {
        let sent = self.under_way.as_ref().map_or(0, |batch| batch.rows);
        self.committed + (sent + self.pending_rows) as u64 + 1
    }

    /// Casts text to the type of the source's column `at`.
    fn cast(&self, at: usize, cell: &str) -> Result<Value> {
        let of = self.data_type(at);
        let shape = &self.shapes[self.chosen[at]].1;
        let input = self.notation.input(cell.into(), of, shape);
        input
            .and_then(|text| exact::parse(&text, of))
            .map_err(|failure| self.fault(at, &failure))
    }

    /// Turns the values that only the server can cast into texts. Fails if that cast would change one.
    fn write_shaped(&self, row: &mut [Option<Value>]) -> Result<()> {
        for (at, cell) in row.iter_mut().enumerate() {
            let shape = &self.shapes[self.chosen[at]].1;
            if let Some(value) = cell.as_mut().filter(|value| !value.is_null())
                && !matches!(shape, Shape::Plain(_))
            {
                let mut written = String::new();
                nodedb_types::text::format(value, &mut written);
                (shape.check(&written)).map_err(|failure| self.fault(at, &failure))?;
                *value = Value::Text(written);
            }
        }
        Ok(())
    }

    fn fault(&self, at: usize, failure: &Failure) -> anyhow::Error {
        let column = &self.columns[self.chosen[at]].0;
        let hint = failure.hint().map(|hint| format!("\n  {hint}"));
        let (row, hint) = (self.row_number(), hint.unwrap_or_default());
        anyhow!("row {row}, column \"{column}\": {failure}{hint}")
    }

    /// Adds a row, its values in the order of the source's columns.
    async fn add(&mut self, row: Vec<Option<Value>>) -> Result<()> {
        schedule::yield_point();
        for cell in row {
            self.pending_bytes += cell.as_ref().map_or(0, weight);
            self.pending.are_given.push(cell.is_some());
            self.pending.values.extend(cell);
        }
        self.pending_rows += 1;
        let parameters = self.pending.are_given.len() + self.chosen.len() > PARAMETERS_MAX;
        if self.pending_rows >= self.batch_rows || self.pending_bytes >= BATCH_BYTES || parameters {
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the rows that are pending, when those before them are committed.
    async fn flush(&mut self) -> Result<()> {
        self.land().await?;
        let rows = std::mem::take(&mut self.pending_rows);
        let cells = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        if rows > 0 {
            if self.statement.0 != cells.are_given {
                let sql = insert(
                    &self.collection,
                    &self.columns,
                    &self.chosen,
                    &cells.are_given,
                );
                self.statement = (cells.are_given.clone(), sql.into());
            }
            let sql = self.statement.1.clone();
            let (client, progress) = (self.client.clone(), self.progress.clone());
            let answer = tokio::spawn(async move {
                let done = client.execute(&sql, &cells.values).await;
                progress.add(done.as_ref().map_or(0, |rows| *rows));
                (cells, done)
            });
            self.under_way = Some(Batch { rows, answer });
        }
        Ok(())
    }

    /// Waits for the batch that is under way. When it fails, what was read after it is dropped.
    async fn land(&mut self) -> Result<()> {
        let Some(Batch { rows, answer }) = self.under_way.take() else {
            return Ok(());
        };
        let (cells, done) = answer.await.context("the import was aborted")?;
        let failure = match done {
            Ok(committed) => {
                self.committed += committed;
                self.bar.set_position(self.committed);
                return Ok(());
            }
            Err(failure) => failure,
        };
        self.pending = Cells::default();
        (self.pending_rows, self.pending_bytes) = (0, 0);
        let failure = if is_of_a_row(&failure) {
            self.up_to_the_fault(&cells, rows).await
        } else {
            Err((rows, failure))
        };
        let Err((rows, failure)) = failure else {
            return Ok(());
        };
        let place = match (self.committed + 1, rows as u64) {
            (first, 1) => format!("row {first}"),
            (first, rows) => format!("rows {first} to {}", first + rows - 1),
        };
        let detail = failure
            .detail()
            .map(|d| format!(": {d}"))
            .unwrap_or_default();
        bail!("{place}: {failure}{detail}");
    }

    /// Sends what is pending and waits for all of it.
    async fn wait_for_batch(&mut self) -> Result<()> {
        self.flush().await?;
        self.land().await
    }

    async fn insert(&mut self, are_given: &[bool], values: &[Value]) -> nodedb_client::Result<()> {
        let sql = insert(&self.collection, &self.columns, &self.chosen, are_given);
        let committed = self.client.execute(&sql, values).await?;
        self.committed += committed;
        self.progress.add(committed);
        Ok(())
    }

    /// Commits the rows of a refused batch that stand before the one at fault, in smaller and
    /// smaller pieces; gives the size of the piece that failed last, one unless that was not for
    /// a row, and why. All of them may be accepted now.
    async fn up_to_the_fault(
        &mut self,
        cells: &Cells,
        rows: usize,
    ) -> std::result::Result<(), (usize, Failure)> {
        let width = self.chosen.len();
        let (mut are_given, mut values) = (&cells.are_given[..], &cells.values[..]);
        let (mut left, mut piece) = (rows, rows.div_ceil(2));
        while left > 0 {
            piece = piece.min(left);
            let (first, rest) = are_given.split_at(piece * width);
            let count = first.iter().filter(|is_given| **is_given).count();
            match self.insert(first, &values[..count]).await {
                Ok(()) => {
                    (are_given, values) = (rest, &values[count..]);
                    left -= piece;
                }
                Err(failure) if piece > 1 && is_of_a_row(&failure) => piece /= 2,
                Err(failure) => return Err((piece, failure)),
            }
        }
        Ok(())
    }

    /// Loads all rows; gives their number. When a row is at fault, or the import is interrupted,
    /// those before it are committed all the same, and the error says how many they are.
    async fn load(mut self, rows: &mut dyn Rows) -> Result<u64> {
        let read = self.read(rows).await;
        match self.wait_for_batch().await.and(read) {
            Ok(()) => self.finish().await,
            Err(error) if error.is::<watch::Interrupted>() => {
                self.bar.finish_and_clear();
                Err(error)
            }
            Err(error) => {
                self.bar.finish_and_clear();
                let before = watch::rows_were(self.committed);
                Err(anyhow!("{error:#}\n  {before} committed before it"))
            }
        }
    }

    async fn read(&mut self, rows: &mut dyn Rows) -> Result<()> {
        loop {
            self.progress.check()?;
            match rows.next(self)? {
                Some(mut row) => {
                    self.write_shaped(&mut row)?;
                    self.add(row).await?;
                }
                None => return Ok(()),
            }
        }
    }

    /// Sends the remaining rows and returns the number of rows committed.
    pub async fn finish(mut self) -> Result<u64> {
        self.wait_for_batch().await?;
        self.bar.finish_and_clear();
        Ok(self.committed)
    }
}

/// True for what a single row's values cause: bad data (22), a broken constraint (23), a row or a
/// statement that is too big.
fn is_of_a_row(failure: &Failure) -> bool {
    let code = failure.code().to_string();
    code.starts_with("22")
        || code.starts_with("23")
        || failure.code() == SqlState::ProgramLimitExceeded
}

fn weight(value: &Value) -> usize {
    match value {
        Value::Text(v) | Value::Jsonb(v) => v.len(),
        Value::Logical(v) => v.byte_length(),
        Value::Bytea(v) | Value::Geometry(v) | Value::Geography(v) => v.len(),
        Value::Vector(v) => v.len() * 4,
        Value::Array(v) => v.bytes().len(),
        _ => 8,
    }
}

fn insert(
    collection: &str,
    columns: &[(String, DataType)],
    chosen: &[usize],
    are_given: &[bool],
) -> String {
    let names: Vec<String> = chosen.iter().map(|&c| quoted(&columns[c].0)).collect();
    let mut count = 0;
    let mut mark = |is_given: &bool| {
        count += usize::from(*is_given);
        if *is_given {
            format!("${count}")
        } else {
            "DEFAULT".to_owned()
        }
    };
    let tuple = |row: &[bool]| format!("({})", Vec::from_iter(row.iter().map(&mut mark)).join(","));
    let tuples: Vec<String> = are_given.chunks(chosen.len().max(1)).map(tuple).collect();
    format!(
        "INSERT INTO {} ({}) VALUES {}",
        quoted_relation(collection),
        names.join(","),
        tuples.join(",")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_insert_for_many_rows() {
        let columns = [
            ("a.x".to_owned(), DataType::Int4),
            ("b".to_owned(), DataType::Bool),
        ];
        let sql = insert("s.C", &columns, &[1, 0], &[true, false, true, true]);
        assert_eq!(
            sql,
            "INSERT INTO s.\"C\" (b,\"a.x\") VALUES ($1,DEFAULT),($2,$3)"
        );
    }
}
