//! Operators and predicates. `IN`, `BETWEEN`, `LIKE` and comparisons of rows become the operators that they stand for.

use nodedb_sql::extension;
use nodedb_types::quote::quoted;
use sqlparser::ast::{self, BinaryOperator, Expr, UnaryOperator};

use super::analyzer::{Analyzer, EXPRESSION_DEPTH};
use super::call::Call;
use super::cast::bare;
use super::expression::array_of;
use super::overload::common_type;
use super::tree::{CLOSE, Class, Kind, Node, OPEN, Piece, joined, listed, text};
use super::types::{BOOL, Type, UNKNOWN};

pub(super) const COMPARISONS: [&str; 6] = ["=", "<>", "<", "<=", ">", ">="];

/// Returns the fields of `(a, b)` or `ROW(a, b)`.
pub(super) fn row_items(e: &Expr) -> Option<Vec<&Expr>> {
    match bare(e) {
        Expr::Tuple(items) => Some(items.iter().collect()),
        Expr::Function(call)
            if let [ast::ObjectNamePart::Identifier(word)] = &call.name.0[..]
                && word.quote_style.is_none()
                && word.value.eq_ignore_ascii_case("row")
                && let ast::FunctionArguments::List(list) = &call.args =>
        {
            let items = list.args.iter().map(|argument| match argument {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(item)) => Some(item),
                _ => None,
            });
            items.collect()
        }
        _ => None,
    }
}

fn symbol(op: &BinaryOperator) -> Option<String> {
    let own = match op {
        BinaryOperator::PGCustomBinaryOperator(parts) => parts.last()?.clone(),
        BinaryOperator::PGBitwiseXor => "#".to_owned(),
        other => other.to_string(),
    };
    Some(if own == "!=" { "<>".to_owned() } else { own })
}

fn is_null(e: &Expr) -> bool {
    matches!(bare(e), Expr::Value(value) if value.value == ast::Value::Null)
}

/// Joins conditions with `AND` or `OR`.
fn junction(class: Class, mut terms: Vec<Node>) -> Node {
    if terms.len() == 1 {
        return terms.remove(0);
    }
    let word = if class == Class::And { " AND " } else { " OR " };
    let terms = joined(terms.iter().map(|term| vec![term.guarded(false)]), word);
    Node::form(class, BOOL, [vec![OPEN], terms, vec![CLOSE]].concat())
}

fn test(operand: &Node, words: &str, shows_casts: bool) -> Node {
    let pieces = vec![OPEN, operand.guarded(shows_casts), text(words), CLOSE];
    Node::form(Class::Test, BOOL, pieces)
}

impl Node {
    pub(super) fn negated_if(self, is_negated: bool) -> Node {
        if !is_negated {
            return self;
        }
        let pieces = vec![OPEN, text("NOT "), self.guarded(false), CLOSE];
        Node::form(Class::Not, BOOL, pieces)
    }
}

impl Call {
    /// The operator's symbol, in `OPERATOR(…)` if it needs its schema.
    fn spelled(&self, symbol: &str) -> String {
        match &self.qualifier {
            Some(schema) => format!("OPERATOR({}.{symbol})", quoted(schema)),
            None => symbol.to_owned(),
        }
    }
}

impl Analyzer<'_> {
    pub fn operation(&mut self, e: &Expr) -> Option<Node> {
        if let Expr::BinaryOp { op, .. }
        | Expr::AnyOp { compare_op: op, .. }
        | Expr::AllOp { compare_op: op, .. } = e
            && let Some(schema) = nodedb_sql::operator::schema(op)
        {
            // A definition with a user-defined operator is shown as it is stored.
            let name = nodedb_types::RelationName::new(&schema, symbol(op)?);
            let mut all = self.snapshot.catalog.indirect_routines().iter();
            if all.any(|own| own.name == name) {
                return None;
            }
        }
        let mut truth = |e: &Expr, words: &str| Some(test(&self.typed(e, &BOOL)?, words, false));
        match e {
            Expr::IsTrue(e) => truth(e, " IS TRUE"),
            Expr::IsNotTrue(e) => truth(e, " IS NOT TRUE"),
            Expr::IsFalse(e) => truth(e, " IS FALSE"),
            Expr::IsNotFalse(e) => truth(e, " IS NOT FALSE"),
            Expr::IsUnknown(e) => truth(e, " IS UNKNOWN"),
            Expr::IsNotUnknown(e) => truth(e, " IS NOT UNKNOWN"),
            Expr::IsNull(e) => self.null_test(e, true),
            Expr::IsNotNull(e) => self.null_test(e, false),
            Expr::IsDistinctFrom(left, right) => self.distinct(left, right, false),
            Expr::IsNotDistinctFrom(left, right) => self.distinct(left, right, true),
            Expr::UnaryOp { op, expr } => self.prefixed(*op, expr),
            Expr::BinaryOp { left, op, right } => match op {
                BinaryOperator::And => self.chain(Class::And, op, e),
                BinaryOperator::Or => self.chain(Class::Or, op, e),
                BinaryOperator::Overlaps => self.overlaps(left, right),
                _ => self.written_binary(&symbol(op)?, left, right),
            },
            Expr::Between {
                expr,
                negated,
                low,
                high,
            } => self.between(expr, low, high, *negated),
            Expr::In {
                expr,
                target: ast::InTarget::List(list),
                negated,
                global: false,
            } => self.in_list(expr, list, *negated),
            Expr::In {
                expr,
                target: ast::InTarget::Subquery(subquery),
                negated,
                global: false,
            } => Some(
                self.over_subquery(expr, "=", subquery, true)?
                    .negated_if(*negated),
            ),
            Expr::AnyOp {
                left,
                compare_op,
                right,
                ..
            } => self.quantified(left, &symbol(compare_op)?, right, true),
            Expr::AllOp {
                left,
                compare_op,
                right,
            } => self.quantified(left, &symbol(compare_op)?, right, false),
            _ => self.pattern_match(e),
        }
    }

    fn null_test(&mut self, operand: &Expr, is_null: bool) -> Option<Node> {
        let words = if is_null { " IS NULL" } else { " IS NOT NULL" };
        Some(test(&self.expr(operand)?, words, true))
    }

    fn distinct(&mut self, left: &Expr, right: &Expr, is_negated: bool) -> Option<Node> {
        if is_null(right) || is_null(left) {
            let operand = self.expr(if is_null(right) { left } else { right })?;
            let of = operand.of.underlying();
            // `IS NULL` would test the fields of a row, and not the row itself.
            let words = match (of.is_row() || of.name() == "record", is_negated) {
                (true, true) => " IS NOT DISTINCT FROM NULL",
                (true, false) => " IS DISTINCT FROM NULL",
                (false, true) => " IS NULL",
                (false, false) => " IS NOT NULL",
            };
            return Some(test(&operand, words, true));
        }
        let mut terms = Vec::new();
        for (left, right) in self.pairs(left, right)? {
            let [left, right] = &self.operator("=", vec![left, right])?.arguments[..] else {
                return None;
            };
            let words = text(" IS DISTINCT FROM ");
            let pieces = vec![OPEN, left.guarded(true), words, right.guarded(true), CLOSE];
            terms.push(Node::form(Class::Test, BOOL, pieces));
        }
        Some(
            self.nested_junction(Class::Or, terms)?
                .negated_if(is_negated),
        )
    }

    /// Analyzes the operands of a comparison. Two row constructors give a pair for each field.
    fn pairs(&mut self, left: &Expr, right: &Expr) -> Option<Vec<(Node, Node)>> {
        match (row_items(left), row_items(right)) {
            (Some(left), Some(right)) if left.len() == right.len() && !left.is_empty() => Some(
                self.fields(&left)?
                    .into_iter()
                    .zip(self.fields(&right)?)
                    .collect(),
            ),
            _ => Some(vec![(self.expr(left)?, self.expr(right)?)]),
        }
    }

    /// Joins conditions two at a time, from the left.
    fn nested_junction(&mut self, class: Class, terms: Vec<Node>) -> Option<Node> {
        self.nested(terms.len() * EXPRESSION_DEPTH / 2, |_| {
            let join = |left, right| junction(class, vec![left, right]);
            terms.into_iter().reduce(join)
        })
    }

    fn prefixed(&mut self, op: UnaryOperator, operand: &Expr) -> Option<Node> {
        if op == UnaryOperator::Not {
            return Some(self.typed(operand, &BOOL)?.negated_if(true));
        }
        let (symbol, operand) = (op.to_string(), self.expr(operand)?);
        let call = self.operator(&symbol, vec![operand])?;
        let operand = call.arguments.first()?.guarded(true);
        let pieces = vec![OPEN, text(call.spelled(&symbol) + " "), operand, CLOSE];
        Some(Node::form(Class::Operator(None), call.returns, pieces))
    }

    /// Analyzes a chain of one connective, however long, without recursion.
    fn chain(&mut self, class: Class, connective: &BinaryOperator, e: &Expr) -> Option<Node> {
        let (mut operands, mut rest) = (Vec::new(), e);
        while let Expr::BinaryOp { left, op, right } = bare(rest)
            && op == connective
        {
            operands.push(&**right);
            rest = left;
        }
        operands.push(rest);
        let terms = operands.into_iter().rev().map(|e| self.typed(e, &BOOL));
        Some(junction(class, terms.collect::<Option<_>>()?))
    }

    fn binary(&self, symbol: &str, left: Node, right: Node) -> Option<Node> {
        let call = self.operator(symbol, vec![left, right])?;
        let priority = match symbol {
            _ if call.qualifier.is_some() => None,
            "+" | "-" => Some(1),
            "*" | "/" | "%" => Some(2),
            _ => None,
        };
        let (left, right) = (call.arguments.first()?, call.arguments.get(1)?);
        let words = text(format!(" {} ", call.spelled(symbol)));
        let pieces = vec![OPEN, left.guarded(true), words, right.guarded(true), CLOSE];
        Some(Node::form(Class::Operator(priority), call.returns, pieces))
    }

    fn written_binary(&mut self, symbol: &str, left: &Expr, right: &Expr) -> Option<Node> {
        let pairs = self.pairs(left, right)?;
        if pairs.len() == 1 || symbol == "=" || symbol == "<>" {
            let terms = pairs.into_iter().map(|(l, r)| self.binary(symbol, l, r));
            let class = if symbol == "=" { Class::And } else { Class::Or };
            return Some(junction(class, terms.collect::<Option<_>>()?));
        }
        let (mut lefts, mut rights) = (Vec::new(), Vec::new());
        for (left, right) in pairs {
            let mut both = self.operator(symbol, vec![left, right])?.arguments;
            rights.push(both.pop()?);
            lefts.push(both.pop()?);
        }
        let middle = format!(") {symbol} ");
        let pieces = [
            listed("(ROW(", &lefts, &middle),
            listed("ROW(", &rights, "))"),
        ];
        Some(Node::form(Class::Open, BOOL, pieces.concat()))
    }

    fn overlaps(&mut self, left: &Expr, right: &Expr) -> Option<Node> {
        let bounds = self.exprs([row_items(left)?, row_items(right)?].concat())?;
        let [a, b, c, d] = &self.system_call("overlaps", bounds)?.arguments[..] else {
            return None;
        };
        let pair = |from: &Node, to: &Node| vec![from.plain(), text(", "), to.plain()];
        let both = joined([pair(a, b), pair(c, d)], ") OVERLAPS (");
        let pieces = [vec![text("((")], both, vec![text("))")]].concat();
        Some(Node::form(Class::Call, BOOL, pieces))
    }

    fn between(&mut self, e: &Expr, low: &Expr, high: &Expr, is_negated: bool) -> Option<Node> {
        let (low, is_symmetric) = extension::lower_bound(low);
        let (inner, outer, [above, below]) = if is_negated {
            (Class::Or, Class::And, ["<", ">"])
        } else {
            (Class::And, Class::Or, [">=", "<="])
        };
        let orders = [(low, high), (high, low)];
        let mut ranges = Vec::new();
        for (low, high) in &orders[..1 + usize::from(is_symmetric)] {
            ranges.push(self.nested(EXPRESSION_DEPTH, |own| {
                let first = own.written_binary(above, e, low)?;
                Some(junction(
                    inner,
                    vec![first, own.written_binary(below, e, high)?],
                ))
            })?);
        }
        Some(junction(outer, ranges))
    }

    /// Two or more items without columns become an array. Each other item is compared by itself.
    fn in_list(&mut self, e: &Expr, list: &[Expr], is_negated: bool) -> Option<Node> {
        let (symbol, class) = if is_negated {
            ("<>", Class::And)
        } else {
            ("=", Class::Or)
        };
        if row_items(e).is_some() {
            let terms = list.iter().map(|item| self.written_binary(symbol, e, item));
            let terms = terms.collect::<Option<_>>()?;
            return self.nested_junction(class, terms);
        }
        let (operand, mut items) = (self.expr(e)?, Vec::new());
        for item in list {
            let before = self.uses();
            items.push((self.expr(item)?, self.uses() == before));
        }
        let fixed = items.iter().filter(|(_, is_fixed)| *is_fixed);
        let fixed: Vec<Node> = fixed.map(|(item, _)| item.clone()).collect();
        let types = std::iter::once(&operand).chain(&fixed);
        let common = common_type(&types.map(|node| node.of.clone()).collect::<Vec<_>>());
        let has_arrays = |of: &Type| !of.is_array && of.name() != "record";
        let mut terms = Vec::new();
        if let Some(of) = common.filter(|of| fixed.len() > 1 && has_arrays(of)) {
            let elements = fixed.into_iter().map(|item| self.coerce(item, &of));
            let array = array_of(&elements.collect::<Option<Vec<_>>>()?, &of);
            terms.push(self.over_array(operand.clone(), symbol, array, !is_negated)?);
            items.retain(|(_, is_fixed)| !is_fixed);
        }
        for (item, _) in items {
            terms.push(self.binary(symbol, operand.clone(), item)?);
        }
        self.nested_junction(class, terms)
    }

    fn quantified(
        &mut self,
        left: &Expr,
        symbol: &str,
        right: &Expr,
        is_any: bool,
    ) -> Option<Node> {
        if let Expr::Subquery(query) = bare(right) {
            return self.over_subquery(left, symbol, query, is_any);
        }
        let (left, right) = (self.expr(left)?, self.expr(right)?);
        self.over_array(left, symbol, right, is_any)
    }

    fn over_array(&self, left: Node, symbol: &str, array: Node, is_any: bool) -> Option<Node> {
        let element = if array.of.is_unknown() {
            Node::new(Kind::Literal(None), UNKNOWN)
        } else {
            Node::form(Class::Closed, array.of.underlying().element()?, Vec::new())
        };
        let call = self.operator(symbol, vec![left, element])?;
        let array = self.coerce(array, &call.arguments.get(1)?.of.array())?;
        let word = if is_any { "ANY" } else { "ALL" };
        let words = text(format!(" {} {word} (", call.spelled(symbol)));
        let left = call.arguments.first()?.guarded(true);
        // Without a cast, a subquery here would stand for its rows, and not for the array that it returns.
        let end = match array.class() {
            Some(Class::Test) => format!("::{})", self.snapshot.type_text(&array.of)?),
            _ => ")".to_owned(),
        };
        let pieces = vec![OPEN, left, words, array.guarded(true), text(end), CLOSE];
        Some(Node::form(Class::Open, BOOL, pieces))
    }

    fn over_subquery(
        &mut self,
        left: &Expr,
        symbol: &str,
        query: &ast::Query,
        is_any: bool,
    ) -> Option<Node> {
        let operands = match row_items(left) {
            Some(items) if symbol == "=" || symbol == "<>" => self.fields(&items)?,
            Some(_) => return None,
            None => vec![self.expr(left)?],
        };
        let (query, columns) = self.subquery(query)?;
        if operands.len() != columns.len() {
            return None;
        }
        let (mut compared, mut spelled) = (Vec::new(), String::new());
        for (operand, (_, of)) in operands.into_iter().zip(columns) {
            let column = Node::form(Class::Closed, of, Vec::new());
            let mut call = self.operator(symbol, vec![operand, column])?;
            spelled = call.spelled(symbol);
            compared.push(call.arguments.swap_remove(0));
        }
        let words = match (spelled.as_str(), is_any) {
            ("=", true) => " IN (".to_owned(),
            (_, true) => format!(" {spelled} ANY ("),
            (_, false) => format!(" {spelled} ALL ("),
        };
        let mut pieces: Vec<Piece> = match compared.len() {
            1 => listed("(", &compared, ""),
            _ => listed("((", &compared, ")"),
        };
        pieces.extend([text(words), query, text("))")]);
        Some(Node::form(Class::Test, BOOL, pieces))
    }

    /// `LIKE`, `ILIKE` and `SIMILAR TO`.
    fn pattern_match(&mut self, e: &Expr) -> Option<Node> {
        let (operator, is_any, negated, expr, pattern, escape) = match e {
            Expr::Like {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            } => ("~~", *any, negated, expr, pattern, escape_char),
            Expr::ILike {
                negated,
                any,
                expr,
                pattern,
                escape_char,
            } => ("~~*", *any, negated, expr, pattern, escape_char),
            Expr::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            } => ("~", false, negated, expr, pattern, escape_char),
            _ => return None,
        };
        let symbol = [if *negated { "!" } else { "" }, operator].concat();
        if is_any {
            return self
                .quantified(expr, &symbol, pattern, true)
                .filter(|_| escape.is_none());
        }
        let (left, mut arguments) = (self.expr(expr)?, vec![self.expr(pattern)?]);
        if let Some(escape) = escape {
            arguments.push(self.expr(escape)?);
        }
        let right = match (operator, escape) {
            ("~", _) => self.plain_call("similar_to_escape", arguments)?,
            (_, Some(_)) => self.plain_call("like_escape", arguments)?,
            (_, None) => arguments.pop()?,
        };
        self.binary(&symbol, left, right)
    }
}
