//! Schema steps as records of the log.
//!
//! A step's payload begins with its kind (1 byte): 1 collection created or changed, 2 collection
//! dropped, 3 index added, 4 index public, 5 index dropped, 6 whether changes are emitted, 7 like 1,
//! of a collection that was altered, 8 like 7, of a cold table. What follows is in [`encode_step`];
//! strings carry two bytes of length, lists two bytes of count.

use std::num::NonZeroU64;
use std::sync::Arc;

use nodedb_types::datatype::table::{bit, halfvec, sparsevec};
use nodedb_types::datatype::{LogicalType, RowType};
use nodedb_types::geo::{Dimensions, Kind, Subtype};
use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::schema::{ColumnOrder, IndexState};
use nodedb_types::value::Element;
use nodedb_types::{
    Collection, CollectionId, Column, DataType, Engine, Failure, Index, IndexId, RelationName,
    Result, SchemaVersion, SqlState,
};

use crate::fields::{Fields, malformed, put_text};

/// A schema change as a shard's WAL records it. It describes the same change as a `SchemaStep`, but leaves out the work of
/// building an index.
#[derive(Clone, Debug, PartialEq)]
pub enum SchemaRecord {
    Collection(Arc<Collection>),
    DropCollection(CollectionId),
    AddIndex(Arc<Index>),
    PublishIndex(IndexId),
    DropIndex(IndexId),
    SetEmit(CollectionId, Option<NonZeroU64>),
}

/// Encodes a schema change as a WAL payload and appends it to `out`. Fails with 54000 if a text or a list is too long for
/// its length field.
pub fn encode_step(step: &SchemaRecord, out: &mut Vec<u8>) -> Result<()> {
    match step {
        SchemaRecord::Collection(collection) => {
            let is_altered = collection.key_name.is_some() || collection.added.is_some();
            let kind = match is_altered {
                _ if collection.is_cold() => 8,
                true => 7,
                false => 1,
            };
            out.push(kind);
            put_collection(out, collection)?;
            if kind != 1 {
                put_alterations(out, collection)?;
            }
        }
        SchemaRecord::DropCollection(id) => {
            out.push(2);
            out.extend_from_slice(&id.0.to_le_bytes());
        }
        SchemaRecord::AddIndex(index) => {
            out.push(3);
            put_index(out, index)?;
        }
        SchemaRecord::PublishIndex(id) => {
            out.push(4);
            out.extend_from_slice(&id.0.to_le_bytes());
        }
        SchemaRecord::DropIndex(id) => {
            out.push(5);
            out.extend_from_slice(&id.0.to_le_bytes());
        }
        SchemaRecord::SetEmit(id, retention_bytes) => {
            out.push(6);
            out.extend_from_slice(&id.0.to_le_bytes());
            // 0: no events.
            let bytes = retention_bytes.map_or(0, NonZeroU64::get);
            out.extend_from_slice(&bytes.to_le_bytes());
        }
    }
    Ok(())
}

pub fn decode_step(payload: &[u8]) -> Result<SchemaRecord> {
    let fields = &mut Fields::new(payload);
    let step = match fields.u8()? {
        1 => SchemaRecord::Collection(Arc::new(collection(fields)?)),
        2 => SchemaRecord::DropCollection(CollectionId(fields.u32()?)),
        3 => SchemaRecord::AddIndex(Arc::new(index(fields)?)),
        4 => SchemaRecord::PublishIndex(IndexId(fields.u32()?)),
        5 => SchemaRecord::DropIndex(IndexId(fields.u32()?)),
        6 => SchemaRecord::SetEmit(CollectionId(fields.u32()?), NonZeroU64::new(fields.u64()?)),
        7 => SchemaRecord::Collection(Arc::new(altered(fields)?)),
        8 => {
            let mut cold = altered(fields)?;
            cold.properties.cold = Some(Arc::default());
            SchemaRecord::Collection(Arc::new(cold))
        }
        _ => return Err(malformed("an unknown schema step")),
    };
    fields.end()?;
    Ok(step)
}

fn boolean(fields: &mut Fields<'_>) -> Result<bool> {
    match fields.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(malformed("a flag that is neither 0 nor 1")),
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) -> Result<()> {
    let count = u16::try_from(count).map_err(|_| {
        let message = format!("a list of the definition has more than {} items", u16::MAX);
        Failure::new(SqlState::ProgramLimitExceeded, message)
    })?;
    out.extend_from_slice(&count.to_le_bytes());
    Ok(())
}

fn put_position(out: &mut Vec<u8>, position: usize) -> Result<()> {
    put_count(out, position)
}

/// Stands for no key column, and for several: their positions follow then.
const NO_KEY: usize = 0xffff;
const SEVERAL: usize = 0xfffe;

/// Id (4), version (4), engine (1), key position (2; [`NO_KEY`], or [`SEVERAL`] and a list of them), name,
/// columns: each type (see [`put_type`]), not null (1), name.
fn put_collection(out: &mut Vec<u8>, collection: &Collection) -> Result<()> {
    out.extend_from_slice(&collection.id.0.to_le_bytes());
    out.extend_from_slice(&collection.version.0.to_le_bytes());
    out.push(match collection.engine {
        Engine::DocumentStrict => 1,
        Engine::Document => 2,
        Engine::Kv => 3,
        Engine::Columnar => 4,
        Engine::Timeseries => 5,
    });
    match &collection.key[..] {
        [] => put_position(out, NO_KEY)?,
        [column] => put_position(out, *column)?,
        several => {
            put_position(out, SEVERAL)?;
            put_count(out, several.len())?;
            several
                .iter()
                .try_for_each(|column| put_position(out, *column))?;
        }
    }
    put_text(out, &collection.name.spelling())?;
    put_count(out, collection.columns.len())?;
    for column in &collection.columns {
        put_type(out, column.data_type);
        out.push(u8::from(column.not_null));
        put_text(out, &column.name)?;
    }
    Ok(())
}

/// What a collection has that was altered: the name of its key's constraint (empty for none), and what rows
/// have in added columns (length (4), an encoded row).
fn put_alterations(out: &mut Vec<u8>, collection: &Collection) -> Result<()> {
    let added = collection.added.as_deref().unwrap_or_default();
    put_text(out, collection.key_name.as_deref().unwrap_or_default())?;
    out.extend_from_slice(&(added.len() as u32).to_le_bytes());
    out.extend_from_slice(added);
    Ok(())
}

fn altered(fields: &mut Fields<'_>) -> Result<Collection> {
    let plain = collection(fields)?;
    let key_name = Some(fields.text()?).filter(|name| !name.is_empty());
    let bytes = fields.u32()? as usize;
    let added = Some(fields.bytes(bytes)?).filter(|row| !row.is_empty());
    Ok(Collection {
        key_name,
        added: added.map(Arc::from),
        ..plain
    })
}

fn collection(fields: &mut Fields<'_>) -> Result<Collection> {
    let head = collection_head(fields)?;
    let count = usize::from(fields.u16()?);
    if count > COLUMNS_MAX || head.key.iter().any(|column| *column >= count) {
        return Err(malformed("columns beyond the limits"));
    }
    let mut columns = Vec::new();
    for _ in 0..count {
        let (data_type, not_null) = (data_type(fields)?, boolean(fields)?);
        columns.push(Column {
            not_null,
            ..Column::new(fields.text()?, data_type)
        });
    }
    Ok(Collection { columns, ..head })
}

/// A collection without its columns.
fn collection_head(fields: &mut Fields<'_>) -> Result<Collection> {
    let id = CollectionId(fields.u32()?);
    let version = SchemaVersion(fields.u32()?);
    let engine = match fields.u8()? {
        1 => Engine::DocumentStrict,
        2 => Engine::Document,
        3 => Engine::Kv,
        4 => Engine::Columnar,
        5 => Engine::Timeseries,
        _ => return Err(malformed("an unknown engine")),
    };
    let key = match usize::from(fields.u16()?) {
        NO_KEY => Vec::new(),
        SEVERAL => {
            let columns = 0..fields.u16()?;
            let columns = columns.map(|_| Ok(usize::from(fields.u16()?)));
            columns.collect::<Result<_>>()?
        }
        column => vec![column],
    };
    let name = RelationName::from_spelling(&fields.text()?);
    Ok(Collection {
        properties: Default::default(),
        checks: Vec::new(),
        references: Vec::new(),
        key_name: None,
        added: None,
        at_commit: Default::default(),
        access: Default::default(),
        policies: Default::default(),
        is_audited: false,
        materialized: None,
        triggers: Vec::new(),
        options: Vec::new(),
        comments: Default::default(),
        id,
        name,
        engine,
        version,
        columns: Vec::new(),
        key,
    })
}

/// Builds a stand-in table definition without columns from a logged schema change that cannot be fully decoded.
/// Recovery needs it to mark the table as damaged instead of failing to start.
///
/// Returns `None` unless the WAL record `payload` creates or alters a user table.
pub fn placeholder(payload: &[u8]) -> Option<Arc<Collection>> {
    let ([1 | 7], rest) = payload.split_first_chunk::<1>()? else {
        return None;
    };
    let head = collection_head(&mut Fields::new(rest)).ok()?;
    let key = Vec::new();
    (!head.id.is_system()).then(|| Arc::new(Collection { key, ..head }))
}

/// Extracts the table's id from a WAL record that adds an index. It works even if [`decode_step`] cannot decode the whole
/// record.
pub fn indexed_collection(payload: &[u8]) -> Option<CollectionId> {
    match payload {
        [3, _, _, _, _, id @ ..] => Some(CollectionId(u32::from_le_bytes(*id.first_chunk()?))),
        _ => None,
    }
}

/// Bits of a column's position in an index that tell how the column is sorted.
const DESCENDING: usize = 1 << 15;
const NULLS_FIRST: usize = 1 << 14;
const TAKES_LONG_VALUES: usize = 1 << 13;
const _: () = assert!(COLUMNS_MAX < TAKES_LONG_VALUES);

/// Id (4), collection (4), state (1: 0 write-only, 1 public), name, method, operator class
/// (flag, then text), column positions (2 each, with [`DESCENDING`], [`NULLS_FIRST`] and
/// [`TAKES_LONG_VALUES`]), options (name and value).
fn put_index(out: &mut Vec<u8>, index: &Index) -> Result<()> {
    out.extend_from_slice(&index.id.0.to_le_bytes());
    out.extend_from_slice(&index.collection.0.to_le_bytes());
    out.push(match index.state {
        IndexState::WriteOnly => 0,
        IndexState::Public | IndexState::Invalid => 1,
    });
    put_text(out, &index.name.spelling())?;
    put_text(out, &index.method)?;
    out.push(u8::from(index.operator_class.is_some()));
    if let Some(class) = &index.operator_class {
        put_text(out, class)?;
    }
    put_count(out, index.columns.len())?;
    for (at, &column) in index.columns.iter().enumerate() {
        let order = index.declared_order(at);
        let flag = |is_set: bool, bit: usize| if is_set { bit } else { 0 };
        let order = flag(order.descending, DESCENDING) | flag(order.nulls_first, NULLS_FIRST);
        let long = flag(index.properties.takes_long_values, TAKES_LONG_VALUES);
        put_position(out, column | order | long)?;
    }
    put_count(out, index.options.len())?;
    for (name, value) in &index.options {
        put_text(out, name)?;
        put_text(out, value)?;
    }
    Ok(())
}

fn index(fields: &mut Fields<'_>) -> Result<Index> {
    let id = IndexId(fields.u32()?);
    let collection = CollectionId(fields.u32()?);
    let state = if boolean(fields)? {
        IndexState::Public
    } else {
        IndexState::WriteOnly
    };
    let name = RelationName::from_spelling(&fields.text()?);
    let method = fields.text()?;
    let operator_class = if boolean(fields)? {
        Some(fields.text()?)
    } else {
        None
    };
    let (mut columns, mut orders) = (Vec::new(), Vec::new());
    let mut properties = nodedb_types::properties::IndexProperties::default();
    for _ in 0..fields.u16()? {
        let column = usize::from(fields.u16()?);
        columns.push(column & !(DESCENDING | NULLS_FIRST | TAKES_LONG_VALUES));
        properties.takes_long_values |= column & TAKES_LONG_VALUES > 0;
        orders.push(ColumnOrder {
            descending: column & DESCENDING > 0,
            nulls_first: column & NULLS_FIRST > 0,
        });
    }
    if orders.iter().all(|order| *order == ColumnOrder::default()) {
        orders.clear();
    }
    let mut options = Vec::new();
    for _ in 0..fields.u16()? {
        options.push((fields.text()?, fields.text()?));
    }
    Ok(Index {
        properties,
        id,
        name,
        collection,
        method,
        columns,
        orders,
        operator_class,
        options,
        state,
        unique: None,
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
    })
}

/// In the tag of a type: the column holds arrays of it.
const OF_ARRAY: u8 = 1 << 7;
/// The logical types that can have a length, in the order of the tags that they have with one.
const WITH_LENGTH: [DataType; 4] = [
    bit::BIT,
    bit::VARBIT,
    halfvec::HALFVEC,
    sparsevec::SPARSEVEC,
];
const WITH_LENGTH_FROM: u8 = 40;

/// A tag (1) and a modifier (4): for numeric precision and scale plus 1, for varchar its limit
/// plus 1, for char its length, for a vector its dimension plus 1, for shapes their kind; 0 for none. An
/// array has those of its elements, with the tag's top bit set.
fn put_type(out: &mut Vec<u8>, data_type: DataType) {
    let (tag, modifier) = tag_and_modifier(data_type);
    out.push(tag);
    out.extend_from_slice(&u32::to_le_bytes(modifier));
}

fn tag_and_modifier(data_type: DataType) -> (u8, u32) {
    let shape = |of: Subtype| {
        (of.srid() as u32) << 8 | of.dimensions().code() << 6 | of.kind().map_or(0, Kind::code)
    };
    match data_type {
        DataType::Bool => (1, 0),
        DataType::Int2 => (2, 0),
        DataType::Int4 => (3, 0),
        DataType::Int8 => (4, 0),
        DataType::Float4 => (5, 0),
        DataType::Float8 => (6, 0),
        DataType::Numeric(limits) => (
            7,
            limits.map_or(0, |(p, s)| (u32::from(p) << 8 | u32::from(s)) + 1),
        ),
        DataType::Text(limit) => (8, limit.map_or(0, |n| n + 1)),
        DataType::Bytea => (9, 0),
        DataType::Uuid => (10, 0),
        DataType::Date => (11, 0),
        DataType::Timestamp => (12, 0),
        DataType::TimestampTz => (13, 0),
        DataType::Interval => (14, 0),
        DataType::Rounded(_, digits) => (21, data_type.oid() << 8 | u32::from(digits)),
        DataType::WideNumeric(precision, scale) => {
            (22, u32::from(precision) << 16 | u32::from(scale as u16))
        }
        DataType::Jsonb => (15, 0),
        DataType::Vector(n) => (16, n.map_or(0, |n| u32::from(n) + 1)),
        DataType::Geometry(of) => (17, of.map_or(0, shape)),
        DataType::Geography(of) => (18, of.map_or(0, shape)),
        DataType::Char(length) => (19, length),
        DataType::Logical(logical) if logical.is_enum() => (32, logical.oid()),
        DataType::Record(row) => (33, row.oid()),
        DataType::Logical(_) if let Some(length) = data_type.length() => {
            let at = WITH_LENGTH
                .iter()
                .position(|of| *of == data_type.without_length());
            let at = at.expect("every logical type with a length has a tag");
            (WITH_LENGTH_FROM + at as u8, length)
        }
        DataType::Logical(logical) => (20, logical.oid()),
        DataType::Array(element) => {
            let (tag, modifier) = tag_and_modifier(element.into());
            (tag | OF_ARRAY, modifier)
        }
    }
}

fn data_type(fields: &mut Fields<'_>) -> Result<DataType> {
    let tag = fields.u8()?;
    let modifier = fields.u32()?;
    if tag & OF_ARRAY != 0 {
        let element = plain_type(tag & !OF_ARRAY, modifier)?;
        let element =
            Element::of(element).ok_or_else(|| malformed("an invalid array element type"))?;
        return Ok(DataType::Array(element));
    }
    plain_type(tag, modifier)
}

fn plain_type(tag: u8, modifier: u32) -> Result<DataType> {
    let less_one = modifier.checked_sub(1);
    let narrow = |n: u32| u16::try_from(n).map_err(|_| malformed("a type's modifier"));
    let shape = || -> Result<Option<Subtype>> {
        let kind = match modifier & 0x3f {
            0 => None,
            code => Some(Kind::from_code(code).ok_or_else(|| malformed("an unknown shape"))?),
        };
        let dimensions = Dimensions::from_code(modifier >> 6);
        Ok(Subtype::new(kind, dimensions, (modifier >> 8) as i32))
    };
    Ok(match tag {
        1 => DataType::Bool,
        2 => DataType::Int2,
        3 => DataType::Int4,
        4 => DataType::Int8,
        5 => DataType::Float4,
        6 => DataType::Float8,
        7 => DataType::Numeric(match less_one {
            Some(n) => {
                let n = narrow(n)?;
                Some(((n >> 8) as u8, n as u8))
            }
            None => None,
        }),
        8 => DataType::Text(less_one),
        9 => DataType::Bytea,
        10 => DataType::Uuid,
        11 => DataType::Date,
        12 => DataType::Timestamp,
        13 => DataType::TimestampTz,
        14 => DataType::Interval,
        15 => DataType::Jsonb,
        16 => DataType::Vector(less_one.map(narrow).transpose()?),
        17 => DataType::Geometry(shape()?),
        18 => DataType::Geography(shape()?.map(Subtype::on_globe)),
        19 => DataType::Char(modifier),
        22 => DataType::numeric((modifier >> 16).into(), (modifier as i16).into())
            .ok_or_else(|| malformed("a type's modifier"))?,
        21 => DataType::from_oid(modifier >> 8)
            .and_then(|of| of.with_precision(modifier as u8))
            .ok_or_else(|| malformed("a type's modifier"))?,
        20 => DataType::Logical(
            LogicalType::from_oid(modifier).ok_or_else(|| malformed("an unknown type"))?,
        ),
        32 => DataType::Logical(LogicalType::unlinked_enum(modifier)),
        33 => DataType::Record(RowType::unlinked(modifier)),
        WITH_LENGTH_FROM..
            if let Some(of) = WITH_LENGTH.get(usize::from(tag - WITH_LENGTH_FROM)) =>
        {
            of.with_length(modifier)
                .ok_or_else(|| malformed("a type's modifier"))?
        }
        _ => return Err(malformed("an unknown type")),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn every_type() -> Vec<DataType> {
        use DataType::*;
        let mut all = vec![
            Bool,
            Int2,
            Int4,
            Int8,
            Float4,
            Float8,
            Numeric(None),
            Numeric(Some((38, 0))),
            Numeric(Some((10, 2))),
            Text(None),
            Text(Some(0)),
            Text(Some(255)),
            Bytea,
            Uuid,
            Date,
            Timestamp,
            TimestampTz,
            Interval,
            Jsonb,
            Vector(None),
            Vector(Some(384)),
            Geometry(None),
            Geography(None),
            Array(Element::Text(Some(20))),
            Array(Element::Numeric(None)),
        ];
        for kind in Kind::ALL {
            all.extend(
                [0, 4326].map(|srid| Geometry(Subtype::new(Some(kind), Dimensions::XYZ, srid))),
            );
            all.push(Geography(Some(Subtype::of_kind(kind).on_globe())));
        }
        all
    }

    fn steps() -> Vec<SchemaRecord> {
        let columns = every_type()
            .into_iter()
            .enumerate()
            .map(|(n, data_type)| Column {
                not_null: n % 2 == 0,
                ..Column::new(format!("c{n}"), data_type)
            });
        let collection = Collection {
            properties: Default::default(),
            id: CollectionId(1024),
            name: "packages".into(),
            engine: Engine::DocumentStrict,
            checks: Vec::new(),
            references: Vec::new(),
            key_name: None,
            added: None,
            at_commit: Default::default(),
            access: Default::default(),
            policies: Default::default(),
            is_audited: false,
            materialized: None,
            triggers: Vec::new(),
            options: Vec::new(),
            comments: Default::default(),
            version: SchemaVersion(7),
            columns: columns.collect(),
            key: vec![3],
        };
        let hidden = Collection {
            key: Vec::new(),
            ..collection.clone()
        };
        let several = Collection {
            key: vec![5, 0, 3],
            key_name: Some("first".into()),
            ..collection.clone()
        };
        let longer = Collection {
            added: Some([1, 2, 3].into()),
            ..collection.clone()
        };
        let index = Index {
            properties: Default::default(),
            id: IndexId(9),
            name: "packages_meaning".into(),
            collection: CollectionId(1024),
            method: "hnsw".into(),
            columns: vec![4, 2],
            orders: Vec::new(),
            operator_class: Some("vector_cosine_ops".into()),
            options: vec![("m".into(), "16".into())],
            state: IndexState::WriteOnly,
            unique: None,
            condition: None,
            included: Vec::new(),
            comments: Default::default(),
        };
        let order = |descending, nulls_first| ColumnOrder {
            descending,
            nulls_first,
        };
        let mixed = Index {
            method: "btree".into(),
            columns: vec![4, 2, COLUMNS_MAX - 1],
            orders: vec![order(false, false), order(true, true), order(false, true)],
            ..index.clone()
        };
        vec![
            SchemaRecord::AddIndex(Arc::new(mixed)),
            SchemaRecord::Collection(Arc::new(collection)),
            SchemaRecord::Collection(Arc::new(hidden)),
            SchemaRecord::Collection(Arc::new(several)),
            SchemaRecord::Collection(Arc::new(longer)),
            SchemaRecord::DropCollection(CollectionId(1024)),
            SchemaRecord::AddIndex(Arc::new(index)),
            SchemaRecord::PublishIndex(IndexId(9)),
            SchemaRecord::DropIndex(IndexId(9)),
            SchemaRecord::SetEmit(CollectionId(1024), NonZeroU64::new(1 << 30)),
            SchemaRecord::SetEmit(CollectionId(1024), None),
        ]
    }

    #[test]
    fn decoding_inverts_encoding() {
        for step in steps() {
            let mut payload = Vec::new();
            encode_step(&step, &mut payload).unwrap();
            assert_eq!(decode_step(&payload).unwrap(), step);
            for len in 0..payload.len() {
                assert!(decode_step(&payload[..len]).is_err());
            }
        }
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(kind in 0u8..9, mut bytes in prop::collection::vec(any::<u8>(), 1..120)) {
            bytes[0] = kind;
            let _ = decode_step(&bytes);
        }
    }
}
