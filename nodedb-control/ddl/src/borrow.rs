//! Decides whether a schema change may hold a lock, or only borrows it (B2).
//!
//! A role holds locks on what it owns. If its definition merely refers to an object of another role, the lock is taken at
//! the commit (`transaction::locks::borrowed`). So an open transaction never keeps an owner from revoking a privilege, or
//! from changing or dropping the object. The same goes for a role's changes of itself, such as `ALTER ROLE … SET`.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_expr::extension::Extension;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::BorrowedLock;
use nodedb_transaction::transaction::locks::borrowed;
use nodedb_types::access::Access;
use nodedb_types::role::Right;
use nodedb_types::{Collection, CollectionId, RelationName, Result, RoleId};

use super::attempt::Definition;
use super::change::DdlContext;
use super::locks;
use super::stop::Stop;

/// Tells whether a published catalog still has what a transaction relies on.
type IsIntact = Rc<dyn Fn(&Snapshot) -> bool>;

/// Whether a definition that was bound to the table `old` is right for `new` too.
fn is_same_table(old: &Collection, new: &Collection) -> bool {
    (&old.name, &old.columns, &old.key) == (&new.name, &new.columns, &new.key)
        && (&old.references, &old.options) == (&new.references, &new.options)
        && old.properties == new.properties
}

/// Whether two versions of an object differ at most in their privileges.
fn is_same_object(old: &Object, new: &Object) -> bool {
    old == new || {
        let mut new = new.clone();
        new.access_mut().clone_from(old.header().access);
        *old == new
    }
}

/// Returns the owner and the grants of a definition, and the test for what a definition that refers to it needs.
fn reliance(definition: &Definition, catalog: &Snapshot) -> Option<(Access, IsIntact)> {
    match definition.clone() {
        Definition::Table(id) => {
            let old = catalog.collection_by_id(id)?.clone();
            let (access, indexes) = (
                old.access.clone(),
                Vec::from_iter(catalog.indexes_of(id).cloned()),
            );
            let is_intact = move |now: &Snapshot| {
                now.collection_by_id(id)
                    .is_some_and(|new| is_same_table(&old, new))
                    && (indexes.iter())
                        .all(|old| now.index(&old.name).is_some_and(|new| new.id == old.id))
            };
            Some((access, Rc::new(is_intact)))
        }
        Definition::Object(kind, name) => {
            let old = catalog.object(kind, &name)?.clone();
            let access = old.header().access.clone();
            let is_intact = move |now: &Snapshot| {
                now.object(kind, &name)
                    .is_some_and(|new| is_same_object(&old, new))
            };
            Some((access, Rc::new(is_intact)))
        }
        Definition::Sequence(name) => {
            let old = &catalog.sequence(&name)?.definition;
            let id = old.id;
            let is_intact = move |now: &Snapshot| {
                now.sequence(&name)
                    .is_some_and(|new| new.definition.id == id)
            };
            Some((old.access.clone(), Rc::new(is_intact)))
        }
        Definition::Schema(name) => {
            let old = catalog.schema(&name)?;
            let id = old.id;
            let is_intact = move |now: &Snapshot| now.schema(&name).is_some_and(|new| new.id == id);
            Some((old.access.clone(), Rc::new(is_intact)))
        }
        Definition::Role(_) | Definition::Database(_) => None,
    }
}

impl DdlContext {
    /// Whether the statement holds all its locks. A superuser does. Nobody can wait in a database that is being created.
    fn holds_all(&self) -> bool {
        self.who().is_superuser
            || self
                .worker()
                .catalog
                .load()
                .database_by_id(self.database())
                .is_none()
    }

    /// Borrows a lock. The statement starts over if `is_intact` fails for the catalog that is published after the wait.
    async fn borrow_lock(
        &self,
        id: CollectionId,
        is_exclusive: bool,
        is_intact: IsIntact,
    ) -> Result<()> {
        let lock = BorrowedLock {
            id,
            is_exclusive,
            is_intact,
        };
        if borrowed::borrow(&self.context, &self.command, lock).await? {
            Ok(())
        } else {
            Err(self.outdated())
        }
    }

    /// Takes a lock in shared mode if the role `is_entitled` to block its exclusive holders, and borrows it otherwise.
    pub(super) async fn keep(
        &self,
        id: CollectionId,
        is_entitled: bool,
        is_intact: impl Fn(&Snapshot) -> bool + 'static,
        stop: &mut Stop,
    ) -> Result<()> {
        if is_entitled || self.holds_all() {
            self.share(id, stop).await
        } else {
            stop.unless(self.borrow_lock(id, false, Rc::new(is_intact)))
                .await?
        }
    }

    /// Borrows the lock of a definition of another role. Returns false if the caller must take the lock itself.
    async fn borrow(&self, definition: &Definition, stop: &mut Stop) -> Result<bool> {
        if self.holds_all() {
            return Ok(false);
        }
        let (start, published) = (self.attempt.start(), self.worker().catalog.load());
        let (Some(id), Some((access, is_intact))) =
            (definition.lock_id(start), reliance(definition, start))
        else {
            // It is the transaction's own, unless another one has just created it.
            return definition
                .lock_id(&published)
                .map_or(Ok(false), |_| Err(self.outdated()));
        };
        if access.is_owned_by(&self.who()) {
            return Ok(false);
        }
        stop.unless(self.borrow_lock(id, false, is_intact))
            .await??;
        Ok(true)
    }

    /// Keeps a definition that a new one uses from being changed or dropped unnoticed. Others can use it at the same time.
    /// The caller must test afterwards that it is still as the statement has read it.
    pub(super) async fn rely_on(&self, definition: Definition, stop: &mut Stop) -> Result<()> {
        if !self.borrow(&definition, stop).await?
            && let Some(id) = definition.lock_id(&self.catalog())
        {
            self.share(id, stop).await?;
        }
        Ok(())
    }

    /// Works like [`DdlContext::rely_on`], but its owner gets the exclusive lock. The statement starts over if the
    /// definition has changed.
    pub(super) async fn refer_to(&self, definition: Definition, stop: &mut Stop) -> Result<()> {
        if self.borrow(&definition, stop).await? {
            return Ok(());
        }
        match definition {
            Definition::Table(id) => self.hold(id, stop).await.map(drop),
            other => stop.unless(self.lock(other)).await?,
        }
    }

    /// Keeps an overload of `name` from taking over a call of a new definition (S3). It could be new, or get a default.
    pub(super) async fn keep_overloads(&self, name: &RelationName, stop: &mut Stop) -> Result<()> {
        let (own, who) = (name.clone(), self.who());
        let signatures = move |catalog: &Snapshot| {
            let all = catalog.routines_named(&own);
            Vec::from_iter(all.map(|routine| (routine.id, routine.parameters.clone())))
        };
        let (old, catalog) = (signatures(self.attempt.start()), self.catalog());
        let mut overloads = catalog.routines_named(name).peekable();
        let is_own =
            overloads.peek().is_some() && overloads.all(|routine| routine.access.is_owned_by(&who));
        self.keep(
            locks::routine_name(name),
            is_own,
            move |now| signatures(now) == old,
            stop,
        )
        .await
    }

    /// Keeps an extension that a new definition uses from being dropped or moved unnoticed.
    pub(super) async fn keep_extension(
        &self,
        extension: &Arc<Extension>,
        stop: &mut Stop,
    ) -> Result<()> {
        let (id, name) = (locks::relation(extension.id()), extension.name.clone());
        let is_installed =
            move |now: &Snapshot| now.extensions().iter().any(|own| own.name == name);
        let is_own =
            extension.access.is_owned_by(&self.who()) || !is_installed(self.attempt.start());
        self.keep(id, is_own, is_installed, stop).await
    }

    /// Whether the current role may block changes of `role`: it administers that role, or has created it in this transaction.
    pub(super) fn may_hold_role(&self, role: RoleId) -> bool {
        let (catalog, own) = (self.catalog(), self.context.info.role);
        let has = |id, right| catalog.role_by_id(id).is_some_and(|found| found.has(right));
        self.holds_all()
            || role != own && has(own, Right::CreateRole) && !has(role, Right::Superuser)
            || self.attempt.start().role_by_id(role).is_none()
            || self
                .command
                .transaction
                .has_table_lock(locks::role(role), true)
    }

    /// Borrows the exclusive lock of a role that the statement changes.
    pub(super) async fn borrow_role(&self, role: RoleId) -> Result<()> {
        let old = self.attempt.start().role_by_id(role);
        let is_intact = move |now: &Snapshot| now.role_by_id(role) == old;
        self.borrow_lock(locks::role(role), true, Rc::new(is_intact))
            .await
    }
}
