//! The tree that is printed: typed expressions, and the pieces of text and layout that they consist of.

use std::rc::Rc;

use super::types::Type;

/// A typed expression. Copies share their operands.
#[derive(Clone, PartialEq)]
pub(super) struct Node {
    pub kind: Rc<Kind>,
    pub of: Type,
    /// The approximate length of its text. An operand that is printed twice counts twice.
    pub size: usize,
}

#[derive(PartialEq)]
pub(super) enum Kind {
    /// A string or NULL that has no type yet.
    Literal(Option<String>),
    /// A value as SQL, and the name of its type. `is_bare` if the text alone is read as that type.
    Constant {
        text: String,
        type_name: String,
        is_bare: bool,
    },
    /// A column, by the id of its `FROM` item and its quoted name. The whole row has the name `*`.
    Column(Option<usize>, String),
    /// A routine's parameter, by the quoted names of both.
    Parameter(String, String),
    Cast(Cast),
    /// An operand, and the name of its collation.
    Collate(Node, String),
    Form(Class, Vec<Piece>),
}

#[derive(PartialEq)]
pub(super) struct Cast {
    pub operand: Node,
    pub type_name: String,
    pub method: Method,
    pub is_implicit: bool,
}

/// How a cast works. That decides on parentheses.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Method {
    Function,
    /// The value is relabeled, or converted through its text or its elements.
    Relabel,
    Domain,
}

/// The kind of an expression, as far as it decides on parentheses.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Class {
    /// A call of a function, with or without special syntax.
    Call,
    /// `COALESCE`, `CURRENT_DATE` and the like, which only look like calls.
    Keyword,
    /// `ARRAY`, `ROW`, `CASE` and single words.
    Closed,
    Subscript,
    Field,
    /// An operator. Binary `+` and `-` have the priority 1, and `*`, `/` and `%` have 2.
    Operator(Option<u8>),
    /// `IS …`, or a subquery.
    Test,
    And,
    Or,
    Not,
    /// An expression that has parentheses wherever it is an operand.
    Open,
}

/// The layouts in which a piece of text is printed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Only {
    Pretty,
    NotPretty,
    Indented,
    NotIndented,
}

#[derive(Clone, PartialEq)]
pub(super) enum Piece {
    Text(String),
    If(Only, &'static str),
    Operand {
        node: Node,
        /// Whether implicit casts at the top of the operand are printed.
        shows_casts: bool,
        /// Whether it gets parentheses in the pretty layout, unless it binds tighter than its parent.
        is_guarded: bool,
    },
    /// Starts a line with so many spaces beyond the indentation.
    Line(i32),
    /// Changes the indentation.
    Indent(i32),
    /// A query. Each of its `FROM` items has an id and the name that it would like.
    Level(Vec<(usize, String)>, Vec<Piece>),
    /// The name of a `FROM` item after a space, unless that name is the given one.
    Alias(usize, Option<String>),
    /// A select list, or the items of `FROM` after the first. Each item may start a new line.
    Items {
        items: Vec<Vec<Piece>>,
        is_select_list: bool,
    },
}

/// One step of indentation.
pub(super) const STEP: i32 = 8;
/// The indentation of joins, of the items of a list and of the branches of `CASE`.
pub(super) const HALF_STEP: i32 = 4;

pub(super) const OPEN: Piece = Piece::If(Only::NotPretty, "(");
pub(super) const CLOSE: Piece = Piece::If(Only::NotPretty, ")");

pub(super) fn text(words: impl Into<String>) -> Piece {
    Piece::Text(words.into())
}

/// Joins groups of pieces with a separator.
pub(super) fn joined(
    groups: impl IntoIterator<Item = Vec<Piece>>,
    separator: &'static str,
) -> Vec<Piece> {
    let mut all = Vec::new();
    for (at, group) in groups.into_iter().enumerate() {
        all.extend((at > 0).then(|| text(separator)));
        all.extend(group);
    }
    all
}

/// Prints expressions with their implicit casts, separated by commas, between `before` and `after`.
pub(super) fn listed(before: &str, nodes: &[Node], after: &str) -> Vec<Piece> {
    let items = joined(nodes.iter().map(|node| vec![node.shown()]), ", ");
    [vec![text(before)], items, vec![text(after)]].concat()
}

/// Starts a clause of a query on a new line. `margin` spaces come before `words`.
pub(super) fn clause(words: &str, margin: i32) -> Vec<Piece> {
    vec![Piece::Line(margin - STEP), text(words)]
}

/// Returns the approximate length of the text of some pieces.
pub(super) fn size_of_all(pieces: &[Piece]) -> usize {
    let size = |piece: &Piece| match piece {
        Piece::Text(words) => words.len(),
        Piece::Operand { node, .. } => node.size,
        Piece::Level(_, pieces) => size_of_all(pieces),
        Piece::Items { items, .. } => items.iter().map(|item| size_of_all(item)).sum(),
        _ => 1,
    };
    pieces.iter().map(size).fold(0, usize::saturating_add)
}

impl Node {
    pub fn new(kind: Kind, of: Type) -> Node {
        let size = match &kind {
            Kind::Literal(text) => text.as_ref().map_or(0, String::len),
            Kind::Constant { text, .. } | Kind::Column(_, text) | Kind::Parameter(_, text) => {
                text.len()
            }
            Kind::Cast(Cast { operand, .. }) | Kind::Collate(operand, _) => operand.size,
            Kind::Form(_, pieces) => size_of_all(pieces),
        };
        Node {
            kind: Rc::new(kind),
            of,
            size: size.saturating_add(1),
        }
    }

    pub fn form(class: Class, of: Type, pieces: Vec<Piece>) -> Node {
        Node::new(Kind::Form(class, pieces), of)
    }

    pub fn class(&self) -> Option<Class> {
        match &*self.kind {
            Kind::Form(class, _) => Some(*class),
            _ => None,
        }
    }

    pub fn is_column(&self) -> bool {
        matches!(&*self.kind, Kind::Column(..))
    }

    pub fn is_whole_row(&self) -> bool {
        matches!(&*self.kind, Kind::Column(_, name) if name == "*")
    }

    /// Whether it has the form of a call, and so needs no parentheses in an index.
    pub fn looks_like_call(&self) -> bool {
        matches!(self.class(), Some(Class::Call | Class::Keyword))
    }

    pub fn without_implicit_casts(&self) -> &Node {
        match &*self.kind {
            Kind::Cast(cast) if cast.is_implicit => cast.operand.without_implicit_casts(),
            _ => self,
        }
    }

    fn operand(&self, shows_casts: bool, is_guarded: bool) -> Piece {
        Piece::Operand {
            node: self.clone(),
            shows_casts,
            is_guarded,
        }
    }

    /// The expression with its implicit casts.
    pub fn shown(&self) -> Piece {
        self.operand(true, false)
    }

    /// The expression without the implicit casts at its top.
    pub fn plain(&self) -> Piece {
        self.operand(false, false)
    }

    /// The expression as the operand of an operator, with parentheses where it needs them.
    pub fn guarded(&self, shows_casts: bool) -> Piece {
        self.operand(shows_casts, true)
    }
}
