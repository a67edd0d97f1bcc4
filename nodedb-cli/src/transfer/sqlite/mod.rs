//! A SQLite file as the source of an import.
//!
//! It is opened read-only and read in one transaction. Each table is read twice: first for the types of its columns
//! ([`values`]), then for its rows. Pragmas give columns and keys. Checks, indexes and views exist only as the text
//! that created them ([`tokens`]).

mod tokens;
mod values;

use std::io::Read;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags, Params, Row};

use super::{Column, Plan, Sink, Source, Step, Table, VIEW_SECONDS};
use crate::dump::literal;
use tokens::{Names, Token, difference, enclosed, items, tokens};
use values::{Kind, candidates};

const MAGIC: &[u8; 16] = b"SQLite format 3\0";

/// Whether a file begins with SQLite's header. A pipe is not read.
pub(super) fn is_database(path: &Path) -> bool {
    let mut start = [0; MAGIC.len()];
    let read = |mut file: std::fs::File| file.read_exact(&mut start);
    path.is_file() && std::fs::File::open(path).and_then(read).is_ok() && start == *MAGIC
}

pub(super) struct Sqlite {
    connection: Connection,
    tables: Vec<SourceTable>,
    /// Their names in SQLite.
    views: Vec<String>,
}

struct SourceTable {
    /// In SQLite, without quotes.
    own_name: String,
    /// In the target.
    name: String,
    definition: Vec<Token>,
    columns: Vec<SourceColumn>,
    /// Of its columns.
    names: Names,
}

struct SourceColumn {
    own_name: String,
    name: String,
    declared: String,
    default: Option<String>,
    is_required: bool,
    is_generated: bool,
    /// Its place in the primary key, from 1 on, or 0.
    key_place: i64,
    /// The types that hold all of its values.
    kinds: Vec<Kind>,
    has_null: bool,
    has_value: bool,
    /// It has values of several storage classes, which all become texts or bytes.
    is_mixed: bool,
}

/// A name as SQLite reads it.
fn own(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl Sqlite {
    pub fn open(path: &Path) -> Result<Sqlite> {
        let opened = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY);
        let connection = opened.with_context(|| format!("cannot open {}", path.display()))?;
        connection.execute_batch("PRAGMA trusted_schema = off; BEGIN")?;
        Ok(Sqlite {
            connection,
            tables: Vec::new(),
            views: Vec::new(),
        })
    }

    fn all<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>> {
        let mut statement = self.connection.prepare(sql)?;
        let rows = statement.query_map(parameters, read)?;
        Ok(rows.collect::<rusqlite::Result<_>>()?)
    }

    /// Sends the rows of a query. `kind_of`: the type as which the value at a position is written.
    async fn send(
        &self,
        query: &str,
        kind_of: impl Fn(usize, ValueRef<'_>) -> Kind,
        into: &mut impl Sink,
    ) -> Result<()> {
        let mut statement = self.connection.prepare(query)?;
        let count = statement.column_count();
        let (mut rows, mut line) = (statement.query([])?, Vec::new());
        while let Some(row) = rows.next()? {
            line.clear();
            for at in 0..count {
                let value = row.get_ref(at)?;
                kind_of(at, value).write(value, &mut line)?;
                line.push(if at + 1 < count { b'\t' } else { b'\n' });
            }
            into.add(&line).await?;
        }
        Ok(())
    }

    /// Reads a table's columns, and all of its values for their types.
    fn inspect(&self, own_name: &str, name: String, definition: Vec<Token>) -> Result<SourceTable> {
        let mut names = Names::default();
        let sql = "SELECT name, type, dflt_value, \"notnull\", hidden, pk FROM pragma_table_xinfo(?) ORDER BY cid";
        let starts: Vec<Token> = items(enclosed(&definition))
            .iter()
            .filter_map(|item| item.first().cloned())
            .collect();
        let mut columns = self.all(sql, [own_name], |row| {
            let (own_name, declared): (String, String) = (row.get(0)?, row.get(1)?);
            Ok(SourceColumn {
                name: names.add(&own_name, &starts),
                kinds: candidates(&declared).0,
                own_name,
                declared,
                default: row.get(2)?,
                is_required: row.get(3)?,
                is_generated: row.get::<_, i64>(4)? >= 2,
                key_place: row.get(5)?,
                has_null: false,
                has_value: false,
                is_mixed: false,
            })
        })?;
        let mut statement = self.connection.prepare(&select(own_name, columns.iter()))?;
        let (mut rows, mut classes) = (statement.query([])?, vec![None; columns.len()]);
        while let Some(row) = rows.next()? {
            for (at, column) in columns.iter_mut().enumerate() {
                let value = row.get_ref(at)?;
                column.kinds.retain(|kind| kind.holds(value));
                column.has_null |= value == ValueRef::Null;
                column.has_value |= value != ValueRef::Null;
                let class = value.data_type();
                column.is_mixed |=
                    value != ValueRef::Null && *classes[at].get_or_insert(class) != class;
            }
        }
        for column in &mut columns {
            column.is_mixed &= matches!(column.kind(), Kind::Text | Kind::Bytea);
            if column.kind() == Kind::Boolean {
                names.add_boolean(&column.own_name);
            }
        }
        Ok(SourceTable {
            own_name: own_name.to_owned(),
            name,
            definition,
            columns,
            names,
        })
    }

    /// A column `INTEGER PRIMARY KEY` numbers new rows.
    fn identity(&self, table: &SourceTable) -> Result<Option<Step>> {
        let [key] = table.key()[..] else {
            return Ok(None);
        };
        let has_own_index = "SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'";
        if !self
            .all(has_own_index, [&table.own_name], |_| Ok(()))?
            .is_empty()
        {
            return Ok(None);
        }
        let greatest = format!(
            "SELECT coalesce(max({}), 0) FROM {}",
            own(&key.own_name),
            own(&table.own_name)
        );
        let mut used: Vec<i64> = self.all(&greatest, [], |row| row.get(0))?;
        if table
            .definition
            .iter()
            .any(|token| token.is("autoincrement"))
        {
            let sql = "SELECT seq FROM sqlite_sequence WHERE name = ?";
            used.extend(self.all(sql, [&table.own_name], |row| row.get::<_, i64>(0))?);
        }
        let next = used.into_iter().fold(0, i64::max).saturating_add(1);
        let (name, column) = (&table.name, &key.name);
        let sql = format!(
            "ALTER TABLE {name} ALTER {column} ADD GENERATED BY DEFAULT AS IDENTITY (START WITH {next})"
        );
        Ok(Some(Step::new(
            format!("the numbering of {name}.{column}"),
            sql,
        )))
    }

    fn unique_constraints(&self, table: &SourceTable) -> Result<Vec<Step>> {
        let sql = "SELECT l.name, i.name, upper(i.coll) = 'NOCASE' FROM pragma_index_list(?) l, pragma_index_xinfo(l.name) i \
            WHERE l.origin = 'u' AND i.key ORDER BY l.seq DESC, i.seqno";
        let parts: Vec<(String, String, bool)> =
            self.all(sql, [&table.own_name], |row| row.try_into())?;
        let step = |parts: &[(String, String, bool)]| {
            let element = |(_, column, ignores_case): &(String, String, bool)| {
                let name = table.listed([column].into_iter());
                if *ignores_case && table.is_text_with_case(column) {
                    format!("lower({name})")
                } else {
                    name
                }
            };
            let elements = parts.iter().map(element).collect::<Vec<_>>().join(", ");
            let mut step = table.constraint(&format!("UNIQUE ({elements})"));
            if elements != table.listed(parts.iter().map(|part| &part.1)) {
                step.sql = format!("CREATE UNIQUE INDEX ON {} ({elements})", table.name);
            }
            step
        };
        Ok(parts.chunk_by(|a, b| a.0 == b.0).map(step).collect())
    }

    fn foreign_keys(&self, table: &SourceTable) -> Result<Vec<Step>> {
        type Part = (i64, String, String, Option<String>, String, String);
        // SQLite numbers them from the last one.
        let sql = "SELECT id, \"table\", \"from\", \"to\", on_update, on_delete FROM pragma_foreign_key_list(?) \
            ORDER BY id DESC, seq";
        let parts: Vec<Part> = self.all(sql, [&table.own_name], |row| row.try_into())?;
        let clauses = table
            .definition
            .split(|token| token.is("references"))
            .skip(1);
        let step = |(parts, clause): (&[Part], &[Token])| {
            let (_, parent, _, to, on_update, on_delete) = &parts[0];
            let columns = table.listed(parts.iter().map(|part| &part.2));
            let referred = match self
                .tables
                .iter()
                .find(|known| known.own_name.eq_ignore_ascii_case(parent))
            {
                Some(known) if to.is_some() => {
                    format!(
                        "{} ({})",
                        known.name,
                        known.listed(parts.iter().filter_map(|part| part.3.as_ref()))
                    )
                }
                Some(known) => known.name.clone(),
                None => own(parent),
            };
            let mut step =
                table.constraint(&format!("FOREIGN KEY ({columns}) REFERENCES {referred}"));
            step.sql += &format!(" ON UPDATE {on_update} ON DELETE {on_delete}");
            if items(clause)[0].iter().any(|token| token.is("deferred")) {
                step.sql += " DEFERRABLE INITIALLY DEFERRED";
            }
            // SQLite checks foreign keys only on request.
            step.otherwise = Some((
                format!("{} NOT VALID", step.sql),
                "which holds only for new rows",
            ));
            step
        };
        Ok(parts
            .chunk_by(|a, b| a.0 == b.0)
            .zip(clauses)
            .map(step)
            .collect())
    }

    fn index(&self, name: &str, of: &str, definition: &[Token]) -> Option<Step> {
        let table = self
            .tables
            .iter()
            .find(|table| table.own_name.eq_ignore_ascii_case(of))?;
        let name = Names::default().add(name, definition);
        let element = |tokens: &&[Token]| {
            let is_order = |last: &&Token| last.is("asc") || last.is("desc");
            let order = tokens.last().filter(is_order).map_or(0, |_| 1);
            let (value, order) = tokens.split_at(tokens.len() - order);
            let value = match value {
                [value @ .., collate, how] if collate.is("collate") && how.is("nocase") => {
                    format!("lower({})", table.names.translate(value))
                }
                [value @ .., collate, how] if collate.is("collate") && how.is("binary") => {
                    table.names.translate(value)
                }
                value => table.names.translate(value),
            };
            format!("({value}) {}", table.names.translate(order))
        };
        let elements: Vec<String> = items(enclosed(definition)).iter().map(element).collect();
        let unique = if definition.get(1)?.is("unique") {
            "UNIQUE "
        } else {
            ""
        };
        let condition = definition.iter().position(|token| token.is("where"));
        let condition = table
            .names
            .translate(&definition[condition.unwrap_or(definition.len())..]);
        let sql = format!(
            "CREATE {unique}INDEX {name} ON {} ({}) {condition}",
            table.name,
            elements.join(", ")
        );
        Some(Step::new(format!("index {name}"), sql))
    }
}

fn select<'a>(table: &str, columns: impl Iterator<Item = &'a SourceColumn>) -> String {
    let names: Vec<String> = columns.map(|column| own(&column.own_name)).collect();
    format!("SELECT {} FROM {}", names.join(", "), own(table))
}

impl SourceColumn {
    fn kind(&self) -> Kind {
        if self.has_value || candidates(&self.declared).1 {
            self.kinds[0]
        } else {
            Kind::Text
        }
    }

    /// Its default for the target. SQLite's present time is that of UTC.
    fn translated_default(&self) -> Option<String> {
        let written = tokens(self.default.as_ref()?);
        let text = Names::default().translate(&written);
        let (now, kind) = ("(now() AT TIME ZONE 'UTC')", self.kind());
        let template = match &*text.to_ascii_lowercase() {
            "null" => return None,
            "current_timestamp" | "datetime ( 'now' )" => "YYYY-MM-DD HH24:MI:SS",
            "current_date" | "date ( 'now' )" => "YYYY-MM-DD",
            "current_time" | "time ( 'now' )" => "HH24:MI:SS",
            "0" | "1" if kind == Kind::Boolean => return Some(literal(&text)),
            word @ ("true" | "false") if kind != Kind::Boolean => {
                return Some(u8::from(word == "true").to_string());
            }
            "true" | "false" => return Some(text),
            // A name as a default is a string.
            _ if let [Token::Quoted(name) | Token::Word(name)] = &written[..] => {
                return Some(literal(name));
            }
            _ => return Some(text),
        };
        Some(match kind {
            Kind::Timestamptz => "now()".to_owned(),
            Kind::Date | Kind::Time | Kind::Timestamp => now.to_owned(),
            _ => format!("to_char({now}, '{template}')"),
        })
    }
}

impl SourceTable {
    fn key(&self) -> Vec<&SourceColumn> {
        let mut key: Vec<_> = self
            .columns
            .iter()
            .filter(|column| column.key_place > 0)
            .collect();
        key.sort_by_key(|column| column.key_place);
        key
    }

    fn listed<'a>(&self, columns: impl Iterator<Item = &'a String>) -> String {
        let names = columns.map(|name| self.names.get(name).cloned().unwrap_or_else(|| own(name)));
        names.collect::<Vec<_>>().join(", ")
    }

    /// Whether a column is a text that is not declared `COLLATE NOCASE`.
    fn is_text_with_case(&self, own_name: &str) -> bool {
        let mut columns = self.columns.iter().zip(items(enclosed(&self.definition)));
        columns.any(|(column, written)| {
            column.own_name == own_name && column.kind() == Kind::Text && !has_nocase(written)
        })
    }

    fn constraint(&self, definition: &str) -> Step {
        let name = &self.name;
        Step::new(
            format!("{definition} of {name}"),
            format!("ALTER TABLE {name} ADD {definition}"),
        )
    }

    /// Adds the table to a plan, with its defaults and checks.
    fn plan(&self, plan: &mut Plan) {
        let (name, parts) = (&self.name, items(enclosed(&self.definition)));
        let mut columns = Vec::new();
        for (at, column) in self.columns.iter().enumerate() {
            let written = parts.get(at).copied().unwrap_or_default();
            let whole_name = format!("{name}.{}", column.name);
            let mut data_type = column.kind().name();
            if column.is_mixed
                || matches!(candidates(&column.declared), (all, true) if all[0] != column.kind())
            {
                let declared = Some(&*column.declared).filter(|own| candidates(own).1);
                let declared = declared.unwrap_or("of one type");
                plan.report.notes.push(format!(
                    "{whole_name} is {data_type}: not all of its values are {declared}"
                ));
            }
            if column.kind() == Kind::Text && has_nocase(written) {
                plan.before.push(Step::new(
                    "extension citext",
                    "CREATE EXTENSION IF NOT EXISTS citext",
                ));
                data_type = "citext".to_owned();
            }
            if let Some(default) = column.translated_default() {
                let sql = format!(
                    "ALTER TABLE {name} ALTER {} SET DEFAULT {default}",
                    column.name
                );
                plan.after
                    .push(Step::new(format!("the default of {whole_name}"), sql));
            }
            let expression = written
                .windows(2)
                .position(|two| two[0].is("as") && two[1].is("("));
            let expression = expression.filter(|_| column.is_generated);
            columns.push(Column {
                name: column.name.clone(),
                data_type,
                collation: None,
                generated: expression.map(|at| self.names.translate(enclosed(&written[at..]))),
                is_required: column.is_required,
            });
        }
        for (at, _) in self
            .definition
            .iter()
            .enumerate()
            .filter(|(_, token)| token.is("check"))
        {
            let condition = self.names.translate(enclosed(&self.definition[at..]));
            plan.after
                .push(self.constraint(&format!("CHECK ({condition})")));
        }
        if self
            .definition
            .windows(3)
            .any(|three| three[1].is("conflict") && !three[2].is("abort") && three[0].is("on"))
        {
            plan.report
                .missing
                .push(format!("the ON CONFLICT clauses of {name}"));
        }
        let key = self.key();
        let (listed, has_null) = (
            self.listed(key.iter().map(|own| &own.own_name)),
            key.iter().any(|own| own.has_null),
        );
        if has_null {
            plan.report.notes.push(format!(
                "the primary key of {name} is a unique constraint: it has NULLs"
            ));
            plan.after
                .push(self.constraint(&format!("UNIQUE ({listed})")));
        }
        plan.tables.push(Table {
            name: name.clone(),
            columns,
            key: (!key.is_empty() && !has_null).then(|| format!("PRIMARY KEY ({listed})")),
            partitioning: None,
        });
    }
}

fn has_nocase(definition: &[Token]) -> bool {
    definition
        .windows(2)
        .any(|two| two[0].is("collate") && two[1].is("nocase"))
}

impl Source for Sqlite {
    const HAS_SCHEMAS: bool = false;

    async fn plan(&mut self) -> Result<Plan> {
        let sql = "SELECT coalesce(l.type, m.type), m.name, m.tbl_name, m.sql FROM sqlite_schema m \
            LEFT JOIN pragma_table_list l ON l.name = m.name AND m.type = 'table' \
            WHERE m.sql IS NOT NULL AND m.name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY m.rowid";
        let objects: Vec<(String, String, String, String)> =
            self.all(sql, [], |row| row.try_into())?;
        let (mut plan, mut names) = (Plan::default(), Names::default());
        for (_, own_name, _, sql) in objects
            .iter()
            .filter(|(kind, ..)| kind == "table" || kind == "view")
        {
            names.add(own_name, &tokens(sql));
        }
        for (_, own_name, _, sql) in objects.iter().filter(|(kind, ..)| kind == "table") {
            let name = names.get(own_name).cloned().unwrap_or_default();
            match self.inspect(own_name, name, tokens(sql)) {
                Ok(table) => self.tables.push(table),
                Err(error) => plan
                    .report
                    .missing
                    .push(format!("table {own_name}: {error}")),
            }
        }
        let mut columns = Names::default();
        for table in &self.tables {
            table.plan(&mut plan);
            plan.after.extend(self.identity(table)?);
            plan.after.extend(self.unique_constraints(table)?);
            columns.complete(&table.names);
        }
        for (kind, name, of, sql) in &objects {
            if ["table", "index", "view"].contains(&&**kind)
                && let Some(what) = difference(&tokens(sql))
            {
                plan.report.missing.push(format!(
                    "the exact meaning of {kind} {name}: {what} follows PostgreSQL's rules here"
                ));
            }
            match &**kind {
                "index" => plan.after.extend(self.index(name, of, &tokens(sql))),
                "view" => {
                    let sql = columns.translate_query(&names, &tokens(sql));
                    plan.after.push(Step::new(format!("view {name}"), sql));
                    plan.views.extend(names.get(name).cloned());
                    self.views.push(name.clone());
                }
                "trigger" => plan.report.missing.push(format!("trigger {name} of {of}")),
                "virtual" => plan.report.missing.push(format!("virtual table {name}")),
                _ => {}
            }
        }
        for table in &self.tables {
            plan.after.extend(self.foreign_keys(table)?);
        }
        Ok(plan)
    }

    async fn count(&self, table: usize) -> Result<u64> {
        let sql = format!("SELECT count(*) FROM {}", own(&self.tables[table].own_name));
        Ok(self
            .connection
            .query_row(&sql, [], |row| row.get::<_, i64>(0))? as u64)
    }

    async fn read(&self, table: usize, columns: &[usize], into: &mut impl Sink) -> Result<()> {
        let table = &self.tables[table];
        let columns = columns.iter().map(|at| &table.columns[*at]);
        let kinds: Vec<Kind> = columns.clone().map(SourceColumn::kind).collect();
        self.send(&select(&table.own_name, columns), |at, _| kinds[at], into)
            .await
    }

    async fn read_view(&self, view: usize, into: &mut impl Sink) -> Result<()> {
        let (_running, ended) = mpsc::channel::<()>();
        let handle = self.connection.get_interrupt_handle();
        std::thread::spawn(move || {
            if ended.recv_timeout(Duration::from_secs(VIEW_SECONDS))
                == Err(RecvTimeoutError::Timeout)
            {
                handle.interrupt();
            }
        });
        let kind_of = |_, value: ValueRef<'_>| match value {
            ValueRef::Blob(_) => Kind::Bytea,
            _ => Kind::Text,
        };
        self.send(
            &format!("SELECT * FROM {}", own(&self.views[view])),
            kind_of,
            into,
        )
        .await
    }
}
