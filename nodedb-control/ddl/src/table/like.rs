//! `CREATE TABLE t (LIKE other INCLUDING …)`.
//!
//! [`expand`] replaces each `LIKE` by the definitions that it copies.

use std::sync::Arc;

use nodedb_expr::array::is_tile_index;
use nodedb_expr::collation::declared_columns;
use nodedb_query::{Operands, Rename};
use nodedb_sql::build::Sql;
use nodedb_sql::name::{ident, written as written_name};
use nodedb_sql::sql;
use nodedb_sql::statement::index::{CreateIndex, Element};
use nodedb_sql::statement::sequence::{self, SequenceOption};
use nodedb_sql::statement::table::{
    Attributes, ColumnClause, ColumnDefinition, Constraint, ConstraintKind, CreateTable, Exclude,
};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::comment::{Comments, Described};
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, Column, Failure, Index, RelationName, Result, budget};
use sqlparser::ast::{Expr, Ident};

use crate::change::DdlContext;

/// A `CREATE TABLE` with its `LIKE` clauses expanded, and the indexes to create on the new table.
pub struct Expanded {
    pub table: CreateTable,
    /// The indexes to create on the new table, each with its comments.
    pub indexes: Vec<(CreateIndex, Comments)>,
    /// The comments of columns, by their names, and of the table's parts.
    columns: Vec<(String, String)>,
    parts: Comments,
    /// The comments of unique constraints, by their columns.
    unique: Vec<(String, Comments)>,
}

impl Expanded {
    /// Gives a table made by `CREATE TABLE … LIKE` the comments (`COMMENT ON`) that were copied from the source table.
    /// `indexes` are the indexes of the new table's unique constraints, which get their comments too.
    pub fn describe(self, table: &mut Collection, indexes: &mut [Index]) {
        table.comments = self.parts;
        for (name, text) in self.columns {
            if let Some(at) = table.column(&name) {
                table.comments.insert(Described::Column(at), text);
            }
        }
        for (names, comments) in self.unique {
            let is_meant = |index: &&mut Index| table.names_of(&index.columns) == names;
            if let Some(index) = indexes.iter_mut().find(is_meant) {
                index.comments = comments;
            }
        }
    }
}

/// Replaces each `LIKE` clause of a `CREATE TABLE` with the definitions that it copies.
pub fn expand(create: &CreateTable, ddl: &DdlContext) -> Result<Expanded> {
    let mut expanded = Expanded {
        table: create.clone(),
        indexes: Vec::new(),
        columns: Vec::new(),
        parts: Comments::new(),
        unique: Vec::new(),
    };
    let catalog = ddl.catalog();
    let mut added = 0;
    for like in budget::ticking(&create.likes) {
        let source = catalog.relation(&like.source)?;
        let view = catalog.view(&source).map(|view| &view.access);
        let access = view.or(catalog.collection(&source).map(|table| &table.access));
        if access.is_some_and(|access| {
            !access
                .allows(ObjectKind::Table, &ddl.who())
                .has(Privilege::Select)
        }) {
            return Err(nodedb_expr::name::denied("table", &source));
        }
        let columns: Result<Vec<_>> = match catalog.view(&source) {
            Some(view) => view
                .columns
                .iter()
                .map(|(name, t)| plain(&Column::new(name.clone(), *t), &catalog))
                .collect(),
            None if access.is_none()
                && catalog
                    .user_type(&catalog.type_name(&like.source)?)
                    .is_some() =>
            {
                let (_, columns) = super::typed::composite(&catalog, &like.source)?;
                columns.iter().map(|own| plain(own, &catalog)).collect()
            }
            None => {
                let copied = Copied {
                    source: catalog.require(&source)?,
                    name: &catalog.new_relation(&create.name)?,
                    options: &like.included,
                    ddl,
                };
                expanded.indexes.extend(copied.indexes()?);
                expanded.table.constraints.extend(copied.constraints()?);
                if copied.has("comments") {
                    copied.comments(&mut expanded);
                }
                copied
                    .source
                    .shown()
                    .map(|(at, _)| copied.column(at))
                    .collect()
            }
        };
        let (at, columns) = (like.position + added, columns?);
        added += columns.len();
        expanded.table.columns.splice(at..at, columns);
    }
    Ok(expanded)
}

/// Copies parts of a source table's definition to another table, as `LIKE` does.
pub(super) struct Copied<'a> {
    pub source: &'a Arc<Collection>,
    /// The name of the table that receives the copied definitions: a new table made with `LIKE`, or a partition.
    pub name: &'a RelationName,
    pub options: &'a [&'a str],
    pub ddl: &'a DdlContext,
}

impl Copied<'_> {
    fn has(&self, option: &str) -> bool {
        self.options.contains(&option)
    }

    /// Parses `text`, a stored expression of the source table, such as a check constraint. References to the source table
    /// are changed to the target table.
    pub fn expression(&self, text: &str) -> Result<Expr> {
        let rename = Rename {
            table: self.source.name.clone(),
            column: None,
            to: self.name.to_string(),
            schema: None,
        };
        let renamed = self
            .ddl
            .bind(|context| nodedb_query::renamed_expression(self.source, text, &rename, context));
        // The text now has the name of the target table, with the columns of the source.
        let target = Collection {
            name: self.name.clone(),
            ..Collection::clone(self.source)
        };
        (self.ddl.catalog()).parse_stored(&renamed?, Operands::Row(&target))
    }

    pub fn names(&self, columns: &[usize]) -> Vec<Ident> {
        columns
            .iter()
            .map(|at| ident(&self.source.columns[*at].name))
            .collect()
    }

    pub fn column(&self, at: usize) -> Result<ColumnDefinition> {
        let (column, catalog) = (&self.source.columns[at], self.ddl.catalog());
        let mut definition = plain(column, &catalog)?;
        let is_its = |s: &Sequence| s.owner.is_some_and(|o| o.is_identity && o.column == at);
        let sequence = catalog
            .sequences_of(self.source.id)
            .find(|s| is_its(&s.definition));
        definition.clauses.extend(
            match (column.identity, sequence, column.default.as_deref()) {
                (Some(identity), Some(sequence), _) if self.has("identity") => Some(
                    ColumnClause::Identity(identity, sequence_options(&sequence.definition)),
                ),
                (None, _, Some(value)) if column.is_generated && self.has("generated") => {
                    Some(ColumnClause::Generated(self.expression(value)?))
                }
                (None, _, Some(value)) if !column.is_generated && self.has("defaults") => Some(
                    ColumnClause::Default(catalog.parse_stored(value, Operands::None)?),
                ),
                // The default of an identity column is its sequence, which belongs to the source.
                _ => None,
            },
        );
        Ok(definition)
    }

    fn constraints(&self) -> Result<Vec<Constraint>> {
        let (source, mut constraints) = (self.source, Vec::new());
        for check in source.checks.iter().filter(|_| self.has("constraints")) {
            let kind = ConstraintKind::Check(self.expression(&check.condition)?);
            constraints.push(Constraint::new(Some(ident(&check.name)), kind));
        }
        if self.has("indexes") {
            let key = source
                .has_primary_key()
                .then(|| ConstraintKind::PrimaryKey(self.names(&source.key)));
            let catalog = self.ddl.catalog();
            constraints.extend(key.map(|kind| Constraint::new(None, kind)));
            for index in catalog
                .indexes_by_age(source.id)
                .into_iter()
                .filter(|index| index.is_constraint())
            {
                constraints.push(self.constraint_of(index)?);
            }
        }
        Ok(constraints)
    }

    /// Rebuilds the definition of the unique or exclusion constraint that `index` enforces, so that the constraint can be
    /// copied to another table.
    pub fn constraint_of(&self, index: &Index) -> Result<Constraint> {
        let (create, exclusion) = (self.index(index)?, index.properties.exclusion.as_ref());
        let kind = match exclusion.filter(|exclusion| !exclusion.is_unique) {
            None => {
                ConstraintKind::Unique(self.names(&declared_columns(self.source, &index.columns)))
            }
            Some(exclusion) => ConstraintKind::Exclude(Exclude {
                method: create.method,
                elements: create
                    .elements
                    .into_iter()
                    .zip(exclusion.operators.clone())
                    .collect(),
                condition: create.condition,
            }),
        };
        let attributes = Attributes {
            is_without_overlaps: false,
            is_primary: index.is_primary(),
            is_not_valid: false,
            timing: exclusion
                .map(|exclusion| exclusion.timing)
                .unwrap_or_default(),
            nulls_are_equal: create.nulls_are_equal,
            included: create.included,
            options: create.options,
        };
        Ok(Constraint {
            name: None,
            kind,
            attributes,
        })
    }

    /// Of what is copied.
    fn comments(&self, to: &mut Expanded) {
        let source = self.source;
        for (what, text) in &source.comments {
            let is_copied = match what {
                Described::Object => false,
                Described::Column(at) => {
                    let name = source.columns[*at].name.clone();
                    to.columns.push((name, text.clone()));
                    false
                }
                Described::Constraint(name) => {
                    self.has("constraints") && source.checks.iter().any(|c| c.name == *name)
                }
                Described::Key | Described::KeyIndex => self.has("indexes"),
                Described::Policy(_) => false,
            };
            if is_copied {
                to.parts.insert(what.clone(), text.clone());
            }
        }
        for index in self.ddl.catalog().indexes_of(source.id) {
            if self.has("indexes") && index.is_constraint() && !index.comments.is_empty() {
                let names = source.names_of(&declared_columns(source, &index.columns));
                to.unique.push((names, index.comments.clone()));
            }
        }
    }

    /// Builds the `CREATE INDEX` statement that copies `index` from the source table to the target table.
    pub fn index(&self, index: &Index) -> Result<CreateIndex> {
        let index = index.declared();
        let element = |(at, column): (usize, &usize)| {
            let (column, order) = (&self.source.columns[*column], index.declared_order(at));
            Ok(Element {
                // The name of a hidden column is its expression.
                value: if column.is_hidden {
                    self.expression(&column.name)?
                } else {
                    Expr::Identifier(ident(&column.name))
                },
                operator_class: index.declared_class(at).map(|class| ident(class).into()),
                class_options: Vec::new(),
                is_descending: order.descending.then_some(true),
                are_nulls_first: Some(order.nulls_first).filter(|first| *first != order.descending),
            })
        };
        Ok(CreateIndex {
            name: None,
            table: written_name(self.name),
            is_unique: index.unique.is_some(),
            if_not_exists: false,
            is_only: false,
            method: Some(ident(index.declared_method())),
            elements: index
                .columns
                .iter()
                .enumerate()
                .map(element)
                .collect::<Result<_>>()?,
            included: self.names(&index.included),
            options: [&index.options[..], &index.properties.storage].concat(),
            nulls_are_equal: index.unique.is_some_and(|unique| unique.nulls_are_equal),
            condition: index
                .condition
                .as_deref()
                .map(|text| self.expression(text))
                .transpose()?,
        })
    }

    /// Returns statements that copy the source table's indexes, except those that back constraints. The copies get new
    /// names.
    fn indexes(&self) -> Result<Vec<(CreateIndex, Comments)>> {
        let mut indexes = Vec::new();
        if !self.has("indexes") {
            return Ok(indexes);
        }
        for index in self
            .ddl
            .catalog()
            .indexes_by_age(self.source.id)
            .into_iter()
            .filter(|index| !index.is_constraint() && !is_tile_index(self.source, index))
        {
            let create = self.index(index)?;
            let comments = if self.has("comments") {
                index.comments.clone()
            } else {
                Comments::new()
            };
            indexes.push((create, comments));
        }
        Ok(indexes)
    }
}

/// A column with what every `LIKE` copies: its name, its type, its collation and `NOT NULL`.
pub(super) fn plain(column: &Column, catalog: &Snapshot) -> Result<ColumnDefinition> {
    let of = match column.domain.and_then(|id| catalog.type_by_id(id)) {
        Some(domain) if column.is_domain_array => sql!("{}[]", Sql::relation(&domain.name)),
        Some(domain) => Sql::relation(&domain.name),
        None => Sql::data_type(&column.data_type),
    };
    let cast = sql!("NULL::{}", of).expr()?;
    let Expr::Cast { data_type, .. } = cast else {
        return Err(Failure::internal("the name of a type is no type"));
    };
    Ok(ColumnDefinition {
        name: ident(&column.name),
        data_type,
        clauses: column
            .collation
            .iter()
            .map(|name| ColumnClause::Collate(nodedb_expr::collation::written(name)))
            .chain(column.not_null.then_some(ColumnClause::NotNull))
            .collect(),
    })
}

fn sequence_options(of: &Sequence) -> sequence::Options {
    sequence::Options(vec![
        SequenceOption::Start(of.start.to_string()),
        SequenceOption::Increment(of.increment.to_string()),
        SequenceOption::Min(Some(of.min.to_string())),
        SequenceOption::Max(Some(of.max.to_string())),
        SequenceOption::Cache(of.cache.to_string()),
        SequenceOption::Cycle(of.is_cycle),
    ])
}
