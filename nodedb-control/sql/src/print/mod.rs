//! Trees to text (law Q2).
//!
//! The text is parsed to the same tree again. sqlparser's own formatting does not guarantee that: it changes some quotes in
//! names and literals, and knows nothing of [`extension`](crate::extension). So it is used only for keywords, and for the
//! constructs of other dialects, which the binder refuses.
//!
//! The printer adds no parentheses. Those of the text are nodes of the tree.

mod expression;
mod graph_table;
mod query;
mod write;

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use sqlparser::ast::{self, Expr, Ident, ObjectName, ObjectNamePart};
use sqlparser::tokenizer::Location;

use crate::name::ident;

/// Prints a syntax tree as SQL text, for display and for cache keys.
pub fn text(tree: &(impl Print + ?Sized)) -> String {
    Edits::default().text(tree)
}

/// Works like [`text`], but adds no quotes to the names `begin`, `case` and `end`.
pub(crate) fn exact_text(tree: &impl Print) -> String {
    let mut printer = Printer {
        text: String::new(),
        edits: &Edits::default(),
        replace: &mut |_| None,
        type_name: &mut |_| None,
        quotes_block_words: false,
    };
    tree.print(&mut printer);
    printer.text
}

/// Prints a syntax tree as SQL text. `replace` is called for each type name that is not a keyword, and may return a
/// replacement.
pub fn with_type_names(
    tree: &impl Print,
    replace: &mut dyn FnMut(&ObjectName) -> Option<ObjectName>,
) -> String {
    let mut printer = Printer {
        text: String::new(),
        edits: &Edits::default(),
        replace: &mut |_| None,
        type_name: replace,
        quotes_block_words: true,
    };
    tree.print(&mut printer);
    printer.text
}

/// Replacements to apply while printing a syntax tree, keyed by source position. For example, they qualify names
/// and expand `*` before a view is stored.
#[derive(Debug, Default)]
pub struct Edits {
    /// The dotted name to print in place of the identifier at each source position, such as `public.t` for `t`. An empty
    /// list omits the identifier, for example to remove a qualifier.
    pub names: BTreeMap<Location, Vec<Ident>>,
    /// The expression to print in place of the identifier or literal at each source position.
    pub operands: BTreeMap<Location, Expr>,
    /// The columns to print in place of each `*` in a select list, keyed by source position.
    pub stars: BTreeMap<Location, Vec<ast::SelectItem>>,
    /// The aliases to add to select list items that have none.
    pub labels: BTreeMap<Location, Ident>,
    /// Replacement aliases for tables in `FROM`, keyed by the position of the last part of the table's name. `None` removes
    /// the alias.
    pub aliases: BTreeMap<Location, Option<ast::TableAlias>>,
    /// The common columns of each `NATURAL` join, keyed by the position of the join's right side.
    pub joins: BTreeMap<Location, Vec<Ident>>,
    /// The columns to list in each `INSERT` that lists none, keyed by the position of its table's name.
    pub targets: BTreeMap<Location, Vec<ObjectName>>,
    /// The schema to print with each user-defined operator.
    pub operators: BTreeMap<crate::operator::Site, String>,
}

impl Edits {
    /// Prints a syntax tree as SQL text, with these edits applied.
    pub fn text(&self, tree: &(impl Print + ?Sized)) -> String {
        self.text_with(tree, &mut |_| None)
    }

    /// Prints a syntax tree with these edits. `replace` is called for each expression, and may return another one to print
    /// instead.
    pub fn text_with(
        &self,
        tree: &(impl Print + ?Sized),
        replace: &mut dyn FnMut(&Expr) -> Option<Expr>,
    ) -> String {
        let mut printer = Printer {
            text: String::new(),
            edits: self,
            replace,
            type_name: &mut |_| None,
            quotes_block_words: true,
        };
        tree.print(&mut printer);
        printer.text
    }
}

/// Accumulates the SQL text of a syntax tree while it is printed.
pub struct Printer<'a> {
    text: String,
    edits: &'a Edits,
    replace: &'a mut dyn FnMut(&Expr) -> Option<Expr>,
    type_name: &'a mut dyn FnMut(&ObjectName) -> Option<ObjectName>,
    quotes_block_words: bool,
}

impl Printer<'_> {
    pub(crate) fn put(&mut self, part: impl Print) {
        part.print(self);
    }

    fn quoted(&mut self, quote: char, content: &str) {
        nodedb_types::budget::scan(content.len());
        self.text.push(quote);
        for c in content.chars() {
            if c == quote {
                self.text.push(quote);
            }
            self.text.push(c);
        }
        self.text.push(quote);
    }

    fn unedited(&mut self, name: &Ident) {
        match name.quote_style {
            // psql counts these words to find the end of `BEGIN ATOMIC`, also where they are names.
            None if self.quotes_block_words
                && let Some(word) = ["begin", "case", "end"]
                    .into_iter()
                    .find(|word| name.value.eq_ignore_ascii_case(word)) =>
            {
                self.quoted('"', word)
            }
            None => self.text.push_str(&name.value),
            // The name of a file has single quotes.
            Some(quote @ ('"' | '\'')) => self.quoted(quote, &name.value),
            Some(_) => self.put(Words(name)),
        }
    }

    /// Names with periods between them.
    fn dotted<'n>(&mut self, parts: impl IntoIterator<Item = &'n Ident>) {
        let edits = self.edits;
        let mut separator = "";
        for part in parts {
            let edited = edits.names.get(&part.span.start);
            for part in edited.map_or(std::slice::from_ref(part), |parts| parts) {
                self.put(std::mem::replace(&mut separator, "."));
                self.unedited(part);
            }
        }
    }
}

/// A part of a statement that can be printed as SQL.
///
/// A `str` prints as keywords and punctuation. A tuple prints its parts in sequence, a slice prints its items separated by
/// commas, and `None` prints nothing.
pub trait Print {
    fn print(&self, out: &mut Printer<'_>);
}

/// Prints a string as a SQL string literal.
pub(crate) struct Literal<'a>(pub &'a str);

/// Prints an already case-folded name as an identifier.
pub(crate) struct Name<'a>(pub &'a str);

/// Prints a value with its own `Display` formatting. Use it for numbers, and for syntax nodes that consist only of
/// keywords.
pub(crate) struct Words<T>(pub T);

/// Prints a list of items with a space before each.
pub(crate) struct Spaced<'a, T>(pub &'a [T]);

/// Returns `words` if `is_said` is true, and otherwise an empty string.
pub(crate) fn when(is_said: bool, words: &str) -> &str {
    if is_said { words } else { "" }
}

/// Prints `words` followed by the clause, or nothing if the clause is `None`.
pub(crate) fn clause<'a, T>(words: &'a str, clause: &'a Option<T>) -> Option<(&'a str, &'a T)> {
    clause.as_ref().map(|clause| (words, clause))
}

/// Prints `items` between `before` and `after`, or nothing if there are no items.
pub(crate) fn items<'a, T>(
    before: &'a str,
    items: &'a [T],
    after: &'a str,
) -> Option<(&'a str, &'a [T], &'a str)> {
    (!items.is_empty()).then_some((before, items, after))
}

impl Print for str {
    fn print(&self, out: &mut Printer<'_>) {
        out.text.push_str(self);
    }
}

impl Print for Literal<'_> {
    fn print(&self, out: &mut Printer<'_>) {
        out.quoted('\'', self.0);
    }
}

impl Print for Name<'_> {
    fn print(&self, out: &mut Printer<'_>) {
        out.unedited(&ident(self.0));
    }
}

impl<T: Display> Print for Words<T> {
    fn print(&self, out: &mut Printer<'_>) {
        // Writing to a string does not fail.
        let _ = write!(out.text, "{}", self.0);
    }
}

impl<T: Print> Print for Spaced<'_, T> {
    fn print(&self, out: &mut Printer<'_>) {
        self.0.iter().for_each(|item| out.put((" ", item)));
    }
}

impl Print for Ident {
    fn print(&self, out: &mut Printer<'_>) {
        out.dotted([self]);
    }
}

impl Print for ObjectName {
    fn print(&self, out: &mut Printer<'_>) {
        out.dotted(self.0.iter().filter_map(ObjectNamePart::as_ident));
    }
}

impl<T: Print + ?Sized> Print for &T {
    fn print(&self, out: &mut Printer<'_>) {
        (**self).print(out);
    }
}

impl<T: Print + ?Sized> Print for Box<T> {
    fn print(&self, out: &mut Printer<'_>) {
        (**self).print(out);
    }
}

impl<T: Print> Print for Option<T> {
    fn print(&self, out: &mut Printer<'_>) {
        self.iter().for_each(|part| part.print(out));
    }
}

impl<T: Print> Print for [T] {
    fn print(&self, out: &mut Printer<'_>) {
        for (at, item) in self.iter().enumerate() {
            when(at > 0, ", ").print(out);
            item.print(out);
        }
    }
}

impl<T: Print> Print for Vec<T> {
    fn print(&self, out: &mut Printer<'_>) {
        self[..].print(out);
    }
}

macro_rules! tuples {
    ($first:ident) => {};
    ($first:ident $($rest:ident)+) => {
        #[allow(non_snake_case)]
        impl<$first: Print, $($rest: Print),+> Print for ($first, $($rest),+) {
            fn print(&self, out: &mut Printer<'_>) {
                let ($first, $($rest),+) = self;
                $first.print(out);
                $($rest.print(out);)+
            }
        }
        tuples!($($rest)+);
    };
}
tuples!(A B C D E F G H);
