//! Opens a file to import. Its format comes from its extension or from an option, and its compression from its first bytes.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use nodedb_client::{Client, DataType, Failure};
use nodedb_files::format::{FileFormat, by_ending};
use nodedb_files::parquet::values;
use nodedb_files::text::sample::{Sample, lines};
use nodedb_files::text::{Codec, decompressed};

use super::mapping::{Mapping, MappingOptions, is_missing};
use super::watch::Progress;
use super::{csv, ndjson, npy, parquet};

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

/// Returns a file that can be read twice. The contents of a pipe are copied to a temporary file without a name.
/// `first` has the bytes that were read already.
fn seekable(first: &[u8], mut file: File) -> Result<File> {
    if file.metadata()?.is_file() && file.stream_position()? == first.len() as u64 {
        file.rewind()?;
        return Ok(file);
    }
    let path = std::env::temp_dir().join(format!("ndb-import-{:x}", getrandom::u64()?));
    let copy = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path);
    let mut copy = copy.with_context(|| format!("cannot create {}", path.display()))?;
    std::fs::remove_file(&path)?;
    copy.write_all(first)?;
    io::copy(&mut file, &mut copy)?;
    copy.rewind()?;
    Ok(copy)
}

/// The columns of a file with their types. A text file is read to its end, so every row fits.
fn columns(file: File, format: FileFormat, mapping: &Mapping) -> Result<Vec<(String, DataType)>> {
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
    if Codec::of(&first).is_some() {
        file = seekable(&std::mem::take(&mut first), file)?;
        // The checksum comes last, when rows with damaged values would be committed already.
        let mut bytes = decompressed(file.try_clone()?, None).map_err(plain)?;
        io::copy(&mut bytes, &mut io::sink()).with_context(cannot)?;
        file.rewind()?;
    }
    if format == FileFormat::Npy {
        let bytes = decompressed(Cursor::new(first).chain(file), None)
            .map_err(plain)
            .with_context(cannot)?;
        return npy::load(client, bytes, collection, placement, progress).await;
    }
    if is_missing(client, collection).await? {
        file = seekable(&std::mem::take(&mut first), file)?;
        let columns = columns(file.try_clone()?, format, &mapping).with_context(cannot)?;
        progress.check()?;
        mapping.create_table(client, collection, columns).await?;
        file.rewind()?;
    }
    if format == FileFormat::Parquet {
        return parquet(client, file, collection, &mapping, progress).await;
    }
    let mut lines = lines(Cursor::new(first).chain(file))
        .map_err(plain)
        .with_context(cannot)?;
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
