//! Syntax with rules of its own: types, casts, EXTRACT, TRIM, and the functions that are not in the
//! table because they look at more than their arguments' values.

use nodedb_bridge::op::text;
use nodedb_expr::aggregate::Aggregate;
use nodedb_expr::coercion::{casts_explicitly, common_type};
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::cast::TO_VECTOR;
use nodedb_expr::function::compare::{CompareOp, require_comparison};
use nodedb_expr::function::extreme::{GREATEST, LEAST};
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::function::set::is_set_function;
use nodedb_expr::function::{absent, highlight, overloads};
use nodedb_expr::name::schema_and_name;
use nodedb_expr::routine::indirect::CastContext;
use nodedb_types::datatype::Registry;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::{numbers, time, timetz};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use super::aggregate::{is_plain_call, within_group};
use super::name::fold_case;
use super::populate::{self, Populate};
use super::select::search;
use super::start::Start;
use super::{
    Binder, at_time, catalog, collation, document, domain, extension, gaps, operator_function,
    registry, type_of, variadic,
};

impl Binder<'_> {
    pub(super) fn cast(&mut self, e: &ast::Expr, to: &ast::DataType) -> Result<Expr> {
        // A definition prints a NULL that has no type as `NULL::unknown`.
        if let (ast::Expr::Value(_), ast::DataType::Custom(name, _)) = (e, to)
            && schema_and_name(name).is_ok_and(|(_, name, _)| name == "unknown")
            && let literal @ Expr::Unknown(_) = self.expr(e)?
        {
            return Ok(literal);
        }
        let span = e.start();
        let declared = self.declared_type(to).map_err(|f| self.at(f, span))?;
        let to = declared.data_type;
        if let Some(cast) = registry::literal_cast(self, e, to)? {
            registry::check_literal_type(self, declared)?;
            return domain::in_declared(self, cast, declared);
        }
        let bound = match (to, super::array::items_of(e)) {
            (DataType::Array(element), Some(items)) => self.array_of(items, element)?,
            // As in PostgreSQL, no other array becomes an `oidvector` or an `int2vector`.
            (_, Some(items)) if let Some(DataType::Array(element)) = numbers::array_type(to) => {
                super::record::call(&TO_VECTOR, vec![self.array_of(items, element)?], to)
            }
            _ => self.expr(e)?,
        };
        self.statement.parameters.note_domain(&bound, declared);
        // The server's own statements have no positions, and must not run a user's cast (S3).
        let bound = match bound {
            bound
                if span == Span::empty()
                    && matches!(
                        e,
                        ast::Expr::Identifier(_) | ast::Expr::CompoundIdentifier(_)
                    ) =>
            {
                bound
            }
            bound => super::routine::cast::apply(self, bound, to, CastContext::Explicit)?,
        };
        self.check_cast(&bound, to, span)?;
        let cast = self.convert(bound, to, true)?;
        let checked = domain::in_declared(self, cast, declared)?;
        Ok(domain::collated(self, checked, declared))
    }

    /// Fails with 42846 if the expression cannot be cast explicitly to `to`.
    pub(super) fn check_cast(&self, bound: &Expr, to: DataType, span: Span) -> Result<()> {
        if let Some(from) = type_of(bound)
            && !document::is_field(&self.statement, bound)
            && !casts_explicitly(from, to)
        {
            let failure = Failure::new(
                SqlState::CannotCoerce,
                format!(
                    "cannot cast type {} to {}",
                    from.plain_name(),
                    to.plain_name()
                ),
            );
            return Err(self.at(failure, span));
        }
        Ok(())
    }

    pub(super) fn extract(&mut self, field: &ast::DateTimeField, e: &ast::Expr) -> Result<Expr> {
        let span = e.start();
        let field = field.to_string().trim_matches(['\'', '"']).to_lowercase();
        let field = Expr::Constant(Value::Text(field), DataType::Text(None));
        let operand = self.expr(e)?;
        self.call("extract", vec![field, operand], span)
    }

    pub(super) fn substring(
        &mut self,
        e: &ast::Expr,
        from: Option<&ast::Expr>,
        count: Option<&ast::Expr>,
    ) -> Result<Expr> {
        let one = ast::Expr::value(ast::Value::Number("1".to_owned(), false));
        let mut arguments = vec![e, from.unwrap_or(&one)];
        arguments.extend(count);
        self.function_of("substring", &arguments, e.start())
    }

    pub(super) fn trim(
        &mut self,
        side: Option<ast::TrimWhereField>,
        what: Option<&ast::Expr>,
        e: &ast::Expr,
        characters: Option<&[ast::Expr]>,
    ) -> Result<Expr> {
        let name = match side {
            None | Some(ast::TrimWhereField::Both) => "btrim",
            Some(ast::TrimWhereField::Leading) => "ltrim",
            Some(ast::TrimWhereField::Trailing) => "rtrim",
        };
        let mut arguments = vec![e];
        arguments.extend(what);
        arguments.extend(characters.into_iter().flatten());
        self.function_of(name, &arguments, e.start())
    }

    /// Binds a function call.
    pub(super) fn function(&mut self, function: &ast::Function) -> Result<Expr> {
        let span = function.name.span();
        let (schema, name, _) = schema_and_name(&function.name)?;
        if let Some(call) = super::end_user::auth_call(self, schema.as_deref(), &name, function) {
            return call;
        }
        if let Some(call) = self.routine_call(function)? {
            return Ok(call);
        }
        if let Some(bucket) = at_time::named_bucket(self, &name, function)? {
            return Ok(bucket);
        }
        if schema.is_some_and(|schema| !extension::is_in_schema(self.context, &schema, &name)) {
            return Err(self.at(
                Failure::new(
                    SqlState::UndefinedFunction,
                    format!("function {} does not exist", function.name),
                ),
                span,
            ));
        }
        if absent::is_absent(&name) {
            return Err(self.at(Failure::unsupported(format!("{name}()")), span));
        }
        if let Some(call) = super::named::positional_call(&name, function)? {
            return self.function(&call);
        }
        if let Some(call) =
            self.without_sets(|binder| within_group::call(binder, &name, function))?
        {
            return Ok(call);
        }
        if let Some(call) = search::bind_call(self, &name, function)? {
            return Ok(call);
        }
        if function.over.is_some() {
            return self.without_sets(|binder| binder.window_call(&name, function));
        }
        if name == "array"
            && let ast::FunctionArguments::Subquery(query) = &function.args
        {
            return self.array_subquery(query);
        }
        if let Some(parts) = nodedb_expr::function::set::record(&name) {
            return self.record_call(&name, parts, function);
        }
        if is_set_function(&name) || Populate::named(&name).is_some_and(|f| f.is_set) {
            return self.set_call(&name, function);
        }
        if name == "grouping" {
            return self.grouping_call(function);
        }
        if Aggregate::named(&name).is_some_and(|found| !is_plain_call(found, function)) {
            return self.without_sets(|binder| binder.aggregate_call(&name, function));
        }
        if let Some(call) = gaps::call(self, &name, function)? {
            return Ok(call);
        }
        if super::window::kind(&name).is_some() {
            return Err(self.at(
                Failure::new(
                    SqlState::WrongObjectType,
                    format!("window function {name} requires an OVER clause"),
                ),
                span,
            ));
        }
        if function.filter.is_some() {
            return Err(Failure::new(
                SqlState::WrongObjectType,
                format!("{name} is not an aggregate function"),
            ));
        }
        let arguments = self.plain_arguments(function)?;
        if let Some((last, fixed)) = arguments.split_last()
            && let Some(list) = nodedb_sql::extension::variadic(last)
        {
            return variadic::call(self, &name, fixed, list, span);
        }
        if let Some(function) = text::function_named(&name)
            && let [relation, query] = arguments[..]
        {
            return super::text_search::call(self, function, relation, query);
        }
        if let Some(function) = highlight::FUNCTIONS.iter().find(|f| f.name == name) {
            return super::highlight::call(self, function, &arguments);
        }
        match (name.as_str(), &arguments[..]) {
            ("coalesce", arguments) => {
                let items = self.without_sets(|binder| binder.exprs(arguments))?;
                let (items, data_type) = self.unified("COALESCE", items)?;
                Expr::Coalesce(items, data_type).check_branches()
            }
            ("current_timestamp" | "current_time" | "localtimestamp" | "localtime", [digits]) => {
                super::time::rounded_now(self, &name, digits)
            }
            ("enum_first" | "enum_last" | "enum_range", _) => {
                let arguments = self.exprs(&arguments)?;
                self.enum_call(&name, arguments)
                    .map_err(|f| self.at(f, span))
            }
            ("timestamp" | "timestamptz", [_, _]) => {
                let (bound, to) = (
                    self.exprs(&arguments)?,
                    cast_called(&name).unwrap_or(DataType::Timestamp),
                );
                let types: Vec<_> = bound.iter().map(type_of).collect();
                let [Some(DataType::Date), Some(time::TIME | timetz::TIMETZ)] = types[..] else {
                    let call = operator_function::call(self, &name, &bound)?;
                    return call.ok_or_else(|| self.at(undefined(&name, &types), span));
                };
                let sum = self.call("+", bound, span)?;
                self.convert(sum, to, true)
            }
            ("pg_collation_for", [e]) => collation::name_of(self, e),
            (nodedb_expr::collation::KEY_FUNCTION, [e]) => {
                let text = self.typed(e)?;
                let key = collation::equality_key(&self.statement, &text)?;
                Ok(key.unwrap_or_else(|| super::composite_key::of(&mut self.statement, text)))
            }
            ("nullif", [a, b]) => self.nullif(a, b),
            ("pg_typeof", [e]) => super::declared::type_of_call(self, e),
            // The form is a word of the grammar.
            ("normalize", [e, ast::Expr::Identifier(form)])
                if ["nfc", "nfd", "nfkc", "nfkd"].contains(&&*fold_case(form)) =>
            {
                let form = ast::Expr::value(ast::Value::SingleQuotedString(form.value.clone()));
                self.function_of("normalize", &[e, &form], span)
            }
            ("greatest" | "least", [_, ..]) => self.extreme(&name, &arguments),
            _ => {
                if let Some(call) = catalog::bind_call(self, &name, &arguments)? {
                    return Ok(call);
                }
                let bound = match self.exprs(&arguments) {
                    // Of an unknown function's argument, such as a relation's name, nothing is
                    // known: it is the function that is wrong.
                    Err(failure)
                        if failure.code() == SqlState::UndefinedColumn
                            && overloads(&name).is_empty()
                            && cast_called(&name).is_none() =>
                    {
                        let types = vec![None; arguments.len()];
                        return Err(self.at(undefined(&name, &types), span));
                    }
                    bound => bound?,
                };
                if let Some(function) = Populate::named(&name) {
                    return populate::bind_call(self, function, arguments.first().copied(), bound)
                        .map_err(|f| self.at(f, span));
                }
                if let Some(call) = operator_function::call(self, &name, &bound)? {
                    return Ok(call);
                }
                // With an untyped literal, as in `pg_lsn('0/0')`, the cast comes before the functions of that name.
                if let [argument] = &bound[..]
                    && (overloads(&name).is_empty()
                        || matches!(argument, Expr::Unknown(Unknown::Text(..))))
                    && let Some(cast) = self.type_call(&name, argument)?
                {
                    return Ok(cast);
                }
                self.call(&name, bound, span)
            }
        }
    }

    /// `float8(x)`: a type's name used as a function is a cast.
    fn type_call(&mut self, name: &str, e: &Expr) -> Result<Option<Expr>> {
        let Some(to) = cast_called(name) else {
            return Ok(None);
        };
        match type_of(e) {
            Some(from) if !casts_explicitly(from, to) => Ok(None),
            _ => self.convert(e.clone(), to, true).map(Some),
        }
    }

    pub(super) fn exprs(&mut self, list: &[&ast::Expr]) -> Result<Vec<Expr>> {
        list.iter().map(|e| self.expr(e)).collect()
    }

    /// Returns the arguments of a call. Fails if the call has anything other than plain expressions as arguments.
    pub(super) fn plain_arguments<'f>(
        &self,
        function: &'f ast::Function,
    ) -> Result<Vec<&'f ast::Expr>> {
        let list = match &function.args {
            ast::FunctionArguments::None => return Ok(Vec::new()),
            ast::FunctionArguments::List(list) => list,
            ast::FunctionArguments::Subquery(_) => {
                return Err(Failure::unsupported(
                    "a query as the argument of a function",
                ));
            }
        };
        if list.duplicate_treatment.is_some() || !list.clauses.is_empty() {
            return Err(Failure::new(
                SqlState::WrongObjectType,
                format!(
                    "DISTINCT or ORDER BY specified, but {} is not an aggregate function",
                    function.name
                ),
            ));
        }
        list.args
            .iter()
            .map(|argument| match argument {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)) => Ok(e),
                _ => Err(Failure::unsupported("named arguments and * here")),
            })
            .collect()
    }

    fn nullif(&mut self, a: &ast::Expr, b: &ast::Expr) -> Result<Expr> {
        use DataType::{Float4, Float8, Int2, Int4, Int8, Numeric, Text};
        let (first, second) = (self.expr(a)?, self.expr(b)?);
        let first = match (type_of(&first), type_of(&second)) {
            (None, Some(other)) => self.coerce(first, nodedb_expr::coercion::plain(other))?,
            _ => self.resolve_unknown(first)?,
        };
        // The result has the type in which the first operand is compared.
        let first = match (first.data_type(), type_of(&second)) {
            _ if matches!(second.data_type(), Text(_)) && self.is_varchar(&first) => {
                self.coerce(first, Text(None))?
            }
            (of, _) if Registry::of(of).is_some() && !second.data_type().is_string() => {
                self.coerce(first, OID)?
            }
            (of, Some(Text(None))) if of.is_blank_padded() => self.coerce(first, Text(None))?,
            (Int2 | Int4 | Int8, Some(Numeric(_))) => self.coerce(first, Numeric(None))?,
            (Int2 | Int4 | Int8 | Numeric(_), Some(Float4 | Float8)) => {
                self.coerce(first, Float8)?
            }
            _ => first,
        };
        let data_type = first.data_type();
        let (first, shared) = self.share(first);
        let compared = self.copy(&first)?;
        let used = super::routine::operator::Use::implied("=", b);
        let equal = self.compare_as(used, CompareOp::Eq, compared, second)?;
        let case = Expr::Case {
            branches: vec![(equal, Expr::Constant(Value::Null, data_type))],
            otherwise: Box::new(first),
            data_type,
        };
        Ok(super::shared::with_shared(shared, case))
    }

    /// GREATEST and LEAST: NULL only when every argument is.
    fn extreme(&mut self, name: &str, arguments: &[&ast::Expr]) -> Result<Expr> {
        let items = self.exprs(arguments)?;
        let (mut arguments, returns) = self.unified(&name.to_uppercase(), items)?;
        require_comparison(returns, "a comparison function")?;
        let function = if name == "greatest" {
            &GREATEST
        } else {
            &LEAST
        };
        Ok(if collation::apply(&self.statement, &mut arguments)? {
            let keys = arguments[0].data_type();
            super::collation::text_of_key(
                Expr::Call {
                    function,
                    arguments,
                    returns: keys,
                },
                returns,
            )
        } else {
            Expr::Call {
                function,
                arguments,
                returns,
            }
        })
    }

    /// Returns the result column types of a set operation such as `UNION`. Each is the common type of the left and the
    /// right column.
    pub(super) fn set_types(
        &self,
        what: &str,
        left: &[Option<DataType>],
        right: &[Option<DataType>],
    ) -> Result<Vec<DataType>> {
        left.iter()
            .zip(right)
            .map(|(l, r)| common_type(what, [*l, *r]))
            .collect()
    }
}

/// The type whose name can be used as a function.
fn cast_called(name: &str) -> Option<DataType> {
    DataType::from_spelling(name).filter(|_| name.chars().all(|c| c.is_alphanumeric() || c == '_'))
}
