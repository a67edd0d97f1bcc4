//! Routines as text for people and dumps, in the layout of PostgreSQL's `pg_get_functiondef` and its relatives.

use std::fmt;

use nodedb_types::name::PUBLIC;
use nodedb_types::quote::quoted;

use super::{Declared, Form, Mode, Parallel, Parameter, Routine, RoutineKind};
use crate::name::{names_in, qualified};
use crate::volatility::Volatility;

impl fmt::Display for Declared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Declared::Is(data_type) => f.write_str(&data_type.name()),
            Declared::Named { name, is_array } => {
                if name.schema() == PUBLIC || name.is_temporary() {
                    f.write_str(&quoted(name))?;
                } else {
                    f.write_str(&qualified(name))?;
                }
                f.write_str(if *is_array { "[]" } else { "" })
            }
            Declared::Polymorphic(polymorphic) => f.write_str(polymorphic.identity().0),
        }
    }
}

/// A function that returns the name of a type, with its schema if the reader needs that.
type TypeText<'a> = &'a dyn Fn(&Declared) -> String;

impl Routine {
    /// Returns the parameter list of this function or procedure as SQL text, such as `a integer, OUT b text`. The columns
    /// of `RETURNS TABLE` are left out. `with_defaults` adds the `DEFAULT` clauses.
    pub fn arguments_text(&self, with_defaults: bool, type_text: TypeText<'_>) -> String {
        let one = |parameter: &Parameter| {
            let mode = match parameter.mode {
                Mode::In if self.kind == RoutineKind::Procedure => "IN ",
                Mode::In | Mode::Table => "",
                Mode::Out => "OUT ",
                Mode::InOut => "INOUT ",
                Mode::Variadic => "VARIADIC ",
            };
            let default = parameter.default.as_ref().filter(|_| with_defaults);
            let default = default.map(|value| format!(" DEFAULT {value}"));
            [
                mode,
                &named(parameter, type_text),
                &default.unwrap_or_default(),
            ]
            .concat()
        };
        let all = self.parameters.iter().filter(|p| p.mode != Mode::Table);
        all.map(one).collect::<Vec<_>>().join(", ")
    }

    /// Returns a function's return type as it is written after `RETURNS`, such as `SETOF integer`. Returns `None` for a
    /// procedure.
    pub fn result_text(&self, type_text: TypeText<'_>) -> Option<String> {
        let columns = self.parameters.iter().filter(|p| p.mode == Mode::Table);
        let columns: Vec<String> = columns.map(|column| named(column, type_text)).collect();
        (self.kind != RoutineKind::Procedure).then(|| {
            if !self.returns_set {
                type_text(&self.returns)
            } else if !columns.is_empty() {
                format!("TABLE({})", columns.join(", "))
            } else {
                format!("SETOF {}", type_text(&self.returns))
            }
        })
    }

    /// Returns the SQL text of a `RETURN` or `BEGIN ATOMIC` body, or `None` if the body is a quoted string.
    pub fn unquoted_body(&self) -> Option<String> {
        match self.form {
            Form::Quoted => None,
            Form::Return => Some(self.source.replacen("SELECT", "RETURN", 1)),
            Form::Atomic => Some(["BEGIN ATOMIC\n", &self.source, "END"].concat()),
        }
    }

    /// Returns the `CREATE OR REPLACE` statement for this function or procedure.
    pub fn definition(&self, type_text: TypeText<'_>) -> String {
        let (kind, name) = (self.kind.name().to_uppercase(), qualified(&self.name));
        let arguments = self.arguments_text(true, type_text);
        if let Some(aggregate) = &self.attributes.aggregate {
            let arguments = if arguments.is_empty() {
                "*"
            } else {
                &arguments
            };
            let clauses = self.aggregate_clauses(aggregate, type_text).join(", ");
            // reason: it is shown to users and written to dumps; the server does not parse it.
            return format!("CREATE OR REPLACE {kind} {name}({arguments}) ({clauses})\n");
        }
        // reason: it is shown to users and written to dumps; the server does not parse it.
        let mut lines = vec![format!("CREATE OR REPLACE {kind} {name}({arguments})")];
        lines.extend(
            self.result_text(type_text)
                .map(|text| format!(" RETURNS {text}")),
        );
        lines.push(format!(" LANGUAGE {}", self.language.name()));
        lines.extend(Some(self.attributes_text()).filter(|text| !text.is_empty()));
        for (name, value) in &self.attributes.settings {
            let string = |item: &String| format!("'{}'", item.replace('\'', "''"));
            let value = match (&**name, names_in(value, ',')) {
                ("search_path", Some(all)) => Vec::from_iter(all.iter().map(string)).join(", "),
                // The empty name is kept in quotes.
                ("search_path", None) if !value.is_empty() => value.replace("\"\"", "''"),
                _ => string(value),
            };
            lines.push([" SET ", &quoted(name), " TO ", &value].concat());
        }
        lines.push(self.unquoted_body().unwrap_or_else(|| {
            let mut tag = format!("${}", self.kind.name());
            while self.source.contains(&tag) {
                tag.push('x');
            }
            format!("AS {tag}${}{tag}$", self.source)
        }));
        lines.join("\n") + "\n"
    }

    fn aggregate_clauses(
        &self,
        own: &super::aggregate::UserAggregate,
        type_text: TypeText<'_>,
    ) -> Vec<String> {
        let clauses = [
            Some(format!("SFUNC = {}", qualified(&own.transition.name))),
            Some(format!("STYPE = {}", type_text(&own.state))),
            own.initial
                .as_ref()
                .map(|text| format!("INITCOND = '{}'", text.replace('\'', "''"))),
            own.finish
                .as_ref()
                .map(|own| format!("FINALFUNC = {}", qualified(&own.name))),
            own.has_extra.then(|| "FINALFUNC_EXTRA".to_owned()),
            (self.attributes.parallel == Parallel::Safe).then(|| "PARALLEL = SAFE".to_owned()),
            (self.attributes.parallel == Parallel::Restricted)
                .then(|| "PARALLEL = RESTRICTED".to_owned()),
        ];
        clauses.into_iter().flatten().collect()
    }

    /// The attributes that are not the default, each after a blank.
    fn attributes_text(&self) -> String {
        let attributes = &self.attributes;
        let words = [
            (attributes.volatility == Volatility::Immutable, " IMMUTABLE"),
            (attributes.volatility == Volatility::Stable, " STABLE"),
            (attributes.parallel == Parallel::Safe, " PARALLEL SAFE"),
            (
                attributes.parallel == Parallel::Restricted,
                " PARALLEL RESTRICTED",
            ),
            (attributes.is_strict, " STRICT"),
            (attributes.is_security_definer, " SECURITY DEFINER"),
            (attributes.is_leakproof, " LEAKPROOF"),
        ];
        let words = words.into_iter().filter(|(is_set, _)| *is_set);
        let mut text: String = words.map(|(_, words)| words).collect();
        text.extend(
            attributes
                .cost
                .filter(|cost| *cost != 100.0)
                .map(|cost| format!(" COST {cost}")),
        );
        text.extend(attributes.rows.map(|rows| format!(" ROWS {rows}")));
        text
    }
}

fn named(parameter: &Parameter, type_text: TypeText<'_>) -> String {
    let of = type_text(&parameter.declared);
    match &parameter.name {
        Some(name) => format!("{} {of}", quoted(name)),
        None => of,
    }
}
