//! Binds `json_populate_record`, `json_to_record`, their `recordset` forms, the same for `jsonb`, and the calls of
//! `hstore` that take a row.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::hstore::OF_ROW;
use nodedb_expr::function::populate::POPULATE;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::rel::{Rel, SetCall};
use nodedb_types::datatype::table::hstore::HSTORE;
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::datatype::{Declared, Field, RowType};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::declared::declared_of;
use super::from::named;
use super::name::{NamedColumn, NamedRelation, fold_case};
use super::record::call;
use super::set::no_columns;
use super::{Binder, domain, style, type_of};

/// Describes one function of the `json_populate_record` and `json_to_record` family.
#[derive(Clone, Copy)]
pub(super) struct Populate<'a> {
    name: &'a str,
    takes: DataType,
    /// Its first argument is a row.
    has_base: bool,
    pub is_set: bool,
}

impl Populate<'_> {
    pub(super) const OF_HSTORE: Populate<'static> = Populate {
        name: "populate_record",
        takes: HSTORE,
        has_base: true,
        is_set: false,
    };

    pub(super) fn named(name: &str) -> Option<Populate<'_>> {
        let (takes, rest) = match name.split_once('_')? {
            ("json", rest) => (JSON, rest),
            ("jsonb", rest) => (DataType::Jsonb, rest),
            ("populate", "record") => return Some(Populate::OF_HSTORE),
            _ => return None,
        };
        let (has_base, is_set) = match rest {
            "populate_record" => (true, false),
            "populate_recordset" => (true, true),
            "to_record" => (false, false),
            "to_recordset" => (false, true),
            _ => return None,
        };
        Some(Populate {
            name,
            takes,
            has_base,
            is_set,
        })
    }
}

/// Binds a call of `json_populate_record` or a related function, which returns a row or an array of rows.
pub(super) fn bind_call(
    binder: &mut Binder<'_>,
    function: Populate<'_>,
    first: Option<&ast::Expr>,
    arguments: Vec<Expr>,
) -> Result<Expr> {
    let base = domain_of_base(binder, function, first, &arguments);
    let value = unchecked_call(binder, function, arguments, None)?;
    match base {
        Some(base) if function.is_set => {
            domain::in_declared(binder, value, base.array().unwrap_or(base))
        }
        Some(base) => domain::in_declared(binder, value, base),
        None => domain::in_fields(binder, value),
    }
}

/// The type of the row that a call begins with, if that is a domain. `first` is the first argument as it was written.
fn domain_of_base(
    binder: &mut Binder<'_>,
    function: Populate<'_>,
    first: Option<&ast::Expr>,
    arguments: &[Expr],
) -> Option<Declared> {
    let base = arguments
        .first()
        .filter(|e| function.has_base && !e.is_unknown())?;
    Some(declared_of(binder, first?, base)).filter(|own| own.domain.is_some())
}

/// Builds the call without the checks of its fields' domains. `listed` is the row type of its column definition list.
fn unchecked_call(
    binder: &mut Binder<'_>,
    function: Populate<'_>,
    mut arguments: Vec<Expr>,
    listed: Option<RowType>,
) -> Result<Expr> {
    let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
    let (base, document) = match (&types[..], function.has_base) {
        ([Some(DataType::Record(base)), document], true) => (*base, document),
        ([document], false) => (RowType::ANY, document),
        _ => return Err(undefined(function.name, &types)),
    };
    let (Some(given), true) = (
        arguments.pop(),
        document.is_none_or(|of| of == function.takes),
    ) else {
        return Err(undefined(function.name, &types));
    };
    let of = match listed {
        Some(_) if !base.is_anonymous() => {
            let message = "a column definition list is redundant for a function returning a named composite type";
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        Some(listed) => listed,
        None if base != RowType::ANY => base,
        None => {
            let message = format!(
                "could not determine row type for result of {}",
                function.name
            );
            return Err(Failure::new(SqlState::FeatureNotSupported, message)
                    .with_hint("Provide a non-null record argument, or call the function in the FROM clause using a column definition list."));
        }
    };
    let row = DataType::Record(of);
    binder.pin_type(row);
    let base = binder.coerce(
        arguments.pop().unwrap_or(Expr::Constant(Value::Null, row)),
        row,
    )?;
    let given = binder.coerce(given, function.takes)?;
    let text = |text: &str| Expr::Constant(text.into(), DataType::Text(None));
    if function.takes == HSTORE {
        let arguments = vec![base, given, text(&style::current(binder).name())];
        return Ok(call(
            &nodedb_expr::function::hstore::POPULATE,
            arguments,
            row,
        ));
    }
    let document = match given.data_type() {
        JSON => given,
        _ => Expr::Cast {
            operand: Box::new(given),
            to: JSON,
            explicit: true,
        },
    };
    let arguments = vec![
        base,
        document,
        text(&style::current(binder).name()),
        text(function.name),
    ];
    let returns = if function.is_set {
        DataType::Array(Element::Record(of))
    } else {
        row
    };
    Ok(call(&POPULATE, arguments, returns))
}

/// Binds a call of `json_populate_record` or a related function in `FROM`.
pub(super) fn relation(
    binder: &mut Binder<'_>,
    function: Populate<'_>,
    first: Option<&ast::Expr>,
    arguments: Vec<Expr>,
    ordinality: Option<NamedColumn>,
    alias: Option<&ast::TableAlias>,
) -> Result<(Rel, NamedRelation)> {
    let mut listed = Vec::new();
    for column in alias.iter().flat_map(|alias| &alias.columns) {
        if let Some(written) = &column.data_type {
            let of = binder.declared_type(written)?;
            let collation = domain::collation_of(binder.context, of);
            listed.push(Field::new(
                fold_case(&column.name),
                listed.len(),
                of,
                collation,
            ));
        }
    }
    let listed = (!listed.is_empty())
        .then(|| RowType::of_fields(listed))
        .transpose()?;
    let is_named = matches!(arguments.first().and_then(type_of), Some(DataType::Record(of)) if !of.is_anonymous());
    if listed.is_none() && !is_named {
        let message = "a column definition list is required for functions returning \"record\"";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    let base = domain_of_base(binder, function, first, &arguments);
    let (id, value) = (
        binder.column_id(),
        unchecked_call(binder, function, arguments, listed)?,
    );
    let row = value.data_type().element_or_self();
    let rel = if function.is_set {
        let mut calls = vec![(id, binder.unnested(value)?.0)];
        calls.extend(ordinality.iter().map(|own| (own.id, SetCall::ordinality())));
        Rel::Expand {
            input: Box::new(no_columns()),
            calls,
        }
    } else {
        let one = ordinality.iter().map(|own| {
            (
                (own.id, own.data_type),
                Expr::Constant(Value::Int8(1), own.data_type),
            )
        });
        let (columns, values) = [((id, row), value)].into_iter().chain(one).unzip();
        Rel::Values {
            columns,
            rows: vec![values],
        }
    };
    let checked = match base {
        Some(base) => domain::in_declared(binder, Expr::column(id, row), base)?,
        None => domain::in_fields(binder, Expr::column(id, row))?,
    };
    let rel = match checked {
        Expr::Column { .. } => rel,
        checked => Rel::Filter {
            input: Box::new(rel),
            predicate: domain::evaluated(checked),
        },
    };
    let (rel, mut columns) = binder.spread_row(rel, Expr::column(id, row))?;
    columns.extend(ordinality);
    Ok((rel, named(function.name.to_owned(), columns, alias)?))
}

/// Binds `hstore(row)` and `row #= hstore`. Returns `None` for any other call.
pub(super) fn hstore_call(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: &[Expr],
) -> Result<Option<Expr>> {
    let Some(DataType::Record(of)) = arguments.first().and_then(type_of) else {
        return Ok(None);
    };
    match (name, arguments) {
        ("#=", [_, _]) => {
            bind_call(binder, Populate::OF_HSTORE, None, arguments.to_vec()).map(Some)
        }
        ("hstore", [row]) => {
            let fields = of.fields().unwrap_or_default();
            let names: Vec<&str> = fields.iter().map(|field| &*field.name).collect();
            let mut arguments = vec![
                row.clone(),
                Expr::Constant(Value::from(names), DataType::Array(Element::Text(None))),
                Expr::Constant(
                    Value::from(&*style::current(binder).name()),
                    DataType::Text(None),
                ),
            ];
            super::registry::named_arguments(binder, &mut arguments[..1], DataType::Text(None));
            Ok(Some(call(&OF_ROW, arguments, HSTORE)))
        }
        _ => Ok(None),
    }
}
