//! Computes a table's new definition for `ALTER TABLE`.

use nodedb_expr::array::is_array;
use nodedb_sql::name::fold;
use nodedb_sql::statement::table::{ColumnDefinition, CreateTable};
use nodedb_transaction::catalog::{Snapshot, key_value};
use nodedb_types::datatype::PRECISION_MAX;
use nodedb_types::datatype::table::string::VARCHAR;
use nodedb_types::schema::{DOCUMENT, Reference};
use nodedb_types::sequence::Sequence;
use nodedb_types::{Collection, DataType, Failure, Index, RelationName, Result};
use sqlparser::ast::Ident;

use super::create::{self, check_key_types, check_of, key_columns, set_key};
use super::{constraint, options, serial, timeseries};
use crate::index::collated;

/// Returns a copy of the collection's definition with a column added, or `None` if the name is taken. The result
/// includes the column's unique indexes and sequence, which have no ids yet.
pub fn with_column(
    collection: &Collection,
    definition: &ColumnDefinition,
    catalog: &Snapshot,
) -> Result<Option<Added>> {
    let mut changed = collection.clone();
    let name = fold(&definition.name)?;
    let is_document = collection.document().is_some() && name == DOCUMENT;
    if is_document || collection.column(&name).is_some() {
        return Ok(None);
    }
    let table = CreateTable {
        columns: vec![definition.clone()],
        ..CreateTable::new(Ident::new(&*collection.name).into())
    };
    let (plain, mut serial) = serial::expand(&table)?;
    let at = collection.columns.len();
    serial.iter_mut().for_each(|serial| serial.column = at);
    let defined = create::column(&plain.columns[0], name, catalog)?;
    changed.columns.push(defined.column);
    create::set_generated(&mut changed, at, defined.generated, catalog)?;
    if defined.is_key {
        refuse_key_of_points(collection)?;
        set_key(&mut changed.key, vec![at], &collection.name)?;
        changed.columns[at].not_null = true;
        check_key_types(&changed)?;
        let given = defined.key_name;
        changed.key_name = given.or_else(|| free_key_name(&collection.name, catalog));
    }
    if defined.is_key && super::exclusion::indexed_key(catalog, collection).is_some() {
        return Err(super::exclusion::second_key(&collection.name));
    }
    let key = collated::take_key(catalog, &mut changed);
    for (name, condition) in defined.checks {
        changed
            .checks
            .push(check_of(&changed, name.as_ref(), &condition, catalog)?);
    }
    let sequences = serial::sequences(&mut changed, &serial, catalog)?;
    let all = key.iter().chain(definition.constraints());
    let (indexes, references) = constraint::constraints(all, &changed, catalog)?;
    Ok(Some(Added {
        collection: changed,
        indexes,
        references,
        sequences,
    }))
}

/// The result of adding a column: the changed collection, and its new indexes, foreign keys and sequences.
pub struct Added {
    /// The collection's changed definition. It does not yet include the new foreign keys, which are in `references`.
    pub collection: Collection,
    pub indexes: Vec<Index>,
    pub references: Vec<Reference>,
    pub sequences: Vec<Sequence>,
}

/// Chooses an unused name for a table's primary key constraint. Returns `None` if the default `<table>_pkey` will do.
pub fn free_key_name(table: &RelationName, catalog: &Snapshot) -> Option<String> {
    let name = constraint::free_name(table, "", "pkey", |name| {
        catalog.has_relation(&table.beside(name))
    });
    (name != format!("{table}_pkey")).then_some(name)
}

/// Returns the collection's definition with a primary key on `columns`.
pub fn with_key(
    collection: &Collection,
    name: Option<&Ident>,
    columns: &[Ident],
    catalog: &Snapshot,
) -> Result<Collection> {
    let mut changed = collection.clone();
    refuse_key_of_points(collection)?;
    if super::exclusion::indexed_key(catalog, collection).is_some() {
        return Err(super::exclusion::second_key(&collection.name));
    }
    let positions = key_columns(columns, &collection.columns)?;
    set_key(&mut changed.key, positions, &collection.name)?;
    changed.key_name = match name.map(fold).transpose()? {
        Some(name) => Some(name),
        None => free_key_name(&collection.name, catalog),
    };
    for column in &changed.key {
        changed.columns[*column].not_null = true;
    }
    check_key_types(&changed)?;
    Ok(changed)
}

fn refuse_key_of_points(collection: &Collection) -> Result<()> {
    match collection.point_id() {
        Some(_) => Err(timeseries::key_beside_points()),
        None => Ok(()),
    }
}

/// Returns the collection's definition with the options of `ALTER TABLE … SET (…)` applied.
pub fn with_options(collection: &Collection, given: options::Given) -> Result<Collection> {
    let mut changed = collection.clone();
    let is_other = |engine| engine != collection.engine || given.is_array != is_array(collection);
    if given.engine.is_some_and(is_other) {
        return Err(Failure::unsupported("changing the engine of a table"));
    }
    given.store(&mut changed)?;
    changed.is_audited = given.is_audited.unwrap_or(changed.is_audited);
    changed
        .options
        .retain(|(name, _)| !given.names_of_engine.contains(name));
    changed.options.extend(given.of_engine);
    changed.options.sort();
    key_value::change(&mut changed, collection)?;
    timeseries::apply(&mut changed)?;
    super::partition::aging::check(&changed)?;
    Ok(changed)
}

/// Whether a column can change from the type `old` to `new` without changing its stored values.
pub fn is_wider(old: DataType, new: DataType) -> bool {
    match (old, new) {
        (DataType::Text(_), DataType::Text(None) | VARCHAR)
        | (DataType::Numeric(_), DataType::Numeric(None)) => true,
        (DataType::Text(_), DataType::Text(_)) | (DataType::Char(_), DataType::Char(_))
            if let (Some(old), Some(new)) = (old.characters(), new.characters()) =>
        {
            old <= new
        }

        (_, DataType::Rounded(..)) if new.interval_fields().is_some() => old == new,
        (DataType::Rounded(of, old), DataType::Rounded(same, new)) => of == same && old <= new,
        (DataType::Rounded(of, _), new) | (new, DataType::Rounded(of, PRECISION_MAX)) => {
            of.data_type() == new
        }
        (DataType::Numeric(Some((old, scale))), DataType::Numeric(Some((new, same)))) => {
            old <= new && scale == same
        }
        _ => old == new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_types_hold_what_others_held() {
        let (short, long) = (DataType::Text(Some(3)), DataType::Text(Some(4)));
        assert!(is_wider(short, long) && !is_wider(long, short));
        assert!(is_wider(long, DataType::Text(None)) && !is_wider(DataType::Text(None), long));
        let numeric = |precision, scale| DataType::Numeric(Some((precision, scale)));
        assert!(is_wider(numeric(5, 2), numeric(6, 2)));
        assert!(!is_wider(numeric(5, 2), numeric(6, 3)));
        assert!(!is_wider(DataType::Int4, DataType::Int8));
    }
}
