//! The messages of the output plugin `pgoutput`, in version 1 of its protocol: whole commits, in commit order.
//!
//! | first byte | then |
//! |---|---|
//! | `B` | the commit's position (8), its time (8), the transaction id (4) |
//! | `C` | flags (1), the commit's position (8), its end (8), its time (8) |
//! | `O` | a position on the origin (8), its name |
//! | `R` | OID (4), schema, name, replica identity (1), a count (2) of: flags (1), name, type (4), type modifier (4) |
//! | `Y` | OID (4), schema, name |
//! | `I` | OID (4), `N`, a row |
//! | `U` | OID (4), perhaps `K` or `O` and the old row, `N`, the new row |
//! | `D` | OID (4), `K` or `O`, the old row |
//! | `T` | a count (4), flags (1), so many OIDs (4) |
//! | `M` | flags (1), a position (8), a prefix, a length (4), the content |
//!
//! A name ends with a NUL. A row is a count (2) of fields: `n`, `u`, or `t` or `b` with a length (4) and the bytes.

use bytes::{BufMut, Bytes};

use super::{PgLsn, Reader, malformed};
use crate::Result;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    Begin {
        /// The position of the commit, which its [`Message::Commit`] repeats.
        commit: PgLsn,
        committed_us: i64,
        xid: u32,
    },
    Commit {
        commit: PgLsn,
        /// The position after the commit. A subscriber confirms it, and starts from it.
        end: PgLsn,
        committed_us: i64,
    },
    Origin {
        commit: PgLsn,
        name: String,
    },
    Relation(Relation),
    /// The name of a type that is not built in. It precedes the [`Relation`] that uses the type.
    Type {
        oid: u32,
        schema: String,
        name: String,
    },
    Insert {
        relation: u32,
        new: Row,
    },
    Update {
        relation: u32,
        /// `None` if the table has a key and the key has not changed.
        old: Option<OldRow>,
        new: Row,
    },
    Delete {
        relation: u32,
        old: OldRow,
    },
    Truncate {
        relations: Vec<u32>,
        cascades: bool,
        restarts_identity: bool,
    },
    /// What `pg_logical_emit_message` has written.
    Logical {
        is_transactional: bool,
        lsn: PgLsn,
        prefix: String,
        content: Bytes,
    },
}

/// Describes a table. It precedes the table's first change on a connection, and the first after a schema change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Relation {
    pub oid: u32,
    /// Empty for `pg_catalog`.
    pub schema: String,
    pub name: String,
    /// As `pg_class.relreplident`: `d`, `n`, `f` or `i`.
    pub identity: u8,
    pub columns: Vec<RelationColumn>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RelationColumn {
    /// Whether the column is part of the replica identity. With `REPLICA IDENTITY FULL` all are.
    pub is_key: bool,
    pub name: String,
    pub type_oid: u32,
    pub type_modifier: i32,
}

/// One field for each column of the [`Relation`].
pub type Row = Vec<Field>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Field {
    Null,
    /// A large (TOAST) value that an update has not changed, and that is not sent.
    Unchanged,
    Text(Bytes),
    Binary(Bytes),
}

/// What identifies the row that was updated or deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OldRow {
    /// The fields outside the replica identity are null.
    Key(Row),
    /// `REPLICA IDENTITY FULL`.
    Full(Row),
}

impl OldRow {
    pub fn into_row(self) -> Row {
        let (OldRow::Key(row) | OldRow::Full(row)) = self;
        row
    }

    fn encode(&self, out: &mut impl BufMut) {
        match self {
            OldRow::Key(row) => put_row(out, b'K', row),
            OldRow::Full(row) => put_row(out, b'O', row),
        }
    }

    fn decode(kind: u8, reader: &mut Reader) -> Result<OldRow> {
        match kind {
            b'K' => row(reader).map(OldRow::Key),
            b'O' => row(reader).map(OldRow::Full),
            _ => Err(malformed("an old row was expected")),
        }
    }
}

fn put_string(out: &mut impl BufMut, text: &str) {
    out.put_slice(text.as_bytes());
    out.put_u8(0);
}

fn put_counted(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

fn put_row(out: &mut impl BufMut, kind: u8, row: &[Field]) {
    out.put_u8(kind);
    out.put_u16(row.len() as u16);
    for field in row {
        match field {
            Field::Null => out.put_u8(b'n'),
            Field::Unchanged => out.put_u8(b'u'),
            Field::Text(bytes) => {
                out.put_u8(b't');
                put_counted(out, bytes);
            }
            Field::Binary(bytes) => {
                out.put_u8(b'b');
                put_counted(out, bytes);
            }
        }
    }
}

fn row(reader: &mut Reader) -> Result<Row> {
    let count = usize::from(reader.u16()?);
    let mut fields = Vec::with_capacity(count.min(reader.0.len()));
    for _ in 0..count {
        fields.push(match reader.u8()? {
            b'n' => Field::Null,
            b'u' => Field::Unchanged,
            b't' => Field::Text(reader.counted()?),
            b'b' => Field::Binary(reader.counted()?),
            kind => return Err(malformed(format_args!("unknown kind of field {kind}"))),
        });
    }
    Ok(fields)
}

fn new_row(kind: u8, reader: &mut Reader) -> Result<Row> {
    match kind {
        b'N' => row(reader),
        _ => Err(malformed("a new row was expected")),
    }
}

impl Relation {
    fn encode(&self, out: &mut impl BufMut) {
        out.put_u32(self.oid);
        put_string(out, &self.schema);
        put_string(out, &self.name);
        out.put_u8(self.identity);
        out.put_u16(self.columns.len() as u16);
        for column in &self.columns {
            out.put_u8(u8::from(column.is_key));
            put_string(out, &column.name);
            out.put_u32(column.type_oid);
            out.put_i32(column.type_modifier);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Relation> {
        let mut relation = Relation {
            oid: reader.u32()?,
            schema: reader.string()?,
            name: reader.string()?,
            identity: reader.u8()?,
            columns: Vec::new(),
        };
        for _ in 0..reader.u16()? {
            relation.columns.push(RelationColumn {
                is_key: reader.u8()? & 1 != 0,
                name: reader.string()?,
                type_oid: reader.u32()?,
                type_modifier: reader.i32()?,
            });
        }
        Ok(relation)
    }
}

impl Message {
    fn kind(&self) -> u8 {
        match self {
            Message::Begin { .. } => b'B',
            Message::Commit { .. } => b'C',
            Message::Origin { .. } => b'O',
            Message::Relation(_) => b'R',
            Message::Type { .. } => b'Y',
            Message::Insert { .. } => b'I',
            Message::Update { .. } => b'U',
            Message::Delete { .. } => b'D',
            Message::Truncate { .. } => b'T',
            Message::Logical { .. } => b'M',
        }
    }

    /// Appends the message, which is the payload of one [`super::stream::FromPublisher::Data`].
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.kind());
        match self {
            Message::Begin {
                commit,
                committed_us,
                xid,
            } => {
                out.put_u64(commit.0);
                out.put_i64(*committed_us);
                out.put_u32(*xid);
            }
            Message::Commit {
                commit,
                end,
                committed_us,
            } => {
                out.put_u8(0);
                out.put_u64(commit.0);
                out.put_u64(end.0);
                out.put_i64(*committed_us);
            }
            Message::Origin { commit, name } => {
                out.put_u64(commit.0);
                put_string(out, name);
            }
            Message::Relation(relation) => relation.encode(out),
            Message::Type { oid, schema, name } => {
                out.put_u32(*oid);
                put_string(out, schema);
                put_string(out, name);
            }
            Message::Insert { relation, new } => {
                out.put_u32(*relation);
                put_row(out, b'N', new);
            }
            Message::Update { relation, old, new } => {
                out.put_u32(*relation);
                if let Some(old) = old {
                    old.encode(out);
                }
                put_row(out, b'N', new);
            }
            Message::Delete { relation, old } => {
                out.put_u32(*relation);
                old.encode(out);
            }
            Message::Truncate {
                relations,
                cascades,
                restarts_identity,
            } => {
                out.put_u32(relations.len() as u32);
                out.put_u8(u8::from(*cascades) | u8::from(*restarts_identity) << 1);
                relations.iter().for_each(|oid| out.put_u32(*oid));
            }
            Message::Logical {
                is_transactional,
                lsn,
                prefix,
                content,
            } => {
                out.put_u8(u8::from(*is_transactional));
                out.put_u64(lsn.0);
                put_string(out, prefix);
                put_counted(out, content);
            }
        }
    }

    /// The fields of rows share the memory of `bytes`.
    pub fn decode(bytes: Bytes) -> Result<Message> {
        let mut reader = Reader(bytes);
        let message = Message::read(&mut reader)?;
        reader.end().map(|()| message)
    }

    fn read(reader: &mut Reader) -> Result<Message> {
        Ok(match reader.u8()? {
            b'B' => Message::Begin {
                commit: reader.lsn()?,
                committed_us: reader.i64()?,
                xid: reader.u32()?,
            },
            b'C' => Message::Commit {
                commit: reader.u8().and_then(|_flags| reader.lsn())?,
                end: reader.lsn()?,
                committed_us: reader.i64()?,
            },
            b'O' => Message::Origin {
                commit: reader.lsn()?,
                name: reader.string()?,
            },
            b'R' => Message::Relation(Relation::decode(reader)?),
            b'Y' => Message::Type {
                oid: reader.u32()?,
                schema: reader.string()?,
                name: reader.string()?,
            },
            b'I' => Message::Insert {
                relation: reader.u32()?,
                new: new_row(reader.u8()?, reader)?,
            },
            b'U' => {
                let relation = reader.u32()?;
                let (old, kind) = match reader.u8()? {
                    b'N' => (None, b'N'),
                    kind => (Some(OldRow::decode(kind, reader)?), reader.u8()?),
                };
                let new = new_row(kind, reader)?;
                Message::Update { relation, old, new }
            }
            b'D' => Message::Delete {
                relation: reader.u32()?,
                old: OldRow::decode(reader.u8()?, reader)?,
            },
            b'T' => {
                let (count, flags) = (reader.u32()?, reader.u8()?);
                Message::Truncate {
                    relations: (0..count).map(|_| reader.u32()).collect::<Result<_>>()?,
                    cascades: flags & 1 != 0,
                    restarts_identity: flags & 2 != 0,
                }
            }
            b'M' => Message::Logical {
                is_transactional: reader.u8()? & 1 != 0,
                lsn: reader.lsn()?,
                prefix: reader.string()?,
                content: reader.counted()?,
            },
            kind => return Err(malformed(format_args!("unknown kind {kind}"))),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn samples() -> Vec<Message> {
        let (lsn, name) = (PgLsn(9), "näme".to_owned());
        let row = vec![
            Field::Null,
            Field::Unchanged,
            Field::Text(Bytes::new()),
            Field::Binary(Bytes::from_static(&[0, 1])),
        ];
        let update = |old| Message::Update {
            relation: 1,
            old,
            new: row.clone(),
        };
        vec![
            Message::Begin {
                commit: lsn,
                committed_us: -1,
                xid: 3,
            },
            Message::Commit {
                commit: lsn,
                end: PgLsn(10),
                committed_us: 5,
            },
            Message::Relation(Relation {
                oid: 1,
                schema: String::new(),
                name: name.clone(),
                identity: b'f',
                columns: vec![RelationColumn {
                    is_key: true,
                    name: name.clone(),
                    type_oid: 23,
                    type_modifier: -1,
                }],
            }),
            update(None),
            update(Some(OldRow::Full(row.clone()))),
            Message::Delete {
                relation: 1,
                old: OldRow::Key(row.clone()),
            },
            Message::Truncate {
                relations: vec![1, 2],
                cascades: false,
                restarts_identity: true,
            },
            Message::Logical {
                is_transactional: true,
                lsn,
                prefix: name.clone(),
                content: Bytes::from_static(b"x"),
            },
            Message::Origin { commit: lsn, name },
        ]
    }

    #[test]
    fn a_message_is_read_back_and_a_part_of_it_is_refused() {
        for message in samples() {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            let bytes = Bytes::from(bytes);
            for length in 0..bytes.len() {
                assert!(Message::decode(bytes.slice(..length)).is_err());
            }
            assert_eq!(Message::decode(bytes), Ok(message));
        }
    }

    #[test]
    fn an_insert_has_the_bytes_of_postgresql() {
        let bytes = Bytes::from_static(b"I\0\0\x40\0N\0\x02t\0\0\0\x017n");
        let new = vec![Field::Text(Bytes::from_static(b"7")), Field::Null];
        let relation = 16384;
        assert_eq!(
            Message::decode(bytes),
            Ok(Message::Insert { relation, new })
        );
    }

    proptest! {
        #[test]
        fn damaged_messages_do_not_panic(sample in 0..9_usize, at: usize, byte: u8) {
            let mut bytes = Vec::new();
            samples()[sample].encode(&mut bytes);
            let at = at % bytes.len();
            bytes[at] = byte;
            drop(Message::decode(bytes.into()));
        }
    }
}
