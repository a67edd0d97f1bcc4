//! Names in scope: relations of a FROM clause and their columns.

pub(super) use nodedb_sql::name::lowered as fold_case;

use std::sync::Arc;

use nodedb_expr::catalog::similar;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{ColumnId, Scan};

use nodedb_types::schema::POINT_ID;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::Ident;

use super::resolve::{self, Renamed};
use super::{Binder, document, history, resolution, system_column, variable};

/// A column that a query can name.
#[derive(Clone, Debug)]
pub(super) struct NamedColumn {
    pub name: String,
    pub id: ColumnId,
    pub data_type: DataType,
}

/// A relation of a FROM clause.
#[derive(Clone, Debug)]
pub(super) struct NamedRelation {
    pub name: String,
    /// The schema with which the query may qualify this table or view, as in `public.t.a`. `None` if it has an alias or is
    /// another kind of `FROM` item.
    pub schema: Option<String>,
    pub columns: Vec<NamedColumn>,
    /// This relation's join columns in a `JOIN … USING`. `*` and unqualified names skip them, and use the join's single
    /// merged column instead.
    pub merged: Vec<ColumnId>,
    /// The relation's scan, if the relation is a table.
    pub scan: Option<Arc<Scan>>,
    /// The relation's definition, if it is a view.
    pub view: Option<Arc<nodedb_types::schema::View>>,
    /// Whether the relation is a scalar function in `FROM`. If so, the relation's name can be used as an expression for the
    /// function's value.
    pub scalar: bool,
    /// The column that holds the document, in a document table. A name that is not a column resolves to a field of this
    /// document.
    pub document: Option<ColumnId>,
    pub renamed: Renamed,
    /// The table or view that it reads. It is set only while the names of a definition are resolved.
    pub source: Option<nodedb_types::RelationName>,
    /// The system columns, such as `tableoid`, if this `FROM` item is not a direct table scan. A query can name them, but
    /// `*` does not include them.
    pub system: Vec<NamedColumn>,
}

/// The relations and merged join columns that a query's `FROM` clause brings into scope.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    pub relations: Vec<NamedRelation>,
    /// The columns merged by `USING` and `NATURAL` joins, starting with the outermost join.
    pub merged: Vec<MergedColumn>,
}

/// A column that a join has merged from both of its sides.
#[derive(Clone, Debug)]
pub(super) struct MergedColumn {
    pub column: NamedColumn,
    /// The index of the join's leftmost table among the scope's relations. `SELECT *` lists this `USING` column just before
    /// the columns of that table.
    pub before: usize,
}

impl NamedRelation {
    /// Whether a name, optionally qualified by a schema, refers to this relation.
    pub fn is_called(&self, schema: Option<&str>, name: &str) -> bool {
        self.name == name && (schema.is_none() || self.schema.as_deref() == schema)
    }

    /// Whether the names of the two relations conflict, so that they cannot appear in the same `FROM` clause.
    pub fn is_confused_with(&self, other: &NamedRelation) -> bool {
        let have_schemas = self.schema.is_some() && other.schema.is_some();
        self.name == other.name && (!have_schemas || self.schema == other.schema)
    }
}

impl Scope {
    /// Appends the scope of the next `FROM` item to this scope.
    pub(super) fn append(&mut self, mut right: Scope) {
        for merged in &mut right.merged {
            merged.before += self.relations.len();
        }
        self.merged.extend(right.merged);
        self.relations.extend(right.relations);
    }

    pub(super) fn merged_columns(&self) -> impl Iterator<Item = &NamedColumn> {
        self.merged.iter().map(|merged| &merged.column)
    }

    /// The columns that a name can mean; `relation`: the schema and the name before it.
    fn find(&self, relation: Option<(Option<&str>, &str)>, column: &str) -> Vec<&NamedColumn> {
        let mut found = Vec::new();
        if relation.is_none() {
            found.extend(self.merged_columns().filter(|c| c.name == column));
        }
        for r in &self.relations {
            if relation.is_some_and(|(schema, name)| !r.is_called(schema, name)) {
                continue;
            }
            let open = |c: &&NamedColumn| relation.is_some() || !r.merged.contains(&c.id);
            found.extend(r.columns.iter().filter(|c| c.name == column).filter(open));
        }
        if relation.is_none() && found.is_empty() {
            let named = self
                .relations
                .iter()
                .filter(|r| r.scalar && r.name == column);
            found.extend(named.filter_map(|r| r.columns.first()));
        }
        found
    }

    /// The hidden columns that the name [`POINT_ID`] can mean.
    fn point_ids(&self, relation: Option<(Option<&str>, &str)>) -> Vec<NamedColumn> {
        let is_meant =
            |r: &&NamedRelation| relation.is_none_or(|(schema, name)| r.is_called(schema, name));
        let column = |r: &NamedRelation| {
            let scan = r.scan.as_ref()?;
            Some(NamedColumn {
                name: POINT_ID.to_owned(),
                id: scan.columns[scan.collection.point_id()?],
                data_type: DataType::Uuid,
            })
        };
        let relations = self.relations.iter().filter(is_meant);
        relations.filter_map(column).collect()
    }

    /// Adds the relation `name` for `USING (a, b) AS name`. It exposes the join's merged columns by qualified name only, so
    /// `*` does not change.
    pub(super) fn name_merged(&mut self, name: String, names: &[String]) -> Result<()> {
        if self.relations.iter().any(|r| r.name == name) {
            return Err(Failure::new(
                SqlState::DuplicateAlias,
                format!("table name \"{name}\" specified more than once"),
            ));
        }
        let own = |c: &&NamedColumn| names.contains(&c.name);
        let columns: Vec<NamedColumn> = self.merged_columns().filter(own).cloned().collect();
        self.relations.push(NamedRelation {
            name,
            schema: None,
            merged: columns.iter().map(|c| c.id).collect(),
            columns,
            scan: None,
            view: None,
            scalar: false,
            document: None,
            renamed: Renamed::default(),
            source: None,
            system: Vec::new(),
        });
        Ok(())
    }

    /// The columns that `*` stands for.
    pub(super) fn star(&self) -> Vec<NamedColumn> {
        let mut all = Vec::new();
        for (at, relation) in self.relations.iter().enumerate() {
            let merged = self.merged.iter().filter(|merged| merged.before == at);
            all.extend(merged.map(|merged| merged.column.clone()));
            let own = relation.columns.iter();
            all.extend(own.filter(|c| !relation.merged.contains(&c.id)).cloned());
        }
        all
    }
}

impl Binder<'_> {
    /// Returns the expression for a column's value. `outer` is true if the column belongs to an enclosing query.
    pub(super) fn value_of(&self, column: &NamedColumn, outer: bool) -> Expr {
        let computed = self
            .statement
            .columns
            .merged_values
            .get(&column.id)
            .cloned();
        let value = computed.unwrap_or(Expr::column(column.id, column.data_type));
        value.replace(&|part| match *part {
            Expr::Column { id, data_type, .. } => Some(Expr::Column {
                id,
                data_type,
                outer,
            }),
            _ => None,
        })
    }

    /// Binds a column reference, which may be qualified, as in `t.a`.
    pub(super) fn column(&mut self, parts: &[Ident]) -> Result<Expr> {
        if let Some(variable) = variable::reference(self, parts)? {
            return Ok(variable);
        }
        let (schema, relation, column) = match parts {
            [column] => (None, None, column),
            [relation, column] => (None, Some(fold_case(relation)), column),
            [schema, relation, column] => {
                let schema = self.source.path.qualifier(&fold_case(schema)).to_owned();
                (Some(schema), Some(fold_case(relation)), column)
            }
            _ => return self.long_name(parts),
        };
        let span = parts[0].span;
        let name = fold_case(column);
        for depth in 0..self.levels.scopes.len() {
            let scope = &self.levels.scopes[self.levels.scopes.len() - 1 - depth];
            let wanted = relation.as_deref().map(|name| (schema.as_deref(), name));
            let is_called =
                |r: &&NamedRelation| wanted.is_some_and(|(schema, name)| r.is_called(schema, name));
            if scope.relations.iter().filter(is_called).count() > 1 {
                let wanted = relation.unwrap_or_default();
                let message = format!("table reference \"{wanted}\" is ambiguous");
                return Err(self.at(Failure::new(SqlState::AmbiguousAlias, message), span));
            }
            let is_system_time = nodedb_types::history::column_named(&name).is_some();
            let is_system = system_column::is_name(&name)
                && (wanted.is_some() || !system_column::yields_to_outer(self, &name))
                || !system_column::is_name(&name)
                    && scope
                        .relations
                        .iter()
                        .flat_map(|own| &own.system)
                        .any(|own| own.name == name);
            if (is_system_time || is_system) && scope.find(wanted, &name).is_empty() {
                let owners = scope
                    .relations
                    .iter()
                    .filter(|r| wanted.is_none() || is_called(r));
                let owners = owners.cloned().collect::<Vec<_>>();
                let found = if is_system_time {
                    history::system_time_column(self, &owners, &name, depth)
                } else {
                    system_column::find(self, &owners, &name, depth)
                };
                if let Some(found) = found.map_err(|f| self.at(f, span))? {
                    return Ok(found);
                }
            }
            let scope = &self.levels.scopes[self.levels.scopes.len() - 1 - depth];
            let mut found = scope.find(wanted, &name);
            let point_ids = if found.is_empty() && name == POINT_ID {
                scope.point_ids(wanted)
            } else {
                Vec::new()
            };
            found.extend(&point_ids);
            match found[..] {
                [] if scope.relations.iter().any(|r| r.document.is_some()) => {
                    let scope = scope.clone();
                    let field = document::field_named(self, &scope, depth, parts);
                    if let Some(field) = field.map_err(|f| self.at(f, span))? {
                        return Ok(field);
                    }
                }
                [] => {}
                [column] => {
                    let found = self.value_of(column, depth > 0);
                    let id = column.id;
                    self.statement.permissions.names(id);
                    resolution::record_column(&mut self.definition, &self.levels, depth, id, None);
                    resolve::note_column(self, parts, parts.len() - 1, depth, id);
                    return Ok(found);
                }
                _ => {
                    let failure = Failure::new(
                        SqlState::AmbiguousColumn,
                        format!("column reference \"{name}\" is ambiguous"),
                    );
                    return Err(self.at(failure, span));
                }
            }
        }
        if relation.is_none()
            && let Some(row) = self.whole_row(parts)?
        {
            return Ok(row);
        }
        Err(self.at(
            self.no_column(schema.as_deref(), relation.as_deref(), &name),
            span,
        ))
    }

    /// The name of a document field, or of a column with its database.
    fn long_name(&mut self, parts: &[Ident]) -> Result<Expr> {
        for depth in 0..self.levels.scopes.len() {
            let scope = self.levels.scopes[self.levels.scopes.len() - 1 - depth].clone();
            if let Some(field) = document::field_named(self, &scope, depth, parts)? {
                return Ok(field);
            }
        }
        match parts {
            [database, rest @ ..]
                if rest.len() == 3
                    && fold_case(database) == self.context.session.database
                    && super::notation::is_allowed(self) =>
            {
                self.column(rest)
            }
            _ => Err(Failure::unsupported(
                "a column name of more than three parts here",
            )),
        }
    }

    /// Whether a name means a declared column of any relation in scope.
    pub(super) fn has_column(&self, parts: &[String]) -> bool {
        let (relation, name) = match parts {
            [name] => (None, name),
            [relation, name] => (Some((None, &**relation)), name),
            [schema, relation, name] => (Some((Some(&**schema), &**relation)), name),
            _ => return false,
        };
        let mut scopes = self.levels.scopes.iter();
        scopes.any(|scope| !scope.find(relation, name).is_empty())
    }

    /// Whether an unqualified name is a column of a relation in the innermost query.
    pub(super) fn is_own_column(&self, name: &str) -> bool {
        let own = self.levels.scopes.last();
        own.is_some_and(|scope| !scope.find(None, name).is_empty())
    }

    fn no_column(&self, schema: Option<&str>, relation: Option<&str>, name: &str) -> Failure {
        let relations = || self.levels.scopes.iter().rev().flat_map(|s| &s.relations);
        if let Some(wanted) = relation
            && !relations().any(|r| r.is_called(schema, wanted))
        {
            let failure = Failure::new(
                SqlState::UndefinedTable,
                format!("missing FROM-clause entry for table \"{wanted}\""),
            );
            return match similar(wanted, relations().map(|r| r.name.as_str())) {
                Some(near) => failure.with_hint(format!("Perhaps you meant \"{near}\".")),
                None => failure,
            };
        }
        if let Some(failure) = system_column::refusal(self, name) {
            return failure;
        }
        let shown = match relation {
            Some(relation) => format!("column {relation}.{name} does not exist"),
            None => format!("column \"{name}\" does not exist"),
        };
        let failure = Failure::new(SqlState::UndefinedColumn, shown);
        let candidates: Vec<(String, &str)> = relations()
            .filter(|r| relation.is_none_or(|wanted| wanted == r.name))
            .flat_map(|r| {
                r.columns
                    .iter()
                    .map(|c| (format!("{}.{}", r.name, c.name), c.name.as_str()))
            })
            .collect();
        match similar(name, candidates.iter().map(|(_, column)| *column)) {
            Some(near) => {
                let full = candidates.iter().find(|(_, column)| *column == near);
                let full = full.map_or(near, |(full, _)| full.as_str());
                failure.with_hint(format!(
                    "Perhaps you meant to reference the column \"{full}\"."
                ))
            }
            None => failure,
        }
    }

    /// Looks up a relation in scope by name, for `t.*` and for functions that take a relation.
    pub(super) fn relation_in_scope(
        &self,
        schema: Option<&str>,
        name: &str,
    ) -> Option<&NamedRelation> {
        let mut scopes = self.levels.scopes.iter().rev();
        scopes.find_map(|s| s.relations.iter().find(|r| r.is_called(schema, name)))
    }
}
