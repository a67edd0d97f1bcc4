//! Declared types: a data type with its modifier, and the domain that stands for it.

use super::table::string::{NAME, VARCHAR};
use super::{DataType, Temporal, oid};
use crate::failure::{Failure, Result};
use crate::id::CollectionId;
use crate::value::Element;

/// The type of a column, a cast or a result as SQL sees it: a data type, plus the domain's id if it is a domain or an array
/// of one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Declared {
    /// The type of the values. For a domain it is the base type, and for an array of a domain an array of the base type.
    pub data_type: DataType,
    pub domain: Option<CollectionId>,
    /// Whether `domain` is the type of the elements, and not that of the whole value.
    pub is_domain_array: bool,
}

impl From<DataType> for Declared {
    fn from(data_type: DataType) -> Declared {
        Declared {
            data_type,
            domain: None,
            is_domain_array: false,
        }
    }
}

/// The domains of `information_schema`: OID, name and base type. The OID of the array type is one less. They
/// are no objects of the catalog, so a table or a view
/// gets the base type in their place.
pub const STANDARD_DOMAINS: [(u32, &str, DataType); 5] = [
    (13_221, "cardinal_number", DataType::Int4),
    (13_224, "character_data", VARCHAR),
    (13_226, "sql_identifier", NAME),
    (
        13_232,
        "time_stamp",
        DataType::Rounded(Temporal::TimestampTz, 2),
    ),
    (13_234, "yes_or_no", DataType::Text(Some(3))),
];

/// The id of a domain of `information_schema` is this number plus its OID.
const FIRST_STANDARD_ID: u32 = u32::MAX - (1 << 14);

impl Declared {
    /// Looks up a domain of `information_schema` by its name.
    pub fn standard(name: &str) -> Option<Declared> {
        let (oid, _, base) = STANDARD_DOMAINS.iter().find(|own| own.1 == name)?;
        Some(Declared {
            domain: Some(CollectionId(FIRST_STANDARD_ID + oid)),
            ..Declared::from(*base)
        })
    }

    /// Returns the type that a table or a view stores for this one. That is the base type for a domain of
    /// `information_schema`.
    pub fn stored(self) -> Declared {
        let data_type = self.data_type.numbered_form();
        match self.domain {
            Some(id) if id.0 < FIRST_STANDARD_ID => Declared { data_type, ..self },
            _ => data_type.into(),
        }
    }

    /// The OID of the type in `pg_type`.
    pub fn oid(self) -> u32 {
        let Some(id) = self.domain else {
            return self.data_type.oid();
        };
        match id.0.checked_sub(FIRST_STANDARD_ID) {
            Some(own) => own - u32::from(self.is_domain_array),
            None => oid::of_type(id) + u32::from(self.is_domain_array),
        }
    }

    /// The type modifier, as in `pg_attribute.atttypmod`. A domain has none.
    pub fn type_modifier(self) -> i32 {
        match self.domain {
            Some(_) => -1,
            None => self.data_type.type_modifier(),
        }
    }

    /// Returns the type as which results are described to clients. A domain is described as its base type.
    pub fn described(self) -> Declared {
        if self.is_domain_array {
            self
        } else {
            self.data_type.into()
        }
    }

    /// Returns the type of arrays of this type. `None` if there is none.
    pub fn array(self) -> Option<Declared> {
        Some(Declared {
            data_type: DataType::Array(Element::of(self.data_type)?),
            domain: self.domain,
            is_domain_array: self.domain.is_some(),
        })
    }

    /// Whether the type is a domain, or has one in its elements or attributes.
    pub fn has_domain(self) -> bool {
        self.domain.is_some() || self.data_type.has_domain_attribute()
    }

    /// Returns the type of the elements of an array type.
    pub fn element(self) -> Declared {
        Declared {
            domain: self.domain.filter(|_| self.is_domain_array),
            ..self.data_type.element_or_self().into()
        }
    }

    /// Returns the data type, or fails with 0A000 if it is a domain. Use it where a domain's constraints would not be
    /// checked. `place` names that use in the error message, such as "an attribute".
    pub fn without_domain(self, place: &str) -> Result<DataType> {
        match self.domain {
            Some(_) => Err(Failure::unsupported(format!(
                "a domain as the type of {place}"
            ))),
            None => Ok(self.data_type),
        }
    }

    /// Returns the id of the user-defined type that the declaration names, directly or as the element type of an array.
    pub fn object(self) -> Option<CollectionId> {
        self.domain
            .or_else(|| oid::object_of(self.data_type.user_oid()?))
    }
}

impl DataType {
    /// Returns the type without its length, precision, dimensions or subtype. `varchar(5)` becomes `varchar`, and `char(5)`
    /// becomes `bpchar`.
    pub fn without_modifier(self) -> DataType {
        self.map_element(|own| match own {
            DataType::Numeric(_) => DataType::Numeric(None),
            DataType::Text(_) if own.characters().is_some() => VARCHAR,
            DataType::Char(_) => DataType::BPCHAR,
            DataType::Geometry(_) => DataType::Geometry(None),
            DataType::Geography(_) => DataType::Geography(None),
            other => other.without_length().unrounded(),
        })
    }

    /// Applies `map` to the element type of an array type, or else to the type itself.
    #[inline]
    pub fn map_element(self, map: impl FnOnce(DataType) -> DataType) -> DataType {
        match self {
            DataType::Array(element) => {
                Element::of(map(element.into())).map_or(self, DataType::Array)
            }
            other => map(other),
        }
    }
}
