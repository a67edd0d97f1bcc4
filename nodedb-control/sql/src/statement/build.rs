//! Builds the trees of internal statements (law Q2).
//!
//! A template is a string literal of the server's source with `{}` for each part. Parts are names, literals, parameters,
//! expression trees or other templates. A part is one token or one tree node whatever its content, so it is never
//! quoted, and it cannot change the statement around it.
//!
//! ```
//! use nodedb_sql::{build::Sql, sql};
//!
//! let columns = Sql::list(["id", "it's \"odd\""].map(Sql::name));
//! let query = sql!("SELECT {} FROM {} WHERE id > $1", columns, Sql::name("user"));
//! assert!(query.statement().is_ok());
//! ```

use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};

use nodedb_types::{Failure, RelationName, Result, SqlState, budget};
use sqlparser::ast::{self, Expr};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::dialect::NodeDialect;
use crate::grammar::{Grammar, ParseResult};
use crate::parse::{self, Parsed, Source};
use crate::print::{self, Print};
use crate::statement::{self, Statement};
use crate::tokens::tokenize;

/// Returns the plan cache key of a syntax tree: its SQL text, followed by a comment with the tree's hash. The hash covers
/// nodes that the printer omits.
pub fn cache_key(tree: &(impl Print + Hash)) -> String {
    let mut hasher = DefaultHasher::new();
    tree.hash(&mut hasher);
    format!("{} /* {:x} */", print::text(tree), hasher.finish())
}

/// Fills the `{}` of a template with parts, which are [`Sql`](crate::build::Sql) values or references to them.
#[macro_export]
macro_rules! sql {
    ($template:expr $(, $part:expr)* $(,)?) => {
        $crate::build::Sql::fill($template, &[$(&$part),*])
    };
}

/// A fragment of a SQL statement that the server builds for itself, or a whole such statement.
#[derive(Debug, Clone, Default)]
pub struct Sql(Vec<Item>);

#[derive(Debug, Clone)]
enum Item {
    Token(Token),
    Tree(Box<Expr>),
    /// A note that the tokens beside it name this relation.
    Relation(RelationName),
    /// A note that the tree beside it is a stored definition.
    Stored,
}

impl Sql {
    /// Substitutes `parts` for the `{}` placeholders of a template; see [`sql!`]. Panics if the template is not SQL, or if
    /// the numbers of placeholders and parts differ.
    pub fn fill(template: &'static str, parts: &[&Sql]) -> Sql {
        let texts: Vec<&str> = template.split("{}").collect();
        assert_eq!(texts.len(), parts.len() + 1, "parts of {template}");
        let mut items = Vec::new();
        for (at, text) in texts.into_iter().enumerate() {
            let tokens = tokenize(text).expect("a template is SQL").into_iter();
            items.extend(tokens.map(|token| Item::Token(token.token)));
            items.extend(parts.get(at).into_iter().flat_map(|part| part.0.clone()));
        }
        Sql(items)
    }

    /// Creates an unqualified name, such as that of a column or a role. Its letter case is preserved.
    pub fn name(name: &str) -> Sql {
        Sql::token(Token::make_word(name, Some('"')))
    }

    /// Creates an unqualified name for a definition that the catalog will store. It is quoted only if necessary, which
    /// matches how a rename rewrites names in stored definitions.
    pub fn stored_name(name: &str) -> Sql {
        Sql::token(Token::make_word(name, crate::name::ident(name).quote_style))
    }

    /// Creates a schema-qualified table name. Binding fails if the name turns out to be a view; see [`Parsed::tables`].
    pub fn relation(name: &RelationName) -> Sql {
        let mut relation = sql!("{}.{}", Sql::name(name.schema()), Sql::name(name));
        relation.0.push(Item::Relation(name.clone()));
        relation
    }

    /// Creates a possibly qualified name, exactly as it appeared in a parsed statement.
    pub fn written(name: &ast::ObjectName) -> Sql {
        let parts = name.0.iter().filter_map(ast::ObjectNamePart::as_ident);
        Sql::join(
            ".",
            parts.map(|part| Sql::name(&crate::name::lowered(part))),
        )
    }

    /// Creates a string literal.
    pub fn string(value: &str) -> Sql {
        Sql::token(Token::SingleQuotedString(value.to_owned()))
    }

    /// Creates an integer literal.
    pub fn integer(value: impl TryInto<i128>) -> Sql {
        let value = value.try_into().unwrap_or(i128::MAX);
        let digits = Sql::token(Token::Number(value.unsigned_abs().to_string(), false));
        if value < 0 {
            sql!("(-{})", digits)
        } else {
            digits
        }
    }

    /// Creates the parameter `$number`. Parameters are numbered from 1.
    pub fn parameter(number: usize) -> Sql {
        Sql::token(Token::Placeholder(format!("${number}")))
    }

    /// Creates the SQL name of a data type, for use in a cast or a column definition.
    pub fn data_type(data_type: &nodedb_types::DataType) -> Sql {
        Sql::type_name(&data_type.sql_name())
    }

    /// Creates a type name from text that a client supplied. Fails with 42601 unless the text is exactly one type name.
    pub fn written_type(text: &str) -> Result<Sql> {
        parse::part(text, statement::table::data_type)?;
        let tokens = parse::tokens(text)?.into_iter();
        Ok(Sql(tokens.map(|t| Item::Token(t.token)).collect()))
    }

    fn type_name(name: &str) -> Sql {
        // The names of types are the server's own words and numbers, or quoted.
        let tokens = tokenize(name).expect("the name of a type is SQL");
        Sql(tokens.into_iter().map(|t| Item::Token(t.token)).collect())
    }

    /// Creates a fragment from an expression tree. It acts as a single operand, as if it were in parentheses.
    pub fn expression(expression: &Expr) -> Sql {
        Sql(vec![Item::Tree(Box::new(Expr::Nested(Box::new(
            expression.clone(),
        ))))])
    }

    /// Parses an expression that the catalog stores, such as a default or a check, into a SQL fragment.
    pub fn stored(definition: &str) -> Result<Sql> {
        let mut stored = Sql::expression(&parse::expression(definition)?);
        stored.0.push(Item::Stored);
        Ok(stored)
    }

    /// Whether this SQL includes an expression from the catalog, such as a column default. If so, the caller must not
    /// resolve names with the session's `search_path`, which could change what the expression means.
    pub fn has_stored(&self) -> bool {
        self.0.iter().any(|item| matches!(item, Item::Stored))
    }

    /// Joins SQL fragments with commas.
    pub fn list(parts: impl IntoIterator<Item = Sql>) -> Sql {
        Sql::join(", ", parts)
    }

    /// Joins SQL fragments with a separator such as `" AND "`.
    pub fn join(separator: &'static str, parts: impl IntoIterator<Item = Sql>) -> Sql {
        let separator = Sql::fill(separator, &[]);
        let mut all = Sql::default();
        for (at, part) in parts.into_iter().enumerate() {
            if at > 0 {
                all.push(separator.clone());
            }
            all.push(part);
        }
        all
    }

    /// Appends the SQL fragment `part` to this one.
    pub fn push(&mut self, part: Sql) {
        self.0.extend(part.0);
    }

    /// Parses this SQL as a statement. In the result, [`Parsed::text`] is printed from the syntax tree, and serves as the
    /// key in the plan cache.
    pub fn statement(&self) -> Result<Parsed> {
        let (syntax, statement) = self.read(statement::statement)?;
        let text = match &statement {
            Statement::Sql(tree) => cache_key(&**tree),
            other => print::text(other),
        };
        let tables = self.0.iter().filter_map(|item| match item {
            Item::Relation(name) => Some(name.clone()),
            _ => None,
        });
        Ok(Parsed {
            syntax,
            tables: tables.collect(),
            ..Parsed::new(&text, statement)
        })
    }

    /// Returns a text that identifies this SQL in a plan cache. Unlike [`Sql::statement`], it does not parse the SQL.
    pub fn cache_key(&self) -> String {
        let mut key = String::new();
        for item in &self.0 {
            let start = key.len();
            let _ = match item {
                Item::Token(Token::Whitespace(_)) | Item::Relation(_) => continue,
                Item::Token(token) => write!(key, " {token}"),
                Item::Tree(tree) => write!(key, "({})", cache_key(&**tree)),
                Item::Stored => write!(key, "stored"),
            };
            // The length keeps a name that contains quotes from reading as several tokens.
            let length = key.len() - start;
            let _ = write!(key, ":{length}");
        }
        key
    }

    /// Parses this SQL as a query or a write, and returns its syntax tree.
    pub fn tree(&self) -> Result<ast::Statement> {
        match self.read(statement::statement)? {
            (_, Statement::Sql(tree)) => Ok(*tree),
            _ => Err(Failure::internal("a template is no query and no write")),
        }
    }

    /// Parses this SQL as an expression, and returns its syntax tree.
    pub fn expr(&self) -> Result<Expr> {
        self.read(|parser| parser.expr())
    }

    fn read<T>(&self, rule: impl FnOnce(&mut Parser) -> ParseResult<T>) -> Result<T> {
        let mut trees = Vec::new();
        let tokens = self.0.iter().filter_map(|item| match item {
            Item::Token(token) => Some(token.clone()),
            Item::Tree(tree) => {
                trees.push(Expr::clone(tree));
                Some(NodeDialect::hole(trees.len() - 1))
            }
            Item::Relation(_) | Item::Stored => None,
        });
        let tokens = tokens.map(TokenWithSpan::wrap).collect();
        let read = budget::scope(|| Source::default().read(tokens, trees, rule));
        read.map_err(|failure| match failure.code() {
            SqlState::SyntaxError => Failure::internal(format!("a template: {failure}")),
            _ => failure,
        })
    }

    fn token(token: Token) -> Sql {
        Sql(vec![Item::Token(token)])
    }
}
