//! Files as tables: `SELECT … FROM 'file.parquet'`, also CSV, TSV and NDJSON, compressed or not. `COPY … TO` writes
//! Parquet and `.npy`. A file is on the server's machine, or in a bucket ([`remote`]).
//!
//! A Parquet file has a schema. For text formats the schema is inferred from the first rows ([`text`]); a later row
//! that does not fit fails the statement, with its row number. Columns of several files are matched by name and get a
//! common type. A column that a statement does not read cannot fail it. Nothing is cached between statements.

mod parquet;
mod statistics;
mod text;
mod upload;

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nodedb_expr::catalog::pruning::Pruning;
use nodedb_expr::catalog::{FileWriter, Files, Pieces, ResultColumn, VirtualTable};
use nodedb_types::{DataType, Failure, Result, SqlState};

use crate::bucket::OpenBucket;
use crate::format::{FileFormat, by_ending};
use crate::location::{Location, Url};
use crate::parquet::values::Nanoseconds;
use crate::text::sample::{Sample, lines, place_of};
use crate::{npy, remote};

pub use upload::Upload;

/// A statement keeps so many bytes of the footers that it has fetched for their columns. A scan fetches the others again.
const FOOTER_BYTES_MAX: usize = 16 << 20;

/// Gives SQL statements access to files on the server's machine and in buckets, as in `SELECT … FROM 'file.parquet'`.
pub struct FileTables {
    buckets: OpenBucket,
    /// If it is set, no file is written, and each attempt fails with it.
    pub refusal: Option<Failure>,
}

impl FileTables {
    pub fn new(buckets: OpenBucket) -> FileTables {
        FileTables {
            buckets,
            refusal: None,
        }
    }

    fn open(&self, path: &str, nanos: Nanoseconds) -> Result<Arc<dyn VirtualTable>> {
        let location = Location::parse(path)?;
        let mut files = find(&location, self.buckets)?;
        let format = format_of(&files[0].name())?;
        let format = Format { format, nanos };
        for file in &files {
            if format_of(&file.name())? != format.format {
                let message = format!("\"{path}\" matches files of several formats");
                return Err(Failure::unsupported(message));
            }
        }
        let (columns, count) = format.survey(&mut files)?;
        Ok(Arc::new(FileTable {
            location,
            buckets: self.buckets,
            files: files.into(),
            format,
            columns,
            count,
        }))
    }
}

impl Files for FileTables {
    fn table(&self, path: &str) -> Result<Arc<dyn VirtualTable>> {
        self.open(path, Nanoseconds::Rounded)
    }

    fn exact_table(&self, path: &str) -> Result<Arc<dyn VirtualTable>> {
        self.open(path, Nanoseconds::Refused)
    }

    fn create(&self, path: &str, columns: &[ResultColumn]) -> Result<Box<dyn FileWriter>> {
        self.refusal.clone().map_or(Ok(()), Err)?;
        match (by_ending(Path::new(path)), Location::parse(path)?) {
            ((Some(FileFormat::Parquet), false), location) => Ok(Box::new(
                parquet::Writer::create(location, self.buckets, columns)?,
            )),
            ((Some(FileFormat::Npy), false), Location::Local(path)) => {
                Ok(Box::new(npy::Writer::create(&path, columns)?))
            }
            (_, Location::Bucket(_)) => Err(Failure::unsupported(
                "writing a file that is not Parquet to a bucket",
            )),
            _ => Err(Failure::unsupported(
                "writing a file that is not Parquet or .npy",
            )),
        }
    }
}

/// How a file is read.
#[derive(Clone, Copy)]
struct Format {
    format: FileFormat,
    nanos: Nanoseconds,
}

/// Names and types of a table's columns.
type Columns = Arc<[(String, DataType)]>;

/// What a statement reads of each file.
struct Scan {
    columns: Columns,
    /// Positions in `columns`.
    wanted: Arc<[usize]>,
    pruning: Pruning,
}

/// A file of a table.
#[derive(Clone)]
enum Input {
    Local(PathBuf),
    Bucket(remote::Object),
}

impl Input {
    /// The path or the URL.
    fn name(&self) -> PathBuf {
        match self {
            Input::Local(path) => path.clone(),
            Input::Bucket(object) => object.bucket.url(&object.entry.key).into(),
        }
    }

    fn object(&mut self) -> Option<&mut remote::Object> {
        match self {
            Input::Local(_) => None,
            Input::Bucket(object) => Some(object),
        }
    }

    /// Opens the file. The second result turns a decoder's failure into the one to report.
    fn open(&self) -> Result<(Opened, impl Fn(Failure) -> Failure + Send + use<>)> {
        let (opened, remote) = match self {
            Input::Local(path) => (Opened::Local(open(path)?), None),
            Input::Bucket(object) => {
                let reader = remote::Reader::new(object);
                (Opened::Bucket(reader.clone()), Some(reader))
            }
        };
        let name = self.name();
        Ok((opened, move |failure: Failure| match &remote {
            Some(reader) => reader.cause(in_file(&name, &failure)),
            None => in_file(&name, &failure),
        }))
    }
}

enum Opened {
    Local(File),
    Bucket(remote::Reader),
}

impl Opened {
    fn sequential(self) -> Box<dyn Read + Send> {
        match self {
            Opened::Local(file) => Box::new(file),
            Opened::Bucket(reader) => Box::new(reader.cursor(0)),
        }
    }
}

#[derive(Clone)]
struct FileTable {
    location: Location,
    buckets: OpenBucket,
    /// The files that there were when the table was opened, by name.
    files: Arc<[Input]>,
    format: Format,
    columns: Columns,
    count: Option<u64>,
}

impl VirtualTable for FileTable {
    fn columns(&self) -> Vec<ResultColumn> {
        let column =
            |(name, data_type): &(String, DataType)| ResultColumn::plain(name.clone(), *data_type);
        self.columns.iter().map(column).collect()
    }

    fn rows(&self) -> Result<arrow::array::RecordBatch> {
        Err(Failure::internal("a file is read piece by piece"))
    }

    fn pieces(&self, wanted: &[usize]) -> Option<Pieces> {
        self.pieces_where(wanted, &Pruning::NONE)
    }

    fn pieces_where(&self, wanted: &[usize], pruning: &Pruning) -> Option<Pieces> {
        let (table, scan) = (
            self.clone(),
            Scan {
                columns: self.columns.clone(),
                wanted: wanted.into(),
                pruning: pruning.clone(),
            },
        );
        // Nothing is read before the first piece is asked for.
        Some(Box::new(
            std::iter::once_with(move || table.read(scan)).flat_map(or_failure),
        ))
    }

    fn count(&self) -> Option<u64> {
        self.count
    }
}

fn or_failure(pieces: Result<Pieces>) -> Pieces {
    pieces.unwrap_or_else(|failure| Box::new([Err(failure)].into_iter()))
}

impl FileTable {
    /// Reads the files that there are now. A prepared statement may have opened the table long ago.
    fn read(self, scan: Scan) -> Result<Pieces> {
        let files = find(&self.location, self.buckets)?.into_iter();
        Ok(Box::new(files.flat_map(move |mut file| {
            let known = self.files.binary_search_by_key(&file.name(), Input::name);
            if let (Some(now), Ok(Input::Bucket(known))) =
                (file.object(), known.map(|at| &self.files[at]))
                && now.entry == known.entry
            {
                now.tail = known.tail.clone();
            }
            or_failure(self.format.read(file, &scan))
        })))
    }
}

impl Format {
    /// The columns of files, and the number of their rows where that is written in them.
    fn survey(self, files: &mut [Input]) -> Result<(Columns, Option<u64>)> {
        if self.format != FileFormat::Parquet {
            let mut sample = Sample::default();
            for file in files {
                let (opened, explain) = file.open()?;
                lines(opened.sequential())
                    .and_then(|lines| sample.add(lines, self.format.text()))
                    .map_err(explain)?;
            }
            return Ok((sample.columns().into(), None));
        }
        let (mut survey, mut footer_bytes) = (parquet::Survey::default(), 0);
        for files in files.chunks_mut(remote::REQUESTS_MAX) {
            remote::read_footers(files.iter_mut().filter_map(Input::object).collect())?;
            for file in files {
                match file.open()? {
                    (Opened::Local(file), explain) => survey.add(file).map_err(explain)?,
                    (Opened::Bucket(file), explain) => survey.add(file).map_err(explain)?,
                }
                let Some(object) = file.object() else {
                    continue;
                };
                footer_bytes += object.tail.len();
                if footer_bytes > FOOTER_BYTES_MAX {
                    object.tail = Default::default();
                }
            }
        }
        let rows = survey.rows;
        Ok((survey.columns(), Some(rows)))
    }

    fn read(self, mut file: Input, scan: &Scan) -> Result<Pieces> {
        if self.format == FileFormat::Parquet {
            remote::read_footers(Vec::from_iter(file.object()))?;
        }
        let (opened, explain) = file.open()?;
        let pieces = match (self.format, opened) {
            (FileFormat::Parquet, Opened::Local(file)) => {
                parquet::read(file, scan, self.nanos, drop)
            }
            (FileFormat::Parquet, Opened::Bucket(file)) => {
                parquet::read(file.clone(), scan, self.nanos, |groups| file.expect(groups))
            }
            (format, opened) => lines(opened.sequential())
                .and_then(|lines| text::read(lines, format, &scan.columns, &scan.wanted)),
        };
        Ok(Box::new(
            or_failure(pieces).map(move |piece| piece.map_err(&explain)),
        ))
    }
}

/// Where the wanted columns of a table are among those of one of its files.
fn places(columns: &Columns, wanted: &[usize], of_file: &[String]) -> Result<Vec<usize>> {
    let names: Vec<String> = columns.iter().map(|(name, _)| name.clone()).collect();
    let place = |at: &usize| {
        place_of(&names, *at, of_file).ok_or_else(|| {
            let message = format!("has no column \"{}\"", names[*at]);
            Failure::new(SqlState::DatatypeMismatch, message)
        })
    };
    wanted.iter().map(place).collect()
}

/// Returns a copy of `failure` with the file's path before its message.
fn in_file(path: &Path, failure: &Failure) -> Failure {
    let message = format!("{}: {}", path.display(), failure.message());
    let named = Failure::new(failure.code(), message);
    match failure.hint() {
        Some(hint) => named.with_hint(hint),
        None => named,
    }
}

fn open(path: &Path) -> Result<File> {
    File::open(path).map_err(|error| unreadable(path, &error))
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    let code = match error.kind() {
        std::io::ErrorKind::NotFound => SqlState::UndefinedFile,
        std::io::ErrorKind::PermissionDenied => SqlState::InsufficientPrivilege,
        _ => SqlState::IoError,
    };
    Failure::new(code, format!("cannot read \"{}\": {error}", path.display()))
}

fn format_of(path: &Path) -> Result<FileFormat> {
    let unknown = || {
        Failure::unsupported(format!("the format of \"{}\"", path.display()))
            .with_hint("The file name must end in .parquet, .csv, .tsv, .json, .ndjson or .jsonl. For text files, .gz or .zst may follow.")
    };
    match by_ending(path) {
        (Some(FileFormat::Parquet), true) | (None | Some(FileFormat::Npy), _) => Err(unknown()),
        (Some(format), _) => Ok(format),
    }
}

/// The files that a path means, by name: `*` and `?` in its last part stand for any characters and for one.
fn find(location: &Location, buckets: OpenBucket) -> Result<Vec<Input>> {
    let mut files = match location {
        Location::Local(path) => in_folder(path)?.into_iter().map(Input::Local).collect(),
        Location::Bucket(url) => in_bucket(url, buckets)?,
    };
    files.sort_by_cached_key(Input::name);
    if files.is_empty() {
        Err(Failure::new(
            SqlState::UndefinedFile,
            format!("no file matches \"{location}\""),
        ))
    } else {
        Ok(files)
    }
}

fn in_bucket(url: &Url, buckets: OpenBucket) -> Result<Vec<Input>> {
    let bucket = remote::bucket(buckets, url)?;
    let (prefix, name) = url.key.rsplit_once('/').unwrap_or(("", &url.key));
    let mut entries = if name.contains(['*', '?']) {
        bucket.entries(prefix)?
    } else {
        Vec::from_iter(bucket.entry(&url.key)?)
    };
    entries.retain(|entry| is_like(&entry.key, &url.key));
    let object = |entry| remote::Object {
        bucket: bucket.clone(),
        entry,
        tail: Default::default(),
    };
    Ok(entries.into_iter().map(object).map(Input::Bucket).collect())
}

fn in_folder(whole: &Path) -> Result<Vec<PathBuf>> {
    let pattern = whole.file_name().and_then(|name| name.to_str());
    let Some(pattern) = pattern.filter(|name| name.contains(['*', '?'])) else {
        return Ok(vec![whole.to_owned()]);
    };
    let folder = match whole.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let entries = folder
        .read_dir()
        .map_err(|error| unreadable(folder, &error))?;
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| unreadable(folder, &error))?;
        let name = entry.file_name();
        let is_meant = name.to_str().is_some_and(|name| is_like(name, pattern));
        if is_meant && entry.path().is_file() {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// Whether a name matches a pattern. Takes time in the product of their lengths at the most.
fn is_like(name: &str, pattern: &str) -> bool {
    let (name, pattern): (Vec<char>, Vec<char>) =
        (name.chars().collect(), pattern.chars().collect());
    // Where the last `*` was, and how much of the name it stands for.
    let mut star = None;
    let (mut n, mut p) = (0, 0);
    while n < name.len() {
        if pattern.get(p) == Some(&'*') {
            star = Some((p, n));
            p += 1;
        } else if pattern.get(p).is_some_and(|c| *c == '?' || *c == name[n]) {
            (n, p) = (n + 1, p + 1);
        } else if let Some((at, from)) = star {
            star = Some((at, from + 1));
            (n, p) = (from + 1, at + 1);
        } else {
            return false;
        }
    }
    pattern[p..].iter().all(|c| *c == '*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        for (name, pattern, is_meant) in [
            ("a.csv", "*.csv", true),
            ("a.csv", "a?csv", true),
            ("a.csv.old", "*.csv", false),
            ("aXbXc", "a*b*c", true),
            ("aXbX", "a*b*c", false),
            ("é.csv", "?.csv", true),
            ("", "*", true),
        ] {
            assert_eq!(is_like(name, pattern), is_meant, "{name} {pattern}");
        }
    }
}
