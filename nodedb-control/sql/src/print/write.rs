//! Prints `INSERT`, `UPDATE`, `DELETE` and `MERGE`.

use sqlparser::ast::{
    self, AssignmentTarget, FromTable, MergeAction, MergeInsertKind, ObjectName, OnConflictAction,
    OnInsert, Spanned, TableObject, UpdateTableFromKind,
};
use sqlparser::tokenizer::Location;

use super::{Print, Printer, Spaced, Words, clause, items, when};
use crate::extension::{self, Arbiter};
use crate::temporal::Temporal;

impl Print for ast::Statement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ast::Statement::Query(query) => out.put(query),
            ast::Statement::Call(call) => out.put(("CALL ", call)),
            ast::Statement::Insert(insert) => out.put(insert),
            ast::Statement::Update(update) => {
                out.put(("UPDATE ", &update.table, Assignments(&update.assignments)));
                if let Some(UpdateTableFromKind::AfterSet(from)) = &update.from {
                    out.put((" FROM ", from));
                }
                out.put(clause(" WHERE ", &update.selection));
                returning(update.returning.as_deref(), out);
            }
            ast::Statement::Delete(delete) => {
                let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) =
                    &delete.from;
                let is_history = from.iter().any(|table| {
                    matches!(Temporal::of(&table.relation), Some(Temporal::History(_)))
                });
                out.put((
                    "DELETE ",
                    when(is_history, "HISTORY "),
                    "FROM ",
                    from,
                    clause(" USING ", &delete.using),
                ));
                out.put(clause(" WHERE ", &delete.selection));
                returning(delete.returning.as_deref(), out);
            }
            ast::Statement::Merge(merge) => {
                out.put(("MERGE INTO ", &merge.table, " USING ", &merge.source));
                out.put((" ON ", &merge.on, Spaced(&merge.clauses)));
            }
            why if let Some((key, query)) = crate::extension::explained_row(why) => {
                out.put(("EXPLAIN WHY ", key, " ", query));
            }
            foreign => out.put(Words(foreign)),
        }
    }
}

impl Print for ast::Insert {
    fn print(&self, out: &mut Printer<'_>) {
        match &self.table {
            TableObject::TableName(name) => out.put(("INSERT INTO ", name)),
            foreign => out.put(("INSERT INTO ", Words(foreign))),
        }
        out.put(
            self.table_alias
                .as_ref()
                .map(|alias| (" AS ", &alias.alias)),
        );
        let start = match &self.table {
            TableObject::TableName(name) => name.span().start,
            _ => Location::empty(),
        };
        match out.edits.targets.get(&start) {
            Some(listed) => columns(&[&listed[..], &self.columns].concat(), out),
            None => columns(&self.columns, out),
        }
        match &self.source {
            Some(query) => out.put((" ", query)),
            None => out.put(" DEFAULT VALUES"),
        }
        if let Some(OnInsert::OnConflict(conflict)) = &self.on {
            out.put(" ON CONFLICT");
            match conflict.conflict_target.as_ref().map(extension::arbiter) {
                Some(Arbiter::Columns(columns)) => out.put((" (", columns, ")")),
                Some(Arbiter::Index(elements, condition)) => {
                    out.put((" (", elements, ")", clause(" WHERE ", &condition)));
                }
                Some(Arbiter::Constraint(name)) => out.put((" ON CONSTRAINT ", name)),
                None => {}
            }
            match &conflict.action {
                OnConflictAction::DoNothing => out.put(" DO NOTHING"),
                OnConflictAction::DoUpdate(update) => {
                    out.put((" DO UPDATE", Assignments(&update.assignments)));
                    out.put(clause(" WHERE ", &update.selection));
                }
            }
        }
        returning(self.returning.as_deref(), out);
    }
}

fn returning(list: Option<&[ast::SelectItem]>, out: &mut Printer<'_>) {
    if let Some(list) = list {
        out.put(" RETURNING");
        super::query::select_list(list, out);
    }
}

fn columns(list: &[ObjectName], out: &mut Printer<'_>) {
    let (columns, overriding) = extension::insert_columns(list);
    let columns: Vec<_> = columns.iter().map(Target).collect();
    out.put((
        items(" (", &columns, ")"),
        overriding.map(|clause| (" ", clause.words())),
    ));
}

/// A column, or a path into its value.
struct Target<'a>(&'a ObjectName);

impl Print for Target<'_> {
    fn print(&self, out: &mut Printer<'_>) {
        for (at, part) in self.0.0.iter().enumerate() {
            match extension::subscript_of(part) {
                _ if let Some([lower, upper]) = extension::slice_of(part) => {
                    out.put(("[", lower, ":", upper, "]"))
                }
                Some(position) => out.put(("[", position, "]")),
                None => out.put((when(at > 0, "."), part.as_ident())),
            }
        }
    }
}

struct Assignments<'a>(&'a [ast::Assignment]);

impl Print for Assignments<'_> {
    fn print(&self, out: &mut Printer<'_>) {
        for (at, assignment) in self.0.iter().enumerate() {
            let is_unset = extension::is_unset(&assignment.value);
            out.put((
                if at == 0 { " SET " } else { ", " },
                when(is_unset, "UNSET "),
            ));
            match &assignment.target {
                AssignmentTarget::ColumnName(name) => out.put(Target(name)),
                AssignmentTarget::Tuple(names) => {
                    out.put(("(", names.iter().map(Target).collect::<Vec<_>>(), ")"));
                }
            }
            out.put((!is_unset).then_some((" = ", &assignment.value)));
        }
    }
}

impl Print for ast::MergeClause {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            "WHEN ",
            Words(self.clause_kind),
            clause(" AND ", &self.predicate),
            " THEN ",
        ));
        match &self.action {
            MergeAction::Delete { .. } => out.put("DELETE"),
            MergeAction::DoNothing { .. } => out.put("DO NOTHING"),
            MergeAction::Update(update) => match &update.kind {
                ast::MergeUpdateKind::Set(list) => out.put(("UPDATE", Assignments(list))),
                ast::MergeUpdateKind::Wildcard => out.put(Words(&self.action)),
            },
            MergeAction::Insert(insert) => {
                out.put("INSERT");
                columns(&insert.columns, out);
                match &insert.kind {
                    MergeInsertKind::Values(values) => out.put((" ", values)),
                    MergeInsertKind::Row => out.put(" DEFAULT VALUES"),
                    MergeInsertKind::Wildcard => out.put(" *"),
                }
            }
        }
    }
}
