//! Opens a file to import. Its format comes from its extension or from an option, and its compression from its first bytes.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use nodedb_client::{Client, DataType, Failure, SqlState};
use nodedb_files::Upload;
use nodedb_files::format::{FileFormat, by_ending};
use nodedb_files::parquet::values;
use nodedb_files::text::sample::{Sample, lines};
use nodedb_files::text::{Codec, decompressed};
use nodedb_server::data_dir::key::StreamCipher;

use super::mapping::{Mapping, MappingOptions, is_missing};
use super::watch::Progress;
use super::{csv, ndjson, npy, parquet};

/// The bytes of a pipe that are copied at a time.
const PIECE_BYTES: u64 = 64 << 10;

/// Parses the value of `--format`.
pub fn format_parser() -> impl TypedValueParser<Value = FileFormat> {
    let names = PossibleValuesParser::new([
        PossibleValue::new("csv").help("Fields between commas, a header first"),
        PossibleValue::new("tsv").help("Fields between tabs, a header first"),
        PossibleValue::new("ndjson")
            .aliases(["jsonl", "json"])
            .help("A JSON object per line, or one JSON array of objects"),
        PossibleValue::new("parquet"),
        PossibleValue::new("npy").help("An array of NumPy"),
    ]);
    names.try_map(|name| FileFormat::named(&name).ok_or("unknown format"))
}

/// The bytes to import.
enum Input {
    /// The bytes that were read already, and the file with the rest.
    Unread(Vec<u8>, File),
    Repeatable(Upload),
}

impl Input {
    /// Returns the bytes in a form that can be read twice. Those of a pipe are copied to a temporary file without a name.
    fn repeatable(self) -> Result<Upload> {
        let (first, mut file) = match self {
            Input::Unread(first, file) => (first, file),
            Input::Repeatable(stored) => return Ok(stored),
        };
        let found = file.metadata()?;
        if found.is_file() && found.len() > 0 && file.stream_position()? == first.len() as u64 {
            return Ok(stored(file, found.len(), None));
        }
        let path = std::env::temp_dir().join(format!("ndb-import-{:x}", getrandom::u64()?));
        let copy = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path);
        let copy = copy.with_context(|| format!("cannot create {}", path.display()))?;
        std::fs::remove_file(&path)?;
        Ok(encrypted_copy(Cursor::new(first).chain(file), copy)?)
    }

    fn reader(self) -> Box<dyn Read + Send> {
        match self {
            Input::Unread(first, file) => Box::new(Cursor::new(first).chain(file)),
            Input::Repeatable(stored) => Box::new(stored),
        }
    }
}

fn stored(file: File, bytes: u64, cipher: Option<StreamCipher>) -> Upload {
    Upload::new(bytes, move |offset, buffer| {
        let read = file.read_exact_at(buffer, offset);
        read.map_err(|error| Failure::new(SqlState::IoError, error.to_string()))?;
        if let Some(cipher) = &cipher {
            cipher.apply(offset, buffer);
        }
        Ok(())
    })
}

/// The blocks of a deleted file stay on the disk, and the rows may be meant for an encrypted directory.
fn encrypted_copy(mut from: impl Read, mut to: File) -> io::Result<Upload> {
    let (cipher, mut piece, mut bytes) = (StreamCipher::random(), Vec::new(), 0);
    while from.by_ref().take(PIECE_BYTES).read_to_end(&mut piece)? > 0 {
        cipher.apply(bytes, &mut piece);
        to.write_all(&piece)?;
        bytes += piece.len() as u64;
        piece.clear();
    }
    Ok(stored(to, bytes, Some(cipher)))
}

/// The columns of a file with their types. A text file is read to its end, so every row fits.
fn columns(file: Upload, format: FileFormat, mapping: &Mapping) -> Result<Vec<(String, DataType)>> {
    if format == FileFormat::Parquet {
        let all = values::columns(&values::footer(&file)?).into_iter();
        return Ok(all
            .map(|(name, of)| (name, of.unwrap_or(DataType::Text(None))))
            .collect());
    }
    let (mut lines, mut sample) = (lines(file).map_err(plain)?, Sample::default());
    lines.notation = mapping.notation.clone();
    sample
        .add_rows(lines, format.text(), usize::MAX)
        .map_err(plain)?;
    Ok(sample.stored_columns())
}

/// Loads a file, or standard input if `path` is `-`. A missing table is created. Returns the number of rows committed.
pub async fn file(
    client: &Client,
    path: &Path,
    format: Option<FileFormat>,
    collection: &str,
    placement: &npy::Placement,
    options: &MappingOptions,
    progress: &Arc<Progress>,
) -> Result<u64> {
    let is_stdin = path == Path::new("-");
    let (known, compressed) = if is_stdin {
        (None, false)
    } else {
        by_ending(path)
    };
    let Some(format) = format.or(known) else {
        bail!(
            "{}: unknown file format\n  specify it with --format csv, tsv, json, ndjson, parquet or npy",
            if is_stdin {
                "standard input".into()
            } else {
                path.display().to_string()
            }
        );
    };
    if format != FileFormat::Npy && *placement != npy::Placement::default() {
        bail!("--attribute and --origin are for .npy files");
    }
    let mut mapping = Mapping::new(options)?;
    match format {
        FileFormat::Csv | FileFormat::Tsv => {}
        _ if !options.nulls.is_empty() => bail!("--null is for CSV and TSV"),
        FileFormat::Ndjson => {}
        _ if options.date_format.is_some() => bail!("--date-format is for text files"),
        FileFormat::Npy if !mapping.is_default() => {
            bail!("--column is not for .npy files; use --attribute")
        }
        FileFormat::Parquet if is_stdin || compressed => {
            bail!("Parquet input must be a regular file, because it is read from its end")
        }
        _ => {}
    }
    let mut file = if is_stdin {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(path).with_context(|| format!("cannot open {}", path.display()))?
    };
    let cannot = || format!("cannot read {}", path.display());
    let mut first = Vec::new();
    (&mut file)
        .take(Codec::MAGIC_BYTES)
        .read_to_end(&mut first)
        .with_context(cannot)?;
    let is_compressed = Codec::of(&first).is_some();
    let mut input = Input::Unread(first, file);
    if is_compressed {
        let file = input.repeatable()?;
        // The checksum comes last, when rows with damaged values would be committed already.
        let mut bytes = decompressed(file.clone(), None).map_err(plain)?;
        io::copy(&mut bytes, &mut io::sink()).with_context(cannot)?;
        input = Input::Repeatable(file);
    }
    if format == FileFormat::Npy {
        let bytes = decompressed(input.reader(), None)
            .map_err(plain)
            .with_context(cannot)?;
        return npy::load(client, bytes, collection, placement, progress).await;
    }
    if is_missing(client, collection).await? {
        let file = input.repeatable()?;
        let columns = columns(file.clone(), format, &mapping).with_context(cannot)?;
        progress.check()?;
        mapping.create_table(client, collection, columns).await?;
        input = Input::Repeatable(file);
    }
    if format == FileFormat::Parquet {
        return parquet(client, input.repeatable()?, collection, &mapping, progress).await;
    }
    let mut lines = lines(input.reader()).map_err(plain).with_context(cannot)?;
    lines.notation = mapping.notation.clone();
    match format {
        FileFormat::Csv => csv::load(client, lines, b',', collection, &mapping, progress).await,
        FileFormat::Tsv => csv::load(client, lines, b'\t', collection, &mapping, progress).await,
        _ => ndjson::load(client, lines, collection, &mapping, progress).await,
    }
}

/// Converts a failure in a file's content to an error without the SQLSTATE.
pub fn plain(failure: Failure) -> anyhow::Error {
    anyhow!("{}", failure.message())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_of_a_pipe_is_encrypted() {
        let dir = nodedb_testing::TempDir::new("import-copy");
        let (path, text) = (dir.0.join("copy"), "a marked secret\n".repeat(10_000));
        let copy = encrypted_copy(text.as_bytes(), File::create_new(&path).unwrap()).unwrap();
        assert_eq!(io::read_to_string(copy.clone()).unwrap(), text);
        assert_eq!(io::read_to_string(copy).unwrap(), text);
        let on_disk = std::fs::read(&path).unwrap();
        assert_eq!(on_disk.len(), text.len());
        assert!(!String::from_utf8_lossy(&on_disk).contains("marked"));
    }
}
