//! The plugin `wal2json`, which sends the changes of all tables as JSON. It needs no publication.
//!
//! Format 1 has one document for each commit, and format 2 has one for each row. The members have the names and the order
//! of the extension's version 2.5.

mod options;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_expr::catalog::lookup::CatalogLookup;
use nodedb_expr::oid::table_oid;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::replication_history::{Truncation, Version};
use nodedb_types::replication::PgLsn;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState, Value};
use serde_json::json;

use self::options::{Flag, Settings};
use super::plugin::{Options, Plugin, Writer, value};
use super::route::{Change, Route, Rule, Selection};
use super::timeline::Definitions;

/// The OIDs of the types whose values are JSON numbers.
const NUMBERS: [u32; 7] = [20, 21, 23, 26, 700, 701, 1700];
const BOOL: u32 = 16;
const BYTEA: u32 = 17;
/// The size of the largest document for a commit. PostgreSQL has the same limit.
const DOCUMENT_BYTES_MAX: usize = 1 << 30;

/// A member of an object, with the flag that asks for it, its name and what computes its value.
type Optional<'a> = (Option<Flag>, &'static str, &'a dyn Fn() -> String);
/// The members of a JSON object, each with its value as JSON.
type Members = Vec<(&'static str, String)>;

pub struct Wal2Json {
    settings: Settings,
    /// The columns of the present routes' sources, by position.
    columns: BTreeMap<CollectionId, Rc<BTreeMap<usize, Column>>>,
    /// In format 1: the part of the commit's document that is not sent, and its memory.
    document: (String, Charge),
    has_change: bool,
    account: Arc<MemoryAccount>,
}

/// What is sent about a column. The strings are JSON.
struct Column {
    position: usize,
    name: String,
    type_name: String,
    type_oid: u32,
    is_optional: bool,
    default: String,
}

/// The JSON of some values of a row, each with its column.
type Cells<'c> = Vec<(&'c Column, String)>;

fn string(text: &str) -> String {
    json!(text).to_string()
}

fn object(members: &Members) -> String {
    let members = members
        .iter()
        .map(|(name, value)| format!("\"{name}\":{value}"));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

impl Wal2Json {
    /// `account` is charged for the documents of whole commits.
    pub fn new(options: &Options, account: Arc<MemoryAccount>) -> Result<Wal2Json> {
        Ok(Wal2Json {
            settings: Settings::new(options)?,
            columns: BTreeMap::new(),
            document: (String::new(), Charge::new(account.clone())),
            has_change: false,
            account,
        })
    }

    /// Keeps the members whose flags are set. `None` stands for a member that is always sent.
    fn chosen<const N: usize>(&self, all: [Optional<'_>; N]) -> Members {
        let chosen = all
            .into_iter()
            .filter(|own| own.0.is_none_or(|flag| self.settings.has(flag)));
        chosen.map(|(_, name, value)| (name, value())).collect()
    }

    fn column(&self, table: &Collection, at: usize, lookup: &dyn CatalogLookup) -> Column {
        let (column, settings) = (&table.columns[at], &self.settings);
        let declared = if settings.has(Flag::DomainBase) {
            column.declared().described()
        } else {
            column.declared()
        };
        let oid = i64::from(declared.oid());
        let type_name = match lookup.row("pg_type", oid) {
            // It was dropped since.
            None => column.data_type.name(),
            Some(row) if !settings.is_by_row && !settings.has(Flag::TypeModifiers) => {
                row.text("typname")
            }
            Some(row) if row.text("typname").trim_start_matches('_') == "bpchar" => {
                column.data_type.name()
            }
            Some(_) => lookup.format_type(oid, declared.type_modifier()),
        };
        let unquoted = type_name
            .strip_prefix('"')
            .and_then(|own| own.strip_suffix('"'));
        let default = settings.has(Flag::Defaults).then(|| {
            let mut all = lookup
                .rows("pg_attrdef", "adrelid", &table_oid(table).into())
                .into_iter();
            let own = all.find(|own| own.number("adnum") == at as i64 + 1)?;
            lookup.expression(&own.text("adbin"), false)
        });
        Column {
            position: at + 1,
            name: string(&column.name),
            type_name: string(
                unquoted
                    .filter(|own| !own.contains('"'))
                    .unwrap_or(&type_name),
            ),
            type_oid: declared.oid(),
            is_optional: !column.not_null,
            default: json!(default.flatten()).to_string(),
        }
    }

    fn columns_of(&mut self, route: &Route, out: &Writer) -> Rc<BTreeMap<usize, Column>> {
        let table = route.table();
        if let Some(known) = self.columns.get(&table.id) {
            return known.clone();
        }
        let all = route.layout().columns.iter();
        let all = all.map(|at| (*at, self.column(table, *at, &*out.values.lookup)));
        let all = Rc::new(BTreeMap::from_iter(all));
        self.columns.insert(table.id, all.clone());
        all
    }

    fn json(&self, column: &Column, value: Value, out: &Writer) -> Result<String> {
        Ok(match (column.type_oid, value) {
            (_, Value::Null) => "null".to_owned(),
            (BOOL, Value::Bool(value)) => value.to_string(),
            (BYTEA, value) => {
                let mut text = String::new();
                nodedb_types::text::format(&value, &mut text);
                string(text.trim_start_matches("\\x"))
            }
            (oid, value)
                if NUMBERS.contains(&oid) && !self.settings.has(Flag::NumbersAsStrings) =>
            {
                let text = out.values.text(value)?;
                let is_finite = !matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity");
                if is_finite { text } else { "null".to_owned() }
            }
            (_, value) => string(&out.values.text(value)?),
        })
    }

    /// Converts the values of a row. `only` selects some columns.
    fn cells<'c>(
        &self,
        table: &Collection,
        columns: &'c BTreeMap<usize, Column>,
        row: &[u8],
        only: Option<&[usize]>,
        out: &Writer,
    ) -> Result<Cells<'c>> {
        let (view, mut cells) = (RowView::new(row)?, Vec::new());
        let mut memory = out.row_memory();
        for (at, column) in columns {
            if only.is_none_or(|only| only.contains(at)) {
                let json = self.json(column, value(table, &view, *at)?, out)?;
                memory.add(json.len())?;
                cells.push((column, json));
            }
        }
        Ok(cells)
    }

    fn timestamp(out: &Writer) -> String {
        let mut text = String::new();
        nodedb_types::text::format_in(
            &Value::TimestampTz(out.committed_us),
            &out.values.style,
            &mut text,
        );
        string(&text)
    }

    /// Returns the members with which a message of format 2 begins.
    fn head(&self, action: &str, lsn: PgLsn, table: Option<&Collection>, out: &Writer) -> Members {
        let mut members = self.chosen([
            (None, "action", &|| string(action)),
            (Some(Flag::Xids), "xid", &|| out.xid().to_string()),
            (Some(Flag::Timestamp), "timestamp", &|| {
                Wal2Json::timestamp(out)
            }),
            (Some(Flag::Origin), "origin", &|| "0".to_owned()),
            (Some(Flag::Lsn), "lsn", &|| string(&lsn.to_string())),
        ]);
        members.extend(match table {
            Some(table) => self.names(table),
            None => self.chosen([(Some(Flag::Lsn), "nextlsn", &|| end(out))]),
        });
        members
    }

    fn names(&self, table: &Collection) -> Members {
        self.chosen([
            (Some(Flag::Schemas), "schema", &|| {
                string(table.name.schema())
            }),
            (None, "table", &|| string(&table.name)),
        ])
    }

    /// Returns an array of format 2. With `has_details` it has all that is sent about a column of the new row.
    fn objects(&self, cells: &Cells<'_>, has_details: bool) -> String {
        let one = |(column, value): &(&Column, String)| {
            let mut members = self.chosen([
                (None, "name", &|| column.name.clone()),
                (Some(Flag::Types), "type", &|| column.type_name.clone()),
                (Some(Flag::TypeOids), "typeoid", &|| {
                    column.type_oid.to_string()
                }),
            ]);
            members.extend((!value.is_empty()).then(|| ("value", value.clone())));
            if has_details {
                members.extend(self.chosen([
                    (Some(Flag::NotNull), "optional", &|| {
                        column.is_optional.to_string()
                    }),
                    (Some(Flag::Positions), "position", &|| {
                        column.position.to_string()
                    }),
                    (Some(Flag::Defaults), "default", &|| column.default.clone()),
                ]));
            }
            object(&members)
        };
        format!("[{}]", Vec::from_iter(cells.iter().map(one)).join(","))
    }

    /// Returns an array of format 1.
    fn list(&self, cells: &Cells<'_>, item: impl Fn(&Column, &String) -> String) -> String {
        let separator = if self.settings.has(Flag::Pretty) {
            ", "
        } else {
            ","
        };
        let items = Vec::from_iter(cells.iter().map(|(column, value)| item(column, value)));
        format!("[{}]", items.join(separator))
    }

    /// Returns what format 1 has before a line with this indentation.
    fn line(&self, depth: usize) -> String {
        if self.settings.has(Flag::Pretty) {
            format!("\n{}", "\t".repeat(depth))
        } else {
            String::new()
        }
    }

    /// Returns an object of format 1 without its closing brace. Its braces have the indentation `depth`.
    fn opened(&self, members: &Members, depth: usize) -> String {
        let space = if self.settings.has(Flag::Pretty) {
            " "
        } else {
            ""
        };
        let line = self.line(depth + 1);
        let members = members
            .iter()
            .map(|(name, value)| format!("{line}\"{name}\":{space}{value}"));
        format!("{{{}", Vec::from_iter(members).join(","))
    }

    fn closed(&self, members: &Members, depth: usize) -> String {
        format!("{}{}}}", self.opened(members, depth), self.line(depth))
    }

    /// Returns the members of a change in format 1 that follow its names.
    fn lists(&self, new: Option<Cells<'_>>, old: Option<Cells<'_>>, key: &Cells<'_>) -> Members {
        let mut members = Members::new();
        if let Some(new) = &new {
            members = self.chosen([
                (None, "columnnames", &|| {
                    self.list(new, |own, _| own.name.clone())
                }),
                (Some(Flag::Types), "columntypes", &|| {
                    self.list(new, |own, _| own.type_name.clone())
                }),
                (Some(Flag::TypeOids), "columntypeoids", &|| {
                    self.list(new, |own, _| own.type_oid.to_string())
                }),
                (Some(Flag::Positions), "columnpositions", &|| {
                    self.list(new, |own, _| own.position.to_string())
                }),
                (Some(Flag::NotNull), "columnoptionals", &|| {
                    self.list(new, |own, _| own.is_optional.to_string())
                }),
                (Some(Flag::Defaults), "columndefaults", &|| {
                    self.list(new, |own, _| own.default.clone())
                }),
                (None, "columnvalues", &|| {
                    self.list(new, |_, value| value.clone())
                }),
            ]);
        }
        if !key.is_empty() {
            let types = self
                .settings
                .has(Flag::Types)
                .then(|| self.list(key, |own, _| own.type_name.clone()));
            let key = vec![
                ("pknames", self.list(key, |own, _| own.name.clone())),
                ("pktypes", types.unwrap_or_else(|| "[]".to_owned())),
            ];
            members.push(("pk", self.closed(&key, 3)));
        }
        if let Some(mut old) = old {
            old.retain(|(_, value)| value != "null");
            let old = self.chosen([
                (None, "keynames", &|| {
                    self.list(&old, |own, _| own.name.clone())
                }),
                (Some(Flag::Types), "keytypes", &|| {
                    self.list(&old, |own, _| own.type_name.clone())
                }),
                (Some(Flag::TypeOids), "keytypeoids", &|| {
                    self.list(&old, |own, _| own.type_oid.to_string())
                }),
                (None, "keyvalues", &|| {
                    self.list(&old, |_, value| value.clone())
                }),
            ]);
            members.push(("oldkeys", self.closed(&old, 3)));
        }
        members
    }

    /// Adds to the document of format 1. With `write-in-chunks` each part is a message.
    fn append(&mut self, lsn: PgLsn, part: String, out: &mut Writer) -> Result<()> {
        if self.settings.has(Flag::Chunks) {
            out.put(lsn, part.trim_start_matches('\n').to_owned());
            return Ok(());
        }
        let (text, memory) = &mut self.document;
        let charged = if text.len() + part.len() > DOCUMENT_BYTES_MAX {
            let message = "the JSON document of a transaction is too large";
            Err(Failure::new(SqlState::ProgramLimitExceeded, message))
        } else {
            memory.add(part.len())
        };
        charged
            .map_err(|own| own.with_hint("Use the option write-in-chunks, or format-version 2."))?;
        text.push_str(&part);
        Ok(())
    }

    /// Writes the message of format 2 for the beginning or the end of a commit.
    fn boundary(&self, action: &str, lsn: PgLsn, out: &mut Writer) {
        if self.settings.has(Flag::Transaction) {
            let members = self.head(action, PgLsn::of_commit(out.commit_ts), None, out);
            out.put(lsn, object(&members));
        }
    }
}

/// The end of the commit, as JSON.
fn end(out: &Writer) -> String {
    string(&PgLsn::after(out.commit_ts).to_string())
}

impl Plugin for Wal2Json {
    fn select(&self, _: &Definitions, _: &Snapshot, lineage: &[Arc<Version>]) -> Option<Selection> {
        let table = &lineage[0].table;
        let rule = Rule {
            earlier: None,
            actions: self.settings.actions,
            filter: None,
        };
        (self.settings.selects(&table.name) && !table.is_partitioned()).then(|| Selection {
            at: 0,
            columns: Ok(table.shown().map(|(at, _)| at).collect()),
            rules: vec![rule],
        })
    }

    fn truncated_together(&self) -> usize {
        1
    }

    fn forget_routes(&mut self) {
        self.columns.clear();
    }

    fn begin(&mut self, out: &mut Writer) -> Result<()> {
        if self.settings.is_by_row {
            self.boundary("B", out.lsn(), out);
            return Ok(());
        }
        let members = self.chosen([
            (Some(Flag::Xids), "xid", &|| out.xid().to_string()),
            (Some(Flag::Lsn), "nextlsn", &|| end(out)),
            (Some(Flag::Timestamp), "timestamp", &|| {
                Wal2Json::timestamp(out)
            }),
            (Some(Flag::Origin), "origin", &|| "0".to_owned()),
            (None, "change", &|| "[".to_owned()),
        ]);
        self.has_change = false;
        self.append(out.lsn(), self.opened(&members, 0), out)
    }

    fn truncate(&mut self, tables: &[&Route], _: Truncation, out: &mut Writer) -> Result<()> {
        for route in tables {
            let members = self.head("T", out.lsn(), Some(route.table()), out);
            out.put(out.lsn(), object(&members));
        }
        Ok(())
    }

    fn change(&mut self, route: &Route, change: &Change, out: &mut Writer) -> Result<()> {
        let (table, columns) = (route.table(), self.columns_of(route, out));
        let (action, kind, old, new) = match change {
            Change::Insert(new) => ("I", "insert", None, Some(new)),
            Change::Delete(old) => ("D", "delete", Some(old), None),
            Change::Update { old, new } => ("U", "update", Some(old), Some(new)),
        };
        let identity = route.layout().identity.as_deref();
        let new = new
            .map(|row| self.cells(table, &columns, row, None, out))
            .transpose()?;
        let old = old
            .map(|row| self.cells(table, &columns, row, identity, out))
            .transpose()?;
        let has_key = self.settings.has(Flag::PrimaryKey);
        let key = columns
            .iter()
            .filter(|(at, _)| has_key && table.has_primary_key() && table.is_key(**at));
        let key = Cells::from_iter(key.map(|(_, column)| (column, String::new())));
        if self.settings.is_by_row {
            let mut members = self.head(action, out.lsn(), Some(table), out);
            members.extend(new.map(|own| ("columns", self.objects(&own, true))));
            members.extend(old.map(|own| ("identity", self.objects(&own, false))));
            members.extend(has_key.then(|| ("pk", self.objects(&key, false))));
            out.put(out.lsn(), object(&members));
            return Ok(());
        }
        let members = [
            vec![("kind", string(kind))],
            self.names(table),
            self.lists(new, old, &key),
        ];
        let comma = if std::mem::replace(&mut self.has_change, true) {
            ","
        } else {
            ""
        };
        let part = format!(
            "{}{comma}{}",
            self.line(2),
            self.closed(&members.concat(), 2)
        );
        self.append(out.lsn(), part, out)
    }

    fn commit(&mut self, out: &mut Writer) -> Result<()> {
        let end = PgLsn::after(out.commit_ts);
        if self.settings.is_by_row {
            self.boundary("C", end, out);
            return Ok(());
        }
        self.append(end, format!("{}]{}}}", self.line(1), self.line(0)), out)?;
        let empty = (String::new(), Charge::new(self.account.clone()));
        let (document, _) = std::mem::replace(&mut self.document, empty);
        if !document.is_empty() {
            out.put(end, document);
        }
        Ok(())
    }
}
