//! Prints expressions.

use nodedb_types::budget;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    self, AccessExpr, CastKind, DateTimeField, Expr, FunctionArg, FunctionArgExpr,
    FunctionArgumentClause, FunctionArguments, Subscript, UnaryOperator, Value, WindowFrameBound,
};

use super::{Literal, Print, Printer, Spaced, Words, clause, items, when};
use crate::{extension, operator};

impl Print for Expr {
    fn print(&self, out: &mut Printer<'_>) {
        budget::tick();
        let edits = out.edits;
        let edited = match self {
            Expr::Identifier(name) => edits.operands.get(&name.span.start),
            Expr::Value(value) => edits.operands.get(&value.span.start),
            _ => None,
        };
        match (out.replace)(self) {
            Some(other) => node(&other, out),
            None => node(edited.unwrap_or(self), out),
        }
    }
}

/// Builds the expression `name.*`. The printer passes wildcards in calls and select lists to expression visitors in this
/// form.
pub(super) fn starred(name: &ast::ObjectName) -> Expr {
    Expr::QualifiedWildcard(name.clone(), AttachedToken::empty())
}

fn node(e: &Expr, out: &mut Printer<'_>) {
    if !out.edits.operators.is_empty() && with_operator_schema(e, false, out).is_some() {
        return;
    }
    match e {
        Expr::Identifier(name) => out.put(name),
        Expr::CompoundIdentifier(parts) => out.dotted(parts),
        Expr::CompoundFieldAccess { root, access_chain } => {
            out.put(root);
            access_chain.iter().for_each(|step| out.put(step));
        }
        Expr::Value(value) => out.put(value),
        Expr::TypedString(typed) => match out.edits.operands.get(&typed.value.span.start) {
            Some(edited) => out.put((&typed.data_type, " ", edited)),
            None => out.put((&typed.data_type, " ", &typed.value)),
        },
        Expr::Interval(interval) => out.put(interval),
        Expr::Nested(inner) => out.put(("(", inner, ")")),
        Expr::Tuple(_) if let Some(table) = extension::graph_table(e) => out.put(table),
        Expr::Tuple(_) if let Some(cursor) = extension::clauses::current_of(e) => {
            out.put(("CURRENT OF ", cursor))
        }
        Expr::Tuple(values) => match extension::variadic(e) {
            Some(operand) => out.put(("VARIADIC ", operand)),
            None => out.put(("(", values, ")")),
        },
        Expr::Array(array) => out.put((when(array.named, "ARRAY"), "[", &array.elem, "]")),
        Expr::Subquery(query) => out.put(("(", query, ")")),
        Expr::Function(function) => out.put(function),
        Expr::BinaryOp { left, op, right } if operator::is_prefix(left) => {
            out.put((Words(op), " ", right))
        }
        Expr::BinaryOp { left, op, right } => out.put((left, " ", Words(op), " ", right)),
        Expr::UnaryOp { op, expr } => unary(*op, expr, out),
        Expr::Collate { expr, collation } => out.put((expr, " COLLATE ", collation)),
        Expr::AtTimeZone {
            timestamp,
            time_zone,
        } => out.put((timestamp, " AT TIME ZONE ", time_zone)),
        Expr::Cast {
            kind,
            expr,
            data_type,
            format: None,
        } => match kind {
            CastKind::DoubleColon => out.put((expr, "::", data_type)),
            CastKind::Cast => out.put(("CAST(", expr, " AS ", data_type, ")")),
            CastKind::TryCast | CastKind::SafeCast => out.put(Words(e)),
        },
        Expr::Case {
            operand,
            conditions,
            else_result,
            ..
        } => {
            out.put(("CASE", clause(" ", operand), Spaced(conditions)));
            out.put((clause(" ELSE ", else_result), " END"));
        }
        Expr::Rollup(sets) => grouping("ROLLUP", sets, false, out),
        Expr::Cube(sets) => grouping("CUBE", sets, false, out),
        Expr::GroupingSets(sets) => grouping("GROUPING SETS", sets, true, out),
        Expr::QualifiedWildcard(name, _) => out.put((name, ".*")),
        _ => predicate(e, out),
    }
}

/// Prints an operation whose operator gets a schema. `OPERATOR(…)` has another precedence, so parentheses are added.
fn with_operator_schema(e: &Expr, is_nested: bool, out: &mut Printer<'_>) -> Option<()> {
    let (left, op, quantifier, right) = match e {
        Expr::Nested(inner) if !is_nested => return with_operator_schema(inner, true, out),
        Expr::BinaryOp { left, op, right } => {
            let left = Some(left).filter(|own| !operator::is_prefix(own));
            (left, Some(op), "", right)
        }
        Expr::AnyOp {
            left,
            compare_op,
            right,
            ..
        } => (Some(left), Some(compare_op), "ANY", right),
        Expr::AllOp {
            left,
            compare_op,
            right,
        } => (Some(left), Some(compare_op), "ALL", right),
        Expr::UnaryOp { expr, .. } => (None, None, "", expr),
        _ => return None,
    };
    let symbol = match e {
        Expr::UnaryOp { op, .. } => op.to_string(),
        _ => operator::name(op?),
    };
    let site = operator::Site::new(&symbol, left.is_none(), right)?;
    let schema = super::text(&crate::name::ident(out.edits.operators.get(&site)?));
    let qualified = ast::BinaryOperator::PGCustomBinaryOperator(vec![schema, symbol]);
    let is_bare = op.and_then(operator::schema).is_none();
    let operand = |e: &Expr, out: &mut Printer<'_>| {
        let is_open = is_bare
            && !matches!(
                e,
                Expr::Identifier(_)
                    | Expr::CompoundIdentifier(_)
                    | Expr::Value(_)
                    | Expr::Nested(_)
                    | Expr::Function(_)
                    | Expr::Cast { .. }
            );
        out.put((when(is_open, "("), e, when(is_open, ")")));
    };
    out.put(when(is_bare || is_nested, "("));
    if let Some(left) = left {
        operand(left, out);
        out.put(" ");
    }
    out.put((Words(&qualified), " ", quantifier));
    match quantifier {
        "" => operand(right, out),
        _ => quantified(right, out),
    }
    out.put(when(is_bare || is_nested, ")"));
    Some(())
}

fn predicate(e: &Expr, out: &mut Printer<'_>) {
    let not = |negated: &bool| when(*negated, " NOT");
    let escape = |escape| clause(" ESCAPE ", escape);
    match e {
        Expr::IsNull(e) => out.put((e, " IS NULL")),
        Expr::IsNotNull(e) => out.put((e, " IS NOT NULL")),
        Expr::IsTrue(e) => out.put((e, " IS TRUE")),
        Expr::IsNotTrue(e) => out.put((e, " IS NOT TRUE")),
        Expr::IsFalse(e) => out.put((e, " IS FALSE")),
        Expr::IsNotFalse(e) => out.put((e, " IS NOT FALSE")),
        Expr::IsUnknown(e) => out.put((e, " IS UNKNOWN")),
        Expr::IsNotUnknown(e) => out.put((e, " IS NOT UNKNOWN")),
        Expr::IsDistinctFrom(left, right) => out.put((left, " IS DISTINCT FROM ", right)),
        Expr::IsNotDistinctFrom(left, right) => out.put((left, " IS NOT DISTINCT FROM ", right)),
        Expr::IsNormalized {
            expr,
            form,
            negated,
        } => {
            let form = form.as_ref().map(|form| (" ", Words(form)));
            out.put((expr, " IS", not(negated), form, " NORMALIZED"));
        }
        Expr::In {
            expr,
            target: ast::InTarget::List(list),
            negated,
            global: false,
        } => out.put((expr, not(negated), " IN (", list, ")")),
        Expr::In {
            expr,
            target: ast::InTarget::Subquery(subquery),
            negated,
            global: false,
        } => {
            out.put((expr, not(negated), " IN (", subquery, ")"));
        }
        Expr::Exists { subquery, negated } => {
            out.put((when(*negated, "NOT "), "EXISTS (", subquery, ")"));
        }
        Expr::Between {
            expr,
            negated,
            low,
            high,
        } => {
            let (low, is_symmetric) = extension::lower_bound(low);
            let symmetric = when(is_symmetric, "SYMMETRIC ");
            out.put((
                expr,
                not(negated),
                " BETWEEN ",
                symmetric,
                low,
                " AND ",
                high,
            ));
        }
        Expr::Like {
            negated,
            any,
            expr,
            pattern,
            escape_char,
        }
        | Expr::ILike {
            negated,
            any,
            expr,
            pattern,
            escape_char,
        } => {
            let like = if matches!(e, Expr::Like { .. }) {
                " LIKE "
            } else {
                " ILIKE "
            };
            out.put((
                expr,
                not(negated),
                like,
                when(*any, "ANY "),
                pattern,
                escape(escape_char),
            ));
        }
        Expr::SimilarTo {
            negated,
            expr,
            pattern,
            escape_char,
        } => {
            out.put((
                expr,
                not(negated),
                " SIMILAR TO ",
                pattern,
                escape(escape_char),
            ));
        }
        Expr::AnyOp {
            left,
            compare_op,
            right,
            is_some,
        } => {
            let any = if *is_some { " SOME" } else { " ANY" };
            out.put((left, " ", Words(compare_op), any));
            quantified(right, out);
        }
        Expr::AllOp {
            left,
            compare_op,
            right,
        } => {
            out.put((left, " ", Words(compare_op), " ALL"));
            quantified(right, out);
        }
        _ => special_call(e, out),
    }
}

/// Functions with keywords between their arguments.
fn special_call(e: &Expr, out: &mut Printer<'_>) {
    match e {
        Expr::Extract {
            field,
            syntax: ast::ExtractSyntax::From,
            expr,
        } => {
            out.put(("EXTRACT(", Words(field), " FROM ", expr, ")"));
        }
        Expr::Position { expr, r#in } => out.put(("POSITION(", expr, " IN ", r#in, ")")),
        Expr::Substring {
            expr,
            substring_from,
            substring_for,
            special,
            ..
        } => {
            let (from, count) = if *special {
                (", ", ", ")
            } else {
                (" FROM ", " FOR ")
            };
            out.put((
                "SUBSTRING(",
                expr,
                clause(from, substring_from),
                clause(count, substring_for),
                ")",
            ));
        }
        Expr::Trim {
            trim_where,
            trim_what,
            expr,
            trim_characters,
        } => {
            let side = trim_where.as_ref().map(|side| (Words(side), " "));
            let what = trim_what.as_ref().map(|what| (what, " FROM "));
            out.put((
                "TRIM(",
                side,
                what,
                expr,
                clause(", ", trim_characters),
                ")",
            ));
        }
        Expr::Overlay {
            expr,
            overlay_what,
            overlay_from,
            overlay_for,
        } => {
            out.put((
                "OVERLAY(",
                expr,
                " PLACING ",
                overlay_what,
                " FROM ",
                overlay_from,
            ));
            out.put((clause(" FOR ", overlay_for), ")"));
        }
        foreign => out.put(Words(foreign)),
    }
}

fn unary(op: UnaryOperator, operand: &Expr, out: &mut Printer<'_>) {
    if op == UnaryOperator::PGPostfixFactorial {
        return out.put((operand, " !"));
    }
    out.put((Words(op), when(op == UnaryOperator::Not, " ")));
    let at = out.text.len();
    out.put(operand);
    // Two operators in a row would be read as one, or as a comment.
    let is_operator = |c| operator::CHARACTERS.contains(c);
    if op != UnaryOperator::Not && out.text[at..].starts_with(is_operator) {
        out.text.insert(at, ' ');
    }
}

/// The right side of `ANY` or `ALL`. A subquery brings its parentheses.
fn quantified(right: &Expr, out: &mut Printer<'_>) {
    match right {
        Expr::Subquery(_) => out.put(right),
        _ => out.put(("(", right, ")")),
    }
}

fn grouping(kind: &str, sets: &[Vec<Expr>], encloses_single: bool, out: &mut Printer<'_>) {
    let enclosed = |set: &'_ Vec<Expr>| match set[..] {
        [Expr::GroupingSets(_)] => false,
        _ => encloses_single || set.len() != 1,
    };
    let sets = sets
        .iter()
        .map(|set| (when(enclosed(set), "("), set, when(enclosed(set), ")")));
    out.put((kind, " (", sets.collect::<Vec<_>>(), ")"));
}

impl Print for ast::ValueWithSpan {
    fn print(&self, out: &mut Printer<'_>) {
        match &self.value {
            Value::SingleQuotedString(text) | Value::EscapedStringLiteral(text) => {
                out.put(Literal(text));
            }
            other => out.put(Words(other)),
        }
    }
}

impl Print for ast::DataType {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ast::DataType::Custom(name, modifiers) if modifiers.is_empty() => {
                let other = (out.type_name)(name);
                out.put(other.as_ref().unwrap_or(name));
            }
            ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, length)) => {
                out.put((element, "[", length.map(Words), "]"));
            }
            ast::DataType::Regclass => out.put("regclass"),
            other => out.put(Words(other)),
        }
    }
}

impl Print for ast::Interval {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("INTERVAL ", &self.value));
        let precision = |digits: Option<u64>| digits.map(|digits| (" (", Words(digits), ")"));
        let field = |words, field: &Option<DateTimeField>| field.clone().map(|f| (words, Words(f)));
        out.put(field(" ", &self.leading_field));
        match (
            &self.last_field,
            self.leading_precision,
            self.fractional_seconds_precision,
        ) {
            (None, Some(first), Some(second)) => {
                out.put((" (", Words(first), ", ", Words(second), ")"));
            }
            (last, first, second) => {
                out.put((precision(first), field(" TO ", last), precision(second)));
            }
        }
    }
}

impl Print for AccessExpr {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            AccessExpr::Dot(field) => out.put((".", field)),
            AccessExpr::Subscript(Subscript::Index { index }) => out.put(("[", index, "]")),
            AccessExpr::Subscript(Subscript::Slice {
                lower_bound,
                upper_bound,
                stride,
            }) => {
                // psql would take a name directly after the colon for one of its variables.
                let is_number = |own: &Expr| matches!(own, Expr::Value(own) if matches!(own.value, Value::Number(..)));
                let colon = if upper_bound.as_ref().is_none_or(is_number) {
                    ":"
                } else {
                    ": "
                };
                out.put((
                    "[",
                    lower_bound,
                    colon,
                    upper_bound,
                    clause(": ", stride),
                    "]",
                ));
            }
        }
    }
}

impl Print for ast::CaseWhen {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(("WHEN ", &self.condition, " THEN ", &self.result));
    }
}

impl Print for ast::Function {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(&self.name);
        match &self.args {
            FunctionArguments::None => {}
            FunctionArguments::Subquery(query) => out.put(("(", query, ")")),
            FunctionArguments::List(list) => {
                let distinct = list.duplicate_treatment.map(|word| (Words(word), " "));
                out.put(("(", distinct, &list.args, Spaced(&list.clauses), ")"));
            }
        }
        out.put(items(" WITHIN GROUP (ORDER BY ", &self.within_group, ")"));
        out.put(
            self.filter
                .as_ref()
                .map(|filter| (" FILTER (WHERE ", filter, ")")),
        );
        out.put(self.null_treatment.map(|words| (" ", Words(words))));
        match &self.over {
            None => {}
            Some(ast::WindowType::NamedWindow(name)) => out.put((" OVER ", name)),
            Some(ast::WindowType::WindowSpec(window)) => out.put((" OVER ", window)),
        }
    }
}

impl Print for FunctionArg {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            FunctionArg::Unnamed(value) => out.put(value),
            FunctionArg::Named {
                name,
                arg,
                operator,
            } => {
                out.put((name, " ", Words(operator), " ", arg));
            }
            FunctionArg::ExprNamed {
                name,
                arg,
                operator,
            } => {
                out.put((name, " ", Words(operator), " ", arg));
            }
        }
    }
}

impl Print for FunctionArgExpr {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            FunctionArgExpr::Expr(value) => out.put(value),
            FunctionArgExpr::QualifiedWildcard(name) => out.put(starred(name)),
            other => out.put(Words(other)),
        }
    }
}

impl Print for FunctionArgumentClause {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            FunctionArgumentClause::OrderBy(order) => out.put(("ORDER BY ", order)),
            other => out.put(Words(other)),
        }
    }
}

impl Print for ast::WindowSpec {
    fn print(&self, out: &mut Printer<'_>) {
        let (base, exclusion) = extension::window_base(self);
        out.put("(");
        let first = out.text.len();
        out.put((
            clause(" ", &base),
            items(" PARTITION BY ", &self.partition_by, ""),
        ));
        out.put(items(" ORDER BY ", &self.order_by, ""));
        if let Some(frame) = &self.window_frame {
            let between = when(frame.end_bound.is_some(), "BETWEEN ");
            out.put((" ", Words(frame.units), " ", between, &frame.start_bound));
            out.put(clause(" AND ", &frame.end_bound));
        }
        out.put(exclusion.map(|exclusion| (" ", exclusion.words())));
        if out.text.len() > first {
            out.text.remove(first);
        }
        out.put(")");
    }
}

impl Print for WindowFrameBound {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            WindowFrameBound::Preceding(Some(offset)) => out.put((offset, " PRECEDING")),
            WindowFrameBound::Following(Some(offset)) => out.put((offset, " FOLLOWING")),
            other => out.put(Words(other)),
        }
    }
}
