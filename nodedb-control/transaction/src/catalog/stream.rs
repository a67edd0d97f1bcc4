//! The tables of a change stream, who may read them, and the rows of `sys.stream_options`.
//!
//! A stream has one [`Stream`] for each of its tables, with a history of its own. The first has the name of the stream.
//! The others refer to it, and all of them are dropped with any of the tables.

use std::sync::Arc;

use nodedb_expr::catalog::similar;
use nodedb_expr::name::denied;
use nodedb_query::restricted::closed;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege};
use nodedb_types::schema::{Stream, StreamOptions};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, StreamId, Value};
use serde_json::{Value as Json, json};

use super::Snapshot;
use super::system::{corrupt, integer, json_of, jsonb};

pub(super) const OPTION_COLUMNS: [(&str, DataType, bool); 2] = [
    ("id", DataType::Int8, true),
    ("definition", DataType::Jsonb, true),
];

/// One of the tables whose changes a change stream captures.
#[derive(Clone)]
pub struct Captured {
    pub stream: Arc<Stream>,
    pub table: Arc<Collection>,
}

impl Snapshot {
    /// Returns the tables that a change stream captures, in the order of the stream's definition. The list is empty if
    /// there is no such stream.
    pub fn captured(&self, name: &str) -> Vec<Captured> {
        let Some(first) = self
            .stream(name)
            .filter(|first| first.options.part_of.is_none())
        else {
            return Vec::new();
        };
        let mut all = vec![first];
        if first.options.other_tables > 0 {
            all.extend(
                self.all_streams()
                    .filter(|other| other.options.part_of == Some(first.id)),
            );
            all.sort_by_key(|stream| stream.id);
        }
        let with_table = |stream: &Arc<Stream>| {
            let table = self.collection_by_id(stream.collection)?.clone();
            Some(Captured {
                stream: stream.clone(),
                table,
            })
        };
        all.into_iter().filter_map(with_table).collect()
    }
}

/// Returns the tables of a change stream. The list is never empty. Fails with 42704 if there is no such stream, and with
/// 42501 unless the role may read all of its tables.
pub fn readable(catalog: &Snapshot, who: &Authority, name: &str) -> Result<Vec<Captured>> {
    let all = catalog.captured(name);
    if all.is_empty() {
        let message = format!("change stream \"{name}\" does not exist");
        let failure = Failure::new(SqlState::UndefinedObject, message);
        return Err(
            match similar(name, catalog.all_streams().map(|s| s.shown_name())) {
                Some(similar) if !who.is_restricted => {
                    failure.with_hint(format!("did you mean \"{similar}\"?"))
                }
                _ => failure,
            },
        );
    }
    all.iter()
        .try_for_each(|one| check_privileges(catalog, who, &one.stream, &one.table))?;
    Ok(all)
}

/// Fails with 42501 unless the role may read the stream.
fn check_privileges(
    catalog: &Snapshot,
    who: &Authority,
    stream: &Stream,
    table: &Collection,
) -> Result<()> {
    if table.access.is_closed(Part::Stream(stream.id), who) {
        return Err(closed("change stream", stream.shown_name()));
    }
    let name = table.name.schema();
    if let Some(schema) = catalog.schema(name)
        && !schema
            .access
            .allows(ObjectKind::Schema, who)
            .has(Privilege::Usage)
    {
        return Err(denied("schema", name));
    }
    // No grant can name the hidden column of a point's identity, which follows from its tags.
    let may = |column| {
        table.point_id() == Some(column) || may_read(who, stream, table, Part::Column(column))
    };
    // A table may have no columns.
    let by_columns = table.kept().any(|at| table.point_id() != Some(at)) && table.kept().all(may);
    let listed = stream.options.columns.as_ref();
    let shown = table
        .kept()
        .filter(|at| listed.is_none_or(|all| all.contains(at)));
    let read = shown.chain(stream.options.filtered_columns.iter().copied());
    if by_columns || may_read(who, stream, table, Part::Stream(stream.id)) {
        table.require_unmasked(read, who, "A change stream that shows or tests the column")
    } else {
        Err(denied("change stream", stream.shown_name()))
    }
}

/// Whether the role may read `part` of a table, such as a column, through a change stream. It needs `SELECT` on the table,
/// on the stream or on that part.
pub fn may_read(who: &Authority, stream: &Stream, table: &Collection, part: Part) -> bool {
    let access = &table.access;
    let parts = [part, Part::Stream(stream.id)];
    access.allows(ObjectKind::Table, who).has(Privilege::Select)
        || parts
            .iter()
            .any(|part| access.allows_part(*part, who).has(Privilege::Select))
}

/// Builds a stream's row of `sys.stream_options`. `None` if the stream has no options, and so no row.
pub fn options_row(stream: &Stream) -> Result<Option<Vec<Value>>> {
    let options = &stream.options;
    let definition = json!({
        "part_of": options.part_of.map(|id| id.0),
        "other_tables": options.other_tables,
        "columns": options.columns,
        "filter": options.filter,
        "filtered_columns": options.filtered_columns,
        "snapshot": options.has_snapshot,
        "debezium": options.is_debezium,
    });
    let row = vec![Value::Int8(stream.id.0.into()), jsonb(definition)?];
    Ok((*options != StreamOptions::default()).then_some(row))
}

pub fn read_options(row: &[Value]) -> Result<(StreamId, StreamOptions)> {
    let [id, definition] = row else {
        return Err(corrupt("sys.stream_options"));
    };
    let all = json_of(definition)?;
    let positions = |list: &Json| -> Option<Vec<usize>> {
        list.as_array()?
            .iter()
            .map(|at| Some(at.as_u64()? as usize))
            .collect()
    };
    let options = StreamOptions {
        part_of: all["part_of"].as_u64().map(|id| StreamId(id as u32)),
        other_tables: all["other_tables"].as_u64().unwrap_or(0) as usize,
        columns: positions(&all["columns"]),
        filter: all["filter"].as_str().map(str::to_owned),
        filtered_columns: positions(&all["filtered_columns"]).unwrap_or_default(),
        has_snapshot: all["snapshot"] == true,
        is_debezium: all["debezium"] == true,
    };
    Ok((StreamId(integer(id)? as u32), options))
}

/// Lists all change streams with their collections, ordered by name.
pub fn list(catalog: &Snapshot) -> Vec<(Arc<Stream>, Arc<Collection>)> {
    let with_collection = |stream: &Arc<Stream>| {
        let collection = catalog.collection_by_id(stream.collection)?;
        Some((stream.clone(), collection.clone()))
    };
    catalog.all_streams().filter_map(with_collection).collect()
}
