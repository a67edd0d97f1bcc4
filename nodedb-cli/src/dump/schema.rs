//! Everything of a database but its rows, as SQL made from `pg_catalog`.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use nodedb_types::schema::POINT_ID;
use tokio_postgres::Client;

use super::extension::Members;
use super::item::{Item, Kind};
use super::routines::{MissingCasts, Routines};
use super::table::{self, Column};
use super::view_order::{break_cycles, sort_views};
use super::{Dump, Gap, Object, Row, Script, access, ask, literal, quoted, search_path};

/// Names of types that PostgreSQL has only by extensions begin so.
const FOREIGN_TYPES: [&str; 8] = [
    "vector",
    "halfvec",
    "sparsevec",
    "geography",
    "geometry",
    "box2d",
    "box3d",
    "h3index",
];

#[derive(PartialEq)]
pub struct Table {
    /// Another one after the table was emptied or rebuilt.
    oid: String,
    /// The table's schema-qualified name, quoted for SQL.
    pub name: String,
    pub columns: Vec<String>,
    /// The names of the table's generated columns. The server recomputes their values when the dump is restored.
    pub generated: Vec<String>,
    /// The types of its columns.
    types: Vec<String>,
    /// Whether the table has a column that names catalog objects, such as one of type `regclass`. If so, the table's rows
    /// are loaded only after those objects are created.
    pub has_names: bool,
}

/// The DDL statements of a dump. They are grouped by whether they run before or after the table rows are loaded.
#[derive(PartialEq)]
pub struct Schema {
    pub before: Script,
    pub tables: Vec<Table>,
    /// The schema-qualified names of the sequences, quoted for SQL.
    pub sequences: Vec<String>,
    /// The statements of a dump that create views and indexes, and the routines that depend on them.
    pub derived: Script,
    pub after: Script,
    /// The statements that set the retention of time series. They run after the foreign keys are created. Otherwise
    /// retention could delete a row that is still referenced.
    pub retention: Script,
}

/// The column of the fields of documents.
const DOCUMENT: &str = "document";
/// The options of an incremental view.
const INCREMENTAL: &str = "incremental=true";

/// Rows of the catalog, each list with its own columns.
struct Definitions {
    sequences: Vec<Row>,
    tables: Vec<Row>,
    /// The tables and views that extensions create. Partitions and streams of the dump may name them.
    member_tables: Vec<Row>,
    member_views: Vec<Row>,
    columns: Vec<Row>,
    constraints: Vec<Row>,
    indexes: Vec<Row>,
    /// Each column of each, after those that it may read. A property graph has one row.
    views: Vec<Row>,
    view_parts: Vec<Row>,
    streams: Vec<Row>,
    /// What stands in `WITH (…)` of tables that have options, each with its table's OID.
    engines: Vec<Row>,
    comments: Vec<Row>,
    /// PostgreSQL reads the dump.
    is_for_postgres: bool,
}

const SCHEMAS: &str = "SELECT quote_ident(nspname), quote_ident(pg_get_userbyid(nspowner)) FROM pg_namespace \
     WHERE nspname NOT LIKE 'pg\\_%' AND nspname NOT IN ('public', 'information_schema') \
     AND oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e' AND classid = 2615) ORDER BY oid";
const SEQUENCES: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), s.seqtypid::regtype, s.seqstart, \
     s.seqincrement, s.seqmin, s.seqmax, s.seqcache, s.seqcycle, d.refobjid, d.refobjsubid, d.deptype \
     FROM pg_sequence s JOIN pg_class c ON c.oid = s.seqrelid \
     JOIN pg_namespace n ON n.oid = c.relnamespace \
     LEFT JOIN pg_depend d ON d.objid = s.seqrelid AND d.classid = 1259 AND d.refclassid = 1259 \
     WHERE c.relpersistence <> 't' ORDER BY c.oid";
/// OID, name as `SHOW COLLECTIONS` has it, as SQL reads it, and alone. Then its partition key, its parent, its bound and its persistence.
const TABLES: &str = "SELECT c.oid, \
     CASE n.nspname WHEN 'public' THEN '' ELSE n.nspname || '.' END || c.relname, \
     quote_ident(n.nspname) || '.' || quote_ident(c.relname), c.relname, pg_get_partkeydef(c.oid), \
     (SELECT inhparent FROM pg_inherits WHERE inhrelid = c.oid), pg_get_expr(c.relpartbound, c.oid), c.relpersistence FROM pg_class c \
     JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE c.relkind IN ('r', 'p') AND n.nspname <> 'pg_catalog' AND c.relpersistence <> 't' ORDER BY c.oid";
/// OID, the options that a table is created with, and its retention. Who is audited is said later.
const ENGINES: &str = "SELECT c.oid, (SELECT string_agg(CASE WHEN o LIKE 'toast.%' \
     THEN 'toast.' || quote_ident(split_part(substr(o, 7), '=', 1)) ELSE quote_ident(split_part(o, '=', 1)) END || ' = ' || \
     quote_literal(substr(o, strpos(o, '=') + 1)), ', ') FROM unnest(c.reloptions) o \
     WHERE o <> 'audit=true' AND split_part(o, '=', 1) NOT IN ('dimensions', 'tile_index', 'retention')), \
     (SELECT min(substr(o, strpos(o, '=') + 1)) FROM unnest(c.reloptions) o WHERE o LIKE 'retention=%') FROM pg_class c \
     WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND c.reloptions IS NOT NULL";
/// One row for each column. Only the first row of a view has its query, which is costly to print.
const VIEWS: &str = "SELECT quote_ident(n.nspname) || '.' || quote_ident(c.relname), \
     quote_ident(a.attname), \
     CASE WHEN a.attnum > min(a.attnum) OVER (PARTITION BY c.oid) THEN '' ELSE pg_get_viewdef(c.oid) END, c.relname, c.oid, \
     c.relkind, c.relispopulated, array_to_string(c.reloptions, ', '), \
     format_type(a.atttypid, a.atttypmod) || coalesce(' COLLATE ' || l.oid::regcollation::text, '') \
     FROM pg_class c LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 \
     LEFT JOIN pg_collation l ON l.oid = a.attcollation AND l.collname <> 'default' \
     JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE c.relkind IN ('v', 'm') AND n.nspname NOT IN ('pg_catalog', 'information_schema') \
     AND c.relpersistence <> 't' ORDER BY c.oid, a.attnum";
/// Property graphs, with the columns of `VIEWS`. The owner is in place of a column's name.
const GRAPHS: &str = "SELECT quote_ident(schema_name) || '.' || quote_ident(name), quote_ident(owner), definition, \
     name, oid, 'g', true, NULL FROM pg_catalog.ndb_property_graphs ORDER BY oid";
const VIEW_DEPENDENCIES: &str = "SELECT relid, refrelid FROM pg_catalog.ndb_view_dependencies";
/// Kind, name, and the view or the policy's table.
const SHADOWED: &str = "SELECT s.kind, quote_ident(s.name), quote_ident(n.nspname) || '.' || quote_ident(c.relname) \
     FROM pg_catalog.ndb_shadowed_definitions s JOIN pg_class c ON c.oid = s.relid \
     JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY 1, 3, 2";
const STREAMS: &str = "SELECT name, relid, retention_bytes, columns, filter, snapshot, format FROM pg_catalog.ndb_streams";
/// The last two columns say whether it is added after the rows, and whether it is not inherited. A check with a `regclass`
/// may name any relation.
const CONSTRAINTS: &str = "SELECT conrelid, contype, quote_ident(conname), \
     pg_get_constraintdef(oid), conindid, confrelid, contype = 'f' OR NOT convalidated \
     OR contype = 'c' AND pg_get_constraintdef(oid) ~* 'reg(class|proc|type)', conparentid = 0 \
     FROM pg_constraint ORDER BY conrelid, contype DESC, conname";
/// The condition for indexes. One that has become invalid is still a part of the schema. One that some partitions lack is
/// left out.
const INDEXES: &str =
    "NOT indisprimary AND (indisvalid OR c.relkind = 'i') AND c.relpersistence <> 't'";

/// The table that has the object, the name of what the comment is about, its text, and the object's kind, OID and name.
/// Last, the word for what the comment is about.
const COMMENTS: &str = "SELECT coalesce(i.indrelid, c.oid), quote_ident(n.nspname) || '.' || quote_ident(c.relname) \
     || CASE WHEN d.objsubid > 0 THEN '.' || quote_ident(a.attname) ELSE '' END, d.description, \
     c.relkind::text, c.oid, quote_ident(n.nspname) || '.' || quote_ident(c.relname), \
     CASE WHEN d.objsubid > 0 THEN 'COLUMN' ELSE CASE c.relkind WHEN 'r' THEN 'TABLE' WHEN 'p' THEN 'TABLE' \
     WHEN 'I' THEN 'INDEX' WHEN 'v' THEN 'VIEW' WHEN 'm' THEN 'MATERIALIZED VIEW' \
     WHEN 'i' THEN 'INDEX' ELSE 'SEQUENCE' END END \
     FROM pg_description d JOIN pg_class c ON c.oid = d.objoid \
     JOIN pg_namespace n ON n.oid = c.relnamespace AND c.relpersistence <> 't' \
     LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = d.objsubid \
     LEFT JOIN pg_index i ON i.indexrelid = c.oid WHERE d.classoid = 1259 \
     UNION ALL SELECT n.oid, quote_ident(n.nspname), d.description, 'schema', n.oid, '', 'SCHEMA' \
     FROM pg_description d JOIN pg_namespace n ON n.oid = d.objoid WHERE d.classoid = 2615 \
     AND (n.nspname, d.description) <> ('public', 'standard public schema') \
     UNION ALL SELECT k.conrelid, quote_ident(k.conname) || ' ON ' || \
     quote_ident(n.nspname) || '.' || quote_ident(c.relname), d.description, 'constraint', k.oid, quote_ident(k.conname), \
     'CONSTRAINT' FROM pg_description d \
     JOIN pg_constraint k ON k.oid = d.objoid \
     JOIN pg_class c ON c.oid = k.conrelid AND c.relpersistence <> 't' \
     JOIN pg_namespace n ON n.oid = c.relnamespace \
     WHERE d.classoid = 2606 ORDER BY 7, 2";

impl Schema {
    pub async fn read(client: &Client, dump: &Dump) -> Result<Schema> {
        let mut all = Definitions::read(client, dump).await?;
        let members = Members::read(client).await?;
        all.leave_out(&members);
        let dependencies = ask(client, VIEW_DEPENDENCIES).await?;
        let mut routines = Routines::read(client, dump, &members).await?;
        let views = all.views.chunk_by(|a, b| a.text(0) == b.text(0));
        let mut edges = routines.edges(views.map(|view| (view[0].text(4), view[0].text(2))));
        edges.extend(dependencies.iter().cloned());
        let postponed = break_cycles(&all.views, &mut edges);
        sort_views(&mut all.views, &edges);
        let left_out = if dump.postgres {
            all.leave_out_foreign(&dependencies)
        } else {
            BTreeSet::new()
        };
        all.take_tile_indexes();
        all.refuse_shadowed(&ask(client, SHADOWED).await?)?;
        let name = |sequence: &Row| sequence.text(0).to_owned();
        let mut before: Script = Script::default();
        super::extension::write(client, dump, &mut before).await?;
        super::extras::write_collations(client, dump, &mut before).await?;
        super::extras::write_configurations(client, dump, &mut before).await?;
        let types = super::types::read(client, dump).await?;
        before.append(&types.definitions)?;
        all.write_sequences(&mut before)?;
        routines.write_ready(&mut before)?;
        let mut defaults = all.take_calling_defaults(&routines)?;
        for (expression, item) in &types.constraints {
            let is_late = needs_relation(expression, &routines)
                || routines.must_follow_rows(expression)
                || routines.is_implicit_cast_missing();
            let out = if is_late { &mut defaults } else { &mut before };
            out.define(Gap::After, item.clone())?;
        }
        all.postpone_calling_checks(&routines);
        let mut tables = all.write_tables(&mut routines, &mut before)?;
        for table in &mut tables {
            table.has_names = table.types.iter().any(|of| types.has_names(of));
        }
        let mut after: Script = Script::default();
        all.write_owners(&mut before)?;
        all.write_late_defaults(&mut before)?;
        let opening = access::write_early(client, dump, |name| all.has(name), &mut before).await?;
        // Foreign keys and `ON CONFLICT` may refer to what only an index keeps unique.
        let is_early = |index: &Row| {
            let definition = index.text(2);
            let has_expression = definition.matches('(').count() > 1;
            let must_wait = routines.is_missing_for(definition)
                || has_expression && routines.is_implicit_cast_missing()
                // Its condition may name any object.
                || definition.contains(" WHERE ") && needs_relation(definition, &routines);
            let mut tables = all.tables.iter();
            !must_wait && tables.any(|table| table.text(0) == index.text(0))
        };
        let (early, late): (Vec<_>, Vec<_>) =
            all.other_indexes().partition(|index| is_early(index));
        write_indexes(early, &mut after)?;
        routines.after_indexes(&mut after)?;
        all.write_views(&mut routines, &postponed, &mut after)?;
        access::write_view_owners(client, dump, |name| all.has(name), &mut after).await?;
        all.write_graph_owners(dump, &mut after)?;
        after.append(&defaults)?;
        for name in routines.left_out() {
            eprintln!("left out: function {name}");
        }
        write_indexes(late, &mut after)?;
        let derived = std::mem::take(&mut after);
        after.append(&types.unvalidated)?;
        all.write_references(|key| !all.refers_to_partitioned(key), &mut after)?;
        all.write_partitions(&mut after)?;
        all.write_late_references(&mut after)?;
        super::storage::write(client, dump, |name| all.has(name), &mut after).await?;
        super::extras::write(client, |name| all.has(name), &mut after).await?;
        all.write_comments(&mut after)?;
        all.write_streams(&mut after)?;
        let ruled = super::extension::drop_rules(client, dump, &mut after).await?;
        let has_rules = |name: &str| all.has(name) || ruled.contains(name);
        // After the rows, so that loading them fires nothing.
        let async_triggers = super::triggers::write(client, dump, has_rules, &mut after).await?;
        let is_foreign = |sql: &str| mentions(sql, &left_out);
        access::write_policies(client, has_rules, is_foreign, &mut after).await?;
        super::extension::undo_grants(client, dump, &mut after).await?;
        let has_access = |name: &str| all.has(name) || members.has_relation(name);
        access::write(client, dump, has_access, &routines, &mut after).await?;
        after.append(&opening)?;
        // Last, because a refresh needs the privileges of the view's owner.
        let refreshes = all.refreshes(&dependencies);
        search_path::refresh(client, dump, &refreshes, &mut after).await?;
        after.append(&async_triggers)?;
        Ok(Schema {
            before: with_schemas(client, dump, [&before, &derived, &after]).await?,
            tables,
            sequences: all.sequences.iter().map(name).collect(),
            derived,
            after,
            retention: all.retention()?,
        })
    }
}

/// Returns the first of a dump's `parts`, preceded by the schemas and by the built-in functions that PostgreSQL lacks.
async fn with_schemas(client: &Client, dump: &Dump, parts: [&Script; 3]) -> Result<Script> {
    let mut out: Script = Script::default();
    for row in ask(client, SCHEMAS).await? {
        let schema = Object::new("SCHEMA", row.text(0));
        let item = schema.item(Kind::Container, &format!("CREATE {schema}"));
        out.define(Gap::After, item)?;
        // Only a superuser can give an object to a role that cannot create it in its schema.
        access::write_owner(&schema, row.text(1), dump, &mut out)?;
    }
    if dump.postgres {
        super::claims::write(&parts, &mut out)?;
    }
    out.append(parts[0])?;
    Ok(out)
}

impl Definitions {
    fn write_graph_owners(&self, dump: &Dump, out: &mut Script) -> Result<()> {
        for graph in self.views.iter().filter(|v| is_graph(v) && !dump.no_owner) {
            let object = Object::new("PROPERTY GRAPH", graph.text(0));
            out.set_owner(Gap::Before, &object, graph.text(1))?;
        }
        Ok(())
    }

    async fn read(client: &Client, dump: &Dump) -> Result<Definitions> {
        let mut all = Definitions {
            sequences: ask(client, SEQUENCES).await?,
            tables: ask(client, TABLES).await?,
            member_tables: Vec::new(),
            member_views: Vec::new(),
            columns: ask(client, table::COLUMNS).await?,
            constraints: ask(client, CONSTRAINTS).await?,
            indexes: ask(client, &table::indexes(INDEXES)).await?,
            views: ask(client, VIEWS).await?,
            view_parts: ask(client, super::triggers::OF_VIEWS).await?,
            streams: ask(client, STREAMS).await?,
            engines: ask(client, ENGINES).await?,
            comments: ask(client, COMMENTS).await?,
            is_for_postgres: dump.postgres,
        };
        all.views.extend(ask(client, GRAPHS).await?);
        Ok(all)
    }

    /// Writes the tables, each after the routines that it calls, and their full-text indexes. Returns those that have rows.
    fn write_tables(&self, routines: &mut Routines, before: &mut Script) -> Result<Vec<Table>> {
        let (mut tables, mut text_indexes) = (Vec::new(), Script::default());
        let mut waiting = Vec::from_iter(&self.tables);
        while !waiting.is_empty() {
            let ready = waiting.iter().position(|own| self.is_ready(own, routines));
            let required = || waiting.iter().position(|own| routines.require(own.text(0)));
            let table = waiting.remove(ready.or_else(required).unwrap_or(0));
            let written = self.write_table(table, before)?;
            // The rows of a partitioned table are those of its partitions.
            tables.extend(table.field(4).is_none().then_some(written));
            // The body of a routine may search the table.
            let out = if routines.require(table.text(0)) {
                &mut *before
            } else {
                &mut text_indexes
            };
            self.write_text_indexes(table.text(0), out)?;
            routines.after(table.text(0), before)?;
        }
        // A large row keeps a text inline only for an index that exists. Other indexes are built after the rows are loaded.
        before.append(&text_indexes)?;
        Ok(tables)
    }

    /// Whether there is a relation of this name, as SQL reads it.
    fn has(&self, name: &str) -> bool {
        let tables = self.tables.iter().map(|table| table.text(2));
        let others = self.views.iter().chain(&self.sequences);
        tables
            .chain(others.map(|other| other.text(0)))
            .any(|known| known == name)
    }

    /// Fails if the text of a view or a policy in the dump would have another meaning when it is loaded.
    fn refuse_shadowed(&self, shadowed: &[Row]) -> Result<()> {
        let dumped = shadowed.iter().filter(|row| self.has(row.text(2)));
        let describe = |row: &Row| match row.text(0) {
            "view" => format!("view {}", row.text(2)),
            kind => format!("{kind} {} on {}", row.text(1), row.text(2)),
        };
        let names: Vec<String> = dumped.map(describe).collect();
        if !names.is_empty() {
            bail!(
                "cannot dump {}: a column that was added later would change the meaning\n  \
                 create each again, with qualified column names and without NATURAL JOIN",
                names.join(", ")
            );
        }
        Ok(())
    }

    /// Removes the relations that `CREATE EXTENSION` creates, with their parts.
    fn leave_out(&mut self, members: &Members) {
        let oids = members.oids();
        self.sequences
            .retain(|own| !members.has_relation(own.text(0)));
        let tables = self.tables.extract_if(.., |own| oids.contains(own.text(0)));
        self.member_tables = tables.collect();
        let views = self.views.extract_if(.., |own| oids.contains(own.text(4)));
        self.member_views = views.collect();
        for rows in [&mut self.constraints, &mut self.indexes, &mut self.comments] {
            rows.retain(|own| !oids.contains(own.text(0)));
        }
    }

    /// Keeps what PostgreSQL knows without extensions. Returns the names that a definition must not have.
    fn leave_out_foreign(&mut self, dependencies: &[Row]) -> BTreeSet<String> {
        let is_foreign = |column: &&Row| {
            let name = column.text(3).rsplit('.').next().unwrap_or_default();
            FOREIGN_TYPES.iter().any(|own| name.starts_with(own))
        };
        let foreign = self.columns.iter().filter(is_foreign);
        let mut left: BTreeSet<String> = foreign.map(|c| c.text(0).to_owned()).collect();
        // A view may read one, or another view that does.
        let is_left = |table: &&Row| left.contains(table.text(0));
        let tables = self.tables.iter().filter(is_left);
        let mut names: BTreeSet<String> = tables.map(|table| table.text(3).to_owned()).collect();
        names.insert("array_cells".to_owned());
        self.views.retain(|view| {
            let mut reads = dependencies.iter().filter(|e| e.text(0) == view.text(4));
            // Only the first row of a view has its query.
            let is_foreign = left.contains(view.text(4))
                || is_graph(view)
                || reads.any(|edge| left.contains(edge.text(1)))
                || mentions(view.text(2), &names);
            if is_foreign {
                names.insert(view.text(3).to_owned());
                left.insert(view.text(4).to_owned());
            }
            !is_foreign
        });
        self.tables.retain(|table| !left.contains(table.text(0)));
        let is_kept =
            |row: &Row, tables: &[usize]| tables.iter().all(|at| !left.contains(row.text(*at)));
        let own_functions = BTreeSet::from(["prometheus_series_id".to_owned()]);
        let is_portable = |c: &Row| c.text(1) != "c" || !mentions(c.text(3), &own_functions);
        self.constraints
            .retain(|c| is_kept(c, &[0, 5]) && is_portable(c));
        let is_btree = |index: &Row| index.text(2).contains(" USING btree ");
        // PostgreSQL would take the name of a document's field for that of a column.
        let engines = self.engines.iter();
        let documents = engines.filter(|e| e.text(1).contains("engine = 'document'"));
        let documents: BTreeSet<&str> = documents.map(|e| e.text(0)).collect();
        let may_name_fields = |index: &Row| {
            documents.contains(index.text(0))
                && index
                    .text(2)
                    .rsplit_once(" USING btree (")
                    .is_some_and(|(_, keys)| keys.contains('(') || keys.contains(" WHERE "))
        };
        self.indexes.retain(|index| {
            is_kept(index, &[0])
                && is_btree(index)
                && !may_name_fields(index)
                && !is_over_tiles(index)
        });
        self.sequences
            .retain(|s| s.text(10) != "i" || is_kept(s, &[8]));
        let Definitions {
            constraints,
            indexes,
            views,
            ..
        } = &*self;
        let has_object = |comment: &&Row| match comment.text(3) {
            "i" | "I" => {
                let mut known = indexes.iter().map(|index| index.text(1));
                let mut made = constraints.iter().map(|constraint| constraint.text(4));
                known.any(|oid| oid == comment.text(4)) || made.any(|oid| oid == comment.text(4))
            }
            "v" | "m" => views.iter().any(|view| view.text(0) == comment.text(5)),
            "constraint" => constraints
                .iter()
                .any(|c| (c.text(0), c.text(2)) == (comment.text(0), comment.text(5))),
            _ => is_kept(comment, &[0]),
        };
        let comments = self.comments.iter().filter(has_object).cloned();
        self.comments = comments.collect();
        self.streams.clear();
        names
    }

    /// An array is created with its tile index, so that index becomes an option with its name.
    fn take_tile_indexes(&mut self) {
        for engine in &mut self.engines {
            let is_its = |index: &Row| index.text(0) == engine.text(0) && is_over_tiles(index);
            if engine.text(1).starts_with("engine = 'array'")
                && let Some(at) = self.indexes.iter().position(is_its)
            {
                let name = literal(self.indexes.remove(at).text(3));
                engine.0[1] = Some(format!("{}, tile_index = {name}", engine.text(1)));
            }
        }
    }

    /// Writes `CREATE SEQUENCE` for each sequence that does not belong to an identity column.
    fn write_sequences(&self, out: &mut Script) -> Result<()> {
        for sequence in self.sequences.iter().filter(|s| s.text(10) != "i") {
            let clauses = format!("AS {} {}", sequence.text(1), sequence_options(sequence));
            let item = Object::new("SEQUENCE", sequence.text(0)).created(Kind::Sequence, &clauses);
            out.define(Gap::After, item.compared_by(&clauses))?;
        }
        Ok(())
    }

    fn write_table(&self, table: &Row, out: &mut Script) -> Result<Table> {
        let (oid, name) = (table.text(0), table.text(2).to_owned());
        let columns = self.columns.iter().filter(|column| column.text(0) == oid);
        let columns: Vec<&Row> = columns.collect();
        let (mut elements, mut parts) = (Vec::new(), Vec::new());
        for column in &columns {
            let (identity, is_late) = (self.identity(column), self.needs_identity(column));
            let (definition, items) = table::column(&name, column, identity, is_late);
            elements.push(definition);
            parts.extend(items);
        }
        let is_inline = |c: &&Row| c.text(0) == oid && c.text(6) != "t";
        for own in self.constraints.iter().filter(is_inline) {
            elements.push(format!(
                "CONSTRAINT {} {}",
                own.text(2),
                table::plain(own.text(3))
            ));
            parts.push(table::constraint(&name, own.text(2), own.text(3)));
        }
        let mut engines = self.engines.iter().filter(|e| e.text(0) == table.text(0));
        let options = engines.next().map_or("", |e| e.text(1));
        let mut copied: Vec<String> = columns
            .iter()
            .filter(|c| c.text(7).is_empty())
            .map(|c| c.text(2).to_owned())
            .collect();
        let is_document = options.starts_with("engine = 'document'");
        if is_document && !columns.iter().any(|c| c.text(2) == DOCUMENT) {
            // The column of the fields, which is there without being declared.
            copied.push(DOCUMENT.to_owned());
            if self.is_for_postgres {
                elements.push(format!("{DOCUMENT} jsonb"));
            }
        }
        if options.contains("merge_points = 'true'") && !self.is_for_postgres {
            // Points that are sent again after the load still find their rows.
            copied.push(POINT_ID.to_owned());
        }
        let with = match options {
            "" => String::new(),
            _ if self.is_for_postgres => String::new(),
            options => format!(" WITH ({options})"),
        };
        let by = table
            .field(4)
            .map_or(String::new(), |key| format!(" PARTITION BY {key}"));
        let object = Object::new("TABLE", &name);
        let mut options = object.options(options);
        let engine = options.extract_if(.., |own| own.name == "engine").next();
        parts.extend(options);
        let mut word = "TABLE";
        if table.text(7) == "u" {
            word = "UNLOGGED TABLE";
            let actions = ["SET UNLOGGED", "SET LOGGED"];
            parts.push(table::property(&name, Kind::Setting, "UNLOGGED", actions));
        }
        let elements = elements.join(",\n    ");
        let sql = format!("CREATE {word} {name} (\n    {elements}\n){by}{with}");
        // Only the partition key and the engine cannot be altered.
        let engine = engine.map(|own| own.body).unwrap_or_default();
        let body = format!("{} {engine}", by.trim_start());
        let item = object
            .item(Kind::Table, &sql)
            .compared_by(&body)
            .in_table(&name);
        let parts = parts.into_iter().map(Item::inline);
        out.define_by(Gap::After, &sql, [item].into_iter().chain(parts))?;
        let generated = columns.iter().filter(|c| !c.text(7).is_empty());
        Ok(Table {
            oid: oid.to_owned(),
            name,
            columns: copied,
            generated: Vec::from_iter(generated.map(|c| c.text(2).to_owned())),
            types: Vec::from_iter(columns.iter().map(|c| c.text(3).to_owned())),
            has_names: false,
        })
    }

    /// The name and the options of the sequence of an identity column.
    fn identity(&self, column: &Row) -> Option<String> {
        let is_its = |s: &&Row| {
            s.text(10) == "i" && s.text(8) == column.text(0) && s.text(9) == column.text(1)
        };
        let sequence = self.sequences.iter().find(is_its)?;
        Some(format!(
            "{} {}",
            sequence.text(0),
            sequence_options(sequence)
        ))
    }

    /// Whether the default of a column may name the sequence of an identity column, which is made with its table.
    fn needs_identity(&self, column: &Row) -> bool {
        let default = column.text(6).replace("''", "'");
        let is_named = |sequence: &Row| {
            default.contains(sequence.text(0).rsplit('.').next().unwrap_or_default())
        };
        let mut identities = self.sequences.iter().filter(|s| s.text(10) == "i");
        column.text(5).is_empty() && column.text(7).is_empty() && identities.any(is_named)
    }

    /// Removes the defaults that call routines which follow a table, or that name a relation other than a sequence. Returns statements that set them.
    fn take_calling_defaults(&mut self, routines: &Routines) -> Result<Script> {
        let mut statements: Script = Script::default();
        let casts = MissingCasts::new(&self.columns, routines);
        for column in &mut self.columns {
            if column.text(7).is_empty()
                && (needs_relation(column.text(6), routines)
                    || casts.may_be_in(column.text(0), column.text(6)))
                && let Some(table) = self.tables.iter().find(|t| t.text(0) == column.text(0))
            {
                let item =
                    Column::new("TABLE", table.text(2), column.text(2)).default(column.text(6));
                statements.define(Gap::Before, item)?;
                column.0[9] = column.0[6].take();
            }
        }
        Ok(statements)
    }

    /// Adds the checks after the rows, like foreign keys, if they call routines that follow a table or may read one.
    fn postpone_calling_checks(&mut self, routines: &Routines) {
        let casts = MissingCasts::new(&self.columns, routines);
        for constraint in &mut self.constraints {
            if constraint.text(1) == "c"
                && (routines.is_missing_for(constraint.text(3))
                    || casts.may_be_in(constraint.text(0), constraint.text(3))
                    || routines.must_follow_rows(constraint.text(3)))
            {
                constraint.0[6] = Some("t".to_owned());
            }
        }
    }

    /// Whether the routines are written that a table's generated columns, constraints and partition key call.
    fn is_ready(&self, table: &Row, routines: &Routines) -> bool {
        let is_own = |row: &&Row| row.text(0) == table.text(0);
        let columns = self.columns.iter().filter(is_own).map(|c| c.text(6));
        let constraints = self.constraints.iter().filter(is_own);
        let mut constraints = constraints.filter(|c| c.text(6) != "t").map(|c| c.text(3));
        let casts = MissingCasts::new(self.columns.iter().filter(is_own), routines);
        let mut expressions = columns.chain(table.field(4));
        !expressions.any(|own| routines.is_missing_for(own) || casts.may_be_in(table.text(0), own))
            && !constraints.any(|own| routines.is_missing_for(own))
    }

    fn retention(&self) -> Result<Script> {
        let mut out: Script = Script::default();
        for options in self.engines.iter().filter(|_| !self.is_for_postgres) {
            if let Some(retention) = options.field(2).map(literal)
                && let Some(table) = self.tables.iter().find(|t| t.text(0) == options.text(0))
            {
                let table = Object::new("TABLE", table.text(2));
                out.set_options(Gap::After, &table, &format!("retention = {retention}"))?;
            }
        }
        Ok(out)
    }

    /// The defaults that [`Definitions::write_table`] has left out.
    fn write_late_defaults(&self, out: &mut Script) -> Result<()> {
        for column in self.columns.iter().filter(|c| self.needs_identity(c)) {
            if let Some(table) = self.tables.iter().find(|t| t.text(0) == column.text(0)) {
                let item =
                    Column::new("TABLE", table.text(2), column.text(2)).default(column.text(6));
                out.define(Gap::After, item)?;
            }
        }
        Ok(())
    }

    /// Which sequences go with a column.
    fn write_owners(&self, out: &mut Script) -> Result<()> {
        for sequence in self.sequences.iter().filter(|s| s.text(10) == "a") {
            let table = self.tables.iter().find(|t| t.text(0) == sequence.text(8));
            let is_owner =
                |c: &&Row| c.text(0) == sequence.text(8) && c.text(1) == sequence.text(9);
            if let (Some(table), Some(column)) = (table, self.columns.iter().find(is_owner)) {
                let column = format!("{}.{}", table.text(2), column.text(2));
                let actions = [&format!("OWNED BY {column}"), "OWNED BY NONE"];
                let sequence = Object::new("SEQUENCE", sequence.text(0));
                let item = sequence.property(Kind::SequenceOwner, "OWNED BY", actions);
                out.define(Gap::After, item.compared_by(&column).needing(&column))?;
            }
        }
        Ok(())
    }

    /// The full-text indexes of a table or materialized view. A view that searches it needs them.
    fn write_text_indexes(&self, relation: &str, out: &mut Script) -> Result<()> {
        let own = self.indexes.iter().filter(|i| i.text(0) == relation);
        write_indexes(own.filter(|index| is_text_index(index)), out)
    }

    /// The other indexes that no constraint makes.
    fn other_indexes(&self) -> impl Iterator<Item = &Row> {
        // Foreign keys name the index that they refer to, which is not theirs.
        let makes = self.constraints.iter().filter(|c| c.text(1) != "f");
        let made: BTreeSet<&str> = makes.map(|c| c.text(4)).collect();
        let is_left = move |index: &&Row| !made.contains(index.text(1)) && !is_text_index(index);
        self.indexes.iter().filter(is_left)
    }

    fn tables_and_members(&self) -> impl Iterator<Item = &Row> {
        self.tables.iter().chain(&self.member_tables)
    }

    fn refers_to_partitioned(&self, key: &Row) -> bool {
        let is_target = |table: &Row| table.text(0) == key.text(5) && table.field(4).is_some();
        key.text(1) == "f" && self.tables_and_members().any(is_target)
    }

    /// A partitioned table has no rows until its partitions are attached. They then inherit a new foreign key.
    fn write_late_references(&self, out: &mut Script) -> Result<()> {
        let is_late = |key: &Row| self.refers_to_partitioned(key) && key.text(7) == "t";
        self.write_references(is_late, out)
    }

    fn write_references(&self, is_due: impl Fn(&Row) -> bool, out: &mut Script) -> Result<()> {
        let postponed = self.constraints.iter().filter(|c| c.text(6) == "t");
        for key in postponed.filter(|&key| is_due(key)) {
            if let Some(table) = self.tables.iter().find(|t| t.text(0) == key.text(0)) {
                let (of, name, text) = (table.text(2), key.text(2), key.text(3));
                let sql = format!("ALTER TABLE {of} ADD CONSTRAINT {name} {text}");
                out.define_by(Gap::Before, &sql, [table::constraint(of, name, text)])?;
            }
        }
        Ok(())
    }

    /// Until here partitions are tables of their own, so each keeps the names of its indexes and constraints.
    fn write_partitions(&self, out: &mut Script) -> Result<()> {
        for table in self.tables_and_members() {
            let is_parent = |other: &&Row| other.field(0) == table.field(5);
            // A script attaches its own partitions to its own tables.
            if let Some(parent) = self.tables_and_members().find(is_parent)
                && (self.has(parent.text(2)) || self.has(table.text(2)))
            {
                let (of, name, bound) = (parent.text(2), table.text(2), table.text(6));
                let attach = format!("ALTER TABLE {of} ATTACH PARTITION {name} {bound}");
                let detach = format!("ALTER TABLE {of} DETACH PARTITION {name}");
                let item = Item::property(Kind::Attachment, "ATTACHMENT", name, &attach);
                out.define(Gap::Before, item.needing(of).removed_by(detach))?;
            }
        }
        Ok(())
    }

    /// The views with the OIDs `postponed` first get a query of NULLs, and their own after all others.
    fn write_views(
        &self,
        routines: &mut Routines,
        postponed: &BTreeSet<String>,
        out: &mut Script,
    ) -> Result<()> {
        let mut replacements: Script = Script::default();
        for of_view in self.views.chunk_by(|a, b| a.text(0) == b.text(0)) {
            if is_graph(&of_view[0]) {
                // Its indexes are written with the others.
                let sql = format!("{} WITH (indexes = false)", of_view[0].text(2));
                let graph = Object::new("PROPERTY GRAPH", of_view[0].text(0));
                out.define(Gap::Before, graph.item(Kind::Graph, &sql))?;
                routines.after(of_view[0].text(4), out)?;
                continue;
            }
            let columns: Vec<&str> = of_view.iter().map(|row| row.text(1)).collect();
            let (name, query) = (of_view[0].text(0), of_view[0].text(2));
            let columns = match columns.join(", ") {
                none if none.is_empty() => none,
                list => format!(" ({list})"),
            };
            // Its last line may be a comment.
            let query = query.trim_end_matches(';');
            let end = if query.contains("--") { "\n" } else { "" };
            let with = match of_view[0].text(7) {
                "" => String::new(),
                INCREMENTAL if self.is_for_postgres => String::new(),
                options => format!(" WITH ({options})"),
            };
            let view = Object::new("VIEW", name);
            let clauses = format!("{columns}{with} AS {query}{end}");
            if of_view[0].text(5) == "m" {
                let view = Object::new("MATERIALIZED VIEW", name);
                let sql = format!("CREATE {view}{clauses} WITH NO DATA");
                let item = view.item(Kind::MaterializedView, &sql);
                out.define(Gap::Before, item.in_table(name))?;
            } else if postponed.contains(of_view[0].text(4)) {
                let types = of_view.iter().filter_map(|row| row.field(8));
                let nulls = Vec::from_iter(types.map(|of| format!("NULL::{of}"))).join(", ");
                let placeholder = format!("CREATE {view}{columns} AS SELECT {nulls}");
                let sql = format!("CREATE OR REPLACE {view}{clauses}");
                let mut item = view.item(Kind::View, &sql).compared_by(&clauses);
                item.placeholder = Some(placeholder.clone());
                out.define_by(Gap::Before, &placeholder, [item])?;
                replacements.command(Gap::Before, &sql)?;
            } else {
                let item = view.item(Kind::View, &format!("CREATE {view}{clauses}"));
                out.define(Gap::Before, item.compared_by(&clauses))?;
            }
            self.write_text_indexes(of_view[0].text(4), out)?;
            let parts = self.view_parts.iter();
            for part in parts.filter(|own| own.text(0) == of_view[0].text(4)) {
                out.define(Gap::Before, super::triggers::of_view(name, part))?;
            }
            routines.after(of_view[0].text(4), out)?;
        }
        out.append(&replacements)
    }

    /// The names of the materialized views that have data, unless they read one that has none.
    fn refreshes(&self, dependencies: &[Row]) -> Vec<&str> {
        let mut refreshes = Vec::new();
        let mut unreadable = BTreeSet::new();
        for of_view in self.views.chunk_by(|a, b| a.text(0) == b.text(0)) {
            let (view, oid) = (&of_view[0], of_view[0].text(4));
            let mut reads = dependencies.iter().filter(|edge| edge.text(0) == oid);
            if view.text(6) != "t" || reads.any(|edge| unreadable.contains(edge.text(1))) {
                unreadable.insert(oid);
            } else if view.text(5) == "m" {
                refreshes.push(view.text(0));
            }
        }
        refreshes
    }

    fn write_comments(&self, out: &mut Script) -> Result<()> {
        for comment in &self.comments {
            let object = Object::new(comment.text(6), comment.text(1));
            out.define(Gap::Before, object.comment(comment.text(2)))?;
        }
        Ok(())
    }

    fn write_streams(&self, out: &mut Script) -> Result<()> {
        // The catalog lists the tables of a stream together.
        for stream in self.streams.chunk_by(|a, b| a.text(0) == b.text(0)) {
            let captured = |row: &Row| {
                let tables = self.tables_and_members().map(|t| (t.text(0), t.text(2)));
                let views = self.views.iter().chain(&self.member_views);
                let mut all = tables.chain(views.map(|v| (v.text(4), v.text(0))));
                let (_, table) = all.find(|(oid, _)| *oid == row.text(1))?;
                let columns = row.field(3).map(|list| format!(" ({list})"));
                let filter = row.field(4).map(|condition| format!(" WHERE {condition}"));
                let clauses = String::from_iter(columns.into_iter().chain(filter));
                Some((table.to_owned(), format!("{table}{clauses}")))
            };
            let Some((sources, on)): Option<(_, Vec<_>)> = stream.iter().map(captured).collect()
            else {
                continue;
            };
            let (first, on) = (&stream[0], on.join(", "));
            let (name, kept) = (quoted(first.text(0)), first.text(2));
            let snapshot = if first.text(5) == "t" {
                ", snapshot = true"
            } else {
                ""
            };
            let format = if first.text(6) == "debezium" {
                ", format = 'debezium'"
            } else {
                ""
            };
            let clauses = format!("ON {on} WITH (retention_bytes = {kept}{snapshot}{format})");
            let item = Object::new("CHANGE STREAM", &name).created(Kind::Stream, &clauses);
            out.define(Gap::Before, Item { sources, ..item })?;
        }
        Ok(())
    }
}

/// Whether an expression names a routine, a type or a relation other than a sequence, or calls a routine that is not written yet.
fn needs_relation(expression: &str, routines: &Routines) -> bool {
    let lowered = expression.to_lowercase();
    lowered.matches("regclass").count() > lowered.matches("nextval(").count()
        || lowered.contains("regproc")
        || lowered.contains("regtype")
        || routines.is_missing_for(expression)
}

/// Writes `CREATE INDEX` statements. An index of a partitioned table also stands for those of its partitions.
fn write_indexes<'r>(indexes: impl IntoIterator<Item = &'r Row>, out: &mut Script) -> Result<()> {
    let mut indexes = indexes.into_iter();
    indexes.try_for_each(|index| {
        out.define_by(Gap::Before, index.text(2), [table::index(index, false)])
    })
}

fn is_over_tiles(index: &Row) -> bool {
    index.text(2).contains(" USING btree (pg_catalog.ndb_tile(")
}

/// Whether a definition has one of these names as a word.
fn mentions(sql: &str, names: &BTreeSet<String>) -> bool {
    let mut words = sql.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.any(|word| names.contains(word))
}

fn is_graph(view: &Row) -> bool {
    view.text(5) == "g"
}

fn is_text_index(index: &Row) -> bool {
    index.text(2).contains(" USING fulltext (")
}

fn sequence_options(sequence: &Row) -> String {
    let [start, increment, min, max, cache] = [2, 3, 4, 5, 6].map(|at| sequence.text(at));
    let is_cycle = sequence.text(7) == "t";
    let cycle = if is_cycle { "CYCLE" } else { "NO CYCLE" };
    format!(
        "START WITH {start} INCREMENT BY {increment} MINVALUE {min} MAXVALUE {max} CACHE {cache} {cycle}"
    )
}
