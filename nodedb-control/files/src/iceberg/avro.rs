//! Writes Avro's binary encoding and its object container files, as far as manifests need them.

use serde_json::{Value as Json, json};
use xxhash_rust::xxh3::xxh3_128;

/// Encoded values, one behind the other. A record is its fields in the order of its schema.
#[derive(Default)]
pub(super) struct Encoder(Vec<u8>);

impl Encoder {
    /// Appends an `int` or a `long` that is not negative, or the branch of a union.
    pub fn number(&mut self, number: u64) {
        let mut zigzag = number << 1;
        while zigzag >= 0x80 {
            self.0.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.0.push(zigzag as u8);
    }

    /// Appends `bytes` or a `string`.
    pub fn bytes(&mut self, bytes: impl AsRef<[u8]>) {
        self.number(bytes.as_ref().len() as u64);
        self.0.extend_from_slice(bytes.as_ref());
    }

    /// Appends NULL for an [`optional`] field.
    pub fn none(&mut self) {
        self.number(0);
    }

    /// Begins the value of an [`optional`] field.
    pub fn some(&mut self) -> &mut Encoder {
        self.number(1);
        self
    }

    /// Appends an `array` or a `map`.
    pub fn items<T>(&mut self, items: impl Iterator<Item = T>, put: impl Fn(&mut Encoder, T)) {
        let items = Vec::from_iter(items);
        if !items.is_empty() {
            self.number(items.len() as u64);
        }
        items.into_iter().for_each(|item| put(self, item));
        self.number(0);
    }
}

/// Returns an uncompressed container file with one block for each record.
pub(super) fn container(
    schema: &Json,
    metadata: &[(&str, String)],
    records: impl Iterator<Item = Encoder>,
) -> Vec<u8> {
    let mut file = Encoder(b"Obj\x01".to_vec());
    let own = [
        ("avro.schema", schema.to_string()),
        ("avro.codec", "null".into()),
    ];
    file.items(own.iter().chain(metadata), |out, (key, value)| {
        out.bytes(key);
        out.bytes(value);
    });
    let marker = xxh3_128(&file.0).to_le_bytes();
    file.0.extend(marker);
    for record in records {
        file.number(1);
        file.bytes(record.0);
        file.0.extend(marker);
    }
    file.0
}

pub(super) fn record(name: &str, fields: &[Json]) -> Json {
    json!({"type": "record", "name": name, "fields": fields})
}

pub(super) fn required(id: u32, name: &str, of: impl Into<Json>) -> Json {
    json!({"name": name, "type": of.into(), "field-id": id})
}

pub(super) fn optional(id: u32, name: &str, of: impl Into<Json>) -> Json {
    json!({"name": name, "type": ["null", of.into()], "default": null, "field-id": id})
}

pub(super) fn array(element_id: u32, of: impl Into<Json>) -> Json {
    json!({"type": "array", "items": of.into(), "element-id": element_id})
}

/// A map from field ids to values. Iceberg writes it as an array of pairs. The value has the id after the key's.
pub(super) fn by_field(key_id: u32, of: &str) -> Json {
    let pair = [
        required(key_id, "key", "int"),
        required(key_id + 1, "value", of),
    ];
    let pair = record(&format!("k{key_id}_v{}", key_id + 1), &pair);
    json!({"type": "array", "items": pair, "logicalType": "map"})
}
