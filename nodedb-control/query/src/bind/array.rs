//! Arrays in expressions: the constructor, subscripts, and the integer lists of the catalog.

use std::borrow::Cow;

use nodedb_expr::catalog::Registry;
use nodedb_expr::coercion::{casts_on_assignment, in_array, plain};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::array::{MADE, STACKED};
use nodedb_expr::function::geometric;
use nodedb_expr::function::{Argument, overloads};
use nodedb_expr::type_name::{array_type, data_type};
use nodedb_types::datatype::table::hstore::HSTORE;
use nodedb_types::datatype::table::numbers;
use nodedb_types::datatype::table::string::{ANYARRAY, CHAR, NAME};
use nodedb_types::value::{Array, Dimension, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};

use super::name::fold_case;
use super::record::call;
use super::{Binder, document, type_of};

/// Returns the elements of an `ARRAY[…]` constructor, or `None` for any other expression.
pub(super) fn items_of(e: &ast::Expr) -> Option<&[ast::Expr]> {
    match e {
        ast::Expr::Array(array) => Some(&array.elem),
        ast::Expr::Nested(inner) => items_of(inner),
        _ => None,
    }
}

/// The elements of `ARRAY[…]`, or of `ARRAY[…]::type[]` with the cast applied to each.
pub(super) fn written_elements(e: &ast::Expr) -> Option<Cow<'_, [ast::Expr]>> {
    let ast::Expr::Cast {
        expr,
        data_type: ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)),
        ..
    } = e
    else {
        return items_of(e).map(Cow::Borrowed);
    };
    // In parentheses, a name does not count as a literal whose cast the text of a definition has.
    let is_name = data_type(element).is_ok_and(|of| Registry::of(of).is_some());
    let operand = |item: &ast::Expr| match item {
        ast::Expr::Value(_) if is_name => ast::Expr::Nested(Box::new(item.clone())),
        _ => item.clone(),
    };
    let cast = |item: &ast::Expr| ast::Expr::Cast {
        kind: ast::CastKind::Cast,
        expr: Box::new(operand(item)),
        data_type: (**element).clone(),
        format: None,
    };
    Some(items_of(expr)?.iter().map(cast).collect())
}

fn int(n: i32) -> Expr {
    Expr::Constant(Value::Int4(n), DataType::Int4)
}

impl Binder<'_> {
    /// Binds `ARRAY[…]`. The element type is the common type of the items.
    pub(super) fn array(
        &mut self,
        items: &[ast::Expr],
        span: sqlparser::tokenizer::Span,
    ) -> Result<Expr> {
        if items.is_empty() {
            let failure = Failure::new(
                SqlState::IndeterminateDatatype,
                "cannot determine type of empty array",
            );
            return Err(failure.with_hint(
                "Explicitly cast to the desired type, for example ARRAY[]::integer[].",
            ));
        }
        let items = items.iter().map(|item| self.expr(item));
        let items = items.collect::<Result<Vec<_>>>()?;
        self.array_of_values(items, span)
    }

    /// Builds `ARRAY[…]` of one or more bound items.
    pub(super) fn array_of_values(
        &mut self,
        mut items: Vec<Expr>,
        span: sqlparser::tokenizer::Span,
    ) -> Result<Expr> {
        if items
            .iter()
            .all(|item| document::is_field(&self.statement, item))
        {
            let texts = items.into_iter();
            let texts = texts.map(|item| document::field_as(self, item, DataType::Text(None)));
            items = texts.collect::<Result<_>>()?;
        }
        let items = document::unified_fields(self, items)?;
        let common = super::common_type_of("ARRAY", items.iter());
        let common = common.map(in_array).map_err(|f| self.at(f, span))?;
        let returns = array_type(common).map_err(|f| self.at(f, span))?;
        if returns == common {
            let parts = items.into_iter().map(|item| self.coerce(item, returns));
            return Ok(call(&STACKED, parts.collect::<Result<_>>()?, returns));
        }
        self.call(MADE, items, span)
    }

    /// Packs the arguments of a variadic parameter into an array.
    pub(super) fn packed(&mut self, items: Vec<Expr>, element: Element) -> Result<Expr> {
        let [function] = overloads(MADE) else {
            return Err(Failure::internal("arrays have one constructor"));
        };
        let items = items
            .into_iter()
            .map(|item| self.coerce_exactly(item, element.into()));
        Ok(Expr::Call {
            function,
            arguments: items.collect::<Result<_>>()?,
            returns: DataType::Array(element),
        })
    }

    /// Binds `ARRAY[…]::type[]` by casting each element to the type.
    pub(super) fn array_of(&mut self, items: &[ast::Expr], element: Element) -> Result<Expr> {
        let returns = DataType::Array(element);
        let [function] = overloads(MADE) else {
            return Err(Failure::internal("arrays have one constructor"));
        };
        if items.is_empty() {
            return Ok(Expr::Constant(
                Value::Array(Array::new(element, &[])?),
                returns,
            ));
        }
        let bind = |item| match items_of(item) {
            Some(inner) => self.nested(|binder| binder.array_of(inner, element)),
            None => self.expr(item),
        };
        let items = items.iter().map(bind).collect::<Result<Vec<_>>>()?;
        let is_nested = items
            .iter()
            .any(|item| matches!(type_of(item), Some(DataType::Array(_))));
        let (function, to) = if is_nested {
            (&STACKED, returns)
        } else {
            (*function, element.into())
        };
        let mut arguments = Vec::with_capacity(items.len());
        for item in items {
            self.check_cast(&item, to, sqlparser::tokenizer::Span::empty())?;
            arguments.push(self.convert(item, to, true)?);
        }
        Ok(Expr::Call {
            function,
            arguments,
            returns,
        })
    }

    /// Binds an operand that is used as an array, and returns it with the subscript that stands for its position 1.
    pub(super) fn array_operand(&mut self, e: &ast::Expr) -> Result<(Expr, i32)> {
        let bound = self.expr(e)?;
        if bound.data_type() == NAME {
            // A name is an array of its characters.
            let characters = self.call(
                "string_to_array",
                vec![bound, Expr::Unknown(nodedb_expr::expr::Unknown::Null)],
                e.span(),
            )?;
            return Ok((self.coerce(characters, array_type(CHAR)?)?, 0));
        }
        Ok((self.list_as_array(bound)?, 1))
    }

    /// Converts an `int2vector`, an `oidvector` or an `anyarray` to an array. Returns other expressions unchanged.
    pub(super) fn list_as_array(&mut self, e: Expr) -> Result<Expr> {
        match numbers::array_type(e.data_type()) {
            Some(array) => self.coerce(e, array),
            None if e.data_type() == ANYARRAY => {
                self.convert(e, DataType::Array(Element::Text(None)), true)
            }
            None => Ok(e),
        }
    }

    /// Applies [`Binder::list_as_array`] to the arguments of a function that takes arrays.
    pub(super) fn lists_as_arrays(
        &mut self,
        name: &str,
        arguments: Vec<Expr>,
    ) -> Result<Vec<Expr>> {
        let is_list =
            |e: &Expr| e.data_type() == ANYARRAY || numbers::array_type(e.data_type()).is_some();
        let is_string = |e: &Expr| name == "||" && matches!(e.data_type(), DataType::Text(_));
        let takes_arrays = || {
            overloads(name)
                .iter()
                .any(|own| own.arguments.contains(&Argument::Array))
        };
        if !arguments.iter().any(is_list) || arguments.iter().any(is_string) || !takes_arrays() {
            return Ok(arguments);
        }
        arguments
            .into_iter()
            .map(|e| self.list_as_array(e))
            .collect()
    }

    /// A subscript of jsonb as a step of a path: the value decides whether it is a key or a position.
    fn json_step(&mut self, step: Expr) -> Result<Expr> {
        match type_of(&step).map(plain) {
            None | Some(DataType::Text(_) | DataType::Int2 | DataType::Int4) => {
                self.convert(step, DataType::Text(None), true)
            }
            Some(_) if document::is_field(&self.statement, &step) => {
                self.convert(step, DataType::Text(None), true)
            }
            Some(other) => {
                let message = format!("subscript type {} is not supported", other.plain_name());
                Err(Failure::new(SqlState::DatatypeMismatch, message)
                    .with_hint("Cast the subscript to integer or text."))
            }
        }
    }

    /// Binds a subscript expression: `array[n]`, `array[from:to]` or `document['member']`.
    pub(super) fn subscript(
        &mut self,
        root: &ast::Expr,
        chain: &[ast::AccessExpr],
    ) -> Result<Expr> {
        let span = root.span();
        let (name, chain) = document::leading_name(root, chain);
        let (mut value, mut first) = match name {
            Some(parts) => self.array_operand(&ast::Expr::CompoundIdentifier(parts))?,
            None => self.array_operand(root)?,
        };
        let mut rest = chain;
        while let Some((access, behind)) = rest.split_first() {
            if let (Some(DataType::Array(_)), ast::AccessExpr::Subscript(_)) =
                (type_of(&value), access)
            {
                let subscripts: Vec<_> = rest
                    .iter()
                    .map_while(|access| match access {
                        ast::AccessExpr::Subscript(subscript) => Some(subscript),
                        ast::AccessExpr::Dot(_) => None,
                    })
                    .collect();
                rest = &rest[subscripts.len()..];
                value = self.part_of_array(value, &subscripts, std::mem::replace(&mut first, 1))?;
                continue;
            }
            rest = behind;
            let is_field = document::is_field(&self.statement, &value);
            let subscript = match access {
                ast::AccessExpr::Subscript(ast::Subscript::Index { index }) if is_field => {
                    let step = self.expr(index)?;
                    value = document::step_into(self, value, step)?;
                    continue;
                }
                ast::AccessExpr::Dot(ast::Expr::Identifier(name)) if is_field => {
                    let step = Expr::Constant(Value::Text(fold_case(name)), DataType::Text(None));
                    value = document::step_into(self, value, step)?;
                    continue;
                }
                ast::AccessExpr::Subscript(subscript) => subscript,
                ast::AccessExpr::Dot(ast::Expr::Identifier(name)) => {
                    let field = super::notation::field(self, value, name);
                    value = field.map_err(|f| self.at(f, span))?;
                    continue;
                }
                ast::AccessExpr::Dot(ast::Expr::Wildcard(_)) => continue,
                ast::AccessExpr::Dot(_) => {
                    return Err(Failure::unsupported("a field of a value"));
                }
            };
            value = match subscript {
                ast::Subscript::Index { index } if type_of(&value) == Some(DataType::Jsonb) => {
                    let step = self.expr(index)?;
                    let step = self.json_step(step).map_err(|f| self.at(f, span))?;
                    self.call("jsonb_extract_path", vec![value, step], span)?
                }
                ast::Subscript::Index { index } if type_of(&value) == Some(HSTORE) => {
                    let key = self.expr(index)?;
                    let key = self.coerce(key, DataType::Text(None))?;
                    self.call("->", vec![value, key], span)?
                }
                ast::Subscript::Index { index }
                    if let Some(of) = geometric::part_type(value.data_type()) =>
                {
                    let at = self.expr(index)?;
                    let at = self.position_in_array(at)?;
                    super::record::call(&geometric::PART, vec![value, at], of)
                }
                _ if type_of(&value) == Some(HSTORE)
                    || geometric::part_type(value.data_type()).is_some() =>
                {
                    let name = value.data_type().plain_name();
                    return Err(self.at(
                        Failure::unsupported(format!("a slice of type {name}")),
                        span,
                    ));
                }
                _ => {
                    let name = value.data_type().plain_name();
                    let message = format!(
                        "cannot subscript type {name} because it does not support subscripting"
                    );
                    return Err(self.at(Failure::new(SqlState::DatatypeMismatch, message), span));
                }
            };
        }
        Ok(value)
    }

    /// Converts an array subscript to `integer`.
    pub(super) fn position_in_array(&mut self, at: Expr) -> Result<Expr> {
        match type_of(&at) {
            Some(from)
                if !casts_on_assignment(from, DataType::Int4)
                    && !document::is_field(&self.statement, &at) =>
            {
                Err(Failure::new(
                    SqlState::DatatypeMismatch,
                    "array subscript must have type integer",
                ))
            }
            _ => self.coerce(at, DataType::Int4),
        }
    }

    /// An element, or a slice if any of the subscripts is one. `first`: the position of the first element.
    fn part_of_array(
        &mut self,
        array: Expr,
        subscripts: &[&ast::Subscript],
        first: i32,
    ) -> Result<Expr> {
        Dimension::check_count(subscripts.len())?;
        let span = sqlparser::tokenizer::Span::empty();
        let is_slice = subscripts
            .iter()
            .any(|s| matches!(s, ast::Subscript::Slice { .. }));
        let mut place = |given: Option<&ast::Expr>, otherwise: i32| {
            let Some(given) = given else {
                return Ok(int(otherwise));
            };
            let place = self.expr(given)?;
            match (self.position_in_array(place)?, first) {
                (place, 1) => Ok(place),
                (place, _) => self.call("+", vec![place, int(1 - first)], span),
            }
        };
        let mut arguments = vec![array];
        for subscript in subscripts {
            match subscript {
                ast::Subscript::Index { index } => {
                    arguments.extend(is_slice.then(|| int(1)));
                    arguments.push(place(Some(index), 1)?);
                }
                ast::Subscript::Slice {
                    stride: Some(_), ..
                } => return Err(Failure::unsupported("a slice with a stride")),
                ast::Subscript::Slice {
                    lower_bound,
                    upper_bound,
                    ..
                } => {
                    arguments.push(place(lower_bound.as_ref(), i32::MIN)?);
                    arguments.push(place(upper_bound.as_ref(), i32::MAX)?);
                }
            }
        }
        self.call(
            if is_slice {
                "array_slice"
            } else {
                "array_element"
            },
            arguments,
            span,
        )
    }
}
