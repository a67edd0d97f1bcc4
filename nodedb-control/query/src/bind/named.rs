//! Named arguments of built-in functions, as in `make_interval(days => 3)`.

use nodedb_types::{Failure, Result, SqlState};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr};

use super::name::fold_case;

/// The parameters of a function in their order. A default follows `=`.
fn parameters(function: &str) -> Option<&'static str> {
    Some(match function {
        "make_interval" => "years=0 months=0 weeks=0 days=0 hours=0 mins=0 secs=0",
        "make_date" => "year month day",
        "make_time" => "hour min sec",
        "make_timestamp" => "year month mday hour min sec",
        "make_timestamptz" => "year month mday hour min sec timezone",
        "jsonb_set" => "jsonb_in path replacement create_if_missing=true",
        "jsonb_set_lax" => "jsonb_in path replacement create_if_missing=true null_value_treatment",
        "jsonb_insert" => "jsonb_in path replacement insert_after",
        "st_point" => "x y srid",
        "st_pointz" => "xcoordinate ycoordinate zcoordinate srid",
        "st_pointm" => "xcoordinate ycoordinate mcoordinate srid",
        "st_pointzm" => "xcoordinate ycoordinate zcoordinate mcoordinate srid",
        "st_asmvtgeom" => "geom bounds extent=4096 buffer=256 clip_geom",
        "st_tileenvelope" => {
            "zoom x y bounds=0102000020110F00000200000093107C45F81B73C193107C45F81B73C193107C45F81B734193107C45F81B7341 margin"
        }
        "st_asgeojson" => "geom maxdecimaldigits=9 options",
        "st_assvg" => "geom rel=0 maxdecimaldigits",
        "st_dwithin" => "geog1 geog2 tolerance use_spheroid",
        "st_distance" => "geog1 geog2 use_spheroid",
        "st_area" | "st_length" | "st_perimeter" => "geog use_spheroid",
        "st_intersection" | "st_union" | "st_difference" | "st_symdifference" => {
            "geom1 geom2 gridsize"
        }
        "st_clusterdbscan" => "geom eps minpoints",
        "st_clusterkmeans" => "geom k",
        "st_concavehull" => "param_geom param_pctconvex param_allow_holes",
        "st_delaunaytriangles" => "g1 tolerance=0 flags",
        "st_voronoipolygons" | "st_voronoilines" => "g1 tolerance=0 extend_to",
        "st_offsetcurve" => "line distance params",
        "st_makevalid" => "geom params",
        "st_subdivide" => "geom maxvertices",
        "parse_ident" => "str strict",
        _ if function.starts_with("jsonb_path_") => "target path vars={} silent",
        _ => return None,
    })
}

/// Converts the named arguments of a built-in function to positional ones. Returns `None` if no argument is named or the
/// function has no parameter names. Fails with 42883 for an unknown or repeated name, and for a missing argument.
pub(super) fn positional(
    function: &str,
    given: &[FunctionArg],
) -> Result<Option<Vec<FunctionArg>>> {
    let has_name = |argument: &FunctionArg| !matches!(argument, FunctionArg::Unnamed(_));
    let Some(parameters) = parameters(function).filter(|_| given.iter().any(has_name)) else {
        return Ok(None);
    };
    let parameters: Vec<_> = parameters
        .split(' ')
        .map(|own| own.split_once('=').unwrap_or((own, "")))
        .collect();
    let undefined = || {
        let message = format!("function {function} with these named arguments does not exist");
        Failure::new(SqlState::UndefinedFunction, message)
    };
    let mut found = vec![None; parameters.len()];
    for (at, argument) in given.iter().enumerate() {
        let (at, value) = match argument {
            FunctionArg::Unnamed(_) if at > 0 && has_name(&given[at - 1]) => {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "positional argument cannot follow named argument",
                ));
            }
            FunctionArg::Unnamed(value) => (Some(at), value),
            FunctionArg::Named { name, arg, .. }
            | FunctionArg::ExprNamed {
                name: ast::Expr::Identifier(name),
                arg,
                ..
            } => (
                parameters
                    .iter()
                    .position(|(own, _)| *own == fold_case(name)),
                arg,
            ),
            FunctionArg::ExprNamed { .. } => return Err(undefined()),
        };
        let place = at
            .and_then(|at| found.get_mut(at))
            .filter(|place| place.is_none());
        *place.ok_or_else(undefined)? = Some(value.clone());
    }
    while found.pop_if(|last| last.is_none()).is_some() {}
    let complete = |(value, (_, default)): (Option<FunctionArgExpr>, (&str, &str))| {
        let default = (!default.is_empty())
            .then(|| ast::Expr::value(ast::Value::SingleQuotedString(default.to_owned())));
        value
            .or(default.map(FunctionArgExpr::Expr))
            .map(FunctionArg::Unnamed)
            .ok_or_else(undefined)
    };
    found
        .into_iter()
        .zip(parameters)
        .map(complete)
        .collect::<Result<_>>()
        .map(Some)
}

/// Returns a copy of a built-in function call with its named arguments converted to positional ones. Returns `None` if
/// there is nothing to convert.
pub(super) fn positional_call(name: &str, call: &ast::Function) -> Result<Option<ast::Function>> {
    let ast::FunctionArguments::List(list) = &call.args else {
        return Ok(None);
    };
    Ok(positional(name, &list.args)?.map(|args| ast::Function {
        args: ast::FunctionArguments::List(ast::FunctionArgumentList {
            args,
            ..list.clone()
        }),
        ..call.clone()
    }))
}
