//! Reads the privileges of a dump.
//!
//! A dump says how they differ from those of a new object: `REVOKE ALL` takes a default away, and `GRANT` adds. The removal
//! of an item revokes its grants. If a default was taken, that leaves an item with only the `REVOKE`, whose removal gives
//! the default back.

use super::{Object, Parser};
use crate::dump::item::{Item, Kind};
use crate::words::Words;

impl Parser {
    pub(super) fn privileges(&mut self, words: &mut Words<'_>, sql: &str) -> Option<()> {
        // The grants that come with a `SECURITY DEFINER` routine are repeated later.
        if self.is_in_transaction {
            return Some(());
        }
        let defaults = words.until(&["GRANT", "REVOKE"]);
        let is_grant = words.one_of(&["GRANT", "REVOKE"])? == "GRANT";
        let (what, target) = (words.through("ON")?, words.until(&["TO", "FROM"]));
        let object = match defaults {
            "" => Object::read(&mut Words::printed(target))?.key,
            _ => format!("{target} ({defaults})"),
        };
        if what == "RESTRICTED ACCESS" {
            let item = Item::property(Kind::Setting, what, &object, sql);
            self.add(item.removed_by(format!("REVOKE {what} ON {target}")));
            return Some(());
        }
        words.one_of(&["TO", "FROM"])?;
        let role = words.until(&["WITH GRANT OPTION"]);
        let undo = match (is_grant, object.as_str(), role) {
            (true, ..) => format!("{defaults} REVOKE {what} ON {target} FROM {role} CASCADE"),
            (false, "SCHEMA public", "PUBLIC") => {
                "GRANT USAGE ON SCHEMA public TO PUBLIC".to_owned()
            }
            (false, ..) => format!("{defaults} GRANT ALL ON {target} TO {role}"),
        };
        let [sql, undo] = [sql, undo.trim_start()].map(|text| match &self.grantor {
            Some(grantor) => format!("SET ROLE {grantor}; {text}; RESET ROLE"),
            None => text.to_owned(),
        });
        let by = self
            .grantor
            .as_ref()
            .map(|grantor| format!(" FROM {grantor}"));
        let title = format!("PRIVILEGES OF {role}{}", by.unwrap_or_default());
        let mut item = Item::property(Kind::Privileges, &title, &object, &sql).removed_by(undo);
        if let Some(known) = self.catalog.get(&item.key) {
            // The order of the statements follows that of the columns, which does not count.
            let mut statements = Vec::from_iter(known.body.split('\0'));
            if statements.contains(&sql.as_str()) {
                return Some(());
            }
            statements.push(&sql);
            statements.sort_unstable();
            item.body = statements.join("\0");
            item.sql = format!("{};\n{sql}", known.sql);
            if let Some(earlier) = known
                .removal
                .as_ref()
                .filter(|own| own.contains(" CASCADE"))
            {
                item.removal = item.removal.map(|undo| format!("{earlier};\n{undo}"));
            }
        }
        self.add(item);
        Some(())
    }
}
