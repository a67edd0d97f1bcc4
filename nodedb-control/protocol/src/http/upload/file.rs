//! The temporary file of an upload, its preview, and its rows as text.
//!
//! Reading blocks, so each pass over a file has a thread of low priority. It stops when its result is no longer wanted, and
//! its CPU time counts against the budget of its session.

use std::cell::OnceCell;
use std::io::{self, BufRead, BufReader, Read};
use std::rc::Rc;
use std::sync::Arc;

use axum::body::Bytes;
use nodedb_bridge::offload::{Pacer, Stop};
use nodedb_bridge::schedule;
use nodedb_executor::{TemporaryFile, TemporaryFiles};
use nodedb_expr::catalog::VirtualTable;
use nodedb_files::Upload;
use nodedb_files::text::sample::{Reader, Sample, Source, in_row, next_object, position};
use nodedb_files::text::shape::Shape;
use nodedb_files::text::{
    Lines, Notation, TextFormat, decompressed, malformed, names, ndjson, utf8,
};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::delimited::Dialect;
use nodedb_types::{DataType, Failure, Result, SqlState, arrow_map, text};
use tokio::sync::mpsc;

/// Longest row of a text file, bytes.
const RECORD_BYTES_MAX: usize = 8 << 20;
/// Most bytes that a file is decompressed to.
const CONTENTS_BYTES_MAX: u64 = 16 << 30;
/// zstd may take 2 to the power of this for its window, bytes.
const WINDOW_LOG_MAX: u32 = 24;
/// Bytes of a text file that are read at a time. Each read opens the file.
const READ_BYTES: usize = 128 << 10;
const PREVIEW_ROWS: usize = 20;
/// A preview cuts longer cells, and ends after the row that reaches its size.
const PREVIEW_CELL_BYTES: usize = 500;
const PREVIEW_BYTES: usize = 256 << 10;
/// Bytes of rows that go to the session at a time.
const PIECE_BYTES: usize = nodedb_transaction::execute::bulk::BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Text(TextFormat),
    Parquet,
}

impl Format {
    pub(super) fn named(name: &str) -> Option<Format> {
        let text = [TextFormat::Csv, TextFormat::Tsv, TextFormat::Ndjson].map(Format::Text);
        text.into_iter()
            .chain([Format::Parquet])
            .find(|format| format.name() == name)
    }

    pub(super) fn of_file(name: &str) -> Option<Format> {
        let name = name.to_ascii_lowercase();
        match name
            .trim_end_matches(".gz")
            .trim_end_matches(".zst")
            .rsplit_once('.')?
            .1
        {
            "txt" => Format::named("csv"),
            "json" | "jsonl" => Format::named("ndjson"),
            ending => Format::named(ending),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Format::Text(TextFormat::Csv) => "csv",
            Format::Text(TextFormat::Tsv) => "tsv",
            Format::Text(TextFormat::Ndjson) => "ndjson",
            Format::Parquet => "parquet",
        }
    }
}

#[derive(Clone)]
pub(super) struct File {
    stored: TemporaryFile,
    /// The budget that it is part of.
    all: TemporaryFiles,
    pub format: Format,
    pub notation: Notation,
    pub bytes: u64,
}

pub(super) struct Preview {
    pub columns: Vec<(String, DataType)>,
    /// The names of these columns in a new table.
    pub names: Vec<String>,
    pub row_count: u64,
    pub rows: Vec<Vec<Option<String>>>,
}

/// Selects the data that an import reads from each row of the file.
pub(super) enum Wanted {
    Columns(Vec<Target>),
    /// Reads each NDJSON object as a whole, for a document collection. The list holds the collection's declared columns.
    Objects(Vec<(String, Shape)>),
}

/// Maps a column of an uploaded file to the table column into which it is imported.
pub(super) struct Target {
    /// The position of the uploaded file's column from which this table column is filled.
    pub source: usize,
    pub data_type: DataType,
    pub shape: Shape,
    pub has_default: bool,
}

/// A chunk of an uploaded file's rows, in the text format of `COPY`.
#[derive(Default)]
pub(super) struct Piece {
    pub text: Vec<u8>,
    pub rows: u64,
    /// The positions of the columns for which this piece of the uploaded file has no values. They are left out of the
    /// piece's `COPY` data, so every row gets their defaults.
    pub omitted: Vec<usize>,
}

/// Takes the cells of a row, and the positions of those that are omitted and have a default. False stops the pass.
type Visit<'a> = &'a mut dyn FnMut(&[Option<&str>], &[usize]) -> Result<bool>;

thread_local! {
    /// That of the pass which has this thread.
    static PACER: OnceCell<Rc<Pacer>> = const { OnceCell::new() };
}

/// Waits while the budget of the pass has no CPU time left. Fails if the pass is no longer wanted.
fn pace() -> Result<()> {
    PACER.with(|pacer| pacer.get().map_or(Ok(()), |own| own.check()))
}

/// A running pass over a file. Dropping it stops the pass.
pub(super) struct Pass<T> {
    results: mpsc::Receiver<Result<T>>,
    stop: Stop,
    deadline: Deadline,
}

impl<T> Pass<T> {
    /// Returns the next result. Fails with 57014 if the session is cancelled or out of time.
    pub(super) async fn next(&mut self) -> Result<T> {
        self.deadline.check()?;
        let next = self.deadline.guard(self.results.recv()).await?;
        next.ok_or_else(broken_off)?
    }
}

impl<T> Drop for Pass<T> {
    fn drop(&mut self) {
        self.stop.raise();
    }
}

/// Paces its pass, and fails after too many bytes.
struct Guarded {
    contents: Box<dyn Read + Send>,
    bytes_left: u64,
}

impl Read for Guarded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        pace().map_err(io::Error::other)?;
        let read = self.contents.read(buffer)?;
        match self.bytes_left.checked_sub(read as u64) {
            Some(left) => self.bytes_left = left,
            None => {
                let message = format!("the file holds more than {} GiB", CONTENTS_BYTES_MAX >> 30);
                return Err(io::Error::other(Failure::new(
                    SqlState::ProgramLimitExceeded,
                    message,
                )));
            }
        }
        Ok(read)
    }
}

fn of_io(error: io::Error) -> Failure {
    Failure::new(
        SqlState::IoError,
        format!("could not read the upload: {error}"),
    )
}

/// A Parquet file that cannot be read is the client's error.
fn of_parquet(failure: Failure) -> Failure {
    match failure.code() {
        SqlState::FeatureNotSupported => failure,
        _ => malformed(failure.message().to_owned()),
    }
}

pub(super) fn broken_off() -> Failure {
    Failure::internal("reading the upload has stopped unexpectedly")
}

/// Starts a pass. `work` may send results before its last one.
fn start<T: Send + 'static>(
    deadline: Deadline,
    work: impl FnOnce(&mpsc::Sender<Result<T>>) -> Result<T> + Send + 'static,
) -> Result<Pass<T>> {
    let ((sender, results), stop) = (mpsc::channel(4), Stop::default());
    let throttle = deadline
        .pool
        .as_ref()
        .and_then(|own| own.throttle().cloned());
    let own_stop = stop.clone();
    let pass = move || {
        schedule::low_priority();
        PACER.with(|pacer| {
            pacer.get_or_init(|| Pacer::new(own_stop, throttle.as_ref()));
        });
        let last = work(&sender);
        // The receiver may be gone.
        let _ = sender.blocking_send(last);
    };
    let thread = std::thread::Builder::new().name("upload".to_owned());
    thread.spawn(pass).map_err(of_io)?;
    Ok(Pass {
        results,
        stop,
        deadline,
    })
}

impl File {
    pub(super) fn create(node: &Node, format: Format) -> Result<File> {
        let files = node
            .executor
            .as_ref()
            .and_then(|executor| executor.temporary_files());
        let files = files.ok_or_else(|| {
            Failure::new(
                SqlState::ConfigurationLimitExceeded,
                "uploads need temporary files",
            )
            .with_hint("Raise --temp-file-limit.")
        })?;
        Ok(File {
            stored: files.create()?,
            all: files.clone(),
            format,
            notation: Notation::default(),
            bytes: 0,
        })
    }

    /// Appends a chunk to the upload's file. Fails with 53400 if that would leave less than half of the temporary space for
    /// statements.
    pub(super) async fn append(&mut self, chunk: Bytes) -> Result<()> {
        if self.all.used_bytes() + chunk.len() as u64 > self.all.bytes_max() / 2 {
            let message = "the upload does not fit into half of the temporary space";
            return Err(Failure::new(SqlState::ConfigurationLimitExceeded, message)
                .with_hint("Delete other uploads, use ndb import, or raise --temp-file-limit."));
        }
        self.bytes += chunk.len() as u64;
        let stored = self.stored.clone();
        let written = tokio::task::spawn_blocking(move || stored.append(&chunk)).await;
        written.map_err(|_| broken_off())?.map(drop)
    }

    /// Builds the preview of the upload. A text file is read completely, so a malformed one fails here.
    pub(super) async fn preview(&self, deadline: Deadline) -> Result<Preview> {
        let file = self.clone();
        start(deadline, move |_| file.survey())?.next().await
    }

    /// Streams all rows of the uploaded file as chunks of `COPY` text. An empty chunk marks the end. `names` are the column
    /// names from the upload's preview.
    pub(super) fn rows(
        &self,
        names: Vec<String>,
        wanted: Wanted,
        deadline: Deadline,
    ) -> Result<Pass<Piece>> {
        let file = self.clone();
        start(deadline, move |pieces| {
            let (dialect, mut piece) = (Dialect::text(), Piece::default());
            let shapes = match &wanted {
                Wanted::Columns(all) => Vec::from_iter(all.iter().map(|own| own.shape.clone())),
                Wanted::Objects(_) => vec![Shape::Plain(DataType::Jsonb)],
            };
            file.visit(&names, &wanted, &mut |cells, omitted| {
                for (cell, shape) in cells.iter().zip(&shapes) {
                    cell.map_or(Ok(()), |cell| shape.check(cell))?;
                }
                let is_full = piece.text.len() >= PIECE_BYTES || piece.omitted != omitted;
                if is_full
                    && piece.rows > 0
                    && pieces
                        .blocking_send(Ok(std::mem::take(&mut piece)))
                        .is_err()
                {
                    return Ok(false);
                }
                omitted.clone_into(&mut piece.omitted);
                let given = (0..cells.len()).filter(|at| !omitted.contains(at));
                dialect.write(given.map(|at| cells[at]), &[], &mut piece.text);
                piece.rows += 1;
                Ok(true)
            })?;
            if piece.rows > 0 {
                // The receiver may be gone.
                let _ = pieces.blocking_send(Ok(piece));
            }
            Ok(Piece::default())
        })
    }

    fn survey(&self) -> Result<Preview> {
        let (columns, row_count): (Vec<_>, _) = match self.format {
            Format::Text(format) => {
                let mut sample = Sample::default();
                sample.add_rows(self.lines()?, format, usize::MAX)?;
                let rows = sample.rows() as u64;
                (sample.stored_columns(), rows)
            }
            Format::Parquet => {
                let table = self.table()?;
                let columns = table
                    .columns()
                    .into_iter()
                    .map(|own| (own.name, own.data_type));
                (columns.collect(), table.count().unwrap_or_default())
            }
        };
        if columns.is_empty() {
            return Err(malformed("the file has no columns"));
        }
        let names: Vec<String> = columns.iter().map(|(name, _)| name.clone()).collect();
        let target = |(source, (_, of)): (usize, &(String, DataType))| Target {
            source,
            data_type: *of,
            shape: Shape::Plain(*of),
            has_default: false,
        };
        let all = Wanted::Columns(columns.iter().enumerate().map(target).collect());
        let (mut rows, mut bytes) = (Vec::new(), 0);
        self.visit(&names, &all, &mut |cells, _| {
            let cut = |cell: &str| match cell.floor_char_boundary(PREVIEW_CELL_BYTES) {
                end if end < cell.len() => format!("{}…", &cell[..end]),
                _ => cell.to_owned(),
            };
            let row: Vec<_> = cells.iter().map(|cell| cell.map(cut)).collect();
            bytes += row.iter().flatten().map(String::len).sum::<usize>();
            rows.push(row);
            Ok(rows.len() < PREVIEW_ROWS && bytes < PREVIEW_BYTES)
        })?;
        Ok(Preview {
            names: names::of_columns(names.iter().map(String::as_str)),
            columns,
            row_count,
            rows,
        })
    }

    fn contents(&self) -> Upload {
        let stored = self.stored.clone();
        Upload::new(self.bytes, move |start, bytes| {
            pace().and_then(|()| stored.read(start, bytes))
        })
    }

    /// Compression is recognized by the first bytes.
    fn lines(&self) -> Result<Source> {
        let file = BufReader::with_capacity(READ_BYTES, self.contents());
        let contents = decompressed(file, Some(WINDOW_LOG_MAX))?;
        let contents: Box<dyn BufRead + Send> = Box::new(BufReader::new(Guarded {
            contents,
            bytes_left: CONTENTS_BYTES_MAX,
        }));
        let mut lines = Lines::new(contents)?;
        lines.record_bytes_max = RECORD_BYTES_MAX;
        lines.notation = self.notation.clone();
        Ok(lines)
    }

    fn table(&self) -> Result<Arc<dyn VirtualTable>> {
        self.contents().table().map_err(of_parquet)
    }

    fn visit(&self, names: &[String], wanted: &Wanted, visit: Visit<'_>) -> Result<()> {
        let format = match (self.format, wanted) {
            (Format::Text(format), _) => format,
            (Format::Parquet, Wanted::Columns(columns)) => return self.visit_table(columns, visit),
            (Format::Parquet, Wanted::Objects(_)) => return Err(broken_off()),
        };
        let mut reader = Reader::new(self.lines()?, format)?;
        for number in 1.. {
            if !visit_row(&mut reader, &self.notation, names, wanted, visit)
                .map_err(|failure| in_row(number, &failure))?
            {
                break;
            }
        }
        Ok(())
    }

    fn visit_table(&self, wanted: &[Target], visit: Visit<'_>) -> Result<()> {
        let table = self.table()?;
        let (columns, mut read) = (
            table.columns(),
            Vec::from_iter(wanted.iter().map(|own| own.source)),
        );
        read.sort_unstable();
        read.dedup();
        let mut number = 0;
        for batch in table.pieces(&read).ok_or_else(broken_off)? {
            let batch = batch.map_err(of_parquet)?;
            for row in 0..batch.num_rows() {
                let cell = |Target { source: at, .. }: &Target| {
                    let array = batch.column(read.partition_point(|other| other < at));
                    let value = arrow_map::value_at(array, row, &columns[*at].data_type)?;
                    Ok((!value.is_null()).then(|| {
                        let mut written = String::new();
                        text::format(&value, &mut written);
                        written
                    }))
                };
                let cells = wanted.iter().map(cell).collect::<Result<Vec<_>>>()?;
                number += 1;
                let visited = visit(&Vec::from_iter(cells.iter().map(Option::as_deref)), &[]);
                if !visited.map_err(|failure| in_row(number, &failure))? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// False at the end.
fn visit_row(
    reader: &mut Reader,
    notation: &Notation,
    names: &[String],
    wanted: &Wanted,
    visit: Visit<'_>,
) -> Result<bool> {
    match (reader, wanted) {
        (Reader::Fields(records, _), Wanted::Columns(columns)) => {
            let Some(record) = records.next_record()? else {
                return Ok(false);
            };
            let cell = |own: &Target| {
                let text = record[own.source].as_deref().map(utf8).transpose()?;
                text.map(|text| notation.input(text.into(), &own.data_type, &own.shape))
                    .transpose()
            };
            let cells = columns.iter().map(cell).collect::<Result<Vec<_>>>()?;
            visit(&Vec::from_iter(cells.iter().map(Option::as_deref)), &[])
        }
        (Reader::Objects(lines, line), Wanted::Columns(columns)) => {
            let Some(members) = next_object(lines, line)? else {
                return Ok(false);
            };
            let mut found = vec![None; names.len()];
            for (at, (name, value)) in members.into_iter().enumerate() {
                let at = position(names, &name, at).ok_or_else(broken_off)?;
                ndjson::place(&mut found[at], &name, value)?;
            }
            let cells = columns.iter().map(|own| {
                let text = ndjson::text_of(found[own.source].unwrap_or("null"), &own.data_type)?;
                text.map(|text| notation.input(text, &own.data_type, &own.shape))
                    .transpose()
            });
            let cells = cells.collect::<Result<Vec<_>>>()?;
            let is_omitted =
                |at: &usize| columns[*at].has_default && found[columns[*at].source].is_none();
            let omitted = Vec::from_iter((0..columns.len()).filter(is_omitted));
            visit(
                &Vec::from_iter(cells.iter().map(Option::as_deref)),
                &omitted,
            )
        }
        (Reader::Objects(lines, line), Wanted::Objects(declared)) => {
            if next_object(lines, line)?.is_none() {
                return Ok(false);
            }
            let object = utf8(line)?.trim();
            ndjson::check_document(object, declared)?;
            visit(&[Some(object)], &[])
        }
        (Reader::Fields(..), Wanted::Objects(_)) => Err(broken_off()),
    }
}
