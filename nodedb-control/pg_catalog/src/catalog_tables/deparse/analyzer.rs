//! The state of one analysis: the names in scope and the limits.

use nodedb_expr::routine::Routine;
use nodedb_sql::name::lowered;
use nodedb_types::limits::STATEMENT_DEPTH_MAX;
use nodedb_types::quote::quoted;
use nodedb_types::{Collection, RelationName, budget};
use sqlparser::ast::{Ident, ObjectName};

use super::super::Snapshot;
use super::tree::{Class, Kind, Node, text};
use super::types::{Base, Type};

/// The levels of nesting that one level of an expression can take when it is printed: an operator and a cast, each with
/// its parentheses. A definition whose text might be too deep to load is shown as it is stored.
pub(super) const EXPRESSION_DEPTH: usize = 4;
/// A printed definition can be so many times as long as the stored one. `BETWEEN`, `IN` and `ORDER BY 1` repeat an
/// operand, so the text would otherwise grow exponentially with their nesting.
const GROWTH_MAX: usize = 64;

pub(super) type Columns = Vec<(String, Type)>;

/// An item of `FROM`, or the table of a definition.
pub(super) struct Relation {
    pub id: usize,
    pub name: String,
    /// The schema of a table or a view without an alias.
    pub schema: Option<String>,
    pub columns: Columns,
    /// The type of its whole rows.
    pub row: Type,
}

/// The names that one query level has.
#[derive(Default)]
pub(super) struct Scope {
    pub relations: Vec<Relation>,
    /// The columns that a name without a qualifier can mean.
    pub visible: Vec<(String, Node)>,
    /// Whether a name that is no column may be a field of a document.
    pub has_fields: bool,
    /// Whether a subquery in `FROM` without `LATERAL` is being analyzed.
    pub is_hidden: bool,
    /// The number of references to this level so far.
    pub uses: usize,
}

/// Gives a stored definition the types and the casts that it has in PostgreSQL.
///
/// Each step returns `None` for a construct that it does not know. The analysis ends then, so the state need not be restored.
pub(super) struct Analyzer<'a> {
    pub snapshot: &'a Snapshot,
    pub scopes: Vec<Scope>,
    /// The `WITH` queries in scope. One has no columns while they are not known.
    pub ctes: Vec<(String, Option<Columns>)>,
    /// The number of columns that each relation had when the definition was created.
    pub reads: &'a [(RelationName, usize)],
    /// The routine whose body is analyzed.
    pub routine: Option<&'a Routine>,
    /// The type of `VALUE` in the constraint of a domain.
    pub value: Option<Type>,
    pub size_max: usize,
    relations: usize,
    depth: usize,
    steps: usize,
}

/// Returns the name that an identifier stands for. `None` for a tag, which carries a clause that the analysis ignores.
pub(super) fn name(written: &Ident) -> Option<String> {
    matches!(written.quote_style, None | Some('"')).then(|| lowered(written))
}

/// Splits a name into its optional schema and the name itself.
pub(super) fn schema_and_name(written: &ObjectName) -> Option<(Option<String>, String)> {
    let parts = written.0.iter().map(|part| name(part.as_ident()?));
    let mut parts = parts.collect::<Option<Vec<_>>>()?;
    let own = parts.pop()?;
    Some((parts.pop(), own))
}

/// Returns the only item, if there is one. The outer `None` means that there are several.
fn at_most_one<T>(mut items: impl Iterator<Item = T>) -> Option<Option<T>> {
    let first = items.next();
    items.next().is_none().then_some(first)
}

impl Relation {
    fn column(&self, (name, of): &(String, Type)) -> Node {
        Node::new(Kind::Column(Some(self.id), quoted(name)), of.clone())
    }

    fn whole_row(&self) -> Node {
        Node::new(Kind::Column(Some(self.id), "*".into()), self.row.clone())
    }
}

impl<'a> Analyzer<'a> {
    /// Creates an analyzer for a stored text of `length` bytes.
    pub fn new(snapshot: &'a Snapshot, length: usize) -> Analyzer<'a> {
        Analyzer {
            snapshot,
            scopes: vec![Scope::default()],
            ctes: Vec::new(),
            reads: &[],
            routine: None,
            value: None,
            size_max: GROWTH_MAX * (length + GROWTH_MAX),
            relations: 0,
            depth: 0,
            steps: 0,
        }
    }

    /// Runs `analyze` so many levels deeper.
    pub fn nested<T>(
        &mut self,
        levels: usize,
        analyze: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<T> {
        budget::tick();
        self.depth += levels;
        self.steps += 1;
        if self.depth + EXPRESSION_DEPTH > STATEMENT_DEPTH_MAX || self.steps > self.size_max {
            return None;
        }
        let result = analyze(self);
        self.depth -= levels;
        result
    }

    /// Returns the columns of a table that the definition can see.
    pub fn columns_of(&self, table: &Collection) -> Option<Columns> {
        let shown = table
            .shown()
            .take_while(|(at, _)| *at < self.width(&table.name));
        shown
            .map(|(_, column)| Some((column.name.clone(), self.snapshot.type_of_column(column)?)))
            .collect()
    }

    pub fn width(&self, relation: &RelationName) -> usize {
        let found = self.reads.iter().find(|(name, _)| name == relation);
        found.map_or(usize::MAX, |(_, width)| *width)
    }

    /// Brings the table of a definition into scope under the name `name`.
    pub fn add_table(&mut self, table: &Collection, name: &str) -> Option<()> {
        let (columns, row) = (self.columns_of(table)?, Base::Row(table.name.clone()));
        let schema = Some(table.name.schema().to_owned());
        self.add_relation(name.to_owned(), schema, columns, Type::of(row))?;
        self.scopes.last_mut()?.has_fields |= table.document().is_some();
        Some(())
    }

    /// Adds a relation to the innermost scope, and returns its id.
    pub fn add_relation(
        &mut self,
        name: String,
        schema: Option<String>,
        columns: Columns,
        row: Type,
    ) -> Option<usize> {
        self.relations += 1;
        let relation = Relation {
            id: self.relations,
            name,
            schema,
            columns,
            row,
        };
        let scope = self.scopes.last_mut()?;
        let visible = |column: &(String, Type)| (column.0.clone(), relation.column(column));
        scope.visible.extend(relation.columns.iter().map(visible));
        scope.relations.push(relation);
        Some(self.relations)
    }

    /// The ids and the names of the relations in the innermost scope.
    pub fn names(&self) -> Vec<(usize, String)> {
        let relations = self
            .scopes
            .last()
            .into_iter()
            .flat_map(|own| &own.relations);
        relations.map(|own| (own.id, own.name.clone())).collect()
    }

    /// The number of references to the innermost scope so far.
    pub fn uses(&self) -> usize {
        self.scopes.last().map_or(0, |scope| scope.uses)
    }

    /// Searches the scopes from the innermost one. `find` returns the outer `None` to end the search.
    fn search(&mut self, find: impl Fn(&Scope) -> Option<Option<Node>>) -> Option<Option<Node>> {
        for scope in self.scopes.iter_mut().rev().filter(|own| !own.is_hidden) {
            budget::spend(scope.visible.len() / 8);
            if let Some(found) = find(scope)? {
                scope.uses += 1;
                return Some(Some(found));
            }
        }
        Some(None)
    }

    /// Resolves a column, or the whole row if there is no `column`, of the relation that `qualifier` names.
    pub fn qualified(&mut self, qualifier: &[String], column: Option<&str>) -> Option<Node> {
        let (relation, schema) = qualifier.split_last()?;
        let is_meant = |own: &&Relation| {
            own.name == *relation && (schema.is_empty() || own.schema.as_ref() == schema.last())
        };
        let found = self.search(|scope| {
            let Some(own) = at_most_one(scope.relations.iter().filter(is_meant))? else {
                return Some(None);
            };
            let Some(column) = column else {
                return Some(Some(own.whole_row()));
            };
            let found = at_most_one(own.columns.iter().filter(|(name, _)| name == column))??;
            Some(Some(own.column(found)))
        })?;
        found.or_else(|| {
            self.routine.filter(|own| *own.name == **relation)?;
            self.parameter(column?)
        })
    }

    /// Resolves a name with or without qualifiers.
    pub fn reference(&mut self, parts: &[String]) -> Option<Node> {
        let (own, qualifier) = parts.split_last()?;
        if !qualifier.is_empty() {
            return self.qualified(qualifier, Some(own));
        }
        if let Some(of) = self.value.clone().filter(|_| own == "value") {
            return Some(Node::form(Class::Closed, of, vec![text("VALUE")]));
        }
        let column = self.search(|scope| {
            let found = at_most_one(scope.visible.iter().filter(|(name, _)| name == own))?;
            (found.is_some() || !scope.has_fields).then(|| found.map(|(_, node)| node.clone()))
        })?;
        column
            .or_else(|| self.qualified(parts, None))
            .or_else(|| self.parameter(own))
    }

    fn parameter(&self, name: &str) -> Option<Node> {
        let mut inputs = self.routine?.inputs();
        self.parameter_at(inputs.position(|own| own.name.as_deref() == Some(name))?)
    }

    /// Returns the routine's input parameter at a position, which counts from 0.
    pub fn parameter_at(&self, at: usize) -> Option<Node> {
        let routine = self.routine?;
        let parameter = routine.inputs().nth(at)?;
        let of = self.snapshot.declared_type(&parameter.declared)?;
        Some(match &parameter.name {
            Some(name) => Node::new(Kind::Parameter(quoted(&routine.name), quoted(name)), of),
            None => Node::form(Class::Closed, of, vec![text(format!("${}", at + 1))]),
        })
    }

    /// Returns the fields of a composite type, or the columns of a row type.
    pub fn fields_of(&self, of: &Type) -> Option<Columns> {
        let (Base::Row(name), false) = (of.underlying().base, of.is_array) else {
            return None;
        };
        let snapshot = self.snapshot;
        if let Some(table) = snapshot.catalog.collection(&name) {
            return self.columns_of(&table);
        }
        if let Some(view) = snapshot.catalog.view(&name) {
            let columns = view.columns.iter().take(self.width(&name));
            let column = |(at, (name, _)): (usize, &(String, _))| {
                Some((name.clone(), snapshot.type_of_declared(view.declared(at))?))
            };
            return columns.enumerate().map(column).collect();
        }
        match &snapshot.catalog.user_type(&name)?.body {
            nodedb_expr::user_type::Body::Composite(own) => {
                let fields = own.fields();
                let fields = fields.iter();
                fields
                    .map(|own| Some((own.name.clone(), snapshot.type_of_declared(own.declared())?)))
                    .collect()
            }
            _ => None,
        }
    }
}
