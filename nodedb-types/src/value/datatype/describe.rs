//! Names, OIDs and modifiers of types as PostgreSQL has them, and a short stable spelling for the
//! catalog and for Arrow metadata.

use std::borrow::Cow;

use super::table::bit::BIT;
use super::table::string::VARCHAR;
use super::table::{ArrayDefinition, TYPES};
use super::{LogicalType, Registry, RowType};
use crate::geo::Subtype;
use crate::limits::CHARACTERS_MAX;

use crate::value::{DataType, Element};

/// The OIDs of the types. Built-in types have the same OIDs as in PostgreSQL. Extension types have no fixed OIDs in
/// PostgreSQL; here they have fixed ones above the built-in range.
pub mod oid {
    pub const BOOL: u32 = 16;
    pub const BYTEA: u32 = 17;
    pub const INT8: u32 = 20;
    pub const INT2: u32 = 21;
    pub const INT4: u32 = 23;
    pub const TEXT: u32 = 25;
    pub const FLOAT4: u32 = 700;
    pub const FLOAT8: u32 = 701;
    pub const BPCHAR: u32 = 1042;
    pub const VARCHAR: u32 = 1043;
    pub const DATE: u32 = 1082;
    pub const TIMESTAMP: u32 = 1114;
    pub const TIMESTAMPTZ: u32 = 1184;
    pub const INTERVAL: u32 = 1186;
    pub const NUMERIC: u32 = 1700;
    pub const UUID: u32 = 2950;
    pub const JSONB: u32 = 3802;
    pub const VECTOR: u32 = 16385;
    pub const GEOMETRY: u32 = 16386;
    pub const GEOGRAPHY: u32 = 16387;
    /// The OID of the type `halfvec`. For both `halfvec` and `sparsevec`, the array type has the next OID.
    pub const HALFVEC: u32 = 16400;
    pub const SPARSEVEC: u32 = 16402;
    pub const CITEXT: u32 = 16410;
    pub const HSTORE: u32 = 16460;
    pub const LTREE: u32 = 16462;
    pub const LQUERY: u32 = 16464;
    pub const LTXTQUERY: u32 = 16466;
    pub const VARCHAR_ARRAY: u32 = 1015;
    pub const RECORD: u32 = 2249;
    /// The lowest OID for user-defined types and for the row types of relations.
    pub const FIRST_USER: u32 = 3 << 28;

    /// Returns the OID of an enum or a row type, given the `id` of the catalog object that defines it. Arrays of that
    /// type have the next OID.
    pub fn of_type(id: crate::CollectionId) -> u32 {
        FIRST_USER + 2 * id.0
    }

    /// Maps the OID of a user-defined type to the id of its catalog object. An array type maps to the same object as its
    /// element type. `None` for a built-in type.
    pub fn object_of(oid: u32) -> Option<crate::CollectionId> {
        Some(crate::CollectionId(oid.checked_sub(FIRST_USER)? / 2))
    }
}

/// PostgreSQL adds the size of a length word to the modifiers of varchar and numeric.
const MODIFIER_OFFSET: i32 = 4;

impl DataType {
    /// The name as PostgreSQL, pgvector and PostGIS print it, such as `character varying(10)`.
    pub fn name(&self) -> String {
        match self {
            DataType::Numeric(Some((precision, scale))) => format!("numeric({precision},{scale})"),
            DataType::WideNumeric(precision, scale) => format!("numeric({precision},{scale})"),
            DataType::Text(_) if let Some(limit) = self.characters() => {
                format!("character varying({limit})")
            }
            &DataType::BPCHAR => self.catalog_name().into_owned(),
            DataType::Char(length) => format!("character({length})"),
            DataType::Rounded(of, digits) => of.name(*digits),
            sized if let Some(length) = sized.length() => {
                format!("{}({length})", sized.plain_name())
            }
            // Without quotes it means `bit(1)`.
            &BIT => "\"bit\"".to_owned(),
            DataType::Geometry(Some(subtype)) => format!("geometry({subtype})"),
            DataType::Geography(Some(subtype)) => format!("geography({subtype})"),
            DataType::Array(element) => format!("{}[]", DataType::from(*element).name()),
            plain => plain.plain_name().to_string(),
        }
    }

    /// The definition of an array type; `None` for other types.
    fn array_definition(&self) -> Option<ArrayDefinition> {
        match self {
            DataType::Array(_) => self.definition().array,
            _ => None,
        }
    }

    /// The name without length, precision or subtype, as error messages show it.
    pub fn plain_name(&self) -> Cow<'static, str> {
        match (self.written_user_name(), self.array_definition()) {
            (Some(name), Some(_)) => (name + "[]").into(),
            (Some(name), None) => name.into(),
            (None, Some(array)) => array.name.into(),
            (None, None) => self.definition().name.into(),
        }
    }

    /// The name in `pg_type`, such as `int4`.
    pub fn catalog_name(&self) -> Cow<'static, str> {
        match (self.user_name(), self.array_definition()) {
            (Some(name), Some(_)) => format!("_{name}").into(),
            (Some(name), None) => name.to_string().into(),
            (None, Some(array)) => array.catalog_name.into(),
            (None, None) => self.definition().catalog_name.into(),
        }
    }

    /// Returns the OID that identifies this type in `pg_type` and to PostgreSQL clients.
    pub fn oid(&self) -> u32 {
        let array = self.array_definition();
        // An array of the rows of a system table counts as `record[]`.
        let is_own = |own: &u32| array.is_none() || oid::object_of(*own).is_some();
        if let Some(oid) = self.user_oid().filter(is_own) {
            return oid + u32::from(array.is_some());
        }
        array.map_or(self.definition().oid, |array| array.oid)
    }

    /// Looks up a built-in type by its OID. An OID carries no modifiers such as a length.
    pub fn from_oid(oid: u32) -> Option<DataType> {
        TYPES.iter().find_map(|known| match known.array {
            Some(array) if array.oid == oid => Element::of(known.data_type).map(DataType::Array),
            _ => (known.oid == oid).then_some(known.data_type),
        })
    }

    /// The size in bytes of a value in PostgreSQL's memory (`pg_type.typlen`). -1 for types of variable length.
    pub fn typlen(&self) -> i16 {
        match self {
            DataType::Array(_) => -1,
            other => other.definition().length,
        }
    }

    /// Whether the text form of a value is a JSON document.
    pub fn is_json(&self) -> bool {
        !matches!(self, DataType::Array(_)) && self.definition().is_json
    }

    /// Returns the type's `atttypmod`, or -1 if it has no modifier. The length, precision and scale, dimensions or subtype
    /// are packed as in PostgreSQL, pgvector and PostGIS.
    pub fn type_modifier(&self) -> i32 {
        match self {
            DataType::Numeric(Some((precision, scale))) => {
                (i32::from(*precision) << 16 | i32::from(*scale)) + MODIFIER_OFFSET
            }
            DataType::WideNumeric(precision, scale) => {
                (i32::from(*precision) << 16 | i32::from(*scale) & 0x7ff) + MODIFIER_OFFSET
            }
            DataType::Rounded(of, digits) => of.modifier(*digits),
            string if let Some(limit) = string.characters() => limit as i32 + MODIFIER_OFFSET,
            sized if let Some(length) = sized.length() => length as i32,
            DataType::Geometry(Some(subtype)) | DataType::Geography(Some(subtype)) => {
                subtype.modifier()
            }
            DataType::Array(element) => DataType::from(*element).type_modifier(),
            _ => -1,
        }
    }

    /// Applies a type modifier, such as a length or a precision. It is encoded as by [`DataType::type_modifier`].
    pub fn with_modifier(self, modifier: i32) -> DataType {
        let packed = modifier.saturating_sub(MODIFIER_OFFSET);
        match self {
            DataType::Numeric(_) if packed > 0 => {
                // The scale is a signed number of 11 bits.
                let scale = ((packed & 0x7FF) ^ 0x400) - 0x400;
                DataType::numeric((packed >> 16 & 0xFFFF).into(), scale.into()).unwrap_or(self)
            }
            VARCHAR if packed > 0 => DataType::Text(Some((packed as u32).min(CHARACTERS_MAX))),
            DataType::Char(_) | DataType::BPCHAR if packed > 0 => DataType::Char(packed as u32),
            DataType::Array(element) => {
                let element = Element::of(DataType::from(element).with_modifier(modifier));
                element.map_or(self, DataType::Array)
            }
            DataType::Geometry(_) if modifier >= 0 => {
                DataType::Geometry(Subtype::from_modifier(modifier))
            }
            DataType::Geography(_) if modifier >= 0 => {
                DataType::Geography(Subtype::from_modifier(modifier).map(Subtype::on_globe))
            }
            DataType::Interval if let Some(sized) = DataType::interval_with_modifier(modifier) => {
                sized
            }
            other if let Some(sized) = other.with_length(modifier as u32) => sized,
            other if modifier >= 0 => other.with_precision(modifier as u8).unwrap_or(other),
            other => other,
        }
    }

    /// Returns a short, stable name that encodes the type with its modifiers, such as `varchar(10)` or `geography(point)`.
    /// [`DataType::from_spelling`] parses it.
    pub fn spelling(&self) -> String {
        match self {
            DataType::Numeric(Some((precision, scale))) => format!("numeric({precision},{scale})"),
            DataType::WideNumeric(precision, scale) => format!("numeric({precision},{scale})"),
            DataType::Text(_) if let Some(limit) = self.characters() => format!("varchar({limit})"),
            named if named.is_named_form() => format!("{}(named)", named.catalog_name()),
            DataType::Char(length) => format!("char({length})"),
            DataType::Rounded(_, digits) => format!("{}({digits})", self.catalog_name()),
            sized if let Some(length) = sized.length() => {
                format!("{}({length})", sized.catalog_name())
            }
            DataType::Geometry(Some(_)) => self.name().to_ascii_lowercase(),
            DataType::Geography(Some(subtype)) => {
                format!("geography({})", subtype.name()).to_ascii_lowercase()
            }
            DataType::Array(element) => format!("{}[]", DataType::from(*element).spelling()),
            DataType::Logical(of) if of.is_enum() => format!("enum({})", of.oid()),
            DataType::Record(of) if !of.is_anonymous() => format!("row({})", of.oid()),
            plain => plain.catalog_name().to_string(),
        }
    }

    /// Parses a type name that [`DataType::spelling`] wrote, such as `varchar(10)`. Returns `None` for any other text.
    /// For an enum or a row type, the result has only the OID. [`DataType::linked`] adds its labels or fields.
    pub fn from_spelling(text: &str) -> Option<DataType> {
        if let Some(element) = text.strip_suffix("[]") {
            // The text may come from a client, so the recursion must be bounded.
            let element = Some(element).filter(|own| !own.ends_with(']'))?;
            let element = Element::of(DataType::from_spelling(element)?)?;
            return Some(DataType::Array(element));
        }
        let (name, argument) = match text.split_once('(') {
            Some((name, rest)) => (name, Some(rest.strip_suffix(')')?)),
            None => (text, None),
        };
        Some(match (name, argument) {
            (name, Some("named")) => Registry::named(name)?.data_type().named_form(),
            (name, None) => {
                TYPES
                    .iter()
                    .find(|known| known.catalog_name == name)?
                    .data_type
            }
            ("numeric", Some(argument)) => {
                let (precision, scale) = argument.split_once(',')?;
                DataType::numeric(precision.parse().ok()?, scale.parse().ok()?)?
            }
            ("enum" | "row", Some(oid)) => {
                let oid = oid.parse().ok().filter(|oid| *oid >= oid::FIRST_USER)?;
                match name {
                    "enum" => DataType::Logical(LogicalType::unlinked_enum(oid)),
                    _ => DataType::Record(RowType::unlinked(oid)),
                }
            }
            ("varchar", Some(limit)) => DataType::Text(Some(limit.parse().ok()?)),
            ("char", Some(length)) => DataType::Char(length.parse().ok()?),
            ("time" | "timetz" | "timestamp" | "timestamptz" | "interval", Some(digits)) => {
                DataType::from_spelling(name)?.with_precision(digits.parse().ok()?)?
            }
            ("vector" | "halfvec" | "sparsevec" | "bit" | "varbit", Some(length)) => {
                DataType::from_spelling(name)?.with_length(length.parse().ok()?)?
            }
            ("geometry", Some(subtype)) => DataType::Geometry(Some(Subtype::parse(subtype)?)),
            ("geography", Some(name)) => {
                let (kind, dimensions) = Subtype::parse_name(name)?;
                DataType::Geography(Subtype::new(kind, dimensions, crate::geo::SRID_WGS84))
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::geo::Kind;

    /// Every type, with and without its modifier.
    pub(crate) const ALL: [DataType; 29] = [
        DataType::Bool,
        DataType::Int2,
        DataType::Int4,
        DataType::Int8,
        DataType::Float4,
        DataType::Float8,
        DataType::Numeric(None),
        DataType::Numeric(Some((10, 2))),
        DataType::Text(None),
        DataType::Text(Some(10)),
        DataType::Char(10),
        DataType::Bytea,
        DataType::Uuid,
        DataType::Date,
        DataType::Timestamp,
        DataType::TimestampTz,
        DataType::Interval,
        DataType::Jsonb,
        DataType::Vector(None),
        DataType::Vector(Some(3)),
        DataType::Geometry(None),
        DataType::Geometry(Some(Subtype::of_kind(Kind::MultiPolygon))),
        DataType::Geography(None),
        DataType::Geography(Some(Subtype::of_kind(Kind::Point).on_globe())),
        DataType::Geography(Some(Subtype::of_kind(Kind::GeometryCollection).on_globe())),
        DataType::Array(Element::Int4),
        DataType::Array(Element::Text(None)),
        DataType::Array(Element::Text(Some(10))),
        DataType::Array(Element::Numeric(Some((10, 2)))),
    ];

    #[test]
    fn spelling_and_oid_lead_back() {
        for data_type in ALL {
            assert_eq!(
                DataType::from_spelling(&data_type.spelling()),
                Some(data_type)
            );
            let plain = DataType::from_oid(data_type.oid()).unwrap();
            assert_eq!(
                std::mem::discriminant(&plain),
                std::mem::discriminant(&data_type.without_modifier())
            );
        }
        for bad in [
            "",
            "int",
            "varchar(",
            "vector(0)",
            "numeric(1001,0)",
            "numeric(3)",
            "geometry(cube)",
            "void[]",
            "int4[][]",
        ] {
            assert_eq!(DataType::from_spelling(bad), None, "{bad}");
        }
        assert_eq!(DataType::from_oid(0), None);
    }

    #[test]
    fn names_and_modifiers_are_those_of_postgresql() {
        for (data_type, name, modifier) in [
            (DataType::Text(Some(10)), "character varying(10)", 14),
            (DataType::Numeric(Some((10, 2))), "numeric(10,2)", 655_366),
            (DataType::Vector(Some(384)), "vector(384)", 384),
            (
                DataType::Geography(Some(Subtype::of_kind(Kind::Point).on_globe())),
                "geography(Point,4326)",
                1_107_460,
            ),
            (
                DataType::Geometry(Some(Subtype::of_kind(Kind::Polygon))),
                "geometry(Polygon)",
                12,
            ),
            (DataType::TimestampTz, "timestamp with time zone", -1),
            (
                DataType::Array(Element::Text(Some(10))),
                "character varying(10)[]",
                14,
            ),
        ] {
            assert_eq!(data_type.name(), name);
            assert_eq!(data_type.type_modifier(), modifier);
        }
    }
}
