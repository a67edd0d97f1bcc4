//! `CREATE OPERATOR`, `CREATE CAST` and `CREATE RULE`.
//!
//! These objects are routines that no statement calls by name. So `ALTER`, `DROP` and `COMMENT` have the grammar of
//! routines, with another [`Signature`]:
//!
//! | kind | name | parameters |
//! |---|---|---|
//! | operator | its symbol, with the schema | the operands |
//! | cast | `cast` | the source and the target |
//! | rule | its name | the view |

use nodedb_types::trigger::Event;
use sqlparser::ast::{self, Ident, ObjectName};
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::routine::{
    self, Body, CreateRoutine, ParameterDefinition, RoutineKind, RoutineStatement, Signature,
    TypeName, type_name,
};
use super::{Statement, aggregate, data};
use crate::grammar::{Grammar, ParseResult, invalid, is, is_any, unsupported};
use crate::name::{fold, ident};
use crate::print::{Print, Printer, clause, when};

/// The clauses that follow the signature.
#[derive(Debug, Clone, PartialEq)]
pub enum Definition {
    Operator(Operator),
    Cast(CastMethod, CastContext),
    /// No actions stand for `NOTHING`.
    Rule(Event, Vec<ast::Statement>),
}

/// The estimators `RESTRICT` and `JOIN` are accepted and dropped, because they change no result.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Operator {
    pub function: Option<ObjectName>,
    pub commutator: Option<ObjectName>,
    pub negator: Option<ObjectName>,
    pub hashes: bool,
    pub merges: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum CastMethod {
    Function(Signature),
    InOut,
    Binary,
}

/// Where a cast applies. Each context includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CastContext {
    Explicit,
    Assignment,
    Implicit,
}

impl CastContext {
    /// The words at the end of `CREATE CAST`.
    pub fn clause(self) -> &'static str {
        match self {
            CastContext::Explicit => "",
            CastContext::Assignment => " AS ASSIGNMENT",
            CastContext::Implicit => " AS IMPLICIT",
        }
    }
}

fn of_type(type_name: TypeName) -> ParameterDefinition {
    ParameterDefinition {
        mode: None,
        name: None,
        type_name,
        default: None,
    }
}

fn of_view(name: ObjectName) -> ParameterDefinition {
    of_type(TypeName::Plain(ast::DataType::Custom(name, Vec::new())))
}

/// The relation among the parameters of a rule.
pub fn view_name(parameters: &[ParameterDefinition]) -> Option<&ObjectName> {
    match &parameters.first()?.type_name {
        TypeName::Plain(ast::DataType::Custom(name, _)) => Some(name),
        _ => None,
    }
}

fn created(signature: Signature, or_replace: bool, definition: Definition) -> Statement {
    RoutineStatement::Create(CreateRoutine {
        or_replace,
        kind: match definition {
            Definition::Operator(_) => RoutineKind::Operator,
            Definition::Cast(..) => RoutineKind::Cast,
            Definition::Rule(..) => RoutineKind::Rule,
        },
        name: signature.name,
        parameters: signature.parameters.unwrap_or_default(),
        returns: None,
        options: Vec::new(),
        body: Some(Body::Indirect(Box::new(definition))),
    })
    .into()
}

/// `[schema.]symbol`.
fn operator_name(parser: &mut Parser) -> ParseResult<ObjectName> {
    if !is(parser.ahead(1), ".") && is_any(parser.ahead(0), "class family") {
        return unsupported("a user-defined operator class or family");
    }
    let mut parts = Vec::new();
    while matches!(parser.ahead(0), Token::Word(_)) {
        parts.push(parser.name()?);
        parser.need(".")?;
    }
    match crate::operator::symbol(parser.ahead(0)) {
        Some(symbol) if symbol != "=>" && symbol.len() < 64 => parts.push(Ident::new(symbol)),
        _ => return parser.unexpected("an operator"),
    }
    parser.skip();
    Ok(parts.into())
}

/// The value of `COMMUTATOR` or `NEGATOR`.
fn other_operator(parser: &mut Parser) -> ParseResult<ObjectName> {
    match parser.ahead(0) {
        Token::SingleQuotedString(_) => Ok(crate::parse::part(&parser.string()?, operator_name)?),
        _ if parser.sees("operator (") => {
            parser.skip();
            parser.in_parentheses(operator_name)
        }
        _ => operator_name(parser),
    }
}

/// Reads what names an existing object of one of the three kinds.
pub(super) fn signature(parser: &mut Parser, kind: RoutineKind) -> ParseResult<Signature> {
    let (name, parameters) = match kind {
        RoutineKind::Cast => parser.in_parentheses(|parser| {
            let source = of_type(type_name(parser)?);
            parser.need("as")?;
            let types = vec![source, of_type(type_name(parser)?)];
            Ok((ident("cast").into(), types))
        })?,
        RoutineKind::Rule => {
            let (name, view) = parser.name_on_table()?;
            (name.into(), vec![of_view(view)])
        }
        _ => (operator_name(parser)?, parser.in_parentheses(operands)?),
    };
    Ok(Signature {
        kind: Some(kind),
        name,
        parameters: Some(parameters),
    })
}

fn operands(parser: &mut Parser) -> ParseResult<Vec<ParameterDefinition>> {
    let left = (!parser.eat("none"))
        .then(|| type_name(parser))
        .transpose()?;
    parser.need(",")?;
    if parser.sees("none") {
        return invalid("postfix operators are not supported");
    }
    let both = left.into_iter().chain([type_name(parser)?]);
    Ok(both.map(of_type).collect())
}

pub(super) fn create_operator(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create operator")?;
    let (name, mut own, mut types) = (operator_name(parser)?, Operator::default(), [None, None]);
    let mut option = |parser: &mut Parser| -> ParseResult<()> {
        let name = fold(&parser.name()?)?;
        let is_on = !parser.eat("=") || !is_any(parser.ahead(0), "false off");
        match &*name {
            "leftarg" | "rightarg" if parser.sees("setof") => {
                let code = nodedb_types::SqlState::InvalidFunctionDefinition;
                let message = "SETOF type not allowed for operator argument";
                return Err(nodedb_types::Failure::new(code, message).into());
            }
            "leftarg" => types[0] = Some(aggregate::state_type(parser)?),
            "rightarg" => types[1] = Some(aggregate::state_type(parser)?),
            "function" | "procedure" => own.function = Some(aggregate::function(parser)?),
            "commutator" => own.commutator = Some(other_operator(parser)?),
            "negator" => own.negator = Some(other_operator(parser)?),
            "hashes" => own.hashes = is_on,
            "merges" | "sort1" | "sort2" | "ltcmp" | "gtcmp" => own.merges = is_on,
            _ => {}
        }
        aggregate::skip_value(parser);
        Ok(())
    };
    parser.in_parentheses(|parser| parser.list(&mut option))?;
    if types[1].is_none() && own.function.is_some() {
        let message = match types[0] {
            Some(_) => "operator right argument type must be specified",
            None => "operator argument types must be specified",
        };
        let code = nodedb_types::SqlState::InvalidFunctionDefinition;
        return Err(nodedb_types::Failure::new(code, message).into());
    }
    let signature = Signature {
        kind: Some(RoutineKind::Operator),
        name,
        parameters: Some(types.into_iter().flatten().map(of_type).collect()),
    };
    Ok(created(signature, false, Definition::Operator(own)))
}

/// `SET (RESTRICT = …, JOIN = …)` of `ALTER OPERATOR`.
pub(super) fn estimators(parser: &mut Parser) -> ParseResult<()> {
    parser.need("set")?;
    let option = |parser: &mut Parser| -> ParseResult<()> {
        let name = fold(&parser.name()?)?;
        aggregate::skip_value(parser);
        match &*name {
            "restrict" | "join" => Ok(()),
            _ => invalid(format!("operator attribute \"{name}\" cannot be changed")),
        }
    };
    parser.in_parentheses(|parser| parser.list(option).map(drop))
}

pub(super) fn create_cast(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create cast")?;
    let types = signature(parser, RoutineKind::Cast)?;
    let method = if parser.eat("with inout") {
        CastMethod::InOut
    } else if parser.eat("without function") {
        CastMethod::Binary
    } else {
        parser.need("with function")?;
        CastMethod::Function(routine::signature(parser, Some(RoutineKind::Function))?)
    };
    let context = parser.choose(&[
        ("as assignment", CastContext::Assignment),
        ("as implicit", CastContext::Implicit),
    ]);
    let context = context.unwrap_or(CastContext::Explicit);
    Ok(created(types, false, Definition::Cast(method, context)))
}

pub(super) fn create_rule(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let or_replace = parser.eat("or replace");
    parser.need("rule")?;
    let name = parser.name()?;
    parser.need("as on")?;
    parser.refuse(&["select"], " as the event of a rule")?;
    let events = [Event::Insert, Event::Update, Event::Delete];
    let Some(event) = parser.choose(&events.map(|event| (event.name(), event))) else {
        return parser.unexpected("INSERT, UPDATE or DELETE");
    };
    parser.need("to")?;
    let view = parser.qualified_name()?;
    parser.refuse(&["where"], " in a rule")?;
    parser.need("do")?;
    if !parser.eat("instead") {
        return unsupported("a rule without INSTEAD");
    }
    let mut actions = Vec::new();
    if parser.eat("(") {
        while !parser.eat(")") {
            if !parser.consume_token(&Token::SemiColon) {
                actions.push(action(parser)?);
                if !parser.sees(")") {
                    parser.expect_token(&Token::SemiColon)?;
                }
            }
        }
    } else if !parser.eat("nothing") {
        actions.push(action(parser)?);
    }
    let signature = Signature {
        kind: Some(RoutineKind::Rule),
        name: name.into(),
        parameters: Some(vec![of_view(view)]),
    };
    let definition = Definition::Rule(event, actions);
    Ok(created(signature, or_replace, definition))
}

fn action(parser: &mut Parser) -> ParseResult<ast::Statement> {
    parser.refuse(&["notify"], " as the action of a rule")?;
    if is_any(
        parser.ahead(0),
        "select values with table ( insert update delete",
    ) {
        data::data(parser)
    } else {
        parser.unexpected("the action of a rule")
    }
}

/// Prints a signature of one of the three kinds.
pub(super) fn put_signature(
    (kind, name): (RoutineKind, &ObjectName),
    parameters: &[ParameterDefinition],
    out: &mut Printer<'_>,
) {
    match (kind, parameters) {
        (RoutineKind::Cast, [source, target]) => out.put(("(", source, " AS ", target, ")")),
        (RoutineKind::Rule, [view]) => out.put((name, " ON ", view)),
        (_, [left, right]) => out.put((name, " (", left, ", ", right, ")")),
        (_, right) => out.put((name, " (NONE, ", right.first(), ")")),
    }
}

/// Prints what follows `CREATE` and the kind.
pub(super) fn put_definition(new: &CreateRoutine, definition: &Definition, out: &mut Printer<'_>) {
    match definition {
        Definition::Operator(own) => {
            let mut types = new.parameters.iter().rev();
            out.put((
                &new.name,
                " (HASHES = ",
                if own.hashes { "true" } else { "false" },
            ));
            out.put((
                when(own.merges, ", MERGES"),
                clause(", FUNCTION = ", &own.function),
            ));
            out.put(types.next().map(|own| (", RIGHTARG = ", own)));
            out.put(types.next().map(|own| (", LEFTARG = ", own)));
            for (word, other) in [("COMMUTATOR", &own.commutator), ("NEGATOR", &own.negator)] {
                out.put(
                    other
                        .as_ref()
                        .map(|name| (", ", word, " = OPERATOR(", name, ")")),
                );
            }
            out.put(")");
        }
        Definition::Cast(method, context) => {
            put_signature((new.kind, &new.name), &new.parameters, out);
            match method {
                CastMethod::Function(function) => out.put((" WITH FUNCTION ", function)),
                CastMethod::InOut => out.put(" WITH INOUT"),
                CastMethod::Binary => out.put(" WITHOUT FUNCTION"),
            }
            out.put(context.clause());
        }
        Definition::Rule(event, actions) => {
            out.put((&new.name, " AS ON ", event.name(), " TO ", &new.parameters));
            out.put(" DO INSTEAD (");
            for action in actions {
                action.print(out);
                out.put("; ");
            }
            out.put(")");
        }
    }
}
