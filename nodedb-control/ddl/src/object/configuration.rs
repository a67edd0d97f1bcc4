//! `CREATE` and `ALTER TEXT SEARCH CONFIGURATION`. See [`nodedb_expr::text_search::configuration`].

use std::sync::Arc;

use nodedb_expr::name::PG_CATALOG;
use nodedb_expr::text_search::configuration::{
    Mapping, UserConfiguration, built_in_mapping, token_kinds,
};
use nodedb_sql::name::{fold, qualified};
use nodedb_sql::statement::text_search::{Action, ConfigurationStatement, MappingChange};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_types::datatype::Registry;
use nodedb_types::datatype::table::regconfig::Dictionary;
use nodedb_types::limits::TOKEN_DICTIONARIES_MAX;
use nodedb_types::quote::quoted;
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName};

use super::{named, owned};
use crate::change::{DdlContext, Outcome, missing};
use crate::stop::Stop;
use crate::table::derived;

const KIND: Kind = Kind::Configuration;

pub(super) async fn run(
    ddl: &DdlContext,
    statement: ConfigurationStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (catalog, written) = (ddl.catalog(), &statement.name);
    let name = || created_name(&catalog, written);
    match statement.action {
        Action::CreateFor(parser) => {
            let (schema, parser) = qualified(&parser)?;
            if parser != "default" || schema.is_some_and(|own| own != PG_CATALOG) {
                return missing(
                    SqlState::UndefinedObject,
                    "text search parser",
                    &parser,
                    false,
                );
            }
            create(
                ddl,
                written,
                token_kinds().map(|_| Vec::new()).collect(),
                stop,
            )
            .await?;
        }
        Action::Copy(other) => {
            let mapping = match built_in(&other)? {
                Some(main) => built_in_mapping(main),
                None => {
                    let other = catalog.object_name(KIND, &other)?;
                    let found = catalog.configurations().find(|own| own.name == other);
                    found
                        .ok_or_else(|| super::undefined(ddl, KIND, &other))?
                        .mapping
                        .clone()
                }
            };
            create(ddl, written, mapping, stop).await?;
        }
        Action::Map(kinds, change) => return remap(ddl, &name()?, &kinds, &change, stop).await,
        Action::Rename(to) => {
            named::rename(ddl, KIND, &name()?, name()?.beside(fold(&to)?), stop).await?
        }
        Action::SetSchema(to) => {
            named::rename(ddl, KIND, &name()?, named::moved(ddl, &name()?, to)?, stop).await?
        }
        Action::Owner(to) => owned::change_owner(ddl, KIND, &name()?, &to, stop).await?,
    }
    Ok(Outcome::Done)
}

pub(crate) fn address(of: &UserConfiguration) -> Address {
    Address::Object(KIND, of.name.clone())
}

/// A name as the text of a `regconfig` or a `regdictionary`.
fn as_text(written: &ObjectName) -> Result<String> {
    let (schema, name) = qualified(written)?;
    let parts = schema.iter().chain([&name]).map(|part| quoted(part));
    Ok(Vec::from_iter(parts).join("."))
}

/// The main dictionary of the built-in configuration with this name, if there is one.
fn built_in(written: &ObjectName) -> Result<Option<Dictionary>> {
    let oid = Registry::Configuration.built_in_oid(&as_text(written)?);
    oid.map(|oid| Dictionary::of(&Registry::Configuration.value(oid)))
        .transpose()
}

/// Resolves the name of a configuration that is to be changed. Fails with 0A000 for a built-in one.
fn created_name(catalog: &Snapshot, written: &ObjectName) -> Result<RelationName> {
    match built_in(written)? {
        None => catalog.object_name(KIND, written),
        Some(_) => Err(
            Failure::unsupported("changing a built-in text search configuration")
                .with_hint("Create a copy of it, and change that."),
        ),
    }
}

async fn create(
    ddl: &DdlContext,
    written: &ObjectName,
    mapping: Mapping,
    stop: &mut Stop,
) -> Result<()> {
    let name = ddl.catalog().new_relation(written)?;
    let (id, access) = named::reserve(ddl, KIND, &name, stop).await?;
    let new = UserConfiguration {
        id,
        name,
        mapping,
        access,
        comment: None,
    };
    super::insert(ddl, Object::Configuration(Arc::new(new))).await
}

fn dictionary(written: &ObjectName) -> Result<Dictionary> {
    Dictionary::named(&as_text(written)?)
}

fn dictionaries(written: &[ObjectName]) -> Result<Vec<Dictionary>> {
    if written.len() > TOKEN_DICTIONARIES_MAX {
        let message =
            format!("a token type can have at most {TOKEN_DICTIONARIES_MAX} dictionaries");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    written.iter().map(dictionary).collect()
}

/// Changes the dictionaries of some kinds of token, and computes the stored values again that depend on them.
async fn remap(
    ddl: &DdlContext,
    name: &RelationName,
    kinds: &[Ident],
    change: &MappingChange,
    stop: &mut Stop,
) -> Result<Outcome> {
    let Object::Configuration(old) = owned::require_own(ddl, KIND, name, stop).await? else {
        return Err(super::undefined(ddl, KIND, name));
    };
    let kinds = kinds.iter().map(fold).collect::<Result<Vec<_>>>()?;
    if let Some(other) = kinds
        .iter()
        .find(|kind| token_kinds().all(|own| own != *kind))
    {
        return missing(SqlState::InvalidParameterValue, "token type", other, false);
    }
    let (mut new, mut notices) = (UserConfiguration::clone(&old), Vec::new());
    for (kind, own) in token_kinds().zip(&mut new.mapping) {
        if !kinds.is_empty() && kinds.iter().all(|named| named != kind) {
            continue;
        }
        match change {
            MappingChange::Add(_) if !own.is_empty() => {
                let message = format!("mapping for token type \"{kind}\" already exists");
                return Err(Failure::new(SqlState::UniqueViolation, message));
            }
            MappingChange::Add(all) | MappingChange::Set(all) => *own = dictionaries(all)?,
            MappingChange::Replace(from, to) => {
                let (from, to) = (dictionary(from)?, dictionary(to)?);
                own.iter_mut()
                    .filter(|one| **one == from)
                    .for_each(|one| *one = to);
            }
            MappingChange::Drop { if_exists } if own.is_empty() => {
                let skipped = missing(
                    SqlState::UndefinedObject,
                    "mapping for token type",
                    kind,
                    *if_exists,
                )?;
                notices.extend(skipped.into_notices());
            }
            MappingChange::Drop { .. } => own.clear(),
        }
    }
    if new != *old {
        let before = ddl.catalog();
        super::replace(ddl, Object::Configuration(Arc::new(new))).await?;
        Box::pin(derived::after_configuration_change(
            ddl, &before, &old, stop,
        ))
        .await?;
    }
    Ok(Outcome::noted(notices))
}

/// `COMMENT ON TEXT SEARCH CONFIGURATION`.
pub(crate) async fn describe(
    ddl: &DdlContext,
    written: &ObjectName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let name = created_name(&ddl.catalog(), written)?;
    named::describe(ddl, KIND, &name, text, stop).await
}
