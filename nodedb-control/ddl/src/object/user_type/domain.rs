//! The definition of a domain, and `ALTER DOMAIN`.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::collation::checked_collation;
use nodedb_expr::user_type::{Body, Declared, Domain, UserType};
use nodedb_query::Operands;
use nodedb_sql::name::fold;
use nodedb_sql::statement::user_type::{DomainChange, DomainClause};
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::{Snapshot, serial, type_use};
use nodedb_types::comment::Described;
use nodedb_types::schema::Check;
use nodedb_types::{CollectionId, Column, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

use crate::change::{DdlContext, Outcome, duplicate, missing};
use crate::stop::Stop;
use crate::table::{create, revalidate};

pub(super) fn define(
    ddl: &DdlContext,
    name: &RelationName,
    base: &ast::DataType,
    clauses: &[DomainClause],
) -> Result<Domain> {
    let catalog = ddl.catalog();

    let base = create::declared(base, &catalog)?;
    if base.is_domain_array {
        return Err(Failure::unsupported("a domain over an array of a domain"));
    }
    if base.data_type.is_pseudo() {
        let message = format!(
            "\"{}\" is not a valid base type for a domain",
            base.data_type.name()
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    nodedb_query::check_column_type(name, base.data_type)?;
    let mut domain = Domain {
        base,
        collation: collation_of(&catalog, base)?,
        not_null: false,
        default: None,
        checks: Vec::new(),
        uses: Default::default(),
    };
    for (at, clause) in clauses.iter().enumerate() {
        let conflict = clauses[..at]
            .iter()
            .find_map(|earlier| match (earlier, clause) {
                (DomainClause::Default(_), DomainClause::Default(_)) => {
                    Some("multiple default expressions")
                }
                (DomainClause::NotNull(a), DomainClause::NotNull(b)) if a != b => {
                    Some("conflicting NULL/NOT NULL constraints")
                }
                (DomainClause::Collate(_), DomainClause::Collate(_)) => {
                    Some("multiple COLLATE clauses not allowed")
                }
                _ => None,
            });
        if let Some(message) = conflict {
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        apply(&mut domain, name, clause, &catalog)?;
    }
    crate::literals::fix_domain(ddl, &mut domain)?;
    ddl.bind(|context| nodedb_query::check_domain(name, &domain, context))?;
    Ok(domain)
}

fn apply(
    domain: &mut Domain,
    name: &RelationName,
    clause: &DomainClause,
    catalog: &Snapshot,
) -> Result<()> {
    match clause {
        DomainClause::NotNull(not_null) => domain.not_null = *not_null,
        DomainClause::Collate(written) => {
            domain.collation = catalog.declared_collation(written, domain.base.data_type)?;
        }
        DomainClause::Default(value) => {
            domain.default = if domain.base.data_type.needs_names() {
                create::default_of(&Column::new("", domain.base.data_type), value, catalog)?
            } else {
                create::default(value, catalog)?
            };
            // Nothing would keep the sequence from being dropped.
            if domain
                .default
                .as_ref()
                .is_some_and(|text| !serial::called(text, serial::kept).0.is_empty())
            {
                return Err(Failure::unsupported(
                    "a sequence in the default of a domain",
                ));
            }
        }
        DomainClause::Check(given, condition) => {
            let is_free = |name: &String| domain.checks.iter().all(|check| check.name != *name);
            let numbered = (1..).map(|number| format!("{name}_check{number}"));
            let own = match given.as_ref().map(fold).transpose()? {
                Some(own) if !is_free(&own) => return Err(taken(&own, name)),
                Some(own) => Some(own),
                None => [format!("{name}_check")]
                    .into_iter()
                    .chain(numbered)
                    .find(is_free),
            };
            let value = Operands::Value(domain.base.data_type);
            let condition = stored_expression(&catalog.with_routine_schemas(condition, value)?)?;
            domain.checks.push(Check {
                is_valid: true,
                name: own.unwrap_or_default(),
                condition: type_use::qualified(catalog, &condition),
            });
            // They are checked in this order.
            domain.checks.sort_by(|a, b| a.name.cmp(&b.name));
        }
    }
    Ok(())
}

/// Returns the collation that a column gets from its type, if that is a domain with one. Fails with 0A000 for an array of
/// such a domain, unless the collation orders by code point.
pub(crate) fn collation_of(catalog: &Snapshot, of: Declared) -> Result<Option<String>> {
    let domain = of.domain.and_then(|id| catalog.type_by_id(id)?.as_domain());
    match domain.and_then(|own| own.collation.as_deref()) {
        Some(name) => {
            checked_collation(name.to_owned(), of.data_type, |name| catalog.order_of(name))
        }
        None => Ok(None),
    }
}

fn taken(constraint: &str, domain: &str) -> Failure {
    let what = format!("constraint \"{constraint}\" for domain");
    duplicate(SqlState::DuplicateObject, &what, domain)
}

pub(super) async fn alter(
    ddl: &DdlContext,
    old: &UserType,
    change: DomainChange,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (name, before) = (&old.name, old.as_domain());
    let before = before.ok_or_else(|| super::wrong_kind(name, "a domain"))?;
    let (mut domain, mut comments) = (before.clone(), old.comments.clone());
    let position = |constraint: &str| {
        before
            .checks
            .iter()
            .position(|check| check.name == constraint)
    };
    let absent = |constraint: &str, if_exists| {
        let what = format!("constraint \"{constraint}\" of domain");
        missing(SqlState::UndefinedObject, &what, name, if_exists)
    };
    match change {
        DomainChange::Set(clause) => apply(&mut domain, name, &clause, &ddl.catalog())?,
        DomainChange::AddNotValid(check) => {
            apply(&mut domain, name, &check, &ddl.catalog())?;
            for check in &mut domain.checks {
                check.is_valid &= position(&check.name).is_some();
            }
        }
        DomainChange::DropDefault => domain.default = None,
        DomainChange::DropConstraint { name, if_exists } => match position(&fold(&name)?) {
            Some(at) => {
                drop(comments.remove(&Described::Constraint(domain.checks.remove(at).name)))
            }
            None => return absent(&fold(&name)?, if_exists),
        },
        DomainChange::RenameConstraint(from, to) => match (position(&fold(&from)?), fold(&to)?) {
            (None, _) => return absent(&fold(&from)?, false),
            (_, to) if position(&to).is_some() => return Err(taken(&to, name)),
            (Some(at), to) => {
                let from = std::mem::replace(&mut domain.checks[at].name, to.clone());
                let text = comments.remove(&Described::Constraint(from));
                crate::comment::set(&mut comments, Described::Constraint(to), text);
                domain.checks.sort_by(|a, b| a.name.cmp(&b.name));
            }
        },
        DomainChange::ValidateConstraint(constraint) => match position(&fold(&constraint)?) {
            Some(at) => domain.checks[at].is_valid = true,
            None => return absent(&fold(&constraint)?, false),
        },
    }
    crate::literals::fix_domain(ddl, &mut domain)?;
    ddl.bind(|context| nodedb_query::check_domain(name, &domain, context))?;
    // Stored values may violate the constraints that are not valid, so they are tested without them.
    let (tested, known) = (without_invalid(&domain), without_invalid(before));
    let with = |domain| UserType {
        body: Body::Domain(domain),
        comments: comments.clone(),
        ..old.clone()
    };
    if tested.not_null && !known.not_null || tested.checks.len() > known.checks.len() {
        let catalog =
            Snapshot::clone(&ddl.catalog()).with_object(Object::Type(Arc::new(with(known))));
        super::replace(ddl, with(tested)).await?;
        lock_family(ddl, old, stop).await?;
        Box::pin(revalidate::after_domain_change(
            ddl,
            &Arc::new(catalog),
            stop,
        ))
        .await?;
    }
    super::replace(ddl, with(domain)).await?;
    Ok(Outcome::Done)
}

/// Returns a domain without its constraints that are `NOT VALID`.
fn without_invalid(domain: &Domain) -> Domain {
    let mut valid = domain.clone();
    valid.checks.retain(|check| check.is_valid);
    valid
}

/// Whether the stored values of a column may violate its domain, because that has a constraint that is `NOT VALID`.
pub fn may_violate(catalog: &Snapshot, column: &Column) -> bool {
    let domain = |id: Option<CollectionId>| catalog.type_by_id(id?)?.as_domain();
    let mut chain = std::iter::successors(domain(column.domain), |own| domain(own.base.domain));
    chain.any(|own| own.checks.iter().any(|check| !check.is_valid))
}

/// Locks all domains and composite types that are based on `domain`, directly or indirectly. The caller has locked `domain` itself.
pub(crate) async fn lock_family(
    ddl: &DdlContext,
    domain: &UserType,
    stop: &mut Stop,
) -> Result<()> {
    let mut family = BTreeSet::from([domain.id]);
    loop {
        let catalog = ddl.catalog();
        let is_next = |own: &&Arc<UserType>| {
            let parts = own.declared_parts();
            let mut ids = parts.iter().filter_map(|part| part.object());
            !family.contains(&own.id) && ids.any(|id| family.contains(&id))
        };
        let Some(next) = catalog.all_types().find(is_next).cloned() else {
            break;
        };
        // With the lock, no other transaction gives it a column or a type of its own.
        super::lock(ddl, &next.name, stop).await?;
        family.insert(next.id);
    }
    Ok(())
}
