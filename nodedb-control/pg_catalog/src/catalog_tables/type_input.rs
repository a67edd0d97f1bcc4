//! The input of `regtype`, `regprocedure` and `regoperator`: names of types in every form that SQL has, and signatures.

use nodedb_expr::catalog::Registry;
use nodedb_expr::function::registry::{canonical, missing};
use nodedb_expr::name::{PG_CATALOG, schema_and_name};
use nodedb_expr::type_name::{absent, data_type};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::limits::ROUTINE_PARAMETERS_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast;

use super::pg_type::EXTENSION_TYPES;

/// Looks up a type by its name. `of_catalog` finds an enum, a domain or a row type by its name in canonical form, which
/// may end with `[]`. Fails with 42601 if the text is not the name of a type.
pub(super) fn type_oid(
    text: &str,
    of_catalog: &dyn Fn(&str) -> Option<i64>,
) -> Result<Option<i64>> {
    let mut element = text.trim_end();
    while let Some(rest) = element.strip_suffix("[]") {
        element = rest.trim_end();
    }
    let brackets = if element.len() < text.trim_end().len() {
        "[]"
    } else {
        ""
    };
    let own = canonical(Registry::Type, element).ok();
    let own = own.and_then(|name| of_catalog(&(name + brackets)));
    match (written_type(text), own) {
        (Ok(written), _) => Ok(built_in(&written, own.is_some())?.or(own)),
        (Err(_), Some(own)) => Ok(Some(own)),
        (Err(_), None) => {
            let message = format!("invalid type name \"{text}\"");
            Err(Failure::new(SqlState::SyntaxError, message))
        }
    }
}

fn written_type(text: &str) -> Result<ast::DataType> {
    match sql!("CAST(NULL AS {})", Sql::written_type(text)?).expr()? {
        ast::Expr::Cast { data_type, .. } => Ok(data_type),
        _ => Err(Failure::internal("the name of a type is no type")),
    }
}

/// Returns the OID of a built-in type. `is_taken` says that the catalog has a type of this name too.
fn built_in(written: &ast::DataType, is_taken: bool) -> Result<Option<i64>> {
    use ast::DataType as T;
    let oid = match written {
        T::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => {
            return Ok(built_in(element, is_taken)?.and_then(array_of));
        }
        T::Interval { .. } => Some(DataType::Interval.oid()),
        T::Custom(name, _) => {
            let (schema, name, _) = schema_and_name(name)?;
            let known = data_type(written).ok().map(|own| own.oid());
            let known = known.or_else(|| absent::named(&name));
            known.filter(|oid| match schema.as_deref() {
                None | Some(PG_CATALOG) => true,
                Some(_) => !is_taken && i64::from(*oid) >= EXTENSION_TYPES,
            })
        }
        _ => match data_type(written) {
            Err(failure) if failure.code() != SqlState::FeatureNotSupported => return Err(failure),
            known => known.ok().map(|own| own.oid()),
        },
    };
    Ok(oid.map(i64::from))
}

fn array_of(element: i64) -> Option<i64> {
    let element = u32::try_from(element).ok()?;
    let array = match DataType::from_oid(element) {
        Some(known) => known.definition().array?.oid,
        None => absent::of_oid(element)?.array,
    };
    (array != 0).then_some(array.into())
}

/// Returns the text by which a routine or an operator is found together with its argument types.
pub(super) fn signature_key(name: &str, types: &[i64]) -> String {
    format!("{name}{types:?}")
}

/// Splits a signature such as `f(int, numeric(5, 2))` into its name and the OIDs of its types. `NONE` stands for the missing
/// operand of a prefix operator.
pub(super) fn signature<'t>(
    text: &'t str,
    of_type: &dyn Fn(&str) -> Result<Option<i64>>,
) -> Result<(&'t str, Vec<i64>)> {
    let invalid = |what: &str| {
        Failure::new(
            SqlState::InvalidTextRepresentation,
            format!("expected {what}"),
        )
    };
    let open = unquoted(text).find(|(_, own)| *own == '(');
    let (open, _) = open.ok_or_else(|| invalid("a left parenthesis"))?;
    let list = text[open + 1..].trim_end().strip_suffix(')');
    let list = list.ok_or_else(|| invalid("a right parenthesis"))?;
    let (mut names, mut start, mut depth) = (Vec::new(), 0, 0i64);
    for (at, own) in unquoted(list) {
        depth += i64::from(own == '(') - i64::from(own == ')');
        if own == ',' && depth == 0 {
            names.push(list[start..at].trim());
            start = at + 1;
        }
    }
    names.extend(Some(list[start..].trim()).filter(|last| start > 0 || !last.is_empty()));
    if names.len() > ROUTINE_PARAMETERS_MAX {
        return Err(Failure::new(
            SqlState::TooManyArguments,
            "too many arguments",
        ));
    }
    let names = names
        .into_iter()
        .filter(|name| !name.eq_ignore_ascii_case("none"));
    let types = names.map(|name| match name {
        "" => Err(invalid("a type name")),
        _ => of_type(name)?.ok_or_else(|| missing(Registry::Type, name)),
    });
    Ok((&text[..open], types.collect::<Result<_>>()?))
}

/// Iterates over the characters that are not in double quotes, with their positions.
fn unquoted(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut is_quoted = false;
    text.char_indices().filter(move |(_, own)| {
        is_quoted ^= *own == '"';
        !is_quoted
    })
}
