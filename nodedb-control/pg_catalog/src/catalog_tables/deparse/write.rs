//! Analyzes the `INSERT`, `UPDATE` and `DELETE` statements of a routine's body.

use nodedb_sql::extension::{self, Arbiter};
use nodedb_types::quote::quoted;
use sqlparser::ast::{self, Expr, OnConflictAction, OnInsert, SelectItem, SetExpr, TableFactor};

use super::analyzer::{Analyzer, Columns, Scope, name, schema_and_name};
use super::cast::bare;
use super::from::name_list;
use super::query::{HIDDEN, Query, STATEMENT, has_clauses};
use super::tree::{Piece, clause, joined, text};
use super::types::{BOOL, RECORD, Type};

/// Finds the column that is assigned. `None` for a field or an element of a column.
fn target(columns: &Columns, written: &ast::ObjectName) -> Option<(String, Type)> {
    let (None, own) = schema_and_name(written)? else {
        return None;
    };
    columns.iter().find(|(name, _)| *name == own).cloned()
}

/// Whether an item of a select list is a literal that would take the type of the column that it is inserted into.
fn is_untyped(item: &SelectItem) -> bool {
    let (SelectItem::UnnamedExpr(e) | SelectItem::ExprWithAlias { expr: e, .. }) = item else {
        return false;
    };
    matches!(bare(e), Expr::Value(own) if !matches!(own.value, ast::Value::Number(..)))
}

impl Analyzer<'_> {
    /// Returns the text of a statement.
    pub fn write(&mut self, statement: &ast::Statement) -> Option<Piece> {
        if let ast::Statement::Query(query) = statement {
            return Some(self.query(query, HIDDEN)?.0);
        }
        self.scopes.push(Scope::default());
        let (pieces, returning) = match statement {
            ast::Statement::Insert(insert) => (self.insert(insert)?, &insert.returning),
            ast::Statement::Update(update) => (self.update(update)?, &update.returning),
            ast::Statement::Delete(delete) => (self.delete(delete)?, &delete.returning),
            _ => return None,
        };
        let mut query = Query {
            before: [STATEMENT.to_vec(), pieces].concat(),
            ..Query::default()
        };
        if let Some(items) = returning {
            query.before.extend(clause(" RETURNING", 1));
            (query.columns, query.has_select_list) = (self.select_list(items)?, true);
        }
        query.relations = self.names();
        self.scopes.pop();
        Some(self.finished(query, HIDDEN)?.0)
    }

    /// Brings the table that is written into scope. Returns its text and its columns.
    fn written_table(
        &mut self,
        table: &ast::ObjectName,
        alias: Option<&ast::Ident>,
        is_only: bool,
    ) -> Option<(Vec<Piece>, Columns)> {
        let mut source = self.table(schema_and_name(table)?, is_only)?;
        if let Some(alias) = alias {
            (source.name, source.schema) = (name(alias)?, None);
            source
                .pieces
                .push(text(format!(" AS {}", quoted(&source.name))));
        }
        self.add_relation(
            source.name,
            source.schema,
            source.columns.clone(),
            source.row,
        )?;
        Some((source.pieces, source.columns))
    }

    fn changed_table(&mut self, item: &ast::TableWithJoins) -> Option<(Vec<Piece>, Columns)> {
        match &item.relation {
            TableFactor::Table {
                name,
                alias,
                args: None,
                version: None,
                ..
            } if item.joins.is_empty() => {
                let alias = alias.as_ref().map(|own| &own.name);
                self.written_table(name, alias, extension::is_only(&item.relation))
            }
            _ => None,
        }
    }

    fn assigned(&mut self, value: &Expr, to: &Type) -> Option<Piece> {
        match value {
            Expr::Identifier(word)
                if word.quote_style.is_none() && word.value.eq_ignore_ascii_case("default") =>
            {
                Some(text("DEFAULT"))
            }
            _ => {
                let node = self.fields(&[value])?.pop()?;
                Some(self.cast(node, to, true)?.plain())
            }
        }
    }

    /// Analyzes `SET` and what follows it. `between` is printed before `WHERE`.
    fn assignments(
        &mut self,
        columns: &Columns,
        all: &[ast::Assignment],
        between: Vec<Piece>,
        condition: Option<&Expr>,
    ) -> Option<Vec<Piece>> {
        let mut printed = Vec::new();
        for assignment in all {
            let ast::AssignmentTarget::ColumnName(written) = &assignment.target else {
                return None;
            };
            let (own, of) = target(columns, written)?;
            printed.push(vec![
                text(quoted(&own) + " = "),
                self.assigned(&assignment.value, &of)?,
            ]);
        }
        let filter = self.filter(condition)?;
        Some([vec![text(" SET ")], joined(printed, ", "), between, filter].concat())
    }

    /// Analyzes an optional `WHERE` clause.
    pub fn filter(&mut self, condition: Option<&Expr>) -> Option<Vec<Piece>> {
        let Some(condition) = condition else {
            return Some(Vec::new());
        };
        Some(
            [
                clause(" WHERE ", 1),
                vec![self.typed(condition, &BOOL)?.plain()],
            ]
            .concat(),
        )
    }

    fn update(&mut self, update: &ast::Update) -> Option<Vec<Piece>> {
        let (table, columns) = self.changed_table(&update.table)?;
        let from = match &update.from {
            None => Vec::new(),
            Some(ast::UpdateTableFromKind::AfterSet(list)) => self.from(" FROM ", list)?,
            Some(_) => return None,
        };
        let condition = update.selection.as_ref();
        let rest = self.assignments(&columns, &update.assignments, from, condition)?;
        Some([vec![text("UPDATE ")], table, rest].concat())
    }

    fn delete(&mut self, delete: &ast::Delete) -> Option<Vec<Piece>> {
        let (ast::FromTable::WithFromKeyword(list) | ast::FromTable::WithoutKeyword(list)) =
            &delete.from;
        let [only] = &list[..] else {
            return None;
        };
        let (table, _) = self.changed_table(only)?;
        let using = self.from(" USING ", delete.using.as_deref().unwrap_or_default())?;
        let filter = self.filter(delete.selection.as_ref())?;
        Some([vec![text("DELETE FROM ")], table, using, filter].concat())
    }

    fn insert(&mut self, insert: &ast::Insert) -> Option<Vec<Piece>> {
        let ast::TableObject::TableName(table) = &insert.table else {
            return None;
        };
        let alias = insert.table_alias.as_ref().map(|own| &own.alias);
        let (table, columns) = self.written_table(table, alias, false)?;
        let mut targets = Columns::new();
        for written in &insert.columns {
            targets.push(target(&columns, written)?);
        }
        if targets.is_empty() {
            targets.clone_from(&columns);
        }
        // The new rows cannot refer to the table.
        self.scopes.last_mut()?.is_hidden = true;
        let rows = match &insert.source {
            Some(query) => self.new_rows(query, &targets)?,
            None => vec![text(" DEFAULT VALUES")],
        };
        self.scopes.last_mut()?.is_hidden = false;
        let conflict = match &insert.on {
            None => Vec::new(),
            Some(OnInsert::OnConflict(conflict)) => self.on_conflict(conflict, &columns)?,
            Some(_) => return None,
        };
        Some([vec![text("INSERT INTO ")], table, rows, conflict].concat())
    }

    /// Analyzes the rows of an `INSERT`, and returns them after the list of the columns that they fill.
    fn new_rows(&mut self, query: &ast::Query, targets: &Columns) -> Option<Vec<Piece>> {
        let list = |count: usize| {
            let names = targets.iter().take(count).map(|(name, _)| name);
            text(format!(" {} ", name_list(names)))
        };
        let values = match &*query.body {
            SetExpr::Values(values) if !has_clauses(query) => values,
            SetExpr::Select(select) if !select.projection.iter().any(is_untyped) => {
                let (query, columns) = self.query(query, HIDDEN)?;
                return Some(vec![list(columns.len()), query]);
            }
            _ => return None,
        };
        let (mut rows, is_single) = (Vec::new(), values.rows.len() == 1);
        for row in &values.rows {
            let pairs = row.content.iter().zip(targets);
            let items = pairs.map(|(value, (_, of))| Some(vec![self.assigned(value, of)?]));
            let items = joined(
                items.collect::<Option<Vec<_>>>()?,
                if is_single { ", " } else { "," },
            );
            rows.push([vec![text("(")], items, vec![text(")")]].concat());
        }
        let word = if is_single {
            clause("VALUES ", 2)
        } else {
            vec![text("VALUES ")]
        };
        Some(
            [
                vec![list(values.rows.first()?.content.len())],
                word,
                joined(rows, ", "),
            ]
            .concat(),
        )
    }

    fn on_conflict(&mut self, conflict: &ast::OnConflict, columns: &Columns) -> Option<Vec<Piece>> {
        let arbiter = match conflict.conflict_target.as_ref().map(extension::arbiter) {
            None => String::new(),
            Some(Arbiter::Columns(list)) => {
                name_list(list.iter().map(name).collect::<Option<Vec<_>>>()?.iter())
            }
            Some(Arbiter::Constraint(own)) => {
                format!(" ON CONSTRAINT {}", quoted(&schema_and_name(own)?.1))
            }
            Some(_) => return None,
        };
        let OnConflictAction::DoUpdate(update) = &conflict.action else {
            return Some(vec![text(format!(" ON CONFLICT{arbiter} DO NOTHING"))]);
        };
        self.add_relation("excluded".to_owned(), None, columns.clone(), RECORD)?;
        self.scopes.last_mut()?.visible.truncate(columns.len());
        let condition = update.selection.as_ref();
        let rest = self.assignments(columns, &update.assignments, Vec::new(), condition)?;
        Some([vec![text(format!(" ON CONFLICT{arbiter} DO UPDATE"))], rest].concat())
    }
}
