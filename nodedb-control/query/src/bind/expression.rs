//! Binds and types scalar expressions.

use nodedb_expr::coercion::{is_number, plain};
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::compare::{CompareOp, has_equality};
use nodedb_expr::rel::SubqueryKind;
use nodedb_types::datatype::table::bit::BIT;
use nodedb_types::datatype::table::string::VARCHAR;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, BinaryOperator, Spanned, UnaryOperator};
use sqlparser::tokenizer::Span;

use super::graph_table::path;
use super::notation;
use super::routine::cast;
use super::routine::operator::{self as user, Spelling, Use};
use super::row::{is_row_call, row_of};
use super::start::Start;
use super::state::Clause;
use super::{
    Binder, catalog, collation, common_type_of, composite_key, document, far_dates, registry,
    shapes, time, type_of, variable,
};

impl Binder<'_> {
    /// Binds an expression that must be boolean. `what` names the construct in the error message.
    pub(super) fn condition(&mut self, e: &ast::Expr, what: &str) -> Result<Expr> {
        let span = e.start();
        let bound = self.expr(e)?;
        let is_open = bound.is_unknown() || document::is_field(&self.statement, &bound);
        if !is_open && bound.data_type() != DataType::Bool {
            let failure = Failure::new(
                SqlState::DatatypeMismatch,
                format!(
                    "argument of {what} must be type boolean, not type {}",
                    bound.data_type().plain_name()
                ),
            );
            return Err(self.at(failure, span));
        }
        self.coerce(bound, DataType::Bool)
    }

    /// Binds the boolean condition of a clause. Type errors name the clause as `what`, and errors about a misplaced
    /// aggregate name it as `clause`.
    pub(super) fn clause_condition(
        &mut self,
        e: &ast::Expr,
        what: &str,
        clause: &'static str,
    ) -> Result<Expr> {
        let around = std::mem::replace(&mut self.levels.current.clause, Clause::Named(clause));
        let bound = self.condition(e, what);
        self.levels.current.clause = around;
        match what {
            "WHERE" | "JOIN/ON" => bound.map(nodedb_planner::with_guards_first),
            _ => bound,
        }
    }

    /// Binds an expression and resolves its type if that is still unknown.
    pub(super) fn typed(&mut self, e: &ast::Expr) -> Result<Expr> {
        let bound = self.expr(e)?;
        self.resolve_unknown(bound)
    }

    /// Binds an expression and resolves its type. An untyped literal or parameter takes the type `place`, if that is given.
    pub(super) fn typed_into(&mut self, e: &ast::Expr, place: Option<&DataType>) -> Result<Expr> {
        let bound = self.expr(e)?;
        match place {
            Some(place) if bound.is_unknown() => self.coerce(bound, *place),
            _ => self.resolve_unknown(bound),
        }
    }

    /// Binds an expression. A literal or parameter may still have an unknown type afterwards.
    pub(super) fn expr(&mut self, e: &ast::Expr) -> Result<Expr> {
        let bound = match e {
            // A dump puts parentheses around a definition, which must not make it too deep.
            ast::Expr::Nested(_) if self.depth == 0 => self.expr_node(e)?,
            _ => self.nested(|binder| binder.expr_node(e))?,
        };
        self.statement
            .permissions
            .masked
            .refuse_vector_search(&bound)?;
        self.pin_type(bound.data_type());
        Ok(registry::without_names(self, bound))
    }

    fn expr_node(&mut self, e: &ast::Expr) -> Result<Expr> {
        self.count_expression()?;
        let is_null = |e| Expr::IsNull(Box::new(e));
        use ast::Expr as E;
        match e {
            // A word of the language, which names no column unless it is quoted.
            E::Identifier(ident)
                if ident.quote_style.is_none()
                    && ident.value.eq_ignore_ascii_case("current_schema") =>
            {
                Ok(catalog::current_schema(self))
            }
            E::Tuple(_) if nodedb_sql::extension::variadic(e).is_some() => {
                Err(Failure::unsupported("VARIADIC here"))
            }
            E::Identifier(ident) => self.column(std::slice::from_ref(ident)),
            E::CompoundIdentifier(parts) => self
                .column(parts)
                .or_else(|failure| notation::call_by_field(self, parts, failure)),
            E::Nested(inner) => self.expr(inner),
            E::Value(value) => self.literal(value),
            // Before a literal, `bit` has no length.
            E::TypedString(typed) if typed.data_type == ast::DataType::Bit(None) => {
                let text = self.literal(&typed.value)?;
                self.coerce(text, BIT)
            }
            E::TypedString(typed) => self.cast(&E::Value(typed.value.clone()), &typed.data_type),
            E::Interval(interval) => time::interval(self, interval),
            E::BinaryOp { left, op, right } => self.binary(left, op, right),
            E::UnaryOp { op, expr } => self.unary(*op, expr),
            E::IsNull(e) => self.null_test(e, true),
            E::IsNotNull(e) => self.null_test(e, false),
            E::IsTrue(e) => self.is_bool(e, "IS TRUE", true),
            E::IsNotTrue(e) => Ok(self.is_bool(e, "IS NOT TRUE", true)?.negate()),
            E::IsFalse(e) => self.is_bool(e, "IS FALSE", false),
            E::IsNotFalse(e) => Ok(self.is_bool(e, "IS NOT FALSE", false)?.negate()),
            E::IsUnknown(e) => Ok(is_null(self.condition(e, "IS UNKNOWN")?)),
            E::IsNotUnknown(e) => Ok(is_null(self.condition(e, "IS NOT UNKNOWN")?).negate()),
            E::IsNormalized {
                expr,
                form,
                negated,
            } => {
                let form = form.map_or_else(|| "NFC".to_owned(), |form| form.to_string());
                let form = E::value(ast::Value::SingleQuotedString(form));
                let test = self.function_of("is_normalized", &[expr, &form], e.start())?;
                Ok(if *negated { test.negate() } else { test })
            }
            E::IsDistinctFrom(l, r) => Ok(self.same(l, r)?.negate()),
            E::IsNotDistinctFrom(l, r) => self.same(l, r),
            E::In {
                expr,
                target: ast::InTarget::List(list),
                negated,
                global: false,
            } => {
                let used = Use::implied(if *negated { "<>" } else { "=" }, expr);
                self.in_list(
                    used,
                    expr,
                    &list.iter().collect::<Vec<_>>(),
                    false,
                    *negated,
                )
            }
            E::In {
                expr,
                target: ast::InTarget::Subquery(subquery),
                negated,
                global: false,
            } => {
                let e = self.subquery_compare(
                    expr,
                    subquery,
                    SubqueryKind::In,
                    Use::implied("=", expr),
                )?;
                Ok(if *negated { e.negate() } else { e })
            }
            E::Between {
                expr,
                negated,
                low,
                high,
            } => {
                let e = self.between(expr, low, high)?;
                Ok(if *negated { e.negate() } else { e })
            }
            E::Like {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            } => self.like("~~", *negated, *any, expr, pattern, escape_char.as_deref()),
            E::ILike {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            } => self.like("~~*", *negated, *any, expr, pattern, escape_char.as_deref()),
            E::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            } => self.similar_to(*negated, expr, pattern, escape_char.as_deref()),
            E::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => self.quantified(left, compare_op, right, true),
            E::AllOp {
                left,
                compare_op,
                right,
            } => self.quantified(left, compare_op, right, false),
            E::Cast {
                kind: ast::CastKind::Cast | ast::CastKind::DoubleColon,
                expr,
                data_type,
                format: None,
            } => self.cast(expr, data_type),
            E::AtTimeZone {
                timestamp,
                time_zone,
            } => self.function_of("timezone", &[&**time_zone, &**timestamp], e.start()),
            E::Extract { field, expr, .. } => self.extract(field, expr),
            E::Position { expr, r#in } => {
                self.function_of("strpos", &[&**r#in, &**expr], e.start())
            }
            E::Substring {
                expr,
                substring_from,
                substring_for,
                ..
            } => self.substring(expr, substring_from.as_deref(), substring_for.as_deref()),
            E::Trim {
                trim_where,
                trim_what,
                expr,
                trim_characters,
            } => self.trim(
                *trim_where,
                trim_what.as_deref(),
                expr,
                trim_characters.as_deref(),
            ),
            E::Overlay {
                expr,
                overlay_what,
                overlay_from,
                overlay_for,
            } => {
                let mut arguments = vec![&**expr, &**overlay_what, &**overlay_from];
                arguments.extend(overlay_for.as_deref());
                self.function_of("overlay", &arguments, e.start())
            }
            E::Collate { expr, collation } => collation::collate(self, expr, collation),
            E::Function(function) if let Some(call) = self.with_whole_rows(function) => {
                self.expr(&call)
            }
            E::Function(function) if let Some(value) = path::bind_call(self, function)? => {
                Ok(value)
            }
            E::Function(function) if is_row_call(function) => self.row_constructor(e),
            E::Function(function) => self
                .function(function)
                .or_else(|failure| notation::field_by_call(self, function, failure))
                .or_else(|failure| notation::cast_by_call(self, function, failure)),
            E::Case {
                operand,
                conditions,
                else_result,
                ..
            } => self.without_sets(|binder| {
                binder.case(operand.as_deref(), conditions, else_result.as_deref())
            }),
            E::Exists { subquery, negated } => {
                let e = self.exists(subquery)?;
                Ok(if *negated { e.negate() } else { e })
            }
            E::Subquery(query) => self.scalar_subquery(query),
            E::CompoundFieldAccess { root, access_chain } => self.subscript(root, access_chain),
            E::Tuple(_) => self.row_constructor(e),
            E::QualifiedWildcard(name, _) => self.starred_row(name),
            E::Array(array) => self.array(&array.elem, e.start()),
            E::Prefixed { .. } => Err(Failure::unsupported("this kind of literal")),
            other => {
                let failure = Failure::unsupported(format!("the expression \"{other}\""));
                Err(self.at(failure, other.span()))
            }
        }
    }

    fn literal(&mut self, value: &ast::ValueWithSpan) -> Result<Expr> {
        let position = self.position(value.span).unwrap_or(0);
        let bits = |base: char, digits: &str| {
            let bits = nodedb_types::text::parse(&format!("{base}{digits}"), &BIT);
            Ok(Expr::Constant(
                bits.map_err(|f| self.at(f, value.span))?,
                BIT,
            ))
        };
        match &value.value {
            ast::Value::Number(text, _) => number(text).map_err(|f| self.at(f, value.span)),
            ast::Value::Boolean(value) => Ok(Expr::bool(*value)),
            ast::Value::Null => Ok(Expr::Unknown(Unknown::Null)),
            ast::Value::Placeholder(name) => self.placeholder(name),
            ast::Value::SingleQuotedByteStringLiteral(digits) => bits('b', digits),
            ast::Value::HexStringLiteral(digits) => bits('x', digits),
            other => {
                let text = string_value(other)?;
                let position = match self.definition.resolver_mut() {
                    Some(resolver) => resolver.note_literal(&text, position, value.span),
                    None => position,
                };
                Ok(Expr::Unknown(Unknown::Text(text, position)))
            }
        }
    }

    fn placeholder(&mut self, name: &str) -> Result<Expr> {
        if let Some(value) = self.statement.substitutes.value_of(name) {
            return self.copy(&value);
        }
        if let Some(variable) = variable::numbered(self, name)? {
            return Ok(variable);
        }
        let number = name
            .strip_prefix('$')
            .and_then(|digits| digits.parse::<usize>().ok())
            .filter(|n| (1..=nodedb_types::limits::PARAMETERS_MAX).contains(n))
            .ok_or_else(|| {
                Failure::new(
                    SqlState::UndefinedParameter,
                    format!("there is no parameter {name}"),
                )
            })?;
        if self.statement.parameters.types.len() < number {
            self.statement.parameters.types.resize(number, None);
        }
        Ok(match self.statement.parameters.types[number - 1] {
            Some(data_type) => Expr::Parameter(number - 1, data_type),
            None => Expr::Unknown(Unknown::Parameter(number - 1)),
        })
    }

    fn unary(&mut self, op: UnaryOperator, e: &ast::Expr) -> Result<Expr> {
        match op {
            UnaryOperator::Not => Ok(self.condition(e, "NOT")?.negate()),
            UnaryOperator::Minus if let Some((digits, is_negative)) = signed_literal(e) => {
                number(&[if is_negative { "" } else { "-" }, digits].concat())
            }
            _ => {
                let (operand, spelling) = (self.expr(e)?, Spelling::Unary(op));
                match user::bind(
                    self,
                    Use {
                        spelling,
                        operand: e,
                    },
                    &[&operand],
                )? {
                    Some(call) => Ok(call),
                    None => self.prefixed(&op.to_string(), operand, e.start()),
                }
            }
        }
    }

    fn is_bool(&mut self, e: &ast::Expr, what: &str, wanted: bool) -> Result<Expr> {
        let e = self.condition(e, what)?;
        Ok(Expr::Same(Box::new(e), Box::new(Expr::bool(wanted))))
    }

    pub(super) fn same(&mut self, l: &ast::Expr, r: &ast::Expr) -> Result<Expr> {
        if let (Some(l), Some(r)) = (row_of(l), row_of(r)) {
            return self.same_rows(&l, &r);
        }
        let span = l.start();
        let (written, l) = (r, far_dates::operand(self, l)?);
        let r = far_dates::operand(self, r)?;
        if let Some(same) = user::same(self, written, [&l, &r])? {
            return Ok(same);
        }
        if let Some(equal) = far_dates::compare_far(self, CompareOp::Eq, &l, &r)? {
            return Ok(Expr::Same(Box::new(equal), Box::new(Expr::bool(true))));
        }
        let [l, r] = cast::comparable(self, l, r)?;
        if shapes::is_shape(&l) || shapes::is_shape(&r) {
            return shapes::same(self, l, r).map_err(|f| self.at(f, span));
        }
        let both = self.unify_operands(CompareOp::Eq, l, r);
        let mut both: [Expr; 2] = both.map_err(|f| self.at(f, span))?.into();
        collation::equate(&self.statement, &mut both)?;
        let [l, r] = both.map(Box::new);
        Ok(Expr::Same(l, r))
    }

    /// Converts the items of a list to the type that PostgreSQL gives them before it compares them with `operand`. This
    /// changes values only for `real`, which rounds, and `char`, which ignores trailing blanks.
    ///
    /// The elements of an array get their own common type. In `IN`, two or more items without columns get the common type
    /// of themselves and the operand.
    fn list_items(
        &mut self,
        operand: &Expr,
        items: Vec<Expr>,
        is_array: bool,
    ) -> Result<Vec<Expr>> {
        let is_element = |e: &&Expr| is_array || e.columns().is_empty();
        let elements = items.iter().filter(is_element);
        let deciding = (!is_array)
            .then_some(operand)
            .into_iter()
            .chain(elements.clone());
        let common = match (
            deciding.clone().find_map(type_of),
            common_type_of("IN", deciding),
        ) {
            _ if !is_array && elements.count() < 2 => None,
            (Some(first), Ok(_)) if first.is_blank_padded() => Some(DataType::BPCHAR),
            (Some(_), Ok(common)) => Some(plain(common)),
            (None, _) => type_of(operand)
                .is_some_and(DataType::is_blank_padded)
                .then_some(DataType::Text(None)),
            (_, Err(_)) => None,
        };
        let convert = |item: Expr| match common.filter(|_| is_element(&&item)) {
            Some(common) => self.coerce(item, common),
            None => Ok(item),
        };
        items.into_iter().map(convert).collect()
    }

    /// Binds `e IN (list)`, or with `is_array`, `e = ANY (ARRAY[list])`. Negated, these are `NOT IN` and `<> ALL`.
    pub(super) fn in_list(
        &mut self,
        used: Use<'_>,
        e: &ast::Expr,
        list: &[&ast::Expr],
        is_array: bool,
        is_negated: bool,
    ) -> Result<Expr> {
        let signed = |test: Expr| if is_negated { test.negate() } else { test };
        if super::row::is_constructor(e) {
            let terms = list
                .iter()
                .map(|item| self.compare_ast(CompareOp::Eq, e, item))
                .collect::<Result<Vec<_>>>()?;
            return Ok(signed(Expr::Or(terms)));
        }
        let span = e.start();
        let operand = far_dates::operand(self, e)?;
        let items = list.iter().map(|item| far_dates::operand(self, item));
        let items = items.collect::<Result<Vec<_>>>()?;
        if let Some(test) = user::in_list(self, used, (&operand, &items))? {
            return Ok(test);
        }
        if let Some(test) = far_dates::in_list(self, &operand, &items)? {
            return Ok(signed(test));
        }
        if shapes::is_shape(&operand) || items.iter().any(shapes::is_shape) {
            return shapes::in_list(self, operand, items, is_negated).map_err(|f| self.at(f, span));
        }
        self.among(operand, items, is_array, span).map(signed)
    }

    /// Builds the test whether `operand` equals one of `items`.
    fn among(
        &mut self,
        operand: Expr,
        mut items: Vec<Expr>,
        is_array: bool,
        span: Span,
    ) -> Result<Expr> {
        // The items are the rows of one array then.
        if is_array
            && items
                .iter()
                .any(|e| matches!(type_of(e), Some(DataType::Array(_))))
        {
            let array = self.array_of_values(items, span)?;
            return self.in_array(operand, array, span);
        }
        if type_of(&operand).is_some_and(DataType::is_blank_padded) {
            let item = |item| {
                if self.is_varchar(&item) {
                    self.coerce(item, DataType::BPCHAR)
                } else {
                    Ok(item)
                }
            };
            items = items.into_iter().map(item).collect::<Result<_>>()?;
        }
        if document::is_field(&self.statement, &operand)
            && let Some(list) = document::field_in(self, &operand, &items)?
        {
            return Ok(list);
        }
        let is_lossy = |e: &Expr| {
            matches!(
                type_of(e),
                Some(DataType::Float4 | DataType::Char(_) | DataType::BPCHAR)
            )
        };
        if is_lossy(&operand) || items.iter().any(is_lossy) {
            let items = self.list_items(&operand, items, is_array)?;
            return self
                .equals_any(&operand, items)
                .map_err(|f| self.at(f, span));
        }
        // One common type makes one list; else each item is compared by itself.
        match common_type_of("IN", std::iter::once(&operand).chain(&items)) {
            Ok(data_type)
                if has_equality(data_type) && !matches!(data_type, DataType::Record(_)) =>
            {
                let of_unknown = match data_type.without_modifier() {
                    VARCHAR if items.len() == 1 => None,
                    own @ DataType::Text(_) => Some(own),
                    _ => None,
                };
                let data_type = match data_type {
                    number if is_number(number) => number,
                    other => plain(other),
                };
                let operand = self.coerce_exactly(operand, data_type)?;
                let items = items
                    .into_iter()
                    .map(|item| {
                        let item = match of_unknown.filter(|_| item.is_unknown()) {
                            Some(own) => self.coerce(item, own)?,
                            None => item,
                        };
                        self.coerce_exactly(item, data_type)
                    })
                    .collect::<Result<Vec<_>>>()?;
                collation::in_list(&self.statement, operand, items)
            }
            _ => self
                .equals_any(&operand, items)
                .map_err(|f| self.at(f, span)),
        }
    }

    /// Compares `operand` with each item as `=` does.
    fn equals_any(&mut self, operand: &Expr, items: Vec<Expr>) -> Result<Expr> {
        let mut pairs = Vec::with_capacity(items.len());
        for item in items {
            let operand = self.copy(operand)?;
            let [operand, item] = cast::comparable(self, operand, item)?;
            let mut both: [Expr; 2] = self.unify_operands(CompareOp::Eq, operand, item)?.into();
            collation::equate(&self.statement, &mut both)?;
            composite_key::equate(&self.statement, &mut both);
            pairs.push(<(Expr, Expr)>::from(both));
        }
        if let Some((first, _)) = pairs.first()
            && !matches!(first.data_type(), DataType::Record(_))
            && pairs.iter().all(|(operand, _)| operand == first)
        {
            let operand = Box::new(first.clone());
            return Ok(Expr::InList(
                operand,
                pairs.into_iter().map(|(_, item)| item).collect(),
            ));
        }
        let equals = |(l, r)| Expr::Compare(CompareOp::Eq, Box::new(l), Box::new(r));
        Ok(Expr::Or(pairs.into_iter().map(equals).collect()))
    }

    fn binary(&mut self, left: &ast::Expr, op: &BinaryOperator, right: &ast::Expr) -> Result<Expr> {
        match op {
            BinaryOperator::And | BinaryOperator::Or => self.junction(left, op, right),
            _ => self.operation(left, op, right, right),
        }
    }

    /// A chain of one connective, however long, without recursion.
    fn junction(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
    ) -> Result<Expr> {
        let mut operands = vec![right];
        let mut rest = left;
        while let ast::Expr::BinaryOp {
            left,
            op: inner,
            right,
        } = rest
            && inner == op
        {
            operands.push(right);
            rest = left;
        }
        operands.push(rest);
        let and = *op == BinaryOperator::And;
        let what = if and { "AND" } else { "OR" };
        let terms = operands
            .into_iter()
            .rev()
            .map(|e| self.condition(e, what))
            .collect::<Result<Vec<_>>>()?;
        Ok(if and {
            Expr::And(terms)
        } else {
            Expr::Or(terms)
        })
    }

    fn case(
        &mut self,
        operand: Option<&ast::Expr>,
        conditions: &[ast::CaseWhen],
        otherwise: Option<&ast::Expr>,
    ) -> Result<Expr> {
        let operand = operand.map(|e| self.operand(e)).transpose()?;
        let mut tests = Vec::new();
        let mut results = Vec::new();
        for when in conditions {
            tests.push(match &operand {
                Some(operand) => self.compare_operand(CompareOp::Eq, operand, &when.condition)?,
                None => self.condition(&when.condition, "CASE/WHEN")?,
            });
            results.push(self.expr(&when.result)?);
        }
        results.push(match otherwise {
            Some(e) => self.expr(e)?,
            None => Expr::Unknown(Unknown::Null),
        });
        let results = document::unified_fields(self, results)?;
        // PostgreSQL looks at ELSE first.
        let data_type = common_type_of("CASE", results.iter().rev().take(1).chain(&results))?;
        let mut results = results
            .into_iter()
            .map(|e| self.coerce_exactly(e, data_type))
            .collect::<Result<Vec<_>>>()?;
        let otherwise = Box::new(
            results
                .pop()
                .unwrap_or(Expr::Constant(Value::Null, data_type)),
        );
        let case = Expr::Case {
            branches: tests.into_iter().zip(results).collect(),
            otherwise,
            data_type,
        };
        let case = case.check_branches()?;
        match operand {
            Some(operand) => Ok(operand.around(case)),
            None => Ok(case),
        }
    }
}

/// The digits of a numeric literal, and whether it is negative. Its minus signs belong to it, also across parentheses, so
/// they decide its type.
fn signed_literal(mut e: &ast::Expr) -> Option<(&str, bool)> {
    let mut is_negative = false;
    loop {
        e = match e {
            ast::Expr::Nested(inner) => inner,
            ast::Expr::UnaryOp {
                op: UnaryOperator::Minus,
                expr,
            } => {
                is_negative = !is_negative;
                expr
            }
            ast::Expr::Value(value) if let ast::Value::Number(text, _) = &value.value => {
                let digits = text.trim_start_matches('-');
                return Some((digits, is_negative != (digits.len() < text.len())));
            }
            _ => return None,
        };
    }
}

/// The text of a string literal, whichever way it is quoted.
pub(super) fn string_value(value: &ast::Value) -> Result<String> {
    match value {
        ast::Value::SingleQuotedString(s)
        | ast::Value::EscapedStringLiteral(s)
        | ast::Value::UnicodeStringLiteral(s)
        | ast::Value::NationalStringLiteral(s) => Ok(s.clone()),
        ast::Value::DollarQuotedString(s) => Ok(s.value.clone()),
        other => Err(Failure::unsupported(format!("the literal {other}"))),
    }
}

/// Parses a numeric literal as the first of `integer`, `bigint` and `numeric` that can hold it.
pub(super) fn number(text: &str) -> Result<Expr> {
    if text.bytes().all(|b| b.is_ascii_digit() || b == b'-') {
        if let Ok(value) = text.parse::<i32>() {
            return Ok(Expr::Constant(Value::Int4(value), DataType::Int4));
        }
        if let Ok(value) = text.parse::<i64>() {
            return Ok(Expr::Constant(Value::Int8(value), DataType::Int8));
        }
    }
    let value = nodedb_types::numeric::Numeric::parse(text)?;
    let data_type = super::numeric_type(&value);
    Ok(Expr::Constant(Value::Numeric(value), data_type))
}
