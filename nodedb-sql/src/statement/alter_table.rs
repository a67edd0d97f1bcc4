//! `ALTER TABLE`, `ALTER VIEW` and `ALTER MATERIALIZED VIEW`.

use sqlparser::ast::{self, Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::grant::{GrantStatement, Owned};
use super::schema::SchemaStatement;
use super::table::{self, ColumnDefinition, Constraint, Options, phrase_of, put_options};
use crate::grammar::{Grammar, ParseResult, unsupported};
use crate::print::{Name, Print, Printer, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub struct AlterTable {
    pub kind: RelationKind,
    pub name: ObjectName,
    pub if_exists: bool,
    pub operations: Vec<Operation>,
}

/// The kind of relation that the statement names. `ALTER TABLE` accepts all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelationKind {
    Table,
    View,
    MaterializedView,
    Topic,
}

impl RelationKind {
    pub fn command(self) -> &'static str {
        match self {
            RelationKind::Table => "ALTER TABLE",
            RelationKind::View => "ALTER VIEW",
            RelationKind::MaterializedView => "ALTER MATERIALIZED VIEW",
            RelationKind::Topic => "ALTER TOPIC",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum Operation {
    AddColumn {
        column: ColumnDefinition,
        if_not_exists: bool,
    },
    DropColumn {
        name: Ident,
        if_exists: bool,
        cascade: bool,
    },
    AlterColumn {
        name: Ident,
        change: ColumnChange,
    },
    RenameColumn {
        from: Ident,
        to: Ident,
    },
    AddConstraint(Constraint),
    DropConstraint {
        name: Ident,
        if_exists: bool,
        cascade: bool,
    },
    RenameConstraint {
        from: Ident,
        to: Ident,
    },
    Rename(Ident),
    RowSecurity(RowSecurity),
    Triggers(super::trigger::Switch),
    SetOptions(Options),
    ResetOptions(Vec<String>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum ColumnChange {
    SetDefault(Expr),
    DropDefault,
    SetNotNull,
    DropNotNull,
    DropExpression {
        if_exists: bool,
    },
    SetType {
        collation: Option<ObjectName>,
        to: ast::DataType,
        using: Option<Expr>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowSecurity {
    Enable,
    Disable,
    Force,
    NoForce,
}

const ROW_SECURITY: [(&str, RowSecurity); 4] = [
    ("ENABLE ROW LEVEL SECURITY", RowSecurity::Enable),
    ("DISABLE ROW LEVEL SECURITY", RowSecurity::Disable),
    ("FORCE ROW LEVEL SECURITY", RowSecurity::Force),
    ("NO FORCE ROW LEVEL SECURITY", RowSecurity::NoForce),
];

/// How PostgreSQL's other operations begin.
const UNSUPPORTED: &[&str] = &[
    "alter constraint",
    "attach partition",
    "cluster on",
    "detach partition",
    "disable",
    "enable",
    "inherit",
    "no inherit",
    "not of",
    "of",
    "options",
    "owner to",
    "replica identity",
    "set access method",
    "set logged",
    "set schema",
    "set tablespace",
    "set unlogged",
    "set without",
    "validate constraint",
];

/// The same for a column.
const UNSUPPORTED_FOR_COLUMNS: &[&str] = &[
    "add generated",
    "drop identity",
    "options",
    "reset",
    "restart",
    "set (",
    "set cache",
    "set compression",
    "set cycle",
    "set generated",
    "set increment",
    "set maxvalue",
    "set minvalue",
    "set no",
    "set start",
    "set statistics",
    "set storage",
];

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter")?;
    let kind = parser.choose(&[
        ("view", RelationKind::View),
        ("materialized view", RelationKind::MaterializedView),
        ("topic", RelationKind::Topic),
    ]);
    if kind.is_none() {
        parser.skip();
    }
    let kind = kind.unwrap_or(RelationKind::Table);
    parser.refuse(&["all in tablespace"], "")?;
    let if_exists = parser.eat("if exists");
    let name = parser.table_name()?;
    if let Some(to) = parser.after("owner to", Grammar::name)? {
        if parser.sees(",") {
            return unsupported("OWNER TO together with other operations");
        }
        let object = Owned::Relation(name, kind.command());
        return Ok(SchemaStatement::Grant(GrantStatement::Owner {
            object,
            to,
            if_exists,
        })
        .into());
    }
    let operations = parser.list(operation)?;
    Ok(SchemaStatement::AlterTable(AlterTable {
        kind,
        name,
        if_exists,
        operations,
    })
    .into())
}

fn operation(parser: &mut Parser) -> ParseResult<Operation> {
    if let Some(change) = parser.choose(&ROW_SECURITY) {
        return Ok(Operation::RowSecurity(change));
    }
    if let Some(switch) = super::trigger::switch(parser)? {
        return Ok(Operation::Triggers(switch));
    }
    parser.refuse(UNSUPPORTED, " in ALTER TABLE")?;
    let renamed = |parser: &mut Parser| -> ParseResult<(Ident, Ident)> {
        let from = parser.name()?;
        parser.need("to")?;
        Ok((from, parser.name()?))
    };
    Ok(if parser.eat("add") || parser.eat("require") {
        if table::sees_constraint(parser) {
            let constraint = table::constraint(parser)?;
            parser.refuse(&["not valid"], "")?;
            return Ok(Operation::AddConstraint(constraint));
        }
        parser.eat("column");
        let if_not_exists = parser.eat("if not exists");
        Operation::AddColumn {
            column: table::column(parser)?,
            if_not_exists,
        }
    } else if parser.eat("drop") {
        let is_constraint = parser.eat("constraint");
        parser.eat("column");
        let (if_exists, name, cascade) =
            (parser.eat("if exists"), parser.name()?, parser.cascade());
        match is_constraint {
            true => Operation::DropConstraint {
                name,
                if_exists,
                cascade,
            },
            false => Operation::DropColumn {
                name,
                if_exists,
                cascade,
            },
        }
    } else if parser.eat("alter") {
        parser.eat("column");
        Operation::AlterColumn {
            name: parser.name()?,
            change: column_change(parser)?,
        }
    } else if parser.eat("rename to") {
        Operation::Rename(parser.name()?)
    } else if parser.eat("rename constraint") {
        let (from, to) = renamed(parser)?;
        Operation::RenameConstraint { from, to }
    } else if parser.eat("rename") {
        parser.eat("column");
        let (from, to) = renamed(parser)?;
        Operation::RenameColumn { from, to }
    } else if parser.eat("set") {
        Operation::SetOptions(table::options(parser)?)
    } else if parser.eat("reset") {
        Operation::ResetOptions(parser.in_parentheses(|parser| parser.list(table::option_name))?)
    } else {
        return parser.unexpected("an operation");
    })
}

fn column_change(parser: &mut Parser) -> ParseResult<ColumnChange> {
    parser.refuse(UNSUPPORTED_FOR_COLUMNS, " in ALTER COLUMN")?;
    Ok(if parser.eat("set default") {
        ColumnChange::SetDefault(parser.expr()?)
    } else if parser.eat("drop default") {
        ColumnChange::DropDefault
    } else if parser.eat("set not null") {
        ColumnChange::SetNotNull
    } else if parser.eat("drop not null") {
        ColumnChange::DropNotNull
    } else if parser.eat("drop expression") {
        ColumnChange::DropExpression {
            if_exists: parser.eat("if exists"),
        }
    } else {
        parser.eat("set data");
        parser.need("type")?;
        let to = table::data_type(parser)?;
        ColumnChange::SetType {
            to,
            collation: parser.after("collate", Grammar::qualified_name)?,
            using: parser.after("using", Grammar::expr)?,
        }
    })
}

impl Print for AlterTable {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((
            (self.kind.command(), " "),
            when(self.if_exists, "IF EXISTS "),
            &self.name,
            " ",
            &self.operations,
        ));
    }
}

impl Print for Operation {
    fn print(&self, out: &mut Printer<'_>) {
        let dropped = |kind, name, if_exists: &bool, cascade: &bool| {
            (
                kind,
                when(*if_exists, "IF EXISTS "),
                name,
                when(*cascade, " CASCADE"),
            )
        };
        match self {
            Operation::AddColumn {
                column,
                if_not_exists,
            } => {
                out.put((
                    "ADD COLUMN ",
                    when(*if_not_exists, "IF NOT EXISTS "),
                    column,
                ));
            }
            Operation::DropColumn {
                name,
                if_exists,
                cascade,
            } => {
                out.put(dropped("DROP COLUMN ", name, if_exists, cascade));
            }
            Operation::DropConstraint {
                name,
                if_exists,
                cascade,
            } => {
                out.put(dropped("DROP CONSTRAINT ", name, if_exists, cascade));
            }
            Operation::AlterColumn { name, change } => {
                out.put(("ALTER COLUMN ", name, " ", change))
            }
            Operation::RenameColumn { from, to } => out.put(("RENAME COLUMN ", from, " TO ", to)),
            Operation::AddConstraint(constraint) => out.put(("ADD ", constraint)),
            Operation::RenameConstraint { from, to } => {
                out.put(("RENAME CONSTRAINT ", from, " TO ", to))
            }
            Operation::Rename(to) => out.put(("RENAME TO ", to)),
            Operation::Triggers(switch) => out.put(switch),
            Operation::RowSecurity(change) => out.put(phrase_of(&ROW_SECURITY, change)),
            Operation::SetOptions(options) => put_options("SET (", options, out),
            Operation::ResetOptions(names) => {
                let names: Vec<_> = names.iter().map(|name| Name(name)).collect();
                out.put(("RESET (", names, ")"));
            }
        }
    }
}

impl Print for ColumnChange {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ColumnChange::SetDefault(value) => out.put(("SET DEFAULT ", value)),
            ColumnChange::DropDefault => out.put("DROP DEFAULT"),
            ColumnChange::SetNotNull => out.put("SET NOT NULL"),
            ColumnChange::DropNotNull => out.put("DROP NOT NULL"),
            ColumnChange::DropExpression { if_exists } => {
                out.put(("DROP EXPRESSION", when(*if_exists, " IF EXISTS")));
            }
            ColumnChange::SetType {
                to,
                collation,
                using,
            } => out.put((
                "TYPE ",
                to,
                clause(" COLLATE ", collation),
                clause(" USING ", using),
            )),
        }
    }
}
