//! Rows of the catalog are read back as they were written.

use nodedb_types::comment::{Comments, Described};

use super::*;

#[test]
fn rows_give_back_what_they_were_made_of() {
    let column = |name: &str, data_type, not_null| Column {
        is_domain_array: false,
        name: name.into(),
        data_type,
        not_null,
        default: not_null.then(|| "0".to_owned()),
        identity: not_null.then_some(Identity::ByDefault),
        is_generated: !not_null,
        is_hidden: !not_null,
        collation: not_null.then(|| "de-x-icu".to_owned()),
        domain: not_null.then_some(CollectionId(7)),
    };
    let collection = Collection {
        properties: Default::default(),
        id: CollectionId(1024),
        name: "packages".into(),
        engine: Engine::DocumentStrict,
        checks: vec![Check {
            is_valid: true,
            name: "positive".into(),
            condition: "id > 0".into(),
        }],
        version: SchemaVersion(3),
        columns: vec![
            column("id", DataType::Int8, true),
            column("e \"q\"", DataType::Vector(Some(384)), false),
        ],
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
        key: vec![0],
    };
    let row = collection_row(&collection, DatabaseId::DEFAULT).expect("a row");
    assert_eq!(read_collection(&row).expect("reads"), collection);
    let described: Comments = [
        (Described::Object, "it's"),
        (Described::Column(1), "b"),
        (Described::Constraint("positive".into()), "c"),
        (Described::Key, "d"),
        (Described::KeyIndex, ""),
    ]
    .map(|(what, text)| (what, text.to_owned()))
    .into();
    let several = Collection {
        is_audited: true,
        comments: described.clone(),
        key: vec![1, 0],
        key_name: Some("k".into()),
        added: Some([0, 15, 255].into()),
        references: vec![Reference {
            is_match_full: false,
            is_valid: true,
            set_columns: Vec::new(),
            name: "r".into(),
            columns: vec![0],
            to: CollectionId(1030),
            to_columns: vec![2],
            on_delete: ReferenceAction::Cascade,
            on_update: ReferenceAction::SetNull,
            timing: ReferenceTiming::Deferred,
        }],
        ..collection.clone()
    };
    let row = collection_row(&several, DatabaseId::DEFAULT).expect("a row");
    assert_eq!(read_collection(&row).expect("reads"), several);
    let index = Index {
        properties: Default::default(),
        id: IndexId(7),
        name: "i".into(),
        collection: collection.id,
        method: "hnsw".into(),
        columns: vec![1],
        orders: Vec::new(),
        operator_class: Some("vector_cosine_ops".into()),
        options: vec![("a".into(), "b".into())],
        state: IndexState::Public,
        unique: None,
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
    };
    let row = index_row(&index).expect("a row");
    assert_eq!(read_index(&row).expect("reads"), index);
    let unique = Index {
        unique: Some(Unique {
            nulls_are_equal: false,
            entries: CollectionId(1031),
            is_constraint: true,
            guard: Some(4),
        }),
        condition: Some("a > 0".into()),
        included: vec![2],
        comments: described.clone(),
        ..index.clone()
    };
    let row = index_row(&unique).expect("a row");
    assert_eq!(read_index(&row).expect("reads"), unique);
    let newest = ColumnOrder {
        descending: true,
        nulls_first: false,
    };
    let sorted = Index {
        columns: vec![1, 0],
        orders: vec![ColumnOrder::default(), newest],
        ..index
    };
    let row = index_row(&sorted).expect("a row");
    assert_eq!(read_index(&row).expect("reads"), sorted);
    let stream = Stream {
        id: StreamId(2),
        name: "s".into(),
        collection: collection.id,
        created: CommitTs(99),
        retention_bytes: 1 << 30,
        options: Default::default(),
    };
    assert_eq!(read_stream(&stream_row(&stream)).expect("reads"), stream);
    read_stream(&row).expect_err("another table's row");
}

#[test]
fn system_ids_are_reserved() {
    for collection in all() {
        assert!(collection.id.is_system());
        assert_eq!(super::collection(collection.id), collection);
    }
}
