//! `CREATE INDEX`: what it says, checked by the engine's contract.
//!
//! An expression that is indexed is held by a hidden column of the collection, and so is the condition of a
//! partial unique index. Rows outside of a partial index have NULL there: the expression is computed only
//! where the condition is true, since it may fail elsewhere.

pub(super) mod collated;
pub mod computed;
mod declared;
pub mod entries;
mod inverted;
pub(super) mod online;
pub(super) mod partial;
pub(super) mod placeholder;
pub mod reindex;
mod spatial;

use nodedb_bridge::op;
use nodedb_query::Operands;
use nodedb_sql::name::{fold, qualified};
use nodedb_sql::statement::index::CreateIndex;
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::datatype::table::network::{CIDR, INET};
use nodedb_types::datatype::table::range::Kind;
use nodedb_types::properties::Exclusion;
use nodedb_types::schema::dropped::VACANT;
use nodedb_types::schema::{ColumnOrder, IndexState, Unique};
use nodedb_types::{
    Collection, CollectionId, Column, DataType, Failure, Index, IndexId, RelationName, Result,
    SqlState,
};
use sqlparser::ast::helpers::attached_token::AttachedToken;
use sqlparser::ast::{CaseWhen, Expr, Value};

use super::table::create::refuse;

/// An index that is about to be created.
#[derive(Debug)]
pub struct NewIndex {
    /// The definition of the index. Its id is not allocated yet.
    pub index: Index,
    /// The table's new definition, if the index adds hidden columns to it, as an expression index does to store its values.
    /// `None` if the table stays the same.
    pub collection: Option<Collection>,
}

/// A callback that infers the type of a SQL expression over a collection's columns.
pub type Typed<'a> = &'a dyn Fn(&Collection, &str) -> Result<DataType>;

/// Removes from a `CREATE INDEX` what the catalog only reports, such as `gist` over geometries, and returns it.
fn take_properties(
    create: &mut CreateIndex,
    exclusion: Option<&Exclusion>,
    catalog: &Snapshot,
    typed: Typed<'_>,
) -> Result<nodedb_types::properties::IndexProperties> {
    let table = create.table.clone();
    let shape = spatial::take(create, |element| {
        let table = catalog.require(&catalog.relation(&table).ok()?).ok()?;
        let element = catalog.with_routine_schemas(element, Operands::Row(table));
        let element = stored_expression(&element.ok()?).ok()?;
        typed(table, &element).ok().filter(|_| exclusion.is_none())
    })?;
    let point_class = inverted::take_point_class(create);
    let mut properties = declared::take(create, exclusion.is_some())?;
    if point_class.is_some() {
        properties.classes = vec![point_class];
    }
    if let Some((method, class)) = shape {
        (properties.method, properties.classes) =
            (Some(method), class.map(Some).into_iter().collect());
    }
    Ok(properties)
}

/// Builds an index definition from a `CREATE INDEX`, and checks that the index method (such as `btree`) supports its
/// columns and options. `exclusion` is set if the index enforces an exclusion constraint. `typed` infers the types of
/// indexed expressions.
pub fn index(
    create: &CreateIndex,
    exclusion: Option<&Exclusion>,
    catalog: &Snapshot,
    typed: Typed<'_>,
) -> Result<NewIndex> {
    let create = &mut create.clone();
    let mut properties = take_properties(create, exclusion, catalog, typed)?;
    let collection = catalog.require(&catalog.relation(&create.table)?)?;
    let elements = create.elements.iter_mut().map(|element| &mut element.value);
    for expression in elements.chain(&mut create.condition) {
        *expression = catalog.with_routine_schemas(expression, Operands::Row(collection))?;
    }
    let create = &*create;
    let written = create.method.as_ref();
    let mut method = written.map_or(Ok("btree".to_owned()), fold)?;
    if method == "spgist" && !create.is_unique
        || method == "gist" && is_over_ranges(create, collection, typed)
    {
        properties.method = Some(std::mem::replace(&mut method, "btree".to_owned()));
    }
    let contract = contract_named(&method)?;
    let old = collection;
    let mut changed = Collection::clone(old);
    let predicate = create.condition.as_ref().map(bare);
    let condition = predicate.map(stored_expression).transpose()?;
    if let Some(condition) = &condition {
        check_is_condition(typed(&changed, condition)?)?;
    }
    let has_keys =
        contract.method == "btree" && exclusion.is_none() && collated::is_needed(catalog);
    let (columns, operator_class) =
        index_columns(create, &mut changed, predicate, has_keys, typed)?;
    let contract = if declared::is_digested(&properties, &changed, &columns) && exclusion.is_none()
    {
        &op::ordered::HASH
    } else {
        inverted::contract_for(contract, properties.method.as_deref(), &changed, &columns)
    };
    let mut guard = None;
    if let Some(condition) = predicate.filter(|_| create.is_unique || exclusion.is_some()) {
        let text = stored_expression(&where_true(condition, &Expr::value(Value::Boolean(true))))?;
        guard = Some(computed(&mut changed, text.clone(), text, DataType::Bool));
    }
    properties.exclusion = exclusion.map(|own| Exclusion {
        guard,
        ..own.clone()
    });
    // PostgreSQL limits the size only of the entries that a B-tree holds.
    properties.takes_long_values =
        contract.method == "btree" && (condition.is_some() || properties.method.is_some());
    let mut included = Vec::new();
    for column in &create.included {
        included.push(named_column(old, &fold(column)?)?);
    }
    let collection = &changed;
    let orders = column_orders(create, contract)?;
    let options = options(create)?;
    let name = match &create.name {
        Some(name) => old.name.beside(fold(name)?),
        None => {
            let all = columns.iter().chain(&included).copied();
            free_name(collection, &all.collect::<Vec<_>>(), catalog)
        }
    };
    let mut index = Index {
        id: IndexId(0),
        name,
        collection: collection.id,
        method: contract.method.to_owned(),
        columns,
        orders,
        operator_class,
        options,
        state: IndexState::WriteOnly,
        unique: None,
        condition,
        included,
        comments: Default::default(),
        properties,
    };
    refuse_repeated(&index)?;
    index.options = check_method(contract, collection, &index)?;
    inverted::check_geometric(collection, &index)?;
    inverted::check_class_options(create, &index)?;
    inverted::check_extensions(collection, &index, catalog)?;
    index.unique = uniqueness(create, &index.method, guard)?;
    nodedb_query::add_group_columns(&mut index, collection);
    nodedb_query::add_condition_columns(&mut index, collection, predicate);
    collated::fit(catalog, &mut changed, &mut index)?;
    let is_changed = changed.columns != old.columns;
    Ok(NewIndex {
        index,
        collection: is_changed.then_some(changed),
    })
}

/// What makes an index unique, if the statement asks for that. `guard` is the hidden column with a partial index's
/// condition. Fails with 0A000 for any method but `btree`.
fn uniqueness(create: &CreateIndex, method: &str, guard: Option<usize>) -> Result<Option<Unique>> {
    if !create.is_unique {
        return Ok(None);
    }
    let what = format!("access method \"{method}\" for unique indexes");
    refuse(method != "btree", &what)?;
    Ok(Some(Unique {
        entries: CollectionId(0),
        is_constraint: false,
        guard,
        nulls_are_equal: create.nulls_are_equal,
    }))
}

/// Checks that the method of an index supports its columns and options, and returns the options to store.
pub(crate) fn check_method(
    contract: &op::Contract,
    table: &Collection,
    index: &Index,
) -> Result<op::IndexOptions> {
    let table = collated::with_key_types(table, index);
    refuse_composite(&table, index)?;
    (contract.check_index)(&table, index)
}

/// Fails with 0A000 for an ordered index on a composite value that has no key.
fn refuse_composite(table: &Collection, index: &Index) -> Result<()> {
    let is_row = |at: &usize| {
        matches!(
            table.columns[*at].data_type.element_or_self(),
            DataType::Record(_)
        )
    };
    refuse(
        index.method == "btree" && index.columns.iter().any(is_row),
        "an index on this composite value",
    )
}

/// Fails with 0A000 if an index that is not ordered has a column twice.
fn refuse_repeated(index: &Index) -> Result<()> {
    let different = std::collections::BTreeSet::from_iter(&index.columns);
    refuse(
        index.method != "btree" && different.len() < index.columns.len(),
        &format!("a repeated column with access method \"{}\"", index.method),
    )
}

fn contract_named(method: &str) -> Result<&'static op::Contract> {
    op::contract(method).ok_or_else(|| {
        let message = format!("access method \"{method}\" does not exist");
        let known: Vec<_> = op::CONTRACTS.iter().map(|c| c.method).collect();
        Failure::new(SqlState::UndefinedObject, message)
            .with_hint(format!("methods are {}", known.join(", ")))
    })
}

/// Checks that an existing index is still valid for `table`, a changed definition of its table. Fails if the index could
/// not be created on it.
pub(crate) fn check_fits(table: &Collection, index: &Index, catalog: &Snapshot) -> Result<()> {
    let contract = op::contract(&index.method).ok_or_else(|| Failure::internal("no such index"))?;
    check_method(contract, table, index)?;
    inverted::check_extensions(table, index, catalog)
}

/// Whether an index has a range or a network address among its elements. It becomes an ordered index then, which answers
/// comparisons. The other operators of these types are evaluated row by row.
fn is_over_ranges(create: &CreateIndex, collection: &Collection, typed: Typed<'_>) -> bool {
    let elements = create.elements.iter();
    let mut types = elements
        .filter_map(|element| typed(collection, &stored_expression(&element.value).ok()?).ok());
    !create.is_unique && types.any(|of| Kind::of_either(of).is_some() || matches!(of, INET | CIDR))
}

/// Whether the statement asks for pgvector's `ivfflat`, which gives an `hnsw` index.
fn is_ivfflat(create: &CreateIndex) -> bool {
    let method = create.method.as_ref();
    method.is_some_and(|method| fold(method).is_ok_and(|name| name == op::vector::IVFFLAT))
}

/// The options that the index gets. Those of `ivfflat` are only checked.
fn options(create: &CreateIndex) -> Result<op::IndexOptions> {
    if !is_ivfflat(create) {
        return Ok(create.options.clone());
    }
    for (name, value) in &create.options {
        if name != "lists" {
            let message = format!("unrecognized parameter \"{name}\"");
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        op::vector::integer_option(name, value, 1..=32_768)?;
    }
    Ok(Vec::new())
}

/// Fails with 42804 unless the type of a partial index's condition is boolean.
pub fn check_is_condition(found: DataType) -> Result<()> {
    if found == DataType::Bool {
        return Ok(());
    }
    let found = found.plain_name();
    let message = format!("argument of WHERE must be type boolean, not type {found}");
    Err(Failure::new(SqlState::DatatypeMismatch, message))
}

fn named_column(collection: &Collection, name: &str) -> Result<usize> {
    collection.column(name).ok_or_else(|| {
        Failure::new(
            SqlState::UndefinedColumn,
            format!("column \"{name}\" does not exist"),
        )
    })
}

/// Returns the position of the hidden column that stores an indexed expression. If there is no such column, it adds one,
/// possibly at a vacant position. The caller must then rewrite all rows.
pub(crate) fn computed(
    collection: &mut Collection,
    name: String,
    text: String,
    data_type: DataType,
) -> usize {
    let columns = &mut collection.columns;
    let holds = |c: &Column| c.is_hidden && c.is_generated && c.default.as_ref() == Some(&text);
    if let Some(at) = columns.iter().position(holds) {
        return at;
    }
    let column = Column {
        default: Some(text),
        is_generated: true,
        is_hidden: true,
        ..Column::new(name, data_type)
    };
    let is_vacant = |c: &Column| c.is_hidden && !c.is_generated && c.name == VACANT;
    match columns.iter().position(is_vacant) {
        Some(at) => {
            columns[at] = column;
            at
        }
        None => {
            columns.push(column);
            columns.len() - 1
        }
    }
}

/// An expression that has a value only in the rows that satisfy a condition.
fn where_true(condition: &Expr, expression: &Expr) -> Expr {
    Expr::Case {
        case_token: AttachedToken::empty(),
        end_token: AttachedToken::empty(),
        operand: None,
        conditions: vec![CaseWhen {
            condition: condition.clone(),
            result: expression.clone(),
        }],
        else_result: None,
    }
}

/// An expression without the parentheses around it.
pub(crate) fn bare(mut expression: &Expr) -> &Expr {
    while let Expr::Nested(inner) = expression {
        expression = inner;
    }
    expression
}

/// Formats an expression for an index definition. Anything but a function call is put in parentheses.
pub(crate) fn shown_in_index(expression: &Expr) -> Result<String> {
    match expression {
        Expr::Function(_) => stored_expression(expression),
        _ => stored_expression(&Expr::Nested(Box::new(expression.clone()))),
    }
}

/// Returns the positions of an index's columns and its operator class, and adds a hidden column for each expression. If
/// `has_keys` is set, an expression with a nondeterministic collation is indexed by its equality key.
fn index_columns(
    create: &CreateIndex,
    collection: &mut Collection,
    condition: Option<&Expr>,
    has_keys: bool,
    typed: Typed<'_>,
) -> Result<(Vec<usize>, Option<String>)> {
    let mut columns = Vec::new();
    let mut classes = Vec::new();
    for column in &create.elements {
        let position = match bare(&column.value) {
            Expr::Identifier(ident)
                if collection.document().is_none()
                    || collection.column(&fold(ident)?).is_some() =>
            {
                named_column(collection, &fold(ident)?)?
            }
            expression => {
                let name = shown_in_index(expression)?;
                let type_of = |e: &Expr| typed(collection, &stored_expression(e)?);
                let key = has_keys.then(|| collated::key_of(expression)).transpose()?;
                let key = key.filter(|key| type_of(key).ok() != type_of(expression).ok());
                let expression = key.as_ref().unwrap_or(expression);
                let text = match condition {
                    Some(condition) => stored_expression(&where_true(condition, expression))?,
                    None => stored_expression(expression)?,
                };
                let data_type = typed(collection, &text)?;
                computed(collection, name, text, data_type)
            }
        };
        columns.push(position);
        let class = column.operator_class.as_ref().map(qualified).transpose()?;
        classes.push(class.map_or(String::new(), |(_, name)| name));
    }
    if classes.iter().all(String::is_empty) {
        return Ok((columns, None));
    }
    refuse(
        classes.iter().any(|class| class.contains(',')),
        "a comma in the name of an operator class",
    )?;
    Ok((columns, Some(classes.join(","))))
}

/// How the columns are to be sorted; empty when all are as they are without a word about it.
fn column_orders(create: &CreateIndex, contract: &op::Contract) -> Result<Vec<ColumnOrder>> {
    let mut orders = Vec::with_capacity(create.elements.len());
    for column in &create.elements {
        let said = [
            (column.is_descending.is_some(), "ASC/DESC"),
            (column.are_nulls_first.is_some(), "NULLS FIRST/LAST"),
        ];
        if let Some((_, what)) = said.iter().find(|(is_said, _)| *is_said && !contract.sorts) {
            return Err(Failure::new(
                SqlState::FeatureNotSupported,
                format!(
                    "access method \"{}\" does not support {what} options",
                    contract.method
                ),
            ));
        }
        let descending = column.is_descending == Some(true);
        orders.push(ColumnOrder {
            descending,
            nulls_first: column.are_nulls_first.unwrap_or(descending),
        });
    }
    if orders.iter().all(|order| *order == ColumnOrder::default()) {
        orders.clear();
    }
    Ok(orders)
}

/// What an index over a field of a document is called by: `(address.city)` is `address_city`.
fn field(expression: &str) -> Option<String> {
    let path = expression.strip_prefix('(')?.strip_suffix(')')?;
    let is_path = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.');
    path.chars().all(is_path).then(|| path.replace('.', "_"))
}

/// `table_column_idx`, with a number when that is taken.
fn free_name(collection: &Collection, columns: &[usize], catalog: &Snapshot) -> RelationName {
    let label = |text: &str| {
        let expression = nodedb_sql::parse::expression(text).ok()?;
        let label = nodedb_query::output_name(&expression);
        (label != "?column?" && !matches!(bare(&expression), Expr::Value(_))).then_some(label)
    };
    let mut names: Vec<String> = Vec::new();
    for column in columns.iter().map(|at| &collection.columns[*at]) {
        let own = if !column.is_hidden {
            Some(column.name.clone())
        } else if collection.document().is_none() {
            label(&column.name)
        } else {
            field(&column.name).or_else(|| label(&column.name))
        };
        let own = own.unwrap_or_else(|| "expr".to_owned());
        let numbered = (1..).map(|number: usize| format!("{own}{number}"));
        let mut all = std::iter::once(own.clone()).chain(numbered);
        let free = all.find(|name| !names.contains(name));
        names.extend(free);
    }
    let is_taken = |name: &str| catalog.has_relation(&collection.name.beside(name));
    collection.name.beside(crate::table::constraint::free_name(
        &collection.name,
        &names.join("_"),
        "idx",
        is_taken,
    ))
}

#[cfg(test)]
mod tests {
    use nodedb_sql::statement::schema::SchemaStatement;

    use super::*;
    use crate::table::create::tests::{create, parsed};

    #[test]
    fn indexes_are_checked_by_their_contracts() {
        let table = create("CREATE TABLE t (a int, v vector(3), s text, p geography(point))");
        let mut table = table.expect("a table");
        table.id = CollectionId(1024);
        let catalog = Snapshot::new(vec![table], Vec::new(), Vec::new());
        let typed = |_: &Collection, text: &str| {
            if text.starts_with("a >") {
                Ok(DataType::Bool)
            } else {
                Ok(DataType::Text(None))
            }
        };
        let new = |text: &str| match parsed(text)? {
            SchemaStatement::CreateIndex(create) => index(&create, None, &catalog, &typed),
            other => panic!("{other:?}"),
        };
        let make = |text: &str| new(text).map(|new| new.index);
        let plain = make("CREATE INDEX ON t (a)").expect("ordered");
        assert_eq!((&*plain.name, plain.method.as_str()), ("t_a_idx", "btree"));
        let several = make("CREATE INDEX ON t (s, a DESC)").expect("of two columns");
        assert_eq!(
            (&*several.name, &several.columns[..]),
            ("t_s_a_idx", &[2, 0][..])
        );
        let newest = ColumnOrder {
            descending: true,
            nulls_first: true,
        };
        assert_eq!(several.orders, [ColumnOrder::default(), newest]);
        let near = make("CREATE INDEX i ON t USING hnsw (v vector_cosine_ops)").expect("vectors");
        assert_eq!(near.operator_class.as_deref(), Some("vector_cosine_ops"));
        let text = make("CREATE INDEX i ON t USING fulltext (s) WITH (analyzer = 'english')")
            .expect("text");
        assert_eq!(
            text.options,
            [("analyzer".to_owned(), "english".to_owned())]
        );
        make("CREATE INDEX i ON t USING rtree (p)").expect("places");
        let made =
            new("CREATE UNIQUE INDEX ON t (a, (s || 'x'), lower(s)) INCLUDE (s) WHERE a > 1");
        let made = made.expect("of expressions");
        assert_eq!(&*made.index.name, "t_a_expr_lower_s_idx");
        let columns = made.collection.expect("more columns").columns;
        let names: Vec<&str> = columns[4..].iter().map(|c| &*c.name).collect();
        assert_eq!(
            names,
            ["(s || 'x')", "lower(s)", "CASE WHEN a > 1 THEN true END"]
        );
        assert_eq!(made.index.entry_columns(), [0, 4, 5, 6]);
        for (text, code) in [
            ("CREATE UNIQUE INDEX i ON t USING hnsw (v)", "0A000"),
            ("CREATE INDEX i ON t (a) WHERE a", "42804"),
            ("CREATE INDEX i ON t USING fulltext (s, s)", "0A000"),
            ("CREATE INDEX i ON t (b)", "42703"),
            ("CREATE INDEX i ON u (b)", "42P01"),
            ("CREATE INDEX i ON t USING other (a)", "42704"),
            ("CREATE INDEX i ON t (a, v)", "42704"),
            ("CREATE INDEX i ON t USING rtree (p DESC)", "0A000"),
            ("CREATE INDEX i ON t USING hnsw (v) WITH (m = 1)", "22023"),
            (
                "CREATE INDEX i ON t USING fulltext (s) WITH (x = 1)",
                "22023",
            ),
        ] {
            assert_eq!(make(text).expect_err(text).code().code(), code, "{text}");
        }
    }
}
