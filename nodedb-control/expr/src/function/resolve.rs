//! Overload resolution, as in chapter 10 of PostgreSQL's documentation.
//!
//! Candidates are the entries to whose argument types the call's arguments can be cast implicitly. The
//! most exact matches win, then the most preferred types. For a literal of unknown type, text is tried
//! first, unless the other operand of an operator gives the type.

use nodedb_bridge::op::text;
use nodedb_types::datatype::table::range::Kind;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState};

use super::{Argument, Function, GEOGRAPHY, GEOMETRY, Returns, names, overloads};
use crate::catalog::similar;
use crate::coercion::{
    casts_implicitly, category, common_type, digits, in_array, is_preferred, is_spatial_conversion,
    passes_as_plain, plain,
};
use crate::extension::Package;
use crate::routine::{Declared, Parameter, Routine};

/// The overload chosen for a call, with the types that its arguments must be cast to.
pub struct Resolved {
    pub function: &'static Function,
    pub arguments: Vec<DataType>,
    pub returns: DataType,
}

/// Chooses the overload of a function or operator for a call. `types` are the argument types, with `None` for literals and
/// parameters of unknown type.
pub fn resolve(name: &str, types: &[Option<DataType>]) -> Result<Resolved> {
    let all = overloads(name);
    if all.is_empty() {
        return Err(undefined(name, types));
    }
    let fits: Vec<&'static Function> = all.iter().copied().filter(|f| fits(f, types)).collect();
    let function = match fits[..] {
        [] => return Err(undefined(name, types)),
        [one] => one,
        _ => best(name, fits, types)?,
    };
    finish(function, types)
}

fn declared(function: &Function, index: usize) -> Option<Argument> {
    if index < function.arguments.len() {
        Some(function.arguments[index])
    } else if function.variadic {
        function.arguments.last().copied()
    } else {
        None
    }
}

fn fits(function: &Function, types: &[Option<DataType>]) -> bool {
    let count = if function.variadic {
        types.len() >= function.arguments.len()
    } else {
        types.len() == function.arguments.len()
    };
    count
        && element_type(function, types).is_ok()
        && (!takes_ranges(function) || range_kind(function, types).is_some())
        && types
            .iter()
            .enumerate()
            .all(|(i, t)| match (declared(function, i), t) {
                (Some(Argument::Is(wanted)), Some(given)) => {
                    casts_implicitly(*given, wanted)
                        || is_spatial_conversion(*given, wanted) && is_spatial(function, types)
                }
                (Some(Argument::Array), Some(given)) => matches!(given, DataType::Array(_)),
                (None, _) => false,
                _ => true,
            })
}

/// Whether the call is of a function of PostGIS, or has a geometry among its arguments.
fn is_spatial(function: &Function, types: &[Option<DataType>]) -> bool {
    ["st_", "geometry", "geography"]
        .iter()
        .any(|start| function.name.starts_with(start))
        || types
            .iter()
            .any(|of| matches!(of, Some(DataType::Geometry(_))))
}

/// The type that all elements of a call have, in arrays and alone; `None` where it takes none. Fails when
/// they have none in common.
fn element_type(function: &Function, types: &[Option<DataType>]) -> Result<Option<DataType>> {
    let mut elements = Vec::new();
    for (i, given) in types.iter().enumerate() {
        elements.push(match (declared(function, i), given) {
            (Some(Argument::Array), Some(DataType::Array(element))) => Some((*element).into()),
            (Some(Argument::Element), given) => *given,
            (Some(Argument::Array), _) => None,
            _ => continue,
        });
    }
    if elements.is_empty() {
        return Ok(None);
    }
    let has_unknown = elements.contains(&None);
    let common = match common_type(function.name, elements)? {
        // A literal must not be padded or refused for its length.
        DataType::Char(_) if has_unknown => DataType::BPCHAR,
        common => in_array(common),
    };
    match Element::of(common) {
        Some(_) => Ok(Some(common)),
        None => Err(Failure::unsupported(format!(
            "an array of type {}",
            common.plain_name()
        ))),
    }
}

/// An unknown operand beside a range or a multirange has the same type.
fn takes_two_of_a_kind(function: &Function) -> bool {
    matches!(
        function.arguments,
        [Argument::Range, Argument::Range] | [Argument::Multirange, Argument::Multirange]
    )
}

fn takes_ranges(function: &Function) -> bool {
    function
        .arguments
        .iter()
        .any(|wanted| matches!(wanted, Argument::Range | Argument::Multirange))
}

/// The kind of all ranges, multiranges and bounds of a call. `None` if they differ, or if no argument tells it.
fn range_kind(function: &Function, types: &[Option<DataType>]) -> Option<Kind> {
    let kind = types.iter().flatten().find_map(|of| Kind::of_either(*of))?;
    let fits = |(wanted, given): (&Argument, &Option<DataType>)| {
        given.is_none_or(|given| of_kind(*wanted, kind) == Some(plain(given)))
    };
    function
        .arguments
        .iter()
        .zip(types)
        .all(fits)
        .then_some(kind)
}

fn of_kind(wanted: Argument, kind: Kind) -> Option<DataType> {
    match wanted {
        Argument::Range => Some(kind.range),
        Argument::Multirange => Some(kind.multirange),
        Argument::Bound => Some(kind.subtype),
        _ => None,
    }
}

fn best(
    name: &str,
    mut fits: Vec<&'static Function>,
    types: &[Option<DataType>],
) -> Result<&'static Function> {
    // The operators of `ltree[]` come before those of all arrays.
    let paths = super::ltree::PATHS;
    keep_most(&mut fits, |f| {
        let is_exact = |(i, t): (usize, &Option<DataType>)| {
            *t == Some(paths) && declared(f, i) == Some(Argument::Is(paths))
        };
        usize::from(types.iter().enumerate().any(is_exact))
    });
    // Arrays beside what takes any value are arrays.
    keep_most(&mut fits, |f| {
        let arrays = types.iter().enumerate().filter(|(i, t)| {
            declared(f, *i) == Some(Argument::Array) && matches!(t, Some(DataType::Array(_)))
        });
        arrays.count()
    });
    // An operator with one unknown operand takes it to be of the other's type.
    let both = [Argument::Array, Argument::Array];
    if let ([Some(DataType::Array(_)), None] | [None, Some(DataType::Array(_))], Some(function)) =
        (types, fits.iter().find(|f| f.arguments == both))
    {
        return Ok(function);
    }
    if let [one] = fits[..] {
        return Ok(one);
    }
    if let Some(function) = fits.iter().find(|f| takes_two_of_a_kind(f)) {
        return Ok(function);
    }
    if let [Some(known), None] | [None, Some(known)] = types
        && !name.starts_with(|c: char| c.is_alphabetic())
    {
        let wanted = Argument::Is(plain(*known));
        let both = fits.iter().find(|f| f.arguments == [wanted, wanted]);
        if let Some(function) = both {
            return Ok(function);
        }
    }
    // One float4 and another number are computed as doubles: PostgreSQL has operators of both widths.
    if let [Some(left), Some(right)] = types
        && (plain(*left) == DataType::Float4) != (plain(*right) == DataType::Float4)
        && !name.starts_with(|c: char| c.is_alphabetic())
    {
        let wanted = Argument::Is(DataType::Float8);
        let both = fits.iter().find(|f| f.arguments == [wanted, wanted]);
        if let Some(function) = both {
            return Ok(function);
        }
    }
    let count = |f: &Function, test: &dyn Fn(DataType, DataType) -> bool| {
        types
            .iter()
            .enumerate()
            .filter(|(i, t)| match (declared(f, *i), t) {
                (Some(Argument::Is(wanted)), Some(given)) => test(plain(*given), wanted),
                _ => false,
            })
            .count()
    };
    keep_most(&mut fits, |f| count(f, &|given, wanted| given == wanted));
    keep_most(&mut fits, |f| {
        count(f, &|given, wanted| given == wanted || is_preferred(wanted))
    });
    avoid_logical_types(&mut fits, types);
    // Text alone is a geometry rather than a geography, as in PostGIS.
    if fits.iter().any(|f| f.arguments.contains(&GEOMETRY)) {
        fits.retain(|f| !f.arguments.contains(&GEOGRAPHY));
    }
    prefer_for_unknown(&mut fits, types);
    match fits[..] {
        [one] => Ok(one),
        _ => by_known_type(fits, types).ok_or_else(|| ambiguous(name, types)),
    }
}

/// Keeps the candidates that take text for an unknown argument, or else a preferred type. Keeps all if they take types of
/// several categories there, because nothing tells which is meant.
fn prefer_for_unknown(fits: &mut Vec<&'static Function>, types: &[Option<DataType>]) {
    let category_at = |f: &Function, i| match declared(f, i) {
        Some(Argument::Is(t)) => Some(category(t)),
        _ => None,
    };
    let is_clear = |i: usize| {
        let mut all = fits.iter().map(|f| category_at(f, i));
        let first = all.next();
        fits.iter().any(|f| category_at(f, i) == Some("S")) || all.all(|c| Some(c) == first)
    };
    let unknown: Vec<usize> = (0..types.len()).filter(|i| types[*i].is_none()).collect();
    let unknown = if unknown.iter().all(|i| is_clear(*i)) {
        unknown
    } else {
        Vec::new()
    };
    for i in unknown {
        let takes = |f: &Function, t: DataType| declared(f, i) == Some(Argument::Is(t));
        if fits.iter().any(|f| takes(f, DataType::Text(None))) {
            fits.retain(|f| takes(f, DataType::Text(None)));
        }
        keep_most(fits, |f| {
            usize::from(matches!(declared(f, i), Some(Argument::Is(t)) if is_preferred(t)))
        });
    }
}

/// An unknown argument is read as a logical type only if no candidate takes another type.
fn avoid_logical_types(candidates: &mut Vec<&'static Function>, types: &[Option<DataType>]) {
    for i in (0..types.len()).filter(|i| types[*i].is_none()) {
        keep_most(candidates, |f| {
            let is_logical = matches!(
                declared(f, i),
                Some(Argument::Is(
                    DataType::Logical(_) | DataType::Array(Element::Logical(_))
                ))
            );
            usize::from(!is_logical)
        });
    }
}

/// If all known arguments have one type, the unknown ones are assumed to have it too.
fn by_known_type(
    mut candidates: Vec<&'static Function>,
    types: &[Option<DataType>],
) -> Option<&'static Function> {
    let mut known = types.iter().flatten().map(|t| plain(*t));
    let only = known.next().filter(|t| known.all(|k| k == *t))?;
    let is_exact = |f: &&Function| f.arguments.iter().all(|a| *a == Argument::Is(only));
    if let Some(exact) = candidates.iter().copied().find(is_exact) {
        return Some(exact);
    }
    let assumed = vec![Some(only); types.len()];
    candidates.retain(|f| fits(f, &assumed));
    (candidates.len() == 1).then(|| candidates[0])
}

fn keep_most(fits: &mut Vec<&'static Function>, score: impl Fn(&Function) -> usize) {
    let most = fits.iter().map(|f| score(f)).max().unwrap_or(0);
    fits.retain(|f| score(f) == most);
}

fn finish(function: &'static Function, types: &[Option<DataType>]) -> Result<Resolved> {
    let same = (0..types.len())
        .filter(|i| declared(function, *i) == Some(Argument::Same))
        .map(|i| types[i])
        .collect::<Vec<_>>();
    let same = if same.is_empty() {
        None
    } else {
        Some(common_type(function.name, same)?)
    };
    let element = element_type(function, types)?;
    let array = element.and_then(Element::of).map(DataType::Array);
    let kind = range_kind(function, types);
    let mut arguments = Vec::with_capacity(types.len());
    for (i, given) in types.iter().enumerate() {
        arguments.push(match declared(function, i) {
            Some(Argument::Is(wanted)) => argument_type(wanted, *given),
            Some(Argument::Same) => same.unwrap_or(DataType::Text(None)),
            Some(Argument::Array) => array.unwrap_or(super::array::TEXTS),
            Some(Argument::Element) => element.unwrap_or(DataType::Text(None)),
            Some(wanted) if let Some(of) = kind.and_then(|kind| of_kind(wanted, kind)) => of,
            _ => given.unwrap_or(DataType::Text(None)),
        });
    }
    let returns = match function.returns {
        Returns::Is(data_type) => data_type,
        Returns::Same => same.unwrap_or(DataType::Text(None)),
        Returns::Of(f) => f(&arguments),
    };
    Ok(Resolved {
        function,
        arguments,
        returns,
    })
}

/// Sizes of the given type are kept where the declared one has none.
fn argument_type(wanted: DataType, given: Option<DataType>) -> DataType {
    match (wanted, given) {
        (DataType::Numeric(None), Some(given)) => DataType::Numeric(digits(given)),
        (DataType::Record(_), Some(given @ DataType::Record(_))) => given,
        (wanted, Some(given)) if plain(given) == wanted && passes_as_plain(given) => given,
        (wanted, _) => wanted,
    }
}

fn signature(name: &str, types: &[Option<DataType>]) -> String {
    let spelled: Vec<_> = types
        .iter()
        .map(|t| t.map_or("unknown".into(), |t| t.plain_name()))
        .collect();
    let is_function = name.starts_with(|c: char| c.is_alphabetic() || c == '_');
    match (is_function, &spelled[..]) {
        (false, [one]) => format!("{name} {one}"),
        (false, [left, right]) => format!("{left} {name} {right}"),
        _ => format!("{name}({})", spelled.join(", ")),
    }
}

/// Returns the error 42883 for an unknown function or operator, worded as in PostgreSQL. It may suggest a similar name.
/// An overload that only PostGIS has gets 0A000 instead.
pub fn undefined(name: &str, types: &[Option<DataType>]) -> Failure {
    if super::absent::is_absent_overload(name, types) {
        return Failure::unsupported(signature(name, types));
    }
    let what = if name.starts_with(|c: char| c.is_alphabetic() || c == '_') {
        "function"
    } else {
        "operator"
    };
    let failure = Failure::new(
        SqlState::UndefinedFunction,
        format!("{what} does not exist: {}", signature(name, types)),
    );
    let failure = if what == "function" {
        Failure::new(
            SqlState::UndefinedFunction,
            format!("function {} does not exist", signature(name, types)),
        )
    } else {
        failure
    };
    let exists = !overloads(name).is_empty();
    let bound_by_name = text::FUNCTIONS.iter().map(|function| function.name);
    match similar(name, names().chain(bound_by_name)) {
        Some(near) if !exists && what == "function" => {
            failure.with_hint(format!("Perhaps you meant \"{near}\"."))
        }
        _ => failure.with_hint(format!(
            "No {what} matches the given name and argument types. You might need to add explicit type casts."
        )),
    }
}

/// Returns the error 42725 for an ambiguous call of a function or operator, worded as in PostgreSQL.
pub(crate) fn ambiguous(name: &str, types: &[Option<DataType>]) -> Failure {
    let is_function = name.starts_with(|c: char| c.is_alphabetic() || c == '_');
    let shown = signature(name, types);
    let (what, message) = if is_function {
        ("function", format!("function {shown} is not unique"))
    } else {
        ("operator", format!("operator is not unique: {shown}"))
    };
    Failure::new(SqlState::AmbiguousFunction, message).with_hint(format!(
        "Could not choose a best candidate {what}. You might need to add explicit type casts."
    ))
}

/// Whether an extension has a function with the same name and parameter types as `routine`.
pub fn has_function_like(package: &Package, routine: &Routine) -> bool {
    let built_in = |parameter: &Parameter| match parameter.declared {
        Declared::Is(data_type) => Some(data_type),
        _ => None,
    };
    let types: Vec<_> = routine.inputs().map(built_in).collect();
    let is_same = |(own, given): (&Argument, &Option<DataType>)| matches!(own, Argument::Is(own) if Some(*own) == *given);
    package.functions.contains(&&*routine.name)
        && resolve(&routine.name, &types).is_ok_and(|found| {
            let own = found.function.arguments;
            own.len() == types.len() && own.iter().zip(&types).all(is_same)
        })
}
