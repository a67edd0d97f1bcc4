//! Chooses the function of a request by the names of its arguments, and builds the call.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use axum::http::Method;
use nodedb_expr::routine::{Declared, Mode, Parameter, Routine};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::datatype::table::pseudo::VOID;
use nodedb_types::{DataType, Value};

use super::builder::{Builder, array_text};
use super::error::{Error, Result};
use super::media::Shape;
use super::payload::{self, FORM, JSON, Members, Payload};
use super::query::Query;
use super::request::Request;
use super::schema::{CLOSE, LOOSE, Relation, Schema, is_function, qualified, suggestions};
use crate::http::url;

/// The column that holds the result of a function which returns no rows. CSV shows the name.
pub(super) const SCALAR: &str = "pgrst_scalar";

/// The types of a function's only parameter that can take a whole body without having a name, by the body's media type.
const BODY_TYPES: [(&str, &str); 5] = [
    (JSON, "json"),
    (JSON, "jsonb"),
    ("text/plain", "text"),
    ("text/xml", "xml"),
    ("application/octet-stream", "bytea"),
];

/// The arguments of a call by their names.
enum Arguments<'a> {
    /// From a query string or a form, where a name can repeat.
    Texts(BTreeMap<String, Vec<String>>),
    Json(Members<'a>),
}

pub(super) struct Call {
    pub function: Arc<Routine>,
    /// The query that returns the function's result.
    pub query: Sql,
    pub result: Rc<Relation>,
    /// Whether the result has the row type of a table or view.
    pub is_table: bool,
    pub shape: Shape,
}

impl Call {
    pub(super) fn is_void(&self) -> bool {
        self.function.returns.is(VOID)
    }

    /// The media type that the function's result has, if it is a domain with such a name.
    pub(super) fn media_type(&self) -> Option<&str> {
        match &self.function.returns {
            Declared::Named {
                name,
                is_array: false,
            } if self.shape.is_scalar && name.contains('/') => Some(name),
            _ => None,
        }
    }
}

/// The media type of the bodies that a function takes as its only, unnamed parameter.
fn body_type(function: &Routine) -> Option<&'static str> {
    let mut inputs = function.inputs();
    let (only, None) = (inputs.next()?, inputs.next()) else {
        return None;
    };
    let declared = only.declared.to_string();
    let found = BODY_TYPES.iter().find(|own| own.1 == declared);
    found.filter(|_| only.name.is_none()).map(|own| own.0)
}

/// Whether a request can give a function all its arguments.
fn is_callable(function: &Routine) -> bool {
    function.inputs().all(|own| own.name.is_some()) || body_type(function).is_some()
}

/// The functions that have the request's name and can be called.
pub(super) fn overloads(schema: &Schema, request: &Request) -> Vec<Arc<Routine>> {
    let mut all = schema.functions(&schema.name, &request.name);
    all.retain(|own| is_callable(own));
    all
}

fn name_of(parameter: &Parameter) -> &str {
    parameter.name.as_deref().unwrap_or_default()
}

/// What a request offers to a function.
#[derive(Default)]
pub(super) struct Offer {
    names: BTreeSet<String>,
    /// The media type of the body of a `POST`.
    body: Option<String>,
}

impl Offer {
    /// The type of the unnamed parameter that alone can take the body, because the body has no names.
    fn raw_type(&self) -> Option<&'static str> {
        let body = self.body.as_deref().filter(|own| *own != JSON)?;
        BODY_TYPES.iter().find(|own| own.0 == body).map(|own| own.1)
    }

    fn fits(&self, function: &Routine) -> bool {
        let is_given = |own: &Parameter| {
            own.name
                .as_ref()
                .is_some_and(|own| self.names.contains(own))
        };
        let is_served = |own: &Parameter| is_given(own) || own.default.is_some();
        self.raw_type().is_none()
            && function.inputs().all(is_served)
            && function.inputs().filter(|own| is_given(own)).count() == self.names.len()
    }

    pub(super) fn not_found(&self, schema: &Schema, request: &Request) -> Error {
        let function = format!("{}.{}", schema.name, request.name);
        let list = Vec::from_iter(self.names.iter().map(|own| &**own)).join(", ");
        let (shown, mut searched) = match self.names.len() {
            0 => (
                " without parameters".to_owned(),
                " without parameters".to_owned(),
            ),
            1 => (format!("({list})"), format!(" with parameter {list}")),
            _ => (format!("({list})"), format!(" with parameters {list}")),
        };
        let (shown, hint) = match self.raw_type() {
            Some(raw) => {
                searched = format!(" with a single unnamed {raw} parameter");
                (String::new(), None)
            }
            None => (shown, suggestion(schema, request, &list)),
        };
        if self.body.as_deref() == Some(JSON) {
            searched += " or with a single unnamed json/jsonb parameter";
        }
        let message = format!("Could not find the function {function}{shown} in the schema cache");
        let hint = hint.map(|own| {
            format!(
                "Perhaps you meant to call the function {}.{own}",
                schema.name
            )
        });
        Error::new(404, "PGRST202", message)
            .with_details(format!(
                "Searched for the function {function}{searched}, but no matches were found in the schema cache."
            ))
            .with_hint(hint)
    }

    /// Returns the function that fits, and whether it takes the whole body. Fails with PGRST202 or PGRST203.
    fn choose(&self, schema: &Schema, request: &Request) -> Result<(Arc<Routine>, bool)> {
        let (mut all, others): (Vec<_>, Vec<_>) =
            (overloads(schema, request).into_iter()).partition(|own| self.fits(own));
        let takes_body = all.is_empty();
        if takes_body && let Some(body) = &self.body {
            all.extend(
                others
                    .into_iter()
                    .filter(|own| body_type(own) == Some(body)),
            );
        }
        // The binder refuses a function that the role may not call. So one of them is enough, and none is listed.
        if all.iter().any(|own| schema.may_call(own)) {
            all.retain(|own| schema.may_call(own));
        } else {
            all.truncate(1);
        }
        match &all[..] {
            [] => Err(self.not_found(schema, request)),
            [only] => Ok((only.clone(), takes_body)),
            _ => Err(ambiguous(&all)),
        }
    }
}

/// The most similar function, or list of parameters, that the session may call. `given` lists the names of its arguments.
fn suggestion(schema: &Schema, request: &Request, given: &str) -> Option<String> {
    let overloads = overloads(schema, request);
    if overloads.is_empty() {
        let all = schema.catalog().all_routines().filter(|own| {
            own.name.schema() == schema.name
                && is_function(own)
                && is_callable(own)
                && schema.may_call(own)
        });
        let similar = suggestions(&request.name, all.map(|own| &*own.name), CLOSE);
        return similar.first().map(|own| (*own).to_owned());
    }
    let lists = overloads
        .iter()
        .filter(|own| schema.may_call(own))
        .map(|own| {
            let names = Vec::from_iter(BTreeSet::from_iter(own.inputs().map(name_of)));
            format!("({})", names.join(", "))
        });
    let similar = suggestions(&format!("({given})"), lists, LOOSE);
    similar
        .first()
        .map(|list| format!("{}{list}", request.name))
}

fn ambiguous(all: &[Arc<Routine>]) -> Error {
    let signature = |function: &Arc<Routine>| {
        let inputs = (function.inputs()).map(|own| format!("{} => {}", name_of(own), own.declared));
        let (name, inputs) = (&function.name, inputs.collect::<Vec<_>>());
        (
            inputs.len(),
            format!("{}.{name}({})", name.schema(), inputs.join(", ")),
        )
    };
    let sorted: BTreeSet<_> = all.iter().map(signature).collect();
    let list = Vec::from_iter(sorted.into_iter().map(|own| own.1)).join(", ");
    let message = format!("Could not choose the best candidate function between: {list}");
    let hint = "Try renaming the parameters or the function itself in the database so function overloading can be resolved";
    Error::new(300, "PGRST203", message).with_hint(hint.to_owned())
}

fn texts(pairs: impl IntoIterator<Item = (String, String)>) -> Arguments<'static> {
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in pairs {
        all.entry(name).or_default().push(value);
    }
    Arguments::Texts(all)
}

/// The argument `name => value` for a parameter.
fn argument(
    builder: &mut Builder<'_>,
    parameter: &Parameter,
    given: &Arguments<'_>,
) -> Result<Sql> {
    let (name, of) = (
        name_of(parameter),
        builder.schema.data_type(&parameter.declared),
    );
    let is_variadic = parameter.mode == Mode::Variadic;
    let value = match given {
        Arguments::Json(members) => {
            let json = members.get(name).unwrap_or(&"null");
            builder.json(json, of.unwrap_or(DataType::Text(None)), of)?
        }
        Arguments::Texts(all) => {
            let value = match all.get(name) {
                Some(texts) if is_variadic => Some(array_text(texts)),
                texts => texts.and_then(|own| own.last().cloned()),
            };
            builder.parameter(value.map_or(Value::Null, Value::Text), of)?
        }
    };
    let named = sql!("{} => {}", Sql::name(name), value);
    Ok(if is_variadic {
        sql!("VARIADIC {}", named)
    } else {
        named
    })
}

/// The whole body as the argument of a function's only parameter.
fn body(builder: &mut Builder<'_>, request: &Request, function: &Routine) -> Result<Sql> {
    let of = (function.inputs()).find_map(|own| builder.schema.data_type(&own.declared));
    let value = match of {
        Some(DataType::Bytea) => Value::Bytea(request.body.to_vec()),
        Some(of) if of.is_json() && request.body.is_empty() => "{}".into(),
        _ => payload::text(request)?.into(),
    };
    builder.parameter(value, of)
}

/// The columns of a function that returns rows. `None` for one that returns other values, or rows of an unknown type.
fn columns(schema: &Schema, function: &Routine) -> Option<Vec<(String, DataType)>> {
    if let Some(DataType::Record(row)) = schema.data_type(&function.returns)
        && let Some(fields) = row.fields().filter(|own| !own.is_empty())
    {
        return Some(
            fields
                .iter()
                .map(|own| (own.name.clone(), own.data_type))
                .collect(),
        );
    }
    let output = |(own, number): (&Parameter, usize)| {
        let name = own
            .name
            .clone()
            .unwrap_or_else(|| format!("column{number}"));
        Some((name, schema.data_type(&own.declared)?))
    };
    let outputs: Option<Vec<_>> = function.outputs().zip(1..).map(output).collect();
    outputs.filter(|own| !own.is_empty())
}

/// Builds the call that a request asks for.
pub(super) fn build(builder: &mut Builder<'_>, request: &Request, query: &Query) -> Result<Call> {
    let mut offer = Offer {
        names: BTreeSet::new(),
        body: (request.method == Method::POST).then(|| payload::media_type(request)),
    };
    let payload;
    let given = match offer.body.as_deref() {
        None => texts(query.arguments.iter().cloned()),
        Some(_) if offer.raw_type().is_some() => texts([]),
        Some(FORM) => {
            payload::reserve(request, FORM);
            texts(url::parameters(payload::text(request)?)?)
        }
        Some(_) => {
            payload = Payload::read(request, query.columns.as_deref())?;
            Arguments::Json(payload.first()?)
        }
    };
    offer.names = match (&given, &query.columns) {
        (Arguments::Json(_), Some(columns)) => columns.iter().cloned().collect(),
        (Arguments::Json(members), None) => members.keys().cloned().collect(),
        (Arguments::Texts(all), _) => all.keys().cloned().collect(),
    };
    builder.count_terms(offer.names.len())?;
    let schema = builder.schema;
    let (function, takes_body) = offer.choose(schema, request)?;
    let arguments = if takes_body {
        body(builder, request, &function)?
    } else {
        let named = function
            .inputs()
            .filter(|own| offer.names.contains(name_of(own)));
        let named = named.map(|own| argument(builder, own, &given));
        Sql::list(named.collect::<Result<Vec<_>>>()?)
    };
    let call = sql!("{}({})", qualified(&function.name), arguments);
    let (table, columns) = (schema.returned_by(&function), columns(schema, &function));
    let shape = Shape {
        is_scalar: columns.is_none(),
        is_single: !function.returns_set,
    };
    let (query, columns) = match columns {
        Some(columns) => {
            let names = Sql::list(columns.iter().map(|own| Sql::name(&own.0)));
            (
                sql!("SELECT * FROM {} AS called ({})", call, names),
                columns,
            )
        }
        None => {
            let of = schema
                .data_type(&function.returns)
                .unwrap_or(DataType::Text(None));
            (
                sql!("SELECT {} AS {}", call, Sql::name(SCALAR)),
                vec![(SCALAR.to_owned(), of)],
            )
        }
    };
    Ok(Call {
        query,
        is_table: table.is_some(),
        result: table
            .unwrap_or_else(|| Rc::new(Relation::computed(function.name.clone(), columns))),
        function,
        shape,
    })
}
