//! Set-returning functions in FROM and in a select list.

use nodedb_expr::algorithm::Algorithm;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::absent::is_absent;
use nodedb_expr::function::catalog::PARTITION_ANCESTORS;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::notification::CHANNELS;
use nodedb_expr::function::range;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::function::set::{
    ANCESTORS, EXPAND_POSITION, LISTENING_CHANNELS, is_set_function, record, set_function,
};
use nodedb_expr::function::text_search::rows::UNNEST;
use nodedb_expr::name::{PG_CATALOG, schema_and_name};
use nodedb_expr::rel::{ColumnId, JoinKind, Rel, SetCall, SetCallKind, Subquery, SubqueryKind};
use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::identifier::REGCLASS;
use nodedb_types::datatype::table::range::Kind;
use nodedb_types::datatype::table::tsvector::TSVECTOR;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, Spanned};
use sqlparser::tokenizer::Span;

use super::from::named;
use super::name::{NamedColumn, NamedRelation, Scope, fold_case};
use super::populate::{self, Populate};
use super::property_graph::algorithm;
use super::routine::statement;
use super::state::Nesting;
use super::{Binder, cells, citext, collation, graph_table, history, setting, type_of, zone};

/// The longest series that is always expanded row by row.
const SHORT_SERIES_MAX: i32 = 1024;

/// Whether the numbers of a series must follow each row of `rel`. A join with the series does not keep that order.
fn needs_row_order(rel: &Rel, series: &SetCall) -> bool {
    fn has_order(rel: &Rel) -> bool {
        match rel {
            Rel::Values { rows, .. } => rows.len() > 1,
            Rel::Sort { .. } | Rel::Expand { .. } | Rel::Series { .. } => true,
            _ => rel.inputs().into_iter().any(has_order),
        }
    }
    let is_small = |e: &Expr| matches!(e.constant(), Some(Value::Int4(n)) if (-SHORT_SERIES_MAX..=SHORT_SERIES_MAX).contains(n));
    has_order(rel) || !matches!(rel, Rel::Values { .. }) && series.arguments.iter().all(is_small)
}

/// Removes the calls that `expressions` depend on from `calls`, and returns them.
pub(super) fn take_calls_of(
    calls: &mut Vec<(ColumnId, SetCall)>,
    expressions: &[Expr],
) -> Vec<(ColumnId, SetCall)> {
    let mut needed: Vec<ColumnId> = expressions
        .iter()
        .flat_map(Expr::columns)
        .map(|(id, _)| id)
        .collect();
    // Inner calls come first in the list.
    for (id, call) in calls.iter().rev() {
        if needed.contains(id) {
            needed.extend(
                call.arguments
                    .iter()
                    .flat_map(Expr::columns)
                    .map(|(id, _)| id),
            );
        }
    }
    calls
        .extract_if(.., |(id, _)| needed.contains(id))
        .collect()
}

/// Returns a scalar subquery of `value` if that is volatile, so that it is evaluated once and not for each row.
pub(super) fn evaluated_once(binder: &mut Binder<'_>, value: Expr) -> Expr {
    if value.is_volatile() {
        scalar_of(binder, no_columns(), value)
    } else {
        value
    }
}

/// Builds the scalar subquery that computes `value` for the row of `input`.
pub(super) fn scalar_of(binder: &mut Binder<'_>, input: Rel, value: Expr) -> Expr {
    let id = binder.column_of(&value);
    Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::Scalar,
        columns: vec![(id, value.data_type())],
        rel: Rel::Project {
            input: Box::new(input),
            expressions: vec![(id, value)],
        },
        operand: None,
    }))
}

/// Whether two calls give the same values.
fn is_same_call(one: &SetCall, other: &SetCall) -> bool {
    let is_same_function = match (&one.kind, &other.kind) {
        (SetCallKind::Series, SetCallKind::Series) => true,
        (SetCallKind::Function(one), SetCallKind::Function(other)) => std::ptr::eq(*one, *other),
        _ => false,
    };
    is_same_function
        && one.arguments == other.arguments
        && !one.arguments.iter().any(Expr::is_volatile)
}

/// Applies set-returning calls to a relation, repeating each input row for every value that the calls produce.
pub(super) fn expanded(rel: Rel, mut calls: Vec<(ColumnId, SetCall)>) -> Rel {
    if calls.is_empty() {
        return rel;
    }
    // A call that takes the values of another is expanded after it. Inner calls come first in the list.
    let ids: Vec<ColumnId> = calls.iter().map(|(id, _)| *id).collect();
    let is_outer = |(_, call): &mut (ColumnId, SetCall)| {
        call.arguments
            .iter()
            .flat_map(Expr::columns)
            .any(|(id, _)| ids.contains(&id))
    };
    let outer: Vec<_> = calls.extract_if(.., is_outer).collect();
    if !outer.is_empty() {
        return expanded(expanded(rel, calls), outer);
    }
    let is_fixed = |e: &Expr| {
        let varies = |e: &Expr| matches!(e, Expr::Column { .. } | Expr::Routine { .. });
        !e.has_subquery() && !e.is_volatile() && !e.any(varies)
    };
    if let [(column, call)] = &mut calls[..]
        && matches!(call.kind, SetCallKind::Series)
        && call.arguments.iter().all(is_fixed)
        && !needs_row_order(&rel, call)
    {
        // The same numbers beside every row: they need not be in memory.
        let series = Rel::Series {
            column: *column,
            data_type: call.returns,
            arguments: std::mem::take(&mut call.arguments),
        };
        return Rel::Join {
            kind: JoinKind::Inner,
            left: Box::new(rel),
            right: Box::new(series),
            on: Expr::bool(true),
        };
    }
    Rel::Expand {
        input: Box::new(rel),
        calls,
    }
}

impl Binder<'_> {
    /// Binds a part of a select list in which set-returning functions are not allowed.
    pub(super) fn without_sets<T>(&mut self, f: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let sets = self.levels.current.sets.take();
        let bound = f(self);
        self.levels.current.sets = sets;
        bound
    }

    /// Binds a clause in which set-returning functions are allowed, and adds their calls to `calls`.
    pub(super) fn with_sets<T>(
        &mut self,
        calls: &mut Vec<(ColumnId, SetCall)>,
        f: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let around = self.levels.current.sets.replace(std::mem::take(calls));
        let bound = f(self);
        *calls = std::mem::replace(&mut self.levels.current.sets, around).unwrap_or_default();
        bound
    }

    /// Binds a set-returning call in a select list. Returns a reference to the column that will hold its values.
    pub(super) fn set_call(&mut self, name: &str, call: &ast::Function) -> Result<Expr> {
        let span = call.name.span();
        if self.levels.current.sets.is_none() {
            let failure = Failure::unsupported("a set-returning function here")
                .with_hint("Call it in FROM or in the select list.");
            return Err(self.at(failure, span));
        }
        let mut element = DataType::Text(None);
        let bound = self.plain_arguments(call).and_then(|list| {
            if let ("unnest", [array]) = (name, &list[..]) {
                let bound = self.expr(array)?;
                if type_of(&bound) == Some(TSVECTOR) {
                    return Ok(None);
                }
                let (call, of) = self.unnested(bound)?;
                element = of;
                return Ok(Some(call));
            }
            let first = list.first().copied();
            let arguments = list.into_iter().map(|e| self.expr(e));
            let arguments = arguments.collect::<Result<_>>()?;
            if let Some(function) = Populate::named(name) {
                let rows = populate::bind_call(self, function, first, arguments)?;
                return Ok(Some(self.unnested(rows)?.0));
            }
            self.set_parts(name, arguments).map(Some)
        });
        let Some(bound) = bound.map_err(|f| self.at(f, span))? else {
            return self.record_call(name, UNNEST, call);
        };
        let returns = bound.returns;
        let array = bound
            .arguments
            .first()
            .filter(|_| name == "unnest")
            .cloned();
        // A call in `GROUP BY` or `ORDER BY` must be found equal to that of the select list.
        let known = self
            .levels
            .current
            .sets
            .iter()
            .flatten()
            .find(|(_, known)| is_same_call(known, &bound));
        let id = known.map(|(id, _)| *id).unwrap_or_else(|| {
            let id = self.column_id();
            collation::inherit(&mut self.statement, id, &bound.arguments);
            self.levels
                .current
                .sets
                .get_or_insert_default()
                .push((id, bound));
            id
        });
        let value = Expr::column(id, returns);
        super::declared::pass_domain(self, &value, array.as_ref());
        match name {
            "unnest" => self.convert(value, element, true),
            _ => Ok(value),
        }
    }

    /// Binds a multi-column set-returning function such as `json_each(…)` in a select list. Its columns become the fields
    /// of one row value.
    pub(super) fn record_call(
        &mut self,
        name: &str,
        parts: &[(&str, &str)],
        call: &ast::Function,
    ) -> Result<Expr> {
        let mut fields = Vec::with_capacity(parts.len());
        for (_, part) in parts {
            let field = self.set_call(part, call);
            fields.push(field.map_err(|failure| match failure.code() {
                SqlState::UndefinedFunction => {
                    Failure::new(failure.code(), failure.message().replace(part, name))
                }
                _ => failure,
            })?);
        }
        let columns = parts.iter().zip(&fields);
        let of =
            RowType::anonymous(columns.map(|((name, _), e)| ((*name).to_owned(), e.data_type())))?;
        self.make_row(of, fields)
    }

    /// Builds the set-returning call that unnests an array, and returns it with the element type.
    pub(super) fn unnested(&mut self, array: Expr) -> Result<(SetCall, DataType)> {
        let array = self.list_as_array(array)?;
        match type_of(&array)
            .and_then(|of| Kind::of_either(of).filter(|kind| kind.multirange == of))
        {
            Some(kind) => {
                let ranges = super::record::call(
                    &range::AS_ARRAY,
                    vec![array],
                    nodedb_expr::type_name::array_type(kind.range)?,
                );
                self.unnested(ranges)
            }
            None => {
                let element = match type_of(&array) {
                    Some(DataType::Array(element)) => element,
                    None => Element::Text(None),
                    other => return Err(undefined("unnest", &[other])),
                };
                let function = set_function("unnest", 1);
                let call = SetCall {
                    kind: SetCallKind::Function(function.ok_or_else(|| undefined("unnest", &[]))?),
                    arguments: vec![self.coerce(array, DataType::Array(element))?],
                    returns: element.into(),
                };
                Ok((call, element.into()))
            }
        }
    }

    fn set_parts(&mut self, name: &str, arguments: Vec<Expr>) -> Result<SetCall> {
        if name == "generate_series" {
            return self.series(arguments);
        }
        if nodedb_expr::function::introspection::returns_array_of_rows(name) {
            let rows = self.call(name, arguments, Span::empty())?;
            return Ok(self.unnested(rows)?.0);
        }
        if name == ANCESTORS {
            let registered = arguments
                .into_iter()
                .map(|e| self.coerce(e, REGCLASS))
                .collect::<Result<_>>()?;
            let all = self.call(PARTITION_ANCESTORS, registered, Span::empty())?;
            let all = self.coerce(all, nodedb_expr::type_name::array_type(REGCLASS)?)?;
            return Ok(self.unnested(all)?.0);
        }
        if let ("unnest", [array]) = (name, &arguments[..]) {
            return Ok(self.unnested(array.clone())?.0);
        }
        if let (EXPAND_POSITION, [array]) = (name, &arguments[..]) {
            let elements = self.unnested(array.clone())?.0;
            let length = self.length_of(&elements)?;
            let last = self.convert(length, DataType::Int4, true)?;
            return self.series(vec![Expr::Constant(Value::Int4(1), DataType::Int4), last]);
        }
        if let (LISTENING_CHANNELS, Some(function)) = (name, set_function(name, arguments.len())) {
            return Ok(SetCall {
                kind: SetCallKind::Function(function),
                arguments: vec![self.call(CHANNELS, arguments, Span::empty())?],
                returns: function.returns,
            });
        }
        let (name, arguments) = citext::without_case(self, name, arguments)?;
        let mut arguments = setting::set_arguments(self, name, arguments)?;
        if name == "generate_subscripts" {
            arguments = self.lists_as_arrays("array_lower", arguments)?;
        }
        let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
        if let (
            "generate_subscripts",
            [Some(DataType::Array(_)), _] | [Some(DataType::Array(_)), _, _],
        ) = (name, &types[..])
        {
            let is_reversed = arguments.split_off(2).pop();
            let first = self.call("array_lower", arguments.clone(), Span::empty())?;
            let last = self.call("array_upper", arguments, Span::empty())?;
            let Some(is_reversed) = is_reversed else {
                return self.series(vec![first, last]);
            };
            let is_reversed = self.coerce(is_reversed, DataType::Bool)?;
            let [down, up] = [-1, 1].map(|step| Expr::Constant(Value::Int4(step), DataType::Int4));
            let either = |(reversed, forward)| Expr::Case {
                branches: vec![
                    (is_reversed.clone(), reversed),
                    (is_reversed.clone().negate(), forward),
                ],
                otherwise: Box::new(Expr::Constant(Value::Null, DataType::Int4)),
                data_type: DataType::Int4,
            };
            return self.series(
                [(last.clone(), first.clone()), (first, last), (down, up)]
                    .map(either)
                    .into(),
            );
        }
        let function =
            set_function(name, arguments.len()).ok_or_else(|| undefined(name, &types))?;
        let fits = types.iter().zip(function.arguments).all(|(from, to)| {
            from.is_none_or(|from| nodedb_expr::coercion::casts_implicitly(from, *to))
        });
        if !fits {
            return Err(undefined(name, &types));
        }
        let letters = super::collation::letters_of(&mut self.statement, name, &arguments)?;
        let mut arguments = arguments
            .into_iter()
            .zip(function.arguments)
            .map(|(e, to)| self.coerce(e, *to))
            .collect::<Result<Vec<_>>>()?;
        super::collation::check_call(&self.statement, name, &arguments)?;
        if let Some(order) = letters {
            super::collation::with_letters(self, name, &mut arguments, &order)?;
        }
        setting::encode_configuration(self, &mut arguments);
        Ok(SetCall {
            kind: SetCallKind::Function(function),
            arguments,
            returns: function.returns,
        })
    }

    /// The error for named arguments in FROM that no routine takes.
    fn named_in_from(&self, name: &ast::ObjectName, function: &str) -> Failure {
        match self.routines_called(name) {
            Ok(routines) if !routines.is_empty() => undefined(function, &[]),
            _ => Failure::unsupported("named arguments in FROM"),
        }
    }

    /// Binds a function in `FROM`, either set-returning like `generate_series(…)` or scalar. Its arguments can reference
    /// earlier `FROM` items.
    pub(super) fn table_function(
        &mut self,
        name: &ast::ObjectName,
        arguments: &[ast::FunctionArg],
        with_ordinality: bool,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        if let Some(pattern) = super::graph_table::written_in(arguments) {
            return graph_table::bind(self, &pattern, with_ordinality, alias);
        }
        if let Some(bound) =
            statement::routine_relation(self, name, arguments, with_ordinality, alias)?
        {
            return Ok(bound);
        }
        let (schema, function, span) = schema_and_name(name)?;
        let is_built_in = schema.is_none_or(|schema| schema == PG_CATALOG);
        if is_absent(&function) && record(&function).is_none() {
            return Err(self.at(Failure::unsupported(format!("{function}()")), span));
        }
        if is_built_in && function == "unnest" && !arguments.is_empty() {
            let arrays = arguments.iter().map(|argument| match argument {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(array)) => Ok(array.clone()),
                _ => Err(undefined(&function, &[])),
            });
            return self.unnest(&arrays.collect::<Result<Vec<_>>>()?, with_ordinality, alias);
        }
        if let Some(found) = Algorithm::named(&function).filter(|_| is_built_in && !with_ordinality)
        {
            let relation = algorithm::relation(self, found, name, arguments, alias);
            return relation.map_err(|f| self.at(f, span));
        }
        if is_built_in && function == super::history::DIFF && !with_ordinality {
            return history::diff(self, arguments, alias).map_err(|f| self.at(f, span));
        }
        if with_ordinality && function == super::cells::ARRAY_CELLS {
            let what = format!("{function}(…) WITH ORDINALITY");
            return Err(self.at(Failure::unsupported(what), span));
        }
        self.statement.relation_id()?;
        if function == super::cells::ARRAY_CELLS {
            return cells::array_cells(self, arguments, alias);
        }
        let mut bound = Vec::new();
        for argument in super::named::positional(&function, arguments)?
            .as_deref()
            .unwrap_or(arguments)
        {
            let ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e)) = argument else {
                return Err(self.named_in_from(name, &function));
            };
            bound.push(self.beside(e)?);
        }
        if let Some(function) = Populate::named(&function) {
            let ordinality = with_ordinality.then(|| self.ordinality());
            let first = match arguments.first() {
                Some(ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(e))) => Some(e),
                _ => None,
            };
            let relation = populate::relation(self, function, first, bound, ordinality, alias);
            return relation.map_err(|f| self.at(f, span));
        }
        if let Some(parts) = record(&function) {
            return self
                .record_function(&function, parts, bound, with_ordinality, alias)
                .map_err(|f| self.at(f, span));
        }
        let column = self.column_id();
        collation::inherit(&mut self.statement, column, &bound);
        let ordinality = with_ordinality.then(|| self.ordinality());
        let (rel, data_type) = if is_set_function(&function) {
            let call = self
                .set_parts(&function, bound)
                .map_err(|f| self.at(f, span))?;
            let data_type = call.returns;
            (relation_of(column, call, ordinality.as_ref()), data_type)
        } else {
            let call = self.call(&function, bound, span)?;
            let data_type = call.data_type();
            let one = ordinality.iter().map(|own| {
                (
                    (own.id, own.data_type),
                    Expr::Constant(Value::Int8(1), own.data_type),
                )
            });
            let (columns, row) = [((column, data_type), call)].into_iter().chain(one).unzip();
            (
                Rel::Values {
                    columns,
                    rows: vec![row],
                },
                data_type,
            )
        };
        if matches!(data_type, DataType::Record(of) if of != RowType::ANY) {
            let (rel, mut columns) = self.spread_row(rel, Expr::column(column, data_type))?;
            columns.extend(ordinality);
            return Ok((rel, named(function, columns, alias)?));
        }
        // An alias of the relation names its only column too; jsonb's elements are values.
        let own = match function.as_str() {
            "jsonb_array_elements"
            | "jsonb_array_elements_text"
            | "json_array_elements"
            | "json_array_elements_text" => "value".to_owned(),
            ANCESTORS => "relid".to_owned(),
            _ => function.clone(),
        };
        let shown = match alias {
            Some(alias) if own == function => fold_case(&alias.name),
            _ => own,
        };
        let mut columns = vec![NamedColumn {
            name: shown,
            id: column,
            data_type,
        }];
        columns.extend(ordinality);
        let mut relation = named(function, columns, alias)?;
        relation.scalar = !with_ordinality;
        Ok((rel, relation))
    }

    /// The column of `WITH ORDINALITY`.
    fn ordinality(&mut self) -> NamedColumn {
        NamedColumn {
            name: "ordinality".to_owned(),
            id: self.column_id(),
            data_type: DataType::Int8,
        }
    }

    /// Binds `unnest(…)` in `FROM`. The result has one column per array, and a row number column for `WITH ORDINALITY`.
    pub(super) fn unnest(
        &mut self,
        arrays: &[ast::Expr],
        with_ordinality: bool,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        self.statement.relation_id()?;
        let (mut calls, mut shown) = (Vec::new(), Vec::new());
        let mut columns = Vec::with_capacity(arrays.len());
        let mut lengths = Vec::with_capacity(arrays.len());
        for array in arrays {
            let bound = self.beside(array)?;
            if type_of(&bound) == Some(TSVECTOR) && arrays.len() == 1 {
                return self.record_function("unnest", UNNEST, vec![bound], with_ordinality, alias);
            }
            let (call, element) = self.unnested(bound)?;
            lengths.push(self.length_of(&call)?);
            let (text, id) = (self.column_id(), self.column_id());
            let value = Expr::column(text, call.returns);
            collation::inherit(&mut self.statement, id, &call.arguments);
            super::declared::pass_domain(self, &Expr::column(id, element), call.arguments.first());
            shown.push((id, self.convert(value, element, true)?));
            calls.push((text, call));
            columns.push(NamedColumn {
                name: "unnest".to_owned(),
                id,
                data_type: element,
            });
        }
        let is_row = matches!(
            columns[..],
            [NamedColumn {
                data_type: DataType::Record(_),
                ..
            }]
        );
        if let ([column], Some(alias)) = (&mut columns[..], alias) {
            column.name = fold_case(&alias.name);
        }
        if with_ordinality {
            // Counts to the length of the longest array.
            let longest = lengths.into_iter().reduce(|a, b| greater(&a, b));
            let last = longest.ok_or_else(|| undefined("unnest", &[]))?;
            let series = self.series(vec![Expr::Constant(Value::Int8(1), DataType::Int8), last])?;
            let id = self.column_id();
            shown.push((id, Expr::column(id, DataType::Int8)));
            calls.push((id, series));
            columns.push(NamedColumn {
                name: "ordinality".to_owned(),
                id,
                data_type: DataType::Int8,
            });
        }
        let rel = Rel::Project {
            input: Box::new(Rel::Expand {
                input: Box::new(no_columns()),
                calls,
            }),
            expressions: shown,
        };
        let (mut rel, mut spread) = (rel, Vec::new());
        for column in columns {
            if !matches!(column.data_type, DataType::Record(_)) {
                spread.push(column);
                continue;
            }
            let fields;
            (rel, fields) = self.spread_row(rel, Expr::column(column.id, column.data_type))?;
            spread.extend(fields);
        }
        let mut relation = named("unnest".to_owned(), spread, alias)?;
        relation.scalar = arrays.len() == 1 && !with_ordinality && !is_row;
        Ok((rel, relation))
    }

    /// The number of values that `unnest` gives, as bigint.
    fn length_of(&mut self, call: &SetCall) -> Result<Expr> {
        let length = match &call.arguments[..] {
            [array] => self.call("cardinality", vec![array.clone()], Span::empty())?,
            // Integers in a text.
            numbers => {
                let array = self.call("string_to_array", numbers.to_vec(), Span::empty())?;
                self.call("cardinality", vec![array], Span::empty())?
            }
        };
        let length = Expr::Coalesce(
            vec![length, Expr::Constant(Value::Int4(0), DataType::Int4)],
            DataType::Int4,
        );
        self.coerce(length, DataType::Int8)
    }

    /// A function that gives rows of several columns, each a function of one value.
    fn record_function(
        &mut self,
        function: &str,
        parts: &[(&str, &str)],
        arguments: Vec<Expr>,
        with_ordinality: bool,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Rel, NamedRelation)> {
        let mut calls = Vec::with_capacity(parts.len());
        let mut columns = Vec::with_capacity(parts.len());
        for (name, part) in parts {
            let call = self.set_parts(part, arguments.clone()).map_err(|failure| {
                let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
                match failure.code() {
                    SqlState::UndefinedFunction => undefined(function, &types),
                    _ => failure,
                }
            })?;
            let id = self.column_id();
            columns.push(NamedColumn {
                name: (*name).to_owned(),
                id,
                data_type: call.returns,
            });
            calls.push((id, call));
        }
        if with_ordinality {
            let column = self.ordinality();
            calls.push((column.id, SetCall::ordinality()));
            columns.push(column);
        }
        let rel = Rel::Expand {
            input: Box::new(no_columns()),
            calls,
        };
        Ok((rel, named(function.to_owned(), columns, alias)?))
    }

    /// Binds an argument of a function in `FROM`. References to other `FROM` items become outer references, as in a lateral
    /// subquery.
    pub(super) fn beside(&mut self, e: &ast::Expr) -> Result<Expr> {
        self.levels.push(Nesting::Operand);
        self.levels.scopes.push(Scope::default());
        let bound = self.expr(e);
        self.levels.scopes.pop();
        self.levels.pop();
        bound
    }

    fn series(&mut self, arguments: Vec<Expr>) -> Result<SetCall> {
        let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
        let undefined = || undefined("generate_series", &types);
        if !(2..=3).contains(&arguments.len()) {
            return Err(undefined());
        }
        let bounds = nodedb_expr::coercion::common_type("generate_series", types[..2].to_vec())?;
        let is_date = types[..2]
            .iter()
            .flatten()
            .any(|t| matches!(t, DataType::Date));
        let (data_type, step) = match bounds {
            DataType::Int2 | DataType::Int4 => match types.get(2).copied().flatten() {
                Some(DataType::Int8) => (DataType::Int8, DataType::Int8),
                Some(DataType::Numeric(_)) => (DataType::Numeric(None), DataType::Numeric(None)),
                _ => (DataType::Int4, DataType::Int4),
            },
            DataType::Int8 if !matches!(types.get(2), Some(Some(DataType::Numeric(_)))) => {
                (DataType::Int8, DataType::Int8)
            }
            DataType::Int8 | DataType::Numeric(_) => {
                (DataType::Numeric(None), DataType::Numeric(None))
            }
            // Dates are times of a time zone, as PostgreSQL prefers among what they cast to.
            DataType::Date if arguments.len() == 3 && is_date => {
                (DataType::TimestampTz, DataType::Interval)
            }
            DataType::Timestamp if arguments.len() == 3 => {
                (DataType::Timestamp, DataType::Interval)
            }
            DataType::TimestampTz if arguments.len() == 3 => {
                (DataType::TimestampTz, DataType::Interval)
            }
            DataType::Text(_) if types[..2].iter().all(Option::is_none) => {
                (DataType::Int4, DataType::Int4)
            }
            _ => return Err(undefined()),
        };
        let mut cast = Vec::new();
        for (i, e) in arguments.into_iter().enumerate() {
            cast.push(self.coerce(e, if i < 2 { data_type } else { step })?);
        }
        if let (DataType::TimestampTz, Some(zone)) = (data_type, zone::of_session(self)) {
            let name = Value::Text(zone.name().to_owned());
            cast.push(Expr::Constant(name, DataType::Text(None)));
        }
        Ok(SetCall {
            kind: SetCallKind::Series,
            arguments: cast,
            returns: data_type,
        })
    }
}

fn greater(a: &Expr, b: Expr) -> Expr {
    let is_less = Expr::Compare(CompareOp::Lt, Box::new(a.clone()), Box::new(b.clone()));
    Expr::Case {
        branches: vec![(is_less, b)],
        otherwise: Box::new(a.clone()),
        data_type: DataType::Int8,
    }
}

/// Returns a relation with one row and no columns.
pub(super) fn no_columns() -> Rel {
    Rel::Values {
        columns: Vec::new(),
        rows: vec![Vec::new()],
    }
}

/// A call in FROM.
fn relation_of(column: ColumnId, call: SetCall, ordinality: Option<&NamedColumn>) -> Rel {
    let counted = ordinality.map(|own| (own.id, SetCall::ordinality()));
    match call.kind {
        SetCallKind::Series
            if counted.is_none() && !call.arguments.iter().any(Expr::calls_routine) =>
        {
            Rel::Series {
                column,
                data_type: call.returns,
                arguments: call.arguments,
            }
        }
        _ => Rel::Expand {
            input: Box::new(no_columns()),
            calls: [(column, call)].into_iter().chain(counted).collect(),
        },
    }
}
