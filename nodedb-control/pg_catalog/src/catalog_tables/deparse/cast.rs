//! Constants and casts.

use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::catalog::lookup::NameLookup;
use nodedb_expr::name::relation_name;
use nodedb_sql::print;
use nodedb_types::datetime::TimeZone;
use nodedb_types::name::SearchPath;
use nodedb_types::numeric::Numeric;
use nodedb_types::text::{Style, format_in, parse_in};
use nodedb_types::{RelationName, Value};
use sqlparser::ast::{self, Expr};

use super::super::{Lookup, find_relation, is_system_relation};
use super::analyzer::Analyzer;
use super::overload::common_type;
use super::signatures::TABLE;
use super::tree::{Cast, Kind, Method, Node};
use super::types::{BOOL, Base, INT4, INT8, TEXT, Type, UNKNOWN};
use super::writer::string;

/// Literals whose value depends on when they are read.
const MOMENTS: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// Returns the SQL for the text of a value, and whether that is read as the type with the catalog name `of`.
pub(in crate::catalog_tables) fn constant_text(value: &str, of: &str) -> (String, bool) {
    let is_unsigned = value.starts_with(|c: char| c.is_ascii_digit());
    match of {
        "bool" => (value.starts_with('t').to_string(), true),
        "int4" if is_unsigned => (value.to_owned(), true),
        "numeric" if is_unsigned && value.contains('.') => (value.to_owned(), true),
        _ => (string(value), false),
    }
}

/// Removes the parentheses around an expression.
pub(super) fn bare(mut e: &Expr) -> &Expr {
    while let Expr::Nested(inner) = e {
        e = inner;
    }
    e
}

/// Returns the text of a number, with the minus signs before it applied.
pub(super) fn signed_number(mut e: &Expr) -> Option<String> {
    let mut is_negative = false;
    loop {
        match bare(e) {
            Expr::UnaryOp {
                op: ast::UnaryOperator::Minus,
                expr,
            } => (e, is_negative) = (expr, !is_negative),
            Expr::Value(value) if let ast::Value::Number(digits, _) = &value.value => {
                return Some([if is_negative { "-" } else { "" }, digits.as_str()].concat());
            }
            _ => return None,
        }
    }
}

pub(super) fn untyped(text: Option<&str>) -> Node {
    Node::new(Kind::Literal(text.map(str::to_owned)), UNKNOWN)
}

impl Analyzer<'_> {
    /// Makes a constant of the text of a value, or of NULL.
    pub fn constant(&self, value: Option<&str>, of: Type) -> Option<Node> {
        let (text, is_bare) = match value {
            Some(value) => constant_text(value, of.name()),
            None => ("NULL".to_owned(), false),
        };
        let kind = Kind::Constant {
            text,
            type_name: self.snapshot.type_text(&of)?,
            is_bare,
        };
        Some(Node::new(kind, of))
    }

    pub fn number(&self, digits: &str) -> Option<Node> {
        match digits.parse::<i64>() {
            Ok(number) => {
                let is_small = i32::try_from(number).is_ok();
                self.constant(
                    Some(&number.to_string()),
                    if is_small { INT4 } else { INT8 },
                )
            }
            Err(_) => {
                let value = Value::Numeric(Numeric::parse(digits).ok()?);
                self.constant(Some(&self.formatted(&value)), Type::named("numeric"))
            }
        }
    }

    pub fn literal(&self, value: &ast::Value) -> Option<Node> {
        use ast::Value as V;
        let bits = |base: &str, digits: &str| {
            let literal = untyped(Some(&[base, digits].concat()));
            self.coerce(literal, &Type::named("bit"))
        };
        match value {
            V::Number(digits, _) => self.number(digits),
            V::Boolean(truth) => self.constant(Some(&truth.to_string()), BOOL),
            V::Null => Some(untyped(None)),
            V::Placeholder(name) => {
                let number: usize = name.strip_prefix('$')?.parse().ok()?;
                self.parameter_at(number.checked_sub(1)?)
            }
            V::SingleQuotedByteStringLiteral(digits) => bits("b", digits),
            V::HexStringLiteral(digits) => bits("x", digits),
            V::SingleQuotedString(text)
            | V::EscapedStringLiteral(text)
            | V::UnicodeStringLiteral(text) => Some(untyped(Some(text))),
            V::DollarQuotedString(text) => Some(untyped(Some(&text.value))),
            _ => None,
        }
    }

    fn formatted(&self, value: &Value) -> String {
        let mut text = String::new();
        format_in(value, &self.snapshot.session.inputs.style, &mut text);
        text
    }

    /// Reads a stored literal as a value of a type, and returns the text that the session gets for that value.
    fn normalized(&self, text: &str, of: &Type) -> Option<String> {
        let snapshot = self.snapshot;
        let is_enum = matches!(of.base, Base::Enum(_));
        if !of.is_array && (is_enum || TABLE.category(of) == "S") {
            return Some(text.to_owned());
        }
        if let Base::BuiltIn(name) = of.base
            && let Some(registry) = Registry::named(name)
        {
            return self.object_name(registry, text).filter(|_| !of.is_array);
        }
        let is_time = TABLE.category(&Type::of(of.base.clone())) == "D";
        if is_time
            && MOMENTS
                .iter()
                .any(|word| text.to_ascii_lowercase().contains(word))
        {
            return None;
        }
        let stored = Style::in_zone(TimeZone::default());
        let value = parse_in(text, &snapshot.data_type_of(of)?, &stored).ok()?;
        Some(self.formatted(&value))
    }

    /// Returns the name by which the session finds the object that a stored literal names.
    fn object_name(&self, registry: Registry, text: &str) -> Option<String> {
        let snapshot = self.snapshot;
        if registry != Registry::Relation {
            let stored = Lookup::new(snapshot.along(&Arc::default()));
            let oid = stored.find_oid(registry, text, true).ok()??;
            return Some(Lookup::new(snapshot.clone()).name_of(registry, oid));
        }
        let (schema, name) = relation_name(text).ok()?;
        Some(snapshot.shown_name(&self.stored_relation(schema.as_deref(), &name)?))
    }

    /// Finds the relation that a stored definition names.
    pub fn stored_relation(&self, schema: Option<&str>, name: &str) -> Option<RelationName> {
        let exists = |name: &RelationName| self.snapshot.catalog.has_relation(name);
        let found = find_relation(
            &SearchPath::default().resolver(|_| true),
            schema,
            name,
            exists,
        );
        (exists(&found) || is_system_relation(found.schema(), &found)).then_some(found)
    }

    fn cast_node(
        &self,
        operand: Node,
        to: Type,
        method: Method,
        is_implicit: bool,
    ) -> Option<Node> {
        let cast = Cast {
            operand,
            type_name: self.snapshot.type_text(&to)?,
            method,
            is_implicit,
        };
        Some(Node::new(Kind::Cast(cast), to))
    }

    /// Converts an expression to another type, without regard to modifiers.
    fn convert(&self, node: Node, to: &Type, is_implicit: bool) -> Option<Node> {
        if node.of.is_like(to) || node.of.is_row() && to.name() == "record" {
            return Some(node);
        }
        let (from, below) = (node.of.underlying(), to.underlying());
        match &*node.kind {
            // A cast goes below a collation.
            Kind::Collate(operand, name) if is_implicit || TABLE.category(to) == "S" => {
                let operand = self.convert(operand.clone(), to, is_implicit)?;
                let of = operand.of.clone();
                Some(Node::new(Kind::Collate(operand, name.clone()), of))
            }
            _ if to.is_domain() => {
                let node = if from.is_unknown() || from != below {
                    self.convert(node, &below, true)?
                } else {
                    node
                };
                self.cast_node(node, to.clone(), Method::Domain, is_implicit)
            }
            Kind::Literal(None) => self.constant(None, below),
            Kind::Literal(Some(text)) => {
                self.constant(Some(&self.normalized(text, &below)?), below)
            }
            // PostgreSQL casts each field of a row, which is done where the row is written.
            _ if from.name() == "record" => None,
            _ => {
                let method = if TABLE.is_converted(&from, &below) {
                    Method::Function
                } else {
                    Method::Relabel
                };
                self.cast_node(node, below, method, is_implicit)
            }
        }
    }

    /// Converts an operand to the type that its place requires.
    pub fn coerce(&self, node: Node, to: &Type) -> Option<Node> {
        self.convert(node, to, true)
    }

    /// Converts an expression to a type with its modifier, as a cast or an assignment does.
    pub fn cast(&self, node: Node, to: &Type, is_implicit: bool) -> Option<Node> {
        let is_converted = !node.of.is_like(to);
        // A constant loses the fields of its interval without a cast.
        if let (Kind::Constant { text, .. }, false) = (&*node.kind, is_converted)
            && *to == Type::named("interval")
        {
            let kind = Kind::Constant {
                text: text.clone(),
                type_name: "interval".to_owned(),
                is_bare: false,
            };
            return Some(Node::new(kind, to.clone()));
        }
        let needs_length = to.has_modifier() && (is_converted || node.of.modifier != to.modifier);
        if needs_length || !is_converted && node.of.modifier != to.modifier {
            let method = if needs_length && !to.is_array {
                Method::Function
            } else {
                Method::Relabel
            };
            return self.cast_node(self.coerce(node, to)?, to.clone(), method, is_implicit);
        }
        self.convert(node, to, is_implicit)
    }

    /// Gives an untyped literal the type `text`.
    pub fn resolved(&self, node: Node) -> Option<Node> {
        if node.of.is_unknown() {
            self.coerce(node, &TEXT)
        } else {
            Some(node)
        }
    }

    /// Converts expressions to their common type. That type has a modifier if all of them have the same one.
    pub fn unified(&self, nodes: Vec<Node>) -> Option<(Vec<Node>, Type)> {
        let types: Vec<Type> = nodes.iter().map(|node| node.of.clone()).collect();
        let common = common_type(&types)?;
        let nodes = nodes.into_iter().map(|node| self.coerce(node, &common));
        let nodes = nodes.collect::<Option<Vec<_>>>()?;
        let of = if nodes.iter().all(|node| node.of == nodes[0].of) {
            nodes[0].of.clone()
        } else {
            common
        };
        Some((nodes, of))
    }

    /// Analyzes `operand::to`. `whole` is that cast.
    pub fn written_cast(
        &mut self,
        whole: &Expr,
        operand: &Expr,
        to: &ast::DataType,
    ) -> Option<Node> {
        if let ast::DataType::Interval { fields, precision } = to
            && (fields.is_some() || precision.is_some())
        {
            let name = print::text(to).to_ascii_lowercase().replace(" (", "(");
            return self.qualified_interval(whole, operand, name);
        }
        let to = self.snapshot.written_type(to)?;
        let node = match (bare(operand), to.element()) {
            (Expr::Array(array), Some(element)) => self.array(&array.elem, Some(&element))?,
            _ if to.is_row() && super::operator::row_items(operand).is_some() => {
                return self.typed_row(operand, &to);
            }
            _ => self.expr(operand)?,
        };
        self.cast(node, &to, false)
    }

    /// Analyzes a cast to an interval with fields or a precision. `type_name` is that type.
    pub fn qualified_interval(
        &mut self,
        whole: &Expr,
        operand: &Expr,
        type_name: String,
    ) -> Option<Node> {
        let (operand, snapshot) = (self.expr(operand)?, self.snapshot);
        let kind = match &*operand.kind {
            Kind::Literal(Some(_)) => {
                let value = snapshot.binder.constant(whole, snapshot)?;
                Kind::Constant {
                    text: string(&self.formatted(&value)),
                    type_name,
                    is_bare: false,
                }
            }
            _ => Kind::Cast(Cast {
                operand: self.coerce(operand, &Type::named("interval"))?,
                type_name,
                method: Method::Function,
                is_implicit: false,
            }),
        };
        Some(Node::new(kind, Type::named("interval")))
    }
}
