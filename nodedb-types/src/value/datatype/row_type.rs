//! Row types: composite types, the rows of tables and views, and anonymous rows.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::registry::{self, Body, Handle, Pin};
use super::{Comparison, DataType, Declared, oid};
use crate::CollectionId;
use crate::failure::{Failure, Result};
use crate::limits::{NESTED_FIELDS_MAX, ROW_DEPTH_MAX, SELECT_LIST_MAX};
use crate::name::RelationName;
use crate::sqlstate::SqlState;

/// The type of a SQL row value: a composite type from `CREATE TYPE`, the row type of a table, or an anonymous one.
///
/// The versions of a composite type before and after `ALTER TYPE` compare equal, because its stored values stay
/// readable. Other row types are equal if they have the same name and fields.
#[derive(Clone, Copy, Debug)]
pub struct RowType {
    oid: u32,
    pub(super) handle: Handle,
    is_composite: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Field {
    pub name: String,
    pub data_type: DataType,
    /// The position of the field in an encoded row value. The position of a dropped field is not reused, so there can
    /// be gaps.
    pub slot: usize,
    /// The domain that the field is declared with, and whether it is that of an array's elements.
    pub domain: Option<(CollectionId, bool)>,
    /// The name of the field's collation, unless that is the default.
    pub collation: Option<String>,
}

impl Field {
    /// Creates the field at position `slot` of a row.
    pub fn new(name: String, slot: usize, declared: Declared, collation: Option<String>) -> Field {
        Field {
            name,
            data_type: declared.data_type,
            slot,
            domain: declared.domain.map(|id| (id, declared.is_domain_array)),
            collation,
        }
    }

    pub fn declared(&self) -> Declared {
        Declared {
            data_type: self.data_type,
            domain: self.domain.map(|(id, _)| id),
            is_domain_array: self.domain.is_some_and(|(_, is_array)| is_array),
        }
    }
}

impl DataType {
    /// Whether the values contain, at any depth, an attribute that is declared with a domain.
    pub fn has_domain_attribute(self) -> bool {
        let DataType::Record(row) = self.element_or_self() else {
            return false;
        };
        let has_one = |own: &Field| own.domain.is_some() || own.data_type.has_domain_attribute();
        !row.is_anonymous() && row.fields().is_some_and(|all| all.iter().any(has_one))
    }

    /// Whether the values contain, at any depth, a field whose collation is not the default.
    pub fn has_collated_field(self) -> bool {
        match self.element_or_self() {
            DataType::Record(row) => row.read(|fields| fields.has_collation) == Some(true),
            _ => false,
        }
    }
}

/// The fields of a row type, and the properties that are derived from them.
#[derive(Debug)]
pub(super) struct Fields {
    all: Arc<[Field]>,
    /// The definitions of the fields' types.
    nested: Vec<Pin>,
    comparison: Comparison,
    has_time_zone: bool,
    has_collation: bool,
    /// Levels of rows and arrays, at least 1. `None` if it has a field of type `record`, whose values may differ in this.
    depth: Option<usize>,
    /// The number of fields over all levels.
    total: usize,
}

impl PartialEq for Fields {
    fn eq(&self, other: &Fields) -> bool {
        self.all == other.all && self.nested == other.nested
    }
}

impl Hash for Fields {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.all.hash(state);
        self.nested.iter().for_each(|pin| pin.0.handle.hash(state));
    }
}

impl Fields {
    fn new(all: Vec<Field>) -> Result<Fields> {
        if all.len() > SELECT_LIST_MAX {
            let message = format!("ROW expressions can have at most {SELECT_LIST_MAX} entries");
            return Err(Failure::new(SqlState::TooManyColumns, message));
        }
        let types = || all.iter().map(|field| field.data_type);
        let depth = types().try_fold(1, |most, of| Some(most.max(1 + of.depth()?)));
        if depth.is_some_and(|depth| depth > ROW_DEPTH_MAX) {
            return Err(too_deep());
        }
        let comparison = types().map(|of| of.comparison()).min();
        Ok(Fields {
            nested: types().filter_map(|of| of.pin()).collect(),
            comparison: comparison.unwrap_or(Comparison::Order),
            has_time_zone: types().any(|of| of.has_time_zone()),
            has_collation: all
                .iter()
                .any(|own| own.collation.is_some() || own.data_type.has_collated_field()),
            depth,
            total: RowType::count_fields(types())?,
            all: all.into(),
        })
    }

    pub(super) fn bytes(&self) -> usize {
        let each = self.all.iter();
        each.map(|field| size_of::<Field>() + field.name.len())
            .sum()
    }
}

pub(crate) fn too_deep() -> Failure {
    let message = format!("rows can be nested at most {ROW_DEPTH_MAX} levels deep");
    Failure::new(SqlState::StatementTooComplex, message)
}

impl PartialEq for RowType {
    fn eq(&self, other: &RowType) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for RowType {}

impl Hash for RowType {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity().hash(state);
    }
}

fn in_order(fields: impl IntoIterator<Item = (String, DataType)>) -> Vec<Field> {
    let field = |(slot, (name, of))| Field::new(name, slot, Declared::from(of), None);
    fields.into_iter().enumerate().map(field).collect()
}

impl RowType {
    /// The pseudo-type `record`. Each value carries its own concrete row type.
    pub const ANY: RowType = RowType {
        oid: oid::RECORD,
        handle: Handle::NONE,
        is_composite: false,
    };

    /// Counts the fields of a row with these `types`, over all levels. Fails with 54011 above [`NESTED_FIELDS_MAX`].
    pub fn count_fields(types: impl Iterator<Item = DataType>) -> Result<usize> {
        let nested = |of: DataType| match of.element_or_self() {
            DataType::Record(row) => row.read(|fields| fields.total),
            _ => None,
        };
        let total = types.map(|of| 1 + nested(of).unwrap_or(0)).sum();
        if total > NESTED_FIELDS_MAX {
            let message =
                format!("nested rows can have at most {NESTED_FIELDS_MAX} fields in total");
            return Err(Failure::new(SqlState::TooManyColumns, message));
        }
        Ok(total)
    }

    fn identity(&self) -> (u32, Handle) {
        if self.is_composite {
            (self.oid, Handle::NONE)
        } else {
            (self.oid, self.handle)
        }
    }

    pub(crate) fn registered(
        oid: u32,
        name: Option<&RelationName>,
        fields: Vec<Field>,
    ) -> Result<RowType> {
        let pin = registry::register(oid, name.cloned(), Body::Row(Fields::new(fields)?));
        Ok(RowType::of_pin(&pin))
    }

    fn of_pin(pin: &Pin) -> RowType {
        RowType {
            oid: pin.0.oid,
            handle: pin.0.handle,
            is_composite: false,
        }
    }

    /// Creates an anonymous row type. Fails with 54011 for too many fields, and with 54001 if rows are nested too deeply.
    pub fn anonymous(fields: impl IntoIterator<Item = (String, DataType)>) -> Result<RowType> {
        RowType::of_fields(in_order(fields))
    }

    /// Creates an anonymous row type whose fields can have domains and collations. Fails like [`RowType::anonymous`].
    pub fn of_fields(fields: Vec<Field>) -> Result<RowType> {
        RowType::registered(oid::RECORD, None, fields)
    }

    /// Creates the row type of a table or view of the system, such as `pg_class`.
    pub fn of_system(
        oid: u32,
        name: &RelationName,
        fields: impl IntoIterator<Item = (String, DataType)>,
    ) -> Result<RowType> {
        RowType::registered(oid, Some(name), in_order(fields))
    }

    /// Creates the definition of a composite type, as for `CREATE TYPE` or `ALTER TYPE`, and adds it to the
    /// process-wide type registry. `fields` must be sorted by `Field::slot`.
    pub fn composite(oid: u32, name: &RelationName, fields: Vec<Field>) -> Result<RowType> {
        Ok(RowType {
            is_composite: true,
            ..RowType::registered(oid, Some(name), fields)?
        })
    }

    /// Returns a row type with the same name and fields, to whose types `map` is applied. It must not change their nesting.
    pub(super) fn with_types(self, map: impl Fn(DataType) -> DataType) -> RowType {
        let field = |own: &Field| Field {
            data_type: map(own.data_type),
            ..own.clone()
        };
        let fields = self
            .fields()
            .unwrap_or_default()
            .iter()
            .map(field)
            .collect();
        let name = DataType::Record(self).user_name();
        RowType::registered(self.oid, name.as_ref(), fields).unwrap_or(self)
    }

    /// Creates a composite type from its OID alone, without the field definitions from the catalog. This is enough for
    /// a core to store and compare its values.
    pub fn unlinked(oid: u32) -> RowType {
        RowType {
            oid,
            handle: Handle::NONE,
            is_composite: true,
        }
    }

    pub fn oid(self) -> u32 {
        self.oid
    }

    /// Whether this row type was defined with `CREATE TYPE … AS (…)`, as opposed to the row type of a table or an
    /// anonymous one. Only values of these composite types are ever stored.
    pub fn is_composite(self) -> bool {
        self.is_composite
    }

    /// Whether this is an anonymous row type, which is shown as `record`.
    pub fn is_anonymous(self) -> bool {
        self.oid == oid::RECORD
    }

    /// Returns the fields of the row type. `None` if they are not known, as for the pseudo-type `record`.
    pub fn fields(self) -> Option<Arc<[Field]>> {
        let all = self.read(|fields| fields.all.clone())?;
        crate::budget::spend(all.len());
        Some(all)
    }

    fn read<T>(self, read: impl FnOnce(&Fields) -> T) -> Option<T> {
        Some(read(registry::find(self.handle)?.row()?))
    }

    pub(super) fn comparison(self) -> Comparison {
        let known = self.read(|fields| fields.comparison);
        known.unwrap_or(Comparison::Order)
    }

    pub(super) fn has_time_zone(self) -> bool {
        self.read(|fields| fields.has_time_zone).unwrap_or(true)
    }

    pub(super) fn depth(self) -> Option<usize> {
        self.read(|fields| fields.depth)?
    }

    /// Returns the five-byte tag that identifies this row type. The tag precedes an encoded value wherever the declared
    /// type is only `record` ([`RowType::ANY`]).
    pub(crate) fn tag(self) -> [u8; 5] {
        let [a, b, c, d] = self.handle.0.to_le_bytes();
        [a, b, c, d, u8::from(self.is_composite)]
    }

    pub(crate) fn from_tag([a, b, c, d, is_composite]: [u8; 5]) -> Option<RowType> {
        let pin = registry::find(Handle(u32::from_le_bytes([a, b, c, d])))?;
        pin.row().map(|_| RowType {
            is_composite: is_composite != 0,
            ..RowType::of_pin(&pin)
        })
    }
}

impl Pin {
    fn row(&self) -> Option<&Fields> {
        match &self.0.body {
            Body::Row(fields) => Some(fields),
            Body::Enum(_) => None,
        }
    }

    pub(crate) fn fields(&self) -> Option<&Arc<[Field]>> {
        self.row().map(|fields| &fields.all)
    }
}
