//! Turns a tree into text: parentheses, line breaks, indentation and the names of `FROM` items.

use std::collections::{HashMap, HashSet};

use nodedb_types::budget;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::quote::quoted;

use super::tree::{Cast, Class, HALF_STEP, Kind, Method, Node, Only, Piece, STEP};

/// Beyond this indentation, lines are indented less, and start again from the left.
const INDENT_MAX: i32 = 40;

/// How a definition is laid out.
#[derive(Clone, Copy)]
pub(in crate::catalog_tables) struct Layout {
    /// Whether parentheses are printed only where they are needed.
    pub is_pretty: bool,
    /// Whether `CASE` and queries take several lines.
    pub is_indented: bool,
    /// The items of a list share a line up to this length. If it is negative, they always do.
    pub width: i32,
}

impl Layout {
    /// Everything on one line, with all parentheses.
    pub const FLAT: Layout = Layout {
        is_pretty: false,
        is_indented: false,
        width: 0,
    };

    /// The layout of the functions that have an argument `pretty`.
    pub const fn of(is_pretty: bool) -> Layout {
        Layout {
            is_pretty,
            is_indented: true,
            width: 0,
        }
    }
}

pub(super) struct Writer {
    out: String,
    layout: Layout,
    indent: i32,
    /// The id and the unique name of each `FROM` item of the queries that are open.
    names: Vec<(usize, String)>,
    /// Whether columns are printed with the name of their `FROM` item.
    qualifies_columns: bool,
}

pub(super) fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Whether an operand needs no parentheses in the pretty layout.
fn binds_tighter(node: &Node, parent: Class, is_first: bool) -> bool {
    use Class::{And, Not, Open, Operator, Or, Test};
    match &*node.kind {
        Kind::Cast(cast) if cast.method != Method::Function => {
            binds_tighter(&cast.operand, Open, true)
        }
        Kind::Collate(..) => false,
        Kind::Form(class, _) => match (*class, parent) {
            (Operator(Some(own)), Operator(Some(outer))) => own > outer || own == outer && is_first,
            (Operator(_) | Test, _) => matches!(parent, And | Or | Not),
            (And | Not, _) => matches!(parent, And | Or),
            (Or, _) => parent == Or,
            (class, _) => class != Open,
        },
        _ => true,
    }
}

impl Writer {
    /// Creates a writer for a definition that can refer to the relations `names`.
    pub fn new(layout: Layout, names: Vec<(usize, String)>) -> Writer {
        Writer {
            out: String::new(),
            layout,
            indent: 0,
            qualifies_columns: names.len() > 1,
            names,
        }
    }

    pub fn text(mut self, pieces: &[Piece]) -> String {
        self.pieces(pieces, Class::Open);
        self.out
    }

    fn pieces(&mut self, pieces: &[Piece], parent: Class) {
        let mut is_first = true;
        for piece in pieces {
            budget::tick();
            match piece {
                Piece::Text(words) => self.out.push_str(words),
                Piece::If(only, words) if self.has(*only) => self.out.push_str(words),
                Piece::If(..) => {}
                Piece::Operand {
                    node,
                    shows_casts,
                    is_guarded,
                } => {
                    let is_loose = *is_guarded && !binds_tighter(node, parent, is_first);
                    self.enclosed(node, *shows_casts, is_loose && self.layout.is_pretty);
                    is_first = false;
                }
                Piece::Line(margin) => self.line(*margin),
                Piece::Indent(change) => self.indent += change,
                Piece::Level(relations, pieces) => self.level(relations, pieces),
                Piece::Alias(id, unless) => {
                    let name = self.name_of(*id);
                    if let Some(name) = name.filter(|name| Some(*name) != unless.as_deref()) {
                        let alias = format!(" {}", quoted(name));
                        self.out.push_str(&alias);
                    }
                }
                Piece::Items {
                    items,
                    is_select_list,
                } => self.items(items, *is_select_list),
            }
        }
    }

    fn has(&self, only: Only) -> bool {
        match only {
            Only::Pretty => self.layout.is_pretty,
            Only::NotPretty => !self.layout.is_pretty,
            Only::Indented => self.layout.is_indented,
            Only::NotIndented => !self.layout.is_indented,
        }
    }

    fn name_of(&self, id: usize) -> Option<&str> {
        let found = self.names.iter().rfind(|(own, _)| *own == id);
        found.map(|(_, name)| name.as_str())
    }

    fn enclosed(&mut self, node: &Node, shows_casts: bool, has_parentheses: bool) {
        self.out.extend(has_parentheses.then_some('('));
        self.node(node, shows_casts);
        self.out.extend(has_parentheses.then_some(')'));
    }

    fn node(&mut self, node: &Node, shows_casts: bool) {
        match &*node.kind {
            Kind::Literal(Some(text)) => self.out.push_str(&string(text)),
            Kind::Literal(None) => self.out.push_str("NULL::unknown"),
            Kind::Constant {
                text,
                type_name,
                is_bare,
            } => {
                self.out.push_str(text);
                if !is_bare {
                    self.out.extend(["::", type_name.as_str()]);
                }
            }
            Kind::Column(relation, name) => {
                let is_qualified = self.qualifies_columns || name == "*";
                let relation = relation.filter(|_| is_qualified);
                let qualifier = relation.and_then(|id| self.name_of(id)).map(quoted);
                self.out.extend(qualifier.map(|own| own + "."));
                self.out.push_str(name);
            }
            Kind::Parameter(routine, name) => {
                if !self.names.is_empty() {
                    self.out.extend([routine.as_str(), "."]);
                }
                self.out.push_str(name);
            }
            Kind::Cast(cast) => self.cast(cast, node, shows_casts),
            Kind::Collate(operand, name) => {
                let is_pretty = self.layout.is_pretty;
                let is_loose = is_pretty && !binds_tighter(operand, Class::Open, true);
                self.out.extend((!is_pretty).then_some('('));
                self.enclosed(operand, shows_casts, is_loose);
                self.out.extend([" COLLATE ", name.as_str()]);
                self.out.extend((!is_pretty).then_some(')'));
            }
            Kind::Form(class, pieces) => self.pieces(pieces, *class),
        }
    }

    fn cast(&mut self, cast: &Cast, node: &Node, shows_casts: bool) {
        let (operand, is_pretty) = (&cast.operand, self.layout.is_pretty);
        let is_loose = !binds_tighter(operand, Class::Open, true);
        if cast.is_implicit && !shows_casts {
            let is_guarded = is_pretty && cast.method != Method::Domain;
            return self.enclosed(operand, false, is_guarded && is_loose);
        }
        match &*operand.kind {
            // A constant that only gets a length is printed with one type.
            Kind::Constant { text, .. }
                if operand.of.is_like(&node.of) && !operand.of.has_modifier() =>
            {
                self.out.push_str(text);
            }
            _ => self.enclosed(operand, false, !is_pretty || is_loose),
        }
        self.out.extend(["::", cast.type_name.as_str()]);
    }

    fn trim(&mut self) {
        self.out.truncate(self.out.trim_end_matches(' ').len());
    }

    fn line(&mut self, margin: i32) {
        if !self.layout.is_indented {
            return;
        }
        // A negative margin is a step back, and what remains of it is added afterwards.
        let back = if margin < 0 { STEP } else { 0 };
        let indent = match self.indent - back {
            deep @ INDENT_MAX.. => (INDENT_MAX + (deep - INDENT_MAX) / HALF_STEP) % INDENT_MAX,
            indent => indent.max(0),
        };
        self.trim();
        self.out.push('\n');
        let spaces = (indent + back + margin) as usize;
        self.out.extend(std::iter::repeat_n(' ', spaces));
    }

    /// Prints a query. A `FROM` item gets a number after its name if an earlier or an outer one has that name.
    fn level(&mut self, relations: &[(usize, String)], pieces: &[Piece]) {
        let before = (self.names.len(), self.indent, self.qualifies_columns);
        budget::spend(self.names.len());
        let mut taken: HashSet<String> = self.names.iter().map(|own| own.1.clone()).collect();
        let mut numbers: HashMap<&str, usize> = HashMap::new();
        for (id, wanted) in relations {
            let mut name = wanted.clone();
            while !taken.insert(name.clone()) {
                let number = numbers.entry(wanted).or_default();
                *number += 1;
                let suffix = format!("_{number}");
                let end = wanted.floor_char_boundary(NAME_BYTES_MAX - suffix.len());
                name = [&wanted[..end], suffix.as_str()].concat();
            }
            self.names.push((*id, name));
        }
        self.qualifies_columns = true;
        self.pieces(pieces, Class::Open);
        self.names.truncate(before.0);
        (self.indent, self.qualifies_columns) = (before.1, before.2);
    }

    fn items(&mut self, items: &[Vec<Piece>], is_select_list: bool) {
        let mut follows_lines = false;
        for (at, item) in items.iter().enumerate() {
            let is_first = is_select_list && at == 0;
            self.out.push_str(if is_first { " " } else { ", " });
            let before = std::mem::take(&mut self.out);
            self.pieces(item, Class::Open);
            let own = std::mem::replace(&mut self.out, before);
            if self.layout.is_indented
                && let Ok(width) = usize::try_from(self.layout.width)
            {
                let line = self.out.rsplit('\n').next().map_or(0, str::len);
                if own.starts_with('\n') {
                    self.trim();
                } else if !is_first && (line + own.len() > width || follows_lines) {
                    self.line(HALF_STEP - STEP);
                }
                follows_lines = is_select_list && own.trim_start_matches('\n').contains('\n');
            }
            self.out.push_str(&own);
        }
    }
}
