//! Sequences: as relations of one row, and in `pg_sequence`, `pg_sequences` and
//! `information_schema.sequences`.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{Catalog, ResultColumn, SequenceState, VirtualTable};
use nodedb_expr::oid::sequence_oid;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Failure, RelationName, Result, Value};

use super::access::Roles;
use super::{NULL, Snapshot, Table, Values, int, oid, table_of, text};

pub(super) static TABLES: &[Table] = &[
    table_of("pg_sequence", "seqrelid, seqtypid, seqstart, seqincrement, seqmax, seqmin, seqcache, seqcycle",
        definitions,
    ),
    table_of("pg_sequences", "schemaname, sequencename, sequenceowner, data_type, start_value, min_value, max_value, increment_by,
         cycle, cache_size, last_value",
        view,
    ),

    table_of("sequences", "sequence_catalog, sequence_schema, sequence_name, data_type, numeric_precision,
         numeric_precision_radix, numeric_scale, start_value, minimum_value, maximum_value, increment,
         cycle_option",
        information,
    ),
];

fn definitions(snapshot: &Snapshot) -> Vec<Values> {
    let row = |state: SequenceState| {
        let sequence = state.definition;
        vec![
            oid(sequence_oid(&sequence)),
            oid(i64::from(sequence.data_type.oid())),
            Value::Int8(sequence.start),
            Value::Int8(sequence.increment),
            Value::Int8(sequence.max),
            Value::Int8(sequence.min),
            Value::Int8(sequence.cache),
            Value::Bool(sequence.is_cycle),
        ]
    };
    snapshot.catalog.sequences().into_iter().map(row).collect()
}

fn view(snapshot: &Snapshot) -> Vec<Values> {
    let roles = Roles::of(snapshot);
    let row = |state: SequenceState| {
        let (sequence, position) = (state.definition, state.position);
        let may = sequence
            .access
            .allows(ObjectKind::Sequence, &snapshot.catalog.who());
        let may_read = may.has(Privilege::Select) || may.has(Privilege::Usage);
        vec![
            text(sequence.name.schema()),
            text(&*sequence.name),
            text(roles.name(sequence.access.owner)),
            oid(sequence.data_type.oid().into()),
            Value::Int8(sequence.start),
            Value::Int8(sequence.min),
            Value::Int8(sequence.max),
            Value::Int8(sequence.increment),
            Value::Bool(sequence.is_cycle),
            Value::Int8(sequence.cache),
            if position.is_called && may_read {
                Value::Int8(position.last_value)
            } else {
                NULL
            },
        ]
    };
    snapshot.catalog.sequences().into_iter().map(row).collect()
}

fn information(snapshot: &Snapshot) -> Vec<Values> {
    let kind = ObjectKind::Sequence;
    let row = |state: SequenceState| {
        let sequence = state.definition;
        let is_identity = sequence.owner.is_some_and(|owner| owner.is_identity);
        let bits = i32::from(sequence.data_type.typlen()) * 8;
        let is_shown = snapshot.shows(kind, &sequence.access, kind.all());
        (!is_identity && is_shown).then(|| {
            vec![
                text(&snapshot.session.database),
                text(sequence.name.schema()),
                text(&*sequence.name),
                text(sequence.data_type.name()),
                int(bits),
                int(2),
                int(0),
                text(sequence.start.to_string()),
                text(sequence.min.to_string()),
                text(sequence.max.to_string()),
                text(sequence.increment.to_string()),
                text(if sequence.is_cycle { "YES" } else { "NO" }),
            ]
        })
    };
    let all = snapshot.catalog.sequences().into_iter();
    all.filter_map(row).collect()
}

/// The columns that a query gets when it selects from a sequence.
pub(super) const COLUMNS: [(&str, DataType); 3] = [
    ("last_value", DataType::Int8),
    ("log_cnt", DataType::Int8),
    ("is_called", DataType::Bool),
];

/// A sequence as a relation of one row. A statement that is kept reads it anew each time.
struct SequenceTable {
    catalog: Arc<dyn Catalog>,
    name: RelationName,
}

fn find(catalog: &Arc<dyn Catalog>, name: &RelationName) -> Option<SequenceState> {
    let mut all = catalog.sequences().into_iter();
    all.find(|state| state.definition.name == *name)
}

/// Returns a sequence as a one-row table that clients can select from, or `None` if there is no such sequence.
pub fn sequence_table(
    name: &RelationName,
    catalog: &Arc<dyn Catalog>,
) -> Option<Arc<dyn VirtualTable>> {
    find(catalog, name)?;
    Some(Arc::new(SequenceTable {
        catalog: catalog.clone(),
        name: name.clone(),
    }))
}

impl VirtualTable for SequenceTable {
    fn columns(&self) -> Vec<ResultColumn> {
        let column =
            |(name, data_type): (&str, DataType)| ResultColumn::plain(name.to_owned(), data_type);
        COLUMNS.map(column).into()
    }

    fn rows(&self) -> Result<RecordBatch> {
        let state = find(&self.catalog, &self.name);
        let state = state.ok_or_else(|| Failure::internal("a sequence has left its catalog"))?;
        let fields = COLUMNS.map(|(name, data_type)| (name.to_owned(), data_type));
        let mut builder = BatchBuilder::new(&fields);
        let values = [
            Value::Int8(state.position.last_value),
            Value::Int8(i64::try_from(state.reserved).unwrap_or(i64::MAX)),
            Value::Bool(state.position.is_called),
        ];
        for (at, value) in values.iter().enumerate() {
            builder.push_value(at, value)?;
        }
        builder.end_row();
        builder.finish()
    }
}
