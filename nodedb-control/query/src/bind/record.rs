//! Row values: `ROW(…)`, the whole row of a relation, and access to fields.
//!
//! The whole row of a relation on the nullable side of an outer join is NULL where the join found no match. A NOT NULL
//! column tells that. If the relation has none, it gets a constant column for the purpose, a *marker*.

use std::collections::{BTreeSet, HashSet};

use nodedb_expr::coercion::{casts_on_assignment, plain};
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::Function;
use nodedb_expr::function::record::{FIELD_AT, FIELDS_ARE_NULL, ROW};
use nodedb_expr::name::{name_parts, schema_and_name};
use nodedb_expr::rel::{ColumnId, JoinKind, Rel};
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::datatype::{Field, Pin, RowType};
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::tokenizer::Span;

use super::name::{NamedRelation, Scope, fold_case};
use super::row::row_of;
use super::{Binder, collation, document, resolution, resolve, type_of, variable};

/// The binder's state for row values, user-defined types and collations.
#[derive(Default)]
pub(super) struct Rows {
    /// References that keep the definitions of the statement's enum and composite types alive in the type registry.
    pub pins: Vec<Pin>,
    pub literals: super::stored::Literals,
    pub collations: collation::Collations,
    /// The user-defined types that a stored definition uses. They are collected while the names in the definition are
    /// resolved.
    pub used: BTreeSet<RelationName>,
    /// Whether the expression being bound is part of a table's definition, such as a CHECK constraint. If so, naming a type
    /// needs no privilege on the type's schema.
    pub is_in_definition: bool,
    /// The first column of each relation on the nullable side of an outer join.
    nullable: HashSet<ColumnId>,
    /// Markers that are not in the plan yet, each with the first column of its relation.
    markers: Vec<(ColumnId, ColumnId)>,
    /// Parameters that are text only because they stand in a constructor.
    open_parameters: HashSet<usize>,
}

pub(super) fn call(function: &'static Function, arguments: Vec<Expr>, returns: DataType) -> Expr {
    Expr::Call {
        function,
        arguments,
        returns,
    }
}

/// The fields of an expression that is a constructor.
fn constructed(e: Expr) -> std::result::Result<Vec<Expr>, Expr> {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if std::ptr::eq(function, &ROW) => Ok(arguments),
        other => Err(other),
    }
}

/// Whether an expression is a constructor that has not been cast: its literals can still take other types.
fn is_open_row(e: &Expr) -> bool {
    matches!(e, Expr::Call { function, returns: DataType::Record(of), .. } if std::ptr::eq(*function, &ROW) && of.is_anonymous())
}

/// Returns `row` if the expression has the form `(row).*`.
pub(super) fn expanded_row(e: &ast::Expr) -> Option<&ast::Expr> {
    let ast::Expr::CompoundFieldAccess { root, access_chain } = e else {
        return None;
    };
    matches!(
        access_chain[..],
        [ast::AccessExpr::Dot(ast::Expr::Wildcard(_))]
    )
    .then_some(root)
}

/// The functions that are called with a relation's name to get its rows as JSON.
const ROW_TO_JSON: [&str; 7] = [
    "st_asgeojson",
    "st_asmvt",
    "to_json",
    "to_jsonb",
    "row_to_json",
    "json_agg",
    "jsonb_agg",
];

/// A field without the digits or length of the expression that it was made of.
fn field_type(of: DataType) -> DataType {
    match of {
        DataType::Numeric(_) | DataType::Text(_) => of.without_modifier(),
        other => other,
    }
}

fn fields_of(row: &Expr) -> Option<std::sync::Arc<[Field]>> {
    match row.data_type() {
        DataType::Record(of) => of.fields(),
        _ => None,
    }
}

impl Binder<'_> {
    /// Keeps the definition of a user-defined type alive for the lifetime of the bound statement.
    pub(super) fn pin_type(&mut self, data_type: DataType) {
        if self.definition.is_resolving() {
            let catalog = &self.context.catalog;
            self.statement.rows.used.extend(
                data_type
                    .user_name()
                    .filter(|name| catalog.user_type(name).is_some()),
            );
        }
        if let Some(pin) = data_type
            .pin()
            .filter(|pin| !self.statement.rows.pins.contains(pin))
        {
            nodedb_types::budget::spend(self.statement.rows.pins.len() / 8);
            self.statement.rows.pins.push(pin);
            collation::declare_fields(self, data_type);
        }
    }

    /// Rewrites a function call so that each argument that names a whole row becomes `t.*`. Returns `None` if there is no
    /// such argument.
    ///
    /// This matters when a document table is in scope, because a bare name then normally means a document field. In a call
    /// such as `to_jsonb(t)`, the name must mean the row for every table engine.
    pub(super) fn with_whole_rows(&self, call: &ast::Function) -> Option<ast::Expr> {
        use ast::{FunctionArg::Unnamed, FunctionArgExpr as Argument, FunctionArguments::List};
        let makes_json = || {
            let name = call.name.0.last().and_then(|part| part.as_ident());
            name.is_some_and(|name| ROW_TO_JSON.contains(&&*fold_case(name)))
        };
        let row = |argument: &ast::FunctionArg| match argument {
            Unnamed(Argument::QualifiedWildcard(name)) => Some(name.clone()),
            Unnamed(Argument::Expr(ast::Expr::Identifier(name)))
                if makes_json() && self.is_only_relation(fold_case(name)) =>
            {
                Some(ast::ObjectName::from(vec![name.clone()]))
            }
            _ => None,
        };
        if !matches!(&call.args, List(list) if list.args.iter().any(|a| row(a).is_some())) {
            return None;
        }
        let mut call = call.clone();
        if let List(list) = &mut call.args {
            for argument in &mut list.args {
                if let Some(name) = row(argument) {
                    let row = ast::Expr::QualifiedWildcard(name, AttachedToken::empty());
                    *argument = Unnamed(Argument::Expr(row));
                }
            }
        }
        Some(ast::Expr::Function(call))
    }

    /// Whether a name means a relation in scope, and neither a column nor a variable.
    fn is_only_relation(&self, name: String) -> bool {
        let is_relation = self
            .relation_in_scope(None, &name)
            .is_some_and(|found| !found.scalar);
        let parts = [name];
        is_relation && !self.has_column(&parts) && !variable::is_variable(&self.statement, &parts)
    }

    /// Binds a row constructor and returns its fields. Literals among them stay untyped.
    pub(super) fn constructor_fields(&mut self, e: &ast::Expr) -> Result<Vec<Expr>> {
        let fields = constructed(self.expr(e)?);
        let fields = fields.map_err(|_| Failure::internal("not a row constructor"))?;
        Ok(fields.into_iter().map(|e| self.reopened(e)).collect())
    }

    /// Builds a row of type `of` from one expression per field, applying assignment casts.
    pub(super) fn make_row(&mut self, of: RowType, fields: Vec<Expr>) -> Result<Expr> {
        self.row_as(RowType::ANY, fields, of, false)
    }

    fn row_as(
        &mut self,
        from: RowType,
        given: Vec<Expr>,
        to: RowType,
        explicit: bool,
    ) -> Result<Expr> {
        Record::check_width(from, given.len(), to)?;
        let returns = DataType::Record(to);
        self.pin_type(returns);
        let fields = to.fields().unwrap_or_default();
        let mut arguments = Vec::with_capacity(given.len());
        for (e, field) in given.into_iter().zip(fields.iter()) {
            let fits = match type_of(&e) {
                Some(_) if explicit => self.check_cast(&e, field.data_type, Span::empty()).is_ok(),
                Some(of) => {
                    document::is_field(&self.statement, &e)
                        || casts_on_assignment(of, field.data_type)
                }
                None => true,
            };
            if !fits {
                let (from, to) = (DataType::Record(from).name(), returns.name());
                let (given, wanted) = (e.data_type().plain_name(), field.data_type.plain_name());
                let column = arguments.len() + 1;
                let message = format!("cannot cast type {from} to {to}");
                let detail = format!("Cannot cast type {given} to {wanted} in column {column}.");
                return Err(Failure::new(SqlState::CannotCoerce, message).with_detail(detail));
            }
            arguments.push(self.convert(e, field.data_type, explicit)?);
        }
        Ok(call(&ROW, arguments, returns))
    }

    pub(super) fn anonymous_row(&mut self, fields: Vec<(String, Expr)>) -> Result<Expr> {
        let described = fields.iter().zip(0..).map(|((name, e), slot)| {
            let collation = collation::common_name(&self.statement, [e]);
            Field::new(
                name.clone(),
                slot,
                field_type(e.data_type()).into(),
                collation,
            )
        });
        let of = RowType::of_fields(described.collect())?;
        self.pin_type(DataType::Record(of));
        let arguments = fields.into_iter().map(|(_, e)| e).collect();
        Ok(call(&ROW, arguments, DataType::Record(of)))
    }

    /// Binds a row constructor, `ROW(…)` or `(a, b)`. An item of the form `t.*` or `(row).*` expands to its fields.
    pub(super) fn row_constructor(&mut self, e: &ast::Expr) -> Result<Expr> {
        let items = match e {
            ast::Expr::Function(function) => self.plain_arguments(function)?,
            ast::Expr::Tuple(items) => items.iter().collect(),
            _ => return Err(Failure::internal("not a row constructor")),
        };
        let mut fields = Vec::with_capacity(items.len());
        for item in items {
            if let Some(all) = self.expanded_item(item)? {
                fields.extend(all.into_iter().map(|(_, e)| e));
                continue;
            }
            let bound = self.expr(item)?;
            if let Expr::Unknown(Unknown::Parameter(index)) = bound {
                self.statement.rows.open_parameters.insert(index);
            }
            let bound = self.resolve_unknown(bound)?;
            fields.push(bound);
        }
        let named = fields.into_iter().zip(1..);
        self.anonymous_row(named.map(|(e, number)| (format!("f{number}"), e)).collect())
    }

    /// Binds a list of expressions, in which `t.*` and `(row).*` stand for their fields.
    pub(super) fn expanded_list(&mut self, items: &[ast::Expr]) -> Result<Vec<Expr>> {
        let mut all = Vec::with_capacity(items.len());
        for item in items {
            match self.expanded_item(item)? {
                Some(fields) => all.extend(fields.into_iter().map(|(_, e)| e)),
                None => all.push(self.expr(item)?),
            }
        }
        Ok(all)
    }

    /// The fields that `t.*` or `(row).*` stands for in a list. `None` for any other item.
    pub(super) fn expanded_item(
        &mut self,
        item: &ast::Expr,
    ) -> Result<Option<Vec<(String, Expr)>>> {
        if let ast::Expr::QualifiedWildcard(name, _) = item
            && let (label, name, _) = schema_and_name(name)?
            && let Some(fields) = variable::fields_of(self, label.as_deref(), &name)?
        {
            return Ok(Some(fields));
        }
        let row = match (item, expanded_row(item)) {
            (_, Some(row)) => self.expr(row)?,
            (ast::Expr::QualifiedWildcard(..), _) => self.expr(item)?,
            _ => return Ok(None),
        };
        self.row_fields(row).map(Some)
    }

    /// A field of a constructor as it was written: a literal or a parameter has no type again.
    fn reopened(&mut self, field: Expr) -> Expr {
        match field {
            Expr::Constant(Value::Null, DataType::Text(None)) => Expr::Unknown(Unknown::Null),
            Expr::Constant(Value::Text(text), DataType::Text(None)) => {
                Expr::Unknown(Unknown::Text(text, 0))
            }
            Expr::Parameter(index, _) if self.statement.rows.open_parameters.remove(&index) => {
                self.statement.parameters.types[index] = None;
                Expr::Unknown(Unknown::Parameter(index))
            }
            other => other,
        }
    }

    /// Converts a row value to the row type `to`.
    pub(super) fn convert_row(&mut self, e: Expr, to: RowType, explicit: bool) -> Result<Expr> {
        let from = match e.data_type() {
            DataType::Record(from) => from,
            _ => RowType::ANY,
        };
        let operand = match constructed(e) {
            Ok(fields) if to != RowType::ANY && !from.is_anonymous() => {
                return self.row_as(from, fields, to, explicit);
            }
            Ok(fields) if to != RowType::ANY => {
                let fields = fields.into_iter().map(|e| self.reopened(e)).collect();
                return self.row_as(from, fields, to, explicit);
            }
            Ok(fields) => call(&ROW, fields, DataType::Record(from)),
            Err(other) => other,
        };
        if let (Some(fields), true) = (from.fields(), to != RowType::ANY) {
            // Only for the errors: the cast converts the fields.
            let null = |field: &Field| Expr::Constant(Value::Null, field.data_type);
            self.row_as(from, fields.iter().map(null).collect(), to, explicit)?;
        }
        Ok(Expr::Cast {
            operand: Box::new(operand),
            to: DataType::Record(to),
            explicit,
        })
    }

    /// Prepares a row constructor for comparison with `other`: its untyped literals take the types of the corresponding
    /// fields of `other`.
    pub(super) fn beside_row(&mut self, e: Expr, other: &Expr) -> Result<Expr> {
        let (Some(own), Some(others)) = (fields_of(&e), fields_of(other)) else {
            return Ok(e);
        };
        if own.len() != others.len() || e.data_type() == other.data_type() || !is_open_row(&e) {
            return Ok(e);
        }
        let given = match constructed(e) {
            Ok(given) => given,
            Err(e) => return Ok(e),
        };
        let mut fields = Vec::with_capacity(given.len());
        for ((e, own), other) in given.into_iter().zip(own.iter()).zip(others.iter()) {
            let e = match self.reopened(e) {
                open @ Expr::Unknown(_) => self.coerce(open, plain(other.data_type))?,
                typed => typed,
            };
            fields.push((own.name.clone(), e));
        }
        self.anonymous_row(fields)
    }

    /// Binds the field access `(row).name`.
    pub(super) fn row_field(&mut self, row: Expr, name: &str) -> Result<Expr> {
        let of = row.data_type();
        let DataType::Record(row_type) = of else {
            let of = type_of(&row).map_or("unknown".into(), |of| of.plain_name());
            let message = format!(
                "column notation .{name} applied to type {of}, which is not a composite type"
            );
            return Err(Failure::new(SqlState::WrongObjectType, message));
        };
        let fields = row_type.fields().unwrap_or_default();
        let mut named = (0..fields.len()).filter(|at| fields[*at].name == name);
        let (code, message) = match (named.next(), named.next()) {
            (Some(at), None) => {
                resolution::record_fields(&mut self.definition, &fields[at..=at]);
                return Ok(field_at(row, at, fields[at].data_type));
            }
            (Some(_), Some(_)) => (
                SqlState::AmbiguousColumn,
                format!("column reference \"{name}\" is ambiguous"),
            ),
            (None, _) if row_type.is_anonymous() => (
                SqlState::UndefinedColumn,
                format!("could not identify column \"{name}\" in record data type"),
            ),
            (None, _) => (
                SqlState::UndefinedColumn,
                format!("column \"{name}\" not found in data type {}", of.name()),
            ),
        };
        Err(Failure::new(code, message))
    }

    /// Expands `(row).*` into the name and expression of each field. As in PostgreSQL, `row` is evaluated once for each
    /// field.
    pub(super) fn row_fields(&mut self, row: Expr) -> Result<Vec<(String, Expr)>> {
        let Some(fields) = fields_of(&row) else {
            let message = match row.data_type() {
                DataType::Record(_) => "record type has not been registered".to_owned(),
                other => format!("type {} is not composite", other.plain_name()),
            };
            return Err(Failure::new(SqlState::WrongObjectType, message));
        };
        resolution::record_fields(&mut self.definition, &fields);
        let names = fields.iter().map(|field| field.name.clone());
        let row = match constructed(row) {
            Ok(given) => return Ok(names.zip(given).collect()),
            Err(row) => row,
        };
        let mut all = Vec::with_capacity(fields.len());
        for (at, field) in fields.iter().enumerate() {
            all.push(field_at(self.copy(&row)?, at, field.data_type));
        }
        Ok(names.zip(all).collect())
    }

    /// Binds `IS NULL` or `IS NOT NULL`. For a row value, `IS NULL` is true if all fields are NULL, and `IS NOT NULL` is
    /// true if none is.
    pub(super) fn null_test(&mut self, e: &ast::Expr, is_null: bool) -> Result<Expr> {
        if let Some(items) = row_of(e) {
            return self.row_is_null(&items, !is_null);
        }
        let bound = self.expr(e)?;
        let bound = self.of_any_type(bound)?;
        Ok(match (bound.data_type(), is_null) {
            (DataType::Record(_), _) => {
                let arguments = vec![bound, Expr::bool(is_null)];
                call(&FIELDS_ARE_NULL, arguments, DataType::Bool)
            }
            (_, true) => Expr::IsNull(Box::new(bound)),
            (_, false) => Expr::IsNull(Box::new(bound)).negate(),
        })
    }

    /// Binds `t.*` as a single row value. `t` may be a relation or a routine variable.
    pub(super) fn starred_row(&mut self, name: &ast::ObjectName) -> Result<Expr> {
        let parts: Vec<ast::Ident> = name_parts(name)?.into_iter().cloned().collect();
        if let Some(row) = self.whole_row(&parts)? {
            return Ok(row);
        }
        self.column(&parts).map_err(|failure| match failure.code() {
            SqlState::UndefinedColumn => {
                let name = parts.last().map(fold_case).unwrap_or_default();
                let message = format!("missing FROM-clause entry for table \"{name}\"");
                self.at(
                    Failure::new(SqlState::UndefinedTable, message),
                    parts[0].span,
                )
            }
            _ => failure,
        })
    }

    /// The row of the relation with this name, if one is in scope.
    pub(super) fn whole_row(&mut self, parts: &[ast::Ident]) -> Result<Option<Expr>> {
        let (schema, written) = match parts {
            [name] => (None, name),
            [schema, name] => (Some(fold_case(schema)), name),
            _ => return Ok(None),
        };
        let name = fold_case(written);
        let find = |(depth, scope): (usize, &Scope)| {
            let mut relations = scope.relations.iter();
            let found = relations.find(|r| r.is_called(schema.as_deref(), &name));
            found.map(|relation| (depth, relation.clone()))
        };
        let Some((depth, relation)) = self.levels.scopes.iter().rev().enumerate().find_map(find)
        else {
            return Ok(None);
        };
        // Its value would change with `ADD COLUMN`.
        if self.definition.is_row_expression() {
            let failure = Failure::unsupported("a whole row in the definition of a table");
            return Err(self.at(failure, written.span));
        }
        // A rewrite reads a history as a table with more columns, so a version would get another value than its row.
        let mut internal = relation
            .columns
            .iter()
            .filter_map(|c| c.name.strip_prefix('\0'));
        if internal.any(|name| nodedb_types::history::column_named(name).is_some()) {
            return Err(Failure::unsupported(
                "a whole row in the rewrite of a system-versioned table",
            ));
        }
        self.count_expressions(relation.columns.len())?;
        self.statement.permissions.names_all(&relation.columns);
        resolution::record_row(&mut self.definition, depth, &relation);
        super::view::read_whole_row(&mut self.source, &relation);
        resolve::note_whole_row(&mut self.definition, written, &relation);
        let columns = relation.columns.iter();
        let fields: Vec<_> = columns
            .map(|c| (c.name.clone(), self.value_of(c, depth > 0)))
            .collect();
        let of_system = || system_type(&self.statement, &relation);
        let row = match table_type(&relation)?.or_else(of_system) {
            Some(of) => self.make_row(of, fields.into_iter().map(|(_, e)| e).collect())?,
            None => self.anonymous_row(fields)?,
        };
        let Some((id, data_type)) = self.match_marker(&relation) else {
            return Ok(Some(row));
        };
        let outer = depth > 0;
        let marker = Expr::Column {
            id,
            data_type,
            outer,
        };
        let data_type = row.data_type();
        Ok(Some(Expr::Case {
            branches: vec![(
                Expr::IsNull(Box::new(marker)),
                Expr::Constant(Value::Null, data_type),
            )],
            otherwise: Box::new(row),
            data_type,
        }))
    }

    /// Records the relations on the nullable side of an outer join.
    pub(super) fn note_nullable(&mut self, kind: JoinKind, left: &Scope, right: &Scope) {
        let left = matches!(kind, JoinKind::Right | JoinKind::Full).then_some(left);
        let right = matches!(kind, JoinKind::Left | JoinKind::Full).then_some(right);
        let relations = left
            .into_iter()
            .chain(right)
            .flat_map(|side| &side.relations);
        let first = relations.filter_map(|relation| relation.columns.first());
        self.statement
            .rows
            .nullable
            .extend(first.map(|column| column.id));
    }

    /// Prepares `rel`, a join of the relations in `scope`, for becoming one relation, whose row is never missing.
    pub(super) fn merge_relations(&mut self, rel: &mut Rel, scope: &Scope) {
        self.add_markers(rel);
        for column in scope.relations.iter().filter_map(|own| own.columns.first()) {
            self.statement.rows.nullable.remove(&column.id);
        }
    }

    /// A column that is NULL exactly where an outer join found no row of the relation. `None` if that cannot happen.
    fn match_marker(&mut self, relation: &NamedRelation) -> Option<(ColumnId, DataType)> {
        let first = relation.columns.first()?.id;
        if !self.statement.rows.nullable.contains(&first) {
            return None;
        }
        let is_not_null = |id| {
            let scan = relation.scan.as_ref()?;
            Some(scan.collection.columns[scan.position(id)?].not_null)
        };
        if let Some(column) = relation
            .columns
            .iter()
            .find(|c| is_not_null(c.id) == Some(true))
        {
            return Some((column.id, column.data_type));
        }
        let known = self
            .statement
            .rows
            .markers
            .iter()
            .find(|(of, _)| *of == first);
        let marker = known.map(|(_, marker)| *marker).unwrap_or_else(|| {
            let marker = self.column_id();
            self.statement.rows.markers.push((first, marker));
            marker
        });
        Some((marker, DataType::Bool))
    }

    /// Adds the requested marker columns to the relations of a `FROM` clause. A marker is a constant column that shows
    /// whether an outer join found a match. `rel` may include the `WHERE` filter.
    pub(super) fn add_markers(&mut self, rel: &mut Rel) {
        match rel {
            _ if self.statement.rows.markers.is_empty() => {}
            Rel::Filter { input, .. } if matches!(**input, Rel::Join { .. }) => {
                self.add_markers(input)
            }
            Rel::Join { left, right, .. } => {
                self.add_markers(left);
                self.add_markers(right);
            }
            relation => {
                let columns = relation.columns();
                let is_own =
                    |(first, _): &mut (ColumnId, ColumnId)| columns.iter().any(|c| c.0 == *first);
                for (_, marker) in self.statement.rows.markers.extract_if(.., is_own) {
                    let kept = relation.columns().into_iter();
                    let kept = kept.map(|(id, data_type)| (id, Expr::column(id, data_type)));
                    *relation = Rel::Project {
                        expressions: kept.chain([(marker, Expr::bool(true))]).collect(),
                        input: Box::new(std::mem::replace(relation, super::set::no_columns())),
                    };
                }
            }
        }
    }

    /// Fails if a whole-row reference to the nullable side of an outer join still lacks its marker column. The marker shows
    /// whether the join found a match, and cannot be added in every position.
    pub(super) fn check_markers(&self) -> Result<()> {
        if self.statement.rows.markers.is_empty() {
            Ok(())
        } else {
            Err(Failure::unsupported(
                "the whole row of a relation on the nullable side of an outer join here",
            ))
        }
    }

    /// Expands a relation's single row-valued column into one column per field. This is used for a function in `FROM` that
    /// returns a row.
    pub(super) fn spread_row(
        &mut self,
        rel: Rel,
        row: Expr,
    ) -> Result<(Rel, Vec<super::name::NamedColumn>)> {
        if row.data_type() == RECORD {
            let message = "a column definition list is required for functions returning \"record\"";
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        let kept = rel.columns().into_iter();
        let mut expressions: Vec<_> = kept.map(|(id, of)| (id, Expr::column(id, of))).collect();
        let mut columns = Vec::new();
        for (name, e) in self.row_fields(row)? {
            let (id, data_type) = (self.column_of(&e), e.data_type());
            columns.push(super::name::NamedColumn {
                name,
                id,
                data_type,
            });
            expressions.push((id, e));
        }
        let input = Box::new(rel);
        Ok((Rel::Project { input, expressions }, columns))
    }
}

/// Returns the field that an expression takes from a row, if it does that.
pub(super) fn accessed_field(e: &Expr) -> Option<Field> {
    let Expr::Call {
        function,
        arguments,
        ..
    } = e
    else {
        return None;
    };
    match &arguments[..] {
        [row, Expr::Constant(Value::Int4(at), _)] if function.name == FIELD_AT.name => {
            fields_of(row)?.get(*at as usize).cloned()
        }
        _ => None,
    }
}

pub(super) fn field_at(row: Expr, at: usize, data_type: DataType) -> Expr {
    match constructed(row) {
        Ok(mut fields) => fields.swap_remove(at),
        Err(row) => {
            let at = Expr::Constant(Value::Int4(at as i32), DataType::Int4);
            call(&FIELD_AT, vec![row, at], data_type)
        }
    }
}

/// The row type of a table, if a relation has its columns under their own names.
fn table_type(relation: &NamedRelation) -> Result<Option<RowType>> {
    let names = || relation.columns.iter().map(|column| &column.name);
    if let Some(view) = &relation.view {
        let is_whole = view.columns.iter().map(|(name, _)| name).eq(names());
        return is_whole.then(|| RowType::of_view(view)).transpose();
    }
    let table = relation.scan.as_ref().map(|scan| &scan.collection);
    let table = table.filter(|table| table.shown().map(|(_, column)| &column.name).eq(names()));
    table.map(|table| RowType::of_table(table)).transpose()
}

/// The row type of a table or view of the system, if a relation has its columns under their own names.
fn system_type(statement: &super::state::Statement, relation: &NamedRelation) -> Option<RowType> {
    let first = relation
        .columns
        .first()
        .filter(|_| statement.reads_catalog)?;
    let source = statement
        .columns
        .source(&Expr::column(first.id, first.data_type));
    let of = crate::catalog_tables::system_row_type_of(source.table)?;
    let (fields, columns) = (of.fields()?, relation.columns.iter());
    let wanted = fields.iter().map(|field| (&field.name, field.data_type));
    wanted
        .eq(columns.map(|own| (&own.name, own.data_type)))
        .then_some(of)
}
