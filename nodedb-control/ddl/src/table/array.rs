//! Tables with the engine `array`: the hidden column and the index of their tiles, and what keeps their shape intact.
//!
//! [`nodedb_expr::array`] describes how an array is stored.

use nodedb_expr::array::{
    DENSE, DIMENSIONS, Shape, TILE_FUNCTION, TILE_INDEX, is_array, is_tile_index,
};
use nodedb_sql::build::Sql;
use nodedb_sql::name::fold;
use nodedb_sql::sql;
use nodedb_sql::statement::alter_table::{ColumnChange, Operation};
use nodedb_sql::statement::array::{BOUNDS, TILE_EXTENTS};
use nodedb_sql::statement::index::CreateIndex;
use nodedb_sql::statement::table::ConstraintKind;
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::schema::IndexState;
use nodedb_types::{
    Collection, Column, DataType, Failure, Index, IndexId, Result, SqlState, Value, text,
};
use sqlparser::ast::Ident;

pub(super) const OPTIONS: &[&str] = &[BOUNDS, DENSE, DIMENSIONS, TILE_EXTENTS, TILE_INDEX];

/// Validates the dimensions and options of a new array table, and adds the hidden column that identifies each cell's tile.
pub(super) fn complete(array: &mut Collection) -> Result<()> {
    if let Some(same) = array.options.windows(2).find(|two| two[0].0 == two[1].0) {
        let message = format!("parameter \"{}\" specified more than once", same[0].0);
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    if let Some((_, value)) = array.options.iter_mut().find(|(name, _)| name == DENSE) {
        let Ok(Value::Bool(is_dense)) = text::parse(value, &DataType::Bool) else {
            let message = format!("invalid value for boolean option \"{DENSE}\": {value}");
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        };
        *value = is_dense.to_string();
    }
    take_dimensions(array)?;
    let arguments = Shape::read(array)?.dimensions.into_iter().flat_map(|d| {
        let name = Sql::stored_name(&array.columns[d.column].name);
        // The smallest bigint is no literal of its type.
        let number = |n: i64| match n {
            i64::MIN => sql!("CAST({} AS bigint)", Sql::integer(n)),
            _ => Sql::integer(n),
        };
        [name, number(d.low), number(d.high), number(d.extent)]
    });
    let call = sql!(
        "pg_catalog.{}({})",
        Sql::fill(TILE_FUNCTION, &[]),
        Sql::list(arguments)
    );
    let call = stored_expression(&call.expr()?)?;
    array.columns.push(Column {
        default: Some(call.clone()),
        is_generated: true,
        is_hidden: true,
        ..Column::new(call, DataType::Int8)
    });
    Ok(())
}

/// Makes the columns that the option [`DIMENSIONS`] names the key of a new array that has none.
fn take_dimensions(array: &mut Collection) -> Result<()> {
    let Some(at) = array
        .options
        .iter()
        .position(|(name, _)| name == DIMENSIONS)
    else {
        return Ok(());
    };
    let (_, listed) = array.options.remove(at);
    let column = |number: &str| {
        number
            .trim()
            .parse::<usize>()
            .ok()?
            .checked_sub(1)
            .filter(|at| *at < array.columns.len())
    };
    let key: Option<Vec<usize>> = listed.split(',').map(column).collect();
    let is_valid = |key: &Vec<usize>| {
        (array.key.is_empty() || array.key == *key)
            && (1..key.len()).all(|at| !key[..at].contains(&key[at]))
    };
    array.key = key.filter(is_valid).ok_or_else(|| {
        let message = format!("invalid value for option \"{DIMENSIONS}\": {listed}");
        Failure::new(SqlState::InvalidParameterValue, message)
    })?;
    for at in &array.key {
        array.columns[*at].not_null = true;
    }
    Ok(())
}

/// Detects an operation that adds the primary key which an array table already has, and returns the constraint's name.
/// `pg_dump` emits such an operation, because it adds keys after loading the rows.
pub(super) fn repeated_key<'a>(table: &Collection, operation: &'a Operation) -> Option<&'a Ident> {
    let Operation::AddConstraint(constraint) = operation else {
        return None;
    };
    let ConstraintKind::PrimaryKey(columns) = &constraint.kind else {
        return None;
    };
    let key: Option<Vec<usize>> = columns
        .iter()
        .map(|name| table.column(&fold(name).ok()?))
        .collect();
    constraint
        .name
        .as_ref()
        .filter(|_| is_array(table) && key.as_ref() == Some(&table.key))
}

/// Whether a `CREATE INDEX` asks for the tile index that an `array` table got automatically when it was created. This
/// happens when the output of `pg_dump` is loaded, because it lists that index like any other.
pub fn repeats_tile_index(table: &Collection, create: &CreateIndex, catalog: &Snapshot) -> bool {
    let ([element], Some(Ok(name))) = (&create.elements[..], create.name.as_ref().map(fold)) else {
        return false;
    };
    let is_it = |index: &Index| {
        *index.name == name
            && is_tile_index(table, index)
            && stored_expression(&element.value)
                .is_ok_and(|text| text == table.columns[index.columns[0]].name)
    };
    !create.is_unique && catalog.indexes_of(table.id).any(|index| is_it(index))
}

/// Builds the index with which a new `array` table finds its tiles, the fixed-size blocks of its cells. Returns `None`
/// for other tables. The index gets its id later, when it is created.
pub fn tile_index(table: &mut Collection, catalog: &Snapshot) -> Option<Index> {
    if !is_array(table) {
        return None;
    }
    let given = table
        .options
        .iter()
        .position(|(name, _)| name == TILE_INDEX);
    let given = given.map(|at| table.options.remove(at).1);
    let name = given.unwrap_or_else(|| {
        let stem = &table.name[..table.name.floor_char_boundary(NAME_BYTES_MAX - 12)];
        let own = format!("{stem}_tiles");
        let numbered = (1..u32::MAX).map(|n| format!("{own}{n}"));
        let mut names = std::iter::once(own.clone()).chain(numbered);
        let free = names.find(|name| !catalog.has_relation(&table.name.beside(name)));
        free.unwrap_or_default()
    });
    Some(Index {
        properties: Default::default(),
        id: IndexId(0),
        name: table.name.beside(name),
        collection: table.id,
        method: "btree".to_owned(),
        columns: vec![table.columns.len() - 1],
        orders: Vec::new(),
        operator_class: None,
        options: Vec::new(),
        state: IndexState::WriteOnly,
        unique: None,
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
    })
}

/// Fails with 0A000 for an operation of `ALTER TABLE` that would change the shape of an array.
pub(super) fn check_operation(table: &Collection, operation: &Operation) -> Result<()> {
    if !is_array(table) {
        return Ok(());
    }
    let is_own = |name: &String| OPTIONS.contains(&name.as_str());
    let changes_shape = match operation {
        Operation::DropColumn { name, .. }
        | Operation::AlterColumn {
            name,
            change: ColumnChange::SetType { .. },
        } => table
            .column(&fold(name)?)
            .is_some_and(|at| table.is_key(at)),
        Operation::DropConstraint { name, .. } => fold(name)? == table.key_name(),
        Operation::SetOptions(options) => options.iter().any(|(name, _)| is_own(name)),
        Operation::ResetOptions(names) => names.iter().any(is_own),
        _ => false,
    };
    if changes_shape {
        Err(
            Failure::unsupported(format!("changing the shape of array \"{}\"", table.name))
                .with_hint("Create another array, and copy the cells with INSERT … SELECT."),
        )
    } else {
        Ok(())
    }
}

/// Fails with 2BP01 if dropping `index` would leave an `array` table without a tile index. The table needs one to find
/// its tiles, the fixed-size blocks of cells into which the array is divided.
pub fn check_droppable(catalog: &Snapshot, index: &Index) -> Result<()> {
    let array = catalog.collection_by_id(index.collection);
    let Some(array) = array.filter(|array| is_tile_index(array, index)) else {
        return Ok(());
    };
    let mut others = catalog.indexes_of(array.id);
    if others.any(|other| other.id != index.id && is_tile_index(array, other)) {
        return Ok(());
    }
    let message = format!(
        "cannot drop index {} because array {} requires it",
        index.name, array.name
    );
    Err(Failure::new(SqlState::DependentObjectsStillExist, message))
}
