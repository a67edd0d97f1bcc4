//! Calls that depend on a setting of the session. The setting becomes a further argument.
//!
//! That argument is a stable call, which is folded for each execution. So a cached plan follows the setting, and such a
//! call is refused in an index.

use nodedb_expr::coercion::casts_implicitly;
use nodedb_expr::expr::Expr;
use nodedb_expr::extension::Package;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::text_search::{self, CURRENT_CONFIGURATION};
use nodedb_expr::function::{Argument, Function, Returns, trigram};
use nodedb_expr::text_search::configuration::DEFAULT_PARSER;
use nodedb_expr::volatility::Volatility;
use nodedb_types::datatype::table::identifier::oid_in;
use nodedb_types::datatype::table::regconfig::REGCONFIG;
use nodedb_types::{DataType, Result, Value};
use sqlparser::tokenizer::Span;

use super::record::call;
use super::{Binder, document, registry, style, type_of};

const TEXT: DataType = DataType::Text(None);

/// Rebuilds a call of text search, JSON paths or `age`, so that the setting or the date on which it depends is an explicit
/// argument. For any other call, returns `None` and leaves `arguments` unchanged.
pub(super) fn call_with_setting(
    binder: &mut Binder<'_>,
    function: &Function,
    arguments: &mut Vec<Expr>,
) -> Result<Option<Expr>> {
    let (name, span) = (function.name, Span::empty());
    if matches!(function.arguments, [Argument::Is(REGCONFIG), ..]) {
        encode_configuration(binder, arguments);
    }
    if name == CURRENT_CONFIGURATION && !binder.context.catalog.configurations().is_empty() {
        let read = if style::ignores_client(binder) {
            &text_search::DEFAULT_CONFIGURATION_NAME
        } else {
            &text_search::CONFIGURATION_NAME
        };
        let setting = call(read, Vec::new(), TEXT);
        return registry::looked_up_later(binder, setting, REGCONFIG, true).map(Some);
    }
    if name == CURRENT_CONFIGURATION && style::ignores_client(binder) {
        let read = &text_search::DEFAULT_CONFIGURATION;
        return Ok(Some(call(read, Vec::new(), REGCONFIG)));
    }
    if name == "show_limit" && style::ignores_client(binder) {
        let limit = trigram_threshold(binder, 0);
        return binder.convert(limit, DataType::Float4, true).map(Some);
    }
    if function.volatility != Volatility::Stable || arguments.is_empty() {
        return Ok(None);
    }
    let given = if name == "@@" {
        let mut given = Vec::new();
        for (e, convert) in std::mem::take(arguments)
            .into_iter()
            .zip(["to_tsvector", "plainto_tsquery"])
        {
            let is_text = casts_implicitly(e.data_type(), TEXT);
            given.push(if is_text {
                binder.call(convert, vec![e], span)?
            } else {
                e
            });
        }
        given
    } else if name == "age" {
        let today = binder.call("current_date", Vec::new(), span)?;
        let midnight = binder.convert(today, arguments[0].data_type().unrounded(), true)?;
        vec![midnight, arguments.remove(0)]
    } else if name.starts_with("jsonb_path_") {
        with_path_zone(binder, std::mem::take(arguments))
    } else if text_search::FUNCTIONS.iter().any(|own| own.name == name) {
        with_configuration(binder, std::mem::take(arguments))?
    } else {
        return Ok(None);
    };
    binder.call(name, given, span).map(Some)
}

/// Replaces the `regconfig` that is the first argument of a text search function by its encoded form, if it may be one that
/// a user has created. See [`nodedb_expr::text_search::configuration`].
pub(super) fn encode_configuration(binder: &Binder<'_>, arguments: &mut [Expr]) {
    let Some(e) = arguments.first_mut().filter(|e| e.data_type() == REGCONFIG) else {
        return;
    };
    let all = binder.context.catalog.configurations();
    let bytes = |bytes| Expr::Constant(Value::Bytea(bytes), DataType::Bytea);
    if let Some(value) = e.constant() {
        let oid = oid_in(value);
        if let Some(own) = all.iter().find(|own| Some(own.oid()) == oid) {
            *e = bytes(own.encoded());
        }
    } else if !all.is_empty() {
        let mut list = Vec::new();
        all.iter().for_each(|own| own.add_to_list(&mut list));
        let given = vec![std::mem::replace(e, Expr::bool(true)), bytes(list)];
        *e = call(&text_search::ENCODED_CONFIGURATION, given, DataType::Bytea);
    }
}

/// Adds the session's time zone or text search configuration to the arguments of a set-returning function that depends
/// on it.
pub(super) fn set_arguments(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: Vec<Expr>,
) -> Result<Vec<Expr>> {
    match (name, arguments.len()) {
        ("jsonb_path_query_tz", 2..=4) => Ok(with_path_zone(binder, arguments)),
        (_, 1) if name.starts_with("ts_debug.") => with_configuration(binder, arguments),
        (_, 1..) if name.starts_with("ts_parse.") || name.starts_with("ts_token_type.") => {
            with_parser_name(binder, arguments)
        }
        _ => Ok(arguments),
    }
}

/// Replaces the OID of a text search parser in the first argument with the parser's name.
fn with_parser_name(binder: &mut Binder<'_>, mut arguments: Vec<Expr>) -> Result<Vec<Expr>> {
    if type_of(&arguments[0]).is_some_and(|of| casts_implicitly(of, DataType::Int8)) {
        let oid = binder.coerce(arguments[0].clone(), DataType::Int8)?;
        let known = Expr::Constant(Value::Int8(DEFAULT_PARSER), DataType::Int8);
        let is_known = Expr::Compare(CompareOp::Eq, Box::new(oid.clone()), Box::new(known));
        arguments[0] = Expr::Case {
            branches: vec![(is_known, Expr::Constant("default".into(), TEXT))],
            otherwise: Box::new(binder.convert(oid, TEXT, true)?),
            data_type: TEXT,
        };
    }
    Ok(arguments)
}

fn with_configuration(binder: &mut Binder<'_>, mut arguments: Vec<Expr>) -> Result<Vec<Expr>> {
    arguments.insert(
        0,
        binder.call(CURRENT_CONFIGURATION, Vec::new(), Span::empty())?,
    );
    Ok(arguments)
}

/// A bound statement is valid only for one time zone, so that is a constant.
fn with_path_zone(binder: &Binder<'_>, mut arguments: Vec<Expr>) -> Vec<Expr> {
    let rest = [
        Expr::Constant(Value::Jsonb("{}".to_owned()), DataType::Jsonb),
        Expr::bool(false),
        Expr::Constant(style::of_source(binder).zone.name().into(), TEXT),
    ];
    arguments.extend(rest.into_iter().skip(arguments.len() - 2));
    arguments
}

/// Returns the `pg_trgm` operator with this symbol, if the extension is installed and both operands are text.
pub(super) fn trigram_operator(
    binder: &Binder<'_>,
    symbol: &str,
    operands: [&Expr; 2],
) -> Option<&'static Function> {
    let function = trigram::OPERATORS.iter().find(|own| own.name == symbol)?;
    let is_text = |e: &&Expr| type_of(e).is_none_or(|own| casts_implicitly(own, TEXT));
    // A field of a document is more likely a number or a vector, unless the other operand tells.
    let tells = |e: &&Expr| is_text(e) && (type_of(e).is_some() || symbol != "<->");
    let fits = |e: &&Expr| {
        is_text(e) || document::is_field(&binder.statement, e) && operands.iter().any(tells)
    };
    let is_installed = || {
        binder
            .context
            .catalog
            .extensions()
            .iter()
            .any(|own| own.package.name == "pg_trgm")
    };
    (operands.iter().all(fits) && is_installed()).then_some(function)
}

/// Builds the call that reads a threshold of `pg_trgm`. `at` is an index into `TextSettings::THRESHOLDS`.
fn trigram_threshold(binder: &Binder<'_>, at: i32) -> Expr {
    let read = if style::ignores_client(binder) {
        &trigram::DEFAULT_THRESHOLD
    } else {
        &trigram::THRESHOLD
    };
    let at = Expr::Constant(Value::Int4(at), DataType::Int4);
    call(read, vec![at], DataType::Float8)
}

pub(super) fn trigram_call(
    binder: &mut Binder<'_>,
    function: &'static Function,
    operands: [Expr; 2],
) -> Result<Expr> {
    let mut arguments = Vec::new();
    for e in operands {
        arguments.push(if document::is_field(&binder.statement, &e) {
            document::field_as(binder, e, TEXT)?
        } else {
            binder.coerce(e, TEXT)?
        });
    }
    if function.arguments.len() > arguments.len() {
        // `%`, `<%` and `<<%` have one threshold each.
        arguments.push(trigram_threshold(binder, function.name.len() as i32 - 1));
    }
    if let Some(package) = Package::named("pg_trgm") {
        binder.note_called(package.id);
    }
    let Returns::Is(returns) = function.returns else {
        unreachable!("these operators have one result type");
    };
    Ok(call(function, arguments, returns))
}
