//! The ways to change an item that both schemas have, without dropping it.

use anyhow::{Result, bail};
use nodedb_types::quote::quoted;

use super::step::{Rows, Step, named_by, type_of};
use super::verdict::{INTEGERS, Verdict, is_exact};
use crate::dump::item::{Catalog, Item, Kind};
use crate::dump::literal;
use crate::words::{Words, bare, identifiers, list, qualifier};

/// Steps that succeed or fail together.
pub type Way = Vec<Step>;

/// Returns the ways to turn `old` into `new`, the best first. Without any, the item must be dropped and created again.
pub fn ways(old: &Item, new: &Item, current: &Catalog, wanted: &Catalog) -> Result<Vec<Way>> {
    let (name, body, table) = (&new.name, &new.body, new.table());
    let verdict = Verdict::altering(old, new, current, wanted);
    let creating = Step {
        verdict: verdict.clone(),
        ..Step::creating(new, current, wanted)
    };
    let removing = || Step::removing(old, current, wanted);
    let by = |sql: String| {
        vec![Step {
            sql,
            ..creating.clone()
        }]
    };
    let is_type = |item: &Item| matches!(item.kind, Kind::Enum | Kind::Composite | Kind::Domain);
    Ok(match new.kind {
        _ if old.kind != new.kind && is_type(old) => vec![set_aside(old)],
        _ if old.kind != new.kind || old.sources != new.sources => Vec::new(),
        Kind::Setting | Kind::Expression => vec![vec![creating]],
        Kind::Privileges => vec![removing().into_iter().chain([creating]).collect()],
        Kind::Routine | Kind::View | Kind::Trigger | Kind::Schedule => {
            let definition = new
                .sql
                .trim_start_matches("CREATE ")
                .trim_start_matches("OR REPLACE ");
            vec![
                by(format!("CREATE OR REPLACE {definition}")),
                Vec::from_iter(removing()),
            ]
        }
        Kind::Extension => vec![by(format!("ALTER EXTENSION {name} SET SCHEMA {body}"))],
        Kind::Sequence => vec![by(format!("ALTER SEQUENCE {name} {body}"))],
        Kind::Webhook => vec![by(format!("ALTER {} {body}", new.key))],
        Kind::AuthProvider => {
            // The body lacks the secret parameters of the URL, so a URL that is the same is left alone.
            let same = key_set(body).filter(|own| key_set(&old.body) == Some(*own));
            let clauses = same.map_or_else(
                || body.to_string(),
                |own| body.replacen(&format!(" JWKS {own}"), "", 1),
            );
            vec![by(format!("ALTER {} {clauses}", new.key))]
        }
        Kind::Model => {
            let resets = old.body.contains("send_dimensions") && !body.contains("send_dimensions");
            let reset = if resets {
                ", send_dimensions = false"
            } else {
                ""
            };
            // The body lacks the secret parameters of the URL, so a URL that is the same is left alone.
            let earlier = crate::words::list(&old.body);
            let mut options = crate::words::list(body);
            options.retain(|own| !(own.starts_with("url ") && earlier.contains(own)));
            let options = options.join(", ");
            vec![by(format!("ALTER MODEL {name} SET ({options}{reset})"))]
        }
        Kind::Collation | Kind::Domain => vec![set_aside(old)],
        Kind::Enum => vec![add_labels(old, new).unwrap_or_else(|| set_aside(old))],
        Kind::Composite => change_attributes(old, new)?,
        Kind::Column => change_type(old, new, &verdict, current, wanted),
        Kind::Identity => Vec::from_iter(change_identity(old, new, &verdict)),
        Kind::PrimaryKey => vec![
            by(format!(
                "ALTER TABLE {table} DROP CONSTRAINT {}, ADD CONSTRAINT {name} {body}",
                old.name
            )),
            Vec::from_iter(removing()),
        ],
        Kind::Constraint if old.body.strip_suffix(" NOT VALID") == Some(body.as_str()) => {
            vec![vec![Step {
                sql: format!("ALTER TABLE {table} VALIDATE CONSTRAINT {name}"),
                locks_late: true,
                ..creating.clone()
            }]]
        }
        Kind::TableOption if name == "tile_index" => {
            let (schema, from, to) = (qualifier(table), named_by(&old.body), named_by(body));
            let sql = format!("ALTER INDEX {schema}.{from} RENAME TO {to}");
            vec![vec![Step::on(new, sql, Verdict::RENAME)]]
        }
        Kind::TableOption => vec![vec![creating]],
        _ => Vec::new(),
    })
}

/// Renames a type or a collation that cannot be altered. The next comparison then finds that the new one is missing, that
/// columns must be converted to it, and that the old one is not wanted.
fn set_aside(old: &Item) -> Way {
    let word = if old.kind == Kind::Collation {
        "COLLATION"
    } else {
        "TYPE"
    };
    let to = quoted(&format!("ndb_old_{}", bare(&old.name)));
    vec![Step::on(
        old,
        format!("ALTER {word} {} RENAME TO {to}", old.name),
        Verdict::RENAME,
    )]
}

/// `None` unless the old labels stay, in their order.
fn add_labels(old: &Item, new: &Item) -> Option<Way> {
    let (mut known, mut steps) = (list(&old.body).into_iter().peekable(), Vec::new());
    for label in list(&new.body) {
        if known.next_if_eq(&label).is_none() {
            let place = known
                .peek()
                .map(|next| format!(" BEFORE {next}"))
                .unwrap_or_default();
            steps.push(Step::on(
                new,
                format!("ALTER TYPE {} ADD VALUE {label}{place}", new.name),
                Verdict::NEW_MEMBER,
            ));
        }
    }
    known.next().is_none().then_some(steps)
}

fn attributes(item: &Item) -> Vec<(String, &str)> {
    let attribute = |text| {
        let mut words = Words::printed(text);
        Some((words.name()?, words.rest()))
    };
    list(&item.body).into_iter().filter_map(attribute).collect()
}

fn change_attributes(old: &Item, new: &Item) -> Result<Vec<Way>> {
    let (before, after, of) = (attributes(old), attributes(new), &new.name);
    let (kept, dropped): (Vec<_>, Vec<_>) = before
        .iter()
        .partition(|(name, _)| after.iter().any(|own| own.0 == *name));
    if kept.iter().zip(&after).any(|(old, new)| old.0 != new.0) {
        bail!(
            "the attributes of type {of} cannot change their order\n  put new attributes last, or declare a rename: \
             -- rename: ALTER TYPE {of} RENAME ATTRIBUTE old TO new"
        );
    }
    let step = |action: String, verdict| {
        Step::on(new, format!("ALTER TYPE {of} {action}"), verdict)
            .slow()
            .rejecting(Rows::Unknown)
    };
    let mut steps = Vec::new();
    for (name, _) in dropped {
        let verdict = Verdict::losing("the values", &format!("{of}.{name}"), None);
        steps.push(step(format!("DROP ATTRIBUTE {name}"), verdict));
    }
    for (name, data_type) in &after[kept.len()..] {
        steps.push(step(
            format!("ADD ATTRIBUTE {name} {data_type}"),
            Verdict::NEW_MEMBER,
        ));
    }
    // Only types of attributes differ. Columns are then converted through their text.
    Ok(vec![if steps.is_empty() {
        set_aside(old)
    } else {
        steps
    }])
}

fn change_type(
    old: &Item,
    new: &Item,
    verdict: &Verdict,
    current: &Catalog,
    wanted: &Catalog,
) -> Vec<Way> {
    let (column, table, from, to) = (&new.name, new.table(), type_of(old), type_of(new));
    let target = Words::printed(to).name().and_then(|name| wanted.get(&name));
    let labels = target
        .filter(|own| own.kind == Kind::Enum)
        .map(|own| &own.body);
    let is_exact = is_exact(from, to, current, wanted);
    // Checks and foreign keys may be verified again, even without a rewrite.
    let mut constraints = current.of_kind(Kind::Constraint);
    let is_constrained = constraints
        .any(|own| own.sql.contains(table) && identifiers(&own.body).contains(&bare(column)));
    let has_rule = current.items.iter().any(|own| {
        matches!(own.kind, Kind::PrimaryKey | Kind::Index | Kind::Generated)
            && own.table() == table
            && identifiers(&own.body).contains(&bare(column))
    });
    let way = |(has_using, via): (bool, &str)| {
        let (casts, value) = (format!("{via}::{to}"), format!("{column}{via}::{to}"));
        let using = if has_using {
            format!(" USING {value}")
        } else {
            String::new()
        };
        // Not every type has an equality. The text of a numeric shows its scale, which is not its value, and a cast of
        // `character` to text would drop the blanks on both sides.
        let [before, after] = [column.clone(), format!("{value}{via}::{from}")].map(|own| {
            if from.starts_with("numeric") {
                own
            } else {
                format!("concat({own})")
            }
        });
        let changed = Rows::Where(format!("{before} IS DISTINCT FROM {after}"));
        let mut step = Step::on(
            new,
            format!(
                "ALTER TABLE {table} ALTER COLUMN {column} TYPE {}{using}",
                new.body
            ),
            verdict.clone().changing(changed),
        );
        step.is_slow = is_constrained || target.is_some();
        // The count covers neither old versions, nor the rules that changed values may violate.
        step.may_reject_more = current.versioning(table).is_some()
            && wanted.versioning(table).is_some()
            || !is_exact && (is_constrained || has_rule);
        step.rejected = Some(match labels {
            // The database does not have the new enum yet.
            Some(labels) if !to.ends_with("[]") => {
                Rows::Where(format!("{column}::text NOT IN ({labels})"))
            }
            _ if target.is_some() => Rows::Unknown,
            _ => Rows::Unconvertible {
                column: column.clone(),
                to: to.to_owned(),
                casts: if has_using { casts } else { String::new() },
            },
        });
        step.assignment = Some((column.clone(), value));
        vec![step]
    };
    [(false, ""), (true, ""), (true, "::text")].map(way).into()
}

/// Splits the clause of an identity column into `GENERATED …`, the name of its sequence, and that sequence's options.
pub fn identity(item: &Item) -> Option<(&str, String, &str)> {
    let mut words = Words::printed(&item.body);
    Some((
        words.through("AS IDENTITY ( SEQUENCE NAME")?,
        words.name()?,
        words.through(")")?,
    ))
}

/// If creating `item` gives a column of `original` a new ascending sequence: the step that makes it continue after the column's
/// values. Otherwise new rows would get numbers that are taken.
pub fn numbering(item: &Item, original: &Catalog, wanted: &Catalog) -> Option<Step> {
    let parent = item.parent.as_ref()?;
    let (column, sequence, options) = match item.kind {
        Kind::Identity => identity(item).map(|(_, name, options)| (parent, name, options))?,
        Kind::SequenceOwner if original.get(parent).is_none() => (
            &item.body,
            parent.clone(),
            wanted.get(parent)?.body.as_str(),
        ),
        _ => return None,
    };
    let column = original.get(column).and(wanted.get(column))?;
    let mut words = Words::printed(options);
    let [_, start, increment, _, end] = [
        "START WITH",
        "INCREMENT BY",
        "MINVALUE",
        "MAXVALUE",
        "CACHE",
    ]
    .map(|word| words.through(word));
    let (sequence, name, table) = (literal(&sequence), &column.name, column.table());
    let sql = format!(
        "SELECT setval({sequence}, max({name})) FROM {table} HAVING max({name}) BETWEEN {} AND {}",
        start?, end?
    );
    (INTEGERS.contains(&type_of(column)) && !increment?.starts_with('-'))
        .then(|| Step::on(column, sql, Verdict::NUMBERING).slow())
}

fn change_identity(old: &Item, new: &Item, verdict: &Verdict) -> Option<Way> {
    let (before, (when, sequence, options)) = (identity(old)?, identity(new)?);
    let all = [
        (
            before.0 != when,
            format!(
                "ALTER TABLE {} ALTER COLUMN {} SET {when}",
                new.table(),
                new.name
            ),
        ),
        (
            before.1 != sequence,
            format!(
                "ALTER SEQUENCE {} RENAME TO {}",
                before.1,
                quoted(&bare(&sequence))
            ),
        ),
        (
            before.2 != options,
            format!("ALTER SEQUENCE {sequence} {options}"),
        ),
    ];
    let needed = all.into_iter().filter(|(differs, _)| *differs);
    Some(
        needed
            .map(|(_, sql)| Step::on(new, sql, verdict.clone()))
            .collect(),
    )
}

/// Returns the literal after `JWKS` in the clauses of an auth provider.
fn key_set(clauses: &str) -> Option<&str> {
    let tokens = crate::split::tokens(clauses);
    let texts = tokens.filter(|own| !own.is_blank()).map(|own| own.text);
    texts.skip_while(|own| *own != "JWKS").nth(1)
}
