//! The `\d` family: listings and descriptions, read from `pg_catalog`.

use nodedb_types::quote::quoted;

use super::complete::Names;
use super::{Outcome, Shell, Stop};
use crate::shell::qualify::qualified;

/// The modifiers `S` and `+` after a command's name.
#[derive(Clone, Copy, Default)]
pub(super) struct Modifiers {
    pub has_system: bool,
    pub has_details: bool,
}

/// A query that lists one kind of object.
pub(super) struct Listing {
    pub names: Names,
    columns: &'static str,
    /// More columns for `+`.
    details: &'static str,
    from: &'static str,
    filter: &'static str,
    name: &'static str,
    /// For objects in a schema, which is `n`: whether the search path finds the object.
    visible: Option<&'static str>,
    /// Whether the object is the user's and not the system's.
    own: &'static str,
}

const OWN_SCHEMA: &str = "n.nspname !~ '^pg_(catalog|toast)' AND n.nspname <> 'information_schema'";

const RELATIONS: Listing = Listing {
    names: Names::Relations,
    columns: "n.nspname AS schema, c.relname AS name, CASE c.relkind WHEN 'r' THEN 'table' \
        WHEN 'p' THEN 'partitioned table' WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' \
        WHEN 'S' THEN 'sequence' ELSE 'index' END AS kind, pg_get_userbyid(c.relowner) AS owner",
    details: "pg_size_pretty(pg_table_size(c.oid)) AS size, array_to_string(c.reloptions, ', ') AS options, \
        obj_description(c.oid, 'pg_class') AS description",
    from: "pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace",
    filter: "c.relkind IN ('r', 'p', 'v', 'm', 'S')",
    name: "c.relname",
    visible: Some("pg_table_is_visible(c.oid)"),
    own: OWN_SCHEMA,
};

const fn relations(names: Names, filter: &'static str) -> Listing {
    Listing {
        names,
        filter,
        ..RELATIONS
    }
}

pub(super) const TABLES: Listing = relations(Names::Relations, "c.relkind IN ('r', 'p')");
pub(super) const VIEWS: Listing = relations(Names::Views, "c.relkind = 'v'");
pub(super) const MATERIALIZED_VIEWS: Listing = relations(Names::Views, "c.relkind = 'm'");
pub(super) const SEQUENCES: Listing = relations(Names::Sequences, "c.relkind = 'S'");
pub(super) const INDEXES: Listing = Listing {
    columns: "n.nspname AS schema, c.relname AS name, t.relname AS \"table\", m.amname AS method",
    details: "pg_size_pretty(pg_relation_size(c.oid)) AS size, pg_get_indexdef(c.oid) AS definition, \
        obj_description(c.oid, 'pg_class') AS description",
    from: "pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
        JOIN pg_catalog.pg_index i ON i.indexrelid = c.oid JOIN pg_catalog.pg_class t ON t.oid = i.indrelid \
        LEFT JOIN pg_catalog.pg_am m ON m.oid = c.relam",
    ..relations(Names::Indexes, "true")
};
pub(super) const PRIVILEGES: Listing = Listing {
    columns: "n.nspname AS schema, c.relname AS name, array_to_string(c.relacl, E'\\n') AS privileges, \
        (SELECT string_agg(p.polname, E'\\n' ORDER BY p.polname) FROM pg_catalog.pg_policy p \
        WHERE p.polrelid = c.oid) AS policies",
    details: "pg_get_userbyid(c.relowner) AS owner",
    ..RELATIONS
};
pub(super) const FUNCTIONS: Listing = Listing {
    names: Names::Functions,
    columns: "n.nspname AS schema, p.proname AS name, coalesce(pg_get_function_arguments(p.oid), \
        (SELECT string_agg(format_type(a.type::oid, NULL), ', ' ORDER BY a.place) \
        FROM unnest(string_to_array(p.proargtypes::text, ' ')) WITH ORDINALITY AS a (type, place))) AS arguments, \
        coalesce(pg_get_function_result(p.oid), format_type(p.prorettype, NULL)) AS result, CASE p.prokind WHEN 'p' THEN 'procedure' \
        WHEN 'a' THEN 'aggregate' WHEN 'w' THEN 'window' ELSE 'function' END AS kind",
    details: "pg_get_userbyid(p.proowner) AS owner, obj_description(p.oid, 'pg_proc') AS description",
    from: "pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace",
    filter: "true",
    name: "p.proname",
    visible: Some("pg_function_is_visible(p.oid)"),
    own: OWN_SCHEMA,
};
pub(super) const TYPES: Listing = Listing {
    names: Names::Types,
    columns: "n.nspname AS schema, t.typname AS name, CASE t.typtype WHEN 'e' THEN 'enum' WHEN 'c' THEN 'composite' \
        WHEN 'd' THEN 'domain' WHEN 'r' THEN 'range' WHEN 'm' THEN 'multirange' WHEN 'p' THEN 'pseudo' \
        ELSE 'base' END AS kind",
    details: "(SELECT string_agg(e.enumlabel, ', ' ORDER BY e.enumsortorder) FROM pg_catalog.pg_enum e \
        WHERE e.enumtypid = t.oid) AS labels, obj_description(t.oid, 'pg_type') AS description",
    from: "pg_catalog.pg_type t JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace \
        LEFT JOIN pg_catalog.pg_class c ON c.oid = t.typrelid",
    filter: "t.typcategory <> 'A' AND coalesce(c.relkind = 'c', true)",
    name: "t.typname",
    visible: Some("pg_type_is_visible(t.oid)"),
    own: "t.typtype IN ('c', 'd', 'e') AND n.nspname NOT IN ('pg_catalog', 'information_schema')",
};
pub(super) const DOMAINS: Listing = Listing {
    columns: "n.nspname AS schema, t.typname AS name, format_type(t.typbasetype, t.typtypmod) AS type, \
        NOT t.typnotnull AS nullable, t.typdefault AS \"default\", (SELECT string_agg(pg_get_constraintdef(k.oid), ' ') \
        FROM pg_catalog.pg_constraint k WHERE k.contypid = t.oid) AS checks",
    details: "obj_description(t.oid, 'pg_type') AS description",
    filter: "t.typtype = 'd'",
    ..TYPES
};
pub(super) const GRAPHS: Listing = Listing {
    names: Names::Graphs,
    columns: "n.nspname AS schema, g.name, g.owner",
    details: "g.definition",
    from: "pg_catalog.ndb_property_graphs g JOIN pg_catalog.pg_namespace n ON n.nspname = g.schema_name",
    filter: "true",
    name: "g.name",
    visible: Some("n.nspname = ANY (current_schemas(true))"),
    own: "true",
};
pub(super) const SCHEMAS: Listing = Listing {
    names: Names::Schemas,
    columns: "n.nspname AS name, pg_get_userbyid(n.nspowner) AS owner",
    details: "array_to_string(n.nspacl, E'\\n') AS privileges, obj_description(n.oid, 'pg_namespace') AS description",
    from: "pg_catalog.pg_namespace n",
    filter: "true",
    name: "n.nspname",
    visible: None,
    own: "n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'",
};
pub(super) const ROLES: Listing = Listing {
    names: Names::Roles,
    columns: "r.rolname AS name, concat_ws(', ', CASE WHEN r.rolsuper THEN 'superuser' END, \
        CASE WHEN r.rolcanlogin THEN 'login' END, CASE WHEN r.rolcreaterole THEN 'create role' END, \
        CASE WHEN r.rolcreatedb THEN 'create database' END, CASE WHEN r.rolbypassrls THEN 'bypass RLS' END) AS attributes, \
        (SELECT string_agg(pg_get_userbyid(m.roleid), ', ' ORDER BY m.roleid) FROM pg_catalog.pg_auth_members m \
        WHERE m.member = r.oid) AS member_of",
    details: "r.rolconnlimit AS connection_limit, r.rolvaliduntil AS valid_until",
    from: "pg_catalog.pg_roles r",
    name: "r.rolname",
    own: "r.rolname !~ '^pg_'",
    ..SCHEMAS
};
pub(super) const EXTENSIONS: Listing = Listing {
    names: Names::Extensions,
    columns: "e.extname AS name, e.extversion AS version, n.nspname AS schema",
    details: "pg_get_userbyid(e.extowner) AS owner",
    from: "pg_catalog.pg_extension e JOIN pg_catalog.pg_namespace n ON n.oid = e.extnamespace",
    name: "e.extname",
    own: "true",
    ..SCHEMAS
};
pub(super) const SETTINGS: Listing = Listing {
    names: Names::Settings,
    columns: "s.name, s.setting AS value",
    details: "s.short_desc AS description",
    from: "pg_catalog.pg_settings s",
    name: "lower(s.name)",
    own: "true",
    ..SCHEMAS
};
pub(super) const DATABASES: Listing = Listing {
    names: Names::Databases,
    columns: "d.datname AS name, pg_get_userbyid(d.datdba) AS owner",
    details: "pg_size_pretty(pg_database_size(d.oid)) AS size, d.datconnlimit AS connection_limit, \
        array_to_string(d.datacl, E'\\n') AS privileges",
    from: "pg_catalog.pg_database d",
    name: "d.datname",
    own: "true",
    ..SCHEMAS
};

/// What follows the columns of a relation: a title, and the query of its lines. `{}` is the relation's OID.
#[rustfmt::skip]
const SECTIONS: &[(&str, &str)] = &[
    ("Options", "SELECT array_to_string(reloptions, ', ') FROM pg_catalog.pg_class WHERE oid = {}"),
    ("Embeddings", "SELECT e.column_name || ' EMBED (' || e.source_column || ') USING ' || e.model \
        FROM pg_catalog.ndb_embeddings e JOIN pg_catalog.pg_namespace n ON n.nspname = e.schema_name \
        JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = e.table_name WHERE c.oid = {} ORDER BY 1"),
    ("Indexes", "SELECT c.relname || CASE WHEN i.indisprimary THEN ' PRIMARY KEY' WHEN i.indisunique THEN ' UNIQUE' ELSE '' END \
        || ' ' || substring(pg_get_indexdef(c.oid) FROM ' (USING .*)$') FROM pg_catalog.pg_index i \
        JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid WHERE i.indrelid = {} ORDER BY i.indisprimary DESC, 1"),
    ("Constraints", "SELECT conname || ' ' || pg_get_constraintdef(oid) FROM pg_catalog.pg_constraint \
        WHERE conrelid = {} AND contype IN ('c', 'f', 'x') ORDER BY 1"),
    ("Referenced by", "SELECT c.relname || ' ' || pg_get_constraintdef(k.oid) FROM pg_catalog.pg_constraint k \
        JOIN pg_catalog.pg_class c ON c.oid = k.conrelid WHERE k.confrelid = {} ORDER BY 1"),
    ("Policies", "SELECT concat(p.polname, CASE WHEN NOT p.polpermissive THEN ' AS RESTRICTIVE' END, \
        ' FOR ' || CASE p.polcmd WHEN 'r' THEN 'SELECT' WHEN 'a' THEN 'INSERT' WHEN 'w' THEN 'UPDATE' WHEN 'd' THEN 'DELETE' END, \
        ' TO ' || (SELECT string_agg(r.rolname, ', ' ORDER BY r.rolname) FROM pg_catalog.pg_roles r WHERE r.oid = ANY (p.polroles)), \
        ' USING ' || pg_get_expr(p.polqual, p.polrelid), \
        ' WITH CHECK ' || pg_get_expr(p.polwithcheck, p.polrelid), \
        CASE WHEN NOT c.relrowsecurity THEN ' (row security is off)' END) FROM pg_catalog.pg_policy p \
        JOIN pg_catalog.pg_class c ON c.oid = p.polrelid WHERE p.polrelid = {} ORDER BY 1"),
    ("Masks", "SELECT column_name || ' MASK (' || expression || ')' FROM pg_catalog.ndb_masks WHERE relid = {} ORDER BY 1"),
    ("Restricted access", "SELECT 'granted' FROM pg_catalog.ndb_restricted_access a \
        JOIN pg_catalog.pg_namespace n ON n.nspname = a.schema_name \
        JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = a.name WHERE a.kind = 'TABLE' AND c.oid = {}"),
    ("Triggers", "SELECT substring(pg_get_triggerdef(oid) FROM 'TRIGGER (.*)$') FROM pg_catalog.pg_trigger \
        WHERE tgrelid = {} AND NOT tgisinternal ORDER BY 1"),
    ("Change streams", "SELECT name FROM pg_catalog.ndb_streams WHERE relid = {} ORDER BY 1"),
    ("Partition key", "SELECT pg_get_partkeydef(oid) FROM pg_catalog.pg_class WHERE oid = {} AND relkind = 'p'"),
    ("Partitions", "SELECT c.relname || ' ' || pg_get_expr(c.relpartbound, c.oid) FROM pg_catalog.pg_inherits h \
        JOIN pg_catalog.pg_class c ON c.oid = h.inhrelid WHERE h.inhparent = {} ORDER BY 1"),
    ("Definition", "SELECT CASE WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(oid) \
        WHEN relkind IN ('i', 'I') THEN pg_get_indexdef(oid) END FROM pg_catalog.pg_class WHERE oid = {}"),
    ("Description", "SELECT obj_description({}, 'pg_class')"),
];

/// Quotes a text as a SQL string literal.
pub(super) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// The parts of a pattern between its dots, as patterns of `LIKE`. Outside of double quotes, letters are folded.
fn like_patterns(pattern: &str) -> Vec<String> {
    let (mut parts, mut part, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut characters = pattern.chars().peekable();
    while let Some(c) = characters.next() {
        match c {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => part.push(c),
            '"' => is_quoted = !is_quoted,
            '%' | '_' | '\\' => part.extend(['\\', c]),
            _ if is_quoted => part.push(c),
            '*' => part.push('%'),
            '?' => part.push('_'),
            '.' => parts.push(std::mem::take(&mut part)),
            _ => part.push(c.to_ascii_lowercase()),
        }
    }
    parts.push(part);
    parts
}

impl Listing {
    fn query(&self, columns: &str, pattern: Option<&str>, has_system: bool) -> String {
        let mut parts = pattern.map(like_patterns).unwrap_or_default();
        let mut conditions = vec![self.filter.to_owned()];
        let like = |column, pattern: &str| format!("{column} LIKE {}", literal(pattern));
        match self.visible {
            Some(_) if parts.len() > 1 => conditions.push(like("n.nspname", &parts.remove(0))),
            visible => conditions.extend(visible.map(str::to_owned)),
        }
        match pattern {
            Some(_) => conditions.push(like(self.name, &parts.join("."))),
            None if has_system => {}
            None => conditions.push(self.own.to_owned()),
        }
        let (from, conditions) = (self.from, conditions.join(" AND "));
        format!("SELECT {columns} FROM {from} WHERE {conditions} ORDER BY 1, 2")
    }
}

impl Shell {
    pub(super) async fn list(
        &mut self,
        of: &Listing,
        pattern: Option<&str>,
        modifiers: Modifiers,
    ) -> Outcome {
        let columns = if modifiers.has_details {
            format!("{}, {}", of.columns, of.details)
        } else {
            of.columns.to_owned()
        };
        let sql = of.query(&columns, pattern, modifiers.has_system);
        let text = self.result(&qualified(&sql), true).await?;
        self.output.show(&text)
    }

    /// Runs `\d`. Machine-readable output formats show only the columns of a relation.
    pub(super) async fn describe(
        &mut self,
        pattern: Option<&str>,
        modifiers: Modifiers,
    ) -> Outcome {
        let Some(name) = pattern else {
            return self.list(&RELATIONS, None, modifiers).await;
        };
        let columns = format!(
            "{}, c.oid, 'engine=document' = ANY (c.reloptions)",
            RELATIONS.columns
        );
        let sql = relations(Names::Relations, "true").query(&columns, pattern, true);
        let found = self.fetch_text(&sql).await?;
        if found.is_empty() {
            let message = format!("no relation matches \"{name}\"\n  \\d lists the relations");
            return Err(Stop::Command(message));
        }
        let mut texts = Vec::new();
        for relation in &found {
            let [schema, name, kind, _, oid, has_documents] = &relation[..] else {
                continue;
            };
            let name = format!("{}.{}", quoted(schema), quoted(name));
            let sql = match has_documents.as_str() {
                "t" => format!("DESCRIBE {name}"),
                _ => columns_query(oid, modifiers),
            };
            let mut text = self.result(&qualified(&sql), false).await?;
            if self.output.format.is_table() {
                text = format!("{kind} {name}\n{text}{}", self.sections(oid).await?);
            }
            texts.push(text);
        }
        let separator = if self.output.format.is_table() {
            "\n"
        } else {
            ""
        };
        self.output.show(&texts.join(separator))
    }

    async fn sections(&mut self, oid: &str) -> Outcome<String> {
        let mut text = String::new();
        for (title, sql) in SECTIONS {
            let rows = self.fetch_text(&sql.replace("{}", oid)).await?;
            let lines = rows.iter().flatten().flat_map(|text| text.lines());
            let lines = String::from_iter(lines.map(|line| format!("    {}\n", line.trim_end())));
            if !lines.is_empty() {
                text += &format!("{title}:\n{lines}");
            }
        }
        Ok(text)
    }

    /// Runs `\sf`, which shows all overloads of a function, or the one with the given argument types.
    pub(super) async fn show_function(&mut self, name: &str) -> Outcome {
        let own = Listing {
            filter: OWN_SCHEMA,
            ..FUNCTIONS
        };
        let sql = if name.contains('(') {
            format!("SELECT pg_get_functiondef({}::regprocedure)", literal(name))
        } else {
            own.query("pg_get_functiondef(p.oid), p.oid", Some(name), true)
        };
        self.show_definitions(&sql, "function", name).await
    }

    pub(super) async fn show_view(&mut self, name: &str) -> Outcome {
        let columns = "'CREATE ' || CASE c.relkind WHEN 'm' THEN 'MATERIALIZED' ELSE 'OR REPLACE' END || ' VIEW ' \
            || quote_ident(n.nspname) || '.' || quote_ident(c.relname) || E' AS\\n' || pg_get_viewdef(c.oid), c.oid";
        let sql =
            relations(Names::Views, "c.relkind IN ('v', 'm')").query(columns, Some(name), true);
        self.show_definitions(&sql, "view", name).await
    }

    async fn show_definitions(&mut self, sql: &str, kind: &str, name: &str) -> Outcome {
        let rows = self.fetch_text(sql).await?;
        let definitions = rows
            .iter()
            .flat_map(|row| row.first())
            .filter(|d| !d.is_empty());
        let text = String::from_iter(definitions.map(|text| format!("{}\n", text.trim_end())));
        if text.is_empty() {
            Err(Stop::Command(format!(
                "no {kind} with a definition matches \"{name}\""
            )))
        } else {
            self.output.show(&text)
        }
    }
}

fn columns_query(oid: &str, modifiers: Modifiers) -> String {
    let details = if modifiers.has_details {
        ", col_description(a.attrelid, a.attnum) AS description"
    } else {
        ""
    };
    format!(
        "SELECT a.attname AS \"column\", format_type(a.atttypid, a.atttypmod) AS type, NOT a.attnotnull AS nullable, \
         CASE WHEN a.attidentity = 'a' THEN 'generated always as identity' \
         WHEN a.attidentity = 'd' THEN 'generated by default as identity' \
         WHEN a.attgenerated = 's' THEN 'generated always as ' || pg_get_expr(d.adbin, d.adrelid) \
         ELSE pg_get_expr(d.adbin, d.adrelid) END AS \"default\"{details} FROM pg_catalog.pg_attribute a \
         LEFT JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum \
         WHERE a.attrelid = {oid} AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_follow_psql() {
        assert_eq!(like_patterns("App.or_*"), ["app", "or\\_%"]);
        assert_eq!(like_patterns("\"A.*\"\"\"?"), ["A.*\"_"]);
    }
}
