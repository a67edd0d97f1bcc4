//! Files as tables: `SELECT … FROM 'file.parquet'`, also CSV, TSV and NDJSON, compressed or not. `COPY … TO` writes
//! Parquet and `.npy`.
//!
//! A Parquet file has a schema. For text formats the schema is inferred from the first rows ([`text`]); a later row
//! that does not fit fails the statement, with its row number. Columns of several files are matched by name and get a
//! common type. A column that a statement does not read cannot fail it. Nothing is cached between statements.

mod npy;
mod output;
mod parquet;
mod text;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nodedb_server::text_file::sample::{Sample, Source, place_of};
use nodedb_server::{FileWriter, Files, Pieces, ResultColumn, VirtualTable};
use nodedb_types::{DataType, Failure, Result, SqlState};

use crate::load::parquet_values::Nanoseconds;
use crate::load::source::{FileFormat, by_ending};

/// Gives SQL statements access to files on the server's machine, as in `SELECT … FROM 'file.parquet'`.
pub struct LocalFiles;

impl LocalFiles {
    fn open(path: &str, nanos: Nanoseconds) -> Result<Arc<dyn VirtualTable>> {
        let files = matching(path)?;
        let (format, is_compressed) = format_of(&files[0])?;
        let format = Format {
            format,
            is_compressed,
            nanos,
        };
        for file in &files {
            if format_of(file)? != (format.format, format.is_compressed) {
                let message = format!("\"{path}\" matches files of several formats");
                return Err(Failure::unsupported(message));
            }
        }
        let (columns, count) = format.survey(&files)?;
        Ok(Arc::new(FileTable {
            files: files.into(),
            format,
            columns,
            count,
        }))
    }
}

impl Files for LocalFiles {
    fn table(&self, path: &str) -> Result<Arc<dyn VirtualTable>> {
        LocalFiles::open(path, Nanoseconds::Truncated)
    }

    fn exact_table(&self, path: &str) -> Result<Arc<dyn VirtualTable>> {
        LocalFiles::open(path, Nanoseconds::Refused)
    }

    fn create(&self, path: &str, columns: &[ResultColumn]) -> Result<Box<dyn FileWriter>> {
        let path = Path::new(path);
        match by_ending(path) {
            Ok((Some(FileFormat::Parquet), false)) => {
                Ok(Box::new(parquet::Writer::create(path, columns)?))
            }
            Ok((Some(FileFormat::Npy), false)) => Ok(Box::new(npy::Writer::create(path, columns)?)),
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
    is_compressed: bool,
    nanos: Nanoseconds,
}

/// Names and types of a table's columns.
type Columns = Arc<[(String, DataType)]>;

struct FileTable {
    files: Arc<[PathBuf]>,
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
        let (format, columns) = (self.format, self.columns.clone());
        let wanted: Arc<[usize]> = wanted.into();
        let files = self.files.clone();
        let pieces = (0..files.len()).flat_map(move |at| {
            let file = &files[at];
            let read = format.read(file, &columns, &wanted);
            read.unwrap_or_else(|failure| Box::new([Err(failure)].into_iter()))
        });
        Some(Box::new(pieces))
    }

    fn count(&self) -> Option<u64> {
        self.count
    }
}

impl Format {
    /// The columns of files, and the number of their rows where that is written in them.
    fn survey(self, files: &[PathBuf]) -> Result<(Columns, Option<u64>)> {
        if self.format == FileFormat::Parquet {
            let mut survey = parquet::Survey::default();
            for path in files {
                let added = survey.add(open(path)?);
                added.map_err(|failure| in_file(path, &failure))?;
            }
            let rows = survey.rows;
            return Ok((survey.columns(), Some(rows)));
        }
        let mut sample = Sample::default();
        for path in files {
            let added = sample.add(self.lines(path)?, text::text_format(self.format));
            added.map_err(|failure| in_file(path, &failure))?;
        }
        Ok((sample.columns().into(), None))
    }

    fn read(self, path: &Path, columns: &Columns, wanted: &Arc<[usize]>) -> Result<Pieces> {
        let pieces = match self.format {
            FileFormat::Parquet => parquet::read(open(path)?, columns, wanted, self.nanos),
            _ => text::read(self.lines(path)?, self.format, columns, wanted),
        };
        let path = path.to_owned();
        match pieces {
            Ok(pieces) => {
                Ok(Box::new(pieces.map(move |piece| {
                    piece.map_err(|failure| in_file(&path, &failure))
                })))
            }
            Err(failure) => Err(in_file(&path, &failure)),
        }
    }

    fn lines(self, path: &Path) -> Result<Source> {
        text::lines(open(path)?, self.is_compressed).map_err(|failure| in_file(path, &failure))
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

fn format_of(path: &Path) -> Result<(FileFormat, bool)> {
    let unknown = || {
        Failure::unsupported(format!("the format of \"{}\"", path.display()))
            .with_hint("The file name must end in .parquet, .csv, .tsv, .ndjson or .jsonl. For text files, .zst may follow.")
    };
    match by_ending(path) {
        Ok((Some(FileFormat::Parquet), true)) | Ok((None | Some(FileFormat::Npy), _)) | Err(_) => {
            Err(unknown())
        }
        Ok((Some(format), is_compressed)) => Ok((format, is_compressed)),
    }
}

/// The files that a path means, by name: `*` and `?` in its last part stand for any characters and for one.
fn matching(path: &str) -> Result<Vec<PathBuf>> {
    let whole = Path::new(path);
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
    files.sort();
    match files.is_empty() {
        false => Ok(files),
        true => {
            let message = format!("no file matches \"{path}\"");
            Err(Failure::new(SqlState::UndefinedFile, message))
        }
    }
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
