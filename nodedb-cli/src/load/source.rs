//! Opens a file to import. Its format and compression come from its extension or from an option.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use nodedb_client::{Client, Failure};
use nodedb_server::text_file::Lines;

use super::watch::Progress;
use super::{csv, ndjson, npy, parquet};

/// What a file holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum FileFormat {
    /// Fields between commas, a header first
    Csv,
    /// Fields between tabs, a header first
    Tsv,
    /// A JSON object per line
    #[value(alias = "jsonl")]
    Ndjson,
    Parquet,
    /// An array of NumPy
    Npy,
}

/// Returns the format that the file's extension implies, and whether the file is compressed.
pub fn by_ending(path: &Path) -> Result<(Option<FileFormat>, bool)> {
    let name = path.file_name().and_then(|n| n.to_str()).unwrap_or("");
    let lower = name.to_ascii_lowercase();
    let (stem, compressed) = match lower.strip_suffix(".zst") {
        Some(stem) => (stem, true),
        None => (lower.as_str(), false),
    };
    if lower.ends_with(".gz") {
        bail!(
            "{0}: import does not read gzip\n  gunzip -c {0} | ndb import - --format …",
            path.display()
        );
    }
    let format = match Path::new(stem).extension().and_then(|e| e.to_str()) {
        Some("csv") => Some(FileFormat::Csv),
        Some("tsv") => Some(FileFormat::Tsv),
        Some("ndjson" | "jsonl") => Some(FileFormat::Ndjson),
        Some("parquet") => Some(FileFormat::Parquet),
        Some("npy") => Some(FileFormat::Npy),
        _ => None,
    };
    Ok((format, compressed))
}

/// Loads a file, or standard input if `path` is `-`. Returns the number of rows committed.
pub async fn file(
    client: &Client,
    path: &Path,
    format: Option<FileFormat>,
    collection: &str,
    placement: &npy::Placement,
    progress: &Arc<Progress>,
) -> Result<u64> {
    let is_stdin = path == Path::new("-");
    let (known, compressed) = match is_stdin {
        true => (None, false),
        false => by_ending(path)?,
    };
    let Some(format) = format.or(known) else {
        bail!(
            "{}: unknown file format\n  specify it with --format csv, tsv, ndjson, parquet or npy",
            match is_stdin {
                true => "standard input".into(),
                false => path.display().to_string(),
            }
        );
    };
    if format != FileFormat::Npy && *placement != npy::Placement::default() {
        bail!("--attribute and --origin are for .npy files");
    }
    let open = || File::open(path).with_context(|| format!("cannot open {}", path.display()));
    if format == FileFormat::Parquet {
        if is_stdin || compressed {
            bail!("Parquet input must be a regular file, because it is read from its end");
        }
        return parquet(client, open()?, collection, progress).await;
    }
    let bytes: Box<dyn Read> = match (is_stdin, compressed) {
        (true, _) => Box::new(io::stdin()),
        (false, true) => Box::new(zstd::stream::read::Decoder::new(open()?)?),
        (false, false) => Box::new(open()?),
    };
    if format == FileFormat::Npy {
        return npy::load(client, bytes, collection, placement, progress).await;
    }
    let lines = Lines::new(BufReader::new(bytes))
        .map_err(plain)
        .with_context(|| format!("cannot read {}", path.display()))?;
    match format {
        FileFormat::Csv => csv::load(client, lines, b',', collection, progress).await,
        FileFormat::Tsv => csv::load(client, lines, b'\t', collection, progress).await,
        _ => ndjson::load(client, lines, collection, progress).await,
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
    fn endings_tell_the_format() {
        let of = |name: &str| by_ending(Path::new(name)).expect(name);
        assert_eq!(of("a/b.CSV"), (Some(FileFormat::Csv), false));
        assert_eq!(of("b.jsonl.zst"), (Some(FileFormat::Ndjson), true));
        assert_eq!(of("b.txt"), (None, false));
        by_ending(Path::new("b.csv.gz")).expect_err("gzip");
    }
}
