//! The wanted schema, and the reading of other schemas for a comparison with it.
//!
//! A dump has definitions as they were written, so `a IN (1, 2)` differs from `(a = ANY (ARRAY[1, 2]))`. Where two texts
//! differ, their resolved forms decide, which the server prints from the bound expressions.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;

use anyhow::{Result, bail};
use tokio_postgres::Client;

use super::files::File;
use super::scratch::{self, Target};
use crate::dump::item::{Catalog, Item};
use crate::dump::{self, ask};
use crate::migrate::ledger;

const FOREIGN_PUBLIC: &str =
    "SELECT 1 FROM pg_namespace WHERE nspname = 'public' AND NOT pg_has_role(nspowner, 'MEMBER')";

pub struct Wanted {
    pub catalog: Catalog,
    /// Connected to the scratch database with this schema.
    client: Client,
    /// Whether the role owns the schema `public` in the real database, as it does in a scratch database.
    owns_public: bool,
    resolved: OnceCell<Catalog>,
    /// For the key and the body of an item: whether it has the resolved form of the wanted one.
    verdicts: RefCell<HashMap<(String, String), bool>>,
}

/// Fails if a dump by this role would leave objects out.
async fn check_readable(client: &Client) -> Result<()> {
    if ask(client, "SHOW is_superuser")
        .await?
        .iter()
        .all(|row| row.text(0) != "on")
        && !ask(client, "SHOW MODELS; SHOW WEBHOOKS").await?.is_empty()
    {
        bail!("only a superuser can compare schemas that have models or webhooks");
    }
    Ok(())
}

/// Keeps the items that a plan may change. The ledger of migrations is not among them, and the owner of `public` comes with
/// the database. The privileges and the comment of `public` count only for its owner, who can change them.
fn comparable(all: Catalog, owns_public: bool) -> Catalog {
    let is_of_ledger = |key: &str| {
        let words = Vec::from_iter(
            [""].into_iter()
                .chain(crate::split::words(key).map(|own| own.text))
                .chain([""]),
        );
        words.windows(3).any(|own| {
            own[1] == ledger::SCHEMA && (own[0] == "SCHEMA" || own[0] != "." && own[2] == ".")
        })
    };
    let mut items = all.items;
    items.retain(|item| !is_of_ledger(&item.key) && item.key != "OWNER ON SCHEMA public");
    items.retain(|item| owns_public || item.parent.as_deref() != Some("SCHEMA public"));
    Catalog::of(items)
}

impl Wanted {
    /// Loads the files into a scratch database, and reads its schema.
    pub async fn load(target: &Target, files: &[File]) -> Result<Wanted> {
        check_readable(&target.client).await?;
        let client = target.scratch("wanted").await?;
        for file in files {
            ask(&client, &target.settings_of_files()).await?;
            for line in file.load(&client).await? {
                eprintln!(
                    "{}:{line}: skipped, because it is not about the schema of a database",
                    file.name
                );
            }
            ask(&client, "RESET SESSION AUTHORIZATION; RESET ROLE").await?;
        }
        ask(&client, &scratch::settings()).await?;
        check_readable(&client).await?;
        let owns_public = ask(&target.client, FOREIGN_PUBLIC).await?.is_empty();
        Ok(Wanted {
            catalog: comparable(dump::definitions(&client, true).await?.0, owns_public),
            owns_public,
            client,
            resolved: OnceCell::new(),
            verdicts: RefCell::default(),
        })
    }

    /// Returns the schema as it would be after these statements, which rename some of its parts.
    pub async fn renamed(&self, statements: &str) -> Result<Catalog> {
        ask(&self.client, "BEGIN").await?;
        let read = async {
            ask(&self.client, statements).await?;
            dump::definitions(&self.client, true).await
        };
        let read = read.await;
        ask(&self.client, "ROLLBACK").await?;
        Ok(read?.0)
    }

    /// Reads the schema of another database, and also returns its dump. An item that is only written differently gets the
    /// body of the wanted one.
    pub async fn read_other(&self, client: &Client) -> Result<(Catalog, String)> {
        let (all, text) = dump::definitions(client, true).await?;
        let mut other = comparable(all, self.owns_public);
        let differing = |item: &Item| {
            self.catalog
                .get(&item.key)
                .filter(|own| own.kind.is_derived() && own.body != item.body)
        };
        let question = |item: &Item| (item.key.clone(), item.body.clone());
        let open = other
            .items
            .iter()
            .filter(|item| differing(item).is_some())
            .map(question);
        let open = Vec::from_iter(open.filter(|own| !self.verdicts.borrow().contains_key(own)));
        if !open.is_empty() {
            let own = match self.resolved.get() {
                Some(known) => known,
                None => {
                    let (read, _) = dump::definitions(&self.client, false).await?;
                    self.resolved.get_or_init(|| read)
                }
            };
            let (resolved, _) = dump::definitions(client, false).await?;
            for (key, body) in open {
                let is_same = own
                    .get(&key)
                    .zip(resolved.get(&key))
                    .is_some_and(|(a, b)| a.body == b.body);
                self.verdicts.borrow_mut().insert((key, body), is_same);
            }
        }
        for item in &mut other.items {
            if let Some(own) = differing(item).filter(|_| self.verdicts.borrow()[&question(item)]) {
                item.body.clone_from(&own.body);
            }
        }
        Ok((other, text))
    }
}
