//! Enums, composite types and domains as the catalog has them.
//!
//! An enum and a composite type are a `DataType`. A domain is not: its values have its base type, and its constraints
//! are checked by casts to it and by writes to its columns.

use std::sync::Arc;

use nodedb_types::access::Access;
use nodedb_types::comment::Comments;
use nodedb_types::datatype::{Enum, Field, Pin, RowType, oid};
use nodedb_types::schema::Check;
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast;

use crate::type_name::{array_type, data_type};

pub use nodedb_types::datatype::Declared;

#[derive(Clone, PartialEq, Debug)]
pub struct UserType {
    /// The id of the type. Types and collections use the same kind of id.
    pub id: CollectionId,
    pub name: RelationName,
    pub body: Body,
    pub access: Access,
    pub comments: Comments,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Body {
    Enum(Enum),
    Composite(Composite),
    Domain(Domain),
}

#[derive(Clone, PartialEq, Debug)]
pub struct Composite {
    row: RowType,
    definition: Option<Pin>,
    /// The number of attributes ever added to the composite type, including dropped ones. The next attribute gets its
    /// number from this count, so the numbers of dropped attributes are not reused.
    pub slots: usize,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Domain {
    /// The base type that the domain is declared over.
    pub base: Declared,
    /// The name of the collation that its columns and casts get, unless that is the default.
    pub collation: Option<String>,
    pub not_null: bool,
    /// The domain's default, as an SQL expression.
    pub default: Option<String>,
    /// The domain's named CHECK constraints, which are conditions on `VALUE`.
    pub checks: Vec<Check>,
    pub uses: nodedb_types::properties::Uses,
}

impl Composite {
    pub fn new(
        id: CollectionId,
        name: &RelationName,
        fields: Vec<Field>,
        slots: usize,
    ) -> Result<Composite> {
        let row = RowType::composite(oid::of_type(id), name, fields)?;
        Ok(Composite {
            row,
            definition: DataType::Record(row).pin(),
            slots,
        })
    }

    pub fn fields(&self) -> Arc<[Field]> {
        self.row.fields().unwrap_or_default()
    }
}

impl UserType {
    pub fn oid(&self) -> u32 {
        oid::of_type(self.id)
    }

    /// Returns the type that a column gets when it is declared with this enum, composite type or domain. For a domain, that
    /// is its base type together with the domain's id.
    pub fn declared(&self) -> Declared {
        match &self.body {
            Body::Enum(labels) => labels.data_type().into(),
            Body::Composite(composite) => DataType::Record(composite.row).into(),
            Body::Domain(domain) => Declared {
                domain: Some(self.id),
                ..domain.base
            },
        }
    }

    pub fn as_domain(&self) -> Option<&Domain> {
        match &self.body {
            Body::Domain(domain) => Some(domain),
            _ => None,
        }
    }

    /// Returns the types that this type is built from: the attribute types of a composite type, or the base type of a
    /// domain.
    pub fn parts(&self) -> Vec<Declared> {
        match &self.body {
            Body::Enum(_) => Vec::new(),
            Body::Composite(own) => own.fields().iter().map(|f| f.data_type.into()).collect(),
            Body::Domain(domain) => vec![domain.base],
        }
    }

    /// Returns the attribute of a composite type that has this name.
    pub fn attribute(&self, name: &str) -> Option<Field> {
        match &self.body {
            Body::Composite(own) => own
                .fields()
                .iter()
                .find(|field| field.name == name)
                .cloned(),
            _ => None,
        }
    }

    /// Works like [`Self::parts`], but keeps the domains of attributes.
    pub fn declared_parts(&self) -> Vec<Declared> {
        match &self.body {
            Body::Composite(own) => own.fields().iter().map(Field::declared).collect(),
            _ => self.parts(),
        }
    }

    /// Returns a copy of the type with a new name.
    pub fn renamed(&self, name: RelationName) -> Result<UserType> {
        let body = match &self.body {
            Body::Enum(own) => Body::Enum(own.changed(name.clone(), own.labels().to_vec())),
            Body::Composite(own) => Body::Composite(Composite::new(
                self.id,
                &name,
                own.fields().to_vec(),
                own.slots,
            )?),
            domain => domain.clone(),
        };
        Ok(UserType {
            name,
            body,
            ..self.clone()
        })
    }

    /// Returns a copy of this composite type or domain in which the types that it contains are brought up to date, as
    /// needed after `ALTER TYPE`. `link` returns the new version of a contained type, or `None` if it is current. Returns
    /// `None` if all are current.
    pub fn linked(&self, link: impl Fn(DataType) -> Option<DataType>) -> Option<UserType> {
        self.parts().iter().find_map(|part| link(part.data_type))?;
        let relink = |of: &mut DataType| *of = link(*of).unwrap_or(*of);
        let mut changed = self.clone();
        match &mut changed.body {
            Body::Enum(_) => {}
            Body::Composite(own) => {
                let mut fields = own.fields().to_vec();
                fields
                    .iter_mut()
                    .for_each(|field| relink(&mut field.data_type));
                *own = Composite::new(self.id, &self.name, fields, own.slots).ok()?;
            }
            Body::Domain(domain) => relink(&mut domain.base.data_type),
        }
        Some(changed)
    }
}

/// Resolves the type name in a declaration. `find` looks a name up in the catalog. For an unqualified name, a built-in type
/// takes precedence over a user-defined one.
///
/// Fails with 42704 for an unknown name, and with 0A000 for a type of PostgreSQL that is not supported.
pub fn declared(
    written: &ast::DataType,
    find: &mut dyn FnMut(&ast::ObjectName) -> Result<Option<Declared>>,
) -> Result<Declared> {
    let built_in = data_type(written);
    match written {
        ast::DataType::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => {
            match declared(element, find)? {
                own if own.is_domain_array => Ok(own),
                own if own.domain.is_some() => own.array().ok_or_else(|| {
                    Failure::unsupported(format!(
                        "an array of a domain over {}",
                        own.data_type.name()
                    ))
                }),
                own if own.data_type.needs_definition() => {
                    array_type(own.data_type).map(Declared::from)
                }
                _ => built_in.map(Declared::from),
            }
        }
        // Only a built-in type has modifiers, so no other can take the place of `public.vector(3)`.
        ast::DataType::Custom(name, modifiers)
            if built_in.is_err() || name.0.len() > 1 && modifiers.is_empty() =>
        {
            match find(name)? {
                Some(_) if !modifiers.is_empty() => {
                    let message = format!("type modifier is not allowed for type \"{name}\"");
                    Err(Failure::new(SqlState::SyntaxError, message))
                }
                Some(found) => Ok(found),
                None => built_in.map(Declared::from),
            }
        }
        _ => built_in.map(Declared::from),
    }
}

/// Whether a name without a schema means a built-in type in a declaration or a cast, even if a user-defined type has that
/// name. An unsupported type, such as `line`, does not take precedence in [`declared`].
pub fn takes_precedence(name: &str) -> bool {
    let written = ast::DataType::Custom(nodedb_sql::name::ident(name).into(), Vec::new());
    data_type(&written).is_ok()
}

/// Whether a name such as `public.citext`, if the catalog has no type of that name, must be stored without its schema.
/// Otherwise a type or a table that is created later would take the place of the built-in type (S3).
pub fn is_stored_bare(schema: Option<&str>, name: &str) -> bool {
    schema.is_some_and(|schema| schema != crate::name::PG_CATALOG) && takes_precedence(name)
}

/// Whether a built-in type has this name, supported or not. A user-defined type of such a name is printed with its schema.
pub fn is_built_in(name: &str) -> bool {
    let mut known = nodedb_types::datatype::TYPES.iter();
    known.any(|known| known.names().any(|own| own == name))
        || crate::type_name::absent::named(name).is_some()
        || takes_precedence(name)
}
