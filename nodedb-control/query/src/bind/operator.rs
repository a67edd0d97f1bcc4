//! Binds operators. Comparisons are expression nodes of their own; all other operators are function
//! calls.

use nodedb_expr::coercion::{comparison_type, is_number, plain};
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::cast::WITH_BLANKS;
use nodedb_expr::function::compare::{CompareOp, has_equality, is_ordered};
use nodedb_expr::function::math::rounded_type;
use nodedb_expr::function::resolve::{Resolved, resolve, undefined};
use nodedb_expr::function::{Argument, Function, Returns};
use nodedb_expr::rel::SubqueryKind;
use nodedb_expr::volatility::Volatility;
use nodedb_types::datatype::Registry;
use nodedb_types::datatype::table::geometric::is_geometric;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::regconfig::{REGCONFIG, REGDICTIONARY};
use nodedb_types::datatype::table::string::{CHAR, NAME, VARCHAR};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, BinaryOperator};
use sqlparser::tokenizer::Span;

use super::routine::cast;
use super::routine::operator::{self as user, Use};
use super::row::is_constructor;
use super::row_subquery;
use super::start::Start;
use super::{
    Binder, catalog, citext, collation, composite_key, document, end_user, extension, far_dates,
    quantified, registry, setting, shapes, time, type_of, zone,
};

/// Returns the `CompareOp` for a comparison operator, or `None` for any other operator.
pub(super) fn comparison(op: &BinaryOperator) -> Option<CompareOp> {
    Some(match op {
        BinaryOperator::Eq => CompareOp::Eq,
        BinaryOperator::NotEq => CompareOp::NotEq,
        BinaryOperator::Lt => CompareOp::Lt,
        BinaryOperator::LtEq => CompareOp::LtEq,
        BinaryOperator::Gt => CompareOp::Gt,
        BinaryOperator::GtEq => CompareOp::GtEq,
        // OPERATOR(pg_catalog.=), as psql writes.
        BinaryOperator::PGCustomBinaryOperator(parts) => comparison_named(parts.last()?)?,
        _ => return None,
    })
}

/// Returns the `CompareOp` that has this symbol, if any.
pub(super) fn comparison_named(symbol: &str) -> Option<CompareOp> {
    Some(match symbol {
        "=" => CompareOp::Eq,
        "<>" | "!=" => CompareOp::NotEq,
        "<" => CompareOp::Lt,
        "<=" => CompareOp::LtEq,
        ">" => CompareOp::Gt,
        ">=" => CompareOp::GtEq,
        _ => return None,
    })
}

/// Returns an operator's symbol, which is also the name of the functions that implement it.
pub(super) fn symbol(op: &BinaryOperator) -> Result<String> {
    Ok(match op {
        BinaryOperator::PGCustomBinaryOperator(parts) => parts.last().cloned().unwrap_or_default(),
        BinaryOperator::Custom(symbol) => symbol.clone(),
        BinaryOperator::PGExp | BinaryOperator::BitwiseXor => "^".to_owned(),
        BinaryOperator::PGBitwiseXor => "#".to_owned(),
        // sqlparser reads pgvector's <=> as another system's comparison.
        BinaryOperator::Spaceship => "<=>".to_owned(),
        BinaryOperator::Xor
        | BinaryOperator::DuckIntegerDivide
        | BinaryOperator::MyIntegerDivide
        | BinaryOperator::Match
        | BinaryOperator::Regexp
        | BinaryOperator::Assignment => {
            return Err(Failure::new(
                SqlState::SyntaxError,
                format!("syntax error at or near \"{op}\""),
            ));
        }
        other => other.to_string(),
    })
}

/// Strips the `!` from a negated match operator such as `!~`. Returns the remaining symbol and whether the operator was
/// negated.
pub(super) fn without_negation(symbol: &str) -> (&str, bool) {
    match symbol {
        "!~" | "!~*" | "!~~" | "!~~*" => (&symbol[1..], true),
        other => (other, false),
    }
}

/// Whether an operator asks for the distance of a vector to a string literal that does not look like a vector.
fn is_distance_to_text(symbol: &str, vector: &Expr, literal: &Expr) -> bool {
    matches!(symbol, "<=>" | "<->" | "<#>" | "<+>")
        && type_of(vector).is_some_and(DataType::is_dense_vector)
        && matches!(literal, Expr::Unknown(Unknown::Text(text, _)) if !text.trim_start().starts_with('['))
}

/// Returns the type that a parameter gets if it is compared with a value of the type `of`.
fn beside_unknown(of: DataType) -> DataType {
    match of.without_modifier() {
        VARCHAR => DataType::Text(None),
        own if Registry::of(own).is_some() => OID,
        own => own,
    }
}

impl Binder<'_> {
    /// Binds a comparison that another construct, such as `BETWEEN`, stands for.
    pub(super) fn compare_ast(
        &mut self,
        op: CompareOp,
        left: &ast::Expr,
        right: &ast::Expr,
    ) -> Result<Expr> {
        self.compare_written(Use::implied(op.symbol(), right), op, left, right)
    }

    /// Binds any binary operator but `AND` and `OR`. `site` is the right operand as it is written.
    pub(super) fn operation(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        site: &ast::Expr,
    ) -> Result<Expr> {
        let used = Use::written(op, site);
        if nodedb_sql::operator::is_prefix(left) {
            let operand = self.expr(right)?;
            return match user::bind(self, used, &[&operand])? {
                Some(call) => Ok(call),
                None => self.prefixed(&symbol(op)?, operand, left.start()),
            };
        }
        match comparison(op) {
            Some(compare) => self.compare_written(used, compare, left, right),
            None => self.operator(used, left, op, right),
        }
    }

    /// Binds a built-in prefix operator.
    pub(super) fn prefixed(&mut self, symbol: &str, operand: Expr, span: Span) -> Result<Expr> {
        let (name, given) = match (symbol, type_of(&operand)) {
            ("+", None) => return self.coerce(operand, DataType::Float8),
            ("+", Some(of)) if is_number(of) || document::is_field(&self.statement, &operand) => {
                return Ok(operand);
            }
            ("|/", _) => {
                self.check_cast(&operand, DataType::Float8, span)?;
                ("sqrt", self.convert(operand, DataType::Float8, true)?)
            }
            ("@", _) => ("abs", operand),
            ("||/", _) => ("cbrt", operand),
            ("%%", _) => ("hstore_to_array", operand),
            ("%#", _) => ("hstore_to_matrix", operand),
            _ => (symbol, operand),
        };
        self.call(name, vec![given], span)
    }

    /// Builds a comparison, or the call of the user-defined operator that `used` means.
    pub(super) fn compare_as(
        &mut self,
        used: Use<'_>,
        op: CompareOp,
        l: Expr,
        r: Expr,
    ) -> Result<Expr> {
        match user::find(self, used, &[&l, &r])? {
            Some(found) => user::call(self, used, &found, vec![l, r]),
            None => self.compare(op, l, r),
        }
    }

    fn compare_written(
        &mut self,
        used: Use<'_>,
        op: CompareOp,
        left: &ast::Expr,
        right: &ast::Expr,
    ) -> Result<Expr> {
        if is_constructor(left) && is_constructor(right) {
            return self.compare_rows(op, left, right);
        }
        if let Some(query) = row_subquery::query_in(right).filter(|_| is_constructor(left)) {
            return row_subquery::compare(self, left, query, None, |binder, l, r| {
                binder.compare_rows(op, l, r)
            });
        }
        let span = left.start();
        let l = far_dates::operand(self, left)?;
        let r = far_dates::operand(self, right)?;
        self.compare_as(used, op, l, r)
            .map_err(|f| self.at(f, span))
    }

    pub(super) fn compare(&mut self, op: CompareOp, l: Expr, r: Expr) -> Result<Expr> {
        if document::is_field(&self.statement, &l) != document::is_field(&self.statement, &r) {
            return document::compare_field(self, op, l, r);
        }
        if [&l, &r].into_iter().filter_map(type_of).any(is_geometric) {
            return self.call(op.symbol(), vec![l, r], Span::empty());
        }
        if let Some(compared) = far_dates::compare_far(self, op, &l, &r)? {
            return Ok(compared);
        }
        if far_dates::applies(&self.statement, &self.source)
            && let Some(compared) = far_dates::compare(op, &l, &r, zone::of_session(self))
        {
            return Ok(compared);
        }
        let [l, r] = cast::comparable(self, l, r)?;
        let mut both: [Expr; 2] = self.unify_operands(op, l, r)?.into();
        match op {
            CompareOp::Eq | CompareOp::NotEq => collation::equate(&self.statement, &mut both)?,
            _ => collation::order(&self.statement, &mut both)?,
        };
        if op == CompareOp::Eq {
            composite_key::equate(&self.statement, &mut both);
        }
        let [l, r] = both;
        Ok(Expr::Compare(op, Box::new(l), Box::new(r)))
    }

    /// Casts two operands to the type in which they are compared.
    pub(super) fn unify_operands(
        &mut self,
        op: CompareOp,
        l: Expr,
        r: Expr,
    ) -> Result<(Expr, Expr)> {
        if document::is_field(&self.statement, &l) != document::is_field(&self.statement, &r) {
            return document::beside_field(self, l, r);
        }
        let l = end_user::subject_as(self, l, type_of(&r))?;
        let r = end_user::subject_as(self, r, type_of(&l))?;
        let l = self.beside_identifier(l, &r)?;
        let r = self.beside_identifier(r, &l)?;
        let l = self.beside_row(l, &r)?;
        let r = self.beside_row(r, &l)?;
        // Beside a `char(n)`, the trailing blanks of a literal or a `varchar` do not count either.
        let blank_padded = DataType::BPCHAR;
        let is_char = |e: &Expr| type_of(e).is_some_and(DataType::is_blank_padded);
        let (l, r) = match (is_char(&l), is_char(&r)) {
            (true, false) if r.is_unknown() || self.is_varchar(&r) => {
                (l, self.coerce(r, blank_padded)?)
            }
            (false, true) if l.is_unknown() || self.is_varchar(&l) => {
                (self.coerce(l, blank_padded)?, r)
            }
            _ => (l, r),
        };
        let data_type = match (type_of(&l), type_of(&r)) {
            (None, None) => DataType::Text(None),
            (Some(t), None) | (None, Some(t)) => match t {
                // A literal beside a numeric keeps its own digits.
                DataType::Numeric(_) => DataType::Numeric(None),
                NAME | CHAR => t,
                DataType::Text(_) | DataType::Logical(_) => plain(t),
                other => super::unsized_type(other),
            },
            (Some(a), Some(b)) => {
                comparison_type(a, b).ok_or_else(|| undefined(op.symbol(), &[Some(a), Some(b)]))?
            }
        };
        let exists = match op {
            CompareOp::Eq | CompareOp::NotEq => has_equality(data_type),
            _ => is_ordered(data_type),
        };
        if !exists {
            return Err(undefined(op.symbol(), &[type_of(&l), type_of(&r)]));
        }
        if let (DataType::Numeric(None), true) = (data_type, l.is_unknown() || r.is_unknown()) {
            // Known digits on both sides compare without the widest form.
            let (l, r) = (self.coerce(l, data_type)?, self.coerce(r, data_type)?);
            let both = nodedb_expr::coercion::exact_type(l.data_type(), r.data_type());
            return Ok((self.coerce(l, both)?, self.coerce(r, both)?));
        }
        Ok((self.coerce(l, data_type)?, self.coerce(r, data_type)?))
    }

    pub(super) fn is_varchar(&self, e: &Expr) -> bool {
        e.data_type().without_modifier() == VARCHAR
    }

    /// Beside a type such as `regclass`, a text is the name of an object, and a parameter is an `oid`.
    fn beside_identifier(&mut self, e: Expr, other: &Expr) -> Result<Expr> {
        match (&e, other.data_type()) {
            (_, of) if Registry::of(of).is_none() => Ok(e),
            (Expr::Unknown(Unknown::Parameter(_)), _) => self.coerce(e, OID),
            (_, of) if matches!(e.data_type(), DataType::Text(_)) => self.coerce(e, of),
            _ => Ok(e),
        }
    }

    /// Binds a binary operator other than a comparison.
    fn operator(
        &mut self,
        used: Use<'_>,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
    ) -> Result<Expr> {
        let span = left.start();
        if *op == BinaryOperator::Overlaps {
            return time::overlaps(self, left, right, span);
        }
        let symbol = symbol(op)?;
        let (l, r) = (self.expr(left)?, self.expr(right)?);
        if let Some(found) = user::find(self, used, &[&l, &r]).map_err(|f| self.at(f, span))? {
            return user::call(self, used, &found, vec![l, r]);
        }
        if let Some(function) = setting::trigram_operator(self, &symbol, [&l, &r]) {
            return setting::trigram_call(self, function, [l, r]);
        }
        if symbol == "@>" && type_of(&r) == Some(nodedb_types::datatype::table::string::ACLITEM) {
            return self.call("aclcontains", vec![l, r], span);
        }
        let (symbol, negated) = without_negation(&symbol);
        let is_search = is_distance_to_text(symbol, &l, &r) || is_distance_to_text(symbol, &r, &l);
        let call = self.call(symbol, vec![l, r], span).map_err(|failure| {
            if is_search && failure.code() == SqlState::InvalidTextRepresentation {
                failure.with_hint("To search for a text, compute its vector with embed('model', 'text'). SHOW MODELS lists the models.")
            } else {
                failure
            }
        })?;
        Ok(if negated { call.negate() } else { call })
    }

    /// Binds the arguments, and then a call of the function `name` with them.
    pub(super) fn function_of(
        &mut self,
        name: &str,
        arguments: &[&ast::Expr],
        span: Span,
    ) -> Result<Expr> {
        let arguments = arguments
            .iter()
            .map(|e| self.expr(e))
            .collect::<Result<Vec<_>>>()?;
        self.call(name, arguments, span)
    }

    /// Builds a call of the best matching overload of `name`, casting the arguments to its parameter types.
    pub(super) fn call(&mut self, name: &str, arguments: Vec<Expr>, span: Span) -> Result<Expr> {
        if let Some(comparison) = super::byte_order::comparison(self, name, &arguments)? {
            return Ok(comparison);
        }
        let (name, arguments) = citext::without_case(self, name, arguments)?;
        let arguments = self.lists_as_arrays(name, arguments)?;
        let arguments = self.padded_arguments(name, arguments)?;
        let mut arguments = document::field_arguments(self, name, arguments)?;
        let is_missing = |failure: Failure| failure.code() == SqlState::UndefinedFunction;
        let given = Vec::from_iter(arguments.iter().map(type_of));
        cast::fit(self, &mut arguments, &|types| {
            !cast::has_new_user_type(&given, types) && !resolve(name, types).is_err_and(is_missing)
        })?;
        let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
        let required = extension::require(self.context, name, &types);
        if let Some(id) = required.map_err(|f| self.at(f, span))? {
            self.note_called(id);
        }
        if let Some(call) = super::populate::hstore_call(self, name, &arguments)? {
            return Ok(call);
        }
        let resolved = resolve(name, &types).map_err(|f| self.at(f, span))?;
        let letters = collation::letters_of(&mut self.statement, name, &arguments)?;
        let mut arguments = arguments
            .into_iter()
            .zip(&resolved.arguments)
            .map(|(e, to)| self.coerce(e, *to))
            .collect::<Result<Vec<_>>>()?;
        collation::check_call(&self.statement, name, &arguments)?;
        if super::equality_key::search_in_array(self, name, &mut arguments)? {
            return self.call(name, arguments, span);
        }
        if let Some(order) = letters.filter(|_| resolved.arguments[0].is_string())
            && let Some(call) = collation::with_letters(self, name, &mut arguments, &order)?
        {
            return Ok(call);
        }
        // A function that takes a text search configuration or dictionary uses it, and does not print its name.
        let used = usize::from(matches!(
            resolved.function.arguments,
            [Argument::Is(REGCONFIG | REGDICTIONARY), ..]
        ));
        registry::named_arguments(self, &mut arguments[used..], resolved.returns);
        let declared = resolved.function.arguments.iter();
        for (e, declared) in arguments.iter_mut().zip(declared) {
            if let Argument::Is(of) = *declared
                && Function::kernel_type(of) != of
            {
                let given = std::mem::replace(e, Expr::bool(true));
                *e = self.coerce(given, Function::kernel_type(of))?;
            }
        }
        match resolved.function.returns {
            Returns::Is(of) if Function::kernel_type(of) != of => {
                let returns = Function::kernel_type(of);
                let call = self.resolved_call(
                    Resolved {
                        returns,
                        ..resolved
                    },
                    arguments,
                )?;
                self.coerce(call, of)
            }
            _ => self.resolved_call(resolved, arguments),
        }
    }

    /// Builds the call of an overload, whose arguments have been cast.
    fn resolved_call(&mut self, resolved: Resolved, mut arguments: Vec<Expr>) -> Result<Expr> {
        if let Some(call) = setting::call_with_setting(self, resolved.function, &mut arguments)? {
            return Ok(call);
        }
        if let Some(call) = zone::call_in_zone(self, resolved.function, &mut arguments)? {
            return Ok(call);
        }
        end_user::check_function(self, resolved.function)?;
        self.statement.calls.sequences |= resolved.function.is_of_sequences();
        self.statement.calls.locks |= resolved.function.takes_locks();
        self.statement.effects.notifies |= resolved.function.notifies();
        if let Some(lookup) = catalog::access_lookup(self, resolved.function) {
            return Ok(Expr::Access {
                function: resolved.function,
                arguments,
                returns: resolved.returns,
                lookup,
            });
        }
        if resolved.function.volatility == Volatility::Volatile {
            return Ok(Expr::Volatile {
                function: resolved.function,
                arguments,
                returns: resolved.returns,
                state: None,
            });
        }
        let returns = match (resolved.function.name, &arguments[..]) {
            // Rounded to a constant number of digits, it shows as many.
            ("round" | "trunc", [number, Expr::Constant(Value::Int4(scale @ 0..=38), _)]) => {
                rounded_type(number.data_type(), *scale as u8)
            }
            _ => resolved.returns,
        };
        Ok(Expr::Call {
            function: resolved.function,
            arguments,
            returns,
        })
    }

    /// A `CHAR(n)` gets its blanks back where it is matched with a pattern, measured in bytes or written out.
    fn padded_arguments(&mut self, name: &str, mut arguments: Vec<Expr>) -> Result<Vec<Expr>> {
        let padded = match name {
            "~~" | "~~*" | "~" | "~*" | "octet_length" => 0..1,
            "concat_ws" | "format" => 1..arguments.len(),
            "concat" | "to_jsonb" | "jsonb_build_array" | "jsonb_build_object" | "to_json"
            | "json_build_array" | "json_build_object" => 0..arguments.len(),
            _ => return Ok(arguments),
        };
        for e in arguments.get_mut(padded).unwrap_or_default() {
            *e = self.padded(std::mem::replace(e, Expr::bool(true)))?;
        }
        Ok(arguments)
    }

    /// Converts a `char(n)` or a `bpchar` to a text with its trailing blanks. Returns other expressions unchanged.
    pub(super) fn padded(&mut self, e: Expr) -> Result<Expr> {
        let length = match e.data_type() {
            DataType::Char(length) => length,
            DataType::BPCHAR => {
                return Ok(super::record::call(
                    &WITH_BLANKS,
                    vec![e],
                    DataType::Text(None),
                ));
            }
            _ => return Ok(e),
        };
        let length = Expr::Constant(Value::Int4(length as i32), DataType::Int4);
        self.call("rpad", vec![e, length], Span::empty())
    }

    pub(super) fn like(
        &mut self,
        name: &str,
        negated: bool,
        any: bool,
        e: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&ast::Expr>,
    ) -> Result<Expr> {
        if let Some((array, any)) = super::quantified::quantifier(pattern, any)
            && escape.is_none()
        {
            let symbol = if negated {
                format!("!{name}")
            } else {
                name.to_owned()
            };
            return self.quantified(e, &BinaryOperator::Custom(symbol), array, any);
        }
        if any {
            return Err(Failure::unsupported("LIKE ANY with ESCAPE"));
        }
        let span = e.start();
        let mut arguments = vec![self.expr(e)?, self.expr(pattern)?];
        let opposite = if name == "~~" { "!~~" } else { "!~~*" };
        let used = Use::implied(if negated { opposite } else { name }, pattern);
        if escape.is_none()
            && let Some(call) = user::bind(self, used, &[&arguments[0], &arguments[1]])?
        {
            return Ok(call);
        }
        if let Some(escape) = escape {
            arguments.push(self.expr(escape)?);
        }
        let call = self.call(name, arguments, span)?;
        Ok(if negated { call.negate() } else { call })
    }

    /// Binds `SIMILAR TO` by translating its pattern into a regular expression match.
    pub(super) fn similar_to(
        &mut self,
        negated: bool,
        e: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&ast::Expr>,
    ) -> Result<Expr> {
        let span = e.start();
        let left = self.expr(e)?;
        let mut arguments = vec![self.expr(pattern)?];
        if let Some(escape) = escape {
            arguments.push(self.expr(escape)?);
        }
        let used = Use::implied(if negated { "!~" } else { "~" }, pattern);
        let pattern = self.call("similar_to_escape", arguments, span)?;
        if let Some(call) = user::bind(self, used, &[&left, &pattern])? {
            return Ok(call);
        }
        let call = self.call("~", vec![left, pattern], span)?;
        Ok(if negated { call.negate() } else { call })
    }

    /// Binds `left op ANY (right)` or `left op ALL (right)`, where `right` is a subquery or an array.
    pub(super) fn quantified(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        any: bool,
    ) -> Result<Expr> {
        let right = match right {
            ast::Expr::Nested(inner) => inner,
            other => other,
        };
        let used = Use::written(op, right);
        if let ast::Expr::Subquery(query) = right {
            let Some(op) = comparison(op) else {
                return row_subquery::compare(self, left, query, Some(any), |binder, l, r| {
                    binder.operation(l, op, r, right)
                });
            };
            return self.subquery_compare(
                left,
                query,
                match (any, op) {
                    (true, CompareOp::Eq) => SubqueryKind::In,
                    (true, op) => SubqueryKind::Any(op),
                    (false, op) => SubqueryKind::All(op),
                },
                used,
            );
        }
        let Some(elements) = quantified::written_scalars(right) else {
            return self.over_array(left, op, right, any);
        };
        let elements: Vec<&ast::Expr> = elements.iter().collect();
        let compare = comparison(op);
        match (compare, any, elements.len()) {
            (Some(CompareOp::Eq), true, 1..) => {
                return self.in_list(used, left, &elements, true, false);
            }
            (Some(CompareOp::NotEq), false, 1..) => {
                return self.in_list(used, left, &elements, true, true);
            }
            _ => {}
        }
        let mut terms = Vec::new();
        for element in elements {
            terms.push(match self.operation(left, op, element, right)? {
                test if test.data_type() == DataType::Bool => test,
                _ => return Err(super::quantified::not_boolean()),
            });
        }
        Ok(match (terms.len(), any) {
            (0, any) => Expr::bool(!any),
            (_, true) => Expr::Or(terms),
            (_, false) => Expr::And(terms),
        })
    }

    /// `= ANY (array)` and `<> ALL (array)`, whose elements are compared in the type that suits both sides.
    fn over_array(
        &mut self,
        left: &ast::Expr,
        op: &BinaryOperator,
        right: &ast::Expr,
        any: bool,
    ) -> Result<Expr> {
        let span = left.start();
        let used = Use::written(op, right);
        let (left, (right, _)) = (self.expr(left)?, self.array_operand(right)?);
        if let Some(test) = user::over_array(self, used, (&left, &right), any)? {
            return Ok(test);
        }
        let has_keys = !shapes::has_shapes(&left) && !shapes::has_shapes(&right);
        match (comparison(op).filter(|_| has_keys), any) {
            (Some(CompareOp::Eq), true) => self.in_array(left, right, span),
            (Some(CompareOp::NotEq), false) => Ok(self.in_array(left, right, span)?.negate()),
            _ => quantified::over_elements(self, left, op, right, any),
        }
    }

    /// Builds `left = ANY (right)`.
    pub(super) fn in_array(&mut self, left: Expr, right: Expr, span: Span) -> Result<Expr> {
        if document::is_field(&self.statement, &right) {
            return document::in_field(self, left, right);
        }
        let left = match type_of(&right) {
            Some(DataType::Array(element)) if document::is_field(&self.statement, &left) => {
                document::field_as(self, left, document::type_beside(element.into()))?
            }
            Some(DataType::Array(element)) if left.is_unknown() => {
                let to = match left {
                    Expr::Unknown(Unknown::Parameter(_)) => beside_unknown(element.into()),
                    _ => DataType::from(element).without_modifier(),
                };
                self.coerce(left, to)?
            }
            _ => self.resolve_unknown(left)?,
        };
        let left =
            end_user::subject_as(self, left, type_of(&right).map(|of| of.element_or_self()))?;
        let own = plain(left.data_type());
        let right = match (&right, Element::of(beside_unknown(left.data_type()))) {
            (Expr::Unknown(kind), Some(element))
                if matches!(kind, Unknown::Parameter(_))
                    || left.data_type().is_blank_padded()
                    || left.data_type() == CHAR =>
            {
                self.coerce(right, DataType::Array(element))?
            }
            _ => right,
        };
        let element = match type_of(&right) {
            None => own,
            Some(DataType::Array(element)) => element.into(),
            Some(_) => {
                return Err(Failure::new(
                    SqlState::WrongObjectType,
                    "op ANY/ALL (array) requires array on right side",
                ));
            }
        };
        let undefined = || self.at(undefined("=", &[Some(own), Some(element)]), span);
        let compared = match (left.data_type(), element) {
            (DataType::BPCHAR, DataType::BPCHAR) => element,
            _ => comparison_type(own, element).ok_or_else(undefined)?,
        };
        let elements = Element::of(compared).ok_or_else(undefined)?;
        let mut both = [
            self.coerce(left, compared)?,
            self.coerce(right, DataType::Array(elements))?,
        ];
        collation::equate(&self.statement, &mut both)?;
        let [left, right] = both.map(Box::new);
        Ok(Expr::InArray(left, right))
    }

    /// Casts several expressions to their common type. Returns the cast expressions and that type.
    pub(super) fn unified(
        &mut self,
        what: &str,
        items: Vec<Expr>,
    ) -> Result<(Vec<Expr>, DataType)> {
        let items = document::unified_fields(self, items)?;
        let data_type = super::common_type_of(what, items.iter())?;
        let items = items
            .into_iter()
            .map(|e| self.coerce_exactly(e, data_type))
            .collect::<Result<Vec<_>>>()?;
        Ok((items, data_type))
    }
}
