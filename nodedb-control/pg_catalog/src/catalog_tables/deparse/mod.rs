//! Prints stored definitions as PostgreSQL prints them, because ORMs parse and compare that text.
//!
//! A definition is stored as it was written, with resolved names. PostgreSQL stores a typed tree instead, so its text has
//! the casts that it has added, and `IN`, `BETWEEN` and `LIKE` in the form of operators. That text is made in three steps:
//!
//! 1. The stored text is parsed.
//! 2. An [`Analyzer`] types it by PostgreSQL's rules and overloads ([`signatures`]), which gives a [`tree`].
//! 3. A [`Writer`] adds parentheses and line breaks.
//!
//! The bound tree is of no use here: the binder inlines views and routines, and has other overloads. The analyzer reads
//! only definitions that `pg_catalog` shows to every role, so it needs no privileges. It runs no code of a user.
//!
//! If the analyzer meets anything that it does not know, or the result does not parse, the whole definition is shown as it
//! is stored ([`super::stored`]). So new syntax needs no change here. The setting `stored_definitions` selects that form
//! for all definitions. `ndb dump` uses it, so that a dump and a load change no text (C1).

mod analyzer;
mod call;
mod cast;
mod expression;
mod from;
mod function;
mod operator;
mod overload;
mod query;
mod signatures;
mod tree;
mod types;
mod write;
mod writer;

use std::sync::Arc;

use nodedb_expr::routine::{Declared, Form, Routine};
use nodedb_expr::user_type::Domain;
use nodedb_sql::parse;
use nodedb_types::access::Condition;
use nodedb_types::schema::View;
use nodedb_types::{Collection, Column};

use super::Snapshot;
use super::stored::{bare, parenthesized};
use analyzer::Analyzer;
use query::Naming;
use tree::{Kind, Node, Piece};
use types::{BOOL, Type};
use writer::Writer;

pub(super) use cast::constant_text;
pub use signatures::{built_in_operands, has_built_in_cast};
pub(super) use writer::Layout;

/// Returns the stored text of a condition, with the parentheses that its layout has.
fn enclosed(text: &str, is_pretty: bool) -> String {
    if is_pretty {
        bare(text)
    } else {
        parenthesized(text)
    }
}

impl Analyzer<'_> {
    /// Prints an expression. `None` if its text could not be loaded again.
    fn printed(&self, piece: Piece, layout: Layout) -> Option<String> {
        let text = Writer::new(layout, self.names()).text(&[piece]);
        parse::expression(&text).is_ok().then_some(text)
    }

    fn parsed(&mut self, text: &str) -> Option<Node> {
        self.expr(&parse::expression(text).ok()?)
    }

    fn condition(&mut self, text: &str, is_pretty: bool) -> Option<String> {
        let node = self.parsed(text)?;
        self.printed(self.coerce(node, &BOOL)?.plain(), Layout::of(is_pretty))
    }

    /// Prints an expression whose value is assigned to the type `to`.
    fn assignment(&mut self, text: &str, to: &Type, layout: Layout) -> Option<String> {
        let node = self.parsed(text)?;
        let to = if to.name().starts_with("any") {
            node.of.clone()
        } else {
            to.clone()
        };
        self.printed(self.cast(node, &to, true)?.plain(), layout)
    }
}

impl Snapshot {
    /// Returns an analyzer for a stored text, unless the session wants that text itself.
    fn analyzer(&self, text: &str) -> Option<Analyzer<'_>> {
        (!self.session.shows_stored_definitions).then(|| Analyzer::new(self, text.len()))
    }

    fn analyzer_over(&self, table: &Collection, text: &str) -> Option<Analyzer<'_>> {
        let mut analyzer = self.analyzer(text)?;
        analyzer.add_table(table, &table.name)?;
        Some(analyzer)
    }

    /// Prints the default of a column of `table`, or the expression of a generated column.
    pub(super) fn printed_default(
        &self,
        table: &Collection,
        column: &Column,
        is_pretty: bool,
    ) -> Option<String> {
        let text = column.default.as_ref()?;
        let print = || {
            let mut analyzer = if column.is_generated {
                self.analyzer_over(table, text)?
            } else {
                self.analyzer(text)?
            };
            analyzer.assignment(text, &self.type_of_column(column)?, Layout::of(is_pretty))
        };
        print().or_else(|| {
            let stored = self.expression(text);
            Some(if column.is_generated {
                enclosed(&stored, is_pretty)
            } else {
                stored
            })
        })
    }

    /// Prints a check of a table, or the condition of a partial index.
    pub(super) fn printed_condition(
        &self,
        table: &Collection,
        text: &str,
        is_pretty: bool,
    ) -> String {
        let printed = self.analyzer_over(table, text);
        let printed = printed.and_then(|mut own| own.condition(text, is_pretty));
        printed.unwrap_or_else(|| enclosed(&self.expression(text), is_pretty))
    }

    /// Prints an expression of an index or of a partition key.
    pub(super) fn printed_key(&self, table: &Collection, text: &str, is_pretty: bool) -> Key {
        let print = || {
            let mut analyzer = self.analyzer_over(table, text)?;
            let node = analyzer.parsed(text)?;
            let (node, collation) = match &*node.kind {
                Kind::Collate(operand, name) => (operand.clone(), Some(name.clone())),
                _ => (node, None),
            };
            let node = analyzer.resolved(node)?;
            let expression = analyzer.printed(node.plain(), Layout::of(is_pretty))?;
            let is_closed = node.looks_like_call() || node.is_column() && collation.is_some();
            Some(Key {
                element: if is_closed {
                    expression.clone()
                } else {
                    format!("({expression})")
                },
                expression,
                collation,
            })
        };
        print().unwrap_or_else(|| {
            let element = self.expression(text);
            Key {
                expression: enclosed(&element, is_pretty),
                element,
                collation: None,
            }
        })
    }

    pub(super) fn printed_domain_check(
        &self,
        domain: &Domain,
        text: &str,
        is_pretty: bool,
    ) -> String {
        let print = || {
            let mut analyzer = self.analyzer(text)?;
            analyzer.value = Some(self.type_of_declared(domain.base)?);
            analyzer.condition(text, is_pretty)
        };
        print().unwrap_or_else(|| enclosed(&self.expression(text), is_pretty))
    }

    pub(super) fn printed_domain_default(&self, domain: &Domain, layout: Layout) -> Option<String> {
        let text = domain.default.as_ref()?;
        let print = || {
            self.analyzer(text)?
                .assignment(text, &self.type_of_declared(domain.base)?, layout)
        };
        print().or_else(|| Some(self.expression(text)))
    }

    pub(super) fn printed_policy(
        &self,
        table: &Arc<Collection>,
        condition: &Condition,
        is_pretty: bool,
    ) -> String {
        let print = || {
            let mut analyzer = self.analyzer(&condition.text)?;
            analyzer.reads = &condition.reads;
            analyzer.add_table(table, &table.name)?;
            analyzer.condition(&condition.text, is_pretty)
        };
        print().unwrap_or_else(|| enclosed(&self.policy_text(table, condition), is_pretty))
    }

    /// Prints the `WHEN` condition of a trigger.
    pub(super) fn printed_when(&self, table: &Collection, text: &str, is_pretty: bool) -> String {
        let print = || {
            let mut analyzer = self.analyzer(text)?;
            analyzer.add_table(table, "old")?;
            analyzer.add_table(table, "new")?;
            analyzer.condition(text, is_pretty)
        };
        print().unwrap_or_else(|| enclosed(&self.expression(text), is_pretty))
    }

    /// Prints the query of a view, as `pg_get_viewdef` does.
    pub(super) fn printed_view(&self, view: &View, layout: Layout) -> String {
        let print = || {
            let mut analyzer = self.analyzer(&view.query)?;
            analyzer.reads = &view.reads;
            let names: Vec<String> = view.columns.iter().map(|(name, _)| name.clone()).collect();
            let naming = Naming {
                names: &names,
                is_visible: true,
            };
            let (query, _) = analyzer.query(&parse::query(&view.query).ok()?, naming)?;
            let text = Writer::new(layout, Vec::new()).text(&[query]);
            parse::query(&text).is_ok().then_some(text)
        };
        print().unwrap_or_else(|| self.named_view_text(view)) + ";"
    }

    /// Prints the type of a routine's parameter or result.
    pub(super) fn printed_type(&self, declared: &Declared) -> String {
        let print = || match self.declared_type(declared)? {
            of if of.name() == "bpchar" => Some("character".to_owned()),
            of if of.name() == "bit" => Some("bit".to_owned()),
            of => self.type_text(&of),
        };
        print().unwrap_or_else(|| declared.to_string())
    }

    /// Returns a copy of a routine whose defaults and unquoted body have their printed form.
    pub(super) fn printed_routine(&self, routine: &Routine) -> Routine {
        let mut copy = routine.clone();
        for parameter in &mut copy.parameters {
            let print = || {
                let text = parameter.default.as_ref()?;
                let of = self.declared_type(&parameter.declared)?;
                self.analyzer(text)?.assignment(text, &of, Layout::FLAT)
            };
            if let Some(printed) = print() {
                parameter.default = Some(printed);
            }
        }
        if let Some(body) = self.printed_body(routine) {
            copy.source = body;
        }
        copy
    }

    /// Prints an unquoted body in the form of [`Routine::source`].
    fn printed_body(&self, routine: &Routine) -> Option<String> {
        if routine.form == Form::Quoted {
            return None;
        }
        let mut analyzer = self.analyzer(&routine.source)?;
        analyzer.routine = Some(routine);
        if routine.form == Form::Return {
            let node = analyzer.parsed(routine.source.strip_prefix("SELECT")?)?;
            let value = analyzer.printed(analyzer.resolved(node)?.shown(), Layout::FLAT)?;
            return Some(["SELECT ", value.as_str()].concat());
        }
        let mut body = String::new();
        for parsed in routine.statements().ok()?.iter() {
            let parse::Statement::Sql(statement) = &parsed.statement else {
                return None;
            };
            let pieces = [Piece::Indent(1), analyzer.write(statement)?];
            body += &Writer::new(Layout::of(false), Vec::new()).text(&pieces);
            body += ";\n";
        }
        parse::parse(&body).is_ok().then_some(body)
    }
}

/// An expression of an index or of a partition key, as text.
pub(super) struct Key {
    pub expression: String,
    /// The expression, in parentheses unless it is a call.
    pub element: String,
    pub collation: Option<String>,
}
