//! The checks of Parquet pages accept correct files, and refuse one whose decoding would abort the server.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, Encoding};
use parquet::file::properties::{WriterProperties, WriterVersion};

use crate::load::rows;
use crate::server::Folder;
use crate::users::start;

/// A file with 300 texts of 10 bytes and 100 NULLs, in a delta encoding.
fn file(codec: Compression, version: WriterVersion) -> Vec<u8> {
    let texts = StringArray::from_iter((0..400).map(|n| (n < 300).then(|| format!("{n:010}"))));
    let batch = RecordBatch::try_from_iter([("a", Arc::new(texts) as ArrayRef)]).expect("a batch");
    let properties = WriterProperties::builder()
        .set_compression(codec)
        .set_writer_version(version)
        .set_dictionary_enabled(false)
        .set_encoding(Encoding::DELTA_BYTE_ARRAY)
        .build();
    let mut writer =
        ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties)).expect("a writer");
    writer.write(&batch).expect("rows");
    writer.into_inner().expect("a file")
}

#[tokio::test]
async fn pages_are_checked_before_they_are_decoded() {
    let folder = Folder::new("parquet-pages");
    let server = start(&folder);
    let client = server.connect().await;
    let path = folder.path().join("a.parquet");
    let sql = format!("SELECT sum(length(a)) FROM '{}'", path.display());
    for version in [WriterVersion::PARQUET_1_0, WriterVersion::PARQUET_2_0] {
        for codec in [
            Compression::GZIP(Default::default()),
            Compression::BROTLI(Default::default()),
            Compression::LZ4,
        ] {
            std::fs::write(&path, file(codec, version)).expect("the file");
            assert_eq!(rows(&client, &sql).await[0][0].as_deref(), Some("3000"));
        }
        // The prefixes and the suffixes each begin with their block size and their count, which becomes 2 to the power of 42.
        let whole = file(Compression::UNCOMPRESSED, version);
        let starts = Vec::from_iter(
            (0..whole.len()).filter(|at| whole[*at..].starts_with(b"\x80\x01\x04\xac\x02")),
        );
        assert_eq!(starts.len(), 2);
        for at in starts {
            let mut crafted = whole.clone();
            crafted[at + 3..at + 11].copy_from_slice(b"\x80\x80\x80\x80\x80\x80\x01\x00");
            std::fs::write(&path, crafted).expect("the file");
            let error = client.simple_query(&sql).await.expect_err("a refusal");
            assert_eq!(error.code().map(|code| code.code()), Some("XX001"));
        }
    }
}
