//! The forms of function calls: aggregates, windows, and the functions with keywords.

use nodedb_expr::name::PG_CATALOG;
use nodedb_sql::extension::{self, Exclusion};
use nodedb_types::quote::quoted;
use sqlparser::ast::{
    self, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, TrimWhereField, WindowFrameBound,
};

use super::analyzer::{Analyzer, Columns, name, schema_and_name};
use super::call::Call;
use super::cast::untyped;
use super::query::{direction, sort_key};
use super::signatures::TABLE;
use super::tree::{Class, Node, Piece, joined, listed, text};
use super::types::{BOOL, INT4, INT8, Type};

/// The words that stand for a value of the session, with their types.
const SESSION_VALUES: [(&str, &str); 11] = [
    ("CURRENT_CATALOG", "name"),
    ("CURRENT_DATE", "date"),
    ("CURRENT_ROLE", "name"),
    ("CURRENT_SCHEMA", "name"),
    ("CURRENT_TIME", "timetz"),
    ("CURRENT_TIMESTAMP", "timestamptz"),
    ("CURRENT_USER", "name"),
    ("LOCALTIME", "time"),
    ("LOCALTIMESTAMP", "timestamp"),
    ("SESSION_USER", "name"),
    ("USER", "name"),
];

/// The analyzed arguments of a call.
#[derive(Default)]
struct Arguments {
    values: Vec<Node>,
    names: Vec<Option<String>>,
    is_variadic: bool,
    /// Whether the call is written as `count(*)`.
    is_star: bool,
}

impl Call {
    /// The function's name and the opening parenthesis.
    fn opening(&self, name: &str) -> String {
        let schema = self.qualifier.as_ref().map(|own| quoted(own) + ".");
        // These are keywords only in our parser, and need no quotes before a parenthesis.
        let name = match name {
            "replace" | "unnest" => name.to_owned(),
            _ => quoted(name),
        };
        format!("{}{name}(", schema.unwrap_or_default())
    }

    /// Prints the arguments without their implicit casts. `words` has the text before each of them.
    fn with_keywords(self, words: &[&str], end: &str) -> Node {
        let pairs = words.iter().zip(&self.arguments);
        let pieces = pairs.flat_map(|(words, node)| [text(*words), node.plain()]);
        let pieces = pieces.chain([text(end)]).collect();
        Node::form(Class::Call, self.returns, pieces)
    }
}

pub(super) fn unnamed(list: &[FunctionArg]) -> Option<Vec<&Expr>> {
    let all = list.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(e)) => Some(e),
        _ => None,
    });
    all.collect()
}

impl Analyzer<'_> {
    /// Analyzes a word such as `current_date`, with its optional precision. `None` for any other name.
    pub fn session_value(&self, word: &ast::Ident, digits: Option<&Expr>) -> Option<Node> {
        let is_it = |own: &&(&str, &str)| own.0.eq_ignore_ascii_case(&word.value);
        let (words, of) = SESSION_VALUES
            .iter()
            .find(is_it)
            .filter(|_| word.quote_style.is_none())?;
        let words = match digits {
            Some(digits) => format!("{words}({})", super::cast::signed_number(digits)?),
            None => (*words).to_owned(),
        };
        Some(Node::form(
            Class::Keyword,
            Type::named(of),
            vec![text(words)],
        ))
    }

    /// Makes a call of a function of `pg_catalog`.
    pub fn plain_call(&self, name: &str, arguments: Vec<Node>) -> Option<Node> {
        let call = self.system_call(name, arguments)?;
        let pieces = listed(&call.opening(name), &call.arguments, ")");
        Some(Node::form(Class::Call, call.returns, pieces))
    }

    pub fn function(&mut self, call: &ast::Function) -> Option<Node> {
        if call.parameters != FunctionArguments::None || call.null_treatment.is_some() {
            return None;
        }
        let word = match &call.name.0[..] {
            [only] => only.as_ident().filter(|own| own.quote_style.is_none()),
            _ => None,
        };
        let list = match &call.args {
            FunctionArguments::None => return self.session_value(word?, None),
            FunctionArguments::Subquery(query) => {
                word.filter(|own| own.value.eq_ignore_ascii_case("array"))?;
                let (query, columns) = self.subquery(query)?;
                let pieces = vec![text("ARRAY("), query, text(")")];
                let of = columns.first()?.1.without_modifier().array();
                return Some(Node::form(Class::Test, of, pieces));
            }
            FunctionArguments::List(list) => list,
        };
        if let Some(word) = word {
            let upper = word.value.to_ascii_uppercase();
            match (&*upper, unnamed(&list.args).as_deref()) {
                ("COALESCE" | "GREATEST" | "LEAST" | "GROUPING" | "NULLIF" | "NORMALIZE", all) => {
                    return self.keyword_call(&upper, all?);
                }
                (_, Some([digits])) if let Some(value) = self.session_value(word, Some(digits)) => {
                    return Some(value);
                }
                _ => {}
            }
        }
        self.ordinary_call(call, list)
    }

    /// The constructs that have the syntax of a call.
    fn keyword_call(&mut self, word: &str, arguments: &[&Expr]) -> Option<Node> {
        if let ("NORMALIZE", [operand, form @ ..]) = (word, arguments) {
            let end = match form {
                [] => ")".to_owned(),
                [Expr::Identifier(form)] => format!(", {})", name(form)?.to_uppercase()),
                _ => return None,
            };
            let operand = self.expr(operand)?;
            let call = self.system_call("normalize", vec![operand])?;
            return Some(call.with_keywords(&["NORMALIZE("], &end));
        }
        let nodes = self.exprs(arguments.iter().copied())?;
        let (class, nodes, of) = match word {
            "GROUPING" => (Class::Closed, nodes, INT4),
            "NULLIF" => {
                let nodes = self.operator("=", nodes)?.arguments;
                let of = nodes.first()?.of.clone();
                (Class::Keyword, nodes, of)
            }
            _ => {
                let (nodes, of) = self.unified(nodes)?;
                (Class::Keyword, nodes, of.without_modifier())
            }
        };
        Some(Node::form(
            class,
            of,
            listed(&format!("{word}("), &nodes, ")"),
        ))
    }

    fn arguments(&mut self, list: &[FunctionArg]) -> Option<Arguments> {
        let mut all = Arguments::default();
        for argument in list {
            let (label, value) = match argument {
                FunctionArg::Unnamed(value) => (None, value),
                FunctionArg::Named { name: own, arg, .. }
                | FunctionArg::ExprNamed {
                    name: Expr::Identifier(own),
                    arg,
                    ..
                } => (Some(name(own)?), arg),
                FunctionArg::ExprNamed { .. } => return None,
            };
            all.values.push(match value {
                FunctionArgExpr::Expr(e) => {
                    let array = extension::variadic(e);
                    all.is_variadic |= array.is_some();
                    self.expr(array.unwrap_or(e))?
                }
                FunctionArgExpr::QualifiedWildcard(relation) => self.whole_row(relation)?,
                FunctionArgExpr::Wildcard if list.len() == 1 => {
                    all.is_star = true;
                    continue;
                }
                _ => return None,
            });
            all.names.push(label);
        }
        Some(all)
    }

    /// Resolves a call. Returns it with the text of its first `count` arguments.
    fn resolved_call(
        &self,
        (schema, own): &(Option<String>, String),
        given: Arguments,
        count: usize,
    ) -> Option<(Call, Vec<Piece>)> {
        let names = &given.names;
        let call = self.call(
            schema.as_deref(),
            own,
            given.values,
            names,
            given.is_variadic,
        )?;
        let argument = |(at, node): (usize, &Node)| {
            let is_list = call.is_variadic && at + 1 == call.arguments.len();
            let label = names.get(at).and_then(Option::as_ref);
            let label = label.map(|label| text(quoted(label) + " => "));
            let before = is_list.then(|| text("VARIADIC ")).into_iter().chain(label);
            before.chain([node.shown()]).collect::<Vec<_>>()
        };
        let pieces = if given.is_star {
            vec![text("*")]
        } else {
            joined(
                call.arguments.iter().take(count).enumerate().map(argument),
                ", ",
            )
        };
        Some((call, pieces))
    }

    /// Analyzes a call in `FROM`. Also returns the function's output parameters.
    pub fn table_call(
        &mut self,
        function: &(Option<String>, String),
        list: &[FunctionArg],
    ) -> Option<(Node, Columns)> {
        let given = self.arguments(list)?;
        let (call, arguments) = self.resolved_call(function, given, usize::MAX)?;
        let pieces = [
            vec![text(call.opening(&function.1))],
            arguments,
            vec![text(")")],
        ];
        Some((
            Node::form(Class::Call, call.returns, pieces.concat()),
            call.outputs,
        ))
    }

    /// Returns the type that a call with one argument is a cast to, as in `text(x)`.
    fn cast_called(
        &self,
        (schema, own): &(Option<String>, String),
        given: &[Node],
    ) -> Option<Type> {
        let ([operand], None | Some(PG_CATALOG)) = (given, schema.as_deref()) else {
            return None;
        };
        // `hstore(row)` is no cast.
        if own == "hstore" && !operand.of.is_unknown() {
            return None;
        }
        let to = Type::built_in(own).filter(|to| TABLE.category(to) != "R")?;
        let is_routine = !self
            .snapshot
            .catalog
            .routines_named(&own.as_str().into())
            .is_empty();
        (!is_routine && !TABLE.is_converted(&operand.of.underlying(), &to)).then_some(to)
    }

    fn ordinary_call(
        &mut self,
        written: &ast::Function,
        list: &ast::FunctionArgumentList,
    ) -> Option<Node> {
        let (function, mut given) = (schema_and_name(&written.name)?, self.arguments(&list.args)?);
        if let Some(to) = self.cast_called(&function, &given.values) {
            return self.cast(given.values.pop()?, &to, false);
        }
        let (direct, ordered) = (given.values.len(), &written.within_group);
        given
            .values
            .extend(self.exprs(ordered.iter().map(|key| &key.expr))?);
        let (call, arguments) = self.resolved_call(&function, given, direct)?;
        let mut pieces = vec![text(call.opening(&function.1))];
        if list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct) {
            pieces.push(text("DISTINCT "));
        }
        pieces.extend(arguments);
        match &list.clauses[..] {
            [] => {}
            [ast::FunctionArgumentClause::OrderBy(keys)] => {
                pieces.push(text(" ORDER BY "));
                pieces.extend(self.order_by(keys, &call.arguments)?);
            }
            _ => return None,
        }
        if !ordered.is_empty() {
            let keys = call.arguments.get(direct..)?.iter().zip(ordered);
            let keys = keys.map(|(node, key)| {
                let node = self.resolved(node.clone())?;
                Some([sort_key(&node), vec![direction(key)?]].concat())
            });
            pieces.push(text(") WITHIN GROUP (ORDER BY "));
            pieces.extend(joined(keys.collect::<Option<Vec<_>>>()?, ", "));
        }
        if let Some(condition) = &written.filter {
            pieces.extend([
                text(") FILTER (WHERE "),
                self.typed(condition, &BOOL)?.plain(),
            ]);
        }
        pieces.push(text(")"));
        match &written.over {
            None => {}
            Some(ast::WindowType::NamedWindow(own)) => {
                pieces.push(text(format!(" OVER {}", quoted(&name(own)?))));
            }
            Some(ast::WindowType::WindowSpec(window)) => {
                pieces.push(text(" OVER "));
                pieces.extend(self.window(window)?);
            }
        }
        Some(Node::form(Class::Call, call.returns, pieces))
    }

    /// Analyzes the sort keys of an aggregate or a window. A key that is also among `arguments` gets that argument's casts.
    fn order_by(&mut self, keys: &[ast::OrderByExpr], arguments: &[Node]) -> Option<Vec<Piece>> {
        let (mut seen, mut printed) = (Vec::new(), Vec::new());
        for key in keys {
            let node = self.expr(&key.expr).and_then(|own| self.resolved(own))?;
            let same = arguments
                .iter()
                .find(|own| *own.without_implicit_casts() == node);
            let node = same.cloned().unwrap_or(node);
            if !seen.contains(&(
                node.clone(),
                key.options.sort == Some(ast::OrderBySort::Desc),
            )) {
                printed.push([sort_key(&node), vec![direction(key)?]].concat());
                seen.push((node, key.options.sort == Some(ast::OrderBySort::Desc)));
            }
        }
        Some(joined(printed, ", "))
    }

    /// Analyzes the definition of a window, and returns it in parentheses.
    pub fn window(&mut self, window: &ast::WindowSpec) -> Option<Vec<Piece>> {
        let (base, exclusion) = extension::window_base(window);
        let mut parts = Vec::new();
        if let Some(base) = base {
            parts.push(vec![text(quoted(&name(&base)?))]);
        }
        if !window.partition_by.is_empty() {
            let mut keys = Vec::new();
            for key in self.exprs(&window.partition_by)? {
                let key = sort_key(&self.resolved(key)?);
                if !keys.contains(&key) {
                    keys.push(key);
                }
            }
            parts.push([vec![text("PARTITION BY ")], joined(keys, ", ")].concat());
        }
        if !window.order_by.is_empty() {
            parts.push(
                [
                    vec![text("ORDER BY ")],
                    self.order_by(&window.order_by, &[])?,
                ]
                .concat(),
            );
        }
        if let Some(frame) = &window.window_frame {
            let between = if frame.end_bound.is_some() {
                " BETWEEN"
            } else {
                ""
            };
            parts.push(vec![text(format!("{}{between}", frame.units))]);
            parts.push(self.frame_bound(&frame.start_bound, frame.units)?);
            if let Some(end) = &frame.end_bound {
                parts.extend([vec![text("AND")], self.frame_bound(end, frame.units)?]);
            }
        }
        parts.extend(exclusion.and_then(|own| match own {
            Exclusion::NoOthers => None,
            Exclusion::CurrentRow => Some(vec![text("EXCLUDE CURRENT ROW")]),
            Exclusion::Group => Some(vec![text("EXCLUDE GROUP")]),
            Exclusion::Ties => Some(vec![text("EXCLUDE TIES")]),
        }));
        Some([vec![text("(")], joined(parts, " "), vec![text(")")]].concat())
    }

    fn frame_bound(
        &mut self,
        bound: &WindowFrameBound,
        units: ast::WindowFrameUnits,
    ) -> Option<Vec<Piece>> {
        let (offset, word) = match bound {
            WindowFrameBound::Preceding(Some(offset)) => (offset, " PRECEDING"),
            WindowFrameBound::Following(Some(offset)) => (offset, " FOLLOWING"),
            other => return Some(vec![text(other.to_string())]),
        };
        let node = match units {
            // An untyped offset would get its type from the sort key.
            ast::WindowFrameUnits::Range => self.expr(offset).filter(|own| !own.of.is_unknown())?,
            _ => self.typed(offset, &INT8)?,
        };
        Some(vec![node.plain(), text(word)])
    }

    fn written_call(&mut self, name: &str, arguments: &[&Expr]) -> Option<Call> {
        let arguments = self.exprs(arguments.iter().copied())?;
        self.system_call(name, arguments)
    }

    /// The functions that have a node of their own in the syntax tree.
    pub fn special_call(&mut self, e: &Expr) -> Option<Node> {
        match e {
            Expr::AtTimeZone {
                timestamp,
                time_zone,
            } => {
                let call = self.written_call("timezone", &[time_zone, timestamp])?;
                let [zone, time] = [0, 1].map(|at| call.arguments[at].guarded(false));
                let pieces = vec![text("("), time, text(" AT TIME ZONE "), zone, text(")")];
                Some(Node::form(Class::Call, call.returns, pieces))
            }
            Expr::Extract { field, expr, .. } => {
                let field = field.to_string().trim_matches('\'').to_lowercase();
                let is_word = field.chars().all(|c| c.is_ascii_lowercase() || c == '_');
                let arguments = vec![untyped(Some(&field)), self.expr(expr)?];
                let mut call = self.system_call("extract", arguments).filter(|_| is_word)?;
                call.arguments.remove(0);
                Some(call.with_keywords(&[&format!("EXTRACT({field} FROM ")], ")"))
            }
            Expr::IsNormalized {
                expr,
                form,
                negated,
            } => {
                let operand = self
                    .written_call("is_normalized", &[expr])?
                    .arguments
                    .pop()?;
                let form = form.map(|form| format!(" {form}")).unwrap_or_default();
                let end = text(format!(" IS{form} NORMALIZED)"));
                let pieces = vec![text("("), operand.guarded(false), end];
                Some(Node::form(Class::Call, BOOL, pieces).negated_if(*negated))
            }
            Expr::Position { expr, r#in } => {
                let mut call = self.written_call("position", &[r#in, expr])?;
                call.arguments.reverse();
                Some(call.with_keywords(&["POSITION((", ") IN ("], "))"))
            }
            Expr::Overlay {
                expr,
                overlay_what,
                overlay_from,
                overlay_for,
            } => {
                let mut arguments = vec![&**expr, &**overlay_what, &**overlay_from];
                arguments.extend(overlay_for.as_deref());
                let call = self.written_call("overlay", &arguments)?;
                Some(call.with_keywords(&["OVERLAY(", " PLACING ", " FROM ", " FOR "], ")"))
            }
            Expr::Substring { .. } => self.substring(e),
            _ => self.trim(e),
        }
    }

    fn substring(&mut self, e: &Expr) -> Option<Node> {
        let Expr::Substring {
            expr,
            substring_from,
            substring_for,
            special: has_commas,
            ..
        } = e
        else {
            return None;
        };
        let mut arguments = vec![self.expr(expr)?];
        arguments.push(match substring_from {
            Some(from) => self.expr(from)?,
            None => self.number("1")?,
        });
        if let Some(count) = substring_for {
            let count = self.expr(count)?;
            arguments.push(match substring_from {
                Some(_) => count,
                None => self.cast(count, &INT4, false)?,
            });
        }
        if *has_commas {
            return self.plain_call("substring", arguments);
        }
        let call = self.system_call("substring", arguments.clone())?;
        match (call.arguments[1].of.name(), call.arguments.len()) {
            ("text", 2) => self.plain_call("substring", arguments),
            ("text", _) => Some(call.with_keywords(&["SUBSTRING(", " SIMILAR ", " ESCAPE "], ")")),
            _ => Some(call.with_keywords(&["SUBSTRING(", " FROM ", " FOR "], ")")),
        }
    }

    fn trim(&mut self, e: &Expr) -> Option<Node> {
        let Expr::Trim {
            trim_where,
            trim_what,
            expr,
            trim_characters,
        } = e
        else {
            return None;
        };
        let (name, side) = match trim_where {
            None | Some(TrimWhereField::Both) => ("btrim", "BOTH"),
            Some(TrimWhereField::Leading) => ("ltrim", "LEADING"),
            Some(TrimWhereField::Trailing) => ("rtrim", "TRAILING"),
        };
        let mut arguments = vec![&**expr];
        arguments.extend(trim_what.as_deref());
        arguments.extend(trim_characters.iter().flatten());
        let mut call = self.written_call(name, &arguments)?;
        call.arguments.reverse();
        let from = if call.arguments.len() == 1 {
            "FROM "
        } else {
            ""
        };
        Some(call.with_keywords(&[&format!("TRIM({side} {from}"), " FROM "], ")"))
    }
}
