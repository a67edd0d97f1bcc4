//! Prints queries.

use sqlparser::ast::{
    self, Distinct, GroupByExpr, Ident, JoinConstraint, JoinOperator, LimitClause, NamedWindowExpr,
    OrderByKind, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, SetQuantifier, Spanned,
    TableFactor,
};

use super::expression::starred;
use super::{Print, Printer, Spaced, Words, clause, items, when};
use crate::extension::clauses::{Cycle, DISTINCT_SETS, RowsFrom, Sample, Search, TableCall};
use crate::extension::{self, LockStrength};
use crate::name::ident;
use crate::temporal::Temporal;

/// Prints the items of `SELECT` or `RETURNING`, after a blank.
pub(super) fn select_list(list: &[SelectItem], out: &mut Printer<'_>) {
    let (edits, mut separator) = (out.edits, " ");
    for item in list {
        let star = match item {
            SelectItem::Wildcard(star) | SelectItem::QualifiedWildcard(_, star) => {
                edits.stars.get(&star.wildcard_token.0.span.start)
            }
            _ => None,
        };
        for item in star.map_or(std::slice::from_ref(item), |items| items) {
            out.put((std::mem::replace(&mut separator, ", "), item));
        }
    }
}

impl Print for ast::Query {
    fn print(&self, out: &mut Printer<'_>) {
        if let Some(with) = &self.with {
            out.put((
                "WITH ",
                when(with.recursive, "RECURSIVE "),
                &with.cte_tables,
                " ",
            ));
        }
        out.put(&self.body);
        match self.order_by.as_ref().map(|order| &order.kind) {
            Some(OrderByKind::Expressions(order)) => out.put((" ORDER BY ", order)),
            Some(OrderByKind::All(_)) => out.put(" ORDER BY ALL"),
            None => {}
        }
        match &self.limit_clause {
            Some(LimitClause::LimitOffset {
                limit,
                offset,
                limit_by,
            }) => {
                out.put((clause(" LIMIT ", limit), items(" BY ", limit_by, "")));
                out.put(
                    offset
                        .as_ref()
                        .map(|o| (" OFFSET ", &o.value, Words(o.rows))),
                );
            }
            Some(foreign) => out.put(Words(foreign)),
            None => {}
        }
        if let Some(fetch) = &self.fetch {
            let ties = if fetch.with_ties {
                " WITH TIES"
            } else {
                " ONLY"
            };
            let count = (
                clause(" ", &fetch.quantity),
                when(fetch.percent, " PERCENT"),
            );
            out.put((" FETCH FIRST", count, " ROWS", ties));
        }
        out.put(Spaced(&self.locks));
    }
}

impl Print for ast::Cte {
    fn print(&self, out: &mut Printer<'_>) {
        let materialized = self.materialized.as_ref().map(|words| (Words(words), " "));
        out.put((&self.alias, " AS ", materialized, "(", &self.query, ")"));
        if let Some(search) = Search::of(&self.query) {
            let order = if search.is_depth_first {
                "DEPTH"
            } else {
                "BREADTH"
            };
            out.put((
                " SEARCH ",
                order,
                " FIRST BY ",
                &search.columns,
                " SET ",
                &search.sequence,
            ));
        }
        if let Some(cycle) = Cycle::of(&self.query) {
            let values = cycle
                .values
                .as_ref()
                .map(|[found, other]| (" TO ", found, " DEFAULT ", other));
            out.put((
                " CYCLE ",
                &cycle.columns,
                " SET ",
                &cycle.mark,
                values,
                " USING ",
                &cycle.path,
            ));
        }
    }
}

impl Print for SetExpr {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            SetExpr::Select(select) => out.put(select),
            SetExpr::Query(query) => out.put(("(", query, ")")),
            SetExpr::Values(values) => out.put(values),
            SetExpr::SetOperation {
                left,
                op,
                set_quantifier,
                right,
            } => {
                let is_said = *set_quantifier != SetQuantifier::None;
                let quantifier = is_said.then_some((Words(set_quantifier), " "));
                out.put((left, " ", Words(op), " ", quantifier, right));
            }
            SetExpr::Insert(write)
            | SetExpr::Update(write)
            | SetExpr::Delete(write)
            | SetExpr::Merge(write) => out.put(write),
            SetExpr::Table(table) => out.put(Words(table)),
        }
    }
}

impl Print for ast::Values {
    fn print(&self, out: &mut Printer<'_>) {
        let open = if self.explicit_row { "ROW(" } else { "(" };
        let rows = self.rows.iter().map(|row| (open, &row.content, ")"));
        out.put(("VALUES ", rows.collect::<Vec<_>>()));
    }
}

impl Print for ast::Select {
    fn print(&self, out: &mut Printer<'_>) {
        out.put("SELECT");
        match &self.distinct {
            Some(Distinct::On(on)) => out.put((" DISTINCT ON (", on, ")")),
            other => out.put(other.as_ref().map(|word| (" ", Words(word)))),
        }
        select_list(&self.projection, out);
        out.put(self.into.as_ref().map(|into| (" ", Words(into))));
        out.put((
            items(" FROM ", &self.from, ""),
            clause(" WHERE ", &self.selection),
        ));
        match &self.group_by {
            GroupByExpr::Expressions(keys, modifiers) if modifiers.contains(&DISTINCT_SETS) => {
                out.put((" GROUP BY DISTINCT ", keys))
            }
            GroupByExpr::Expressions(keys, _) => out.put(items(" GROUP BY ", keys, "")),
            GroupByExpr::All(_) => out.put(" GROUP BY ALL"),
        }
        out.put(clause(" HAVING ", &self.having));
        let windows = items(" WINDOW ", &self.named_window, "");
        let qualify = clause(" QUALIFY ", &self.qualify);
        if self.window_before_qualify {
            out.put((windows, qualify))
        } else {
            out.put((qualify, windows))
        }
    }
}

impl Print for SelectItem {
    fn print(&self, out: &mut Printer<'_>) {
        let labels = &out.edits.labels;
        match self {
            SelectItem::UnnamedExpr(value) if labels.is_empty() => out.put(value),
            SelectItem::UnnamedExpr(value) => {
                out.put((value, clause(" AS ", &labels.get(&value.span().start))));
            }
            SelectItem::ExprWithAlias { expr, alias } => out.put((expr, " AS ", alias)),
            SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(name),
                star,
            ) => {
                out.put((starred(name), star));
            }
            SelectItem::Wildcard(star) => out.put(("*", star)),
            other => out.put(Words(other)),
        }
    }
}

impl Print for ast::WildcardAdditionalOptions {
    fn print(&self, out: &mut Printer<'_>) {
        match &self.opt_exclude {
            Some(ast::ExcludeSelectItem::Multiple(names)) => out.put((" EXCLUDE (", names, ")")),
            _ => out.put(Words(self)),
        }
    }
}

impl Print for ast::NamedWindowDefinition {
    fn print(&self, out: &mut Printer<'_>) {
        match &self.1 {
            NamedWindowExpr::NamedWindow(other) => out.put((&self.0, " AS ", other)),
            NamedWindowExpr::WindowSpec(window) => out.put((&self.0, " AS ", window)),
        }
    }
}

impl Print for ast::OrderByExpr {
    fn print(&self, out: &mut Printer<'_>) {
        let Some(operator) = extension::sort_operator(self) else {
            return out.put((&self.expr, Words(&self.options)));
        };
        let nulls = ast::OrderByOptions {
            sort: None,
            nulls_first: self.options.nulls_first,
        };
        out.put((&self.expr, " USING ", operator.symbol(), Words(nulls)));
    }
}

impl Print for ast::LockClause {
    fn print(&self, out: &mut Printer<'_>) {
        let (strength, tables) = extension::row_lock(self);
        out.put(match strength {
            LockStrength::Update => "FOR UPDATE",
            LockStrength::NoKeyUpdate => "FOR NO KEY UPDATE",
            LockStrength::Share => "FOR SHARE",
            LockStrength::KeyShare => "FOR KEY SHARE",
        });
        out.put((
            items(" OF ", &tables, ""),
            self.nonblock.map(|words| (" ", Words(words))),
        ));
    }
}

impl Print for ast::TableWithJoins {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.relation, Spaced(&self.joins)));
    }
}

impl Print for ast::Join {
    fn print(&self, out: &mut Printer<'_>) {
        let (kind, constraint) = match &self.join_operator {
            JoinOperator::Join(constraint) => ("", constraint),
            JoinOperator::Inner(constraint) => ("INNER ", constraint),
            JoinOperator::Left(constraint) => ("LEFT ", constraint),
            JoinOperator::LeftOuter(constraint) => ("LEFT OUTER ", constraint),
            JoinOperator::Right(constraint) => ("RIGHT ", constraint),
            JoinOperator::RightOuter(constraint) => ("RIGHT OUTER ", constraint),
            JoinOperator::FullOuter(constraint) => ("FULL ", constraint),
            JoinOperator::CrossJoin(constraint) => ("CROSS ", constraint),
            JoinOperator::AsOf {
                match_condition,
                constraint,
            } => match extension::is_left_asof(match_condition) {
                Some(true) => ("ASOF LEFT ", constraint),
                Some(false) => ("ASOF ", constraint),
                None => return out.put(Words(self)),
            },
            _ => return out.put(Words(self)),
        };
        let join = (kind, "JOIN ", &self.relation);
        match constraint {
            JoinConstraint::None => out.put(join),
            JoinConstraint::On(condition) => out.put((join, " ON ", condition)),
            JoinConstraint::Using(list) => {
                let (columns, alias) = extension::using(list);
                out.put((join, " USING (", columns, ")", clause(" AS ", &alias)));
            }
            JoinConstraint::UsingAlias(..) => out.put(Words(self)),
            JoinConstraint::Natural => match out.edits.joins.get(&self.relation.span().start) {
                Some(columns) if columns.is_empty() => out.put((join, " ON true")),
                Some(columns) => out.put((join, " USING (", columns, ")")),
                None => out.put(("NATURAL ", join)),
            },
        }
    }
}

impl Print for TableFactor {
    fn print(&self, out: &mut Printer<'_>) {
        let ordinality = |is_said: &bool| when(*is_said, " WITH ORDINALITY");
        let alias = match self {
            _ if let Some((query, alias)) = extension::clauses::summarized(self) => {
                out.put(("(SUMMARIZE ", query, ")"));
                alias
            }
            _ if let Some(rows) = RowsFrom::of(self) => {
                let calls = rows.calls.iter().map(|call| {
                    let listed = call.alias.map(|alias| (" AS (", &alias.columns, ")"));
                    (call, listed)
                });
                out.put((
                    "ROWS FROM (",
                    calls.collect::<Vec<_>>(),
                    ")",
                    ordinality(&rows.with_ordinality),
                ));
                rows.alias
            }
            _ if let Some(call) = TableCall::of(self) => {
                let is_lateral = matches!(self, TableFactor::Function { lateral: true, .. });
                out.put((
                    when(is_lateral, "LATERAL "),
                    &call,
                    ordinality(&call.with_ordinality),
                ));
                let last = call.name.0.last().and_then(ast::ObjectNamePart::as_ident);
                let edited = last.and_then(|last| out.edits.aliases.get(&last.span.start));
                edited.map_or(call.alias, Option::as_ref)
            }
            TableFactor::Table { name, alias, .. } => {
                out.put((
                    when(extension::is_only(self), "ONLY "),
                    name,
                    Temporal::of(self),
                ));
                let last = name.0.last().and_then(ast::ObjectNamePart::as_ident);
                let edited = last.and_then(|last| out.edits.aliases.get(&last.span.start));
                edited.unwrap_or(alias).as_ref()
            }
            TableFactor::Derived {
                lateral,
                subquery,
                alias,
                sample: None,
            } => {
                out.put((when(*lateral, "LATERAL "), "(", subquery, ")"));
                alias.as_ref()
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias,
            } => {
                out.put(("(", table_with_joins, ")"));
                alias.as_ref()
            }
            foreign => return out.put(Words(foreign)),
        };
        if let Some(alias) = alias {
            out.put((if alias.explicit { " AS " } else { " " }, alias));
        }
        if let Some(sample) = Sample::of(self) {
            let method = if sample.is_system {
                "SYSTEM"
            } else {
                "BERNOULLI"
            };
            let seed = sample
                .seed
                .as_ref()
                .map(|seed| (" REPEATABLE (", seed, ")"));
            out.put((" TABLESAMPLE ", method, " (", &sample.percent, ")", seed));
        }
    }
}

/// Prints the call without its `WITH ORDINALITY` and its alias.
impl Print for TableCall<'_> {
    fn print(&self, out: &mut Printer<'_>) {
        match self.special() {
            Some(call) => out.put(call),
            None => out.put((self.name, "(", self.arguments, ")")),
        }
    }
}

impl Print for ast::TableAlias {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.name, items(" (", &self.columns, ")")));
    }
}

impl Print for ast::TableAliasColumnDef {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.name, clause(" ", &self.data_type)));
    }
}

/// The clause is printed with a blank before it.
impl Print for Temporal {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            Temporal::AsOf(at) => out.put((" FOR SYSTEM_TIME AS OF ", at)),
            Temporal::AsOfExcept(a, b) => out.put((" FOR SYSTEM_TIME AS OF ", a, " EXCEPT ", b)),
            Temporal::Between(a, b) => out.put((" FOR SYSTEM_TIME BETWEEN ", a, " AND ", b)),
            Temporal::FromTo(a, b) => out.put((" FOR SYSTEM_TIME FROM ", a, " TO ", b)),
            Temporal::All => out.put(" FOR SYSTEM_TIME ALL"),
            Temporal::History(before) => out.put(clause(" BEFORE SYSTEM_TIME ", before)),
            Temporal::Portion(period, a, b) => {
                let period: Ident = ident(period);
                out.put((" FOR PORTION OF ", &period, (" FROM ", a, " TO ", b)));
            }
        }
    }
}
