//! The keys of a GROUP BY, and the items of the select list that they name.
//!
//! A key is identified by its item, not only by its expression: `SELECT g a, g b … GROUP BY a, ROLLUP (b)`
//! has two keys, and one of them is NULL in the total row.

use nodedb_expr::function::compare::require_equality;

use super::*;
use crate::bind::name::fold_case;
use crate::bind::resolve;
use crate::bind::select::{ordinal, refuse_text_constant};

impl Binder<'_> {
    /// Binds a GROUP BY key and adds it to `keys`, unless it is already there. Returns its position.
    pub(super) fn group_key(
        &mut self,
        e: &ast::Expr,
        select_list: &[(String, Expr)],
        keys: &mut Keys,
    ) -> Result<usize> {
        let (key, item) = match self.named_item(e, select_list)? {
            Some(at) => {
                resolve::note_group_key(&mut self.definition, e, at);
                (select_list[at].1.clone(), Some(at))
            }
            None => {
                let key = self.typed(e)?;
                let item = select_list.iter().position(|(_, item)| *item == key);
                (key, item)
            }
        };
        self.check_key(&key)
            .and_then(|()| require_equality([key.data_type()]))
            .map_err(|f| self.at(f, e.span()))?;
        let mut known = keys.keys.iter().zip(&keys.items);
        let found = known.position(|(known, of)| *of == item && *known == key);
        Ok(found.unwrap_or_else(|| {
            keys.keys.push(key);
            keys.items.push(item);
            keys.keys.len() - 1
        }))
    }

    /// Binds `GROUP BY ALL`. Its keys are the items that read a column and can be computed before the grouping.
    pub(super) fn keys_of_all(&self, select_list: &[(String, Expr)]) -> Result<Keys> {
        let mut keys = Keys::default();
        for (at, (_, item)) in select_list.iter().enumerate() {
            let has_column = !level::named_columns(std::iter::once(item)).is_empty();
            if has_column && self.check_key(item).is_ok() && !keys.keys.contains(item) {
                require_equality([item.data_type()])?;
                keys.keys.push(item.clone());
                keys.items.push(Some(at));
            }
        }
        Ok(keys)
    }

    /// The item that a term of GROUP BY names by its position or its name.
    fn named_item(&self, e: &ast::Expr, select_list: &[(String, Expr)]) -> Result<Option<usize>> {
        let failed = |state, message| Err(self.at(Failure::new(state, message), e.span()));
        refuse_text_constant(e, "GROUP BY").map_err(|f| self.at(f, e.span()))?;
        if let Some(position) = ordinal(e) {
            return match usize::try_from(position) {
                Ok(n) if (1..=select_list.len()).contains(&n) => Ok(Some(n - 1)),
                _ => failed(
                    SqlState::InvalidColumnReference,
                    format!("GROUP BY position {position} is not in select list"),
                ),
            };
        }
        let ast::Expr::Identifier(ident) = e else {
            return Ok(None);
        };
        // An input column goes before an output name, and that before a column of an outer query.
        let name = fold_case(ident);
        if self.is_own_column(&name) {
            return Ok(None);
        }
        let mut named = (0..select_list.len()).filter(|at| select_list[*at].0 == name);
        let Some(first) = named.next() else {
            return Ok(None);
        };
        if named.any(|other| select_list[other].1 != select_list[first].1) {
            let message = format!("GROUP BY \"{name}\" is ambiguous");
            return failed(SqlState::AmbiguousColumn, message);
        }
        // Any name may be a field of a document, which then goes before an aggregate of that name.
        let relations = self
            .levels
            .scopes
            .last()
            .map_or(&[][..], |s| &s.relations[..]);
        let has_fields = relations.iter().any(|r| r.document.is_some());
        let is_field = has_fields && self.check_key(&select_list[first].1).is_err();
        Ok((!is_field).then_some(first))
    }

    /// Refuses a key that is computed after the grouping.
    fn check_key(&self, key: &Expr) -> Result<()> {
        let used = level::named_columns(std::iter::once(key));
        let is_used = |id: &ColumnId| used.contains(id);
        let mut grouping = self.levels.current.grouping.iter();
        let has_aggregate = grouping.any(|grouping| {
            grouping.calls.iter().any(|(id, _)| is_used(id))
                || grouping.asked.iter().any(|(id, _)| is_used(id))
        });
        let mut filled = self
            .levels
            .current
            .gaps
            .iter()
            .flat_map(|gaps| gaps.columns());
        if has_aggregate || filled.any(|id| is_used(&id)) {
            let message = "aggregate functions are not allowed in GROUP BY";
            return Err(Failure::new(SqlState::GroupingError, message));
        }
        if self
            .levels
            .current
            .windows
            .iter()
            .flatten()
            .any(|(id, _)| is_used(id))
        {
            let message = "window functions are not allowed in GROUP BY";
            return Err(Failure::new(SqlState::WindowingError, message));
        }
        Ok(())
    }

    /// Assigns its own column to each grouping key that is a constant or a duplicate of an earlier key. This is needed
    /// because select list items are matched to keys by comparing expressions, which is ambiguous for such keys.
    pub(super) fn separate_keys(&mut self, keys: &mut Keys, select_list: &mut [(String, Expr)]) {
        let Some(sets) = &keys.sets else {
            let mut distinct: Vec<Expr> = Vec::new();
            for key in std::mem::take(&mut keys.keys) {
                if !distinct.contains(&key) {
                    distinct.push(key);
                }
            }
            keys.keys = distinct;
            return;
        };
        if keys.keys.is_empty() && sets.len() > 1 {
            // The executor tells grouping sets apart only if there is a key. No set has this one.
            keys.keys.push(Expr::bool(true));
        }
        for (position, (key, item)) in keys.keys.iter().zip(&keys.items).enumerate() {
            let is_hidden = key.constant().is_some() || keys.keys[..position].contains(key);
            if let Some(item) = item.filter(|_| is_hidden) {
                let id = self.column_id();
                keys.marks.push((position, id));
                select_list[item].1 = Expr::column(id, key.data_type());
            }
        }
    }
}

/// The keys of a `GROUP BY` as the rest of the query sees them.
pub(super) struct Grouped {
    /// Each key as it was written, with the column that has its value.
    pub grouped: Vec<(ColumnId, Expr)>,
    /// The key columns that must be computed from the result of the aggregation.
    pub shown: Vec<(ColumnId, Expr)>,
}

/// Makes a `GROUP BY` follow nondeterministic collations: the rows are grouped by equality keys, and each group shows the
/// least of its spellings.
pub(super) fn with_equality_keys(
    binder: &mut Binder<'_>,
    keys: &mut [(ColumnId, Expr)],
    has_sets: bool,
    grouping: &mut super::Grouping,
) -> Result<Grouped> {
    let (mut written, mut shown) = (keys.to_vec(), Vec::new());
    for (key, (id, text)) in keys.iter_mut().zip(&mut written) {
        if let Some(equality_key) = collation::equality_key(&binder.statement, text)? {
            *key = (binder.column_id(), equality_key);
            if text.as_column() == Some(*id) {
                *id = binder.column_id();
            }
            let least = AggregateCall {
                kind: AggregateKind::Min,
                arguments: vec![text.clone()],
                distinct: false,
                filter: None,
                order: Vec::new(),
                returns: text.data_type(),
                on_error: OnError::Fail,
            };
            let spelling = if has_sets { binder.column_id() } else { *id };
            grouping.calls.push((spelling, least));
            if has_sets {
                let data_type = text.data_type();
                let is_left_out = Expr::IsNull(Box::new(Expr::column(key.0, key.1.data_type())));
                let null = Expr::Constant(nodedb_types::Value::Null, data_type);
                let value = Expr::Case {
                    branches: vec![(is_left_out, null)],
                    otherwise: Box::new(Expr::column(spelling, data_type)),
                    data_type,
                };
                shown.push((*id, value));
            }
        }
        if text.as_column() != Some(*id) {
            collation::inherit(&mut binder.statement, *id, [&*text]);
        }
    }
    Ok(Grouped {
        grouped: written,
        shown,
    })
}
