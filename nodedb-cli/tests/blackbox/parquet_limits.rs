//! The checks of Parquet pages accept correct files, and refuse one whose decoding would abort the server.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::{Compression, Encoding};
use parquet::file::metadata::KeyValue;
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

/// A flatbuffer with an Arrow schema whose `count` fields are all the same table, which has a name of `name_bytes`.
fn schema_with_shared_name(count: u32, name_bytes: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut put = |words: &[u32]| bytes.extend(words.iter().flat_map(|word| word.to_le_bytes()));
    let halves = |low: u32, high: u32| low | high << 16;
    // The root, and the layout and the table of the message: version 5, and a schema as its header.
    put(&[
        16,
        halves(10, 12),
        halves(8, 10),
        halves(4, 0),
        12,
        16,
        halves(4, 1),
    ]);
    // The layout and the table of the schema, and its fields.
    put(&[halves(8, 8), halves(0, 4), 8, 4, count]);
    (0..count).for_each(|at| put(&[(count - at) * 4 + 12]));
    // The layout and the table of the field, the same for its type `Utf8`, and its name.
    put(&[
        halves(12, 16),
        halves(4, 0),
        halves(12, 8),
        12,
        20,
        12,
        5,
        halves(4, 4),
        4,
        name_bytes,
    ]);
    bytes.extend(std::iter::repeat_n(b'a', name_bytes as usize).chain([0; 4]));
    bytes
}

#[tokio::test]
async fn a_small_arrow_schema_does_not_take_the_memory() {
    let folder = Folder::new("parquet-schema");
    let server = start(&folder);
    let (client, path) = (server.connect().await, folder.path().join("a.parquet"));
    let sql = format!("SELECT a FROM '{}'", path.display());
    let write = |schema: Vec<u8>| {
        let column = Arc::new(StringArray::from(vec!["x"])) as ArrayRef;
        let batch = RecordBatch::try_from_iter([("a", column)]).expect("a batch");
        let options = ArrowWriterOptions::new().with_skip_arrow_metadata(true);
        let mut writer = ArrowWriter::try_new_with_options(Vec::new(), batch.schema(), options)
            .expect("a writer");
        writer.append_key_value_metadata(KeyValue::new(
            "ARROW:schema".to_owned(),
            STANDARD.encode(schema),
        ));
        writer.write(&batch).expect("a row");
        std::fs::write(&path, writer.into_inner().expect("a file")).expect("the file");
    };
    write(schema_with_shared_name(1, 1));
    assert_eq!(rows(&client, &sql).await[0][0].as_deref(), Some("x"));
    let before = server.peak_bytes();
    write(schema_with_shared_name(10_000, 50_000));
    let error = client.simple_query(&sql).await.expect_err("a refusal");
    assert_eq!(error.code().map(|code| code.code()), Some("XX001"));
    assert!(server.peak_bytes() < before + (100 << 20));
}
