//! Installs and updates extensions that consist of SQL scripts.
//!
//! The session runs these steps in one transaction:
//!
//! 1. [`plan`] finds the scripts, also those of required extensions, and checks the role's rights.
//! 2. [`begin`] stores the extension with the version of a script, and notes which objects exist.
//! 3. The session runs the script, as the current role. So a script gives nobody further privileges (S2).
//! 4. [`end`] makes the new objects members of the extension.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::extension::{Extension, Package, Scripted};
use nodedb_sql::name::{fold, ident};
use nodedb_sql::statement::create_extension::{Action, AlterExtension, CreateExtension};
use nodedb_sql::statement::object::ObjectStatement;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_transaction::catalog::object::{Kind, Object, membership};
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::extension_folder::{Control, Folder, check_name};
use nodedb_types::access::{Access, Authority};
use nodedb_types::quote::quoted;
use nodedb_types::{Failure, RelationName, Result, SqlState};

use super::{PG_CATALOG, lock_own, member, redefine};
use crate::change::{DdlContext, Outcome, duplicate, exists};
use crate::stop::Stop;
use crate::{namespace, object};

/// One script to run.
#[derive(Clone)]
pub struct Script {
    /// The name of the extension, with its schema.
    name: RelationName,
    /// The version that it updates, unless it installs the extension.
    from: Option<String>,
    version: String,
    control: Control,
    /// The SQL, with the names of the schema and the owner filled in.
    pub text: Arc<str>,
    /// The value of `search_path` while it runs.
    pub search_path: String,
}

pub enum Step {
    BuiltIn(CreateExtension),
    Script(Script),
    Notice(Failure),
}

/// Whether a statement installs or updates an extension that is not built in.
pub fn is_needed(statement: &SchemaStatement, catalog: &Snapshot) -> Result<bool> {
    Ok(match statement {
        SchemaStatement::CreateExtension(new) => Package::named(&fold(&new.name)?).is_none(),
        SchemaStatement::Object(ObjectStatement::AlterExtension(own)) => {
            let installed = catalog.extension(&fold(&own.name)?);
            matches!(own.action, Action::Update(_))
                && installed.is_some_and(|own| own.scripted.is_some())
        }
        _ => false,
    })
}

/// Returns the steps of a statement for which [`is_needed`] holds. `role` is the current role's name.
pub fn plan(
    statement: &SchemaStatement,
    (node, catalog): (&Node, &Snapshot),
    (role, who): (&str, &Authority),
) -> Result<Vec<Step>> {
    if membership::running(catalog).is_some() {
        return Err(Failure::unsupported(
            "a nested CREATE EXTENSION or ALTER EXTENSION … UPDATE",
        ));
    }
    let mut planner = Planner {
        folder: &Folder::of(node)?,
        catalog,
        role,
        who,
        planned: Vec::new(),
        open: Vec::new(),
        steps: Vec::new(),
    };
    match statement {
        SchemaStatement::CreateExtension(new) => {
            let name = fold(&new.name)?;
            if catalog.extension(&name).is_some() {
                let taken = duplicate(SqlState::DuplicateObject, "extension", &name);
                let notices = exists(taken, new.if_not_exists)?.into_notices();
                return Ok(notices.into_iter().map(Step::Notice).collect());
            }
            planner
                .install(&name, new.version.as_deref(), new)
                .map(drop)?
        }
        SchemaStatement::Object(ObjectStatement::AlterExtension(AlterExtension {
            name,
            action: Action::Update(version),
        })) => planner.update(&fold(name)?, version.as_deref())?,
        _ => return Err(Failure::internal("a statement without scripts")),
    }
    Ok(planner.steps)
}

struct Planner<'a> {
    folder: &'a Folder,
    catalog: &'a Snapshot,
    role: &'a str,
    who: &'a Authority,
    /// The extensions that the steps install, with their schemas.
    planned: Vec<RelationName>,
    /// The extensions whose requirements are being planned.
    open: Vec<String>,
    steps: Vec<Step>,
}

/// The greatest depth of extensions that require each other.
const REQUIREMENT_DEPTH_MAX: usize = 32;

impl Planner<'_> {
    /// Returns the main control file, and the version that is `wanted` or else the default.
    fn read(&self, name: &str, wanted: Option<&str>) -> Result<(Control, String)> {
        check_name("extension", name)?;
        let control = self.folder.control(name)?;
        let control = control.ok_or_else(|| super::unavailable(name))?;
        let version = wanted.or(control.default_version.as_deref());
        let version = version.map(str::to_owned).ok_or_else(|| {
            Failure::new(
                SqlState::InvalidParameterValue,
                "version to install must be specified",
            )
        })?;
        check_name("extension version", &version)?;
        Ok((control, version))
    }

    /// Plans an installation, and returns its schema. `statement` has the options, also for required extensions.
    fn install(
        &mut self,
        name: &str,
        version: Option<&str>,
        statement: &CreateExtension,
    ) -> Result<String> {
        let written = statement.schema.as_ref().map(fold).transpose()?;
        let chosen = |catalog: &Snapshot| match &written {
            Some(schema) => Ok(schema.clone()),
            None => catalog.creation_schema(&ident(name).into()),
        };
        if Package::named(name).is_some() {
            let schema = if name == "plpgsql" {
                PG_CATALOG.to_owned()
            } else {
                chosen(self.catalog)?
            };
            self.planned.push(RelationName::new(&schema, name));
            self.steps.push(Step::BuiltIn(CreateExtension {
                name: ident(name),
                if_not_exists: false,
                schema: Some(ident(&schema)),
                version: None,
                cascades: false,
            }));
            return Ok(schema);
        }
        let (main, version) = self.read(name, version)?;
        let folder = self.folder;
        let path = folder.reachable(name, None).to(&version);
        let Some((_, first)) = path.first() else {
            return Err(super::no_script(name, &version));
        };
        let schema = match folder.control_of_version(name, first, &main)?.schema {
            Some(own)
                if written.as_ref().is_some_and(|other| *other != own) && !statement.cascades =>
            {
                let message = format!("extension \"{name}\" must be installed in schema \"{own}\"");
                return Err(Failure::new(SqlState::FeatureNotSupported, message));
            }
            Some(own) => own,
            None => chosen(self.catalog)?,
        };
        let name = RelationName::new(&schema, name);
        self.add_scripts(&name, &main, &path, Some(statement))?;
        self.planned.push(name);
        Ok(schema)
    }

    fn update(&mut self, name: &str, wanted: Option<&str>) -> Result<()> {
        let own = self
            .catalog
            .extension(name)
            .ok_or_else(|| super::unavailable(name))?;
        if !own.access.is_owned_by(self.who) {
            let message = format!("must be owner of extension {name}");
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        let (main, version) = self.read(name, wanted)?;
        let folder = self.folder;
        let path = folder.reachable(name, Some(own.version())).to(&version);
        if path.is_empty() {
            self.steps
                .push(Step::Notice(super::stays(name, own.version(), &version)?));
        }
        self.add_scripts(&own.name, &main, &path, None)
    }

    fn add_scripts(
        &mut self,
        name: &RelationName,
        main: &Control,
        path: &[(Option<&str>, &str)],
        statement: Option<&CreateExtension>,
    ) -> Result<()> {
        self.open.push(name.to_string());
        for (from, version) in path {
            let control = self.folder.control_of_version(name, version, main)?;
            if !control.is_for_all_roles && !self.who.is_superuser {
                let verb = if statement.is_some() {
                    "create"
                } else {
                    "update"
                };
                let message = format!("permission denied to {verb} extension \"{name}\"");
                let hint = format!("Must be superuser to {verb} this extension.");
                return Err(Failure::new(SqlState::InsufficientPrivilege, message).with_hint(hint));
            }
            let mut schemas = vec![name.schema().to_owned()];
            for required in &control.requires {
                schemas.push(self.require(required, statement)?);
            }
            // `pg_catalog` must stay first, and temporary objects must come last (S3).
            let schemas = schemas.iter().filter(|own| *own != PG_CATALOG);
            let schemas = schemas.map(|own| quoted(own)).chain(["pg_temp".to_owned()]);
            let text = self.folder.script(name, *from, version)?;
            self.steps.push(Step::Script(Script {
                name: name.clone(),
                from: from.map(str::to_owned),
                version: (*version).to_owned(),
                text: self.filled(&text, name, &control)?.into(),
                search_path: Vec::from_iter(schemas).join(", "),
                control,
            }));
        }
        self.open.pop();
        Ok(())
    }

    /// Returns the schema of a required extension. With `CASCADE`, it plans its installation if it is missing.
    fn require(&mut self, name: &str, statement: Option<&CreateExtension>) -> Result<String> {
        let installed = self.catalog.extension(name).map(|own| own.name.clone());
        if let Some(known) = installed
            .iter()
            .chain(&self.planned)
            .find(|own| ***own == *name)
        {
            return Ok(known.schema().to_owned());
        }
        let Some(statement) = statement.filter(|own| own.cascades) else {
            let message = format!("required extension \"{name}\" is not installed");
            return Err(Failure::new(SqlState::UndefinedObject, message).with_hint(
                "Use CREATE EXTENSION ... CASCADE to install required extensions too.",
            ));
        };
        if self.open.iter().any(|own| own == name) || self.open.len() >= REQUIREMENT_DEPTH_MAX {
            let message = format!("cyclic dependency detected at extension \"{name}\"");
            return Err(Failure::new(SqlState::InvalidRecursion, message));
        }
        let message = format!("installing required extension \"{name}\"");
        self.steps.push(Step::Notice(Failure::new(
            SqlState::SuccessfulCompletion,
            message,
        )));
        self.install(name, None, statement)
    }

    /// Removes the lines that begin with `\echo`, and fills in the placeholders.
    fn filled(&self, text: &str, name: &RelationName, control: &Control) -> Result<String> {
        let lines = text.split('\n');
        let lines = lines.map(|line| if line.starts_with("\\echo") { "" } else { line });
        let text = Vec::from_iter(lines).join("\n");
        // A placeholder may be in a string or in a quoted body, which such a name could end.
        let safe = |what: &str, value: &str| {
            if value.contains(['"', '$', '\'', '\\', '\n', '\r']) {
                let message = format!(
                    "invalid character in extension \"{name}\" {what}: must not contain any of \"\"$'\\\""
                );
                return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
            }
            Ok(quoted(value))
        };
        // One pass, so that a placeholder within a name is not replaced in turn.
        let mut parts = Vec::new();
        for part in text.split("@extowner@") {
            parts.push(if control.is_relocatable || !part.contains("@extschema@") {
                part.to_owned()
            } else {
                part.replace("@extschema@", &safe("schema", name.schema())?)
            });
        }
        let owner = if parts.len() > 1 {
            safe("owner", self.role)?
        } else {
            String::new()
        };
        Ok(parts.join(&owner))
    }
}

/// Stores or changes the extension before a script runs.
pub async fn begin(ddl: &DdlContext, script: &Script, stop: &mut Stop) -> Result<Outcome> {
    let (name, control) = (&script.name, &script.control);
    for required in &control.requires {
        let own = ddl.catalog().extension(required).ok_or_else(changed)?;
        ddl.keep_extension(&own, stop).await?;
    }
    if script.from.is_none() {
        insert(ddl, script, stop).await?;
    }
    let old = lock_own(ddl, name, stop).await?;
    let is_expected = |own: &Arc<Extension>| {
        own.name == *name && own.version() == script.from.as_ref().unwrap_or(&script.version)
    };
    let old = old.filter(is_expected).ok_or_else(changed)?;
    let existing = BTreeSet::from_iter(membership::candidates(&ddl.catalog()).map(|own| own.0));
    let change = |new: &mut Extension| {
        if let Some(own) = &mut new.scripted {
            own.version.clone_from(&script.version);
            own.requires.clone_from(&control.requires);
            own.is_relocatable = control.is_relocatable;
            own.before_script = Some(Arc::new(existing));
        }
    };
    redefine(ddl, &old, change).await.map(|()| Outcome::Done)
}

fn changed() -> Failure {
    Failure::new(
        SqlState::ObjectInUse,
        "an extension was changed concurrently",
    )
}

async fn insert(ddl: &DdlContext, script: &Script, stop: &mut Stop) -> Result<()> {
    let (name, schema) = (&script.name, script.name.schema());
    super::check_may_create(ddl, name)?;
    if schema == PG_CATALOG || name.is_temporary() {
        return Err(Failure::unsupported(format!(
            "an extension with scripts in schema \"{schema}\""
        )));
    }
    // The row of the name is locked until the transaction ends, also after it is deleted.
    let key = RelationName::new("", &**name);
    object::owned::reserve_name(ddl, (Kind::Extension, &key), stop).await?;
    let row = object::owned::name_key(ddl, Kind::Extension, &key);
    ddl.delete(system::NAMES, row).await?;
    if ddl.catalog().extension(name).is_some() {
        return Err(duplicate(SqlState::DuplicateObject, "extension", name));
    }
    if script.control.schema.is_some() && ddl.catalog().schema(schema).is_none() {
        namespace::create(ddl, schema.to_owned(), false, stop).await?;
    }
    let owner = ddl.context.info.role;
    ddl.keep_role(owner, stop).await?;
    namespace::share(ddl, schema, stop).await?;
    let scripted = Scripted {
        id: object::new_id(ddl, stop).await?,
        version: script.version.clone(),
        is_relocatable: false,
        requires: Vec::new(),
        members: BTreeSet::new(),
        dumped: Vec::new(),
        before_script: None,
    };
    let mut new = Extension::of_scripts(name.clone(), Access::of(owner), scripted);
    new.comment.clone_from(&script.control.comment);
    object::insert(ddl, Object::Extension(Arc::new(new))).await
}

/// Records the members of the extension after its script. `dumped` has the OIDs and conditions that the script has passed to
/// `pg_extension_config_dump`.
pub async fn end(ddl: &DdlContext, dumped: &[(i64, String)]) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let (old, scripted) = membership::running(&catalog).ok_or_else(|| {
        Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            "the script has dropped its extension",
        )
    })?;
    let mut new = Scripted {
        members: member::after_script(ddl, scripted)?,
        before_script: None,
        ..scripted.clone()
    };
    for (oid, condition) in dumped {
        let table = member::dumped(&catalog, &new, *oid)?;
        match new.dumped.iter_mut().find(|(known, _)| *known == table) {
            Some(known) => known.1.clone_from(condition),
            None => new.dumped.push((table, condition.clone())),
        }
    }
    new.dumped.retain(|(table, _)| new.members.contains(table));
    redefine(ddl, old, |own| own.scripted = Some(new)).await?;
    Ok(Outcome::Done)
}
