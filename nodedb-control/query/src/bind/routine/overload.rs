//! Chooses among the routines of one name, as in chapter 10.3 of PostgreSQL's documentation.
//!
//! Each routine that takes the call's arguments, by position, name or as a variadic list, is a [`Candidate`]. The best
//! built-in function of the name is one more. The most exact matches win, then preferred types, then the search path.

use std::sync::Arc;

use nodedb_expr::coercion::{casts_implicitly, category, common_type, is_preferred, plain};
use nodedb_expr::routine::{Callee, Declared, Mode, Polymorphic, Routine, RoutineKind, Shape};
use nodedb_expr::type_name::array_type;
use nodedb_types::datatype::table::range::{KINDS, Kind};
use nodedb_types::{CollectionId, DataType, Failure, Result, SqlState};

/// The parameter type that an argument is converted to.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Wanted {
    Is(DataType),
    Polymorphic(Polymorphic),
    /// The argument needs no particular type, because a built-in function has already accepted it.
    Any,
}

impl Wanted {
    /// What each item of a variadic list of this type must be.
    fn element(self) -> Wanted {
        match self {
            Wanted::Is(DataType::Array(element)) => Wanted::Is(element.into()),
            Wanted::Polymorphic(array) => Wanted::Polymorphic(Polymorphic {
                shape: Shape::Element,
                ..array
            }),
            other => other,
        }
    }

    fn category(self) -> Option<&'static str> {
        match self {
            Wanted::Is(data_type) => Some(category(data_type)),
            _ => None,
        }
    }

    fn is_preferred(self) -> bool {
        matches!(self, Wanted::Is(data_type) if is_preferred(data_type))
    }
}

/// A description of a call's arguments for overload resolution, without their values.
pub(super) struct Given {
    /// The type of each argument. `None` for a literal or parameter of unknown type.
    pub types: Vec<Option<DataType>>,
    /// The domain of each argument, as far as it is known.
    pub domains: Vec<Option<CollectionId>>,
    pub names: Vec<Option<String>>,
    /// Whether the last argument is marked `VARIADIC`.
    pub is_variadic: bool,
}

pub(super) struct Candidate {
    /// The user-defined function or procedure that the call may resolve to. `None` if this overload is a built-in function.
    pub routine: Option<Arc<Routine>>,
    /// The position of this overload's schema in the search path. Of two overloads with the same argument types, the one
    /// with the lower position wins.
    pub rank: usize,
    /// For each argument of the function call, the parameter type that this overload expects.
    pub wanted: Vec<Wanted>,
    /// For each argument of the call, the position of the parameter that receives it in this overload's signature.
    pub positions: Vec<usize>,
    /// Whether the call's last arguments are packed into one array for this overload's `VARIADIC` parameter.
    pub is_list: bool,
}

impl Candidate {
    /// Matches a call's arguments to a routine's parameters, whose types are `declared`. Returns `None` if the number or
    /// the names of the arguments do not fit.
    pub(super) fn of(
        routine: &Arc<Routine>,
        rank: usize,
        declared: &[Wanted],
        given: &Given,
    ) -> Option<Candidate> {
        let parameters = &routine.parameters;
        // A CALL also has an argument for each output parameter.
        let is_passed =
            |at: &usize| parameters[*at].mode.is_input() || routine.kind == RoutineKind::Procedure;
        let passed: Vec<usize> = (0..parameters.len()).filter(is_passed).collect();
        let is_positional = given.names.iter().all(Option::is_none);
        let variadic = passed.last().copied();
        let variadic = variadic.filter(|at| parameters[*at].mode == Mode::Variadic);
        let list = variadic.filter(|_| is_positional && !given.is_variadic);
        let mut positions = Vec::with_capacity(given.names.len());
        for (at, name) in given.names.iter().enumerate() {
            positions.push(match name {
                None => passed.get(at).copied().or(list)?,
                Some(_) => {
                    let found = passed.iter().find(|at| parameters[**at].name == *name);
                    *found.filter(|at| !positions.contains(*at))?
                }
            });
        }
        let has_value = |at: &usize| positions.contains(at) || parameters[*at].default.is_some();
        let names_list = !is_positional && !given.is_variadic;
        if !passed.iter().all(has_value)
            || names_list && variadic.is_some_and(|at| positions.contains(&at))
        {
            return None;
        }
        let wanted = |at: &usize| {
            if list == Some(*at) {
                declared[*at].element()
            } else {
                declared[*at]
            }
        };
        Some(Candidate {
            routine: Some(routine.clone()),
            rank,
            wanted: positions.iter().map(wanted).collect(),
            is_list: list.is_some_and(|at| positions.contains(&at)),
            positions,
        })
    }

    pub(super) fn takes(&self, types: &[Option<DataType>]) -> bool {
        let pairs = || self.wanted.iter().copied().zip(types.iter().copied());
        let converts = |pair| match pair {
            (Wanted::Is(wanted), Some(given)) => casts_implicitly(given, wanted),
            _ => true,
        };
        pairs().all(converts) && Actual::of(pairs()).is_some()
    }

    /// Whether it takes arguments that user-defined casts convert from `given` to `types`. Only a parameter that names its
    /// type asks for a cast. Otherwise any role could have its casts run in the calls of others (S3).
    pub(super) fn takes_cast(
        &self,
        given: &[Option<DataType>],
        types: &[Option<DataType>],
    ) -> bool {
        let mut all = self.wanted.iter().zip(given.iter().zip(types));
        self.takes(types)
            && all.all(|(wanted, (from, to))| {
                to.is_none() || from == to || matches!(wanted, Wanted::Is(of) if !of.is_pseudo())
            })
    }
}

/// The concrete types that the polymorphic types resolve to in one call.
#[derive(Clone, Copy, Default)]
pub(super) struct Actual {
    element: Option<DataType>,
    compatible: Option<DataType>,
}

impl Actual {
    /// Infers the polymorphic types from a call's arguments. Returns `None` if the argument types conflict.
    pub(super) fn of(
        arguments: impl Iterator<Item = (Wanted, Option<DataType>)>,
    ) -> Option<Actual> {
        let (mut actual, mut compatible) = (Actual::default(), Vec::new());
        let (mut shapes, mut subtypes) = (Vec::new(), Vec::new());
        for (wanted, given) in arguments {
            let Wanted::Polymorphic(polymorphic) = wanted else {
                continue;
            };
            shapes.push(polymorphic);
            let element = match (polymorphic.shape, given.map(DataType::without_modifier)) {
                (Shape::Array, Some(DataType::Array(element))) => Some(element.into()),
                (Shape::Array, Some(_)) => return None,
                (shape @ (Shape::Range | Shape::Multirange), Some(given)) => {
                    let kind = Kind::of_either(given)
                        .filter(|kind| (kind.range == given) == (shape == Shape::Range))?;
                    subtypes.push((polymorphic, kind.subtype));
                    Some(kind.subtype)
                }
                (_, given) => given,
            };
            match element {
                _ if polymorphic.is_compatible => compatible.push(element),
                Some(element) if *actual.element.get_or_insert(element) != element => return None,
                _ => {}
            }
        }
        if !compatible.is_empty() {
            actual.compatible = Some(common_type("", compatible).ok()?.without_modifier());
        }
        let has_shape = |p: &Polymorphic| match (p.shape, actual.element_of(*p)) {
            (Shape::NonArray, Some(DataType::Array(_))) => false,
            (Shape::Enum, element) => element.is_some_and(|element| category(element) == "E"),
            _ => true,
        };
        // A range is not converted to one of another subtype.
        let is_kept =
            |(of, subtype): &(Polymorphic, DataType)| actual.element_of(*of) == Some(*subtype);
        (shapes.iter().all(has_shape) && subtypes.iter().all(is_kept)).then_some(actual)
    }

    fn element_of(self, polymorphic: Polymorphic) -> Option<DataType> {
        if polymorphic.is_compatible {
            self.compatible
        } else {
            self.element
        }
    }

    /// Returns the concrete type for the parameter type `wanted`. Fails with 42804 if `wanted` is polymorphic and all the
    /// arguments that could determine it have unknown types.
    pub(super) fn resolve(self, wanted: Wanted) -> Result<DataType> {
        let polymorphic = match wanted {
            Wanted::Is(data_type) => return Ok(data_type),
            Wanted::Polymorphic(polymorphic) => polymorphic,
            Wanted::Any => return Err(Failure::internal("a parameter without a type")),
        };
        match (self.element_of(polymorphic), polymorphic.shape) {
            (Some(element @ DataType::Array(_)), Shape::Array) => {
                let message = format!("could not find array type for data type {}", element.name());
                Err(Failure::new(SqlState::UndefinedObject, message))
            }
            (Some(element), Shape::Array) => array_type(element),
            (Some(element), shape @ (Shape::Range | Shape::Multirange))
                if let Some(kind) = KINDS.iter().find(|kind| kind.subtype == element) =>
            {
                Ok(if shape == Shape::Range {
                    kind.range
                } else {
                    kind.multirange
                })
            }
            (Some(element), shape) if !shape.is_of_ranges() => Ok(element),
            _ => Err(Failure::new(
                SqlState::DatatypeMismatch,
                "could not determine polymorphic type because input has type unknown",
            )),
        }
    }
}

/// Returns the overloads that best match arguments of these `types`. The list is empty if nothing matches, and has several
/// entries if the call is ambiguous.
pub(super) fn best(mut all: Vec<Candidate>, types: &[Option<DataType>]) -> Vec<Candidate> {
    all.retain(|candidate| candidate.takes(types));
    let order = |candidate: &Candidate| (candidate.rank, candidate.is_list);
    let is_hidden = |c: &Candidate| {
        all.iter()
            .any(|o| o.wanted == c.wanted && order(o) < order(c))
    };
    let mut hidden = all.iter().map(is_hidden).collect::<Vec<_>>().into_iter();
    all.retain(|_| hidden.next() == Some(false));
    let count = |candidate: &Candidate, test: fn(DataType, DataType) -> bool| {
        let pairs = candidate.wanted.iter().zip(types);
        let passes = |pair: &(&Wanted, &Option<DataType>)| matches!(pair, (Wanted::Is(wanted), Some(given)) if test(*wanted, given.without_modifier()));
        pairs.filter(passes).count()
    };
    keep_most(&mut all, |c| count(c, |wanted, given| wanted == given));
    keep_most(&mut all, |c| {
        count(c, |wanted, given| {
            wanted == given || is_preferred(wanted) && category(wanted) == category(given)
        })
    });
    by_category(&mut all, types);
    // If the known arguments have one type, the unknown ones are assumed to have it too.
    let mut known = types.iter().flatten().map(|given| plain(*given));
    if let Some(only) = known
        .next()
        .filter(|first| known.all(|other| other == *first))
    {
        let assumed = vec![Some(only); types.len()];
        if all.iter().filter(|c| c.takes(&assumed)).count() == 1 {
            all.retain(|c| c.takes(&assumed));
        }
    }
    all
}

/// An argument of unknown type is a string if a candidate takes one. Otherwise all must agree on its category.
fn by_category(all: &mut Vec<Candidate>, types: &[Option<DataType>]) {
    let mut chosen = Vec::new();
    for at in (0..types.len()).filter(|at| types[*at].is_none()) {
        let categories: Vec<_> = all.iter().map(|c| c.wanted[at].category()).collect();
        let category = match categories.first() {
            _ if categories.contains(&Some("S")) => Some("S"),
            Some(first) if categories.iter().all(|other| other == first) => *first,
            _ => return,
        };
        let is_best =
            |c: &Candidate| c.wanted[at].category() == category && c.wanted[at].is_preferred();
        chosen.push((at, category, all.iter().any(is_best)));
    }
    keep_most(all, |c| {
        usize::from(chosen.iter().all(|(at, category, has_preferred)| {
            let wanted = c.wanted[*at];
            wanted.category() == *category && (wanted.is_preferred() || !has_preferred)
        }))
    });
}

/// The domain that a result of type `anyelement` gets from an argument. `positions` has the parameter of each argument.
pub(super) fn domain_of_result(
    callee: &Callee,
    positions: &[usize],
    domains: &[Option<CollectionId>],
) -> Option<CollectionId> {
    let routine = &callee.routine;
    let is_element = matches!(routine.returns, Declared::Polymorphic(own) if !own.is_compatible);
    if !is_element || matches!(callee.returns, DataType::Array(_)) {
        return None;
    }
    let is_same = |at: &usize| routine.parameters[*at].declared == routine.returns;
    *domains.get(positions.iter().position(is_same)?)?
}

/// Chooses among overloads that differ only in domains: an argument fits its own domain best. Fails with 0A000 if that
/// depends on a variable, which does not know its domain.
pub(super) fn by_domains(
    all: &mut Vec<Candidate>,
    given: &Given,
    domain_of: impl Fn(&Declared) -> Option<CollectionId>,
    is_variable: impl Fn(usize) -> bool,
) -> Result<()> {
    if all.len() < 2 || all.iter().any(|own| own.wanted != all[0].wanted) {
        return Ok(());
    }
    let wanted = |own: &Candidate, at: usize| {
        domain_of(&own.routine.as_ref()?.parameters[own.positions[at]].declared)
    };
    let differs = |at: &usize| {
        all.iter()
            .any(|own| wanted(own, *at) != wanted(&all[0], *at))
    };
    let typed = (0..given.types.len()).filter(|at| given.types[*at].is_some());
    let deciding = Vec::from_iter(typed.filter(differs));
    if deciding
        .iter()
        .any(|at| is_variable(*at) && given.domains[*at].is_none())
    {
        let what = "a variable as the argument of overloads that differ only in a domain";
        return Err(
            Failure::unsupported(what).with_hint("Select it in a subquery, cast to its type.")
        );
    }
    keep_most(all, |own| {
        deciding
            .iter()
            .filter(|at| wanted(own, **at) == given.domains[**at])
            .count()
    });
    Ok(())
}

fn keep_most(all: &mut Vec<Candidate>, score: impl Fn(&Candidate) -> usize) {
    let most = all.iter().map(&score).max().unwrap_or(0);
    all.retain(|candidate| score(candidate) == most);
}
