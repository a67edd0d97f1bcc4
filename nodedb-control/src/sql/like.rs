//! `CREATE TABLE t (LIKE other INCLUDING …)`: the columns of another table, and what else is asked for.
//!
//! The parser knows one form of it. Here each LIKE becomes a column of a name that nobody can write, whose type
//! is the other table. [`expand`] puts definitions in its place, as if they had been written there.

use nodedb_query::catalog::{index_definition, quoted};
use nodedb_types::comment::{Comments, Described};
use nodedb_types::schema::Identity;
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, Column, Failure, Index, RelationName, Result};
use sqlparser::ast::{self, ColumnDef, CreateIndex, CreateTable};
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::alter::with_table_renamed;
use super::ddl::written as written_name;
use super::parse;
use super::spelling::{is_keyword, is_word, visible};
use crate::catalog::Snapshot;

/// What the name of a column begins with that stands for a LIKE. The words of its options follow.
const LIKE: &str = "\0like";

/// What can be included. There is no compression, storage or extended statistics to copy.
const OPTIONS: [&str; 9] = [
    "comments",
    "compression",
    "constraints",
    "defaults",
    "generated",
    "identity",
    "indexes",
    "statistics",
    "storage",
];

/// Each `LIKE` in the definition of a table as a column.
pub(super) fn like_columns(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    let mut found = Vec::new();
    let token = |n: usize| places.get(n).map_or(&Token::EOF, |&i| &tokens[i].token);
    let (mut depth, mut in_table) = (0, false);
    for n in 0..places.len() {
        let starts = n == 0 || token(n - 1) == &Token::SemiColon;
        if starts {
            let is_table = |t: &Token| is_keyword(t, Keyword::TABLE) || is_word(t, "collection");
            let words = (n + 1..n + 4).map(token);
            in_table = is_keyword(token(n), Keyword::CREATE) && words.into_iter().any(is_table);
            depth = 0;
        }
        match token(n) {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::Word(word)
                if in_table
                    && depth == 1
                    && word.keyword == Keyword::LIKE
                    && matches!(token(n - 1), Token::LParen | Token::Comma) =>
            {
                found.extend(like(&token, n).map(|(end, new)| (places[n], places[end - 1], new)));
            }
            _ => {}
        }
    }
    for (from, to, new) in found.into_iter().rev() {
        let span = tokens[from].span;
        let new = new.into_iter().map(|token| TokenWithSpan::new(token, span));
        tokens.splice(from..=to, new);
    }
    tokens
}

/// Where a LIKE ends that stands at the `n`th token, and its column.
fn like<'a>(token: &impl Fn(usize) -> &'a Token, n: usize) -> Option<(usize, Vec<Token>)> {
    let mut named = Vec::new();
    let mut at = n + 1;
    loop {
        let Token::Word(word) = token(at) else {
            return None;
        };
        let name = match word.quote_style {
            Some(_) => word.value.clone(),
            None => word.value.to_lowercase(),
        };
        named.push(Token::make_word(&name, Some('"')));
        at += 1;
        if token(at) != &Token::Period {
            break;
        }
        named.push(Token::Period);
        at += 1;
    }
    let mut included = [false; OPTIONS.len()];
    loop {
        let is_included = is_word(token(at), "including");
        if !is_included && !is_word(token(at), "excluding") {
            break;
        }
        let is_meant = |option: &str| is_word(token(at + 1), option);
        if is_meant("all") {
            included = [is_included; OPTIONS.len()];
        } else {
            included[OPTIONS.iter().position(|option| is_meant(option))?] = is_included;
        }
        at += 2;
    }
    let mut name = LIKE.to_owned();
    for (option, _) in OPTIONS.iter().zip(included).filter(|(_, is_it)| *is_it) {
        name.push(' ');
        name.push_str(option);
    }
    let column = std::iter::once(Token::make_word(&name, Some('"')));
    Some((at, column.chain(named).collect()))
}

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
