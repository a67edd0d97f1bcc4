//! SQLite's SQL as tokens, and its expressions in the target's dialect.
//!
//! Only spellings are translated. The target refuses what it does not know, such as SQLite's own functions.
//! [`difference`] finds what it accepts with another meaning.

use std::collections::{HashMap, HashSet};

use nodedb_types::quote::quoted;

use crate::dump::literal;

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Token {
    /// A key word or a name without quotes.
    Word(String),
    /// A name in any of SQLite's quotes.
    Quoted(String),
    String(String),
    /// A number, a blob literal or an operator, already in the SQL spelling of the target database.
    Other(String),
}

impl Token {
    /// Whether this token is the keyword or operator `text`.
    pub fn is(&self, text: &str) -> bool {
        matches!(self, Token::Word(own) | Token::Other(own) if own.eq_ignore_ascii_case(text))
    }
}

/// The tokens of a text that SQLite has accepted.
pub(super) fn tokens(mut sql: &str) -> Vec<Token> {
    let mut all = Vec::new();
    let is_letter = |c: char| c.is_alphanumeric() || "_$".contains(c) || !c.is_ascii();
    let run =
        |text: &str, wanted: &dyn Fn(char) -> bool| text.find(|c| !wanted(c)).unwrap_or(text.len());
    while let Some(first) = sql.chars().next() {
        let behind = |end: &str| sql.find(end).map_or(sql.len(), |at| at + end.len());
        let (token, length) = match first {
            _ if first.is_ascii_whitespace() => (None, 1),
            _ if sql.starts_with("--") => (None, behind("\n")),
            _ if sql.starts_with("/*") => (None, behind("*/")),
            '\'' | '"' | '`' | '[' => {
                let (text, length) = unquoted(sql, if first == '[' { ']' } else { first });
                let kind = if first == '\'' {
                    Token::String
                } else {
                    Token::Quoted
                };
                (Some(kind(text)), length)
            }
            'x' | 'X' if sql[1..].starts_with('\'') => {
                let (digits, length) = unquoted(&sql[1..], '\'');
                (
                    Some(Token::Other(format!(
                        "{}::bytea",
                        literal(&format!("\\x{digits}"))
                    ))),
                    1 + length,
                )
            }
            _ if first.is_ascii_digit()
                || first == '.' && sql[1..].starts_with(|c: char| c.is_ascii_digit()) =>
            {
                let is_digit = |c: char| c.is_ascii_alphanumeric() || c == '.';
                let mut length = run(sql, &is_digit);
                let hex = sql[..length]
                    .strip_prefix("0x")
                    .and_then(|digits| u64::from_str_radix(digits, 16).ok());
                if hex.is_none()
                    && sql[..length].ends_with(['e', 'E'])
                    && sql[length..].starts_with(['+', '-'])
                {
                    length += 1 + run(&sql[length + 1..], &is_digit);
                }
                let number = hex.map_or_else(
                    || sql[..length].to_owned(),
                    |bits| (bits as i64).to_string(),
                );
                (Some(Token::Other(number)), length)
            }
            _ if is_letter(first) => {
                let length = run(sql, &is_letter);
                (Some(Token::Word(sql[..length].to_owned())), length)
            }
            _ => {
                let long = ["->>", "->", "||", "==", "!=", "<>", "<=", ">=", "<<", ">>"];
                let operator = long
                    .into_iter()
                    .find(|own| sql.starts_with(own))
                    .unwrap_or(&sql[..1]);
                (
                    Some(Token::Other(operator.replace("==", "="))),
                    operator.len(),
                )
            }
        };
        all.extend(token);
        sql = &sql[length..];
    }
    all
}

/// The text between the first character and `quote`, which is doubled within it, and the length of the whole.
fn unquoted(sql: &str, quote: char) -> (String, usize) {
    let (mut text, mut characters) = (String::new(), sql.char_indices().skip(1).peekable());
    while let Some((at, c)) = characters.next() {
        if c == quote && characters.next_if(|(_, next)| *next == quote).is_none() {
            return (text, at + 1);
        }
        text.push(c);
    }
    (text, sql.len())
}

/// Returns the tokens inside the first pair of parentheses.
pub(super) fn enclosed(tokens: &[Token]) -> &[Token] {
    let start = tokens
        .iter()
        .position(|token| token.is("("))
        .map_or(tokens.len(), |at| at + 1);
    let mut depth = 1;
    let length = tokens[start..].iter().take_while(|token| {
        depth += i32::from(token.is("(")) - i32::from(token.is(")"));
        depth > 0
    });
    &tokens[start..start + length.count()]
}

/// Splits at the commas outside of parentheses.
pub(super) fn items(tokens: &[Token]) -> Vec<&[Token]> {
    let mut depth = 0;
    let is_comma = |token: &Token| {
        depth += i32::from(token.is("(")) - i32::from(token.is(")"));
        depth == 0 && token.is(",")
    };
    tokens.split(is_comma).collect()
}

/// Returns the first construct in a SQLite definition that the target database may accept but evaluate differently.
pub(super) fn difference(tokens: &[Token]) -> Option<String> {
    let is_positive = |part: &[Token]| matches!(part, [Token::Other(number)] if number.parse().is_ok_and(|n: f64| n > 0.0));
    let is_any = |token: &Token, all: &[&str]| all.iter().any(|own| token.is(own));
    // `||` binds more tightly than arithmetic in SQLite, and less tightly in the target.
    let meets_arithmetic = |side: &mut dyn Iterator<Item = &Token>, [open, close]: [&str; 2]| {
        let mut depth = 0;
        for token in side {
            depth += i32::from(token.is(open)) - i32::from(token.is(close));
            match depth {
                ..0 => break,
                0 if is_any(token, &[",", "=", "and", "or", "as", "from"]) => break,
                0 if is_any(token, &["+", "-", "*", "/", "%"]) => return true,
                _ => {}
            }
        }
        false
    };
    tokens.iter().enumerate().find_map(|(at, token)| {
        let (Token::Word(text) | Token::Other(text)) = token else {
            return None;
        };
        let rest = &tokens[at + 1..];
        let is_call = rest.first().is_some_and(|next| next.is("("));
        let differs = match &*text.to_ascii_lowercase() {
            "cast" if is_call => !enclosed(rest).last().is_some_and(|to| to.is("text")),
            "substr" | "substring" if is_call => !items(enclosed(rest))[1..]
                .iter()
                .all(|part| is_positive(part)),
            "round" | "random" | "log" | "format" => is_call,
            "/" | "%" => !rest.get(..1).is_some_and(is_positive),
            "->" | "->>" | "<<" | ">>" => true,
            "rtrim" => at > 0 && tokens[at - 1].is("collate"),
            "||" => {
                meets_arithmetic(&mut rest.iter(), ["(", ")"])
                    || meets_arithmetic(&mut tokens[..at].iter().rev(), [")", "("])
            }
            _ => false,
        };
        differs.then(|| text.clone())
    })
}

/// Maps the lowercase names of SQLite objects to their names in the target. SQLite ignores case even within quotes.
#[derive(Clone, Default)]
pub(super) struct Names {
    spelled: HashMap<String, String>,
    /// The columns that are booleans in the target.
    booleans: HashSet<String>,
}

impl Names {
    /// Adds a SQLite name to the map, and returns the quoted name to use in the target database. As in PostgreSQL, the name
    /// is lowercased unless it is quoted in `definition`.
    pub fn add(&mut self, name: &str, definition: &[Token]) -> String {
        let is_quoted = definition.iter().find_map(|token| match token {
            Token::Word(own) if own == name => Some(false),
            Token::Quoted(own) | Token::String(own) if own == name => Some(true),
            _ => None,
        });
        let lower = name.to_ascii_lowercase();
        let spelled = quoted(if is_quoted == Some(true) {
            name
        } else {
            &lower
        });
        self.spelled.insert(lower, spelled.clone());
        spelled
    }

    pub fn get(&self, name: &str) -> Option<&String> {
        self.spelled.get(&name.to_ascii_lowercase())
    }

    /// Notes that a column is a boolean in the target. SQLite's expressions compare it with 0 and 1.
    pub fn add_boolean(&mut self, name: &str) {
        self.booleans.insert(name.to_ascii_lowercase());
    }

    /// Whether the token after `before` is compared with a boolean column, by an operator or in a list of `IN`.
    fn meets_boolean(&self, before: &[Token]) -> bool {
        let is_listed = |token: &&Token| ["0", "1", ","].iter().any(|own| token.is(own));
        let listed = before.iter().rev().take_while(is_listed).count();
        let column = match &before[..before.len() - listed] {
            [.., column, operator]
                if ["=", "<>", "!="].iter().any(|own| operator.is(own)) && listed == 0 =>
            {
                column
            }
            [.., column, not, word, open] if not.is("not") && word.is("in") && open.is("(") => {
                column
            }
            [.., column, word, open] if word.is("in") && open.is("(") => column,
            _ => return false,
        };
        matches!(column, Token::Word(name) | Token::Quoted(name) if self.booleans.contains(&name.to_ascii_lowercase()))
    }

    /// Adds the names from `others` that are missing in this map.
    pub fn complete(&mut self, others: &Names) {
        self.booleans.extend(others.booleans.iter().cloned());
        for (lower, spelled) in &others.spelled {
            self.spelled
                .entry(lower.clone())
                .or_insert_with(|| spelled.clone());
        }
    }

    /// Translates a SQLite expression to the SQL of the target database, using the column names in this map.
    pub fn translate(&self, tokens: &[Token]) -> String {
        self.translate_query(&Names::default(), tokens)
    }

    /// Translates a SQLite statement to the SQL of the target database. Column names come from this map, and table names
    /// from `tables`. If a name is in both, its position in the statement decides which is meant.
    pub fn translate_query(&self, tables: &Names, tokens: &[Token]) -> String {
        let find = |at: usize, name: &str| {
            let before = at.checked_sub(1).map(|at| &tokens[at]);
            let is_table = before
                .is_some_and(|own| ["from", "join", "view"].iter().any(|word| own.is(word)))
                || tokens.get(at + 1).is_some_and(|next| next.is("."));
            let table = tables.get(name);
            table.filter(|_| is_table).or(self.get(name)).or(table)
        };
        let word = |at: usize, word: &String| {
            let is_call = tokens.get(at + 1).is_some_and(|next| next.is("("));
            match &*word.to_ascii_lowercase() {
                // SQLite's LIKE ignores case.
                "like" => "ILIKE".to_owned(),
                "ifnull" if is_call => "coalesce".to_owned(),
                // Only a name that keeps its case needs quotes. Others may be key words here.
                lower => match find(at, word)
                    .filter(|name| !is_call && name.trim_matches('"') != lower)
                {
                    Some(name) => name.clone(),
                    None if lower == "user" => find(at, word).unwrap_or(word).clone(),
                    None => word.clone(),
                },
            }
        };
        let text = |(at, token): (usize, &Token)| match token {
            Token::Word(own) => word(at, own),
            Token::Quoted(name) => find(at, name).cloned().unwrap_or_else(|| quoted(name)),
            // SQLite's patterns have no escape character unless they name one.
            Token::String(text)
                if at > 0
                    && tokens[at - 1].is("like")
                    && !tokens.get(at + 1).is_some_and(|next| next.is("escape")) =>
            {
                literal(&text.replace('\\', "\\\\"))
            }
            Token::String(text) => literal(text),
            // In quotes, it is right for a number of the same name in another table too.
            Token::Other(text)
                if matches!(&**text, "0" | "1") && self.meets_boolean(&tokens[..at]) =>
            {
                literal(text)
            }
            Token::Other(text) => text.clone(),
        };
        tokens
            .iter()
            .enumerate()
            .map(text)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_get_the_targets_spelling() {
        let mut names = Names::default();
        let definition = tokens("CREATE TABLE t ([Full Name], Age, `Town`)");
        for name in ["Full Name", "Age", "Town"] {
            names.add(name, &definition);
        }
        names.add_boolean("Town");
        assert_eq!(
            names.translate(&tokens("town IN (0, 1) AND town = 1 AND age = 1")),
            "\"Town\" IN ( '0' , '1' ) AND \"Town\" = '1' AND age = 1"
        );
        let sql = "ifnull([AGE], 0x10) == 1.5e-3 /* x */ AND town LIKE 'it''s' || x'00' AND \"full name\" -- y";
        assert_eq!(
            names.translate(&tokens(sql)),
            "coalesce ( age , 16 ) = 1.5e-3 AND \"Town\" ILIKE 'it''s' || '\\x00'::bytea AND \"Full Name\""
        );
    }
}
