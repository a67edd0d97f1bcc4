//! What a `DataType` says about enums and row types, alone or as the elements of an array.

use super::registry::{self, Handle, Pin};
use super::{Comparison, DataType, LogicalType, Storage};
use crate::name::{PUBLIC, RelationName};
use crate::quote::quoted;
use crate::value::Element;

impl DataType {
    /// Returns the element type if this is an array type, and otherwise the type itself.
    pub fn element_or_self(&self) -> DataType {
        match *self {
            DataType::Array(element) => element.into(),
            other => other,
        }
    }

    pub fn is_enum(&self) -> bool {
        matches!(self, DataType::Logical(logical) if logical.is_enum())
    }

    /// Whether the type is an enum, a row type or an array of either. Such values can be interpreted only with the
    /// labels or fields from the catalog. Clients do not have these, so the values must be converted before they are
    /// sent.
    pub fn needs_definition(&self) -> bool {
        let own = self.element_or_self();
        own.is_enum() || matches!(own, DataType::Record(_))
    }

    /// Whether this is a pseudo-type, which no table column can have: `void`, `trigger`, `record` or `record[]`.
    pub fn is_pseudo(&self) -> bool {
        match self.element_or_self() {
            DataType::Record(row) => row.is_anonymous(),
            other => other.definition().category == "P",
        }
    }

    /// Returns the OID of an enum or a named row type. For an array of such a type, it returns the element type's OID.
    /// `None` for other types.
    pub fn user_oid(&self) -> Option<u32> {
        match self.element_or_self() {
            DataType::Logical(logical) if logical.is_enum() => Some(logical.oid),
            DataType::Record(row) if !row.is_anonymous() => Some(row.oid()),
            _ => None,
        }
    }

    /// Returns the name of an enum or a named row type. For an array of such a type, it returns the element type's name.
    /// `None` for other types.
    pub fn user_name(&self) -> Option<RelationName> {
        self.pin()?.0.name.clone()
    }

    /// Returns a reference that keeps the definition of an enum or a row type alive. `None` if the type has no registered
    /// definition.
    pub fn pin(&self) -> Option<Pin> {
        registry::find(self.handle())
    }

    fn handle(&self) -> Handle {
        match self.element_or_self() {
            DataType::Logical(LogicalType {
                storage: Storage::Enum(version),
                ..
            }) => version.0,
            DataType::Record(row) => row.handle,
            _ => Handle::NONE,
        }
    }

    /// Returns this enum or row type with its current labels or fields from the catalog. `find` must look up a type in
    /// the catalog by its OID. Returns `None` if no type is found, or if this one is already up to date.
    pub fn linked(&self, find: impl FnOnce(u32) -> Option<DataType>) -> Option<DataType> {
        let found = find(self.user_oid()?).filter(|found| found.handle() != self.handle())?;
        match self {
            DataType::Array(_) => Element::of(found).map(DataType::Array),
            _ => Some(found),
        }
    }

    /// The name of an enum or a named row type as SQL, with its schema unless that is `public`.
    pub(super) fn written_user_name(&self) -> Option<String> {
        let oid = self.user_oid()?;
        Some(match self.user_name() {
            Some(name) if name.schema() == PUBLIC || name.is_temporary() => quoted(&name),
            Some(name) => [quoted(name.schema()), quoted(&name)].join("."),
            None => oid.to_string(),
        })
    }

    /// Returns the type's name in SQL, qualified so that it resolves to this type under any search path.
    pub fn sql_name(&self) -> String {
        match self.user_name() {
            Some(name) if name.schema() == PUBLIC || name.is_temporary() => {
                [quoted(name.schema()), self.name()].join(".")
            }
            _ => self.name(),
        }
    }

    /// Returns the comparison operators that the type supports. A row type supports an operator only if all its fields do.
    pub fn comparison(&self) -> Comparison {
        match self.element_or_self() {
            DataType::Record(row) => row.comparison(),
            other => other.definition().comparison,
        }
    }

    /// Whether the text form of a value can depend on the session's time zone.
    pub fn has_time_zone(&self) -> bool {
        match self.element_or_self() {
            DataType::Record(row) => row.has_time_zone(),
            other if let Some(kind) = super::table::range::Kind::of_either(other) => {
                kind.subtype == DataType::TimestampTz
            }
            other => other.unrounded() == DataType::TimestampTz,
        }
    }

    /// The nesting depth of rows and arrays in values of this type. `None` if it depends on the value.
    pub(crate) fn depth(&self) -> Option<usize> {
        match *self {
            DataType::Record(row) => row.depth(),
            DataType::Array(element) => Some(1 + DataType::from(element).depth()?),
            _ => Some(0),
        }
    }
}
