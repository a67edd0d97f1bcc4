//! Gives definitions their resolved names (law Q2).
//!
//! While a view or a row policy is bound, a [`Resolver`] notes what each name means, by its position. The printer then
//! writes the definition so that it means the same to every session and after any `ADD COLUMN`:
//!
//! | written | stored |
//! |---|---|
//! | a table outside of `public` | with its schema |
//! | a user-defined collation | with its schema |
//! | a column or a field | with the name of its `FROM` item |
//! | `*` | the list of its columns |
//! | `INSERT` without columns | with the columns that get values |
//! | `NATURAL JOIN` | `JOIN … USING` |
//! | the name of an output column in `GROUP BY` | its position |
//!
//! A [`Rename`] uses the same notes. The definition is bound before the change, and printed with the new name. Aliases
//! keep the old name wherever other parts of the text use it.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::catalog::Registry;
use nodedb_expr::collation;
use nodedb_expr::name::{PG_CATALOG, name_parts, qualified};
use nodedb_expr::rel::ColumnId;
use nodedb_sql::name::ident;
use nodedb_sql::parse;
use nodedb_sql::print::Edits;
use nodedb_types::access::Condition;
use nodedb_types::name::{PUBLIC, SearchPath};
use nodedb_types::schema::View;
use nodedb_types::{Collection, CollectionId, RelationName, Result};
use sqlparser::ast::{self, Expr, Ident, SelectItem, Spanned};
use sqlparser::tokenizer::{Location, Span};

use super::name::{NamedColumn, NamedRelation, Scope, fold_case};
use super::select::output_name;
use super::state::OptionalDefinition;
use super::{Binder, catalog, define, policy, variable};
use crate::ObjectLiteral;
use crate::catalog_tables::is_system_relation;
use crate::context::BindContext;

/// Describes the renaming of a table or of one of its columns.
#[derive(Debug, Clone)]
pub struct Rename {
    pub table: RelationName,
    /// The position of the renamed column, or `None` if the table itself is renamed.
    pub column: Option<usize>,
    pub to: String,
    /// The new schema, if the table moves to another one (`SET SCHEMA`).
    pub schema: Option<String>,
}

impl Rename {
    /// Describes giving a table, view or sequence a new name or schema.
    pub fn of_relation(from: &RelationName, to: &RelationName) -> Rename {
        Rename {
            table: from.clone(),
            column: None,
            to: to.to_string(),
            schema: (to.schema() != from.schema()).then(|| to.schema().to_owned()),
        }
    }

    /// The name of the renamed relation afterwards.
    fn relation(&self) -> RelationName {
        RelationName::new(
            self.schema.as_deref().unwrap_or(self.table.schema()),
            &*self.to,
        )
    }
}

/// Describes how the renaming of a table or column affects one `FROM` item.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Renamed {
    /// This column has the new name from now on.
    column: Option<ColumnId>,
    table: Option<RenamedTable>,
}

impl Renamed {
    /// Carries the effect of a column rename over to an enclosing relation that exposes the same columns under the same
    /// names. `ids` maps each column id of this relation to its id in the enclosing one.
    pub(super) fn passed_on(self, ids: &[(ColumnId, ColumnId)]) -> Renamed {
        let found = ids.iter().find(|(own, _)| Some(*own) == self.column);
        Renamed {
            column: found.map(|(_, there)| *there),
            table: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum RenamedTable {
    /// It gets its old name as an alias, so it has no schema any more.
    Aliased,
    /// It is the table of the definition, which has no alias.
    Own,
}

/// Records what each name in one definition resolves to, so that the definition can be stored with resolved names.
#[derive(Default)]
pub(super) struct Resolver {
    pub edits: Edits,
    /// Names of columns are qualified where at least so many scopes are open. `None`: nowhere.
    qualifies_from: Option<usize>,
    /// Whether a name in the `public` schema is printed as `public.t` instead of `t`. This makes the SQL text
    /// independent of the reader's search path.
    pub qualifies_public: bool,
    rename: Option<Rename>,
    /// The routine that is being renamed, with its new name.
    routine: Option<(CollectionId, RelationName)>,
    /// The renamed column keeps its old name by a list of aliases.
    keeps_name: bool,
    /// A join names the column in `USING`, so it must keep its name.
    is_name_needed: bool,
    /// References that got the new name so far.
    followed: usize,
    /// The string literals so far, by their texts: where each was parsed, and its position in characters.
    literals: BTreeMap<String, BTreeMap<Location, u32>>,
}

impl Resolver {
    pub(super) fn qualifying(from: Option<usize>) -> Box<Resolver> {
        Box::new(Resolver {
            qualifies_from: from,
            ..Resolver::default()
        })
    }

    pub(super) fn with_every_schema() -> Box<Resolver> {
        Box::new(Resolver {
            qualifies_public: true,
            ..Resolver::default()
        })
    }

    /// Creates the resolver that gives the calls of the routine `id` the name `to`.
    pub(super) fn renaming_routine(id: CollectionId, to: &RelationName) -> Box<Resolver> {
        Box::new(Resolver {
            routine: Some((id, to.clone())),
            ..Resolver::default()
        })
    }

    /// Whether a reference has got a new name.
    pub(super) fn has_followed(&self) -> bool {
        self.followed > 0
    }

    /// Gives a call its new name, if it means the routine that is being renamed. `parts` is the name as it is written.
    pub(super) fn follow_routine(&mut self, parts: &[&Ident], id: CollectionId) {
        let (Some((_, to)), Some((last, schema))) = (
            self.routine.as_ref().filter(|own| own.0 == id),
            parts.split_last(),
        ) else {
            return;
        };
        self.edits
            .names
            .extend(schema.iter().map(|part| (part.span.start, Vec::new())));
        self.edits
            .names
            .insert(last.span.start, vec![ident(to.schema()), ident(to)]);
        self.followed += 1;
    }

    /// The schema that a user-defined operator gets in the stored text. `None` if it keeps the one that is written.
    pub(super) fn operator_schema(
        &mut self,
        operator: &nodedb_expr::routine::Routine,
        is_qualified: bool,
    ) -> Option<String> {
        match self.routine.as_ref().filter(|own| own.0 == operator.id) {
            Some((_, to)) => {
                self.followed += 1;
                Some(to.schema().to_owned())
            }
            None => (!is_qualified).then(|| operator.name.schema().to_owned()),
        }
    }

    /// Keeps the name of a function in `FROM` as its alias, if that is the routine that is being renamed.
    pub(super) fn keep_routine_alias(&mut self, written: &Ident, id: CollectionId) {
        if self.routine.as_ref().is_some_and(|own| own.0 == id) {
            let alias = ast::TableAlias {
                explicit: true,
                name: ident(&fold_case(written)),
                columns: Vec::new(),
                at: None,
            };
            self.edits.aliases.insert(written.span.start, Some(alias));
        }
    }

    /// Records a string literal, and returns the position that identifies it among those with its text. That differs from
    /// `position` only if the SQL text is unknown, so that literals on different lines have the same one.
    pub(super) fn note_literal(&mut self, text: &str, position: u32, span: Span) -> u32 {
        if position == 0 {
            return 0;
        }
        let known = self.literals.entry(text.to_owned()).or_default();
        nodedb_types::budget::scan(known.len());
        let free = if known.values().any(|own| *own == position) {
            known.values().max().map_or(position, |last| last + 1)
        } else {
            position
        };
        *known.entry(span.start).or_insert(free)
    }

    /// Replaces the string literal `text` in the definition with `new`. `position` is the literal's position in the SQL
    /// text, or 0 if unknown. Returns false if the literal cannot be identified uniquely, or if an existing definition is
    /// being rewritten for a rename.
    pub(super) fn replace_literal(&mut self, text: &str, position: u32, new: Expr) -> bool {
        let noted = self.literals.get(text).into_iter().flatten();
        let mut found = noted.filter(|(_, own)| position == 0 || **own == position);
        let (Some((at, _)), None, None) = (found.next(), found.next(), &self.rename) else {
            return false;
        };
        self.edits.operands.insert(*at, new);
        true
    }

    /// Returns the name that a relation has once the current rename is applied. The name is unchanged if no rename affects
    /// it.
    pub(super) fn name_afterwards(&self, name: &RelationName) -> RelationName {
        match &self.rename {
            Some(rename) if rename.table == *name && rename.column.is_none() => rename.relation(),
            _ => name.clone(),
        }
    }

    /// The name that a column of a relation has from now on, if that is another.
    fn new_name(&mut self, relation: &NamedRelation, column: ColumnId) -> Option<Ident> {
        let rename = self
            .rename
            .as_ref()
            .filter(|_| relation.renamed.column == Some(column))?;
        self.followed += 1;
        Some(ident(&rename.to))
    }

    /// What stands before a column of `relation`. `None` if that would name another relation, or none.
    fn qualifier(
        &self,
        relation: &NamedRelation,
        scopes: &[Scope],
        depth: usize,
    ) -> Option<Vec<Ident>> {
        let mut scopes = scopes.iter().rev().map(|scope| &scope.relations);
        let is_hidden = scopes
            .by_ref()
            .take(depth)
            .flatten()
            .any(|r| r.name == relation.name);
        let namesakes = scopes
            .next()?
            .iter()
            .filter(|r| r.name == relation.name)
            .count();
        let name = match (&self.rename, relation.renamed.table) {
            (Some(rename), Some(RenamedTable::Own)) => ident(&rename.to),
            _ => ident(&relation.name),
        };
        match &relation.schema {
            _ if relation.name.is_empty() || is_hidden => None,
            Some(schema) if namesakes > 1 => Some(vec![ident(schema), name]),
            _ => Some(vec![name]),
        }
    }
}

/// Builds a string literal.
pub(super) fn string(text: &str) -> Expr {
    Expr::value(ast::Value::SingleQuotedString(text.to_owned()))
}

/// Returns a copy of a view, updated for the rename of a relation or column that it reads.
pub fn renamed_view(view: &Arc<View>, rename: &Rename, context: &BindContext<'_>) -> Result<View> {
    let query = parse::query(&view.query)?;
    let edits = follow(rename, Some(1), context, |binder| {
        binder.definition.begin().is_view = true;
        binder.source.path = Arc::default();
        binder.source.policy_reads = Some(view.reads.clone());
        binder.query(&query).map(drop)
    })?;
    Ok(View {
        query: edits.text(&query),
        reads: renamed_reads(&view.reads, rename),
        ..View::clone(view)
    })
}

/// Returns a copy of a row policy's condition, updated for the rename of a relation or column that it reads.
pub fn renamed_condition(
    table: &Arc<Collection>,
    condition: &Condition,
    rename: &Rename,
    context: &BindContext<'_>,
) -> Result<Condition> {
    let written = parse::expression(&condition.text)?;
    let edits = follow(rename, Some(2), context, |binder| {
        let (scan, _) = define::scan_of(binder, table)?;
        binder.definition.begin().is_view = true;
        binder.source.path = Arc::default();
        binder.source.policy_reads = Some(condition.reads.clone());
        policy::new_policy(binder, table, &scan.columns, &written).map(drop)
    })?;
    Ok(Condition {
        text: edits.text(&written),
        reads: renamed_reads(&condition.reads, rename),
    })
}

/// Rewrites a table's stored expression after the table or one of its columns is renamed. The expression belongs to a CHECK
/// constraint, a generated column or an index.
pub fn renamed_expression(
    table: &Arc<Collection>,
    text: &str,
    rename: &Rename,
    context: &BindContext<'_>,
) -> Result<String> {
    let written = parse::expression(text)?;
    let edits = follow(rename, None, context, |binder| {
        let (scan, mut relation) = define::scan_of(binder, table)?;
        relation.renamed = renamed_own(&binder.definition, table, &scan.columns);
        define::over_tree(binder, table, &relation, &written).map(drop)
    })?;
    Ok(edits.text(&written))
}

/// The edits that a rename makes to what `bind` binds.
fn follow(
    rename: &Rename,
    qualifies_from: Option<usize>,
    context: &BindContext<'_>,
    bind: impl Fn(&mut Binder<'_>) -> Result<()>,
) -> Result<Edits> {
    let attempt = |keeps_name| -> Result<Box<Resolver>> {
        let mut binder = Binder::new(context, &[]);
        binder.definition.begin().resolver = Some(Box::new(Resolver {
            qualifies_from,
            rename: Some(rename.clone()),
            keeps_name,
            ..Resolver::default()
        }));
        bind(&mut binder)?;
        Ok(binder.definition.take_resolver().unwrap_or_default())
    };
    match attempt(false)? {
        resolver if resolver.is_name_needed => Ok(attempt(true)?.edits),
        resolver => Ok(resolver.edits),
    }
}

fn renamed_reads(reads: &[(RelationName, usize)], rename: &Rename) -> Vec<(RelationName, usize)> {
    let renamed = |(name, width): &(RelationName, usize)| match rename.column {
        None if *name == rename.table => (rename.relation(), *width),
        _ => (name.clone(), *width),
    };
    reads.iter().map(renamed).collect()
}

/// Runs `bind` without recording name resolutions. Use it for text that is not part of the definition being resolved.
pub(super) fn unresolved<'a, T>(
    binder: &mut Binder<'a>,
    bind: impl FnOnce(&mut Binder<'a>) -> T,
) -> T {
    let resolver = binder.definition.take_resolver();
    let bound = variable::without_variables(binder, bind);
    binder.definition.restore_resolver(resolver);
    bound
}

/// Returns how the current rename affects the table that a definition belongs to. `columns` are the column ids of the
/// table's scan.
pub(super) fn renamed_own(
    definition: &OptionalDefinition,
    table: &Collection,
    columns: &[ColumnId],
) -> Renamed {
    let rename = definition
        .resolver()
        .and_then(|resolver| resolver.rename.as_ref());
    let rename = rename.filter(|rename| rename.table == table.name);
    rename.map_or(Renamed::default(), |rename| Renamed {
        column: rename.column.map(|at| columns[at]),
        table: rename.column.is_none().then_some(RenamedTable::Own),
    })
}

/// Records that the name `written` in `FROM` resolves to the table or view `name`. `relation` is the bound `FROM` item.
pub(super) fn note_relation(
    binder: &mut Binder<'_>,
    (written, alias): (&ast::ObjectName, Option<&ast::TableAlias>),
    name: &RelationName,
    relation: &mut NamedRelation,
) -> Result<()> {
    let (Some(resolver), parts) = (binder.definition.resolver_mut(), name_parts(written)?) else {
        return Ok(());
    };
    let Some(at) = parts.last().map(|last| last.span.start) else {
        return Ok(());
    };
    relation.source = Some(name.clone());
    let rename = resolver
        .rename
        .as_ref()
        .filter(|rename| rename.table == *name);
    let new = rename.filter(|rename| rename.column.is_none());
    let own = new.map_or(&**name, |rename| &*rename.to);
    // A new name could be that of a WITH query, or of a table of the system.
    let is_taken = own.starts_with("pg_")
        || is_system_relation(PG_CATALOG, own)
        || binder.levels.ctes.iter().any(|cte| cte.name == own);
    let moved = new.and_then(|rename| rename.schema.as_deref());
    let schema = moved.unwrap_or(name.schema());
    let is_needed = schema != PUBLIC || is_taken || resolver.qualifies_public;
    if let (Some(schema), [.., written, _]) = (moved, &parts[..]) {
        resolver
            .edits
            .names
            .insert(written.span.start, vec![ident(schema)]);
    }
    let schema = (parts.len() == 1 && is_needed).then(|| ident(schema));
    resolver
        .edits
        .names
        .insert(at, schema.into_iter().chain([ident(own)]).collect());
    let mut kept = alias.cloned().unwrap_or_else(|| ast::TableAlias {
        explicit: true,
        name: ident(name),
        columns: Vec::new(),
        at: None,
    });
    if new.is_some() {
        relation.renamed.table = Some(RenamedTable::Aliased);
        let is_needed = fold_case(&kept.name) != own || !kept.columns.is_empty();
        resolver.edits.aliases.insert(at, is_needed.then_some(kept));
        return Ok(());
    }
    let column = rename.and_then(|rename| match &relation.scan {
        Some(scan) => Some(scan.columns[rename.column?]),
        None => Some(relation.columns.get(rename.column?)?.id),
    });
    let position = relation.columns.iter().position(|c| Some(c.id) == column);
    match position.filter(|position| *position >= kept.columns.len()) {
        Some(position) if resolver.keeps_name => {
            let names = relation.columns[..=position].iter().map(|c| ident(&c.name));
            let names = names.map(|name| ast::TableAliasColumnDef {
                name,
                data_type: None,
            });
            kept.columns = names.collect();
            relation.renamed.table = Some(RenamedTable::Aliased);
            resolver.edits.aliases.insert(at, Some(kept));
        }
        Some(_) => relation.renamed.column = column,
        None => {}
    }
    Ok(())
}

/// Looks up the name in a `COLLATE` clause, and returns the collation's stored name. A definition that is being resolved gets
/// its schema.
pub(super) fn collation_name(binder: &mut Binder<'_>, written: &ast::ObjectName) -> Result<String> {
    let (created, path) = (binder.context.catalog.collations(), &binder.source.path);
    let may_use = |schema: &str| binder.may_use(schema);
    let only = match (&name_parts(written)?[..], binder.has_checked_names()) {
        ([only], true) if collation::is_built_in(&fold_case(only)) => return Ok(fold_case(only)),
        ([only], _) => only.span.start,
        (_, true) => return collation::resolve(written, &created, path, |_| Ok(())),
        (_, false) => return collation::resolve(written, &created, path, may_use),
    };
    let stored = collation::resolve(written, &created, path, may_use)?;
    if let Some(resolver) = binder
        .definition
        .resolver_mut()
        .filter(|_| !collation::is_built_in(&stored))
    {
        let name = collation::full_name(&stored);
        resolver
            .edits
            .names
            .insert(only, vec![ident(name.schema()), ident(&name)]);
    }
    Ok(stored)
}

/// Records that a string literal names an object, as in `'t'::regtype` or `nextval('s')`. Does nothing if `written` is
/// not a string literal.
pub(super) fn note_object_literal(binder: &mut Binder<'_>, registry: Registry, written: &Expr) {
    let Expr::Value(value) = written else {
        return;
    };
    let text = value.value.clone().into_string();
    let stored = text.and_then(|text| stored_spelling(binder, ObjectLiteral { registry, text }));
    if let (Some(stored), Some(resolver)) = (stored, binder.definition.resolver_mut()) {
        resolver.edits.operands.insert(value.span.start, stored);
    }
}

/// Records that the string literal `text` names an object, so that the definition is stored with an explicit cast on the
/// literal. `position` is the literal's position in the SQL text, or 0 if unknown. Returns false if the literal cannot be
/// rewritten.
pub(super) fn note_inferred_cast(
    binder: &mut Binder<'_>,
    registry: Registry,
    text: &str,
    position: u32,
) -> Result<bool> {
    let literal = ObjectLiteral {
        registry,
        text: text.to_owned(),
    };
    let stored = stored_spelling(binder, literal);
    let cast = ObjectLiteral::cast(&stored.unwrap_or_else(|| string(text)), registry)?;
    let resolver = binder.definition.resolver_mut();
    Ok(resolver.is_some_and(|resolver| resolver.replace_literal(text, position, cast)))
}

/// The string that the definition being resolved stores for a literal, if that differs from what was written. It has
/// the object's schema where necessary, and follows the rename of a relation.
fn stored_spelling(binder: &Binder<'_>, literal: ObjectLiteral) -> Option<Expr> {
    let resolver = binder.definition.resolver()?;
    if literal.registry != Registry::Relation {
        let stored_path = if resolver.qualifies_public {
            Arc::new(SearchPath::of(Vec::new()))
        } else {
            Arc::default()
        };
        return literal.respelled(
            &binder.context.snapshot(),
            &binder.source.path,
            &stored_path,
        );
    }
    let name = catalog::named_relation(binder, &literal.text, 0).ok()?.1?;
    // The expressions of a table are bound once more before its name changes, so their literals follow afterwards.
    let is_renamed = |rename: &&Rename| {
        rename.table == name && rename.column.is_none() && binder.definition.is_view()
    };
    let name = match resolver.rename.as_ref().filter(is_renamed) {
        Some(rename) => rename.relation(),
        None if resolver.qualifies_public => name,
        None => {
            let snapshot = binder.context.snapshot();
            return literal.respelled(&snapshot, &binder.source.path, &Arc::default());
        }
    };
    Some(string(&qualified(&name)))
}

/// Records that the dotted name `parts` resolves to `column` or to a field inside it. `qualifiers` is the number of
/// leading parts that name the relation, and `depth` is the number of scopes up to that relation.
pub(super) fn note_column(
    binder: &mut Binder<'_>,
    parts: &[Ident],
    qualifiers: usize,
    depth: usize,
    column: ColumnId,
) {
    let (Some(resolver), Some(written)) = (binder.definition.resolver_mut(), parts.get(qualifiers))
    else {
        return;
    };
    let (name, given) = (fold_case(written), qualifiers.checked_sub(1));
    let has_it = |r: &&NamedRelation| {
        given.is_none_or(|at| r.name == fold_case(&parts[at]))
            && (r.document == Some(column)
                || r.columns.iter().any(|c| c.id == column && c.name == name))
    };
    let scope = &binder.levels.scopes[binder.levels.scopes.len() - 1 - depth];
    let Some(relation) = scope.relations.iter().find(has_it) else {
        return;
    };
    let is_qualified = resolver
        .qualifies_from
        .is_some_and(|from| binder.levels.scopes.len() >= from);
    let mut new = match given {
        None if is_qualified => resolver
            .qualifier(relation, &binder.levels.scopes, depth)
            .unwrap_or_default(),
        _ => Vec::new(),
    };
    new.push(
        resolver
            .new_name(relation, column)
            .unwrap_or_else(|| written.clone()),
    );
    let names = &mut resolver.edits.names;
    names.insert(written.span.start, new);
    match (relation.renamed.table, &resolver.rename, given) {
        (Some(RenamedTable::Own), Some(rename), Some(at)) => {
            if let (Some(schema), 1..) = (&rename.schema, at) {
                names.insert(parts[at - 1].span.start, vec![ident(schema)]);
            }
            names.insert(parts[at].span.start, vec![ident(&rename.to)]);
        }
        (Some(RenamedTable::Aliased), _, Some(1)) => {
            names.insert(parts[0].span.start, Vec::new());
        }
        _ => {}
    }
}

/// Notes that a name means the whole row of a relation.
pub(super) fn note_whole_row(
    definition: &mut OptionalDefinition,
    written: &Ident,
    relation: &NamedRelation,
) {
    if let Some(resolver) = definition.resolver_mut()
        && let (Some(RenamedTable::Own), Some(rename)) = (relation.renamed.table, &resolver.rename)
    {
        let name = vec![ident(&rename.to)];
        resolver.edits.names.insert(written.span.start, name);
    }
}

/// Records the columns that a `*` expands to. `of` is the relation `t` in `t.*`.
pub(super) fn note_star(
    binder: &mut Binder<'_>,
    star: Span,
    of: Option<&NamedRelation>,
    columns: &[NamedColumn],
) {
    let (Some(resolver), Some(scope)) = (
        binder.definition.resolver_mut(),
        binder.levels.scopes.last(),
    ) else {
        return;
    };
    let item = |column: &NamedColumn| {
        let has_it = |r: &&NamedRelation| {
            r.columns
                .iter()
                .any(|c| c.id == column.id && c.name == column.name)
        };
        let relation = of.or_else(|| scope.relations.iter().find(has_it));
        let qualifier = relation.and_then(|r| resolver.qualifier(r, &binder.levels.scopes, 0));
        let mut parts = qualifier.unwrap_or_default();
        let new = relation.and_then(|relation| resolver.new_name(relation, column.id));
        let alias = new.is_some().then(|| ident(&column.name));
        parts.push(new.unwrap_or_else(|| ident(&column.name)));
        let expr = Expr::CompoundIdentifier(parts);
        match alias {
            Some(alias) => SelectItem::ExprWithAlias { expr, alias },
            None => SelectItem::UnnamedExpr(expr),
        }
    };
    let items = columns.iter().map(item).collect();
    resolver.edits.stars.insert(star.start, items);
}

/// Binds a select list item that has no alias. If the item references a renamed column, an alias is added to keep its
/// output name.
pub(super) fn keeping_label<'a, T>(
    binder: &mut Binder<'a>,
    item: &Expr,
    bind: impl FnOnce(&mut Binder<'a>) -> T,
) -> T {
    let before = binder
        .definition
        .resolver()
        .map(|resolver| resolver.followed);
    let bound = bind(binder);
    if let Some(resolver) = binder
        .definition
        .resolver_mut()
        .filter(|r| Some(r.followed) != before)
    {
        let label = output_name(item);
        if label != "?column?" {
            resolver
                .edits
                .labels
                .insert(item.span().start, ident(&label));
        }
    }
    bound
}

/// Records the columns that a `NATURAL` or `USING` join matches its two sides on.
pub(super) fn note_join(
    definition: &mut OptionalDefinition,
    join: &ast::Join,
    sides: [&Scope; 2],
    names: &[String],
) {
    let Some(resolver) = definition.resolver_mut() else {
        return;
    };
    for relation in sides.iter().flat_map(|side| &side.relations) {
        let renamed = relation
            .columns
            .iter()
            .find(|c| Some(c.id) == relation.renamed.column);
        let both = renamed.zip(resolver.rename.as_ref());
        resolver.is_name_needed |=
            both.is_some_and(|(old, new)| names.contains(&old.name) || names.contains(&new.to));
    }
    let columns = names.iter().map(|name| ident(name)).collect();
    resolver
        .edits
        .joins
        .insert(join.relation.span().start, columns);
}

/// Records that the alias of a join hides the relations of `scope`. Their columns must keep their names in the join.
pub(super) fn note_hidden(definition: &mut OptionalDefinition, scope: &Scope) {
    if let Some(resolver) = definition.resolver_mut() {
        resolver.is_name_needed |= scope
            .relations
            .iter()
            .any(|own| own.renamed.column.is_some());
    }
}

/// Records the first `width` columns of `target` as those of an `INSERT` that lists none. Without a list, its values would go
/// to other columns after `DROP COLUMN`.
pub(super) fn note_targets(
    definition: &mut OptionalDefinition,
    written: &ast::ObjectName,
    target: &NamedRelation,
    width: usize,
) {
    if let (Some(resolver), None) = (definition.resolver_mut(), target.document) {
        let names = target.columns.iter().map(|own| ident(&own.name).into());
        let names = names.take(width).collect();
        resolver.edits.targets.insert(written.span().start, names);
    }
}

/// Records that a `GROUP BY` key refers to the select list item at the zero-based `position`.
pub(super) fn note_group_key(definition: &mut OptionalDefinition, key: &Expr, position: usize) {
    if let (Some(resolver), Expr::Identifier(name)) = (definition.resolver_mut(), key) {
        let number = Expr::value(ast::Value::Number((position + 1).to_string(), false));
        resolver.edits.operands.insert(name.span.start, number);
    }
}
