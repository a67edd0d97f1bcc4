//! `tsquery`: lexemes that are combined by `&`, `|`, `!` and the phrase operator `<N>`.
//!
//! The stored bytes sort as PostgreSQL sorts the values, except that it ignores weights and `*`. Numbers are
//! big-endian. After the number of nodes (4 bytes) and the bytes of all lexemes (4 bytes) comes the root, if any:
//!
//! | tag | followed by |
//! |---|---|
//! | 0, a phrase | the right operand, the left operand, the inverted distance (2 bytes) |
//! | 1, `\|`, and 2, `&` | the right operand, the left operand |
//! | 3, `!` | the operand |
//! | 4, a lexeme | [`Term::rank`] (4 bytes), its text and a NUL, its weights, 1 if it is a prefix |

use std::fmt::Write;

use super::tsvector::{Scan, WEIGHTS, check_word, push_quoted, take, take_word, weight_of};
use super::{TypeDefinition, array, bad_binary};
use crate::budget;
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods};
use crate::failure::{Failure, Result};
use crate::limits::{LEXEME_POSITION_MAX, LEXEMES_BYTES_MAX, TSQUERY_DEPTH_MAX};
use crate::sqlstate::SqlState;
use crate::value::Value;

const NAME: &str = "tsquery";
const LOGICAL: LogicalType = LogicalType::of_bytes(3615);

pub const TSQUERY: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a query for text search",
    array: array(3645, "tsquery[]", "_tsquery"),
    methods: Some(&Methods {
        input: |text| encode(parse(text)?.as_ref()),
        output: |datum, out| {
            if let Some(root) = decode(datum.bytes()) {
                root.print(out);
            }
        },
        receive,
        send,
        casts: &[],
    }),
    ..TypeDefinition::new(TSQUERY, LOGICAL.oid, NAME)
};

/// A search term of a `tsquery`: a lexeme with its optional prefix marker and weights, such as `cat:*A`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Term {
    pub word: String,
    /// The weight labels that this search term is restricted to, as in `cat:AB`. It is a bit mask, from bit 0 for `D`
    /// to bit 3 for `A`. A mask of 0 matches all weights.
    pub weights: u8,
    pub is_prefix: bool,
}

impl Term {
    pub fn new(word: String) -> Term {
        Term {
            word,
            weights: 0,
            is_prefix: false,
        }
    }

    /// Returns a sort key for `tsquery` terms in PostgreSQL's order: descending by the lexeme's `legacy_crc32`, read as a
    /// signed integer.
    pub fn rank(&self) -> u32 {
        !(legacy_crc32(self.word.as_bytes()) ^ 1 << 31)
    }

    pub fn matches(&self, lexeme: &str) -> bool {
        lexeme == self.word || self.is_prefix && lexeme.starts_with(&self.word)
    }

    pub fn allows(&self, weight: u8) -> bool {
        self.weights == 0 || self.weights >> weight & 1 == 1
    }
}

/// Computes PostgreSQL's non-standard "legacy" CRC-32. It is needed to order `tsquery` lexemes and to hash trigrams
/// exactly as PostgreSQL does.
pub fn legacy_crc32(bytes: &[u8]) -> u32 {
    let entry = |index: u32| (0..8).fold(index, |c, _| (c >> 1) ^ ((c & 1) * 0xedb8_8320));
    let step = |crc: u32, byte: &u8| entry((crc >> 24) ^ u32::from(*byte)) ^ (crc << 8);
    !bytes.iter().fold(!0, step)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operator {
    /// The phrase operator `<N>`: the right operand must occur this many positions after the left one.
    Phrase(u16),
    Or,
    And,
}

impl Operator {
    /// Creates the phrase operator `<distance>`. Fails with 22023 if the distance is out of range.
    pub fn phrase(distance: i64) -> Result<Operator> {
        let max = LEXEME_POSITION_MAX + 1;
        let distance = u16::try_from(distance).ok().filter(|d| *d <= max);
        distance.map(Operator::Phrase).ok_or_else(|| {
            let message = format!(
                "distance in phrase operator must be an integer value between zero and {max} inclusive"
            );
            Failure::new(SqlState::InvalidParameterValue, message)
        })
    }

    fn precedence(self) -> u8 {
        match self {
            Operator::Or => 1,
            Operator::And => 2,
            Operator::Phrase(_) => 3,
        }
    }
}

const NOT_PRECEDENCE: u8 = 4;

/// The height of a node in a `tsquery` tree. Only the constructors of [`Node`] can create it. This ensures that no
/// tree is deeper than [`TSQUERY_DEPTH_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Height(usize);

/// A node in the tree of a non-empty `tsquery`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Node {
    Term(Term),
    Not(Box<Node>, Height),
    /// A binary `tsquery` operator such as `&`, with its left and right operands and the height of this subtree.
    Binary(Operator, Box<[Node; 2]>, Height),
}

fn above(height: usize) -> Result<Height> {
    budget::tick();
    if height < TSQUERY_DEPTH_MAX {
        Ok(Height(height + 1))
    } else {
        Err(Failure::new(
            SqlState::StatementTooComplex,
            format!("tsquery is nested more than {TSQUERY_DEPTH_MAX} levels deep"),
        ))
    }
}

impl Node {
    /// Decodes the tree of a `tsquery` value. `None` if the query is empty. Fails with XX000 for a value of another type.
    pub fn of(value: &Value) -> Result<Option<Node>> {
        match value {
            Value::Logical(v) if v.data_type() == TSQUERY => Ok(decode(v.datum().bytes())),
            other => Err(Cast::wrong_value(other)),
        }
    }

    /// Applies the operator `!` to the query. Fails with 54001 if the tree becomes too deep.
    pub fn negated(self) -> Result<Node> {
        let height = above(self.height())?;
        Ok(Node::Not(Box::new(self), height))
    }

    /// Combines two queries with a binary operator. Fails with 54001 if the tree becomes too deep.
    pub fn binary(operator: Operator, left: Node, right: Node) -> Result<Node> {
        let height = above(left.height().max(right.height()))?;
        Ok(Node::Binary(operator, Box::new([left, right]), height))
    }

    /// Combines two `tsquery` trees with a binary operator such as `&`. If one query is empty (`None`), returns the
    /// other.
    pub fn join(
        operator: Operator,
        left: Option<Node>,
        right: Option<Node>,
    ) -> Result<Option<Node>> {
        match (left, right) {
            (Some(left), Some(right)) => Node::binary(operator, left, right).map(Some),
            (left, right) => Ok(left.or(right)),
        }
    }

    fn height(&self) -> usize {
        match self {
            Node::Term(_) => 0,
            Node::Not(_, height) | Node::Binary(_, _, height) => height.0,
        }
    }

    /// Iterates over all nodes of the query tree in PostgreSQL's order: first an operator, then its right operand, then its
    /// left operand.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            budget::tick();
            let node = pending.pop()?;
            match node {
                Node::Term(_) => {}
                Node::Not(operand, _) => pending.push(operand),
                Node::Binary(_, operands, _) => pending.extend(operands.iter()),
            }
            Some(node)
        })
    }

    /// Iterates over the query's search terms, from right to left.
    pub fn terms(&self) -> impl Iterator<Item = &Term> {
        self.nodes().filter_map(|node| match node {
            Node::Term(term) => Some(term),
            _ => None,
        })
    }

    /// Appends the text of this `tsquery` to `out`. As in PostgreSQL, `a & (b & c)` loses its parentheses, unless the
    /// text would then be too deep to be parsed.
    pub fn print(&self, out: &mut String) {
        self.print_part(0, self.flattened().0 > TSQUERY_DEPTH_MAX, out);
    }

    /// Returns a bound on the height that the tree has without such parentheses, and the number of operators in the chain
    /// at its top.
    fn flattened(&self) -> (usize, usize) {
        budget::tick();
        match self {
            Node::Term(_) => (self.height(), 0),
            Node::Not(operand, _) => (operand.flattened().0 + 1, 0),
            Node::Binary(operator, operands, _) => {
                let [(left, before), (right, after)] =
                    operands.each_ref().map(|own| match (own, own.flattened()) {
                        (Node::Binary(same, ..), chain) if same == operator => chain,
                        (_, (height, _)) => (height, 0),
                    });
                ((left + after).max(right) + 1, before + after + 1)
            }
        }
    }

    /// Prints a subtree, in parentheses if its top operator has a precedence below `least`.
    fn print_part(&self, least: u8, keeps_groups: bool, out: &mut String) {
        budget::tick();
        match self {
            Node::Term(term) => {
                push_quoted(&term.word, out);
                out.extend((term.is_prefix || term.weights != 0).then_some(':'));
                out.extend(term.is_prefix.then_some('*'));
                let weights = (0..4).rev().filter(|w| term.weights >> w & 1 == 1);
                out.extend(weights.map(|weight| WEIGHTS[weight]));
            }
            Node::Not(operand, _) => {
                out.push('!');
                operand.print_part(NOT_PRECEDENCE, keeps_groups, out);
            }
            Node::Binary(operator, ..) if operator.precedence() < least => {
                out.push_str("( ");
                self.print_part(0, keeps_groups, out);
                out.push_str(" )");
            }
            Node::Binary(operator, operands, _) => {
                operands[0].print_part(operator.precedence(), keeps_groups, out);
                match operator {
                    Operator::Or => out.push_str(" | "),
                    Operator::And => out.push_str(" & "),
                    Operator::Phrase(1) => out.push_str(" <-> "),
                    Operator::Phrase(n) => write!(out, " <{n}> ").expect("a string takes all"),
                }
                let is_grouped = keeps_groups || matches!(operator, Operator::Phrase(_));
                operands[1].print_part(
                    operator.precedence() + u8::from(is_grouped),
                    keeps_groups,
                    out,
                );
            }
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Node::Term(term) => {
                out.push(4);
                out.extend(term.rank().to_be_bytes());
                out.extend(term.word.bytes());
                out.extend([0, term.weights, term.is_prefix.into()]);
            }
            Node::Not(operand, _) => {
                out.push(3);
                operand.write(out);
            }
            Node::Binary(operator, operands, _) => {
                out.push(operator.precedence() % 3);
                operands.iter().rev().for_each(|operand| operand.write(out));
                if let Operator::Phrase(distance) = operator {
                    out.extend((!distance).to_be_bytes());
                }
            }
        }
    }

    fn read(rest: &mut &[u8], depth: usize) -> Option<Node> {
        above(depth.saturating_sub(1)).ok()?;
        let [tag] = take(rest)?;
        if tag == 4 {
            let (_, word) = (take::<4>(rest)?, take_word(rest)?);
            let [weights, is_prefix] = take(rest)?;
            return Some(Node::Term(Term {
                word: word.to_owned(),
                weights,
                is_prefix: is_prefix != 0,
            }));
        }
        let right = Node::read(rest, depth + 1)?;
        if tag == 3 {
            return right.negated().ok();
        }
        let left = Node::read(rest, depth + 1)?;
        let operator = match tag {
            0 => Operator::Phrase(!u16::from_be_bytes(take(rest)?)),
            1 => Operator::Or,
            _ => Operator::And,
        };
        Node::binary(operator, left, right).ok()
    }
}

/// Encodes the tree of a text search query as a `tsquery` value. A `root` of `None` gives the empty query. Fails
/// with 54000 if a lexeme or the whole value is too long.
pub fn from_node(root: Option<&Node>) -> Result<Value> {
    encode(root).map(|datum| LOGICAL.value(datum))
}

fn encode(root: Option<&Node>) -> Result<Datum> {
    let mut bytes = 0;
    for term in root.iter().flat_map(|root| root.terms()) {
        check_word(&term.word)?;
        bytes += term.word.len() + 1;
    }
    if bytes > LEXEMES_BYTES_MAX {
        return Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            "tsquery is too large",
        ));
    }
    let count = root.map_or(0, |root| root.nodes().count());
    let mut out = [count as u32, bytes as u32].map(u32::to_be_bytes).concat();
    if let Some(root) = root {
        root.write(&mut out);
    }
    Ok(Datum::Bytes(out.into()))
}

fn decode(stored: &[u8]) -> Option<Node> {
    Node::read(&mut stored.get(8..)?, 0)
}

/// Parses the text of a `tsquery`. `None` if it is only white space. Fails with 42601 for bad syntax.
pub fn parse(text: &str) -> Result<Option<Node>> {
    let mut scan = Scan::new(text, NAME);
    if !scan.has_more() {
        return Ok(None);
    }
    let root = expression(&mut scan, 0, 0)?;
    if scan.has_more() {
        Err(scan.fail("syntax error"))
    } else {
        Ok(Some(root))
    }
}

/// Operands that are joined by operators of at least the precedence `least`.
fn expression(scan: &mut Scan<'_>, least: u8, depth: usize) -> Result<Node> {
    let mut left = operand(scan, depth)?;
    loop {
        let before = scan.rest;
        match operator(scan)? {
            Some(operator) if operator.precedence() >= least => {
                let right = expression(scan, operator.precedence() + 1, depth)?;
                left = Node::binary(operator, left, right)?;
            }
            _ => {
                scan.rest = before;
                return Ok(left);
            }
        }
    }
}

fn operator(scan: &mut Scan<'_>) -> Result<Option<Operator>> {
    scan.has_more();
    Ok(match scan.take_if(|c| "&|<".contains(c)) {
        Some('&') => Some(Operator::And),
        Some('|') => Some(Operator::Or),
        Some(_) => {
            let distance = scan.take('-').then_some(1).or_else(|| scan.number());
            let distance = distance.map(|n| Operator::phrase(n.try_into().unwrap_or(-1)));
            distance.transpose()?.filter(|_| scan.take('>'))
        }
        None => None,
    })
}

fn operand(scan: &mut Scan<'_>, depth: usize) -> Result<Node> {
    // The text form of a level can have a `!` and a parenthesis.
    above(depth / 2)?;
    if !scan.has_more() {
        return Err(scan.fail("no operand"));
    }
    if scan.take('!') {
        return operand(scan, depth + 1)?.negated();
    }
    if scan.take('(') {
        let inner = expression(scan, 0, depth + 1)?;
        let is_closed = scan.has_more() && scan.take(')');
        return is_closed
            .then_some(inner)
            .ok_or_else(|| scan.fail("syntax error"));
    }
    if scan.rest.starts_with(':') {
        return Err(scan.fail("syntax error"));
    }
    let mut term = Term::new(scan.word("!&|()<")?);
    if scan.take(':') {
        while let Some(c) = scan.take_if(|c| c == '*' || weight_of(c).is_some()) {
            term.is_prefix |= c == '*';
            term.weights |= weight_of(c).map_or(0, |weight| 1 << weight);
        }
    }
    Ok(Node::Term(term))
}

fn receive(mut bytes: &[u8]) -> Result<Datum> {
    fn node(rest: &mut &[u8], depth: usize) -> Option<Node> {
        above(depth.saturating_sub(1)).ok()?;
        let operator = match take(rest)? {
            [1, weights @ ..16] => {
                let [is_prefix] = take(rest)?;
                return Some(Node::Term(Term {
                    word: take_word(rest).filter(|word| !word.is_empty())?.to_owned(),
                    weights,
                    is_prefix: is_prefix != 0,
                }));
            }
            [2, 1] => return node(rest, depth + 1)?.negated().ok(),
            [2, 2] => Operator::And,
            [2, 3] => Operator::Or,
            [2, 4] => Operator::phrase(i16::from_be_bytes(take(rest)?).into()).ok()?,
            _ => return None,
        };
        let right = node(rest, depth + 1)?;
        Node::binary(operator, node(rest, depth + 1)?, right).ok()
    }
    let count = take(&mut bytes).map(u32::from_be_bytes);
    let root = (count > Some(0)).then(|| node(&mut bytes, 0)).flatten();
    let found = root.as_ref().map_or(0, |root| root.nodes().count());
    if bytes.is_empty() && count == Some(found as u32) {
        encode(root.as_ref())
    } else {
        Err(bad_binary(NAME))
    }
}

fn send(datum: Datum<&str, &[u8]>) -> Vec<u8> {
    let mut out = datum.bytes().get(..4).unwrap_or_default().to_vec();
    for node in decode(datum.bytes()).iter().flat_map(Node::nodes) {
        match node {
            Node::Term(term) => {
                out.extend([1, term.weights, term.is_prefix.into()]);
                out.extend(term.word.bytes().chain([0]));
            }
            Node::Not(..) => out.extend([2, 1]),
            Node::Binary(Operator::And, ..) => out.extend([2, 2]),
            Node::Binary(Operator::Or, ..) => out.extend([2, 3]),
            Node::Binary(Operator::Phrase(distance), ..) => {
                out.extend([[2, 4], distance.to_be_bytes()].concat());
            }
        }
    }
    out
}
