//! Types as PostgreSQL's rules of conversion see them, and their names in a definition.

use std::sync::{Arc, LazyLock};

use nodedb_expr::name::{PG_CATALOG, qualified, schema_and_name};
use nodedb_expr::type_name::{array_type, data_type};
use nodedb_expr::user_type::{Body, UserType, is_built_in, takes_precedence};
use nodedb_types::datatype::oid::object_of;
use nodedb_types::name::{PUBLIC, Sought};
use nodedb_types::quote::quoted;
use nodedb_types::{Column, DataType, RelationName};
use sqlparser::ast;

use super::super::Snapshot;
use super::super::lookup::format_type;
use super::super::pg_type::{built_in_types, identify};

/// The OID and the catalog name of each built-in type.
static BUILT_IN: LazyLock<Vec<(i64, String)>> = LazyLock::new(|| {
    let all = built_in_types().into_iter();
    all.map(|own| (own.oid, own.name)).collect()
});

const NO_MODIFIER: i32 = -1;

#[derive(Clone, PartialEq)]
pub(super) struct Type {
    pub base: Base,
    pub is_array: bool,
    /// The length or precision, encoded as in `atttypmod`.
    pub modifier: i32,
}

/// A type, or the element type of an array.
#[derive(Clone, PartialEq)]
pub(super) enum Base {
    /// A built-in type, by its name in `pg_type`.
    BuiltIn(&'static str),
    Enum(RelationName),
    /// A composite type, or the row type of a table or a view.
    Row(RelationName),
    /// A domain, with the type below all of its domains.
    Domain(RelationName, Arc<Type>),
}

pub(super) const BOOL: Type = Type::named("bool");
pub(super) const INT4: Type = Type::named("int4");
pub(super) const INT8: Type = Type::named("int8");
pub(super) const RECORD: Type = Type::named("record");
pub(super) const TEXT: Type = Type::named("text");
/// The type of a literal that has not got one from its context.
pub(super) const UNKNOWN: Type = Type::named("unknown");

impl Type {
    pub const fn named(name: &'static str) -> Type {
        Type::of(Base::BuiltIn(name))
    }

    pub const fn of(base: Base) -> Type {
        Type {
            base,
            is_array: false,
            modifier: NO_MODIFIER,
        }
    }

    /// Looks up a built-in type by its name in `pg_type`.
    pub fn built_in(name: &str) -> Option<Type> {
        let (_, own) = BUILT_IN.iter().find(|(_, own)| own == name)?;
        Some(match own.strip_prefix('_') {
            Some(element) => Type::named(element).array(),
            None => Type::named(own),
        })
    }

    /// The catalog name of a built-in type that is not an array. Empty for other types.
    pub fn name(&self) -> &'static str {
        match self.base {
            Base::BuiltIn(name) if !self.is_array => name,
            _ => "",
        }
    }

    pub fn is_unknown(&self) -> bool {
        self.name() == "unknown"
    }

    pub fn has_modifier(&self) -> bool {
        self.modifier >= 0
    }

    pub fn is_domain(&self) -> bool {
        matches!(self.base, Base::Domain(..)) && !self.is_array
    }

    pub fn is_row(&self) -> bool {
        matches!(self.base, Base::Row(_)) && !self.is_array
    }

    /// Whether two types differ at most in their modifiers.
    pub fn is_like(&self, other: &Type) -> bool {
        self.base == other.base && self.is_array == other.is_array
    }

    pub fn without_modifier(&self) -> Type {
        Type {
            modifier: NO_MODIFIER,
            ..self.clone()
        }
    }

    /// The type without its modifier. A domain gives its base type.
    pub fn underlying(&self) -> Type {
        match &self.base {
            Base::Domain(_, below) if !self.is_array => below.without_modifier(),
            _ => self.without_modifier(),
        }
    }

    pub fn array(&self) -> Type {
        Type {
            is_array: true,
            ..self.clone()
        }
    }

    pub fn element(&self) -> Option<Type> {
        self.is_array.then(|| Type {
            is_array: false,
            ..self.clone()
        })
    }

    /// The OID of a built-in type or of its elements.
    pub fn element_oid(&self) -> Option<i64> {
        let Base::BuiltIn(name) = self.base else {
            return None;
        };
        let found = BUILT_IN.iter().find(|(_, own)| own == name);
        found.map(|(oid, _)| *oid)
    }
}

impl Snapshot {
    pub(super) fn type_of_oid(&self, oid: i64, modifier: i32) -> Option<Type> {
        if let Some((_, name)) = BUILT_IN.iter().find(|(own, _)| *own == oid) {
            return Type::built_in(name).map(|own| Type { modifier, ..own });
        }
        let own = self.catalog.type_by_id(object_of(oid.try_into().ok()?)?)?;
        Some(Type {
            is_array: i64::from(own.oid()) != oid,
            ..self.type_of_definition(&own)?
        })
    }

    pub(super) fn type_of_data(&self, of: DataType) -> Option<Type> {
        self.type_of_oid(of.oid().into(), of.type_modifier())
    }

    pub(super) fn type_of_column(&self, column: &Column) -> Option<Type> {
        self.type_of_declared(column.declared())
    }

    pub(super) fn type_of_declared(
        &self,
        declared: nodedb_expr::user_type::Declared,
    ) -> Option<Type> {
        let (oid, modifier) = identify(declared);
        self.type_of_oid(oid, modifier)
    }

    fn type_of_definition(&self, own: &UserType) -> Option<Type> {
        let name = own.name.clone();
        Some(Type::of(match &own.body {
            Body::Enum(_) => Base::Enum(name),
            Body::Composite(_) => Base::Row(name),
            Body::Domain(domain) => {
                let below = self.type_of_data(domain.base.data_type)?;
                Base::Domain(name, Arc::new(below))
            }
        }))
    }

    /// Looks up a user-defined type, or the row type of a table or a view.
    pub(super) fn type_named(&self, name: &RelationName) -> Option<Type> {
        match self.catalog.user_type(name) {
            Some(own) => self.type_of_definition(&own),
            None if self.catalog.has_relation(name)
                || crate::catalog_tables::system_row_type(name).is_some() =>
            {
                Some(Type::of(Base::Row(name.clone())))
            }
            None => None,
        }
    }

    /// Resolves a type's name in a stored definition.
    pub(super) fn written_type(&self, written: &ast::DataType) -> Option<Type> {
        use ast::DataType as T;
        match written {
            T::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => {
                Some(self.written_type(element)?.array())
            }
            T::Varchar(None) | T::CharacterVarying(None) | T::CharVarying(None) => {
                Type::built_in("varchar")
            }
            T::Regclass => Type::built_in("regclass"),
            T::Custom(name, modifiers) if modifiers.is_empty() => {
                let (schema, name, _) = schema_and_name(name).ok()?;
                let own = RelationName::new(schema.as_deref().unwrap_or(PUBLIC), &*name);
                let is_own = schema.is_some() || !takes_precedence(&name);
                is_own
                    .then(|| self.type_named(&own))
                    .flatten()
                    .or_else(|| Type::built_in(&name))
                    .or_else(|| self.type_of_data(data_type(written).ok()?))
            }
            _ => self.type_of_data(data_type(written).ok()?),
        }
    }

    /// Returns the type as which the values of a type are read and computed.
    pub(super) fn data_type_of(&self, of: &Type) -> Option<DataType> {
        let element = match &of.base {
            Base::BuiltIn("name" | "bpchar" | "varchar" | "char") => DataType::Text(None),
            Base::BuiltIn("oid") => DataType::Int8,
            Base::BuiltIn(_) => DataType::from_oid(of.element_oid()?.try_into().ok()?)?,
            Base::Enum(name) | Base::Row(name) | Base::Domain(name, _) => {
                self.catalog.user_type(name)?.declared().data_type
            }
        };
        if of.is_array {
            array_type(element).ok()
        } else {
            Some(element)
        }
    }

    /// Returns the schema of the installed extension that has a type or its elements.
    pub(super) fn extension_schema_of(&self, of: &Type) -> Option<String> {
        self.schema_of_extension_type(of.element_oid()?)
    }

    /// Returns a type's name as a cast has it. It is qualified if the session's search path would not find the type.
    pub(super) fn type_text(&self, of: &Type) -> Option<String> {
        let element = match &of.base {
            // `character` would be read as `character(1)`.
            Base::BuiltIn("bpchar") if !of.has_modifier() => "bpchar".to_owned(),
            Base::BuiltIn(name @ ("unknown" | "record")) => (*name).to_owned(),
            Base::BuiltIn(_) => {
                let oid = of.element_oid()?;
                self.with_extension_schema(oid, format_type(oid, of.modifier))
            }
            Base::Enum(name) | Base::Row(name) | Base::Domain(name, _) => self.type_name(name),
        };
        Some(element + if of.is_array { "[]" } else { "" })
    }

    /// Returns the name of a user-defined type, with its schema unless the search path finds it.
    pub(super) fn type_name(&self, name: &RelationName) -> String {
        let catalog = &self.catalog;
        let exists = |other: &RelationName| {
            catalog.user_type(other).is_some()
                || catalog.collection(other).is_some()
                || catalog.view(other).is_some()
        };
        let is_found = self
            .names()
            .is_visible(Sought::RelationOrType, name, exists);
        if is_found && !is_built_in(name) || name.schema() == PG_CATALOG {
            quoted(name)
        } else {
            qualified(name)
        }
    }
}
