//! The tables of a publisher's publications, their first copy, and the rules by which they fit local tables.

use nodedb_types::limits::COLUMNS_MAX;
use nodedb_types::quote::quoted;
use nodedb_types::replication::malformed;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use super::{Publisher, Row, identifier, literal};

/// The first copy is read in pieces of about this size.
const PIECE_BYTES: usize = 64 << 10;

/// A table as the subscription's publications have it.
pub struct Published {
    pub name: RelationName,
    pub oid: u32,
    is_partitioned: bool,
    /// The name and the type of each published column.
    columns: Vec<(String, String)>,
    /// The row filters of the publications. `None` if one of them has all rows.
    filters: Option<Vec<String>>,
    is_readable: bool,
}

/// Returns the position of the local column that takes a published one. Fails with 55000 if there is none, and with 428C9 if
/// it is generated. `type_name` is for the hint.
pub fn local_column(table: &Collection, name: &str, type_name: &str) -> Result<usize> {
    let relation = format!("{}.{}", quoted(table.name.schema()), quoted(&table.name));
    // It comes from the publisher, and a superuser may run the hint.
    let is_harmless = |letter: char| letter.is_alphanumeric() || " _.[]\"".contains(letter);
    let (base, modifier) = type_name.split_once('(').unwrap_or((type_name, ")"));
    let (modifier, rest) = modifier.split_once(')').unwrap_or((";", ""));
    let is_plain = [base, rest].concat().chars().all(is_harmless)
        && modifier
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || ",-".contains(letter));
    let type_name = if is_plain { type_name } else { "..." };
    let (code, problem, repair) = match table.column(name) {
        Some(at) if !table.columns[at].is_generated => return Ok(at),
        Some(_) => (
            SqlState::GeneratedAlways,
            "generates",
            // reason: it is a part of a hint.
            format!("ALTER COLUMN {} DROP EXPRESSION.", quoted(name)),
        ),
        None => (
            SqlState::ObjectNotInPrerequisiteState,
            "is missing",
            format!(
                "ADD COLUMN {} {type_name}, with the default that the publisher has given its existing rows.",
                quoted(name)
            ),
        ),
    };
    let message = format!(
        "table \"{}\" {problem} the published column \"{name}\"",
        table.name
    );
    Err(Failure::new(code, message).with_hint(format!("Run ALTER TABLE {relation} {repair}")))
}

impl Published {
    /// Returns the position in the local `table` of each published column.
    pub fn positions_in(&self, table: &Collection) -> Result<Vec<usize>> {
        let position = |(name, of): &(String, String)| local_column(table, name, of);
        self.columns.iter().map(position).collect()
    }

    /// Fails with 42501 unless the publisher's role may read the published columns.
    pub fn check_readable(&self) -> Result<()> {
        if self.is_readable {
            return Ok(());
        }
        let message = format!("permission denied for table {} on the publisher", self.name);
        let hint = format!("Run GRANT SELECT ON {} there.", self.quoted_name());
        Err(Failure::new(SqlState::InsufficientPrivilege, message).with_hint(hint))
    }

    fn quoted_name(&self) -> String {
        let (schema, name) = (self.name.schema(), &*self.name);
        format!("{}.{}", identifier(schema), identifier(name))
    }

    fn column_list(&self) -> String {
        Vec::from_iter(self.columns.iter().map(|(name, _)| identifier(name))).join(", ")
    }

    fn query(&self) -> String {
        // The children of a table with inheritance are published by themselves.
        let only = if self.is_partitioned { "" } else { "ONLY " };
        let condition = match &self.filters {
            Some(filters) => format!(" WHERE ({})", filters.join(") OR (")),
            None => String::new(),
        };
        let (columns, name) = (self.column_list(), self.quoted_name());
        // reason: only the publisher parses it.
        format!("SELECT {columns} FROM {only}{name}{condition}")
    }

    /// `rows` has a row for each column and publication.
    fn read(rows: &[Row]) -> Result<Published> {
        let mut table = Published {
            oid: rows[0].parsed(0, |text| text.parse().ok())?,
            name: RelationName::new(rows[0].text(1)?, rows[0].text(2)?),
            is_partitioned: rows[0].text(3)? == "p",
            columns: Vec::new(),
            filters: rows.iter().map(|row| row.0.get(4)?.clone()).collect(),
            is_readable: rows.iter().all(|row| row.optional(7) != Some("f")),
        };
        if let Some(filters) = &mut table.filters {
            filters.sort();
            filters.dedup();
        }
        for row in rows.iter().filter(|row| row.optional(5).is_some()) {
            let column = (row.text(5)?.to_owned(), row.text(6)?.to_owned());
            table.columns.push(column);
        }
        table.columns.dedup();
        if table.columns.len() > COLUMNS_MAX {
            return Err(malformed("a table has too many columns"));
        }
        Ok(table)
    }
}

impl Publisher {
    /// Lists the tables of these publications. Fails with 42704 if one of the publications does not exist.
    pub async fn tables(&mut self, publications: &[String]) -> Result<Vec<Published>> {
        let known = "SELECT pubname FROM pg_catalog.pg_publication";
        let known = self.query(known).await?;
        for name in publications {
            if !known
                .iter()
                .any(|row| row.optional(0) == Some(name.as_str()))
            {
                let message = format!("publication \"{name}\" does not exist on the publisher");
                let hint = format!(
                    "Run CREATE PUBLICATION {} FOR ALL TABLES there.",
                    quoted(name)
                );
                return Err(Failure::new(SqlState::UndefinedObject, message).with_hint(hint));
            }
        }
        // Row filters and column lists came with version 15, and published generated columns with 18.
        let (filter, is_published) = match self.version {
            ..12 => ("NULL", "true"),
            12..15 => ("NULL", "a.attgenerated = ''"),
            15..18 => (
                "t.rowfilter",
                "a.attgenerated = '' AND a.attname = ANY (t.attnames)",
            ),
            18.. => ("t.rowfilter", "a.attname = ANY (t.attnames)"),
        };
        let names = Vec::from_iter(publications.iter().map(|name| literal(name))).join(", ");
        // reason: only the publisher parses it.
        let query = format!(
            "SELECT c.oid, t.schemaname, t.tablename, c.relkind, {filter}, a.attname, \
             pg_catalog.format_type(a.atttypid, a.atttypmod), \
             pg_catalog.has_column_privilege(c.oid, a.attnum, 'SELECT') \
             FROM pg_catalog.pg_publication_tables t \
             JOIN pg_catalog.pg_namespace n ON n.nspname = t.schemaname \
             JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = t.tablename \
             LEFT JOIN pg_catalog.pg_attribute a \
             ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND {is_published} \
             WHERE t.pubname IN ({names}) ORDER BY c.oid, a.attnum"
        );
        let rows = self.query(&query).await?;
        let tables = rows.chunk_by(|a, b| a.optional(0) == b.optional(0));
        tables.map(Published::read).collect()
    }

    /// Locks a table until the snapshot ends. Returns false if the snapshot cannot copy it: its name stands for another
    /// relation now, or it was rewritten, as by `ALTER TABLE`, and the snapshot would see no rows.
    pub async fn hold(&mut self, table: &Published) -> Result<bool> {
        // Unlike `LOCK TABLE`, a query needs only the privileges for its columns. Preparing it runs no code of a view.
        let query = table.query();
        let lock = format!("PREPARE ndb_hold AS {query}; DEALLOCATE ndb_hold");
        self.query(&lock).await?;
        if !self.has_its_name(table).await? {
            return Ok(false);
        }
        let oid = table.oid;
        let mut tables = format!("= {oid}");
        // Planning locks the partitions. It can run code of their owner, so it is done only where the copy needs a plan too.
        if table.is_partitioned {
            self.query(&format!("{query} LIMIT 0")).await?;
            // reason: only the publisher parses it.
            tables = format!(
                "IN (SELECT relid::oid FROM pg_catalog.pg_partition_tree({oid}::oid::regclass))"
            );
        }
        // `pg_class` is read at the snapshot, and the function reads the present.
        // reason: only the publisher parses it.
        let rewritten = format!(
            "SELECT 1 FROM pg_catalog.pg_class c WHERE c.oid {tables} AND c.relfilenode <> 0 \
             AND c.relfilenode IS DISTINCT FROM pg_catalog.pg_relation_filenode(c.oid)"
        );
        Ok(self.query(&rewritten).await?.is_empty())
    }

    /// Whether the table's name still stands for it. No lock keeps its schema from being renamed.
    pub async fn has_its_name(&mut self, table: &Published) -> Result<bool> {
        let name = literal(&table.quoted_name());
        // reason: only the publisher parses it.
        let query = format!("SELECT pg_catalog.to_regclass({name})::oid");
        let oid = table.oid.to_string();
        Ok(self.one_row(&query).await?.optional(0) == Some(&oid))
    }

    /// Begins to read a table in the text format of `COPY`.
    pub async fn begin_copy(&mut self, table: &Published) -> Result<()> {
        // This form refuses a view, also on a publisher without `restrict_nonsystem_relation_kind`.
        let source = if table.is_partitioned || table.filters.is_some() || table.columns.is_empty()
        {
            format!("({})", table.query())
        } else {
            format!("{} ({})", table.quoted_name(), table.column_list())
        };
        // reason: only the publisher parses it.
        let statement = format!("COPY {source} TO STDOUT");
        self.begin_data(&statement, b'H').await
    }

    /// Appends the next rows of the copy to `piece`. Returns false once the publisher has reported that it is complete.
    pub async fn copy_piece(&mut self, piece: &mut Vec<u8>) -> Result<bool> {
        while piece.len() < PIECE_BYTES {
            let frame = self.frames.receive().await?;
            match frame.kind {
                b'd' => piece.extend_from_slice(&frame.body),
                b'c' => return self.rows().await.map(|_| false),
                _ => return Err(frame.failure()),
            }
        }
        Ok(true)
    }
}
