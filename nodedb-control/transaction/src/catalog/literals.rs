//! The objects that stored definitions name in literals such as `'t'::regclass`.

use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::function::text_search::takes_configuration;
use nodedb_expr::name::{names_in, qualified, relation_name};
use nodedb_expr::user_type::is_built_in;
use nodedb_query::{ObjectLiteral, Operands};
use nodedb_sql::parse;
use nodedb_sql::print::Edits;
use nodedb_types::name::{PUBLIC, SearchPath};
use nodedb_types::trigger::Triggers;
use nodedb_types::{Collection, RelationName, Result};
use sqlparser::ast::{self, Expr};

use super::dependency::{Address, Part};
use super::mentions::Mentions;
use super::object::Kind;
use super::{Snapshot, serial};

/// A reference from a stored definition to another object, through a literal such as `'t'::regclass`.
pub struct Reference {
    /// The object whose definition contains the literal, such as a view that uses `'t'::regclass`. It must be dropped if
    /// `t` is dropped.
    pub definition: Address,
    pub literal: ObjectLiteral,
}

#[derive(Default)]
struct References(Vec<Reference>);

impl References {
    fn add(&mut self, text: &str, definition: impl Fn() -> Address) {
        let reference = |literal| Reference {
            definition: definition(),
            literal,
        };
        self.0
            .extend(Mentions::of(text).literals.iter().cloned().map(reference));
    }

    fn add_table(&mut self, catalog: &Snapshot, table: &Collection) {
        let part = |part, name: &str| Address::part(&table.name, part, name);
        for (at, column) in table.columns.iter().enumerate() {
            // The sequence of a serial column has edges of its own, and follows a rename.
            let Some(text) = column.default.as_ref().filter(|text| !is_serial(text)) else {
                continue;
            };
            if !column.is_generated {
                self.add(text, || part(Part::Default, &column.name));
            } else if table.partition_key().contains(&at) {
                self.add(text, || Address::Table(table.name.clone()));
            } else if !column.is_hidden {
                self.add(text, || part(Part::Column, &column.name));
            } else {
                let indexes = catalog.indexes_of(table.id);
                for index in indexes.filter(|own| own.entry_columns().contains(&at)) {
                    self.add(text, || part(Part::Index, &index.name));
                }
                for address in super::model::embeddings_of(table, at) {
                    self.add(text, || address.clone());
                }
            }
        }
        for check in &table.checks {
            self.add(&check.condition, || part(Part::Constraint, &check.name));
        }
        for index in catalog.indexes_of(table.id) {
            if let Some(text) = &index.condition {
                self.add(text, || part(Part::Index, &index.name));
            }
        }
        for (at, text) in table.declared_masks() {
            self.add(text, || part(Part::Mask, &table.columns[at].name));
        }
        for policy in &table.policies.all {
            for condition in policy.using.iter().chain(&policy.check) {
                self.add(&condition.text, || part(Part::Policy, &policy.name));
            }
        }
        if let Some(view) = table.defining_view() {
            self.add(&view.query, || Address::Table(table.name.clone()));
        }
        self.add_triggers(&table.name, &table.triggers);
    }

    fn add_triggers(&mut self, table: &RelationName, triggers: &Triggers) {
        for trigger in triggers {
            if let Some(text) = &trigger.condition {
                self.add(text, || Address::part(table, Part::Trigger, &trigger.name));
            }
        }
    }
}

/// The first argument of a call, if it is a literal that stands for a text search configuration.
fn configuration_argument(e: &Expr) -> Option<&ast::ValueWithSpan> {
    let Expr::Function(call) = e else {
        return None;
    };
    let ast::FunctionArguments::List(list) = &call.args else {
        return None;
    };
    let (_, name) = nodedb_sql::name::relation(&call.name).ok()?;
    match list.args.first()? {
        ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(Expr::Value(literal)))
            if takes_configuration(&name, list.args.len()) =>
        {
            Some(literal)
        }
        _ => None,
    }
}

/// Whether every literal of a default is the argument of `nextval`.
fn is_serial(default: &str) -> bool {
    2 * default.matches("nextval('").count() == default.matches('\'').count()
}

/// Returns all literals that name an object, such as `'t'::regclass`, in the definitions of a catalog snapshot.
pub fn references(catalog: &Snapshot) -> Vec<Reference> {
    let mut all = References::default();
    for table in catalog.all_collections() {
        all.add_table(catalog, table);
    }
    for view in catalog.stored_queries() {
        all.add(&view.query, || catalog.address_of_query(view));
        all.add_triggers(&view.name, &view.triggers);
    }
    for routine in catalog.all_routines() {
        for text in routine.bound_texts() {
            all.add(text, || Address::Object(Kind::Routine, routine.key()));
        }
    }
    for user_type in catalog.all_types() {
        let (name, Some(domain)) = (&user_type.name, user_type.as_domain()) else {
            continue;
        };
        for check in &domain.checks {
            let address = || Address::OfType(name.clone(), Part::Constraint, check.name.clone());
            all.add(&check.condition, address);
        }
        if let Some(text) = &domain.default {
            all.add(text, || Address::Object(Kind::Type, name.clone()));
        }
    }
    all.0
}

/// Returns the definitions that name `required` or one of its parts in a literal such as `'t'::regclass`. Definitions that
/// belong to `required` itself are left out.
pub(super) fn dependents(catalog: &Snapshot, required: &Address) -> Vec<Address> {
    let required = std::slice::from_ref(required);
    let is_dependent = |reference: &Reference| {
        let named = catalog.named_by(&reference.literal);
        named.is_some_and(|named| named.is_within(required))
            && !reference.definition.is_within(required)
    };
    let all = references(catalog).into_iter().filter(is_dependent);
    all.map(|reference| reference.definition).collect()
}

impl Snapshot {
    /// Returns the object that a literal in a stored definition names, such as `'t'::regclass`. Returns `None` for a role,
    /// a built-in object or an unknown name.
    pub fn named_by(&self, literal: &ObjectLiteral) -> Option<Address> {
        let stored_name = |text: &str| {
            let (schema, name) = relation_name(text).ok()?;
            Some(serial::kept(schema.as_deref(), &name))
        };
        let before_brackets = || literal.text.split(['(', '[']).next().and_then(stored_name);
        match literal.registry {
            Registry::Role
            | Registry::Operator
            | Registry::OperatorSignature
            | Registry::Dictionary
            | Registry::Collation => None,
            Registry::Configuration => {
                let name = stored_name(&literal.text)?;
                let is_created = self.object(Kind::Configuration, &name).is_some()
                    && literal.registry.built_in_oid(&literal.text).is_none();
                is_created.then_some(Address::Object(Kind::Configuration, name))
            }
            Registry::Relation => self.address_of_relation(stored_name(&literal.text)?),
            Registry::Type => {
                let name = stored_name(&literal.text).filter(|name| self.user_type(name).is_some());
                let name = name.or_else(before_brackets)?;
                let is_shadowed =
                    name.schema() == PUBLIC && !literal.text.contains('.') && is_built_in(&name);
                self.address_of_relation(name).filter(|_| !is_shadowed)
            }
            Registry::Schema => {
                let [name] = names_in(&literal.text, '.')?.try_into().ok()?;
                self.schema(&name).map(|_| Address::Schema(name))
            }
            Registry::Routine | Registry::Signature => {
                let name = before_brackets()?;
                self.routines_named(&name).next()?;
                let oid = self.bind_as_node(|context| context.literal_oid(literal))?;
                let mut overloads = self.routines_named(&name);
                let routine = overloads.find(|routine| routine.oid() == oid)?;
                Some(Address::Object(Kind::Routine, routine.key()))
            }
        }
    }

    /// Returns the literal for the object that `old` has named in the catalog `before`, if that object has another name now.
    pub fn renamed_literal(&self, before: &Snapshot, old: &ObjectLiteral) -> Option<ObjectLiteral> {
        if self.named_by(old).is_some() || before.named_by(old).is_none() {
            return None;
        }
        let oid = before.bind_as_node(|context| context.literal_oid(old))?;
        self.bind_as_node(|context| context.literal_naming(old, oid))
    }

    /// The relation or type of a name.
    fn address_of_relation(&self, name: RelationName) -> Option<Address> {
        if self.collection(&name).is_some() {
            return Some(Address::Table(name));
        }
        if self.sequence(&name).is_some() {
            return Some(Address::Sequence(name));
        }
        if let Some(index) = self.index(&name) {
            let table = self.collection_by_id(index.collection)?;
            return Some(Address::part(&table.name, Part::Index, &name));
        }
        let mut kinds = Kind::all().filter(|kind| kind.is_relation());
        if let Some(kind) = kinds.find(|kind| self.object(*kind, &name).is_some()) {
            return Some(Address::Object(kind, name));
        }
        let mut tables = self
            .all_collections()
            .take_while(|_| self.has_relation(&name));
        let table = tables.find(|table| table.name.beside(table.key_name()) == name)?;
        Some(Address::part(&table.name, Part::Constraint, &name))
    }

    /// Prepares a user's expression for storage in a definition. Literals such as `'t'::regclass` are rewritten so that
    /// they still name the same objects without the user's search path.
    pub(super) fn with_stored_literals(&self, expression: Expr) -> Result<Expr> {
        let expression = self.with_configuration_casts(expression)?;
        self.respell(expression, &Arc::new(self.path().clone()), &Arc::default())
    }

    /// Adds the schema and the cast to the name of a text search configuration in a call such as `to_tsvector('mine', body)`.
    fn with_configuration_casts(&self, expression: Expr) -> Result<Expr> {
        if self.configurations().next().is_none() {
            return Ok(expression);
        }
        let mut edits = Edits::default();
        Edits::default().text_with(&expression, &mut |part| {
            let literal = configuration_argument(part)?;
            let own = self.configuration_named(&literal.value.clone().into_string()?)?;
            let name = Expr::value(ast::Value::SingleQuotedString(qualified(&own.name)));
            edits.operands.insert(
                literal.span.start,
                ObjectLiteral::cast(&name, Registry::Configuration).ok()?,
            );
            None
        });
        if edits.operands.is_empty() {
            Ok(expression)
        } else {
            parse::expression(&edits.text(&expression))
        }
    }

    /// Parses a stored expression. Its calls, and literals such as `'t'::regclass`, are rewritten so that they still name the
    /// same objects under this snapshot's search path. Its operators stay what they are (S3).
    pub fn parse_stored(&self, text: &str, operands: Operands<'_>) -> Result<Expr> {
        let respelled = self.respell(
            self.with_kept_calls(&parse::copied_expression(text)?, operands)?,
            &Arc::default(),
            &Arc::new(self.path().clone()),
        )?;
        parse::copied_expression(&Edits::default().text(&respelled))
    }

    fn respell(
        &self,
        expression: Expr,
        from: &Arc<SearchPath>,
        to: &Arc<SearchPath>,
    ) -> Result<Expr> {
        let mut edits = Edits::default();
        Edits::default().text_with(&expression, &mut |part| {
            let (location, literal) = ObjectLiteral::of(part)?;
            let other =
                self.bind_as_role(|context| context.respelled_literal(&literal, from, to))?;
            edits.operands.insert(location, other);
            None
        });
        if edits.operands.is_empty() {
            Ok(expression)
        } else {
            parse::expression(&edits.text(&expression))
        }
    }
}
