//! `CREATE AGGREGATE`. `ALTER` and `DROP` have the grammar of routines.

use sqlparser::ast::ObjectName;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;

use super::Statement;
use super::routine::{
    Body, CreateRoutine, Parallel, ParameterDefinition, RoutineKind, RoutineStatement, TypeName,
    parameter, type_name,
};
use super::table::phrase_of;
use crate::grammar::{Grammar, ParseResult, invalid, is, unsupported};
use crate::name::fold;
use crate::print::{Literal, Print, Printer, clause};

/// The clauses that decide an aggregate's result. Those for moving and partial aggregation are accepted and dropped,
/// because each group and each frame is computed from its first row.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Clauses {
    pub transition: Option<ObjectName>,
    pub state: Option<TypeName>,
    pub initial: Option<String>,
    pub finish: Option<ObjectName>,
    /// `FINALFUNC_EXTRA`: the final function also gets a NULL for each argument of the aggregate.
    pub has_extra: bool,
    pub parallel: Option<Parallel>,
}

const PARALLEL: [(&str, Parallel); 3] = [
    ("SAFE", Parallel::Safe),
    ("RESTRICTED", Parallel::Restricted),
    ("UNSAFE", Parallel::Unsafe),
];

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let or_replace = parser.eat("or replace");
    parser.need("aggregate")?;
    let name = parser.qualified_name()?;
    // The old syntax has only one list, which names the argument's type as BASETYPE.
    let (mut inputs, is_ordered) = if is(parser.ahead(2), "=") {
        (Vec::new(), false)
    } else {
        parameters(parser)?
    };
    if is_ordered {
        return unsupported("a user-defined ordered-set aggregate");
    }
    let mut clauses = Clauses::default();
    parser.in_parentheses(|parser| {
        parser.list(|parser| read_clause(parser, &mut clauses, &mut inputs))
    })?;
    Ok(RoutineStatement::Create(CreateRoutine {
        or_replace,
        kind: RoutineKind::Aggregate,
        name,
        parameters: inputs,
        returns: None,
        options: Vec::new(),
        body: Some(Body::Aggregate(Box::new(clauses))),
    })
    .into())
}

/// Parses `(*)` or `([parameters] [ORDER BY parameters])`. Returns all parameters, and whether there is an `ORDER BY`.
pub(super) fn parameters(parser: &mut Parser) -> ParseResult<(Vec<ParameterDefinition>, bool)> {
    if parser.eat("( * )") || parser.eat("( )") {
        return Ok((Vec::new(), false));
    }
    let list = |parser: &mut Parser| parser.list(|parser| parameter(parser, false));
    parser.in_parentheses(|parser| {
        let mut all = if parser.sees("order by") {
            Vec::new()
        } else {
            list(parser)?
        };
        let ordered = parser.after("order by", list)?;
        let is_ordered = ordered.is_some();
        all.extend(ordered.into_iter().flatten());
        Ok((all, is_ordered))
    })
}

fn read_clause(
    parser: &mut Parser,
    clauses: &mut Clauses,
    inputs: &mut Vec<ParameterDefinition>,
) -> ParseResult<()> {
    let name = fold(&parser.name()?)?.to_ascii_lowercase();
    let has_value = parser.eat("=");
    match &*name {
        "sfunc" | "sfunc1" => clauses.transition = Some(function(parser)?),
        "finalfunc" => clauses.finish = Some(function(parser)?),
        "stype" | "stype1" => clauses.state = Some(state_type(parser)?),
        "initcond" | "initcond1" => {
            clauses.initial = Some(parser.number().map_or_else(|| parser.string(), Ok)?)
        }
        "finalfunc_extra" if !has_value => clauses.has_extra = true,
        "finalfunc_extra" => {
            clauses.has_extra = parser.eat("true") || parser.need("false").map(|()| false)?
        }
        "parallel" => match parser.choose(&PARALLEL) {
            None => return invalid("parameter \"parallel\" must be SAFE, RESTRICTED, or UNSAFE"),
            chosen => clauses.parallel = chosen,
        },
        "basetype"
            if parser
                .ahead(0)
                .to_string()
                .trim_matches(['"', '\''])
                .eq_ignore_ascii_case("any") =>
        {
            parser.skip()
        }
        "basetype" => inputs.push(ParameterDefinition {
            mode: None,
            name: None,
            type_name: state_type(parser)?,
            default: None,
        }),
        "hypothetical" => return unsupported("a user-defined hypothetical-set aggregate"),
        "combinefunc" | "deserialfunc" | "finalfunc_modify" | "mfinalfunc" | "mfinalfunc_extra"
        | "mfinalfunc_modify" | "minitcond" | "minvfunc" | "msfunc" | "msspace" | "mstype"
        | "serialfunc" | "sortop" | "sspace" => skip_value(parser),
        _ => return invalid(format!("aggregate attribute \"{name}\" not recognized")),
    }
    Ok(())
}

/// The name of a function, which may be written as a string.
pub(super) fn function(parser: &mut Parser) -> ParseResult<ObjectName> {
    match parser.ahead(0) {
        Token::SingleQuotedString(_) => {
            // The position identifies the name when it is resolved.
            let span = parser.peek_token_ref().span;
            Ok(sqlparser::ast::Ident {
                span,
                ..crate::name::ident(&parser.string()?)
            }
            .into())
        }
        _ => {
            let name = parser.qualified_name()?;
            // PostgreSQL ignores a list of types after the name.
            if parser.sees("(") {
                skip_value(parser);
            }
            Ok(name)
        }
    }
}

/// The name of a type, which may be written as a string.
pub(super) fn state_type(parser: &mut Parser) -> ParseResult<TypeName> {
    if parser.sees("internal") {
        return unsupported("an aggregate whose state has type internal");
    }
    match parser.ahead(0) {
        Token::SingleQuotedString(_) => Ok(crate::parse::part(&parser.string()?, type_name)?),
        _ => type_name(parser),
    }
}

/// Skips to the comma or the parenthesis that ends a clause.
pub(super) fn skip_value(parser: &mut Parser) {
    let mut depth = 0;
    loop {
        match parser.ahead(0) {
            Token::EOF => return,
            Token::Comma | Token::RParen if depth == 0 => return,
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ => {}
        }
        parser.skip();
    }
}

impl Print for Clauses {
    fn print(&self, out: &mut Printer<'_>) {
        let parallel = self
            .parallel
            .map(|own| (", PARALLEL = ", phrase_of(&PARALLEL, &own)));
        out.put((
            "(FINALFUNC_EXTRA = ",
            if self.has_extra { "true" } else { "false" },
            parallel,
        ));
        out.put((
            clause(", SFUNC = ", &self.transition),
            clause(", STYPE = ", &self.state),
        ));
        out.put(
            self.initial
                .as_ref()
                .map(|text| (", INITCOND = ", Literal(text))),
        );
        out.put((clause(", FINALFUNC = ", &self.finish), ")"));
    }
}
