//! The system collections: compiled-in ids and schemas, and what their rows mean.
//!
//! | id | name | key | row |
//! |---|---|---|---|
//! | 1 | sys.collections | id | name, engine, version, key column, columns and more as jsonb |
//! | 2 | sys.indexes | id | name, collection, method, columns as jsonb, operator class, options as jsonb |
//! | 3 | sys.streams | id | name, collection, created, retention in bytes |
//! | 4 | sys.counters | name | value: how many ids were given or skipped (`persist::ids`) |
//! | 5 | sys.names | name of a relation | id of the collection, index or sequence |
//! | 6 | sys.sequences | id | name, definition as jsonb ([`super::sequence`]) |
//! | 7 | sys.sequence_values | as the definition names it | position that no value given so far is behind |
//! | 8 | sys.objects | id | name, source, definition as jsonb ([`super::object`]) |
//! | 9 | sys.schemas | id | name, definition as jsonb ([`super::namespace`], [`super::database`], [`super::directory`]) |
//! | 10 | sys.roles | name | id, definition as jsonb ([`super::role`]) |
//! | 11 | sys.audit | number | who has changed what, and the hash that chains the rows ([`super::audit`]) |
//! | 12 | sys.stream_history | stream and number | event, and the table's row of sys.collections before it ([`super::stream_history`]) |
//! | 13 | sys.consumers | id | position, whether it is paused, counts of dead letters (`persist::consumer`) |
//! | 14 | sys.dead_letters | consumer and number | the failure and the event |
//! | 16 | sys.replies | what a client names its request by | when, hash of the request, reply, and the database and role that it counts for |
//! | 17 | sys.partitions | topic and partition | first and next offset, bytes ([`super::topic`]) |
//! | 18 | sys.group_positions | consumer group and partition | position, and when it moved ([`super::group`]); also the state of subscriptions (`persist::subscription`) |
//! | 19 | sys.schedule_runs | schedule and due time | start, duration, result ([`super::schedule`]) |
//! | 20 | sys.stream_options | id of a stream | its column list, filter and format ([`super::stream`]) |
//! | 21 | sys.histories | number | a start or a tenure: its id, branch point and wall times (`persist::lineage`) |
//! | 24 | sys.sync | kind, object and more | stamps, conflicts and replicas ([`super::sync`]) |
//! | 25 | sys.file_sets | URL of a folder in a tablespace | its purpose, writer, size and release ([`super::file_set`]) |
//! | 26 | sys.iceberg | kind, database, table and number | published snapshots, and copies of local rows (`ddl::lake::iceberg::state`) |
//! | 27 | sys.replication_history | timestamp | a table or a publication before a schema change, for slots ([`super::replication_history`]) |
//!
//! Types are stored in the stable spelling of `DataType::spelling`. Rows are on shard 0, whatever their keys hash
//! to. Only sys.audit and sys.sync use the other shards too.

use std::sync::Arc;

use nodedb_types::DatabaseId;
use nodedb_types::schema::{
    Check, ColumnOrder, Identity, IndexState, Reference, ReferenceAction, ReferenceTiming, Stream,
    Unique,
};
use nodedb_types::{
    Collection, CollectionId, Column, CommitTs, DataType, Engine, Failure, Index, IndexId,
    RelationName, Result, SchemaVersion, SqlState, StreamId, Value,
};
use serde_json::{Value as Json, json};

use super::{access, audit, comment, stream_history};

pub const COLLECTIONS: CollectionId = CollectionId(1);
pub const INDEXES: CollectionId = CollectionId(2);
pub const STREAMS: CollectionId = CollectionId(3);
pub const COUNTERS: CollectionId = CollectionId(4);
/// The id of the system table `sys.names`, which keeps relation names unique. If two transactions create relations with
/// the same name, they write the same row of this table and so conflict.
pub const NAMES: CollectionId = CollectionId(5);
pub const SEQUENCES: CollectionId = CollectionId(6);
/// The id of `sys.sequence_values`. It is written outside of transactions, so getting a sequence value never waits for a
/// transaction.
pub const SEQUENCE_VALUES: CollectionId = CollectionId(7);

pub const OBJECTS: CollectionId = CollectionId(8);
pub const NAMESPACES: CollectionId = CollectionId(9);
pub const ROLES: CollectionId = CollectionId(10);
pub const AUDIT: CollectionId = CollectionId(11);
pub const STREAM_HISTORY: CollectionId = CollectionId(12);
pub const CONSUMERS: CollectionId = CollectionId(13);
pub const DEAD_LETTERS: CollectionId = CollectionId(14);
/// The id of the system table `sys.replies`. It stores HTTP responses, so that a client that retries a request can get
/// the stored response.
pub const REPLIES: CollectionId = CollectionId(16);
pub const PARTITIONS: CollectionId = CollectionId(17);
pub const GROUP_POSITIONS: CollectionId = CollectionId(18);
pub const SCHEDULE_RUNS: CollectionId = CollectionId(19);
pub const STREAM_OPTIONS: CollectionId = CollectionId(20);
pub const HISTORIES: CollectionId = CollectionId(21);
pub const SYNC: CollectionId = CollectionId(24);
pub const FILE_SETS: CollectionId = CollectionId(25);
pub const ICEBERG: CollectionId = CollectionId(26);
pub const REPLICATION_HISTORY: CollectionId = CollectionId(27);

/// Builds the primary key for a system table that has several numbered rows per object: `of * 2^32 + number`. For
/// example, `of` is the id of a topic and `number` is one of its partitions.
pub fn part_key(of: CollectionId, number: u32) -> Value {
    Value::Int8((i64::from(of.0) << 32) | i64::from(number))
}

fn table(id: CollectionId, name: &str, columns: &[(&str, DataType, bool)]) -> Arc<Collection> {
    Arc::new(Collection {
        properties: Default::default(),
        id,
        name: name.into(),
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
        version: SchemaVersion(1),
        columns: columns
            .iter()
            .map(|(name, data_type, not_null)| Column {
                not_null: *not_null,
                ..Column::new((*name).to_owned(), *data_type)
            })
            .collect(),
        key: vec![0],
    })
}

/// Every system collection, in the order of their ids.
pub fn all() -> Vec<Arc<Collection>> {
    [of_definitions(), of_activity()].concat()
}

fn of_definitions() -> Vec<Arc<Collection>> {
    use DataType::{Bool, Int4, Int8, Jsonb};
    let text = DataType::Text(None);
    vec![
        table(
            COLLECTIONS,
            "sys.collections",
            &[
                ("id", Int8, true),
                ("name", text, true),
                ("engine", text, true),
                ("version", Int4, true),
                ("key_column", Int4, false),
                ("columns", Jsonb, true),
            ],
        ),
        table(
            INDEXES,
            "sys.indexes",
            &[
                ("id", Int8, true),
                ("name", text, true),
                ("collection", Int8, true),
                ("method", text, true),
                ("columns", Jsonb, true),
                ("operator_class", text, false),
                ("options", Jsonb, true),
            ],
        ),
        table(
            STREAMS,
            "sys.streams",
            &[
                ("id", Int8, true),
                ("name", text, true),
                ("collection", Int8, true),
                ("created", Int8, true),
                ("retention_bytes", Int8, true),
            ],
        ),
        table(
            COUNTERS,
            "sys.counters",
            &[("name", text, true), ("value", Int8, true)],
        ),
        table(
            NAMES,
            "sys.names",
            &[("name", text, true), ("id", Int8, true)],
        ),
        table(
            SEQUENCES,
            "sys.sequences",
            &[
                ("id", Int8, true),
                ("name", text, true),
                ("definition", Jsonb, true),
            ],
        ),
        table(
            SEQUENCE_VALUES,
            "sys.sequence_values",
            &[
                ("id", Int8, true),
                ("last_value", Int8, true),
                ("is_called", Bool, true),
            ],
        ),
        table(
            OBJECTS,
            "sys.objects",
            &[
                ("id", Int8, true),
                ("name", text, true),
                ("source", text, true),
                ("definition", Jsonb, true),
            ],
        ),
        table(
            NAMESPACES,
            "sys.schemas",
            &[
                ("id", Int8, true),
                ("name", text, true),
                ("definition", Jsonb, true),
            ],
        ),
        table(
            ROLES,
            "sys.roles",
            &[
                ("name", text, true),
                ("id", Int8, true),
                ("definition", Jsonb, true),
            ],
        ),
    ]
}

fn of_activity() -> Vec<Arc<Collection>> {
    use DataType::{Int8, Uuid};
    let text = DataType::Text(None);
    vec![
        table(AUDIT, "sys.audit", &audit::COLUMNS),
        table(
            STREAM_HISTORY,
            "sys.stream_history",
            &stream_history::COLUMNS,
        ),
        table(CONSUMERS, "sys.consumers", &super::consumer::COLUMNS),
        table(
            DEAD_LETTERS,
            "sys.dead_letters",
            &super::consumer::LETTER_COLUMNS,
        ),
        table(
            REPLIES,
            "sys.replies",
            &[
                ("name", text, true),
                ("created_ms", Int8, true),
                ("request", Uuid, true),
                ("reply", text, false),
                // Format 9 lacks these two.
                ("database", Int8, false),
                ("role", Int8, false),
            ],
        ),
        table(
            PARTITIONS,
            "sys.partitions",
            &super::topic::PARTITION_COLUMNS,
        ),
        table(
            GROUP_POSITIONS,
            "sys.group_positions",
            &super::group::COLUMNS,
        ),
        table(
            SCHEDULE_RUNS,
            "sys.schedule_runs",
            &super::schedule::RUN_COLUMNS,
        ),
        table(
            STREAM_OPTIONS,
            "sys.stream_options",
            &super::stream::OPTION_COLUMNS,
        ),
        table(
            HISTORIES,
            "sys.histories",
            &[
                ("number", DataType::Int8, true),
                ("history", DataType::Text(None), true),
            ],
        ),
        table(SYNC, "sys.sync", &super::sync::COLUMNS),
        table(FILE_SETS, "sys.file_sets", &super::file_set::COLUMNS),
        table(
            ICEBERG,
            "sys.iceberg",
            &["key", "summary", "details"].map(|name| (name, text, true)),
        ),
        table(
            REPLICATION_HISTORY,
            "sys.replication_history",
            &super::replication_history::COLUMNS,
        ),
    ]
}

/// Returns the definition of a system collection. Panics if `id` is not the id of one.
pub fn collection(id: CollectionId) -> Arc<Collection> {
    all()
        .into_iter()
        .find(|c| c.id == id)
        .unwrap_or_else(|| panic!("{id} is no system collection"))
}

/// How the columns' jsonb spells [`Identity`].
const ALWAYS: &str = "always";
const BY_DEFAULT: &str = "by default";
/// Marks a check that older rows may violate.
const NOT_VALID: &str = "not valid";

pub fn collection_row(c: &Collection, database: DatabaseId) -> Result<Vec<Value>> {
    let columns: Vec<Json> = c
        .columns
        .iter()
        .map(|column| {
            let mut json = json!({
                "name": column.name,
                "type": column.data_type.spelling(),
                "not_null": column.not_null,
            });
            if let Some(default) = &column.default {
                json["default"] = json!(default);
            }
            if let Some(identity) = column.identity {
                json["identity"] = json!(match identity {
                    Identity::Always => ALWAYS,
                    Identity::ByDefault => BY_DEFAULT,
                });
            }
            if let Some(domain) = column.domain {
                json["domain"] = json!(domain.0);
            }
            if column.is_domain_array {
                json["domain_array"] = json!(true);
            }
            if column.is_generated {
                json["generated"] = json!(true);
            }
            if let Some(collation) = &column.collation {
                json["collation"] = json!(collation);
            }
            if column.is_hidden {
                json["hidden"] = json!(true);
            }
            json
        })
        .collect();
    let checks = c.checks.iter();
    let checks: Vec<Json> = checks
        .map(|check| {
            if check.is_valid {
                json!([check.name, check.condition])
            } else {
                json!([check.name, check.condition, NOT_VALID])
            }
        })
        .collect();
    let mut rest = serde_json::Map::new();
    if !checks.is_empty() {
        rest.insert("checks".to_owned(), json!(checks));
    }
    if c.key.len() > 1 {
        rest.insert("key".to_owned(), json!(c.key));
    }
    if !c.references.is_empty() {
        let references = c.references.iter().map(reference_json);
        rest.insert("references".to_owned(), references.collect());
    }
    if let Some(name) = &c.key_name {
        rest.insert("key_name".to_owned(), json!(name));
    }
    if !c.comments.is_empty() {
        rest.insert("comments".to_owned(), comment::json(&c.comments));
    }
    access::put(&mut rest, &c.access);
    super::database::put(&mut rest, database);
    super::properties::put_of_table(&mut rest, &c.properties);
    access::put_policies(&mut rest, &c.policies);
    super::trigger::put(&mut rest, &c.triggers);
    if let Some(view) = &c.materialized {
        rest.insert("materialized".to_owned(), super::materialized::json(view));
    }
    if c.is_audited {
        rest.insert("audit".to_owned(), json!(true));
    }
    if !c.options.is_empty() {
        rest.insert("options".to_owned(), json!(c.options));
    }
    if let Some(row) = &c.added {
        let bytes = row.iter().map(|byte| format!("{byte:02x}"));
        rest.insert("added".to_owned(), json!(bytes.collect::<String>()));
    }
    let rows = if rest.is_empty() {
        Json::Array(columns)
    } else {
        rest.insert("columns".to_owned(), json!(columns));
        Json::Object(rest)
    };
    Ok(vec![
        Value::Int8(i64::from(c.id.0)),
        Value::Text(c.name.spelling()),
        Value::Text(c.engine.name().to_owned()),
        Value::Int4(c.version.0 as i32),
        c.key_column()
            .map_or(Value::Null, |key| Value::Int4(key as i32)),
        jsonb(rows)?,
    ])
}

pub fn read_collection(row: &[Value]) -> Result<Collection> {
    let bad = || corrupt("sys.collections");
    let [id, name, engine, version, key, columns] = row else {
        return Err(bad());
    };
    let engine = Engine::from_name(text(engine)?).ok_or_else(bad)?;
    // An object where there is more than columns.
    let definition = json_of(columns)?;
    let access = access::member(&definition).ok_or_else(bad)?;
    let policies = access::policies(&definition).ok_or_else(bad)?;
    let properties = super::properties::of_table(&definition).ok_or_else(bad)?;
    let view = definition.get("materialized");
    let view = view.map(|view| super::materialized::read(view).ok_or_else(bad));
    let materialized = view.transpose()?;
    let triggers = super::trigger::member(&definition).ok_or_else(bad)?;
    let is_audited = definition.get("audit") == Some(&Json::Bool(true));
    let mut all = match definition {
        Json::Object(all) => all,
        columns => [("columns".to_owned(), columns)].into_iter().collect(),
    };
    let key_name = match all.remove("key_name") {
        None => None,
        Some(Json::String(name)) => Some(name),
        Some(_) => return Err(bad()),
    };
    let added = match all.remove("added") {
        None => None,
        Some(Json::String(digits)) => Some(bytes(&digits).ok_or_else(bad)?.into()),
        Some(_) => return Err(bad()),
    };
    let mut take = |name: &str| match all.remove(name) {
        Some(Json::Array(items)) => Ok(items),
        None if name != "columns" => Ok(Vec::new()),
        _ => Err(bad()),
    };
    let (columns, checks, several) = (take("columns")?, take("checks")?, take("key")?);
    let options = take("options")?;
    let options = options.iter().map(|option| {
        let text = |at: usize| option.get(at).and_then(Json::as_str).map(str::to_owned);
        text(0).zip(text(1)).ok_or_else(bad)
    });
    let options = options.collect::<Result<_>>()?;
    let comments = comment::read(&take("comments")?).ok_or_else(bad)?;
    let references = take("references")?;
    let references = references.iter().map(read_reference);
    let references = references.collect::<Option<_>>().ok_or_else(bad)?;
    let key = match key {
        Value::Null => positions(&several).ok_or_else(bad)?,
        key => vec![integer(key)? as usize],
    };
    let checks = checks
        .iter()
        .map(|check| match check.as_array().map(Vec::as_slice) {
            Some([Json::String(name), Json::String(condition), marks @ ..]) => Ok(Check {
                is_valid: marks.is_empty(),
                name: name.clone(),
                condition: condition.clone(),
            }),
            _ => Err(bad()),
        })
        .collect::<Result<Vec<_>>>()?;
    let columns = columns
        .iter()
        .map(|column| {
            let string = |name: &str| column.get(name).and_then(Json::as_str).ok_or_else(bad);
            Ok(Column {
                name: string("name")?.to_owned(),
                data_type: DataType::from_spelling(string("type")?).ok_or_else(bad)?,
                domain: column
                    .get("domain")
                    .and_then(Json::as_u64)
                    .map(|id| CollectionId(id as u32)),
                is_domain_array: column["domain_array"] == true,
                not_null: column
                    .get("not_null")
                    .and_then(Json::as_bool)
                    .ok_or_else(bad)?,
                default: column
                    .get("default")
                    .and_then(Json::as_str)
                    .map(str::to_owned),
                identity: match column.get("identity").and_then(Json::as_str) {
                    None => None,
                    Some(ALWAYS) => Some(Identity::Always),
                    Some(BY_DEFAULT) => Some(Identity::ByDefault),
                    Some(_) => return Err(bad()),
                },
                is_generated: column.get("generated") == Some(&Json::Bool(true)),
                is_hidden: column.get("hidden") == Some(&Json::Bool(true)),
                collation: column
                    .get("collation")
                    .and_then(Json::as_str)
                    .map(str::to_owned),
            })
        })
        .collect::<Result<Vec<_>>>()?;
    Ok(Collection {
        id: CollectionId(integer(id)? as u32),
        name: RelationName::from_spelling(text(name)?),
        engine,
        version: SchemaVersion(integer(version)? as u32),
        key,
        key_name,
        added,
        at_commit: Default::default(),
        access,
        policies,
        triggers,
        is_audited,
        materialized,
        options,
        columns,
        checks,
        references,
        comments,
        properties,
    })
}

/// What pairs of hexadecimal digits say.
fn bytes(digits: &str) -> Option<Vec<u8>> {
    let pairs = (0..digits.len()).step_by(2);
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    pairs.map(byte).collect()
}

fn reference_json(reference: &Reference) -> Json {
    let Reference {
        name,
        columns,
        to,
        to_columns,
        on_delete,
        on_update,
        timing,
        is_valid,
        is_match_full,
        set_columns,
    } = reference;
    let actions = (on_delete.name(), on_update.name());
    let mut json = json!([name, columns, to.0, to_columns, actions.0, actions.1]);
    let Json::Array(fields) = &mut json else {
        unreachable!("it is written as a list");
    };
    if *timing != ReferenceTiming::Always {
        fields.push(json!(*timing == ReferenceTiming::Deferred));
    }
    if !is_valid || *is_match_full || !set_columns.is_empty() {
        fields
            .push(json!({"not_valid": !is_valid, "match_full": is_match_full, "set": set_columns}));
    }
    json
}

fn read_reference(json: &Json) -> Option<Reference> {
    let [
        name,
        columns,
        to,
        to_columns,
        on_delete,
        on_update,
        timing @ ..,
    ] = &json.as_array()?[..]
    else {
        return None;
    };
    let (timing, more) = match timing {
        [timing @ .., more @ Json::Object(_)] => (timing, more),
        timing => (timing, &Json::Null),
    };
    let action = |json: &Json| {
        let name = json.as_str()?;
        let mut all = ReferenceAction::ALL.into_iter();
        all.find(|action| action.name() == name)
    };
    Some(Reference {
        name: name.as_str()?.to_owned(),
        columns: positions(columns.as_array()?)?,
        to: CollectionId(to.as_u64()? as u32),
        to_columns: positions(to_columns.as_array()?)?,
        on_delete: action(on_delete)?,
        on_update: action(on_update)?,
        is_valid: more["not_valid"] != true,
        is_match_full: more["match_full"] == true,
        set_columns: more["set"]
            .as_array()
            .map_or(Some(Vec::new()), |columns| positions(columns))?,
        timing: match timing {
            [] => ReferenceTiming::Always,
            [Json::Bool(false)] => ReferenceTiming::Immediate,
            [Json::Bool(true)] => ReferenceTiming::Deferred,
            _ => return None,
        },
    })
}

/// Positions of an index's columns; those that are sorted in a way of their own with how.
fn index_columns(i: &Index) -> Json {
    let column = |(at, column): (usize, &usize)| match i.declared_order(at) {
        order if order == ColumnOrder::default() => json!(column),
        order => json!([column, order.descending, order.nulls_first]),
    };
    i.columns.iter().enumerate().map(column).collect()
}

fn read_index_column(column: &Json) -> Option<(usize, ColumnOrder)> {
    let position = |column: &Json| Some(column.as_u64()? as usize);
    match column.as_array().map(Vec::as_slice) {
        None => Some((position(column)?, ColumnOrder::default())),
        Some([column, descending, nulls_first]) => {
            let order = ColumnOrder {
                descending: descending.as_bool()?,
                nulls_first: nulls_first.as_bool()?,
            };
            Some((position(column)?, order))
        }
        Some(_) => None,
    }
}

/// The columns, or an object where there is more to say.
fn index_definition(i: &Index) -> Json {
    let mut all = serde_json::Map::new();
    if let Some(unique) = i.unique {
        all.insert("entries".to_owned(), json!(unique.entries.0));
        all.insert("constraint".to_owned(), json!(unique.is_constraint));
        if unique.nulls_are_equal {
            all.insert("nulls_equal".to_owned(), json!(true));
        }
        if let Some(guard) = unique.guard {
            all.insert("guard".to_owned(), json!(guard));
        }
    }
    if let Some(condition) = &i.condition {
        all.insert("where".to_owned(), json!(condition));
    }
    if !i.included.is_empty() {
        all.insert("include".to_owned(), json!(i.included));
    }
    if !i.comments.is_empty() {
        all.insert("comments".to_owned(), comment::json(&i.comments));
    }
    super::properties::put_of_index(&mut all, &i.properties);
    let columns = index_columns(i);
    if all.is_empty() {
        return columns;
    }
    all.insert("columns".to_owned(), columns);
    Json::Object(all)
}

pub fn index_row(i: &Index) -> Result<Vec<Value>> {
    Ok(vec![
        Value::Int8(i64::from(i.id.0)),
        Value::Text(i.name.spelling()),
        Value::Int8(i64::from(i.collection.0)),
        Value::Text(i.method.clone()),
        jsonb(index_definition(i))?,
        i.operator_class.clone().map_or(Value::Null, Value::Text),
        jsonb(json!(i.options))?,
    ])
}

/// Decodes a row of `sys.indexes`. An index gets its row only when it is built and ready for queries.
pub fn read_index(row: &[Value]) -> Result<Index> {
    let bad = || corrupt("sys.indexes");
    let [id, name, collection, method, columns, class, options] = row else {
        return Err(bad());
    };
    let columns = json_of(columns)?;
    let unique = columns.get("entries").and_then(Json::as_u64);
    let unique = unique.map(|entries| Unique {
        entries: CollectionId(entries as u32),
        is_constraint: columns.get("constraint") == Some(&Json::Bool(true)),
        nulls_are_equal: columns["nulls_equal"] == true,
        guard: columns
            .get("guard")
            .and_then(Json::as_u64)
            .map(|at| at as usize),
    });
    let condition = columns.get("where").and_then(Json::as_str);
    let condition = condition.map(str::to_owned);
    let included = match columns.get("include").and_then(Json::as_array) {
        Some(included) => positions(included).ok_or_else(bad)?,
        None => Vec::new(),
    };
    let comments = comment::member(&columns).ok_or_else(bad)?;
    let properties = super::properties::of_index(&columns).ok_or_else(bad)?;
    let columns = columns.get("columns").unwrap_or(&columns).as_array();
    let columns = columns.ok_or_else(bad)?.iter();
    let columns = columns.map(|column| read_index_column(column).ok_or_else(bad));
    let (columns, mut orders): (Vec<_>, Vec<_>) =
        columns.collect::<Result<Vec<_>>>()?.into_iter().unzip();
    if orders.iter().all(|order| *order == ColumnOrder::default()) {
        orders.clear();
    }
    let options = array(options)?
        .iter()
        .map(|pair| match pair.as_array().map(Vec::as_slice) {
            Some([Json::String(name), Json::String(value)]) => Ok((name.clone(), value.clone())),
            _ => Err(bad()),
        })
        .collect::<Result<Vec<_>>>()?;
    Ok(Index {
        id: IndexId(integer(id)? as u32),
        name: RelationName::from_spelling(text(name)?),
        collection: CollectionId(integer(collection)? as u32),
        method: text(method)?.to_owned(),
        columns,
        orders,
        operator_class: match class {
            Value::Null => None,
            class => Some(text(class)?.to_owned()),
        },
        options,
        state: IndexState::Public,
        unique,
        condition,
        included,
        comments,
        properties,
    })
}

pub fn stream_row(s: &Stream) -> Vec<Value> {
    vec![
        Value::Int8(i64::from(s.id.0)),
        Value::Text(s.name.clone()),
        Value::Int8(i64::from(s.collection.0)),
        Value::Int8(s.created.0 as i64),
        Value::Int8(s.retention_bytes as i64),
    ]
}

pub fn read_stream(row: &[Value]) -> Result<Stream> {
    let [id, name, collection, created, retention] = row else {
        return Err(corrupt("sys.streams"));
    };
    Ok(Stream {
        id: StreamId(integer(id)? as u32),
        name: text(name)?.to_owned(),
        collection: CollectionId(integer(collection)? as u32),
        created: CommitTs(integer(created)? as u64),
        retention_bytes: integer(retention)? as u64,
        options: Default::default(),
    })
}

/// Positions of columns; `None` where something else is among them.
fn positions(items: &[Json]) -> Option<Vec<usize>> {
    let items = items.iter();
    items.map(|c| Some(c.as_u64()? as usize)).collect()
}

pub(crate) fn jsonb(json: Json) -> Result<Value> {
    nodedb_types::json::canonical(&json.to_string()).map(Value::Jsonb)
}

pub fn corrupt(table: &str) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!("a row of {table} is corrupt"),
    )
}

pub fn text(value: &Value) -> Result<&str> {
    match value {
        Value::Text(text) => Ok(text),
        _ => Err(corrupt("the catalog")),
    }
}

pub fn integer(value: &Value) -> Result<i64> {
    match value {
        Value::Int8(v) => Ok(*v),
        Value::Int4(v) => Ok(i64::from(*v)),
        _ => Err(corrupt("the catalog")),
    }
}

pub(crate) fn json_of(value: &Value) -> Result<Json> {
    match value {
        Value::Jsonb(text) => serde_json::from_str(text).map_err(|_| corrupt("the catalog")),
        _ => Err(corrupt("the catalog")),
    }
}

fn array(value: &Value) -> Result<Vec<Json>> {
    match value {
        Value::Jsonb(text) => match serde_json::from_str(text) {
            Ok(Json::Array(items)) => Ok(items),
            _ => Err(corrupt("the catalog")),
        },
        _ => Err(corrupt("the catalog")),
    }
}

#[cfg(test)]
mod tests;
