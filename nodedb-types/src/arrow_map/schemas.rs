//! Each thread's cache of Arrow schemas. A small read would otherwise allocate three times for each column of its reply.

use std::cell::RefCell;
use std::sync::Arc;

use arrow::datatypes::{Fields, Schema, SchemaRef};

use super::field;
use crate::value::DataType;

/// A schema can be in only one slot, where it replaces the previous one.
const SLOTS: usize = 61;
/// Wider schemas are not cached, which bounds the cache's memory.
const COLUMNS_MAX: usize = 32;

type Slot = Option<(Box<[DataType]>, SchemaRef)>;

thread_local! {
    static CACHE: RefCell<[Slot; SLOTS]> = const { RefCell::new([const { None }; SLOTS]) };
}

/// Returns the schema of nullable columns with these names and types.
pub(super) fn schema_of(columns: &[(impl AsRef<str>, DataType)]) -> SchemaRef {
    let named = || columns.iter().map(|(name, of)| (name.as_ref(), of));
    let build = || {
        let fields = named().map(|(name, of)| field(name, of, true));
        Arc::new(Schema::new(fields.collect::<Fields>()))
    };
    // The definition of such a type can change or be released.
    let is_registered = |of: &DataType| {
        matches!(
            of.element_or_self(),
            DataType::Logical(_) | DataType::Record(_)
        )
    };
    if columns.len() > COLUMNS_MAX || named().any(|(_, of)| is_registered(of)) {
        return build();
    }
    let bytes = named().flat_map(|(name, of)| name.bytes().chain([of.oid() as u8]));
    let mix = |hash: usize, byte| hash.wrapping_mul(31).wrapping_add(usize::from(byte));
    let at = bytes.fold(0, mix) % SLOTS;
    let cached = CACHE.with_borrow(|cache| {
        let (types, schema) = cache[at].as_ref()?;
        let mut names = schema.fields().iter().zip(columns);
        let is_same = types.iter().eq(columns.iter().map(|(_, of)| of))
            && names.all(|(own, (name, _))| own.name() == name.as_ref());
        is_same.then(|| schema.clone())
    });
    cached.unwrap_or_else(|| {
        let (types, schema) = (named().map(|(_, of)| *of).collect(), build());
        CACHE.with_borrow_mut(|cache| cache[at] = Some((types, schema.clone())));
        schema
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::arrow_map::data_type_of;

    #[test]
    fn schemas_that_share_a_slot_stay_apart() {
        for length in (1..4 * SLOTS as u32).flat_map(|length| [length; 2]) {
            let (name, of) = (format!("c{}", length / 2), DataType::Char(length));
            let schema = schema_of(&[(name.as_str(), of)]);
            assert_eq!(*schema.field(0).name(), name);
            assert_eq!(data_type_of(schema.field(0)).ok(), Some(of));
        }
    }
}
