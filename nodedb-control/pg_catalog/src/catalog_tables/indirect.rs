//! User-defined operators, casts and rules, as `pg_operator`, `pg_cast`, `pg_rewrite` and `pg_rules` show them.

use std::sync::Arc;

use nodedb_expr::name::{PG_CATALOG, qualified};
use nodedb_expr::oid::collection_oid;
use nodedb_expr::routine::indirect::{CastContext, Indirect};
use nodedb_expr::routine::{Declared, Routine};
use nodedb_types::RelationName;
use nodedb_types::quote::quoted;
use nodedb_types::trigger::Event;

use super::lookup::namespace_of;
use super::routine::type_oid;
use super::{Row, Snapshot, Table, built_in, named};

pub(super) static TABLES: &[Table] = &[named("pg_rules", listed_rules)];

fn all(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Routine>> {
    snapshot.catalog.indirect_routines().iter()
}

fn operands(own: &Routine) -> Vec<&Declared> {
    own.inputs().map(|own| &own.declared).collect()
}

/// The commutator of an operator if `is_swapped`, or else its negator. Either of the two may have named the other.
fn partner<'a>(
    snapshot: &'a Snapshot,
    own: &Routine,
    is_swapped: bool,
) -> Option<&'a Arc<Routine>> {
    let names = |one: &Routine, other: &Routine| match &one.attributes.indirect {
        Some(Indirect::Operator {
            commutator,
            negator,
            ..
        }) => {
            let named = if is_swapped { commutator } else { negator };
            named.as_ref() == Some(&other.name)
        }
        _ => false,
    };
    let mut wanted = operands(own);
    if is_swapped {
        wanted.reverse();
    }
    all(snapshot)
        .find(|other| (names(own, other) || names(other, own)) && operands(other) == wanted)
}

pub(super) fn operators(snapshot: &Snapshot) -> impl Iterator<Item = Row> {
    all(snapshot).filter_map(move |own| {
        let Some(Indirect::Operator { hashes, merges, .. }) = own.attributes.indirect else {
            return None;
        };
        let types = operands(own);
        let operand = |at| types.iter().rev().nth(at).map_or(0, |of| type_oid(snapshot, of));
        let partner = |is_swapped| partner(snapshot, own, is_swapped).map_or(0, |own| own.oid());
        Some(row! {
            oid: own.oid(), oprname: &*own.name, oprnamespace: namespace_of(&snapshot.catalog, &own.name),
            oprowner: i64::from(own.access.owner.0), oprkind: if types.len() == 1 { "l" } else { "b" },
            oprcanmerge: merges, oprcanhash: hashes, oprleft: operand(1), oprright: operand(0),
            oprresult: type_oid(snapshot, &own.returns), oprcom: partner(true), oprnegate: partner(false),
            oprcode: own.function().map_or_else(|| built_in::oid_of(&own.source), collection_oid),
        })
    })
}

pub(super) fn casts(snapshot: &Snapshot) -> impl Iterator<Item = Row> {
    all(snapshot).filter_map(move |own| {
        let Some(Indirect::Cast { context, is_binary }) = own.attributes.indirect else {
            return None;
        };
        Some(row! {
            oid: own.oid(), castsource: type_oid(snapshot, &own.parameters[0].declared),
            casttarget: type_oid(snapshot, &own.returns), castfunc: own.function().map_or(0, collection_oid),
            castcontext: match context {
                CastContext::Explicit => "e",
                CastContext::Assignment => "a",
                CastContext::Implicit => "i",
            },
            castmethod: match own.function() {
                Some(_) => "f",
                None if is_binary => "b",
                None => "i",
            },
        })
    })
}

pub(super) fn rules(snapshot: &Snapshot) -> impl Iterator<Item = Row> {
    all(snapshot).filter_map(move |own| {
        let (view, event) = own.rule()?;
        Some(row! {
            oid: own.oid(), rulename: &*own.name, ev_class: collection_oid(snapshot.catalog.view(view)?.id),
            ev_type: match event {
                Event::Update => "2",
                Event::Insert => "3",
                _ => "4",
            },
            ev_enabled: "O", is_instead: true, ev_qual: "<>", ev_action: own.source.trim(),
        })
    })
}

fn listed_rules(snapshot: &Snapshot) -> Vec<Row> {
    let row = |own: &Arc<Routine>| {
        let (view, _) = own.rule()?;
        Some(row! {
            schemaname: view.schema(), tablename: &**view, rulename: &*own.name,
            definition: definition(snapshot, own.oid(), false)?,
        })
    };
    all(snapshot).filter_map(row).collect()
}

/// The statement that creates the operator, the cast or the rule with this OID.
pub(super) fn definition(snapshot: &Snapshot, oid: i64, is_pretty: bool) -> Option<String> {
    let own = all(snapshot).find(|own| own.oid() == oid)?;
    let function = own.function().and_then(|id| snapshot.catalog.routine(id));
    let shown = |of: &Declared| snapshot.printed_type(of);
    let symbol = |name: &RelationName| format!("{}.{}", quoted(name.schema()), &**name);
    // reason: this is catalog text for clients, and the server never parses it.
    Some(match own.attributes.indirect.as_ref()? {
        Indirect::Operator {
            commutator,
            negator,
            hashes,
            merges,
        } => {
            let built_in = || RelationName::new(PG_CATALOG, &*own.source);
            let function = function.map_or_else(built_in, |own| own.name.clone());
            let mut clauses = vec![format!("FUNCTION = {}", qualified(&function))];
            let sides = &["LEFTARG", "RIGHTARG"][2 - own.parameters.len()..];
            for (side, of) in sides.iter().zip(operands(own)) {
                clauses.push(format!("{side} = {}", shown(of)));
            }
            for (word, other) in [("COMMUTATOR", commutator), ("NEGATOR", negator)] {
                clauses.extend(
                    other
                        .iter()
                        .map(|own| format!("{word} = OPERATOR({})", symbol(own))),
                );
            }
            clauses.extend(hashes.then(|| "HASHES".to_owned()));
            clauses.extend(merges.then(|| "MERGES".to_owned()));
            // reason: see above.
            format!(
                "CREATE OPERATOR {} ({});",
                symbol(&own.name),
                clauses.join(", ")
            )
        }
        Indirect::Cast { context, is_binary } => {
            let method = match function {
                Some(own) => {
                    let argument = shown(operands(&own).first()?);
                    format!("FUNCTION {}({argument})", qualified(&own.name))
                }
                None if *is_binary => "FUNCTION".to_owned(),
                None => "INOUT".to_owned(),
            };
            let with = if *is_binary { "WITHOUT" } else { "WITH" };
            let (source, target) = (shown(&own.parameters[0].declared), shown(&own.returns));
            // reason: see above.
            format!(
                "CREATE CAST ({source} AS {target}) {with} {method}{};",
                context.clause()
            )
        }
        Indirect::Rule { event, .. } => {
            let actions = match own.statements().ok()?.len() {
                0 => "NOTHING;".to_owned(),
                1 => own.source.trim_end().to_owned(),
                _ => format!("({});", own.source),
            };
            let view = snapshot.name_in_definition(own.rule()?.0, is_pretty);
            let (name, event) = (quoted(&own.name), event.name());
            // reason: see above.
            format!("CREATE RULE {name} AS\n    ON {event} TO {view} DO INSTEAD {actions}")
        }
    })
}
