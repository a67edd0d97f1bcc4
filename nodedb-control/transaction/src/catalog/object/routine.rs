//! The stored form of a function or a procedure. The name of its row is the key, with the types of the arguments.

use std::sync::Arc;

use nodedb_expr::routine::aggregate::{Support, UserAggregate};
use nodedb_expr::routine::indirect::{CastContext, Indirect};
use nodedb_expr::routine::{
    Attributes, Declared, Form, Language, Mode, Parallel, Parameter, Polymorphic, Requires,
    Routine, RoutineKind,
};
use nodedb_expr::volatility::Volatility;
use nodedb_types::access::ObjectKind;
use nodedb_types::trigger::Event;
use nodedb_types::{CollectionId, DataType, RelationName};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::body::BodyNames;
use crate::catalog::dependency::Address;
use crate::catalog::{Snapshot, comment, routines};

/// A function or procedure, together with its key in the catalog. The key is its name with its argument types, such as
/// `f(integer,text)`.
#[derive(Clone, PartialEq, Debug)]
pub struct KeyedRoutine {
    key: RelationName,
    pub routine: Arc<Routine>,
    pub body: BodyNames,
}

pub(super) static ENTRY: Entry<KeyedRoutine> = Entry {
    rules: Rules {
        name: "function",
        namespace: Namespace::Schema,
        has_name_lock: false,
        ownership: Ownership::Privileges(ObjectKind::Routine),
        dependents,
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut Arc::make_mut(&mut own.routine).access,
    requires: |own, relation| {
        own.routine
            .required_relations()
            .any(|name| name == relation)
    },
    source: |_| None,
    encode,
    decode,
};

const CONTEXTS: [(CastContext, &str); 3] = [
    (CastContext::Explicit, "explicit"),
    (CastContext::Assignment, "assignment"),
    (CastContext::Implicit, "implicit"),
];
const KINDS: [(RoutineKind, &str); 6] = [
    (RoutineKind::Operator, "operator"),
    (RoutineKind::Cast, "cast"),
    (RoutineKind::Rule, "rule"),
    (RoutineKind::Aggregate, "aggregate"),
    (RoutineKind::Function, "function"),
    (RoutineKind::Procedure, "procedure"),
];
const FORMS: [(Form, &str); 3] = [
    (Form::Quoted, "quoted"),
    (Form::Return, "return"),
    (Form::Atomic, "atomic"),
];
const MODES: [(Mode, &str); 5] = [
    (Mode::In, "in"),
    (Mode::Out, "out"),
    (Mode::InOut, "inout"),
    (Mode::Variadic, "variadic"),
    (Mode::Table, "table"),
];
const VOLATILITIES: [(Volatility, &str); 3] = [
    (Volatility::Immutable, "immutable"),
    (Volatility::Stable, "stable"),
    (Volatility::Volatile, "volatile"),
];
const PARALLEL: [(Parallel, &str); 3] = [
    (Parallel::Unsafe, "unsafe"),
    (Parallel::Restricted, "restricted"),
    (Parallel::Safe, "safe"),
];

fn word<T: PartialEq>(words: &[(T, &str)], value: T) -> Json {
    json!(
        words
            .iter()
            .find(|(known, _)| *known == value)
            .map(|(_, word)| word)
    )
}

fn meaning<T: Copy>(words: &[(T, &str)], word: &Json) -> Option<T> {
    words
        .iter()
        .find(|(_, known)| word == known)
        .map(|(value, _)| *value)
}

fn list<T>(items: &Json, item: impl Fn(&Json) -> Option<T>) -> Option<Vec<T>> {
    items.as_array()?.iter().map(item).collect()
}

fn header(own: &KeyedRoutine) -> Header<'_> {
    Header {
        kind: Kind::Routine,
        id: own.routine.id,
        name: &own.key,
        access: &own.routine.access,
    }
}

fn dependents(catalog: &Snapshot, key: &RelationName) -> Vec<Address> {
    let routine = catalog.routine(key);
    routine.map_or_else(Vec::new, |routine| {
        routines::callers_of_routine(catalog, routine)
    })
}

impl Object {
    pub fn routine(routine: Arc<Routine>) -> Object {
        let (key, body) = (routine.key(), BodyNames::of(&routine));
        Object::Routine(Arc::new(KeyedRoutine { key, routine, body }))
    }

    pub fn as_routine(&self) -> Option<&Arc<Routine>> {
        match self {
            Object::Routine(own) => Some(&own.routine),
            _ => None,
        }
    }
}

/// Adds the routine's members to `definition`, and returns its source.
fn encode<'a>(keyed: &'a KeyedRoutine, definition: &mut Map<String, Json>) -> &'a str {
    let routine = &keyed.routine;
    let parameter = |p: &Parameter| json!({"name": p.name, "mode": word(&MODES, p.mode), "type": type_json(&p.declared), "default": p.default});
    let (attributes, requires) = (&routine.attributes, &routine.requires);
    let own = json!({
        "name": &*routine.name,
        "kind": word(&KINDS, routine.kind),
        "language": routine.language.name(),
        "form": word(&FORMS, routine.form),
        "parameters": routine.parameters.iter().map(parameter).collect::<Json>(),
        "returns": type_json(&routine.returns),
        "returns_set": routine.returns_set,
        "volatility": word(&VOLATILITIES, attributes.volatility),
        "strict": attributes.is_strict,
        "security_definer": attributes.is_security_definer,
        "settings": attributes.settings,
        "leakproof": attributes.is_leakproof,
        "parallel": word(&PARALLEL, attributes.parallel),
        "cost": attributes.cost.map(|cost| cost.to_string()),
        "rows": attributes.rows.map(|rows| rows.to_string()),
        "aggregate": attributes.aggregate.as_ref().map(aggregate_json),
        "indirect": attributes.indirect.as_ref().map(indirect_json),
        "relations": requires.relations.iter().map(|name| [name.schema(), name]).collect::<Vec<_>>(),
        "routines": requires.routines.iter().map(|id| id.0).collect::<Json>(),
    });
    definition.insert("routine".to_owned(), own);
    definition.insert("comments".to_owned(), comment::json(&routine.comments));
    &routine.source
}

fn indirect_json(own: &Indirect) -> Json {
    let name = |own: &Option<RelationName>| own.as_ref().map(|own| json!([own.schema(), &**own]));
    match own {
        Indirect::Operator {
            commutator,
            negator,
            hashes,
            merges,
        } => {
            json!({"commutator": name(commutator), "negator": name(negator), "hashes": hashes, "merges": merges})
        }
        Indirect::Cast { context, is_binary } => {
            json!({"context": word(&CONTEXTS, *context), "binary": is_binary})
        }
        Indirect::Rule {
            event,
            has_returning,
        } => {
            json!({"event": event.name(), "returning": has_returning})
        }
    }
}

fn indirect_of(kind: RoutineKind, stored: &Json) -> Option<Indirect> {
    Some(match kind {
        RoutineKind::Operator => Indirect::Operator {
            commutator: name_of(&stored["commutator"]),
            negator: name_of(&stored["negator"]),
            hashes: stored["hashes"].as_bool()?,
            merges: stored["merges"].as_bool()?,
        },
        RoutineKind::Cast => Indirect::Cast {
            context: meaning(&CONTEXTS, &stored["context"])?,
            is_binary: stored["binary"].as_bool()?,
        },
        _ => Indirect::Rule {
            event: meaning(&Event::ALL.map(|own| (own, own.name())), &stored["event"])?,
            has_returning: stored["returning"].as_bool()?,
        },
    })
}

fn aggregate_json(own: &UserAggregate) -> Json {
    let support = |own: &Support| json!([own.name.schema(), &*own.name, own.id.map(|id| id.0)]);
    json!({
        "transition": support(&own.transition),
        "state": type_json(&own.state),
        "initial": own.initial,
        "finish": own.finish.as_ref().map(support),
        "extra": own.has_extra,
    })
}

fn aggregate_of(stored: &Json) -> Option<UserAggregate> {
    let support = |own: &Json| {
        let id = own[2].as_u64().map(|id| CollectionId(id as u32));
        Some(Support {
            name: name_of(own)?,
            id,
        })
    };
    Some(UserAggregate {
        transition: support(&stored["transition"])?,
        state: type_of(&stored["state"])?,
        initial: stored["initial"].as_str().map(str::to_owned),
        finish: support(&stored["finish"]),
        has_extra: stored["extra"].as_bool()?,
    })
}

fn type_json(declared: &Declared) -> Json {
    match declared {
        Declared::Is(data_type) => json!(data_type.spelling()),
        Declared::Polymorphic(polymorphic) => json!(polymorphic.identity().0),
        Declared::Named { name, is_array } => json!([name.schema(), &**name, is_array]),
    }
}

fn name_of(parts: &Json) -> Option<RelationName> {
    Some(RelationName::new(parts[0].as_str()?, parts[1].as_str()?))
}

fn type_of(stored: &Json) -> Option<Declared> {
    let Some(name) = stored.as_str() else {
        return Some(Declared::Named {
            name: name_of(stored)?,
            is_array: stored[2].as_bool()?,
        });
    };
    let polymorphic = Polymorphic::named(name).map(Declared::Polymorphic);
    polymorphic.or_else(|| DataType::from_spelling(name).map(Declared::Is))
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let own = stored.definition.get("routine")?;
    let text = |value: &Json| value.as_str().map(str::to_owned);
    let number = |value: &Json| value.as_str()?.parse().ok();
    let parameter = |p: &Json| {
        Some(Parameter {
            name: text(&p["name"]),
            mode: meaning(&MODES, &p["mode"])?,
            declared: type_of(&p["type"])?,
            default: text(&p["default"]),
        })
    };
    let id = |id: &Json| Some(CollectionId(id.as_u64()?.try_into().ok()?));
    Some(Object::routine(Arc::new(Routine {
        id: stored.id,
        name: stored.name.beside(own["name"].as_str()?),
        kind: meaning(&KINDS, &own["kind"])?,
        language: Language::named(own["language"].as_str()?)?,
        source: stored.source.to_owned(),
        form: meaning(&FORMS, &own["form"])?,
        parameters: list(&own["parameters"], parameter)?,
        returns: type_of(&own["returns"])?,
        returns_set: own["returns_set"].as_bool()?,
        attributes: Attributes {
            volatility: meaning(&VOLATILITIES, &own["volatility"])?,
            is_strict: own["strict"].as_bool()?,
            is_security_definer: own["security_definer"].as_bool()?,
            settings: list(&own["settings"], |pair| text(&pair[0]).zip(text(&pair[1])))?,
            is_leakproof: own["leakproof"].as_bool()?,
            parallel: meaning(&PARALLEL, &own["parallel"])?,
            cost: number(&own["cost"]),
            rows: number(&own["rows"]),
            aggregate: match &own["aggregate"] {
                Json::Null => None,
                aggregate => Some(aggregate_of(aggregate)?),
            },
            indirect: match &own["indirect"] {
                Json::Null => None,
                indirect => Some(indirect_of(meaning(&KINDS, &own["kind"])?, indirect)?),
            },
        },
        requires: Requires {
            relations: list(&own["relations"], name_of)?,
            routines: list(&own["routines"], id)?,
        },
        access: stored.access,
        comments: comment::member(stored.definition)?,
        compiled: Default::default(),
    })))
}
