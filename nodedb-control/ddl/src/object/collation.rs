//! `CREATE COLLATION` and `ALTER COLLATION`. See [`nodedb_expr::collation`].

use std::sync::Arc;

use nodedb_expr::collation::{
    UserCollation, is_alias_of_itself, is_by_code_point, locale, options,
};
use nodedb_expr::name::{name_parts, qualified};
use nodedb_expr::routine::{Form, Routine};
use nodedb_expr::user_type::Domain;
use nodedb_query::Place;
use nodedb_sql::name::{fold, ident, lowered};
use nodedb_sql::print::Edits;
use nodedb_sql::statement::collation::{Action, CollationStatement, Source};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::mentions::Mentions;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_types::schema::View;
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId, SqlState};
use sqlparser::ast::{Expr, ObjectName};

use super::user_type::definitions::{Edit, edit_all, edit_body, edited};
use super::{named, owned};
use crate::attempt::Definition;
use crate::change::{DdlContext, Outcome, duplicate, exists};
use crate::stop::Stop;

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
    let name = match statement.action {
        Action::Create { .. } => catalog.new_relation(&statement.name)?,
        _ => catalog.object_name(KIND, &statement.name)?,
    };
    match statement.action {
        Action::Create {
            source,
            if_not_exists,
        } => {
            if catalog.object(KIND, &name).is_some() {
                return exists(
                    duplicate(SqlState::DuplicateObject, "collation", &name),
                    if_not_exists,
                );
            }
            let order = order(&catalog, &source)?;
            check_not_captured(ddl, &name, &order)?;
            let (id, access) = named::reserve(ddl, KIND, &name, stop).await?;
            let new = UserCollation {
                id,
                name,
                order,
                access,
                comment: None,
            };
            super::insert(ddl, Object::Collation(Arc::new(new))).await?;
        }
        Action::Rename(to) => {
            named::rename(ddl, KIND, &name, name.beside(fold(&to)?), stop).await?
        }
        Action::SetSchema(to) => {
            named::rename(ddl, KIND, &name, named::moved(ddl, &name, to)?, stop).await?
        }
        Action::Owner(to) => owned::change_owner(ddl, KIND, &name, &to, stop).await?,
        Action::RefreshVersion => {
            let is_built_in =
                catalog.object(KIND, &name).is_none() && nodedb_expr::collation::is_built_in(&name);
            if !(is_built_in && ddl.who().is_superuser) {
                owned::require_own(ddl, KIND, &name, stop).await?;
            }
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
            let other = catalog.collation_name(other)?;
            return Ok(catalog.order_of(&other).unwrap_or(other));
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

/// Fails with 42501 if a role that is no superuser gives the name of a built-in collation another order. The name would
/// have that order for all roles that search its schema (S3).
fn check_not_captured(ddl: &DdlContext, name: &str, order: &str) -> Result<()> {
    if locale(name).is_none() || is_alias_of_itself(name, order) || ddl.who().is_superuser {
        return Ok(());
    }
    let message = format!("must be superuser to redefine the built-in collation \"{name}\"");
    Err(Failure::new(SqlState::InsufficientPrivilege, message).with_hint("Choose another name."))
}

/// Gives the columns and the definitions that use a locked collation the name that it is about to get.
pub(super) async fn rename_in_definitions(
    ddl: &DdlContext,
    old: &UserCollation,
    to: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    check_not_captured(ddl, to, &old.order)?;
    edit_all(ddl, &Renamed { old, to }, stop).await
}

struct Renamed<'a> {
    old: &'a UserCollation,
    to: &'a RelationName,
}

impl Renamed<'_> {
    fn is_in(&self, text: &str) -> bool {
        Mentions::of(text)
            .collations
            .contains(&qualified(&self.old.name))
    }

    fn edit(&self, part: &Expr, edits: &mut Edits) {
        if let Expr::Collate { collation, .. } = part
            && let [.., schema, name] = name_parts(collation).unwrap_or_default()[..]
            && RelationName::new(&lowered(schema), lowered(name)) == self.old.name
        {
            edits
                .names
                .insert(schema.span.start, vec![ident(self.to.schema())]);
            edits.names.insert(name.span.start, vec![ident(self.to)]);
        }
    }

    fn declare(&self, stored: &mut Option<String>) {
        if stored
            .as_ref()
            .is_some_and(|own| self.old.is_stored_as(own))
        {
            *stored = Some(qualified(self.to));
        }
    }
}

impl Edit for Renamed<'_> {
    fn text(&self, _: RoleId, place: Place<'_>, text: &str) -> Result<String> {
        if self.is_in(text) {
            edited(place, text, &|part, edits| self.edit(part, edits))
        } else {
            Ok(text.to_owned())
        }
    }

    fn table(&self, table: &mut Collection) {
        for column in &mut table.columns {
            self.declare(&mut column.collation);
        }
    }

    fn view(&self, view: &mut View) {
        for stored in view
            .collations
            .values_mut()
            .filter(|own| self.old.is_stored_as(own))
        {
            *stored = qualified(self.to);
        }
    }

    fn domain(&self, domain: &mut Domain) {
        self.declare(&mut domain.collation);
    }

    fn routine(&self, routine: &mut Routine) -> Result<()> {
        if routine.form != Form::Quoted && self.is_in(&routine.source) {
            edit_body(routine, &|part, edits| self.edit(part, edits))
        } else {
            Ok(())
        }
    }
}

/// `COMMENT ON COLLATION`.
pub(crate) async fn describe(
    ddl: &DdlContext,
    written: &ObjectName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let name = ddl.catalog().object_name(KIND, written)?;
    named::describe(ddl, KIND, &name, text, stop).await
}

/// Locks a collation that a new definition uses. The statement starts over if it was dropped or renamed meanwhile.
pub(super) async fn hold(ddl: &DdlContext, own: &UserCollation, stop: &mut Stop) -> Result<()> {
    ddl.rely_on(Definition::Object(KIND, own.name.clone()), stop)
        .await?;
    let catalog = ddl.catalog();
    let is_kept = catalog
        .collations()
        .any(|other| other.id == own.id && other.name == own.name);
    if is_kept { Ok(()) } else { Err(ddl.outdated()) }
}
