//! Finds the overload that a function call or an operator means, and casts its arguments.

use std::sync::Arc;

use nodedb_expr::extension::Package;
use nodedb_expr::function::resolve::resolve;
use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::routine::{Declared, Mode, Routine, RoutineKind};
use nodedb_types::RelationName;
use nodedb_types::name::{PUBLIC, Sought};

use super::super::Snapshot;
use super::super::routine::type_oid;
use super::analyzer::{Analyzer, Columns};
use super::expression::array_of;
use super::operator::COMPARISONS;
use super::overload::{Actual, Candidate, Given, best};
use super::signatures::{Parameter, Signature, TABLE};
use super::tree::Node;
use super::types::{BOOL, TEXT, Type};

/// A call whose overload is chosen.
pub(super) struct Call {
    /// The arguments, cast to the types of their parameters.
    pub arguments: Vec<Node>,
    /// Whether the last argument is the array of a variadic parameter.
    pub is_variadic: bool,
    pub returns: Type,
    /// The named output parameters.
    pub outputs: Columns,
    /// The schema, if the session would not find this overload without it.
    pub qualifier: Option<String>,
}

impl Snapshot {
    /// Returns the type of a routine's parameter or result.
    pub(super) fn declared_type(&self, declared: &Declared) -> Option<Type> {
        match declared {
            Declared::Named { name, is_array } => Some(Type {
                is_array: *is_array,
                ..self.type_named(name)?
            }),
            Declared::Polymorphic(own) => Some(Type::named(own.identity().0)),
            other => self.type_of_oid(type_oid(self, other), -1),
        }
    }

    fn signature_of(&self, routine: &Routine) -> Option<Signature> {
        let (mut parameters, mut outputs) = (Vec::new(), Vec::new());
        for own in routine.inputs() {
            parameters.push(Parameter {
                name: own.name.clone(),
                of: self.declared_type(&own.declared)?,
                is_variadic: own.mode == Mode::Variadic,
                has_default: own.default.is_some(),
            });
        }
        for (at, own) in routine.outputs().enumerate() {
            let name = match &own.name {
                Some(name) => name.clone(),
                None if routine.outputs().count() == 1 => continue,
                None => format!("column{}", at + 1),
            };
            outputs.push((name, self.declared_type(&own.declared)?));
        }
        Some(Signature {
            parameters,
            returns: self.declared_type(&routine.returns)?,
            outputs,
            extension: None,
        })
    }

    /// Returns the schema of an extension's functions. `None` if they cannot be called.
    fn schema_of_extension(&self, package: &str) -> Option<String> {
        let mut installed = self.catalog.extensions().into_iter();
        match installed.find(|own| own.package.name == package) {
            Some(own) => Some(own.name.schema().to_owned()),
            // An extension with types works without being installed.
            None => Package::named(package)
                .filter(|own| !own.types.is_empty())
                .map(|_| PG_CATALOG.to_owned()),
        }
    }
}

/// Resolves a built-in function of `auth`, such as `auth.uid()`.
fn claims_call(name: &str) -> Option<Call> {
    let returns = match name {
        "uid" | "role" | "email" => TEXT,
        "jwt" => Type::named("jsonb"),
        _ => return None,
    };
    Some(Call {
        arguments: Vec::new(),
        is_variadic: false,
        returns,
        outputs: Vec::new(),
        qualifier: Some("auth".to_owned()),
    })
}

fn types_of(nodes: &[Node]) -> Vec<Type> {
    nodes.iter().map(|node| node.of.clone()).collect()
}

impl Analyzer<'_> {
    /// Returns the built-in overloads of a function or an operator that can take the arguments, those of extensions last.
    fn built_in(&self, name: &str, given: &Given<'_>) -> Vec<Candidate> {
        let candidate = |own: &Arc<Signature>| match own.extension {
            Some(package) => {
                let mut found = Candidate::of(own, "", given)?;
                found.schema = self.snapshot.schema_of_extension(package)?;
                Some(found)
            }
            None => Candidate::of(own, PG_CATALOG, given),
        };
        let mut all: Vec<_> = TABLE.overloads(name).iter().filter_map(candidate).collect();
        all.sort_by_key(|own| own.signature.extension.is_some());
        all
    }

    /// Returns the user-defined overloads in one schema. `None` if one of them has a type that is not known.
    fn user_defined(&self, schema: &str, name: &str, given: &Given<'_>) -> Option<Vec<Candidate>> {
        let routines = self
            .snapshot
            .catalog
            .routines_named(&RelationName::new(schema, name));
        let mut all = Vec::new();
        for routine in routines
            .iter()
            .filter(|own| own.kind != RoutineKind::Procedure)
        {
            let signature = Arc::new(self.snapshot.signature_of(routine)?);
            all.extend(Candidate::of(&signature, schema, given));
        }
        Some(all)
    }

    /// Whether the session's search path finds the overload `chosen` for arguments that already have its types.
    fn is_found(&self, name: &str, chosen: &Candidate, given: &Given<'_>) -> Option<bool> {
        let names = self.snapshot.names();
        if chosen.schema == PG_CATALOG && names.rank(Sought::Other, PG_CATALOG) == Some(0) {
            return Some(true);
        }
        let mut all = Vec::new();
        for (_, schema) in names.search(Sought::Other, Some) {
            let built_in = self.built_in(name, given).into_iter();
            all.extend(built_in.filter(|own| own.schema == schema));
            all.extend(self.user_defined(schema, name, given)?);
        }
        let found = best(all, &given.types, false);
        Some(found.is_some_and(|own| own.schema == chosen.schema && own.wanted == chosen.wanted))
    }

    /// Casts the arguments for an overload.
    fn applied(&self, chosen: &Candidate, arguments: Vec<Node>) -> Option<Call> {
        let actual = Actual::of(&chosen.wanted, &types_of(&arguments))?;
        let cast = |(node, wanted): (Node, &Type)| match wanted.name() {
            "any" => Some(node),
            _ => self.coerce(node, &actual.resolve(wanted)?),
        };
        let arguments = arguments.into_iter().zip(&chosen.wanted).map(cast);
        let output = |(name, of): &(String, Type)| Some((name.clone(), actual.resolve(of)?));
        let outputs = chosen.signature.outputs.iter().map(output);
        Some(Call {
            arguments: arguments.collect::<Option<_>>()?,
            is_variadic: false,
            returns: actual.resolve(&chosen.signature.returns)?,
            outputs: outputs.collect::<Option<_>>()?,
            qualifier: None,
        })
    }

    /// Resolves a function or an operator that PostgreSQL does not have, by the table of the binder.
    fn of_binder(&self, name: &str, arguments: Vec<Node>) -> Option<Call> {
        // The index of an array's tiles is recognized by its text.
        if name == nodedb_expr::array::TILE_FUNCTION {
            return None;
        }
        let snapshot = self.snapshot;
        let given = arguments.iter().map(|node| {
            if node.of.is_unknown() {
                Some(None)
            } else {
                snapshot.data_type_of(&node.of).map(Some)
            }
        });
        let found = resolve(name, &given.collect::<Option<Vec<_>>>()?).ok()?;
        let mut cast = Vec::new();
        for (node, wanted) in arguments.into_iter().zip(&found.arguments) {
            // The binder converts the other arguments again when the definition is loaded.
            cast.push(if node.of.is_unknown() {
                self.coerce(node, &snapshot.type_of_data(*wanted)?)?
            } else {
                node
            });
        }
        let qualifier = match Package::of_function(name) {
            Some(package) => snapshot.schema_of_extension(package.name),
            None => self.schema_of_operands(&cast),
        };
        Some(Call {
            arguments: cast,
            is_variadic: false,
            returns: snapshot.type_of_data(found.returns)?.without_modifier(),
            outputs: Vec::new(),
            qualifier: qualifier.filter(|schema| !snapshot.searches(schema)),
        })
    }

    /// Returns the schema of the extension that has the type of one of the operands.
    fn schema_of_operands(&self, operands: &[Node]) -> Option<String> {
        let mut all = operands.iter();
        all.find_map(|node| self.snapshot.extension_schema_of(&node.of))
    }

    pub fn operator(&self, symbol: &str, operands: Vec<Node>) -> Option<Call> {
        let given = Given {
            types: types_of(&operands),
            names: &[],
            is_variadic: false,
        };
        if let Some(chosen) = best(self.built_in(symbol, &given), &given.types, true) {
            let mut call = self.applied(&chosen, operands)?;
            call.qualifier = Some(chosen.schema).filter(|own| !self.snapshot.searches(own));
            return Some(call);
        }
        if !COMPARISONS.contains(&symbol) {
            return self.of_binder(symbol, operands);
        }
        let (arguments, _) = self.unified(operands)?;
        let schema = self.schema_of_operands(&arguments);
        Some(Call {
            arguments,
            is_variadic: false,
            returns: BOOL,
            outputs: Vec::new(),
            qualifier: schema.filter(|own| !self.snapshot.searches(own)),
        })
    }

    /// Resolves the function of `pg_catalog` that special syntax stands for.
    pub fn system_call(&self, name: &str, arguments: Vec<Node>) -> Option<Call> {
        self.call(Some(PG_CATALOG), name, arguments, &[], false)
    }

    /// Resolves a call in a stored definition. `names` has the name of each argument, or is empty.
    pub fn call(
        &self,
        schema: Option<&str>,
        name: &str,
        arguments: Vec<Node>,
        names: &[Option<String>],
        is_variadic: bool,
    ) -> Option<Call> {
        let mut given = Given {
            types: types_of(&arguments),
            names,
            is_variadic,
        };
        let own = self.user_defined(schema.unwrap_or(PUBLIC), name, &given)?;
        // A built-in function that only the binder knows competes with the routines of its name.
        let is_contested = !own.is_empty()
            && TABLE.overloads(name).is_empty()
            && self.snapshot.binder.is_built_in(name);
        if is_contested && schema.is_none() {
            return None;
        }
        let mut all = self.built_in(name, &given);
        all.retain(|candidate| schema.is_none_or(|schema| candidate.schema == schema));
        let has_routines = !own.is_empty();
        all.extend(own);
        let Some(chosen) = best(all, &given.types, false) else {
            if schema == Some("auth") && arguments.is_empty() {
                return claims_call(name);
            }
            let is_plain = !has_routines && !is_variadic && names.iter().all(Option::is_none);
            return is_plain.then(|| self.of_binder(name, arguments))?;
        };
        let mut call = self.applied(&chosen, arguments)?;
        given.types = types_of(&call.arguments);
        if is_contested || !self.is_found(name, &chosen, &given)? {
            call.qualifier = Some(chosen.schema.clone());
        }
        call.is_variadic = is_variadic || chosen.packed_from.is_some();
        if let Some(first) = chosen.packed_from {
            let items = call.arguments.split_off(first);
            let of = items.first()?.of.without_modifier();
            call.arguments.push(array_of(&items, &of));
        }
        Some(call)
    }
}
