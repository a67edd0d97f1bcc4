//! What SQL has for documents and sqlparser does not read, as tokens that it does:
//!
//! | written | read |
//! |---|---|
//! | `{name: 'Ada', tags: ['x']}` | `jsonb_build_object('name', 'Ada', 'tags', jsonb_build_array('x'))` |
//! | `INSERT INTO c {…}, {…}` | `INSERT INTO c ("document") VALUES (…), (…)` |
//! | `SET tags[0] = 1, UNSET a.b` | `SET tags."0" = 1, a.b = "\0unset"` |
//! | `ALTER COLLECTION c REQUIRE a INT` | `ALTER TABLE c ADD COLUMN a INT` |
//! | `CREATE COLLECTION c` | `CREATE TABLE c WITH (engine = 'document')` |
//!
//! In an object a name without quotes is folded as SQL's names are, and a word in double quotes that is a value is a
//! JSON string. So JSON can be pasted.

use crate::extension::UNSET_FIELD;
use nodedb_types::json::Json;
use nodedb_types::schema::DOCUMENT;
use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use crate::spelling::{is_keyword, is_word, visible};

fn quoted(name: &str) -> Token {
    Token::make_word(name, Some('"'))
}

/// The tokens with all of that respelled.
pub(super) fn documents(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let has = |wanted: fn(&Token) -> bool| tokens.iter().any(|token| wanted(&token.token));
    let has_objects = has(|token| *token == Token::LBrace);
    let has_changes = has(|token| is_keyword(token, Keyword::UPDATE))
        && has(|token| is_word(token, "unset") || *token == Token::LBracket);
    let has_definitions = has(|token| is_word(token, "collection"));
    let mut tokens = tokens;
    if has_objects {
        tokens = objects(tokens);
    }
    if has_changes {
        tokens = assignments(tokens);
    }
    if has_definitions {
        tokens = definitions(tokens);
    }
    tokens
}

/// Reads visible tokens from one place on, and writes what they become.
struct Reader<'a> {
    tokens: &'a [TokenWithSpan],
    at: usize,
    out: Vec<TokenWithSpan>,
}

impl Reader<'_> {
    fn token(&self, ahead: usize) -> &Token {
        let found = self.tokens.get(self.at + ahead);
        found.map_or(&Token::EOF, |token| &token.token)
    }

    fn span(&self) -> Span {
        let found = self.tokens.get(self.at).or(self.tokens.last());
        found.map_or(Span::empty(), |token| token.span)
    }

    fn put(&mut self, token: Token) {
        let span = self.span();
        self.out.push(TokenWithSpan::new(token, span));
    }

    fn copy(&mut self) {
        if let Some(token) = self.tokens.get(self.at) {
            self.out.push(token.clone());
        }
        self.at += 1;
    }

    fn open(&mut self, function: &str) {
        self.put(Token::make_word(function, None));
        self.put(Token::LParen);
        self.at += 1;
    }

    /// Members up to the closing brace; `None` where this is no object.
    fn object(&mut self) -> Option<()> {
        self.open("jsonb_build_object");
        while *self.token(0) != Token::RBrace {
            let key = match self.token(0) {
                Token::SingleQuotedString(key) => key.clone(),
                Token::Word(word) => match word.quote_style {
                    Some(_) => unescaped(&word.value),
                    None => word.value.to_lowercase(),
                },
                _ => return None,
            };
            if *self.token(1) != Token::Colon {
                return None;
            }
            self.put(Token::SingleQuotedString(key));
            self.put(Token::Comma);
            self.at += 2;
            self.value()?;
            match self.token(0) {
                Token::Comma if *self.token(1) != Token::RBrace => self.copy(),
                Token::RBrace => {}
                _ => return None,
            }
        }
        self.put(Token::RParen);
        self.at += 1;
        Some(())
    }

    fn array(&mut self) -> Option<()> {
        self.open("jsonb_build_array");
        while *self.token(0) != Token::RBracket {
            self.value()?;
            match self.token(0) {
                Token::Comma if *self.token(1) != Token::RBracket => self.copy(),
                Token::RBracket => {}
                _ => return None,
            }
        }
        self.put(Token::RParen);
        self.at += 1;
        Some(())
    }

    /// A value in an object or an array: one of them, a JSON string, or any expression.
    fn value(&mut self) -> Option<()> {
        let is_end =
            |token: &Token| matches!(token, Token::Comma | Token::RBrace | Token::RBracket);
        match self.token(0) {
            Token::LBrace => return self.object(),
            Token::LBracket => return self.array(),
            Token::Word(word) if word.quote_style.is_some() && is_end(self.token(1)) => {
                let text = unescaped(&word.value);
                self.put(Token::SingleQuotedString(text));
                self.at += 1;
                return Some(());
            }
            token if is_end(token) => return None,
            _ => {}
        }
        let mut depth = 0usize;
        loop {
            match self.token(0) {
                Token::EOF | Token::SemiColon => return None,
                token if depth == 0 && is_end(token) => return Some(()),
                Token::LBrace => {
                    self.object()?;
                    continue;
                }
                Token::LParen | Token::LBracket => depth += 1,
                Token::RParen | Token::RBracket => depth = depth.checked_sub(1)?,
                _ => {}
            }
            self.copy();
        }
    }
}

/// The text of a JSON string, which stood between double quotes.
fn unescaped(text: &str) -> String {
    match Json::parse(&format!("\"{text}\"")) {
        Ok(Json::String(text)) => text,
        _ => text.to_owned(),
    }
}

fn objects(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_visible = |token: &&TokenWithSpan| !matches!(token.token, Token::Whitespace(_));
    let seen: Vec<TokenWithSpan> = tokens.iter().filter(is_visible).cloned().collect();
    let mut reader = Reader {
        tokens: &seen,
        at: 0,
        out: Vec::with_capacity(seen.len() + 16),
    };
    while reader.at < seen.len() {
        if *reader.token(0) != Token::LBrace {
            reader.copy();
            continue;
        }
        let inserts = is_inserted(&seen[..reader.at]);
        if inserts {
            for token in [
                Token::LParen,
                quoted(DOCUMENT),
                Token::RParen,
                Token::make_keyword("VALUES"),
            ] {
                reader.put(token);
            }
        }
        loop {
            if inserts {
                reader.put(Token::LParen);
            }
            if reader.object().is_none() {
                // The parser says what is wrong.
                return tokens;
            }
            if !inserts {
                break;
            }
            reader.put(Token::RParen);
            if *reader.token(0) != Token::Comma || *reader.token(1) != Token::LBrace {
                break;
            }
            reader.copy();
        }
    }
    reader.out
}

/// Whether tokens end in `INSERT INTO name`, or an alias behind that.
fn is_inserted(before: &[TokenWithSpan]) -> bool {
    let mut rest = before;
    if let [behind @ .., as_word, alias] = rest
        && is_keyword(&as_word.token, Keyword::AS)
        && matches!(alias.token, Token::Word(_))
    {
        rest = behind;
    }
    loop {
        match rest {
            [behind @ .., period, name]
                if period.token == Token::Period && matches!(name.token, Token::Word(_)) =>
            {
                rest = behind;
            }
            [.., insert, into, name] => {
                return matches!(name.token, Token::Word(_))
                    && is_keyword(&into.token, Keyword::INTO)
                    && is_keyword(&insert.token, Keyword::INSERT);
            }
            _ => return false,
        }
    }
}

/// What an UPDATE sets and unsets.
fn assignments(tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let is_visible = |token: &&TokenWithSpan| !matches!(token.token, Token::Whitespace(_));
    let seen: Vec<TokenWithSpan> = tokens.iter().filter(is_visible).cloned().collect();
    let mut reader = Reader {
        tokens: &seen,
        at: 0,
        out: Vec::with_capacity(seen.len() + 16),
    };
    // Whether an UPDATE has begun whose SET is still to come, and the depth of the list behind one.
    let (mut is_update, mut list) = (false, None);
    let (mut depth, mut unsets, mut at_item) = (0i32, false, false);
    while reader.at < seen.len() {
        let token = reader.token(0);
        if list == Some(depth) && at_item {
            at_item = false;
            if is_word(token, "unset") && matches!(reader.token(1), Token::Word(_)) {
                unsets = true;
                reader.at += 1;
            }
            if matches!(reader.token(0), Token::Word(_)) {
                path(&mut reader);
                let has_value = *reader.token(0) == Token::Eq;
                if unsets && !has_value {
                    reader.put(Token::Eq);
                    reader.put(quoted(UNSET_FIELD));
                }
                unsets &= !has_value;
            }
            continue;
        }
        match token {
            Token::LParen | Token::LBracket => depth += 1,
            Token::RParen | Token::RBracket => depth -= 1,
            Token::SemiColon => (is_update, list) = (false, None),
            Token::Comma if list == Some(depth) => at_item = true,
            token if is_keyword(token, Keyword::UPDATE) => is_update = true,
            token if is_update && is_keyword(token, Keyword::SET) => {
                (is_update, list, at_item, unsets) = (false, Some(depth), true, false);
            }
            token if is_update && is_word(token, "unset") => {
                let behind = reader.token(1);
                if matches!(behind, Token::Word(_)) && !is_keyword(behind, Keyword::SET) {
                    (is_update, list, at_item) = (false, Some(depth), true);
                    reader.put(Token::make_keyword("SET"));
                    continue;
                }
            }
            token => {
                let ends = [
                    Keyword::WHERE,
                    Keyword::FROM,
                    Keyword::RETURNING,
                    Keyword::WHEN,
                ];
                if list == Some(depth) && ends.iter().any(|end| is_keyword(token, *end)) {
                    list = None;
                }
            }
        }
        reader.copy();
    }
    reader.out
}

/// The name of a field: `a.b[0]` becomes `a.b."0"`.
fn path(reader: &mut Reader<'_>) {
    reader.copy();
    loop {
        match (reader.token(0), reader.token(1), reader.token(2)) {
            (Token::Period, Token::Word(_), _) => {
                reader.copy();
                reader.copy();
            }
            (Token::LBracket, Token::Number(place, _), Token::RBracket) => {
                let place = quoted(place);
                reader.put(Token::Period);
                reader.put(place);
                reader.at += 3;
            }
            (Token::LBracket, Token::Minus, Token::Number(place, _)) => {
                let place = quoted(&format!("-{place}"));
                reader.put(Token::Period);
                reader.put(place);
                reader.at += 4;
            }
            _ => return,
        }
    }
}

/// `ALTER COLLECTION`, its `REQUIRE`, and `CREATE COLLECTION` without columns.
fn definitions(mut tokens: Vec<TokenWithSpan>) -> Vec<TokenWithSpan> {
    let places = visible(&tokens);
    let (mut starts, mut alters, mut depth) = (true, false, 0);
    let mut changes: Vec<(usize, usize, Vec<Token>)> = Vec::new();
    for n in 0..places.len() {
        let token = |n: usize| places.get(n).map_or(&Token::EOF, |&at| &tokens[at].token);
        if starts {
            alters = is_keyword(token(n), Keyword::ALTER)
                && (is_word(token(n + 1), "collection")
                    || is_keyword(token(n + 1), Keyword::TABLE));
            depth = 0;
            if alters && is_word(token(n + 1), "collection") {
                let at = places[n + 1];
                changes.push((at, at + 1, vec![Token::make_keyword("TABLE")]));
            }
            if is_keyword(token(n), Keyword::CREATE) && is_word(token(n + 1), "collection") {
                changes.extend(schemaless(&places, &token, n + 2));
            }
        }
        match token(n) {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            word if alters && depth == 0 && is_word(word, "require") => {
                let is_field = matches!(token(n + 1), Token::Word(_));
                let is_place = matches!(token(n - 1), Token::Word(_) | Token::Comma);
                if is_field && is_place && n > 2 {
                    let words = ["ADD", "COLUMN"].map(Token::make_keyword);
                    changes.push((places[n], places[n] + 1, words.to_vec()));
                }
            }
            _ => {}
        }
        starts = *token(n) == Token::SemiColon;
    }
    for (from, to, new) in changes.into_iter().rev() {
        let near = from.min(tokens.len().saturating_sub(1));
        let span = tokens.get(near).map_or(Span::empty(), |token| token.span);
        let new = new.into_iter().map(|token| TokenWithSpan::new(token, span));
        tokens.splice(from..to, new.collect::<Vec<_>>());
    }
    tokens
}

/// The engine of a new collection whose name, from the `n`th visible token on, no columns follow.
fn schemaless<'a>(
    places: &[usize],
    token: &impl Fn(usize) -> &'a Token,
    mut n: usize,
) -> Option<(usize, usize, Vec<Token>)> {
    if is_keyword(token(n), Keyword::IF) {
        n += 3;
    }
    while *token(n + 1) == Token::Period {
        n += 2;
    }
    let option = [
        Token::make_word("engine", None),
        Token::Eq,
        Token::SingleQuotedString("document".to_owned()),
    ];
    match token(n + 1) {
        Token::EOF | Token::SemiColon => {
            let behind = places.get(n)? + 1;
            let mut clause = vec![Token::make_keyword("WITH"), Token::LParen];
            clause.extend(option);
            clause.push(Token::RParen);
            Some((behind, behind, clause))
        }
        // One that is given comes later, and counts.
        with if is_keyword(with, Keyword::WITH) && *token(n + 2) == Token::LParen => {
            let inside = places.get(n + 2)? + 1;
            let mut list = option.to_vec();
            list.push(Token::Comma);
            Some((inside, inside, list))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::parse::{Statement, parse};

    fn read(text: &str) -> String {
        match parse(text).expect(text).remove(0).statement {
            Statement::Sql(statement) => statement.to_string(),
            other => panic!("{text} is {other:?}"),
        }
    }

    #[test]
    fn objects_are_calls() {
        for (text, meant) in [
            ("SELECT {a: 1}", "SELECT jsonb_build_object('a', 1)"),
            (
                "SELECT {Name: 'Ada', \"Tags\": [\"x\", 'y', [1 + 2]], b: {}, c: f({d: true})}",
                "SELECT jsonb_build_object('name', 'Ada', 'Tags', jsonb_build_array('x', 'y', jsonb_build_array(1 + 2)), \
                 'b', jsonb_build_object(), 'c', f(jsonb_build_object('d', true)))",
            ),
            (
                "INSERT INTO s.c {a: $1}, {\"b\": \"é\\u00e9\"} RETURNING a",
                "INSERT INTO s.c (\"document\") VALUES (jsonb_build_object('a', $1)), \
                 (jsonb_build_object('b', 'éé')) RETURNING a",
            ),
        ] {
            assert_eq!(read(text), meant);
        }
        for text in [
            "SELECT {a 1}",
            "SELECT {a: }",
            "SELECT {a: 1,}",
            "SELECT {",
            "INSERT INTO c {a: (}",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn fields_are_set_and_unset() {
        for (text, meant) in [
            (
                "UPDATE c SET a.b[0] = f(1, x[2]), UNSET d, e.f WHERE g = 1",
                "UPDATE c SET a.b.\"0\" = f(1, x[2]), d = \"\0unset\", e.f = \"\0unset\" WHERE g = 1",
            ),
            (
                "UPDATE c UNSET a, b = 1",
                "UPDATE c SET a = \"\0unset\", b = 1",
            ),
            ("UPDATE c SET unset = 1", "UPDATE c SET unset = 1"),
            (
                "ALTER COLLECTION c REQUIRE email TEXT CHECK (require > 1), ADD b INT",
                "ALTER TABLE c ADD COLUMN email TEXT CHECK (require > 1), ADD b INT",
            ),
        ] {
            assert_eq!(read(text), meant);
        }
    }

    #[test]
    fn collections_without_columns_hold_documents() {
        for (text, meant) in [
            (
                "CREATE COLLECTION c",
                "CREATE TABLE c () WITH (engine = 'document')",
            ),
            (
                "CREATE COLLECTION IF NOT EXISTS s.c WITH (audit = true);",
                "CREATE TABLE IF NOT EXISTS s.c () WITH (engine = 'document', audit = true)",
            ),
            ("CREATE COLLECTION c (a INT)", "CREATE TABLE c (a INT)"),
        ] {
            assert_eq!(read(text), meant);
        }
    }
}
