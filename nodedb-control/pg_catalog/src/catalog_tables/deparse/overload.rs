//! Chooses an overload or a common type, by the rules in chapter 10 of PostgreSQL's manual.

use std::sync::Arc;

use super::signatures::{Signature, TABLE};
use super::types::{Base, TEXT, Type};

/// The arguments of a call, without their values.
pub(super) struct Given<'a> {
    pub types: Vec<Type>,
    /// The name of each argument. It may be shorter than `types`.
    pub names: &'a [Option<String>],
    /// Whether the last argument is marked `VARIADIC`.
    pub is_variadic: bool,
}

/// An overload that takes the number and the names of a call's arguments.
pub(super) struct Candidate {
    pub signature: Arc<Signature>,
    pub schema: String,
    /// The parameter type for each argument.
    pub wanted: Vec<Type>,
    /// The position of the first argument that becomes an element of a variadic array.
    pub packed_from: Option<usize>,
}

impl Candidate {
    pub fn of(signature: &Arc<Signature>, schema: &str, given: &Given<'_>) -> Option<Candidate> {
        let parameters = &signature.parameters;
        let is_packed = parameters.last().is_some_and(|last| last.is_variadic)
            && !given.is_variadic
            && given.types.len() >= parameters.len();
        let list = is_packed.then(|| parameters.len() - 1);
        if given.types.len() > parameters.len() && !is_packed {
            return None;
        }
        let mut positions = Vec::with_capacity(given.types.len());
        for at in 0..given.types.len() {
            positions.push(match given.names.get(at) {
                Some(name @ Some(_)) => parameters.iter().position(|own| own.name == *name)?,
                _ => at.min(parameters.len() - 1),
            });
        }
        let has_value = |at: usize| parameters[at].has_default || positions.contains(&at);
        if !(0..parameters.len()).all(has_value) {
            return None;
        }
        let wanted = |at: &usize| match &parameters[*at].of {
            of if list != Some(*at) => of.clone(),
            of if of.name() == "anyarray" => Type::named("anyelement"),
            of if of.name() == "anycompatiblearray" => Type::named("anycompatible"),
            of => of.element().unwrap_or_else(|| of.clone()),
        };
        Some(Candidate {
            signature: signature.clone(),
            schema: schema.to_owned(),
            wanted: positions.iter().map(wanted).collect(),
            packed_from: list.filter(|at| parameters[*at].of.name() != "any"),
        })
    }

    fn takes(&self, types: &[Type]) -> bool {
        let converts = |(wanted, given): (&Type, &Type)| {
            wanted.name().starts_with("any") || TABLE.casts_implicitly(given, wanted)
        };
        self.wanted.iter().zip(types).all(converts) && Actual::of(&self.wanted, types).is_some()
    }

    fn is_exact(&self, types: &[Type]) -> bool {
        let mut pairs = self.wanted.iter().zip(types);
        pairs.all(|(wanted, given)| wanted.is_like(given))
    }
}

/// The types that `anyelement` and `anycompatible` stand for in one call.
#[derive(Default)]
pub(super) struct Actual {
    element: Option<Type>,
    compatible: Option<Type>,
}

/// The column of [`super::signatures::Table::ranges`] that has the range type, the bounds and the multirange type.
const RANGE: usize = 0;
const BOUND: usize = 1;
const MULTIRANGE: usize = 2;

fn among_ranges(of: &Type, from: usize, to: usize) -> Option<Type> {
    let found = TABLE.ranges.iter().find(|own| own[from] == of.name())?;
    Some(Type::named(found[to]))
}

/// Splits the name of a polymorphic type into whether it is an `anycompatible`, and its shape.
fn polymorphic(of: &Type) -> Option<(bool, &'static str)> {
    let shape = of
        .name()
        .strip_prefix("any")
        .filter(|rest| !rest.is_empty())?;
    Some(match shape.strip_prefix("compatible") {
        Some(shape) => (true, shape),
        None => (false, shape),
    })
}

impl Actual {
    /// Infers the polymorphic types from a call's arguments. Returns `None` if these conflict.
    pub fn of(wanted: &[Type], given: &[Type]) -> Option<Actual> {
        let (mut actual, mut compatible) = (Actual::default(), Vec::new());
        for (wanted, given) in wanted.iter().zip(given) {
            let Some((is_compatible, shape)) = polymorphic(wanted) else {
                continue;
            };
            let below = given.underlying();
            let element = match shape {
                _ if given.is_unknown() => given.clone(),
                "array" => below.element()?,
                "range" => among_ranges(&below, RANGE, BOUND)?,
                "multirange" => among_ranges(&below, MULTIRANGE, BOUND)?,
                "nonarray" if below.is_array => return None,
                _ => given.without_modifier(),
            };
            if is_compatible {
                compatible.push(element);
            } else if !element.is_unknown()
                && *actual.element.get_or_insert_with(|| element.clone()) != element
            {
                return None;
            }
        }
        if !compatible.is_empty() {
            actual.compatible = Some(common_type(&compatible)?);
        }
        let is_enum = |of: &Type| matches!(of.base, Base::Enum(_)) && !of.is_array;
        let needs_enum = wanted.iter().any(|of| of.name() == "anyenum");
        (!needs_enum || actual.element.as_ref().is_some_and(is_enum)).then_some(actual)
    }

    /// Returns the type that a parameter or a result of the type `declared` has in the call.
    pub fn resolve(&self, declared: &Type) -> Option<Type> {
        let Some((is_compatible, shape)) = polymorphic(declared) else {
            return Some(declared.clone());
        };
        let element = if is_compatible {
            self.compatible.as_ref()?
        } else {
            self.element.as_ref()?
        };
        match shape {
            "array" => Some(element.array()),
            "range" => among_ranges(element, BOUND, RANGE),
            "multirange" => among_ranges(element, BOUND, MULTIRANGE),
            _ => Some(element.clone()),
        }
    }
}

/// Chooses among the overloads of a function or an operator, which are in the order of the search path. Returns `None` if
/// none fits or the call is ambiguous.
pub(super) fn best(all: Vec<Candidate>, types: &[Type], is_operator: bool) -> Option<Candidate> {
    let mut left: Vec<Candidate> = Vec::new();
    for candidate in all.into_iter().filter(|own| own.takes(types)) {
        match left.iter_mut().find(|own| own.wanted == candidate.wanted) {
            Some(own) if own.schema == candidate.schema && own.packed_from.is_some() => {
                *own = candidate;
            }
            Some(_) => {}
            None => left.push(candidate),
        }
    }
    let below: Vec<Type> = types.iter().map(Type::underlying).collect();
    // An untyped operand is first taken to have the type of the other one.
    let guesses = match types {
        [known, other] | [other, known] if is_operator && other.is_unknown() => {
            vec![vec![known.clone(); 2], vec![known.underlying(); 2]]
        }
        _ => vec![types.to_vec()],
    };
    let exact = |guess: &Vec<Type>| left.iter().position(|own| own.is_exact(guess));
    if let Some(at) = guesses.iter().find_map(exact) {
        return Some(left.swap_remove(at));
    }
    let count = |own: &Candidate, test: fn(&Type, &Type) -> bool| {
        let pairs = own.wanted.iter().zip(&below);
        pairs.filter(|(wanted, given)| test(wanted, given)).count()
    };
    keep_most(&mut left, |own| count(own, Type::is_like));
    keep_most(&mut left, |own| {
        count(own, |wanted, given| {
            wanted.is_like(given)
                || TABLE.is_preferred(wanted) && TABLE.category(wanted) == TABLE.category(given)
        })
    });
    by_category(&mut left, &below);
    let mut known = below.iter().filter(|of| !of.is_unknown());
    if left.len() > 1
        && let Some(first) = known.next()
        && known.all(|other| other == first)
    {
        let assumed = vec![first.clone(); below.len()];
        left.retain(|own| own.takes(&assumed));
    }
    left.pop().filter(|_| left.is_empty())
}

/// An untyped argument is a string if an overload takes one. Otherwise all overloads must agree on its category.
fn by_category(all: &mut Vec<Candidate>, types: &[Type]) {
    let mut chosen = Vec::new();
    for at in (0..types.len()).filter(|at| types[*at].is_unknown()) {
        let wanted = || all.iter().map(|own| &own.wanted[at]);
        let categories: Vec<&str> = wanted().map(|of| TABLE.category(of)).collect();
        let category = match categories.first() {
            _ if categories.contains(&"S") => "S",
            Some(first) if categories.iter().all(|other| other == first) => *first,
            _ => return,
        };
        let is_best = |of: &Type| TABLE.category(of) == category && TABLE.is_preferred(of);
        chosen.push((at, category, wanted().any(is_best)));
    }
    keep_most(all, |own| {
        usize::from(chosen.iter().all(|(at, category, has_preferred)| {
            let wanted = &own.wanted[*at];
            TABLE.category(wanted) == *category && (TABLE.is_preferred(wanted) || !has_preferred)
        }))
    });
}

fn keep_most(all: &mut Vec<Candidate>, score: impl Fn(&Candidate) -> usize) {
    let most = all.iter().map(&score).max().unwrap_or(0);
    all.retain(|own| score(own) == most);
}

/// Returns the type to which the branches of `CASE`, `UNION` and similar constructs are cast. It has no modifier.
pub(super) fn common_type(types: &[Type]) -> Option<Type> {
    let first = types.first()?;
    if !first.is_unknown() && types.iter().all(|of| of.is_like(first)) {
        return Some(first.without_modifier());
    }
    let known = || types.iter().filter(|of| !of.is_unknown());
    let mut common = known().next().map_or(TEXT, Type::underlying);
    for next in known().map(Type::underlying) {
        if TABLE.category(&next) != TABLE.category(&common) {
            return None;
        }
        if !TABLE.is_preferred(&common)
            && TABLE.casts_implicitly(&common, &next)
            && !TABLE.casts_implicitly(&next, &common)
        {
            common = next;
        }
    }
    known()
        .all(|of| TABLE.casts_implicitly(of, &common))
        .then_some(common)
}
