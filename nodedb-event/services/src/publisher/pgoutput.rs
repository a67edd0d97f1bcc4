//! The plugin `pgoutput`, which sends what publications select.
//!
//! It accepts versions 1 to 3 of the protocol, and sends only messages of version 1: whole commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use nodedb_expr::name::names_in;
use nodedb_expr::oid::table_oid;
use nodedb_expr::publication::{Actions, sent_columns};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::replication_history::{Truncation, Version};
use nodedb_types::name::PUBLIC;
use nodedb_types::properties::ReplicaIdentity;
use nodedb_types::replication::pgoutput::{Field, Message, OldRow, Relation, RelationColumn, Row};
use nodedb_types::replication::{EPOCH_US, PgLsn};
use nodedb_types::row::RowView;
use nodedb_types::{CollectionId, Failure, Result, SqlState};

use super::plugin::{BinaryEncoder, Options, Plugin, Writer, boolean, invalid_option, value};
use super::route::{Change, Route, Rule, Selection, differ};
use super::timeline::Definitions;

/// A client knows the types below this OID without a description.
const FIRST_DESCRIBED_OID: u32 = 10_000;

pub struct PgOutput {
    publications: Vec<String>,
    /// Set if values are sent in their binary format.
    binary: Option<BinaryEncoder>,
    /// What the client knows of each table, by its OID.
    described: BTreeMap<u32, Described>,
}

struct Described {
    relation: Relation,
    /// The collection of the table. A rewrite changes it.
    collection: CollectionId,
    /// The sources of the present routes that `relation` is known to describe.
    sources: BTreeSet<CollectionId>,
}

impl PgOutput {
    /// Fails with 22023 for a wrong option, and with 0A000 for one that is not supported.
    pub fn new(options: &Options, encoder: Option<BinaryEncoder>) -> Result<PgOutput> {
        let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
        let (mut version, mut publications, mut is_binary) = (0, Vec::new(), false);
        for (name, value) in options {
            let (value, text) = (value.as_deref(), value.as_deref().unwrap_or_default());
            let malformed = || invalid_option(name, text);
            match name.as_str() {
                "proto_version" => version = text.parse::<u32>().map_err(|_| malformed())?,
                "publication_names" => publications = names_in(text, ',').ok_or_else(malformed)?,
                "binary" => is_binary = boolean(name, value)?,
                "two_phase" if boolean(name, value)? => {
                    return Err(Failure::unsupported("two-phase decoding"));
                }
                // No session can write a message, and a transaction has no events before its commit.
                "messages" | "streaming" | "two_phase" => boolean(name, value).map(drop)?,
                _ => return Err(invalid(format!("unrecognized pgoutput option: {name}"))),
            }
        }
        if !(1..=3).contains(&version) {
            let failure = Failure::unsupported(format!("proto_version {version}"));
            return Err(failure.with_hint("Use a version from 1 to 3."));
        }
        publications.sort_unstable();
        publications.dedup();
        if publications.is_empty() {
            return Err(invalid("publication_names parameter missing".to_owned()));
        }
        if is_binary && encoder.is_none() {
            return Err(Failure::unsupported(
                "the option binary outside of a replication connection",
            ));
        }
        Ok(PgOutput {
            publications,
            binary: encoder.filter(|_| is_binary),
            described: BTreeMap::new(),
        })
    }

    /// Describes the table of a route, unless the client knows it. Returns its OID.
    fn describe(&mut self, route: &Route, out: &mut Writer) -> Result<u32> {
        let (oid, source) = (table_oid(route.named()) as u32, route.table().id);
        let known = self.described.get_mut(&oid);
        if known
            .as_ref()
            .is_some_and(|own| own.sources.contains(&source))
        {
            return Ok(oid);
        }
        let (relation, collection) = (relation(route, oid), route.named().id);
        if let Some(known) =
            known.filter(|own| own.collection == collection && own.relation == relation)
        {
            known.sources.insert(source);
            return Ok(oid);
        }
        let columns = relation.columns.iter().map(|own| &own.name);
        let is_ascii = columns
            .chain([&relation.schema, &relation.name])
            .all(|name| name.is_ascii());
        if !out.values.encoding.is_unconverted() && !is_ascii {
            let what = "replicating a name that is not ASCII in another encoding than UTF8";
            return Err(Failure::unsupported(what));
        }
        for message in types(route).chain([Message::Relation(relation.clone())]) {
            out.put(out.lsn(), encoded(&message)).is_description = true;
        }
        let described = Described {
            relation,
            collection,
            sources: BTreeSet::from([source]),
        };
        self.described.insert(oid, described);
        Ok(oid)
    }

    /// Encodes a row. Only the columns in `only` get their values, if that is given.
    fn row(&self, route: &Route, row: &[u8], only: Option<&[usize]>, out: &Writer) -> Result<Row> {
        let (table, view, encoding) = (route.table(), RowView::new(row)?, out.values.encoding);
        let field = |at: &usize| {
            if only.is_some_and(|only| !only.contains(at)) {
                return Ok(Field::Null);
            }
            let value = value(table, &view, *at)?;
            Ok(match self.binary {
                _ if value.is_null() => Field::Null,
                Some(encode) => {
                    Field::Binary(encode(&value, table.columns[*at].declared(), encoding)?.into())
                }
                None if encoding.is_unconverted() => Field::Text(out.values.text(value)?.into()),
                None => Field::Text(Bytes::copy_from_slice(
                    &encoding.encode(&out.values.text(value)?)?,
                )),
            })
        };
        let mut memory = out.row_memory();
        let counted = |field: Result<Field>| {
            if let Ok(Field::Text(bytes) | Field::Binary(bytes)) = &field {
                memory.add(bytes.len())?;
            }
            field
        };
        route
            .layout()
            .columns
            .iter()
            .map(field)
            .map(counted)
            .collect()
    }

    fn old_row(&self, route: &Route, row: &[u8], out: &Writer) -> Result<OldRow> {
        match route.layout().identity.as_deref() {
            Some(key) => self.row(route, row, Some(key), out).map(OldRow::Key),
            None => self.row(route, row, None, out).map(OldRow::Full),
        }
    }
}

fn encoded(message: &Message) -> Vec<u8> {
    let mut data = Vec::new();
    message.encode(&mut data);
    data
}

fn relation(route: &Route, oid: u32) -> Relation {
    let (named, layout) = (route.named(), route.layout());
    let column = |at: &usize| {
        let column = &route.table().columns[*at];
        RelationColumn {
            is_key: layout.identity.as_ref().is_none_or(|key| key.contains(at)),
            name: column.name.clone(),
            type_oid: column.declared().oid(),
            type_modifier: column.declared().type_modifier(),
        }
    };
    Relation {
        oid,
        schema: named.name.schema().to_owned(),
        name: (*named.name).to_owned(),
        identity: match (&layout.identity, &named.properties.replica_identity) {
            (None, _) => b'f',
            (Some(_), ReplicaIdentity::Index(_)) => b'i',
            (Some(_), _) => b'd',
        },
        columns: layout.columns.iter().map(column).collect(),
    }
}

/// Returns the messages that name the types which are not built in. A domain gets the name of its base type.
fn types(route: &Route) -> impl Iterator<Item = Message> {
    let version = &route.source.version;
    let message = move |at: &usize| {
        let column = &version.table.columns[*at];
        let (oid, base) = (column.declared().oid(), column.data_type);
        let object = nodedb_types::datatype::Declared::from(base).object();
        let schema = match version.types.iter().find(|own| Some(own.id) == object) {
            Some(own) => own.name.schema(),
            None if base.oid() < FIRST_DESCRIBED_OID => "",
            None => PUBLIC,
        };
        (oid >= FIRST_DESCRIBED_OID).then(|| Message::Type {
            oid,
            schema: schema.to_owned(),
            name: base.catalog_name().into_owned(),
        })
    };
    route.layout().columns.iter().filter_map(message)
}

impl Plugin for PgOutput {
    fn select(
        &self,
        all: &Definitions,
        present: &Snapshot,
        lineage: &[Arc<Version>],
    ) -> Option<Selection> {
        let placed = Vec::from_iter(lineage.iter().map(|own| (own.table.first_id(), own.schema)));
        let mut routes = Vec::new();
        for name in &self.publications {
            match all.publications.values().find(|own| *own.name == **name) {
                Some(own) if own.is_via_root || !lineage[0].table.is_partitioned() => {
                    routes.extend(
                        own.route(&placed)
                            .map(|(at, member)| (at, member, own.actions)),
                    );
                }
                None if present.publication(name).is_none() => return Some(undefined(name)),
                // It may be created later.
                _ => {}
            }
        }
        // As in PostgreSQL, only the publications that name the highest table count.
        let at = routes.iter().map(|own| own.0).max()?;
        routes.retain(|own| own.0 == at);
        let table = &lineage[at].table;
        let mut lists = routes.iter().map(|own| sent_columns(table, own.1));
        let first = lists.next()?;
        let columns = if lists.all(|other| other == first) {
            Ok(first)
        } else {
            let what = format!(
                "reading table \"{}\" with different column lists",
                table.name
            );
            Err(Failure::unsupported(what))
        };
        let rules = routes.into_iter().map(|(_, member, actions)| Rule {
            earlier: None,
            actions,
            filter: member.and_then(|own| own.filter.clone()),
        });
        Some(Selection {
            at,
            columns,
            rules: rules.collect(),
        })
    }

    /// A subscriber must truncate the tables of a foreign key together.
    fn truncated_together(&self) -> usize {
        usize::MAX
    }

    fn forget_routes(&mut self) {
        self.described
            .values_mut()
            .for_each(|own| own.sources.clear());
    }

    fn begin(&mut self, out: &mut Writer) -> Result<()> {
        let message = Message::Begin {
            commit: PgLsn::of_commit(out.commit_ts),
            committed_us: out.committed_us - EPOCH_US,
            xid: out.xid(),
        };
        out.put(out.lsn(), encoded(&message));
        Ok(())
    }

    fn truncate(&mut self, tables: &[&Route], how: Truncation, out: &mut Writer) -> Result<()> {
        let relations = tables.iter().map(|route| self.describe(route, out));
        let message = Message::Truncate {
            relations: relations.collect::<Result<_>>()?,
            cascades: how.cascades,
            restarts_identity: how.restarts_identity,
        };
        out.put(out.lsn(), encoded(&message));
        Ok(())
    }

    fn change(&mut self, route: &Route, change: &Change, out: &mut Writer) -> Result<()> {
        let relation = self.describe(route, out)?;
        let message = match change {
            Change::Insert(new) => Message::Insert {
                relation,
                new: self.row(route, new, None, out)?,
            },
            Change::Delete(old) => Message::Delete {
                relation,
                old: self.old_row(route, old, out)?,
            },
            Change::Update { old, new } => {
                let key = route.layout().identity.as_ref();
                let has_old = key.map_or(Ok(true), |key| differ(old, new, key))?;
                Message::Update {
                    relation,
                    old: has_old.then(|| self.old_row(route, old, out)).transpose()?,
                    new: self.row(route, new, None, out)?,
                }
            }
        };
        out.put(out.lsn(), encoded(&message));
        Ok(())
    }

    fn commit(&mut self, out: &mut Writer) -> Result<()> {
        let end = PgLsn::after(out.commit_ts);
        let message = Message::Commit {
            commit: PgLsn::of_commit(out.commit_ts),
            end,
            committed_us: out.committed_us - EPOCH_US,
        };
        out.put(end, encoded(&message));
        Ok(())
    }
}

/// The selection for a publication that does not exist. Any change fails, so the slot passes none that it may have meant.
fn undefined(name: &str) -> Selection {
    let message = format!("publication \"{name}\" does not exist");
    let all = Rule {
        earlier: None,
        actions: Actions::ALL,
        filter: None,
    };
    Selection {
        at: 0,
        columns: Err(Failure::new(SqlState::UndefinedObject, message)),
        rules: vec![all],
    }
}
