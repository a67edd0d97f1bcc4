//! The formats of files, and the extensions that name them.

use std::path::Path;

use crate::text::TextFormat;

/// What a file holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileFormat {
    Csv,
    Tsv,
    /// A JSON object per line, or one JSON array of objects.
    Ndjson,
    Parquet,
    /// An array of NumPy.
    Npy,
}

impl FileFormat {
    /// Returns the format with this extension, which is in lower case and has no dot.
    pub fn named(extension: &str) -> Option<FileFormat> {
        match extension {
            "csv" => Some(FileFormat::Csv),
            "tsv" => Some(FileFormat::Tsv),
            "ndjson" | "jsonl" | "json" => Some(FileFormat::Ndjson),
            "parquet" => Some(FileFormat::Parquet),
            "npy" => Some(FileFormat::Npy),
            _ => None,
        }
    }

    /// The reader for a format that is text.
    pub fn text(self) -> TextFormat {
        match self {
            FileFormat::Csv => TextFormat::Csv,
            FileFormat::Tsv => TextFormat::Tsv,
            _ => TextFormat::Ndjson,
        }
    }
}

/// Returns the format that the file's extension implies, and whether the file is compressed.
pub fn by_ending(path: &Path) -> (Option<FileFormat>, bool) {
    let name = path.file_name().and_then(|n| n.to_str()).unwrap_or("");
    let lower = name.to_ascii_lowercase();
    let (stem, compressed) = match lower.strip_suffix(".zst").or(lower.strip_suffix(".gz")) {
        Some(stem) => (stem, true),
        None => (lower.as_str(), false),
    };
    let extension = Path::new(stem).extension().and_then(|e| e.to_str());
    (extension.and_then(FileFormat::named), compressed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endings_tell_the_format() {
        let of = |name: &str| by_ending(Path::new(name));
        assert_eq!(of("a/b.CSV"), (Some(FileFormat::Csv), false));
        assert_eq!(of("b.jsonl.zst"), (Some(FileFormat::Ndjson), true));
        assert_eq!(of("b.txt"), (None, false));
        assert_eq!(of("b.json.gz"), (Some(FileFormat::Ndjson), true));
    }
}
