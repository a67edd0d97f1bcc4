//! `CREATE COLLATION` and `ALTER COLLATION`. See [`nodedb_expr::collation`].

use std::sync::Arc;

use nodedb_expr::collation::{
    UserCollation, is_alias_of_itself, is_by_code_point, locale, options,
};
use nodedb_sql::name::{fold, qualified};
use nodedb_sql::statement::collation::{Action, CollationStatement, Source};
use nodedb_types::access::Access;
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::ObjectName;

use super::owned;
use crate::catalog::dependency::Address;
use crate::catalog::object::{Kind, Object};
use crate::catalog::pending::Change;
use crate::catalog::{Snapshot, system};
use crate::ddl::change::{DdlContext, Outcome, duplicate, exists};
use crate::ddl::stop::Stop;
use crate::ddl::{locks, namespace};

const KIND: Kind = Kind::Collation;

/// The keywords of ICU's older form of locales, such as `en@colNumeric=yes`, and those of BCP 47.
const KEYWORDS: [(&str, &str); 7] = [
    ("collation=phonebook", "co-phonebk"),
    ("colnumeric=yes", "kn"),
    ("colcasefirst=upper", "kf-upper"),
    ("colstrength=primary", "ks-level1"),
    ("colstrength=secondary", "ks-level2"),
    ("colcaselevel=yes", "kc"),
    ("colalternate=shifted", "ka-shifted"),
];

pub(super) async fn run(
    ddl: &DdlContext,
    statement: CollationStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let name = catalog.object_name(KIND, &statement.name)?;
    match statement.action {
        Action::Create {
            source,
            if_not_exists,
        } => {
            let name = catalog.new_relation(&statement.name)?;
            if catalog.object(KIND, &name).is_some() {
                return exists(
                    duplicate(SqlState::DuplicateObject, "collation", &name),
                    if_not_exists,
                );
            }
            let order = order(&catalog, &source)?;
            check_not_captured(ddl, &name, &order)?;
            reserve(ddl, &name, None, stop).await?;
            let role = ddl.context.info.role;
            ddl.keep_role(role, stop).await?;
            let id = super::new_id(ddl, stop).await?;
            let new = UserCollation {
                id,
                name,
                order,
                access: Access::of(role),
                comment: None,
            };
            super::insert(ddl, Object::Collation(Arc::new(new))).await?;
        }
        Action::Rename(to) => rename(ddl, &name, name.beside(fold(&to)?), stop).await?,
        Action::SetSchema(schema) => {
            let to = ObjectName::from(vec![schema, nodedb_sql::name::ident(&name)]);
            rename(ddl, &name, catalog.new_relation(&to)?, stop).await?;
        }
        Action::Owner(to) => owned::change_owner(ddl, KIND, &name, &to, stop).await?,
        Action::RefreshVersion => {
            held(ddl, &name, stop).await?;
            let notice = Failure::new(SqlState::SuccessfulCompletion, "version has not changed");
            return Ok(Outcome::Skipped(notice));
        }
    }
    Ok(Outcome::Done)
}

/// The name of the built-in collation that a definition asks for.
fn order(catalog: &Snapshot, source: &Source) -> Result<String> {
    let given = match source {
        Source::Options(given) => given,
        Source::Copy(other) => {
            catalog.check_collation(other)?;
            let (_, other) = qualified(other)?;
            let is_built_in = is_by_code_point(&other) || locale(&other).is_some();
            return catalog
                .order_of(&other)
                .or(is_built_in.then(|| other.clone()))
                .ok_or_else(|| {
                    let message =
                        format!("collation \"{other}\" for encoding \"UTF8\" does not exist");
                    Failure::new(SqlState::UndefinedObject, message)
                });
        }
    };
    let invalid = |message: String| Err(Failure::new(SqlState::InvalidObjectDefinition, message));
    let (mut wanted, mut is_icu, mut is_deterministic) = (None, false, true);
    for (name, value) in given {
        match (&**name, &*value.to_lowercase()) {
            ("locale" | "lc_collate", _) => wanted = Some(value),
            ("lc_ctype" | "version", _) | ("deterministic", "true" | "on" | "1") => {}
            ("provider", provider @ ("icu" | "libc")) => is_icu = provider == "icu",
            ("provider", _) => return invalid(format!("unrecognized collation provider: {value}")),
            ("deterministic", "false" | "off" | "0") => is_deterministic = false,
            ("deterministic", _) => {
                return Err(Failure::new(
                    SqlState::SyntaxError,
                    "deterministic requires a Boolean value",
                ));
            }
            _ => {
                let message = format!("collation attribute \"{name}\" not recognized");
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
        }
    }
    match wanted {
        Some(wanted) if is_deterministic => built_in_name(wanted),
        Some(wanted) => match built_in_name(wanted)? {
            name if is_icu && !is_by_code_point(&name) => {
                Ok(name + nodedb_expr::collation::NONDETERMINISTIC)
            }
            _ => Err(Failure::unsupported(
                "a nondeterministic collation without a locale of ICU",
            )),
        },
        None => invalid("parameter \"locale\" must be specified".to_owned()),
    }
}

/// The name of the built-in collation for a locale of ICU or of the C library.
fn built_in_name(written: &str) -> Result<String> {
    let lower = written.to_lowercase();
    let (base, keywords) = lower.split_once('@').unwrap_or((lower.as_str(), ""));
    let mut tag = match base.split_once('.').map_or(base, |(before, _)| before) {
        "c" | "posix" => return Ok("C".to_owned()),
        "" | "root" => "und".to_owned(),
        other => other.replace('_', "-"),
    };
    let refused = || Failure::unsupported(format!("the locale \"{written}\""));
    for (at, keyword) in keywords.split_terminator(';').enumerate() {
        let (_, modern) = KEYWORDS
            .iter()
            .find(|(old, _)| *old == keyword)
            .ok_or_else(refused)?;
        tag.extend([if at == 0 { "-u-" } else { "-" }, *modern]);
    }
    let found = locale(&format!("{tag}-x-icu")).filter(|own| options(own).is_some());
    found.map(|own| format!("{own}-x-icu")).ok_or_else(refused)
}

fn users(catalog: &Snapshot, name: &RelationName) -> Vec<Address> {
    (KIND.rules().dependents)(catalog, name)
}

/// Fails with 42501 if a role that is no superuser gives the name of a built-in collation another order. The name would
/// have that order for all roles (S3).
fn check_not_captured(ddl: &DdlContext, name: &str, order: &str) -> Result<()> {
    if locale(name).is_none() || is_alias_of_itself(name, order) || ddl.who().is_superuser {
        return Ok(());
    }
    let message = format!("must be superuser to redefine the built-in collation \"{name}\"");
    Err(Failure::new(SqlState::InsufficientPrivilege, message).with_hint("Choose another name."))
}

/// Reserves a name for a new collation, or for the one that is called `old` so far.
async fn reserve(
    ddl: &DdlContext,
    name: &RelationName,
    old: Option<&RelationName>,
    stop: &mut Stop,
) -> Result<()> {
    if name.is_temporary() {
        return Err(Failure::unsupported("a temporary collation"));
    }
    ddl.may_create_in(name.schema())?;
    namespace::share(ddl, name.schema(), stop).await?;
    owned::reserve_name(ddl, (KIND, name), stop).await?;
    let catalog = ddl.catalog();
    // Stored definitions have the name without a schema, and must keep their meaning.
    let is_taken = catalog.order_of(name).is_some()
        || is_by_code_point(name)
        || !users(&catalog, name).is_empty();
    match is_taken && old.is_none_or(|old| **old != **name) {
        true => Err(Failure::unsupported(format!(
            "a second collation with the name \"{name}\" in one database"
        ))),
        false => Ok(()),
    }
}

/// Locks a collation that the role owns.
async fn held(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Arc<UserCollation>> {
    match owned::require_own(ddl, KIND, name, stop).await? {
        Object::Collation(own) => Ok(own),
        _ => Err(super::undefined(ddl, KIND, name)),
    }
}

/// Gives a collation another name or another schema.
pub(in crate::ddl) async fn rename(
    ddl: &DdlContext,
    name: &RelationName,
    to: RelationName,
    stop: &mut Stop,
) -> Result<()> {
    let old = held(ddl, name, stop).await?;
    if to == *name {
        return Ok(());
    }
    if let Some(user) = users(&ddl.catalog(), name)
        .first()
        .filter(|_| *to != **name)
    {
        return Err(
            Failure::unsupported("renaming a collation that a definition uses")
                .with_detail(format!("It is used by {user}.")),
        );
    }
    check_not_captured(ddl, &to, &old.order)?;
    reserve(ddl, &to, Some(name), stop).await?;
    ddl.delete(system::NAMES, owned::name_key(ddl, KIND, name))
        .await?;
    let new = UserCollation {
        name: to,
        ..UserCollation::clone(&old)
    };
    ddl.note(Change::DropObject(Object::Collation(old)));
    super::replace(ddl, Object::Collation(Arc::new(new))).await
}

/// `COMMENT ON COLLATION`.
pub(in crate::ddl) async fn describe(
    ddl: &DdlContext,
    written: &ObjectName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let name = ddl.catalog().object_name(KIND, written)?;
    let mut changed = Arc::unwrap_or_clone(held(ddl, &name, stop).await?);
    changed.comment = text;
    super::replace(ddl, Object::Collation(Arc::new(changed))).await
}

/// Locks a collation that a new definition uses. The statement starts over if it was dropped or renamed meanwhile.
pub(super) async fn hold(ddl: &DdlContext, own: &UserCollation, stop: &mut Stop) -> Result<()> {
    ddl.share(locks::relation(own.id), stop).await?;
    let catalog = ddl.catalog();
    let is_kept = catalog
        .collations()
        .any(|other| other.id == own.id && *other.name == *own.name);
    match is_kept {
        true => Ok(()),
        false => Err(ddl.outdated()),
    }
}
