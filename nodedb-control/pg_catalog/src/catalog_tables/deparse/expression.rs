//! Analyzes expressions. Operators and calls have files of their own.

use nodedb_expr::collation::{shown, stored_name};
use nodedb_types::quote::quoted;
use sqlparser::ast::{self, AccessExpr, CastKind, Expr, Subscript};

use super::analyzer::{Analyzer, EXPRESSION_DEPTH, name, schema_and_name};
use super::cast::{signed_number, untyped};
use super::operator::row_items;
use super::tree::{Class, HALF_STEP, Kind, Node, Only, Piece, joined, listed, text};
use super::types::{BOOL, INT4, RECORD, TEXT, Type};

impl Analyzer<'_> {
    pub fn expr(&mut self, e: &Expr) -> Option<Node> {
        let node = match e {
            Expr::Nested(inner) => self.nested(1, |own| own.expr(inner))?,
            _ if let Some(digits) = signed_number(e) => self.number(&digits)?,
            _ => self.nested(EXPRESSION_DEPTH, |own| own.node(e))?,
        };
        (node.size <= self.size_max).then_some(node)
    }

    pub fn exprs<'e>(&mut self, all: impl IntoIterator<Item = &'e Expr>) -> Option<Vec<Node>> {
        all.into_iter().map(|e| self.expr(e)).collect()
    }

    /// Analyzes an expression and converts it to a type.
    pub fn typed(&mut self, e: &Expr, to: &Type) -> Option<Node> {
        let node = self.expr(e)?;
        self.coerce(node, to)
    }

    fn node(&mut self, e: &Expr) -> Option<Node> {
        match e {
            Expr::Identifier(word) => self
                .session_value(word, None)
                .or_else(|| self.reference(&[name(word)?])),
            Expr::CompoundIdentifier(parts) => {
                self.reference(&parts.iter().map(name).collect::<Option<Vec<_>>>()?)
            }
            Expr::QualifiedWildcard(relation, _) => self.whole_row(relation),
            Expr::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            Expr::Value(value) => self.literal(&value.value),
            // Before a literal, `bit` has no length.
            Expr::TypedString(typed) if typed.data_type == ast::DataType::Bit(None) => {
                self.coerce(self.literal(&typed.value.value)?, &Type::named("bit"))
            }
            Expr::TypedString(typed) => {
                self.written_cast(e, &Expr::Value(typed.value.clone()), &typed.data_type)
            }
            Expr::Interval(interval) => self.interval(e, interval),
            Expr::Cast {
                kind: CastKind::Cast | CastKind::DoubleColon,
                expr,
                data_type,
                format: None,
            } => self.written_cast(e, expr, data_type),
            Expr::Collate { expr, collation } => {
                let (schema, own) = schema_and_name(collation)?;
                let created = self.snapshot.catalog.collations();
                let collation = shown(
                    &stored_name(schema.as_deref(), &own),
                    &created,
                    &self.snapshot.names(),
                );
                let operand = self.expr(expr)?;
                let of = operand.of.clone();
                Some(Node::new(Kind::Collate(operand, collation), of))
            }
            Expr::Case {
                operand,
                conditions,
                else_result,
                ..
            } => self.case(operand.as_deref(), conditions, else_result.as_deref()),
            Expr::Array(array) => self.array(&array.elem, None),
            _ if let Some(items) = row_items(e) => {
                let fields = self.fields(&items)?;
                Some(Node::form(
                    Class::Closed,
                    RECORD,
                    listed("ROW(", &fields, ")"),
                ))
            }
            Expr::Subquery(query) => {
                let (query, columns) = self.subquery(query)?;
                let pieces = vec![text("("), query, text(")")];
                Some(Node::form(Class::Test, columns.first()?.1.clone(), pieces))
            }
            Expr::Exists { subquery, negated } => {
                let pieces = vec![text("(EXISTS ("), self.subquery(subquery)?.0, text("))")];
                Some(Node::form(Class::Test, BOOL, pieces).negated_if(*negated))
            }
            Expr::Function(call) => self.function(call),
            Expr::AtTimeZone { .. }
            | Expr::Extract { .. }
            | Expr::IsNormalized { .. }
            | Expr::Overlay { .. }
            | Expr::Position { .. }
            | Expr::Substring { .. }
            | Expr::Trim { .. } => self.special_call(e),
            _ => self.operation(e),
        }
    }

    pub fn whole_row(&mut self, relation: &ast::ObjectName) -> Option<Node> {
        let (schema, own) = schema_and_name(relation)?;
        self.qualified(&Vec::from_iter(schema.into_iter().chain([own])), None)
    }

    /// Analyzes the fields of a row. `ROW(t.*)` is not known, because it stands for the columns of `t`.
    pub fn fields(&mut self, items: &[&Expr]) -> Option<Vec<Node>> {
        let fields = self.exprs(items.iter().copied())?;
        (!fields.iter().any(Node::is_whole_row)).then_some(fields)
    }

    /// Analyzes a row constructor that is cast to a composite type.
    pub fn typed_row(&mut self, row: &Expr, to: &Type) -> Option<Node> {
        let (fields, declared) = (self.fields(&row_items(row)?)?, self.fields_of(to)?);
        if fields.len() != declared.len() {
            return None;
        }
        let pairs = fields.into_iter().zip(&declared);
        let fields = pairs.map(|(field, (_, of))| self.cast(field, of, false));
        let fields = fields.collect::<Option<Vec<_>>>()?;
        let end = format!(")::{}", self.snapshot.type_text(to)?);
        Some(Node::form(
            Class::Closed,
            to.clone(),
            listed("ROW(", &fields, &end),
        ))
    }

    fn interval(&mut self, whole: &Expr, interval: &ast::Interval) -> Option<Node> {
        let Some(first) = &interval.leading_field else {
            return self.typed(&interval.value, &Type::named("interval"));
        };
        let last = interval
            .last_field
            .as_ref()
            .map(|last| format!(" to {last}"));
        let digits = interval
            .fractional_seconds_precision
            .or(interval.leading_precision);
        let digits = digits.map(|digits| format!("({digits})"));
        let (last, digits) = (last.unwrap_or_default(), digits.unwrap_or_default());
        let type_name = format!("interval {first}{last}{digits}").to_ascii_lowercase();
        self.qualified_interval(whole, &interval.value, type_name)
    }

    /// Analyzes `ARRAY[…]`. If the array is cast, `element` is the type to which each element is cast instead.
    pub fn array(&mut self, items: &[Expr], element: Option<&Type>) -> Option<Node> {
        let mut nodes = Vec::with_capacity(items.len());
        for item in items {
            nodes.push(match item {
                Expr::Array(inner) => {
                    self.nested(EXPRESSION_DEPTH, |own| own.array(&inner.elem, element))?
                }
                _ => self.expr(item)?,
            });
        }
        let Some(element) = element else {
            let (nodes, of) = self.unified(nodes)?;
            return Some(array_of(&nodes, &of));
        };
        if nodes.is_empty() {
            let of = element.array().without_modifier();
            let empty = format!("ARRAY[]::{}", self.snapshot.type_text(&of)?);
            return Some(Node::form(Class::Closed, of, vec![text(empty)]));
        }
        let to = if nodes.iter().any(|node| node.of.is_array) {
            element.array()
        } else {
            element.clone()
        };
        let nodes = nodes.into_iter().map(|node| self.cast(node, &to, false));
        Some(array_of(&nodes.collect::<Option<Vec<_>>>()?, &to))
    }

    fn case(
        &mut self,
        operand: Option<&Expr>,
        branches: &[ast::CaseWhen],
        otherwise: Option<&Expr>,
    ) -> Option<Node> {
        let operand = match operand {
            Some(e) => Some(self.expr(e).and_then(|node| self.resolved(node))?),
            None => None,
        };
        // `ELSE` comes first in the choice of the type.
        let mut results = vec![otherwise.map_or(Some(untyped(None)), |e| self.expr(e))?];
        let mut tests = Vec::new();
        for branch in branches {
            tests.push(match &operand {
                Some(operand) => {
                    let value = self.expr(&branch.condition)?;
                    self.operator("=", vec![operand.clone(), value])?
                        .arguments
                        .pop()?
                }
                None => self.typed(&branch.condition, &BOOL)?,
            });
            results.push(self.expr(&branch.result)?);
        }
        let (results, of) = self.unified(results)?;
        let line = |words: &str| {
            [
                Piece::Line(0),
                Piece::If(Only::NotIndented, " "),
                text(words),
            ]
        };
        let mut pieces = vec![Piece::Line(0), text("CASE"), Piece::Indent(HALF_STEP)];
        pieces.extend(operand.iter().flat_map(|own| [text(" "), own.shown()]));
        for (test, result) in tests.iter().zip(&results[1..]) {
            pieces.extend(line("WHEN "));
            pieces.extend([test.plain(), text(" THEN "), result.shown()]);
        }
        pieces.extend(line("ELSE "));
        pieces.extend([results[0].shown(), Piece::Indent(-HALF_STEP)]);
        pieces.extend(line("END"));
        Some(Node::form(Class::Closed, of, pieces))
    }

    /// Analyzes the fields and subscripts after an expression.
    fn access(&mut self, root: &Expr, mut steps: &[AccessExpr]) -> Option<Node> {
        let mut parts = match root {
            Expr::Identifier(first) => vec![name(first)?],
            Expr::CompoundIdentifier(all) => all.iter().map(name).collect::<Option<_>>()?,
            _ => Vec::new(),
        };
        while !parts.is_empty()
            && let [AccessExpr::Dot(Expr::Identifier(part)), rest @ ..] = steps
        {
            parts.push(name(part)?);
            steps = rest;
        }
        let mut node = if parts.is_empty() {
            self.expr(root)?
        } else {
            self.reference(&parts)?
        };
        let is_subscript = |step: &AccessExpr| matches!(step, AccessExpr::Subscript(_));
        for group in steps.chunk_by(|a, b| is_subscript(a) && is_subscript(b)) {
            node = match group {
                [AccessExpr::Dot(Expr::Identifier(field))] => self.field(node, &name(field)?)?,
                subscripts => self.subscripted(node, subscripts)?,
            };
        }
        Some(node)
    }

    fn field(&self, row: Node, field: &str) -> Option<Node> {
        let (_, of) = self
            .fields_of(&row.of)?
            .into_iter()
            .find(|own| own.0 == field)?;
        let mut pieces = match (&*row.kind, row.class()) {
            (Kind::Column(relation, _), _) if row.is_whole_row() => {
                return Some(Node::new(Kind::Column(*relation, quoted(field)), of));
            }
            (_, Some(Class::Subscript | Class::Field)) => vec![row.shown()],
            _ => vec![text("("), row.shown(), text(")")],
        };
        pieces.push(text(format!(".{}", quoted(field))));
        Some(Node::form(Class::Field, of, pieces))
    }

    fn subscripted(&mut self, container: Node, steps: &[AccessExpr]) -> Option<Node> {
        let whole = container.of.underlying();
        let is_slice =
            |step: &AccessExpr| matches!(step, AccessExpr::Subscript(Subscript::Slice { .. }));
        let has_slice = steps.iter().any(is_slice);
        let mut pieces = if container.is_column() || container.class() == Some(Class::Field) {
            vec![container.plain()]
        } else {
            vec![text("("), container.plain(), text(")")]
        };
        for step in steps {
            let bounds = match step {
                AccessExpr::Subscript(Subscript::Index { index }) if !has_slice => {
                    vec![Some(index)]
                }
                AccessExpr::Subscript(Subscript::Slice {
                    lower_bound,
                    upper_bound,
                    stride: None,
                }) => vec![lower_bound.as_ref(), upper_bound.as_ref()],
                _ => return None,
            };
            let mut printed = Vec::new();
            for bound in bounds {
                let Some(bound) = bound else {
                    printed.push(Vec::new());
                    continue;
                };
                let node = self.expr(bound)?;
                let is_key = !whole.is_array
                    && (whole.name() == "hstore"
                        || whole.name() == "jsonb" && !node.of.name().starts_with("int"));
                let node = self.coerce(node, &if is_key { TEXT } else { INT4 })?;
                printed.push(vec![node.plain()]);
            }
            pieces.extend([vec![text("[")], joined(printed, ":"), vec![text("]")]].concat());
        }
        let of = if whole.name() == "jsonb" || has_slice {
            whole
        } else {
            match (whole.is_array, whole.name()) {
                (false, "hstore") => TEXT,
                (false, "point" | "line") => Type::named("float8"),
                (false, "lseg" | "box") => Type::named("point"),
                _ => whole.element()?,
            }
        };
        Some(Node::form(Class::Subscript, of, pieces))
    }
}

/// Makes `ARRAY[…]` of expressions that have the type `of`.
pub(super) fn array_of(items: &[Node], of: &Type) -> Node {
    Node::form(Class::Closed, of.array(), listed("ARRAY[", items, "]"))
}
