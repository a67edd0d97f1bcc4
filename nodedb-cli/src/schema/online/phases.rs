//! The steps of the five phases for one table.

use anyhow::Result;
use sha2::{Digest, Sha256};

use super::obstacle;
use super::shadow::{Shadow, Source, Table};
use super::{
    GUARD_BLOCK, OWNER_BLOCK, PART, TRIGGER, Transactions, is_unfinished, outline, refused,
    trigger_of,
};
use crate::dump::item::{Catalog, Item, Kind};
use crate::dump::literal;
use crate::schema::diff::Change;
use crate::schema::rehearsal::Rehearsal;
use crate::schema::scratch::Target;
use crate::schema::step::{Phase, Rows, Step, type_of};
use crate::schema::verdict::Verdict;
use crate::words::{Words, bare, identifiers, qualifier};

/// The settings on which a conversion can depend. The trigger gets those of the plan, whatever a writer has.
const FORMATS: [&str; 5] = [
    "TimeZone",
    "DateStyle",
    "IntervalStyle",
    "extra_float_digits",
    "bytea_output",
];
const BACKFILL_MODE: [&str; 2] = ["SET backfill_mode = on", "RESET backfill_mode"];

/// A wanted check or index, which is built on the shadows before the switch.
struct Rule<'a> {
    wanted: &'a Item,
    /// The wanted item, with the names of the shadows in its body.
    shadowed: Item,
}

pub struct Phases<'a> {
    pub table: Table<'a>,
    rules: Vec<Rule<'a>>,
    /// The new types, sequences and routines that the shadows and the rules need.
    needed: Vec<&'a Item>,
    /// The name of the trigger's function, without its schema. The names of checks and indexes begin with it.
    id: String,
    /// Whether an interrupted plan has left these shadows, and its trigger has kept them in step.
    is_continued: bool,
}

/// The new items of `table.wanted` that `text` needs. Fails with the reason if one of them exists, but must change.
fn needed_by<'a>(table: &Table<'a>, mut text: String) -> Result<Vec<&'a Item>, String> {
    use Kind::*;
    let mut found: Vec<&Item> = Vec::new();
    loop {
        let names = identifiers(&text);
        let is_needed = |item: &&Item| match item.kind {
            _ if found.contains(item) => false,
            Extension => true,
            Container | Collation | Enum | Composite | Domain | Sequence | Routine => {
                names.contains(&bare(&item.name)) || text.contains(&item.name)
            }
            _ => false,
        };
        let Some(item) = table.wanted.items.iter().find(is_needed) else {
            break;
        };
        match table.current.get(&item.key) {
            Some(old) if old.body != item.body && item.kind != Extension => {
                return Err(format!("{} changes too", item.name));
            }
            Some(_) => {}
            None => text += &format!(" {}", item.sql),
        }
        found.push(item);
    }
    found.retain(|own| table.current.get(&own.key).is_none());
    let is_part = |item: &Item| {
        let is_parent = |own: &&Item| item.parent.as_ref() == Some(&own.key);
        item.kind != SequenceOwner && !item.is_inline && found.iter().any(is_parent)
    };
    let all = table.wanted.items.iter();
    Ok(all
        .filter(|own| found.contains(own) || is_part(own))
        .collect())
}

impl<'a> Phases<'a> {
    /// `shadowed` is the wanted schema, in which the columns have the names of their shadows. `is_stale`: the trigger of an
    /// interrupted plan was disabled. Fails with an obstacle.
    pub fn new(table: Table<'a>, shadowed: &Catalog, is_stale: bool) -> Result<Phases<'a>, String> {
        let rule = |wanted: &'a Item| {
            let shadowed = shadowed
                .get(&wanted.key)
                .filter(|own| own.body != wanted.body)?
                .clone();
            let is_built = wanted.kind == Kind::Index
                || wanted.kind == Kind::Constraint
                    && Words::printed(&wanted.body).sees_any(&["CHECK", "UNIQUE"])
                    && Words::printed(&wanted.body).until(&["DEFERRABLE", "NOT VALID"])
                        == wanted.body;
            (is_built && wanted.table() == table.name).then_some(Rule { wanted, shadowed })
        };
        let rules = Vec::from_iter(table.wanted.items.iter().filter_map(rule));
        let mut text = String::new();
        for shadow in &table.shadows {
            text += &match shadow.old() {
                Some(_) => format!("{} {}; ", shadow.name, shadow.column.body),
                None => format!(
                    "{}; ",
                    Words::printed(&shadow.column.sql)
                        .through("ADD COLUMN")
                        .map_or("", |start| &shadow.column.sql[start.len()..])
                ),
            };
        }
        text.extend(
            rules
                .iter()
                .flat_map(|own| [own.shadowed.body.as_str(), "; "]),
        );
        let mut hash = Sha256::new().chain_update(table.name).chain_update(&text);
        for shadow in &table.shadows {
            hash.update(shadow.old().map_or("", |own| &own.body));
            hash.update([u8::from(
                table
                    .wanted
                    .property("NOT NULL", &shadow.column.key)
                    .is_some(),
            )]);
        }
        let digits = Vec::from_iter(
            hash.finalize()[..4]
                .iter()
                .map(|byte| format!("{byte:02x}")),
        );
        let id = format!("{PART}{}", digits.concat());
        let trigger = trigger_of(table.name, table.current);
        Ok(Phases {
            is_continued: !is_stale && trigger.is_some_and(|own| own.sql.contains(&id)),
            needed: needed_by(&table, text)?,
            id,
            table,
            rules,
        })
    }

    pub fn step(&self, phase: Phase, sql: String) -> Step {
        Step {
            table: Some(self.table.name.to_owned()),
            phase: Some(phase),
            ..Step::new(sql, Verdict::BACKFILL)
        }
    }

    fn altering(&self, phase: Phase, action: &str) -> Step {
        self.step(phase, format!("ALTER TABLE {} {action}", self.table.name))
    }

    /// The name of a sequence or an index in the table's schema, or that of the function if `name` is the id.
    fn qualified(&self, name: &str) -> String {
        format!("{}.{name}", qualifier(self.table.name))
    }

    /// The sequence that numbers the shadow of an identity column until the switch.
    fn counter(&self, shadow: &Shadow<'_>) -> String {
        let at = self
            .table
            .shadows
            .iter()
            .position(|own| own.name == shadow.name);
        self.qualified(&format!("{}_seq{}", self.id, at.unwrap_or(0)))
    }

    /// The value of a shadow. `row` precedes the name of a column. `None` if it needs no fill.
    fn value(&self, shadow: &Shadow<'_>, row: &str) -> Option<String> {
        match &shadow.source {
            Source::Column { old, casts } => Some(format!("{row}{}{casts}", old.name)),
            Source::Default(default) => Some((*default).to_owned()),
            Source::Identity { .. } => Some(format!("nextval({})", literal(&self.counter(shadow)))),
            Source::Definition => None,
        }
    }

    /// The steps that remove the trigger, its `function` and these shadows, with all that is built on them.
    fn removal<'n>(&self, function: &str, shadows: impl Iterator<Item = &'n String>) -> Vec<Step> {
        let table = self.table.name;
        let mut all = vec![
            format!("DROP TRIGGER IF EXISTS {TRIGGER} ON {table}"),
            format!("DROP FUNCTION IF EXISTS {function}()"),
        ];
        all.extend(shadows.map(|own| format!("ALTER TABLE {table} DROP COLUMN IF EXISTS {own}")));
        all.into_iter()
            .map(|sql| self.step(Phase::Add, sql))
            .collect()
    }

    /// The steps that remove what the phases before the switch have added to the table.
    pub fn undo(&self) -> Vec<Step> {
        let shadows = self.table.shadows.iter().map(|own| &own.name);
        self.removal(&self.qualified(&self.id), shadows)
    }

    /// `done` are the earlier steps of the plan.
    fn add(&self, owner: &str, done: &[Step]) -> Vec<Step> {
        let (name, [current, wanted]) = (self.table.name, self.table.schemas());
        let mut steps = Vec::new();
        if let Some(trigger) = trigger_of(name, current).filter(|_| !self.is_continued) {
            let mut words = Words::printed(&trigger.sql);
            let function = words.through("FUNCTION").and_then(|_| words.name());
            let columns = current.of_kind(Kind::Column);
            let shadows = columns.filter(|own| own.table() == name && is_unfinished(own, current));
            steps = self.removal(&function.unwrap_or_default(), shadows.map(|own| &own.name));
        }
        let needed = self.needed.iter();
        for item in needed.filter(|item| done.iter().all(|own| own.sql != item.sql)) {
            let verdict = Verdict::creating(item, current, wanted);
            steps.push(Step {
                phase: Some(Phase::Add),
                ..Step::new(item.sql.clone(), verdict)
            });
        }
        // The sequence of a serial column would get the table's owner only at the switch, but the fill runs as that role.
        let is_serial = |item: &&&Item| {
            let column = wanted.property("OWNED BY", &item.key);
            column.is_some_and(|own| qualifier(&own.body) == name)
        };
        for sequence in self.needed.iter().filter(is_serial) {
            let sql = format!("ALTER SEQUENCE {} OWNER TO {owner}", sequence.name);
            steps.push(self.step(Phase::Add, sql));
        }
        for shadow in &self.table.shadows {
            let mut definition = shadow.column.body.as_str();
            if let Source::Definition = shadow.source {
                let mut words = Words::printed(&shadow.column.sql);
                words.through("ADD COLUMN");
                words.name();
                definition = words.rest();
            }
            // The values in any other column of this name cannot be trusted.
            let unless = if self.is_continued {
                "IF NOT EXISTS "
            } else {
                ""
            };
            let action = format!("ADD COLUMN {unless}{} {definition}", shadow.name);
            let mut step = self.altering(Phase::Add, &action);
            // Its counts are those of the step that it replaces, and later counts see the shadow as filled.
            let mut value = shadow.column.name.clone();
            if let Some(plain) = &shadow.plain {
                (step.rejected, step.may_reject_more) =
                    (plain.rejected.clone(), plain.may_reject_more);
                value = plain.assignment.clone().map_or(value, |own| own.1);
            }
            step.assignment = Some((shadow.name.clone(), value));
            steps.push(step);
            let owned = current.property("OWNED BY", &self.counter(shadow));
            let owned = owned.filter(|_| self.is_continued);
            if let Source::Identity { options, .. } = shadow.source
                && owned.is_none_or(|own| own.body != format!("{name}.{}", shadow.name))
            {
                let (counter, of) = (self.counter(shadow), type_of(shadow.column));
                let all = [
                    format!("CREATE SEQUENCE {counter} AS {of} {options}"),
                    format!("ALTER SEQUENCE {counter} OWNER TO {owner}"),
                    format!("ALTER SEQUENCE {counter} OWNED BY {name}.{}", shadow.name),
                ];
                steps.extend(all.map(|sql| self.step(Phase::Add, sql)));
            }
        }
        steps
    }

    /// The function belongs to the table's owner. It runs as that role if it names anything that a writer may not use.
    fn keep_in_step(&self) -> Vec<Step> {
        let (table, function) = (self.table.name, self.qualified(&self.id));
        let (mut body, mut clauses, mut is_definer) = (String::new(), String::new(), false);
        for shadow in &self.table.shadows {
            let (name, Some(value)) = (&shadow.name, self.value(shadow, "NEW.")) else {
                continue;
            };
            is_definer |=
                !matches!(&shadow.source, Source::Column { casts, .. } if casts.is_empty());
            body += &match shadow.old() {
                Some(_) => format!("NEW.{name} := {value}; "),
                // An update may move a row behind the backfill.
                None => {
                    format!("IF num_nulls(NEW.{name}) = 1 THEN NEW.{name} := {value}; END IF; ")
                }
            };
        }
        if is_definer {
            // In another schema, any role might overload a function that the body calls (S3).
            clauses += " SECURITY DEFINER SET search_path = pg_catalog, pg_temp";
        }
        if (self.table.shadows.iter()).any(|own| own.depends_on_settings(self.table.schemas())) {
            clauses.extend(FORMATS.map(|own| format!(" SET {own} FROM CURRENT")));
        }
        let body = literal(&format!("BEGIN {body}RETURN NEW; END"));
        // Another role may have taken the name. `OR REPLACE` would leave the function hers (S3).
        let mut all = vec![
            format!("DROP TRIGGER IF EXISTS {TRIGGER} ON {table}"),
            format!("DROP FUNCTION IF EXISTS {function}()"),
            format!(
                "CREATE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql{clauses} AS {body}"
            ),
            format!(
                "CREATE TRIGGER {TRIGGER} BEFORE INSERT OR UPDATE ON {table} FOR EACH ROW EXECUTE FUNCTION {function}()"
            ),
            format!("ALTER TABLE {table} ENABLE ALWAYS TRIGGER {TRIGGER}"),
        ];
        all.extend(is_definer.then(|| format!("REVOKE ALL ON FUNCTION {function}() FROM PUBLIC")));
        // A saved plan may meet a table of another owner, whose code must not run as the role of the plan (S3).
        let [function, table] = [function.as_str(), table].map(literal);
        // Default privileges may have let other roles use the function, in triggers of their own tables (S3).
        let block = literal(&format!(
            "EXECUTE format('ALTER FUNCTION %s() OWNER TO %I', {function}, \
             (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = {table}::regclass)); \
             DECLARE holder name; BEGIN FOR holder IN SELECT DISTINCT pg_get_userbyid(a.grantee) \
             FROM pg_proc p CROSS JOIN aclexplode(p.proacl) a \
             WHERE p.oid = ({function} || '()')::regprocedure AND a.grantee NOT IN (0, p.proowner) \
             LOOP EXECUTE format('REVOKE ALL ON FUNCTION %s() FROM %I', {function}, holder); END LOOP; END; END"
        ));
        all.push(format!("{OWNER_BLOCK}{}", &block[1..]));
        all.into_iter()
            .map(|sql| self.step(Phase::KeepInStep, sql))
            .collect()
    }

    fn fill(&self) -> [Step; 3] {
        let (mut assignments, mut unfilled) = (Vec::new(), Vec::new());
        for shadow in &self.table.shadows {
            let (name, Some(value)) = (&shadow.name, self.value(shadow, "")) else {
                continue;
            };
            assignments.push(format!("{name} = {value}"));
            // The trigger fills all shadows of a row at once.
            unfilled.push(match shadow.is_filled(self.table.schemas()) {
                Some(condition) => format!("NOT ({condition})"),
                None => format!("num_nulls({name}) = 1"),
            });
        }
        let (assignments, unfilled) = (assignments.join(", "), unfilled.join(" OR "));
        let update = format!(
            "UPDATE {} SET {assignments} WHERE {unfilled}",
            self.table.name
        );
        let [on, off] = BACKFILL_MODE.map(|sql| self.step(Phase::Fill, sql.to_owned()));
        [on, self.step(Phase::Fill, update).slow(), off].map(|step| Step {
            is_alone: true,
            ..step
        })
    }

    /// Whether the column of a shadow must be `NOT NULL`, and the shadow is not.
    fn lacks_not_null(&self, shadow: &Shadow<'_>) -> bool {
        !matches!(shadow.source, Source::Definition)
            && self
                .table
                .wanted
                .property("NOT NULL", &shadow.column.key)
                .is_some()
    }

    /// The check that all rows are filled, and the rows that lack a value for a `NOT NULL` column.
    fn proof(&self) -> Option<(String, Option<Rows>)> {
        let shadows = &self.table.shadows;
        let required = shadows.iter().filter(|own| self.lacks_not_null(own));
        let required = Vec::from_iter(required.map(|own| format!("num_nulls({}) = 0", own.name)));
        let nulls = (!required.is_empty())
            .then(|| Rows::Where(format!("NOT ({})", required.join(" AND "))));
        let filled = shadows
            .iter()
            .filter_map(|own| own.is_filled(self.table.schemas()));
        let all = Vec::from_iter(filled.chain(required).map(|own| format!("({own})")));
        (!all.is_empty()).then(|| (format!("CHECK ({})", all.join(" AND ")), nulls))
    }

    /// The transactions that add a check without a scan, unless an interrupted plan has done so, and validate it.
    fn checking(&self, name: &str, check: &str, rejected: Option<Rows>) -> Transactions {
        let exists = (self.table.current).property(&format!("CONSTRAINT {name}"), self.table.name);
        let add = format!("ADD CONSTRAINT {name} {check} NOT VALID");
        let validate = Step {
            rejected,
            locks_late: true,
            ..self
                .altering(Phase::Validate, &format!("VALIDATE CONSTRAINT {name}"))
                .slow()
        };
        let add =
            (exists.is_none() || !self.is_continued).then(|| self.altering(Phase::Validate, &add));
        add.into_iter()
            .chain([validate])
            .map(|step| vec![step])
            .collect()
    }

    /// The transactions that build a rule under the name `name`, and the step of the switch that gives it its own.
    fn building(&self, rule: &Rule<'_>, name: &str) -> (Transactions, Step) {
        let (table, wanted, body) = (self.table.name, rule.wanted, &rule.shadowed.body);
        let rejected =
            Step::creating(&rule.shadowed, self.table.current, self.table.wanted).rejected;
        let mut words = Words::printed(body);
        let (sql, rename) = if words.sees("CHECK") {
            let rename = format!("RENAME CONSTRAINT {name} TO {}", wanted.name);
            return (
                self.checking(name, body, rejected),
                self.altering(Phase::Switch, &rename),
            );
        } else if wanted.kind == Kind::Index {
            let to = &wanted.name[qualifier(&wanted.name).len() + 1..];
            (
                format!(
                    "CREATE {}",
                    body.replacen("INDEX ", &format!("INDEX {name} "), 1)
                ),
                format!("ALTER INDEX {} RENAME TO {to}", self.qualified(name)),
            )
        } else {
            words.eat("UNIQUE");
            let nulls = if words.eat("NULLS NOT DISTINCT") {
                " NULLS NOT DISTINCT"
            } else {
                ""
            };
            let (keys, storage) = (words.until(&["WITH"]), words.rest());
            let sql = format!("CREATE UNIQUE INDEX {name} ON {table} {keys}{nulls} {storage}");
            let rename = format!(
                "ALTER TABLE {table} ADD CONSTRAINT {} UNIQUE USING INDEX {name}",
                wanted.name
            );
            (sql.trim_end().to_owned(), rename)
        };
        let build = Step {
            rejected,
            locks_late: !self.table.current.is_partitioned(table),
            ..self.step(Phase::Validate, sql).slow()
        };
        // `IF NOT EXISTS` would also accept an index that another role has given this name.
        let built = self.table.current.get(&self.qualified(name));
        let is_missing = !self.is_continued || built.is_none_or(|own| own.table() != table);
        (
            Vec::from_iter(is_missing.then(|| vec![build])),
            self.step(Phase::Switch, rename),
        )
    }

    /// The changes of the switch. `renames` give the rules their names.
    fn switch(&self, renames: Vec<Step>) -> Vec<Change<'a>> {
        let (table, [current, wanted]) = (self.table.name, self.table.schemas());
        let (step, altering) = (
            |sql| self.step(Phase::Switch, sql),
            |action: String| self.altering(Phase::Switch, &action),
        );
        let function = literal(&format!("{}()", self.qualified(&self.id)));
        let guard = literal(&format!(
            "LOCK TABLE {table}; IF EXISTS (SELECT FROM pg_trigger WHERE tgfoid = {function}::regprocedure AND tgenabled <> 'A') \
             THEN RAISE 'trigger {TRIGGER} was disabled, so the new columns may lack writes'; END IF; END"
        ));
        let mut first = vec![
            step(format!("{GUARD_BLOCK}{}", &guard[1..])),
            step(format!("DROP TRIGGER {TRIGGER} ON {table}")),
            step(format!("DROP FUNCTION {}()", self.qualified(&self.id))),
        ];
        // Snapshots from before the switch may not see the shadows filled. In this mode they fail instead.
        let (mut drops, mut last) = (Vec::new(), vec![step(BACKFILL_MODE[0].to_owned())]);
        let mut identities = Vec::new();
        for shadow in &self.table.shadows {
            let (name, column) = (&shadow.name, shadow.column);
            first.extend(
                self.lacks_not_null(shadow)
                    .then(|| altering(format!("ALTER COLUMN {name} SET NOT NULL"))),
            );
            last.push(Step {
                assignment: Some((column.name.clone(), name.clone())),
                ..altering(format!("RENAME COLUMN {name} TO {}", column.name))
            });
            match &shadow.source {
                Source::Column { old, .. } => {
                    for owned in current
                        .of_kind(Kind::SequenceOwner)
                        .filter(|own| own.body == old.key)
                    {
                        let sequence = owned.parent.as_deref().unwrap_or_default();
                        first.push(step(format!(
                            "ALTER SEQUENCE {sequence} OWNED BY {table}.{name}"
                        )));
                    }
                    let verdict = shadow
                        .plain
                        .as_ref()
                        .map(|own| own.verdict.clone().settled());
                    let drop = Step {
                        verdict: verdict.unwrap_or(Verdict::BACKFILL),
                        ..altering(format!("DROP COLUMN {}", old.name))
                    };
                    drops.push((*old, Some(*old), vec![drop]));
                }
                Source::Identity { sequence, .. } => {
                    let (counter, added) = (
                        self.counter(shadow),
                        wanted.property("IDENTITY", &column.key),
                    );
                    // The counter is the owner's, who could put a view in its place. So no query reads it (S3).
                    let [sequence, from] = [sequence, &counter].map(|own| literal(own));
                    let position = format!("SELECT setval({sequence}, nextval({from}), false)");
                    let all = added.map(|own| own.sql.clone()).into_iter();
                    identities.extend(
                        all.chain([position, format!("DROP SEQUENCE {counter}")])
                            .map(step),
                    );
                }
                Source::Default(_) | Source::Definition => {}
            }
        }
        first.extend(
            self.proof()
                .map(|_| altering(format!("DROP CONSTRAINT {}", self.id))),
        );
        last.push(step(BACKFILL_MODE[1].to_owned()));
        last.extend(identities.into_iter().chain(renames));
        let any = self.table.shadows[0].column;
        let all = [(any, None, first)]
            .into_iter()
            .chain(drops)
            .chain([(any, None, last)]);
        all.map(|(item, old, way)| Change {
            item,
            old,
            ways: vec![way],
        })
        .collect()
    }

    /// Rehearses the phases before the switch, after the steps `done`. Returns their transactions and the switch, or the
    /// reason against them.
    pub async fn prepare(
        &self,
        rehearsal: &mut Rehearsal,
        target: &Target,
        done: &[Step],
    ) -> Result<Result<(Transactions, Vec<Change<'a>>), String>> {
        let owner =
            match obstacle::in_database(&self.table, &rehearsal.client, &target.client).await? {
                Ok(owner) => owner,
                Err(reason) => return Ok(Err(reason)),
            };
        let mut all = vec![[self.add(&owner, done), self.keep_in_step()].concat()];
        all.extend(self.fill().map(|step| vec![step]));
        if let Some((check, rejected)) = self.proof() {
            all.extend(self.checking(&self.id, &check, rejected));
        }
        let mut renames = Vec::new();
        for (rule, number) in self.rules.iter().zip(1_u32..) {
            let (transactions, rename) = self.building(rule, &format!("{}_{number}", self.id));
            all.extend(transactions);
            renames.push(rename);
        }
        for steps in &mut all {
            if let Some(refusal) = rehearsal.run(steps).await? {
                return Ok(Err(refused(&refusal)));
            }
            *steps = std::mem::take(&mut rehearsal.steps);
            if let Some(step) = steps
                .iter()
                .find(|own| own.is_slow && own.blocks_writers && !own.locks_late)
            {
                return Ok(Err(format!("writers would wait for {}", outline(step))));
            }
        }
        Ok(Ok((all, self.switch(renames))))
    }
}
