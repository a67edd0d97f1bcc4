//! `ALTER TABLE`, and the operations that views, indexes and sequences share with it.

use nodedb_types::partition::Bound;
use nodedb_types::properties::ReplicaIdentity;
use nodedb_types::schema::{Identity, ReferenceTiming};
use nodedb_types::{Failure, SqlState};
use sqlparser::ast::{self, Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::grant::{GrantStatement, Owned};
use super::schema::SchemaStatement;
use super::sequence;
use super::table::ColumnClause;
use super::table::{self, ColumnDefinition, Constraint, Options, phrase_of, put_options};
use crate::grammar::{Grammar, ParseResult};
use crate::grammar::{invalid, is_any};
use crate::name::{fold, ident};
use crate::print::{Literal, Name, Print, Printer, clause, when};

#[derive(Debug, Clone, PartialEq)]
pub struct AlterTable {
    pub kind: RelationKind,
    pub name: ObjectName,
    pub if_exists: bool,
    /// `ONLY`: the statement does not apply to the table's partitions.
    pub is_only: bool,
    pub operations: Vec<Operation>,
}

/// The keyword after `ALTER`, such as `TABLE`, `VIEW` or `INDEX`. `ALTER TABLE` may also name any other kind of
/// relation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelationKind {
    Table,
    View,
    MaterializedView,
    Topic,
    Index,
    Sequence,
}

impl RelationKind {
    pub fn command(self) -> &'static str {
        match self {
            RelationKind::Table => "ALTER TABLE",
            RelationKind::View => "ALTER VIEW",
            RelationKind::MaterializedView => "ALTER MATERIALIZED VIEW",
            RelationKind::Topic => "ALTER TOPIC",
            RelationKind::Index => "ALTER INDEX",
            RelationKind::Sequence => "ALTER SEQUENCE",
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
    ValidateConstraint(Ident),
    AlterConstraint {
        name: Ident,
        timing: ReferenceTiming,
    },
    Rename(Ident),
    SetSchema(Ident),
    /// `OWNER TO`, when it is one of several operations. On its own, it is parsed as `GrantStatement::Owner` instead.
    Owner(Ident),
    SetLogged(bool),
    ReplicaIdentity(ReplicaIdentity),
    /// `CLUSTER ON index`, or `SET WITHOUT CLUSTER` if `None`.
    ClusterOn(Option<Ident>),
    /// An `ALTER TABLE` operation that is accepted but keeps the table as it is. Examples are `SET WITHOUT OIDS` and
    /// choosing the default access method.
    Keep,
    SetTablespace(Ident),
    RowSecurity(RowSecurity),
    Triggers(super::trigger::Switch),
    SetOptions(Options),
    ResetOptions(Vec<String>),
    /// `ATTACH PARTITION`, with the partition's name and bound. The bound is `None` when an index is attached.
    Attach(ObjectName, Option<Bound<Expr>>),
    Detach(ObjectName),
    Temporal(TemporalChange),
    /// `OF type`, or `NOT OF` if `None`.
    OfType(Option<ObjectName>),
}

#[derive(Debug, Clone, PartialEq)]
pub enum TemporalChange {
    /// `ADD SYSTEM VERSIONING [USING table [SINCE 'time']]`: starts keeping the history of rows. Holds the `USING` table,
    /// from which earlier row versions are imported, and the `SINCE` time.
    AddVersioning(Option<(ObjectName, Option<String>)>),
    DropVersioning,
    AddPeriod(table::Period),
    DropPeriod(Ident),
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
    SetMask(Expr),
    DropMask {
        if_exists: bool,
    },
    AddEmbed(super::model::Embed),
    DropEmbed {
        if_exists: bool,
    },
    AddIdentity(Identity, sequence::Options),
    /// Changes an identity column: `SET GENERATED`, and `SET` or `RESTART` options for its sequence.
    AlterIdentity(Option<Identity>, sequence::Options),
    DropIdentity {
        if_exists: bool,
    },
    /// Sets a column's statistics target, storage, compression or planner options. These are accepted for compatibility
    /// with PostgreSQL, but have no effect and are not stored.
    Tune,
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
    "disable",
    "enable",
    "inherit",
    "no inherit",
    "options",
    "depends on",
    "no depends on",
];

const GENERATED: [(&str, Identity); 2] = [
    ("SET GENERATED ALWAYS", Identity::Always),
    ("SET GENERATED BY DEFAULT", Identity::ByDefault),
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
    operations(parser, kind, name, if_exists)
}

/// Parses the list of operations that follows the relation's name in `ALTER TABLE` or a similar statement.
pub(super) fn operations(
    parser: &mut Parser,
    kind: RelationKind,
    (name, is_only): (ObjectName, bool),
    if_exists: bool,
) -> ParseResult<Statement> {
    let operations = parser.list(operation)?;
    if let [Operation::Owner(to)] = &operations[..] {
        let (object, to) = (Owned::Relation(name, kind.command()), to.clone());
        return Ok(GrantStatement::Owner {
            object,
            to,
            if_exists,
        }
        .into());
    }
    let stands_alone =
        |operation: &Operation| matches!(operation, Operation::SetSchema(_) | Operation::Rename(_));
    if operations.iter().rev().skip(1).any(stands_alone) {
        return invalid("RENAME TO and SET SCHEMA cannot be followed by other operations");
    }
    Ok(SchemaStatement::AlterTable(AlterTable {
        kind,
        name,
        if_exists,
        is_only,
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
    if let Some(change) = temporal_change(parser)? {
        return Ok(Operation::Temporal(change));
    }
    if let Some(operation) = property(parser)? {
        return Ok(operation);
    }
    let renamed = |parser: &mut Parser| -> ParseResult<(Ident, Ident)> {
        let from = parser.name()?;
        parser.need("to")?;
        Ok((from, parser.name()?))
    };
    Ok(if parser.eat("add") || parser.eat("require") {
        if table::sees_constraint(parser) {
            return Ok(Operation::AddConstraint(table::constraint(parser)?));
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
        if is_constraint {
            Operation::DropConstraint {
                name,
                if_exists,
                cascade,
            }
        } else {
            Operation::DropColumn {
                name,
                if_exists,
                cascade,
            }
        }
    } else if parser.eat("validate constraint") {
        Operation::ValidateConstraint(parser.name()?)
    } else if parser.eat("alter constraint") {
        Operation::AlterConstraint {
            name: parser.name()?,
            timing: table::timing(parser)?,
        }
    } else if parser.eat("alter") {
        parser.eat("column");
        // The columns of an index have numbers.
        if parser.number().is_some() {
            return column_change(parser).map(|_| Operation::Keep);
        }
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
        Operation::ResetOptions(parser.in_parentheses(|parser| {
            let names = parser.list(table::option_name)?;
            if parser.sees("=") {
                return invalid("RESET must not include values for parameters");
            }
            Ok(names)
        })?)
    } else {
        return parser.unexpected("an operation");
    })
}

/// A change of system versioning or of a period, if one comes next.
fn temporal_change(parser: &mut Parser) -> ParseResult<Option<TemporalChange>> {
    Ok(if parser.eat("add system versioning") {
        let source = |parser: &mut Parser| {
            Ok((
                parser.qualified_name()?,
                parser.after("since", Grammar::string)?,
            ))
        };
        Some(TemporalChange::AddVersioning(
            parser.after("using", source)?,
        ))
    } else if parser.eat("drop system versioning") {
        Some(TemporalChange::DropVersioning)
    } else if parser.eat("add period for") {
        Some(TemporalChange::AddPeriod(table::period(parser)?))
    } else {
        parser
            .after("drop period for", Grammar::name)?
            .map(TemporalChange::DropPeriod)
    })
}

/// An operation on the relation as a whole, if one comes next.
fn property(parser: &mut Parser) -> ParseResult<Option<Operation>> {
    Ok(Some(if parser.eat("owner to") {
        Operation::Owner(parser.name()?)
    } else if parser.eat("set schema") {
        Operation::SetSchema(parser.name()?)
    } else if let Some(is_logged) = parser.choose(&[("set logged", true), ("set unlogged", false)])
    {
        Operation::SetLogged(is_logged)
    } else if parser.eat("attach partition") {
        let name = parser.qualified_name()?;
        Operation::Attach(
            name,
            (!parser.is_at_end())
                .then(|| super::partition::bound(parser))
                .transpose()?,
        )
    } else if parser.eat("detach partition") {
        let name = parser.qualified_name()?;
        // Readers are never blocked, and writers only until the commit.
        parser.eat("concurrently");
        parser.refuse(&["finalize"], " in DETACH PARTITION")?;
        Operation::Detach(name)
    } else if parser.eat("of") {
        Operation::OfType(Some(parser.qualified_name()?))
    } else if parser.eat("not of") {
        Operation::OfType(None)
    } else if parser.eat("cluster on") {
        Operation::ClusterOn(Some(parser.name()?))
    } else if parser.eat("set without cluster") {
        Operation::ClusterOn(None)
    } else if parser.eat("replica identity") {
        Operation::ReplicaIdentity(if parser.eat("full") {
            ReplicaIdentity::Full
        } else if parser.eat("nothing") {
            ReplicaIdentity::Nothing
        } else if parser.eat("using index") {
            ReplicaIdentity::Index(fold(&parser.name()?)?)
        } else {
            parser.need("default").map(|()| ReplicaIdentity::Default)?
        })
    } else if parser.eat("set tablespace") {
        Operation::SetTablespace(parser.name()?)
    } else if parser.eat("set without oids")
        || parser
            .after("set access method", table::access_method)?
            .is_some()
    {
        Operation::Keep
    } else {
        return Ok(None);
    }))
}

/// `ADD EMBED` or `DROP EMBED`, if one comes next.
fn embedding_change(parser: &mut Parser) -> ParseResult<Option<ColumnChange>> {
    if parser.eat("drop embed") {
        let if_exists = parser.eat("if exists");
        return Ok(Some(ColumnChange::DropEmbed { if_exists }));
    }
    Ok(parser
        .after("add embed", super::model::embed)?
        .map(ColumnChange::AddEmbed))
}

/// A change of an identity column, if one comes next.
fn identity_change(parser: &mut Parser) -> ParseResult<Option<ColumnChange>> {
    if parser.eat("drop identity") {
        return Ok(Some(ColumnChange::DropIdentity {
            if_exists: parser.eat("if exists"),
        }));
    }
    if parser.eat("add") {
        let Some(identity) = parser.choose(&table::IDENTITIES) else {
            return parser.unexpected("GENERATED … AS IDENTITY");
        };
        let options = parser
            .sees("(")
            .then(|| parser.in_parentheses(sequence::options));
        return Ok(Some(ColumnChange::AddIdentity(
            identity,
            options.transpose()?.unwrap_or_default(),
        )));
    }
    let (mut identity, mut options) = (None, Vec::new());
    loop {
        if let Some(chosen) = parser.choose(&GENERATED) {
            identity = Some(chosen);
        } else if parser.sees("restart")
            || is_any(
                parser.ahead(1),
                "cache cycle increment maxvalue minvalue no start",
            ) && parser.eat("set")
        {
            options.push(
                sequence::option(parser)?.map_or_else(|| parser.unexpected("an option"), Ok)?,
            );
        } else {
            let is_any = identity.is_some() || !options.is_empty();
            return Ok(is_any.then_some(ColumnChange::AlterIdentity(
                identity,
                sequence::Options(options),
            )));
        }
    }
}

/// Parses the name of a compression method. Fails with 22023 unless PostgreSQL has it.
pub(super) fn compression(parser: &mut Parser) -> ParseResult<()> {
    let name = fold(&parser.name()?)?;
    if matches!(&*name, "default" | "lz4" | "pglz") {
        return Ok(());
    }
    let message = format!("invalid compression method \"{name}\"");
    Err(Failure::new(SqlState::InvalidParameterValue, message).into())
}

/// Consumes a [`ColumnChange::Tune`] if one comes next.
fn tuning(parser: &mut Parser) -> ParseResult<bool> {
    if parser.eat("set statistics") {
        parser
            .number()
            .map_or_else(|| parser.unexpected("a number"), Ok)?;
    } else if parser.eat("set storage") {
        if !["plain", "external", "extended", "main"]
            .iter()
            .any(|word| parser.eat_name(word))
        {
            return parser.unexpected("PLAIN, EXTERNAL, EXTENDED or MAIN");
        }
    } else if parser.eat("set compression") {
        compression(parser)?;
    } else if parser.sees("set (") || parser.sees("reset (") {
        parser.skip();
        table::options(parser)?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

fn column_change(parser: &mut Parser) -> ParseResult<ColumnChange> {
    parser.refuse(&["options"], " in ALTER COLUMN")?;
    if let Some(change) = embedding_change(parser)? {
        return Ok(change);
    }
    if let Some(change) = identity_change(parser)? {
        return Ok(change);
    }
    if tuning(parser)? {
        return Ok(ColumnChange::Tune);
    }
    Ok(if parser.eat("set default") {
        ColumnChange::SetDefault(parser.expr()?)
    } else if parser.eat("drop default") {
        ColumnChange::DropDefault
    } else if parser.eat("set mask") {
        ColumnChange::SetMask(parser.in_parentheses(Grammar::expr)?)
    } else if parser.eat("drop mask") {
        ColumnChange::DropMask {
            if_exists: parser.eat("if exists"),
        }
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
            (
                when(self.if_exists, "IF EXISTS "),
                when(self.is_only, "ONLY "),
            ),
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
            Operation::ValidateConstraint(name) => out.put(("VALIDATE CONSTRAINT ", name)),
            Operation::AlterConstraint { name, timing } => {
                out.put(("ALTER CONSTRAINT ", name, table::timing_words(*timing)))
            }
            Operation::SetSchema(to) => out.put(("SET SCHEMA ", to)),
            Operation::Owner(to) => out.put(("OWNER TO ", to)),
            Operation::SetLogged(is) => out.put(if *is { "SET LOGGED" } else { "SET UNLOGGED" }),
            Operation::ReplicaIdentity(ReplicaIdentity::Default) => {
                out.put("REPLICA IDENTITY DEFAULT")
            }
            Operation::ReplicaIdentity(ReplicaIdentity::Full) => out.put("REPLICA IDENTITY FULL"),
            Operation::ReplicaIdentity(ReplicaIdentity::Nothing) => {
                out.put("REPLICA IDENTITY NOTHING")
            }
            Operation::ReplicaIdentity(ReplicaIdentity::Index(name)) => {
                out.put(("REPLICA IDENTITY USING INDEX ", ident(name)))
            }
            Operation::ClusterOn(Some(index)) => out.put(("CLUSTER ON ", index)),
            Operation::ClusterOn(None) => out.put("SET WITHOUT CLUSTER"),
            Operation::OfType(Some(name)) => out.put(("OF ", name)),
            Operation::OfType(None) => out.put("NOT OF"),
            Operation::Keep => out.put("SET WITHOUT OIDS"),
            Operation::SetTablespace(name) => out.put(("SET TABLESPACE ", name)),
            Operation::Attach(name, bound) => {
                out.put(("ATTACH PARTITION ", name, clause(" ", bound)))
            }
            Operation::Detach(name) => out.put(("DETACH PARTITION ", name)),
            Operation::Triggers(switch) => out.put(switch),
            Operation::Temporal(change) => out.put(change),
            Operation::RowSecurity(change) => out.put(phrase_of(&ROW_SECURITY, change)),
            Operation::SetOptions(options) => put_options("SET (", options, out),
            Operation::ResetOptions(names) => {
                let names: Vec<_> = names.iter().map(|name| Name(name)).collect();
                out.put(("RESET (", names, ")"));
            }
        }
    }
}

impl Print for TemporalChange {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            TemporalChange::AddVersioning(source) => {
                out.put("ADD SYSTEM VERSIONING");
                if let Some((table, since)) = source {
                    out.put((
                        " USING ",
                        table,
                        since.as_ref().map(|since| (" SINCE ", Literal(since))),
                    ));
                }
            }
            TemporalChange::DropVersioning => out.put("DROP SYSTEM VERSIONING"),
            TemporalChange::AddPeriod(period) => out.put(("ADD ", period)),
            TemporalChange::DropPeriod(name) => out.put(("DROP PERIOD FOR ", name)),
        }
    }
}

impl Print for ColumnChange {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            ColumnChange::SetDefault(value) => out.put(("SET DEFAULT ", value)),
            ColumnChange::AddEmbed(embed) => out.put(("ADD ", embed)),
            ColumnChange::DropEmbed { if_exists } => {
                out.put(("DROP EMBED", when(*if_exists, " IF EXISTS")))
            }
            ColumnChange::DropDefault => out.put("DROP DEFAULT"),
            ColumnChange::SetMask(value) => out.put(("SET MASK (", value, ")")),
            ColumnChange::DropMask { if_exists } => {
                out.put(("DROP MASK", when(*if_exists, " IF EXISTS")))
            }
            ColumnChange::AddIdentity(identity, options) => {
                out.put(("ADD ", &ColumnClause::Identity(*identity, options.clone())))
            }
            ColumnChange::AlterIdentity(identity, options) => {
                out.put(identity.map(|identity| phrase_of(&GENERATED, &identity)));
                for option in &options.0 {
                    let is_restart = matches!(option, sequence::SequenceOption::Restart(_));
                    out.put((
                        when(!is_restart, " SET"),
                        &sequence::Options(vec![option.clone()]),
                    ));
                }
            }
            ColumnChange::DropIdentity { if_exists } => {
                out.put(("DROP IDENTITY", when(*if_exists, " IF EXISTS")))
            }
            ColumnChange::Tune => out.put("SET STATISTICS -1"),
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
