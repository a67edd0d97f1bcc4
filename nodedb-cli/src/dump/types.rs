//! Enums, composite types and domains, as SQL.

use std::collections::BTreeSet;

use anyhow::Result;
use nodedb_types::datatype::Registry;
use tokio_postgres::Client;

use super::item::{Item, Kind};
use super::{Dump, Gap, Object, Row, Script, access, ask, literal};

/// OID, name, kind, base type, NOT NULL, default, owner, comment, the OID of the base type, and the `COLLATE` clause.
const TYPES: &str = "SELECT t.oid, quote_ident(n.nspname) || '.' || quote_ident(t.typname), t.typtype, \
     format_type(t.typbasetype, t.typtypmod), t.typnotnull, t.typdefault, quote_ident(pg_get_userbyid(t.typowner)), \
     d.description, t.typbasetype, ' COLLATE ' || l.oid::regcollation::text \
     FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace LEFT JOIN pg_type b ON b.oid = t.typbasetype \
     LEFT JOIN pg_collation l ON l.oid = t.typcollation AND l.oid <> b.typcollation \
     LEFT JOIN pg_class c ON c.oid = t.typrelid LEFT JOIN pg_description d ON d.objoid = t.oid AND d.classoid = 1247 \
     WHERE (t.typtype IN ('e', 'd') OR c.relkind = 'c') AND n.nspname <> 'information_schema' \
     AND t.oid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e' AND classid = 1247) ORDER BY t.oid";
const LABELS: &str = "SELECT enumtypid, enumlabel FROM pg_enum ORDER BY enumtypid, enumsortorder";
/// The type, the attribute as SQL, the OID of its type or of that type's elements, and its type's name.
const ATTRIBUTES: &str = "SELECT c.reltype, quote_ident(a.attname) || ' ' || format_type(a.atttypid, a.atttypmod), \
     coalesce(nullif(t.typelem, 0), t.oid), format_type(a.atttypid, a.atttypmod) \
     FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid JOIN pg_type t ON t.oid = a.atttypid \
     WHERE c.relkind = 'c' ORDER BY c.reltype, a.attnum";
const CHECKS: &str = "SELECT contypid, quote_ident(conname), pg_get_constraintdef(oid) FROM pg_constraint \
     WHERE contypid <> 0 ORDER BY contypid, conname";

/// The statements of a dump for enums, composite types and domains.
#[derive(Default)]
pub struct Types {
    /// The statements that create user-defined types. A dump places them before the tables.
    pub definitions: Script,
    /// The defaults and constraints of domains, as (expression, item) pairs. They are separate from the type definitions,
    /// because an expression can depend on any type, function or relation.
    pub constraints: Vec<(String, Item)>,
    /// The statements that add the constraints that are `NOT VALID`. A dump places them after all rows.
    pub unvalidated: Script,
    /// The domains over a type such as `regclass`.
    pub with_names: Vec<String>,
}

impl Types {
    /// Whether the values of the type with this name are the names of objects, like those of `regclass`.
    pub fn has_names(&self, of: &str) -> bool {
        let of = of.trim_end_matches("[]");
        Registry::named(of).is_some_and(|own| !own.is_of_text_search())
            || self.with_names.iter().any(|own| own == of)
    }
}

fn of<'a>(rows: &'a [Row], own: &'a Row) -> impl Iterator<Item = &'a Row> {
    rows.iter().filter(|row| row.text(0) == own.text(0))
}

pub async fn read(client: &Client, dump: &Dump) -> Result<Types> {
    let mut left = ask(client, TYPES).await?;
    let mut out = Types::default();
    if left.is_empty() {
        return Ok(out);
    }
    let (labels, attributes) = (ask(client, LABELS).await?, ask(client, ATTRIBUTES).await?);
    let checks = ask(client, CHECKS).await?;
    while !left.is_empty() {
        // ADD ATTRIBUTE can make a type need a younger one. An array's OID is one above that of its elements.
        let oids: BTreeSet<u64> = left
            .iter()
            .filter_map(|own| own.text(0).parse().ok())
            .collect();
        let is_left = |oid: &str| oid.parse().is_ok_and(|oid: u64| oids.contains(&(oid & !1)));
        let is_ready =
            |own: &Row| !is_left(own.text(8)) && !of(&attributes, own).any(|a| is_left(a.text(2)));
        let own = left.remove(left.iter().position(is_ready).unwrap_or(0));
        let word = if own.text(2) == "d" { "DOMAIN" } else { "TYPE" };
        let object = Object::new(word, own.text(1));
        let (kind, body) = match own.text(2) {
            "e" => {
                let labels = of(&labels, &own).map(|label| literal(label.text(1)));
                (Kind::Enum, Vec::from_iter(labels).join(", "))
            }
            "c" => {
                let attributes = of(&attributes, &own).map(|a| a.text(1));
                (Kind::Composite, Vec::from_iter(attributes).join(", "))
            }
            _ => (Kind::Domain, [own.text(3), own.text(9)].concat()),
        };
        let not_null = (kind == Kind::Domain && own.text(4) == "t").then(|| {
            let actions = ["SET NOT NULL", "DROP NOT NULL"];
            let rule = object.property(Kind::DomainRule, "NOT NULL", actions);
            rule.compared_by("CHECK (VALUE IS NOT NULL)").inline()
        });
        let sql = match kind {
            Kind::Enum => format!("CREATE {object} AS ENUM ({body})"),
            Kind::Composite => format!("CREATE {object} AS ({body})"),
            _ if not_null.is_some() => format!("CREATE {object} AS {body} NOT NULL"),
            _ => format!("CREATE {object} AS {body}"),
        };
        let items = [object.item(kind, &sql).compared_by(&body)].into_iter();
        out.definitions
            .define_by(Gap::After, &sql, items.chain(not_null))?;
        // At once, because the constraints and the default of a domain run as its owner (S3).
        access::write_owner(&object, own.text(6), dump, &mut out.definitions)?;
        if out.has_names(own.text(3)) {
            out.with_names.push(object.name.clone());
        }
        if !own.text(7).is_empty() {
            out.definitions
                .define(Gap::After, object.comment(own.text(7)))?;
        }
        if !own.text(5).is_empty() {
            let set = format!("SET DEFAULT {}", own.text(5));
            let item = object.property(Kind::Expression, "DEFAULT", [&set, "DROP DEFAULT"]);
            out.constraints.push((own.text(5).to_owned(), item));
        }
        for check in of(&checks, &own) {
            let unvalidated = check.text(2).strip_suffix(" NOT VALID");
            let mut text = super::table::plain(unvalidated.unwrap_or(check.text(2)));
            text.extend(unvalidated.map(|_| " NOT VALID"));
            let what = format!("CONSTRAINT {}", check.text(1));
            let (add, drop) = (format!("ADD {what} {text}"), format!("DROP {what}"));
            let rule = object
                .property(Kind::DomainRule, &what, [&add, &drop])
                .compared_by(&text);
            match unvalidated {
                Some(_) => out.unvalidated.define(Gap::Before, rule)?,
                None => out.constraints.push((text, rule)),
            }
        }
    }
    Ok(out)
}
