//! Tests stored rows again when a change of a type or a function changes a rule that they have passed (C1).

use std::sync::Arc;

use nodedb_expr::user_type::UserType;
use nodedb_query::{RowRule, RowRules};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::execute::nested::RunAs;
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState};

use crate::change::DdlContext;
use crate::stop::Stop;

fn has_rules(table: &&Arc<Collection>) -> bool {
    let mut columns = table.columns.iter();
    !table.checks.is_empty()
        || columns.any(|own| {
            own.is_generated || own.domain.is_some() || own.data_type.has_domain_attribute()
        })
}

/// Locks and revalidates the tables that use a changed domain. A domain counts as changed if its constraints mean something
/// else than in the catalog `before`. Fails if a row violates them. The caller must have locked the domains.
pub(crate) async fn after_domain_change(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    stop: &mut Stop,
) -> Result<()> {
    changed_domains(ddl, before, &[], stop).await
}

/// Works like [`after_domain_change`]. A domain also counts as changed if it calls one of `routines`.
pub(crate) async fn changed_domains(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    routines: &[CollectionId],
    stop: &mut Stop,
) -> Result<()> {
    for table in ddl.catalog().all_collections().filter(has_rules) {
        let old = ddl.bind_in(before, |context| RowRules::of(table, context));
        let rules = match ddl.bind(|context| RowRules::of(table, context)) {
            // This change has not broken it.
            Err(_) if old.is_err() => continue,
            new => new?.with_other_domains(&old.unwrap_or_default().without_calls_of(routines)),
        };
        test_as_author(ddl, table, rules, stop).await?;
    }
    Ok(())
}

/// Revalidates the check constraints among `callers` after a locked function was redefined, and fails if a row violates
/// one. `before` is the catalog with the function's old definition. `routines` are those whose results may have changed.
pub(crate) async fn after_function_change(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    callers: &[Address],
    routines: &[CollectionId],
    stop: &mut Stop,
) -> Result<()> {
    for caller in callers {
        let Address::Part(table, Part::Constraint, name) = caller else {
            continue;
        };
        let table = ddl.catalog().collection(table).cloned();
        let table = table.ok_or_else(|| ddl.outdated())?;
        let old = ddl.bind_in(before, |context| RowRules::of(&table, context));
        let new = ddl.bind(|context| RowRules::of(&table, context))?;
        let mut rules =
            new.with_other_conditions(&old.unwrap_or_default().without_calls_of(routines));
        rules.retain(|rule| matches!(rule, RowRule::Check(at) if table.checks[*at].name == *name));
        test_as_author(ddl, &table, rules, stop).await?;
    }
    Ok(())
}

/// Locks a table and tests its rows against rules that the role has changed. The role must own the table, so that its
/// expressions see no rows that it could not read. The statement has not named the table, so each rule runs as the owner of
/// its table or domain (S3).
pub(crate) async fn test_as_author(
    ddl: &DdlContext,
    table: &Collection,
    rules: Vec<RowRule>,
    stop: &mut Stop,
) -> Result<()> {
    for rule in rules {
        let owns = |table: &Collection| ddl.owns(&table.access, "table", &table.name);
        let table = ddl.table(&table.name, owns, stop).await?;
        let catalog = ddl.catalog();
        let domain = match rule {
            RowRule::Domain(at) => table.columns[at]
                .domain
                .and_then(|id| catalog.type_by_id(id)),
            _ => None,
        };
        let owner = catalog.role_of_rules(ddl.context.info.role, &table);
        let author = domain.map_or(owner, |domain| domain.access.owner);
        test(ddl, &table, rule, RunAs::role_with(author, &table.name)).await?;
    }
    Ok(())
}

/// Revalidates table constraints after the enum labels or attributes of a locked type have changed. It covers the
/// constraints that can depend on them. The role need not own the tables, so an error shows no row values.
pub(crate) async fn after_type_change(
    ddl: &DdlContext,
    changed: &UserType,
    stop: &mut Stop,
) -> Result<()> {
    for table in ddl.catalog().all_collections().filter(has_rules) {
        let rules = ddl.bind(|context| RowRules::of(table, context));
        for rule in rules.unwrap_or_default().depending_on(changed.oid()) {
            let table = ddl.table(&table.name, |_| Ok(()), stop).await?;
            let owner = ddl.catalog().role_of_rules(ddl.context.info.role, &table);
            let tested = test(ddl, &table, rule, RunAs::role_with(owner, &table.name)).await;
            tested.map_err(|failure| {
                if failure.is_data_exception() {
                    violated(&table, rule, SqlState::CheckViolation)
                } else {
                    failure
                }
            })?;
        }
    }
    Ok(())
}

/// Builds a query that fails with 23502 or 23514 if a value in the column at `at` violates the column's domain.
pub fn domain_query(catalog: &Snapshot, table: &Collection, at: usize) -> Result<Sql> {
    let column = &table.columns[at];
    let domain = column.domain.and_then(|id| catalog.type_by_id(id));
    let of = match domain {
        Some(own) if column.is_domain_array => sql!("{}[]", Sql::relation(&own.name)),
        Some(own) => Sql::relation(&own.name),
        None if column.data_type.has_domain_attribute() => Sql::data_type(&column.data_type),
        None => return Err(Failure::internal("a domain that is not in the catalog")),
    };
    Ok(sql!(
        "SELECT count(CAST({} AS {})) FROM {}",
        Sql::name(&column.name),
        of,
        Sql::relation(&table.name)
    ))
}

/// Whether a failure has the SQLSTATE of a domain violation: 23502 (not null) or 23514 (check).
pub fn is_violation(failure: &Failure) -> bool {
    matches!(
        failure.code(),
        SqlState::NotNullViolation | SqlState::CheckViolation
    )
}

/// Fails unless all rows of a locked table pass a rule.
async fn test(ddl: &DdlContext, table: &Collection, rule: RowRule, run: RunAs) -> Result<()> {
    // Constraints hold only for current rows, but a load computes the generated values of old versions again.
    let source = match rule {
        RowRule::Generated(_) => super::history::all_versions(table),
        _ => Sql::relation(&table.name),
    };
    // Without the join, the planner would read the stored values of an index in place of its expression.
    let rows = sql!(
        "{}, (SELECT FROM generate_series(1, 1)) AS {}",
        source,
        Sql::name(if &*table.name == "one" {
            "other"
        } else {
            "one"
        })
    );
    let query = match rule {
        RowRule::Check(at) => {
            let condition = Sql::stored(&table.checks[at].condition)?;
            sql!("SELECT 1 FROM {} HAVING NOT bool_and({})", rows, condition)
        }
        RowRule::Domain(at) => domain_query(&ddl.catalog(), table, at)?,
        RowRule::Generated(at) => {
            let value = Sql::stored(table.columns[at].default.as_deref().unwrap_or_default())?;
            sql!("SELECT count({}) FROM {}", value, rows)
        }
    };
    // While a dump is loaded, a superuser owns the domains of other roles. Their routines run as the table's owner (S3).
    let reader = if ddl.catalog().authority(run.role()).is_superuser {
        ddl.reader().testing(table)
    } else {
        ddl.reader()
    };
    match run.first_row(&reader, &query).await {
        Ok(Some(_)) if matches!(rule, RowRule::Check(_)) => {
            Err(violated(table, rule, SqlState::CheckViolation))
        }
        Err(failure) if is_violation(&failure) => Err(violated(table, rule, failure.code())),
        other => other.map(drop),
    }
}

fn violated(of: &Collection, rule: RowRule, code: SqlState) -> Failure {
    let table = &of.name;
    let what = match code {
        SqlState::NotNullViolation => "null values",
        _ => "values that violate the new constraint",
    };
    let message = match rule {
        RowRule::Check(at) => {
            let name = &of.checks[at].name;
            format!("check constraint \"{name}\" of relation \"{table}\" is violated by some row")
        }
        RowRule::Generated(at) if of.columns[at].is_hidden => {
            let text = of.columns[at].default.as_deref().unwrap_or_default();
            format!("expression {text} of table \"{table}\" has {what}")
        }
        RowRule::Domain(at) | RowRule::Generated(at) => {
            let column = &of.columns[at].name;
            format!("column \"{column}\" of table \"{table}\" contains {what}")
        }
    };
    Failure::new(code, message)
}
