//! `CREATE TABLE t (LIKE other INCLUDING …)`: the columns of another table, and what else is asked for.
//!
//! The parser knows one form of it. Here each LIKE becomes a column of a name that nobody can write, whose type
//! is the other table. [`expand`] puts definitions in its place, as if they had been written there.

use nodedb_query::catalog::{index_definition, quoted};
use nodedb_sql::extension::LIKE;
use nodedb_types::comment::{Comments, Described};
use nodedb_types::schema::Identity;
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, Column, Failure, Index, RelationName, Result};
use sqlparser::ast::{self, ColumnDef, CreateIndex, CreateTable};

use super::definition::with_table_renamed;
use crate::catalog::Snapshot;
use nodedb_sql::name::written as written_name;
use nodedb_sql::parse;

/// A `CREATE TABLE` without LIKE, and the indexes that are to be made for it.
pub struct Expanded {
    pub table: CreateTable,
    /// Each with what is said of it.
    pub indexes: Vec<(CreateIndex, Comments)>,
    /// What is said of columns, by their names, and of the table's parts.
    columns: Vec<(String, String)>,
    parts: Comments,
    /// What is said of unique constraints, by their columns.
    unique: Vec<(String, Comments)>,
}

impl Expanded {
    /// Gives a new table and the indexes that its constraints make the comments that were copied.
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

/// The words of the options of a LIKE, if the column stands for one.
fn options(column: &ColumnDef) -> Option<Vec<&str>> {
    let words = column.name.value.strip_prefix(LIKE)?;
    Some(words.split_whitespace().collect())
}

/// Puts definitions in the place of each LIKE.
pub fn expand(create: &CreateTable, catalog: &Snapshot) -> Result<Expanded> {
    let mut expanded = Expanded {
        table: create.clone(),
        indexes: Vec::new(),
        columns: Vec::new(),
        parts: Comments::new(),
        unique: Vec::new(),
    };
    if !create
        .columns
        .iter()
        .any(|column| options(column).is_some())
    {
        return Ok(expanded);
    }
    let name = catalog.new_relation(&create.name)?;
    expanded.table.columns.clear();
    for column in &create.columns {
        let Some(options) = options(column) else {
            expanded.table.columns.push(column.clone());
            continue;
        };
        let ast::DataType::Custom(source, _) = &column.data_type else {
            return Err(Failure::internal("LIKE names no table"));
        };
        let source = catalog.relation(source)?;
        let copied = match catalog.view(&source) {
            Some(view) => {
                let column = |(name, t): &(String, _)| Column::new(name.clone(), *t);
                let columns = view.columns.iter().map(column);
                columns.map(|c| written(&c, &[], None)).collect()
            }
            None => {
                let source = catalog.require(&source)?;
                let of_table = Copied {
                    source,
                    name: &name,
                    options: &options,
                    catalog,
                };
                expanded.indexes.extend(of_table.indexes()?);
                if of_table.has("comments") {
                    of_table.comments(&mut expanded);
                }
                of_table.definitions()
            }
        };
        let text = format!("CREATE TABLE like_it ({})", copied.join(", "));
        let ast::Statement::CreateTable(part) = parse::one(&text)? else {
            return Err(Failure::internal("a table became something else"));
        };
        expanded.table.columns.extend(part.columns);
        expanded.table.constraints.extend(part.constraints);
    }
    Ok(expanded)
}

/// What is copied from a table.
struct Copied<'a> {
    source: &'a Collection,
    /// Of the new table.
    name: &'a RelationName,
    options: &'a [&'a str],
    catalog: &'a Snapshot,
}

impl Copied<'_> {
    fn has(&self, option: &str) -> bool {
        self.options.contains(&option)
    }

    fn reworded(&self, text: &str) -> String {
        with_table_renamed(text, &self.source.name, self.name)
    }

    /// Columns and constraints, as they are written in a definition.
    fn definitions(&self) -> Vec<String> {
        let source = self.source;
        let mut items = Vec::new();
        for (at, column) in source.shown() {
            let mut column = column.clone();
            column.default = column.default.as_deref().map(|text| self.reworded(text));
            let mut sequences = self.catalog.sequences_of(source.id);
            let is_its = |s: &Sequence| s.owner.is_some_and(|o| o.is_identity && o.column == at);
            let sequence = sequences.find(|sequence| is_its(&sequence.definition));
            let sequence = sequence.map(|sequence| &*sequence.definition);
            items.push(written(&column, self.options, sequence));
        }
        if self.has("constraints") {
            for check in &source.checks {
                let (name, condition) = (quoted(&check.name), self.reworded(&check.condition));
                items.push(format!("CONSTRAINT {name} CHECK ({condition})"));
            }
        }
        if self.has("indexes") {
            let names = |columns: &[usize]| {
                let names = columns.iter().map(|at| quoted(&source.columns[*at].name));
                names.collect::<Vec<_>>().join(", ")
            };
            if source.has_primary_key() {
                items.push(format!("PRIMARY KEY ({})", names(&source.key)));
            }
            for index in self.catalog.indexes_of(source.id) {
                if index.unique.is_some_and(|unique| unique.is_constraint) {
                    items.push(format!("UNIQUE ({})", names(&index.columns)));
                }
            }
        }
        items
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
            };
            if is_copied {
                to.parts.insert(what.clone(), text.clone());
            }
        }
        for index in self.catalog.indexes_of(source.id) {
            let is_constraint = index.unique.is_some_and(|unique| unique.is_constraint);
            if self.has("indexes") && is_constraint && !index.comments.is_empty() {
                let names = source.names_of(&index.columns);
                to.unique.push((names, index.comments.clone()));
            }
        }
    }

    /// Those that no constraint makes. They get names of their own.
    fn indexes(&self) -> Result<Vec<(CreateIndex, Comments)>> {
        let mut indexes = Vec::new();
        if !self.has("indexes") {
            return Ok(indexes);
        }
        for index in self.catalog.indexes_of(self.source.id) {
            if index.unique.is_some_and(|unique| unique.is_constraint) {
                continue;
            }
            let text = self.reworded(&index_definition(self.source, index));
            let ast::Statement::CreateIndex(mut create) = parse::one(&text)? else {
                return Err(Failure::internal("an index became something else"));
            };
            create.name = None;
            create.table_name = written_name(self.name);
            let comments = match self.has("comments") {
                true => index.comments.clone(),
                false => Comments::new(),
            };
            indexes.push((create, comments));
        }
        Ok(indexes)
    }
}

/// A column as its definition is written. `identity`: its sequence, if it is an identity column.
fn written(column: &Column, options: &[&str], identity: Option<&Sequence>) -> String {
    let mut text = format!("{} {}", quoted(&column.name), column.data_type.name());
    if column.not_null {
        text.push_str(" NOT NULL");
    }
    let has = |option: &str| options.contains(&option);
    match (column.identity, identity, column.default.as_deref()) {
        (Some(identity), Some(sequence), _) if has("identity") => {
            let when = match identity {
                Identity::Always => "ALWAYS",
                Identity::ByDefault => "BY DEFAULT",
            };
            let Sequence {
                start,
                increment,
                min,
                max,
                cache,
                ..
            } = sequence;
            let cycle = if sequence.is_cycle {
                "CYCLE"
            } else {
                "NO CYCLE"
            };
            text.push_str(&format!(
                " GENERATED {when} AS IDENTITY (START {start} INCREMENT {increment} \
                 MINVALUE {min} MAXVALUE {max} CACHE {cache} {cycle})"
            ));
        }
        // Its default is its sequence, which is another one's.
        (Some(_), _, _) => {}
        (None, _, Some(default)) if column.is_generated && has("generated") => {
            text.push_str(&format!(" GENERATED ALWAYS AS ({default}) STORED"));
        }
        (None, _, Some(default)) if !column.is_generated && has("defaults") => {
            text.push_str(&format!(" DEFAULT {default}"));
        }
        _ => {}
    }
    text
}
