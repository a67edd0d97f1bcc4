//! Turns native requests into syntax trees.
//!
//! A request becomes the tree of the equivalent SQL statement, with its values as parameters. Nothing is parsed per
//! request: the parts are put into a copy of a fixed tree. From there on all protocols share one binder, one plan
//! cache and one executor (P3).

mod fetch;
mod search;

use std::sync::{Arc, LazyLock};

use nodedb_bridge::op::text;
use nodedb_bridge::schedule;
use nodedb_types::limits::{NATIVE_ITEMS_MAX, PARAMETERS_MAX, STATEMENT_TERMS_MAX};
use nodedb_types::schema::Identity;
use nodedb_types::wire::{Argument, Order, Request, Row, SetQuery, Term};
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{
    Assignment, AssignmentTarget, BinaryOperator, ConflictTarget, DoUpdate, Expr, Function,
    FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, InTarget,
    LimitClause, ObjectName, Offset, OffsetRows, OnConflict, OnConflictAction, OnInsert, OrderBy,
    OrderByExpr, OrderByKind, OrderByOptions, OrderBySort, Parens, SelectItem, SetExpr, Statement,
    TableFactor, TableObject, Value as Literal,
};

pub(super) use fetch::fetch;
use nodedb_sql::name::written;
use nodedb_sql::{print, sql};
pub(super) use search::accuracy;

/// A native request translated into a statement, with its plan cache key and its typed parameters.
pub(super) struct Native {
    pub(super) shape: String,
    pub(super) statement: Statement,
    pub(super) values: Vec<Value>,
}

impl Native {
    /// Returns a type hint for each parameter value. `None` lets the binder infer the type.
    pub(super) fn hints(&self) -> Vec<Option<DataType>> {
        self.values.iter().map(hint).collect()
    }
}

/// Returns the type hint for a parameter value. Strings and numbers get no hint. Like a driver's untyped parameters, they
/// take the type of the column that they are used with.
pub(super) fn hint(value: &Value) -> Option<DataType> {
    match value {
        Value::Null | Value::Text(_) | Value::Int2(_) | Value::Int4(_) | Value::Int8(_) => None,
        Value::Float4(_) | Value::Float8(_) | Value::Numeric(_) => None,
        Value::Vector(_) => Some(DataType::Vector(None)),
        value => value.data_type_hint(),
    }
}

/// Returns the type hint for a parameter value that behaves like an SQL literal: only texts and NULL are left untyped.
pub(super) fn typed_hint(value: &Value) -> Option<DataType> {
    match value {
        Value::Null | Value::Text(_) => None,
        value => hint(value).or_else(|| value.data_type_hint()),
    }
}

/// Values that are fitted at a stretch.
const VALUES_PER_YIELD: usize = 16;

/// Converts each value to the type of its parameter.
pub(super) fn fit(values: Vec<Value>, types: &[DataType]) -> Result<Arc<[Value]>> {
    let fitted = values.into_iter().zip(types).enumerate();
    fitted
        .map(|(i, (value, data_type))| {
            if i % VALUES_PER_YIELD == 0 {
                schedule::yield_point();
            }
            fit_one(value, data_type)
        })
        .collect()
}

fn fit_one(value: Value, data_type: &DataType) -> Result<Value> {
    match value {
        Value::Text(ref text) if let Some(json) = as_json(text, data_type) => {
            nodedb_services::json_value::parameter(json, data_type)
        }
        // Literals of SQL are read by the type they meet; so are texts here.
        Value::Text(text) if !matches!(data_type, DataType::Text(_) | DataType::Char(_)) => {
            nodedb_types::text::parse(&text, data_type)
        }
        Value::Array(texts)
            if let DataType::Array(element) = data_type
                && data_type.needs_definition() =>
        {
            texts
                .map(*element, |item| fit_one(item, &(*element).into()))
                .map(Value::Array)
        }
        // The parameter may be compared, and a rounded value would select other rows.
        value
            if matches!(data_type, DataType::Int2 | DataType::Int4 | DataType::Int8)
                && has_fraction(&value) =>
        {
            let message = format!(
                "a parameter of type {} cannot have a fraction",
                data_type.name()
            );
            Err(Failure::new(SqlState::InvalidTextRepresentation, message)
                .with_hint("Round the value, or cast the parameter to numeric."))
        }
        value => value.coerce(data_type),
    }
}

fn has_fraction(value: &Value) -> bool {
    match value {
        Value::Float4(number) => number.fract().abs() > 0.0,
        Value::Float8(number) => number.fract().abs() > 0.0,
        Value::Numeric(number) => number.round(0).is_ok_and(|whole| whole != *number),
        _ => false,
    }
}

/// The longest text that is read as JSON, bytes. Each of its values takes tens of bytes in memory, however short it is.
const JSON_BYTES_MAX: usize = 4 << 20;

/// A JSON array for an array, or a JSON object for a row. No literal of those types is such a text. So a client can send
/// a list without knowing whether it becomes an array, a vector or a document.
fn as_json<'a>(text: &'a str, data_type: &DataType) -> Option<&'a str> {
    let first = match data_type {
        DataType::Array(_) => '[',
        DataType::Record(_) => '{',
        _ => return None,
    };
    let is_json = text.starts_with(first) && text.len() <= JSON_BYTES_MAX;
    is_json.then(|| nodedb_services::json_text::validated(text).ok())?
}

/// Translates a native request on one collection into a statement. Returns `None` for other kinds of request.
pub(super) fn native(request: Request, collection: &Collection) -> Result<Option<Native>> {
    let mut build = Builder::default();
    let statement = match request {
        Request::Sql { .. }
        | Request::Fetch(_)
        | Request::Copy { .. }
        | Request::TypedSql { .. }
        | Request::ExpectSchema { .. }
        | Request::DescribeSchema
        | Request::Mcp { .. }
        | Request::Ping
        | Request::Begin
        | Request::Commit
        | Request::Rollback => return Ok(None),
        Request::Get { keys, columns, .. } => build.get(collection, keys, &columns)?,
        Request::Delete { keys, .. } => build.delete(collection, keys)?,
        Request::Put { rows, .. } => build.put(collection, rows)?,
        Request::Query(mut query) => {
            let why = query.options.why.take();
            let select = build.query(collection, query)?;
            match why {
                Some(key) => build.explain_why(key, select),
                None => select,
            }
        }
    };
    build.finish(statement).map(Some)
}

/// Estimates the size in bytes of the syntax tree for a native request. `items` is the number of expressions in the tree. A
/// `Put` is instead counted as one expression for each column of each row.
pub(super) fn tree_bytes(
    request: &Request,
    items: usize,
    table: Option<&Collection>,
) -> Result<usize> {
    let expressions = match (request, table) {
        (Request::Put { rows, .. }, Some(table)) => rows.len() * table.columns.len(),
        _ => items,
    };
    if expressions > NATIVE_ITEMS_MAX {
        return Err(too_many_values());
    }
    Ok(expressions * (size_of::<Expr>() + 2 * size_of::<Value>()))
}

fn too_many_values() -> Failure {
    let message = format!("too many values in one request: the limit is {PARAMETERS_MAX}");
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_hint("Send fewer rows at a time. A put counts all columns of the table.")
}

#[derive(Default)]
struct Builder {
    values: Vec<Value>,
    /// The terms of all filters so far.
    terms: usize,
    /// What the table is called in a statement that has several. Its columns are then qualified.
    alias: Option<String>,
}

fn name(text: &str) -> Ident {
    nodedb_types::budget::scan(text.len());
    Ident::with_quote('"', text)
}

fn column(text: &str) -> Expr {
    Expr::Identifier(name(text))
}

/// A fixed tree whose parts are replaced in a copy.
type Template = LazyLock<Result<Statement>>;

static SELECT: Template = LazyLock::new(|| sql!("SELECT a FROM t").tree());
static INSERT: Template = LazyLock::new(|| sql!("INSERT INTO t (a) VALUES (1)").tree());
static DELETE: Template = LazyLock::new(|| sql!("DELETE FROM t WHERE a").tree());

fn broken() -> Failure {
    Failure::internal("a template has another shape")
}

/// The name of the column that is the key.
fn key_of(collection: &Collection) -> Result<&str> {
    check_key(collection)?;
    let several = || {
        Failure::unsupported("access by a composite key")
            .with_hint("Use a query, or SQL, with a condition on each key column.")
    };
    let key = collection.key_column().ok_or_else(several)?;
    Ok(&collection.columns[key].name)
}

fn check_key(collection: &Collection) -> Result<()> {
    if collection.has_primary_key() {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            format!("collection \"{}\" has no primary key", collection.name),
        ))
    }
}

impl Builder {
    fn finish(self, statement: Statement) -> Result<Native> {
        if self.values.len() > PARAMETERS_MAX {
            return Err(too_many_values());
        }
        // This text is never parsed. The NUL keeps it apart from the texts of clients.
        let shape = format!("\0{}", print::text(&statement));
        nodedb_sql::parse::check_no_nul(&shape[1..])?;
        Ok(Native {
            shape,
            statement,
            values: self.values,
        })
    }

    fn column(&self, text: &str) -> Expr {
        match &self.alias {
            Some(alias) => Expr::CompoundIdentifier(vec![name(alias), name(text)]),
            None => column(text),
        }
    }

    fn projection(&self, columns: &[String]) -> Vec<SelectItem> {
        if columns.is_empty() {
            return vec![SelectItem::Wildcard(Default::default())];
        }
        let item = |text: &String| SelectItem::UnnamedExpr(self.column(text));
        columns.iter().map(item).collect()
    }

    fn parameter(&mut self, value: Value) -> Expr {
        self.values.push(value);
        Expr::Value(Literal::Placeholder(format!("${}", self.values.len())).with_empty_span())
    }

    fn keys(&mut self, collection: &Collection, keys: Vec<Value>) -> Result<Expr> {
        let key = column(key_of(collection)?);
        let mut keys: Vec<Expr> = keys.into_iter().map(|key| self.parameter(key)).collect();
        Ok(match keys.len() {
            0 => Expr::Value(Literal::Boolean(false).with_empty_span()),
            1 => binary(key, BinaryOperator::Eq, keys.remove(0)),
            _ => Expr::In {
                expr: Box::new(key),
                target: InTarget::List(keys),
                global: false,
                negated: false,
            },
        })
    }

    fn get(
        &mut self,
        collection: &Collection,
        keys: Vec<Value>,
        columns: &[String],
    ) -> Result<Statement> {
        let filter = self.keys(collection, keys)?;
        select(
            &collection.name,
            self.projection(columns),
            Some(filter),
            None,
            None,
        )
    }

    fn delete(&mut self, collection: &Collection, keys: Vec<Value>) -> Result<Statement> {
        let filter = self.keys(collection, keys)?;
        let mut statement = DELETE.clone()?;
        let Statement::Delete(delete) = &mut statement else {
            return Err(broken());
        };
        let tables = match &mut delete.from {
            sqlparser::ast::FromTable::WithFromKeyword(tables)
            | sqlparser::ast::FromTable::WithoutKeyword(tables) => tables,
        };
        let Some(TableFactor::Table { name: table, .. }) =
            tables.first_mut().map(|t| &mut t.relation)
        else {
            return Err(broken());
        };
        *table = written(&collection.name);
        delete.selection = Some(filter);
        Ok(statement)
    }

    /// Insert or replace: every column is written, those that a row does not name with their default.
    fn put(&mut self, collection: &Collection, rows: Vec<Row>) -> Result<Statement> {
        check_key(collection)?;
        let mut tuples = Vec::new();
        for row in rows {
            let mut cells: Vec<Option<Value>> = vec![None; collection.columns.len()];
            for (named, value) in row {
                let at = collection.column(&named).ok_or_else(|| {
                    Failure::new(
                        SqlState::UndefinedColumn,
                        format!(
                            "column \"{named:.200}\" of relation \"{}\" does not exist",
                            collection.name
                        ),
                    )
                })?;
                cells[at] = Some(value);
            }
            let shown = collection.shown();
            let content = shown
                .map(|(at, column)| match cells[at].take() {
                    None if column.default.is_some() || column.domain.is_some() => {
                        Expr::Identifier(Ident::new("default"))
                    }
                    cell => self.parameter(cell.unwrap_or(Value::Null)),
                })
                .collect();
            tuples.push(Parens {
                opening_token: AttachedToken::empty(),
                content,
                closing_token: AttachedToken::empty(),
            });
        }
        let mut statement = INSERT.clone()?;
        let Statement::Insert(insert) = &mut statement else {
            return Err(broken());
        };
        insert.table = TableObject::TableName(written(&collection.name));
        let shown = collection.shown();
        insert.columns = shown
            .map(|(_, c)| ObjectName::from(vec![name(&c.name)]))
            .collect();
        let Some(SetExpr::Values(values)) = insert.source.as_mut().map(|s| s.body.as_mut()) else {
            return Err(broken());
        };
        values.rows = tuples;
        let assign = |c: &nodedb_types::Column| Assignment {
            target: AssignmentTarget::ColumnName(ObjectName::from(vec![name(&c.name)])),
            value: Expr::CompoundIdentifier(vec![Ident::new("excluded"), name(&c.name)]),
        };
        let assignments: Vec<_> = collection
            .kept()
            .filter(|at| !collection.is_key(*at))
            .map(|at| &collection.columns[at])
            .filter(|c| !c.is_generated && c.identity != Some(Identity::Always))
            .map(assign)
            .collect();
        let action = if assignments.is_empty() {
            OnConflictAction::DoNothing
        } else {
            OnConflictAction::DoUpdate(DoUpdate {
                assignments,
                selection: None,
            })
        };
        let key = collection.key.iter();
        let key = key.map(|at| name(&collection.columns[*at].name));
        let conflict_target = Some(ConflictTarget::Columns {
            columns: key.collect(),
            predicate: None,
        });
        insert.on = Some(OnInsert::OnConflict(OnConflict {
            conflict_target,
            action,
        }));
        Ok(statement)
    }

    fn query(&mut self, table: &Collection, query: SetQuery) -> Result<Statement> {
        let collection = &table.name;
        let filter = query
            .filter
            .map(|term| self.term(collection, term))
            .transpose()?;
        let mut items = self.projection(&query.columns);
        // A count has no other columns, so their values must not become parameters.
        for (alias, computed) in query.options.computed.into_iter().filter(|_| !query.count) {
            items.push(SelectItem::ExprWithAlias {
                expr: self.computed(collection, computed)?,
                alias: name(&alias),
            });
        }
        let mut by_rank = |ranked: Expr, descending| {
            items.extend(query.score.iter().map(|alias| SelectItem::ExprWithAlias {
                expr: ranked.clone(),
                alias: name(alias),
            }));
            Some(order_by(ranked, descending))
        };
        let order = match query.order {
            Order::Any => None,
            _ if query.count => None,
            Order::Key { descending } => Some(order_by(self.column(key_of(table)?), descending)),
            Order::Column { name, descending } => Some(order_by(self.column(&name), descending)),
            Order::Rank {
                name: rank,
                arguments,
            } => {
                let ranked = self.call(collection, &rank, arguments)?;
                // Distances are best when small, scores when large.
                by_rank(ranked, text::function_named(&rank).is_some())
            }
            Order::Fusion(fusion) => by_rank(self.fusion(collection, fusion)?, true),
        };
        let is_limited = !query.count && (query.limit.is_some() || query.offset > 0);
        let limit = is_limited.then(|| LimitClause::LimitOffset {
            limit: query
                .limit
                .map(|n| self.parameter(Value::Int8(i64::try_from(n).unwrap_or(i64::MAX)))),
            offset: (query.offset > 0).then(|| Offset {
                value: self.parameter(Value::Int8(i64::try_from(query.offset).unwrap_or(i64::MAX))),
                rows: OffsetRows::None,
            }),
            limit_by: Vec::new(),
        });
        if query.count {
            let count = function(
                "count",
                vec![FunctionArg::Unnamed(FunctionArgExpr::Wildcard)],
            );
            return select(
                collection,
                vec![SelectItem::UnnamedExpr(count)],
                filter,
                None,
                None,
            );
        }
        select(collection, items, filter, order, limit)
    }

    fn term(&mut self, collection: &str, term: Term) -> Result<Expr> {
        self.terms += 1;
        if self.terms > STATEMENT_TERMS_MAX {
            let message = format!("the filters have more than {STATEMENT_TERMS_MAX} terms");
            return Err(Failure::new(SqlState::StatementTooComplex, message));
        }
        Ok(match term {
            Term::Call { name, arguments } => self.call(collection, &name, arguments)?,
            Term::And(terms) => self.join(collection, terms, BinaryOperator::And)?,
            Term::Or(terms) => self.join(collection, terms, BinaryOperator::Or)?,
            Term::Not(term) => Expr::UnaryOp {
                op: sqlparser::ast::UnaryOperator::Not,
                expr: Box::new(Expr::Nested(Box::new(self.term(collection, *term)?))),
            },
        })
    }

    /// Joins terms as a balanced tree, so that recursion over it stays shallow. AND of no terms is true, and OR is false.
    fn join(&mut self, collection: &str, mut terms: Vec<Term>, op: BinaryOperator) -> Result<Expr> {
        if terms.len() > 1 {
            let right = terms.split_off(terms.len() / 2);
            let left = self.join(collection, terms, op.clone())?;
            return Ok(binary(left, op.clone(), self.join(collection, right, op)?));
        }
        Ok(match terms.pop() {
            Some(term) => Expr::Nested(Box::new(self.term(collection, term)?)),
            None => Expr::Value(Literal::Boolean(op == BinaryOperator::And).with_empty_span()),
        })
    }

    fn call(&mut self, collection: &str, called: &str, arguments: Vec<Argument>) -> Result<Expr> {
        let mut arguments: Vec<Expr> = arguments
            .into_iter()
            .map(|argument| match argument {
                Argument::Column(text) => self.column(&text),
                Argument::Value(value) => self.parameter(value),
                Argument::Collection => column(self.alias.as_deref().unwrap_or(collection)),
            })
            .collect();
        let operator = match called {
            "=" => Some(BinaryOperator::Eq),
            "<>" => Some(BinaryOperator::NotEq),
            "<" => Some(BinaryOperator::Lt),
            "<=" => Some(BinaryOperator::LtEq),
            ">" => Some(BinaryOperator::Gt),
            ">=" => Some(BinaryOperator::GtEq),
            "<->" | "<=>" | "<#>" | "<+>" => Some(BinaryOperator::Custom(called.to_owned())),
            _ => None,
        };
        let wrong = || {
            Failure::new(
                SqlState::UndefinedFunction,
                format!("wrong number of arguments for {called}"),
            )
        };
        if let Some(operator) = operator {
            let (Some(right), Some(left), None) =
                (arguments.pop(), arguments.pop(), arguments.pop())
            else {
                return Err(wrong());
            };
            return Ok(binary(left, operator, right));
        }
        if matches!(called, "in" | "between" | "is null") {
            if arguments.is_empty() {
                return Err(wrong());
            }
            let expr = Box::new(arguments.remove(0));
            return match (called, arguments.len()) {
                ("is null", 0) => Ok(Expr::IsNull(expr)),
                ("in", 0) => Ok(Expr::Value(Literal::Boolean(false).with_empty_span())),
                ("in", _) => Ok(Expr::In {
                    expr,
                    target: InTarget::List(arguments),
                    global: false,
                    negated: false,
                }),
                ("between", 2) => {
                    let (low, high) =
                        (Box::new(arguments.remove(0)), Box::new(arguments.remove(0)));
                    Ok(Expr::Between {
                        expr,
                        negated: false,
                        low,
                        high,
                    })
                }
                _ => Err(wrong()),
            };
        }
        let unnamed = |argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument));
        Ok(function(
            called,
            arguments.into_iter().map(unnamed).collect(),
        ))
    }
}

fn binary(left: Expr, op: BinaryOperator, right: Expr) -> Expr {
    Expr::BinaryOp {
        left: Box::new(left),
        op,
        right: Box::new(right),
    }
}

fn order_by(expr: Expr, descending: bool) -> OrderBy {
    let options = OrderByOptions {
        sort: Some(if descending {
            OrderBySort::Desc
        } else {
            OrderBySort::Asc
        }),
        // A row without a score is never the best match.
        nulls_first: descending.then_some(false),
    };
    let term = OrderByExpr {
        expr,
        options,
        with_fill: None,
    };
    OrderBy {
        kind: OrderByKind::Expressions(vec![term]),
        interpolate: None,
    }
}

fn function(called: &str, args: Vec<FunctionArg>) -> Expr {
    // Without quotes and a position, a name means the built-in function and none of its overloads (S3).
    let called = if nodedb_query::has_built_in_meaning(called) {
        Ident::new(called)
    } else {
        name(called)
    };
    Expr::Function(Function {
        name: ObjectName::from(vec![called]),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args,
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

fn select(
    collection: &RelationName,
    items: Vec<SelectItem>,
    filter: Option<Expr>,
    order: Option<OrderBy>,
    limit: Option<LimitClause>,
) -> Result<Statement> {
    let mut statement = SELECT.clone()?;
    let Statement::Query(query) = &mut statement else {
        return Err(broken());
    };
    let SetExpr::Select(select) = query.body.as_mut() else {
        return Err(broken());
    };
    select.projection = items;
    select.selection = filter;
    let Some(TableFactor::Table { name: table, .. }) =
        select.from.first_mut().map(|t| &mut t.relation)
    else {
        return Err(broken());
    };
    *table = written(collection);
    query.order_by = order;
    query.limit_clause = limit;
    Ok(statement)
}

#[cfg(test)]
mod tests {
    use super::*;
    use nodedb_types::schema::Engine;
    use nodedb_types::{CollectionId, Column, SchemaVersion};

    fn notes() -> Collection {
        let column = |name: &str, data_type| Column::new(name.to_owned(), data_type);
        Collection {
            properties: Default::default(),
            id: CollectionId(2000),
            name: "notes".into(),
            engine: Engine::DocumentStrict,
            checks: Vec::new(),
            references: Vec::new(),
            key_name: None,
            added: None,
            at_commit: Default::default(),
            access: Default::default(),
            policies: Default::default(),
            is_audited: false,
            materialized: None,
            triggers: Vec::new(),
            options: Vec::new(),
            comments: Default::default(),
            version: SchemaVersion(1),
            columns: vec![
                column("id", DataType::Int8),
                column("bo\"dy", DataType::Text(None)),
            ],
            key: vec![0],
        }
    }

    fn shape(request: Request) -> String {
        let collection = notes();
        let native = native(request, &collection)
            .expect("builds")
            .expect("is native");
        native.statement.to_string()
    }

    #[test]
    fn requests_become_the_trees_of_the_same_sql() {
        let keys = vec![Value::Int8(1), Value::Int8(2)];
        let collection = "notes".to_owned();
        let get = Request::Get {
            collection: collection.clone(),
            keys: keys.clone(),
            columns: vec![],
        };
        assert_eq!(
            shape(get),
            "SELECT * FROM \"public\".\"notes\" WHERE \"id\" IN ($1, $2)"
        );
        let delete = Request::Delete {
            collection: collection.clone(),
            keys: keys[..1].to_vec(),
        };
        assert_eq!(
            shape(delete),
            "DELETE FROM \"public\".\"notes\" WHERE \"id\" = $1"
        );
        let put = Request::Put {
            collection: collection.clone(),
            rows: vec![vec![("id".to_owned(), Value::Int8(1))]],
        };
        assert_eq!(
            shape(put),
            "INSERT INTO \"public\".\"notes\" (\"id\", \"bo\"\"dy\") VALUES ($1, $2) ON CONFLICT(\"id\") \
             DO UPDATE SET \"bo\"\"dy\" = excluded.\"bo\"\"dy\""
        );
        let query = SetQuery {
            collection,
            filter: Some(Term::Not(Box::new(Term::Call {
                name: "text_match".to_owned(),
                arguments: vec![
                    Argument::Collection,
                    Argument::Value(Value::Text("x".to_owned())),
                ],
            }))),
            order: Order::Key { descending: true },
            limit: Some(3),
            offset: 0,
            columns: vec!["id".to_owned()],
            score: None,
            count: false,
            options: Default::default(),
        };
        assert_eq!(
            shape(Request::Query(query)),
            "SELECT \"id\" FROM \"public\".\"notes\" WHERE NOT (text_match(\"notes\", $1)) \
             ORDER BY \"id\" DESC NULLS LAST LIMIT $2"
        );
    }
}
