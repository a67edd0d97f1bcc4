//! Says what may stand at the cursor, from the tokens of the statement around it.
//!
//! Text that is being typed rarely parses, so this looks at the last few words, the enclosing parenthesis, and the
//! relations that the statement names on either side of the cursor.

use super::Names;
use super::words::{self, is_keyword, list};
use crate::shell::commands::{self, Argument, COMMANDS};
use crate::shell::input::is_command;
use crate::split::{self, Kind, Token};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Relation {
    pub schema: Option<String>,
    pub name: String,
    /// The relation's alias, or its name if it has no alias.
    pub alias: String,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Wanted {
    /// Keywords, which are offered in the letter case that the user types.
    Keywords(Vec<String>),
    /// Words that are offered unchanged.
    Words(Vec<String>),
    /// Names that the statement itself defines.
    Aliases(Vec<String>),
    /// Names of catalog objects in the given schema, or else in the search path.
    Names(Names, Option<String>),
    /// Function names, each completed with an opening parenthesis.
    Calls(Option<String>),
    /// Schema names, each completed with a dot.
    Qualifiers,
    Columns(Relation),
    /// Conditions that join a relation to the earlier ones.
    Join(Relation, Vec<Relation>),
    Files,
}

/// The words after which the name of an existing object follows.
#[rustfmt::skip]
const OBJECTS: &[(&str, Names)] = &[
    ("table", Names::Relations), ("collection", Names::Relations), ("view", Names::Views), ("index", Names::Indexes),
    ("sequence", Names::Sequences), ("function", Names::Functions), ("procedure", Names::Functions),
    ("call", Names::Functions), ("type", Names::Types), ("domain", Names::Types), ("schema", Names::Schemas),
    ("role", Names::Roles), ("user", Names::Roles), ("database", Names::Databases), ("stream", Names::Streams),
    ("topic", Names::Topics), ("graph", Names::Graphs),
];
const BEFORE_RELATION: &[&str] = &[
    "from",
    "join",
    "into",
    "update",
    "truncate",
    "references",
    "describe",
    "copy",
    "lock",
];
const CLAUSES: &[&str] = &[
    "select",
    "from",
    "where",
    "by",
    "having",
    "set",
    "returning",
    "values",
    "limit",
    "truncate",
];

/// Decides what can be completed at the cursor. Returns the offset at which the current word starts, and the kinds of
/// suggestion in menu order.
pub(super) fn at(text: &str, cursor: usize) -> (usize, Vec<Wanted>) {
    let mut begin = 0;
    // Skips the statements and commands that end before the cursor.
    loop {
        begin = cursor - text[begin..cursor].trim_start().len();
        let rest = &text[begin..cursor];
        let command = match split::first_boundary(rest, true) {
            _ if is_command(rest) || rest == "." => 0,
            Some(end) if end.is(";") => {
                begin += end.end();
                continue;
            }
            Some(backslash) => backslash.start,
            None => break,
        };
        match rest[command..].find('\n') {
            Some(end) => begin += command + end,
            None if rest[command..].starts_with("\\copy ") => {
                begin += command + 1;
                break;
            }
            None => {
                let (start, wanted) = in_command(&rest[command..]);
                return (begin + command + start, wanted);
            }
        }
    }
    let rest = &text[begin..];
    let sql = &rest[..split::end_of_statement(rest).unwrap_or(rest.len())];
    let (start, wanted) = in_statement(sql, (cursor - begin).min(sql.len()));
    (begin + start, wanted)
}

fn in_command(line: &str) -> (usize, Vec<Wanted>) {
    let Some((before, typed)) = line.rsplit_once(' ') else {
        let names = COMMANDS.iter().flat_map(|command| command.names);
        return (
            0,
            vec![Wanted::Words(names.map(|n| (*n).to_owned()).collect())],
        );
    };
    let start = line.len() - typed.trim_start_matches('\'').len();
    let before = list(before);
    let words = |words: &[&str]| Wanted::Words(list(&words.join(" ")));
    let argument = commands::find(&before[0]).map(|(command, _)| command.completion);
    let wanted = match (argument, before.get(1).map(String::as_str)) {
        (Some(Argument::Names(kind)), None) => match typed.split_once('.') {
            Some((schema, name)) => {
                let schema = Some(schema.trim_matches('"').to_owned());
                return (line.len() - name.len(), vec![Wanted::Names(kind, schema)]);
            }
            None => Wanted::Names(kind, None),
        },
        (Some(Argument::Words(all)), None) => words(all),
        (Some(Argument::Words(_)), Some("pager" | "truncate")) => words(commands::SWITCH),
        (Some(Argument::Words(_)), Some("expanded")) => words(commands::EXPANDED),
        (Some(Argument::Format), None) | (Some(Argument::Words(_)), Some("format")) => {
            Wanted::Words(commands::format_names())
        }
        (Some(Argument::File), _) => Wanted::Files,
        (Some(Argument::Statement), _) => Wanted::Keywords(words::next_of_statement(&list(
            &before[1..].join(" ").to_ascii_lowercase(),
        ))),
        _ => return (start, Vec::new()),
    };
    (start, vec![wanted])
}

/// The name that a token stands for.
fn name_of(token: &Token<'_>) -> Option<String> {
    match token.kind {
        Kind::Word => Some(token.text.to_ascii_lowercase()),
        Kind::QuotedName if !token.is_open => {
            Some(token.text[1..token.text.len() - 1].replace("\"\"", "\""))
        }
        _ => None,
    }
}

fn is_any(token: &Token<'_>, words: &[&str]) -> bool {
    words.iter().any(|word| token.is(word))
}

fn in_statement(sql: &str, cursor: usize) -> (usize, Vec<Wanted>) {
    let last = split::tokens(&sql[..cursor]).last();
    let start = match last {
        Some(token) if token.kind == Kind::Word || token.is_open && token.kind != Kind::Comment => {
            token.start
        }
        Some(token) if token.kind == Kind::Comment || token.kind == Kind::Number => {
            return (cursor, Vec::new());
        }
        _ => cursor,
    };
    let mut before = Vec::from_iter(split::words(&sql[..start]));
    if sql[start..cursor].starts_with('\'') {
        let wanted = match &before[..] {
            [.., option, equals] if option.is("engine") && equals.is("=") => {
                vec![Wanted::Words(list(words::ENGINES))]
            }
            [.., last] if is_any(last, &["from", "to", "join"]) => vec![Wanted::Files],
            _ => Vec::new(),
        };
        return (start + 1, wanted);
    }
    // The word at the cursor is not an alias yet.
    let after = split::words(&sql[cursor..]);
    let all = Vec::from_iter(before.iter().copied().chain(after));
    let relations = relations(&all, before.len());
    let qualifier = match &before[..] {
        [.., name, dot] if dot.is(".") => name_of(name),
        _ => None,
    };
    if qualifier.is_some() {
        before.truncate(before.len() - 2);
    }
    let prefixes = ["explain", "analyze", "verbose", "why"];
    let skipped = match before.first() {
        Some(first) if first.is("explain") => {
            before.iter().take_while(|t| is_any(t, &prefixes)).count()
        }
        _ => 0,
    };
    let context = Context {
        before: &before[skipped..],
        relations,
        is_blank: start == cursor,
    };
    let mut wanted = match qualifier {
        Some(name) => context.qualified(name),
        None => context.wanted(),
    };
    if skipped == 1 && before.len() == 1 {
        wanted.insert(0, Wanted::Keywords(list("analyze why")));
    }
    (start, wanted)
}

/// The relations that a statement names. The cursor stands before the token at `cursor`.
fn relations(tokens: &[Token<'_>], cursor: usize) -> Vec<Relation> {
    let mut found = Vec::new();
    let is_definition = tokens.first().is_some_and(|first| first.is("create"));
    // For each open parenthesis, whether a comma is followed by a relation.
    let mut in_from = vec![false];
    for (at, token) in tokens.iter().enumerate() {
        match token.text {
            "(" => in_from.push(false),
            ")" if in_from.len() > 1 => drop(in_from.pop()),
            _ => {}
        }
        let is_list = in_from.last_mut().expect("the outermost level stays");
        if is_any(token, CLAUSES) {
            *is_list = token.is("from");
        }
        let introduces = is_any(token, BEFORE_RELATION)
            || is_any(token, &["table", "collection", "using"]) && !is_definition
            || token.is("on") && is_definition && found.is_empty()
            || token.is(",") && *is_list;
        let name = |at: usize| tokens.get(at).filter(|_| at != cursor).and_then(name_of);
        let is = |at: usize, text| tokens.get(at).is_some_and(|token| token.is(text));
        let Some(first) = name(at + 1).filter(|_| introduces) else {
            continue;
        };
        let (schema, own, next) = match name(at + 3) {
            Some(second) if is(at + 2, ".") => (Some(first), second, at + 4),
            _ => (None, first, at + 2),
        };
        let alias = if is(next, "as") {
            name(next + 1)
        } else {
            name(next).filter(|_| !is_keyword(tokens[next].text))
        };
        found.push(Relation {
            schema,
            alias: alias.unwrap_or_else(|| own.clone()),
            name: own,
        });
    }
    found
}

struct Context<'a> {
    /// The statement up to the word at the cursor, without `EXPLAIN`.
    before: &'a [Token<'a>],
    relations: Vec<Relation>,
    /// Nothing of the word is typed yet.
    is_blank: bool,
}

impl Context<'_> {
    fn has(&self, word: &str) -> bool {
        self.before.iter().any(|token| token.is(word))
    }

    fn begins(&self, words: &[&str]) -> bool {
        self.before
            .first()
            .is_some_and(|first| is_any(first, words))
    }

    /// The token `count` places before the cursor, from 1.
    fn back_is(&self, count: usize, words: &[&str]) -> bool {
        let token = self.before.iter().rev().nth(count - 1);
        token.is_some_and(|token| is_any(token, words))
    }

    /// The position of the parenthesis that is open at the cursor, and the last clause inside of it.
    fn level(&self) -> (Option<usize>, Option<&Token<'_>>) {
        let (mut depth, mut clause) = (0, None);
        for (at, token) in self.before.iter().enumerate().rev() {
            depth += i64::from(token.is(")")) - i64::from(token.is("("));
            if depth < 0 {
                return (Some(at), clause);
            }
            if depth == 0 && is_any(token, CLAUSES) {
                clause = clause.or(Some(token));
            }
        }
        (None, clause)
    }

    /// The kind of object whose name is expected.
    fn object(&self) -> Option<Names> {
        let is_guarded = self.back_is(1, &["exists"]) && self.back_is(2, &["if"]);
        let back = if is_guarded { 3 } else { 1 };
        let is = |words: &[&str]| self.back_is(back, words);
        let (open, clause) = self.level();
        let is_grant = self.begins(&["grant", "revoke"]);
        if is_grant && is(&["to", "from"]) || is(&["to"]) && self.back_is(2, &["owner"]) {
            return Some(Names::Roles);
        }
        if is(&["extension"]) {
            return Some(Names::Extensions);
        }
        // As in `extract(year FROM day)`.
        let is_argument = open.is_some()
            && !self.before[open.unwrap_or(0)..]
                .iter()
                .any(|t| t.is("select"));
        let is_action = is(&["update"])
            && self.back_is(2, &["do", "for", "on", "before", "after", "or", "then"]);
        if is(BEFORE_RELATION)
            && !is_action
            && !(is(&["from"]) && (is_argument || self.back_is(2, &["distinct"])))
            || is(&[","]) && clause.is_some_and(|clause| is_any(clause, &["from", "truncate"]))
            || is(&["on"])
                && (is_grant
                    || self.begins(&["create", "drop"]) && !self.has("join") && open.is_none())
        {
            return Some(Names::Relations);
        }
        if is(&["using"]) && self.begins(&["create"]) && self.has("index") {
            return Some(Names::IndexMethods);
        }
        if is(&["("]) && self.back_is(2, &["graph_table"]) {
            return Some(Names::Graphs);
        }
        let names_object = self.before.len() <= 6 && !self.begins(&["create", "select"])
            || self.back_is(2, &["from", "on", "execute"])
            || self.begins(&["alter"]);
        let found = OBJECTS.iter().find(|(word, _)| names_object && is(&[word]));
        found.map(|(_, kind)| *kind)
    }

    /// After `name.`.
    fn qualified(&self, name: String) -> Vec<Wanted> {
        if let Some(kind) = self.object() {
            return vec![Wanted::Names(kind, Some(name))];
        }
        match self
            .relations
            .iter()
            .find(|relation| relation.alias == name)
        {
            Some(relation) => vec![Wanted::Columns(relation.clone())],
            None => vec![Wanted::Calls(Some(name))],
        }
    }

    fn columns(&self, count: usize) -> Vec<Wanted> {
        let relations = self.relations.iter().take(count);
        relations.cloned().map(Wanted::Columns).collect()
    }

    fn wanted(&self) -> Vec<Wanted> {
        let modifiers = ["or", "replace", "unique", "temporary", "temp", "unlogged"];
        let leading = self
            .before
            .iter()
            .filter(|token| !is_any(token, &modifiers));
        let leading = Vec::from_iter(leading.map(|token| token.text.to_ascii_lowercase()));
        let next = words::next_of_statement(&leading);
        let mut wanted = Vec::new();
        if !next.is_empty() {
            wanted.push(Wanted::Keywords(next));
        }
        if self.before.len() == 1 && self.begins(&["set", "show", "reset"])
            || self.before.len() == 2
                && self.begins(&["set"])
                && self.back_is(1, &["local", "session"])
        {
            wanted.insert(0, Wanted::Names(Names::Settings, None));
        } else if self.begins(&["copy"])
            && self.back_is(1, &["from", "to"])
            && self.level().0.is_none()
        {
            wanted.extend([Wanted::Files, Wanted::Keywords(list("stdin stdout"))]);
        } else if let Some(kind) = self.object() {
            wanted.insert(0, Wanted::Names(kind, None));
            if kind == Names::Relations {
                let is_cte = |three: &&[Token<'_>]| three[1].is("as") && three[2].is("(");
                let ctes = self
                    .before
                    .windows(3)
                    .filter(is_cte)
                    .filter_map(|three| name_of(&three[0]));
                wanted.extend([Wanted::Aliases(ctes.collect()), Wanted::Qualifiers]);
            }
        }
        if wanted.is_empty() {
            wanted = self.in_list().unwrap_or_else(|| self.in_expression());
        }
        wanted
    }

    /// In the parenthesis of options, of column definitions, or of the columns of a table.
    fn in_list(&self) -> Option<Vec<Wanted>> {
        let (Some(open), None) = self.level() else {
            return None;
        };
        let opener = self.before[..open].last()?;
        let is_item = self.back_is(1, &["(", ","]);
        let is_second = self.back_is(2, &["(", ","]) && !is_item;
        let is_outermost = self.before[..open].iter().all(|token| !token.is("("));
        if is_any(opener, &["with", "set"]) && is_item {
            let (_, options) = words::OPTIONS.iter().find(|(word, _)| self.has(word))?;
            return Some(vec![Wanted::Words(list(options))]);
        }
        if self.begins(&["create"]) && is_second && is_outermost {
            return Some(if self.has("index") {
                vec![Wanted::Words(list(words::OPERATOR_CLASSES))]
            } else if self.back_is(1, &["primary", "foreign"]) {
                return None;
            } else {
                types()
            });
        }
        let lists_columns =
            self.begins(&["insert", "copy"]) || self.begins(&["create"]) && self.has("index");
        (lists_columns && is_item && !opener.is("values") && is_outermost).then(|| self.columns(1))
    }

    fn in_expression(&self) -> Vec<Wanted> {
        let Some(last) = self.before.last() else {
            return Vec::new();
        };
        let (open, clause) = self.level();
        let is_cast =
            open.is_some_and(|open| self.before[..open].last().is_some_and(|t| t.is("cast")));
        let is_new_column = self.back_is(2, &["add"]) && !is_keyword(last.text)
            || self.back_is(3, &["add"]) && self.back_is(2, &["column"]);
        if last.is(":") && self.back_is(2, &[":"])
            || last.is("as") && is_cast
            || last.is("returns")
            || is_new_column
        {
            return types();
        }
        if let Some((_, next)) = words::PAIRS.iter().find(|(word, _)| last.is(word)) {
            return vec![Wanted::Keywords(list(next))];
        }
        let is_assignment =
            clause.is_some_and(|clause| clause.is("set")) && is_any(last, &["set", ","]);
        if is_assignment || last.is("column") {
            return self.columns(1);
        }
        let operators = [
            "select",
            "where",
            "and",
            "or",
            "not",
            "by",
            "having",
            "on",
            "when",
            "then",
            "else",
            "case",
            "distinct",
            "returning",
            "like",
            "ilike",
            "between",
            "from",
            "default",
        ];
        let is_star = last.is("*") && self.back_is(2, &["select", ",", "."]);
        let is_operator = last.kind == Kind::Symbol && !is_any(last, &[")", "]"]) && !is_star;
        if !is_operator && !is_any(last, &operators) {
            return vec![Wanted::Keywords(list(words::AFTER_OPERAND))];
        }
        let mut wanted = Vec::new();
        if let (true, [earlier @ .., joined]) = (last.is("on"), &self.relations[..]) {
            wanted.push(Wanted::Join(joined.clone(), earlier.to_vec()));
        }
        wanted.extend(self.columns(usize::MAX));
        if self.relations.len() > 1 || !self.is_blank {
            wanted.push(Wanted::Aliases(
                self.relations.iter().map(|r| r.alias.clone()).collect(),
            ));
        }
        // Hundreds of functions would hide the columns.
        if !self.is_blank || self.relations.is_empty() {
            wanted.extend([
                Wanted::Keywords(list(words::BEFORE_OPERAND)),
                Wanted::Calls(None),
            ]);
        }
        wanted
    }
}

fn types() -> Vec<Wanted> {
    vec![
        Wanted::Words(list(words::TYPES)),
        Wanted::Names(Names::Types, None),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What comes first in the menu. `|` is the cursor.
    fn first(text: &str) -> String {
        let cursor = text.find('|').expect("a cursor");
        match at(&text.replace('|', ""), cursor).1.first() {
            Some(Wanted::Keywords(words) | Wanted::Words(words)) => words.join(" "),
            Some(Wanted::Columns(relation)) => format!("columns of {}", relation.name),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn the_context_decides() {
        for (text, expected) in [
            ("sel|", "select"),
            ("SELECT 1; CREATE MATERIALIZED |", "view"),
            ("EXPLAIN ANALYZE SELECT * FROM |", "Names(Relations, None)"),
            ("SELECT * FROM a, app.|", "Names(Relations, Some(\"app\"))"),
            (
                "SELECT o.| FROM people p JOIN app.orders AS o ON true",
                "columns of orders",
            ),
            ("SELECT na| FROM people", "columns of people"),
            (
                "SELECT extract(year FROM |) FROM people",
                "columns of people",
            ),
            (
                "SELECT * FROM \"People\" WHERE a = 1 AND |",
                "columns of People",
            ),
            ("SELECT * FROM people wh|", "where"),
            ("SELECT * FROM a JOIN b ON |", "Join("),
            ("INSERT INTO people (id, |", "columns of people"),
            ("UPDATE people SET a = 1, |", "columns of people"),
            ("DROP INDEX IF EXISTS |", "Names(Indexes"),
            ("CREATE INDEX ON |", "Names(Relations"),
            ("CREATE INDEX ON t USING |", "Names(IndexMethods"),
            ("CREATE INDEX ON t USING hnsw (|", "columns of t"),
            ("CREATE INDEX ON t USING hnsw (e |", "vector_cosine_ops"),
            (
                "CREATE INDEX ON t USING hnsw (e) WITH (|",
                "ef_construction",
            ),
            ("CREATE TABLE t (id |", "bigserial"),
            ("CREATE TABLE t (id int) WITH (engine = 'k|", "kv"),
            ("SELECT a::|", "bigserial"),
            ("SET |", "Names(Settings"),
            ("GRANT SELECT ON t TO |", "Names(Roles"),
            ("\\x on\n\\dt |", "Names(Relations"),
            ("SELECT 1 \\g |", "Files"),
            ("\\copy t FROM 'da|", "Files"),
            ("SELECT 'a FROM |", "None"),
            ("-- FROM |", "None"),
        ] {
            assert!(first(text).contains(expected), "{text}: {}", first(text));
        }
    }

    #[test]
    fn any_position_of_any_text_is_safe() {
        let text = "é; \\d \"é\".é\n.x\n\\copy é) from 'é';select (é.\"é\" /*é*/ $é$ \\ ";
        let ends = || (0..=text.len()).filter(|at| text.is_char_boundary(*at));
        for (begin, cursor) in ends().flat_map(|begin| ends().map(move |at| (begin, at))) {
            if let Some(cursor) = cursor.checked_sub(begin) {
                let (start, _) = at(&text[begin..], cursor);
                assert!(text[begin..].get(start..cursor).is_some());
            }
        }
    }
}
