//! Window functions: calls with OVER.

use nodedb_expr::aggregate::Aggregate;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::require_equality;
use nodedb_expr::function::resolve::undefined;
use nodedb_expr::rel::{WindowCall, WindowKind};
use nodedb_expr::spatial::cluster::Clustering;
use nodedb_sql::extension::{window_base, without_base};
use nodedb_types::{DataType, Failure, Result, SqlState, budget};
use sqlparser::ast::{self, Spanned};

use super::frame::{self, exclusion};
use super::name::fold_case;
use super::select::sort_key;
use super::state::Clause;
use super::{Binder, collation, common_type_of, type_of};

/// The arguments of `mmr`: a row's vector, the query's vector, and optionally lambda.
const MMR_ARGUMENTS: [DataType; 3] = [
    DataType::Vector(None),
    DataType::Vector(None),
    DataType::Float8,
];

pub(super) fn kind(name: &str) -> Option<WindowKind> {
    Some(match name {
        "row_number" => WindowKind::RowNumber,
        "rank" => WindowKind::Rank,
        "dense_rank" => WindowKind::DenseRank,
        "percent_rank" => WindowKind::PercentRank,
        "cume_dist" => WindowKind::CumeDist,
        "ntile" => WindowKind::Ntile,
        "lag" => WindowKind::Lag,
        "lead" => WindowKind::Lead,
        "first_value" => WindowKind::FirstValue,
        "last_value" => WindowKind::LastValue,
        "nth_value" => WindowKind::NthValue,
        "mmr" => WindowKind::MarginalRelevance,
        "st_clusterdbscan" => WindowKind::Cluster(Clustering::Dbscan),
        "st_clusterkmeans" => WindowKind::Cluster(Clustering::KMeans),
        _ => return None,
    })
}

/// The failure of a window function where none is allowed.
fn not_allowed(clause: Clause) -> Failure {
    let (state, message) = match clause {
        Clause::Aggregate => (
            SqlState::GroupingError,
            "aggregate function calls cannot contain window function calls".to_owned(),
        ),
        Clause::Window => (
            SqlState::WindowingError,
            "window function calls cannot be nested".to_owned(),
        ),
        Clause::Named(name) => (
            SqlState::WindowingError,
            format!("window functions are not allowed in {name}"),
        ),
        Clause::Other => (
            SqlState::WindowingError,
            "window functions are not allowed here".to_owned(),
        ),
    };
    Failure::new(state, message)
}

impl Binder<'_> {
    /// Brings the windows of a `WINDOW` clause into scope. Returns the enclosing query's windows, which the caller must
    /// restore.
    pub(super) fn define_windows(
        &mut self,
        definitions: &[ast::NamedWindowDefinition],
    ) -> Result<Vec<(String, ast::WindowSpec)>> {
        let around = std::mem::take(&mut self.levels.current.named_windows);
        for ast::NamedWindowDefinition(name, definition) in definitions {
            let name = fold_case(name);
            budget::spend(self.levels.current.named_windows.len());
            if self
                .levels
                .current
                .named_windows
                .iter()
                .any(|(known, _)| *known == name)
            {
                return Err(Failure::new(
                    SqlState::WindowingError,
                    format!("window \"{name}\" is already defined"),
                ));
            }
            let spec = match definition {
                ast::NamedWindowExpr::WindowSpec(spec) => self.complete(spec)?,
                ast::NamedWindowExpr::NamedWindow(other) => self.named_window(other)?.clone(),
            };
            self.levels.current.named_windows.push((name, spec));
        }
        Ok(around)
    }

    fn named_window(&self, name: &ast::Ident) -> Result<&ast::WindowSpec> {
        let wanted = fold_case(name);
        budget::spend(self.levels.current.named_windows.len());
        let found = self
            .levels
            .current
            .named_windows
            .iter()
            .find(|(name, _)| *name == wanted);
        found.map(|(_, spec)| spec).ok_or_else(|| {
            let failure = Failure::new(
                SqlState::UndefinedObject,
                format!("window \"{wanted}\" does not exist"),
            );
            self.at(failure, name.span)
        })
    }

    /// Copies PARTITION BY and ORDER BY from the named window that a window refers to. The result's name
    /// has only the `EXCLUDE` option.
    fn complete(&self, spec: &ast::WindowSpec) -> Result<ast::WindowSpec> {
        let (Some(name), _) = window_base(spec) else {
            return Ok(spec.clone());
        };
        let base = self.named_window(&name)?;
        let shown = fold_case(&name);
        let refused = |what: String| Err(Failure::new(SqlState::WindowingError, what));
        if !spec.partition_by.is_empty() {
            return refused(format!(
                "cannot override PARTITION BY clause of window \"{shown}\""
            ));
        }
        if !spec.order_by.is_empty() && !base.order_by.is_empty() {
            return refused(format!(
                "cannot override ORDER BY clause of window \"{shown}\""
            ));
        }
        if base.window_frame.is_some() {
            return refused(format!(
                "cannot copy window \"{shown}\" because it has a frame clause"
            ));
        }
        let order_by = if spec.order_by.is_empty() {
            base.order_by.clone()
        } else {
            spec.order_by.clone()
        };
        Ok(ast::WindowSpec {
            window_name: without_base(spec),
            partition_by: base.partition_by.clone(),
            order_by,
            window_frame: spec.window_frame.clone(),
        })
    }

    pub(super) fn window_call(&mut self, name: &str, call: &ast::Function) -> Result<Expr> {
        let span = call.name.span();
        let Some(windows) = self.levels.current.windows.take() else {
            return Err(self.at(not_allowed(self.levels.current.clause), span));
        };
        // Inside its parts another window call is refused.
        let around = std::mem::replace(&mut self.levels.current.clause, Clause::Window);
        let bound = self.window_parts(name, call).map_err(|f| self.at(f, span));
        self.levels.current.clause = around;
        self.levels.current.windows = Some(windows);
        let bound = bound?;
        let returns = bound.returns;
        let id = self.column_id();
        collation::inherit(&mut self.statement, id, &bound.arguments);
        if !matches!(bound.kind, WindowKind::Aggregate(_)) {
            super::declared::pass_domain(self, &Expr::column(id, returns), bound.arguments.first());
        }
        let keyed_type = bound.arguments.first().and_then(collation::keyed_type);
        // With `DISTINCT`, a call in `ORDER BY` must be found equal to that of the select list.
        let calls = self.levels.current.windows.get_or_insert_default();
        nodedb_types::budget::spend(calls.len());
        let is_repeatable = !bound.expressions().any(Expr::is_volatile);
        let known = calls
            .iter()
            .find(|(_, own)| is_repeatable && own.is_equivalent(&bound));
        let id = known.map(|(id, _)| *id).unwrap_or_else(|| {
            calls.push((id, bound));
            id
        });
        let value = Expr::column(id, returns);
        Ok(if let Some(of) = keyed_type {
            collation::text_of_key(value, of)
        } else {
            value
        })
    }

    fn window_parts(&mut self, name: &str, call: &ast::Function) -> Result<WindowCall> {
        let spec = match &call.over {
            Some(ast::WindowType::WindowSpec(spec)) => self.complete(spec)?,
            Some(ast::WindowType::NamedWindow(window)) => self.named_window(window)?.clone(),
            None => return Err(Failure::internal("a window call without its window")),
        };
        if call.null_treatment.is_some() {
            return Err(Failure::unsupported("IGNORE NULLS"));
        }
        let (kind, arguments, filter, returns) = if Aggregate::named(name).is_some() {
            let parts = self.aggregate_parts(name, call)?;
            if parts.distinct {
                return Err(Failure::unsupported("DISTINCT for window functions"));
            }
            if !parts.kind.definition().has_window_form {
                let failure = Failure::unsupported(format!("{name}() as a window function"));
                return Err(failure);
            }
            if !parts.order.is_empty() {
                return Err(Failure::unsupported(
                    "aggregate ORDER BY for window functions",
                ));
            }
            (
                WindowKind::Aggregate(parts.kind),
                parts.arguments,
                parts.filter,
                parts.returns,
            )
        } else {
            if call.filter.is_some() {
                return Err(Failure::unsupported(
                    "FILTER of a window function that is not an aggregate",
                ));
            }
            let (kind, arguments, returns) = self.window_function(name, call)?;
            (kind, arguments, None, returns)
        };
        self.levels.current.clause = Clause::Named("window definitions");
        let mut partition = spec
            .partition_by
            .iter()
            .map(|e| self.typed(e))
            .collect::<Result<Vec<_>>>()?;
        require_equality(partition.iter().map(Expr::data_type))?;
        for e in &mut partition {
            collation::equate(&self.statement, std::slice::from_mut(e))?;
        }
        let mut order = Vec::new();
        for item in &spec.order_by {
            let e = self.typed(&item.expr)?;
            order.push(sort_key(&self.statement, e, item)?);
        }
        collation::collate_keys(&self.statement, &mut order)?;
        let exclude = exclusion(&spec);
        let frame = match &spec.window_frame {
            Some(frame) => Some(frame::bind(self, frame, exclude, &mut order)?),
            None => None,
        };
        Ok(WindowCall {
            kind,
            arguments,
            filter,
            partition,
            order,
            frame,
            returns,
        })
    }

    fn window_function(
        &mut self,
        name: &str,
        call: &ast::Function,
    ) -> Result<(WindowKind, Vec<Expr>, DataType)> {
        let arguments = self
            .plain_arguments(call)?
            .into_iter()
            .map(|e| self.expr(e))
            .collect::<Result<Vec<_>>>()?;
        let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
        let none = || undefined(name, &types);
        let kind = kind(name).ok_or_else(none)?;
        // Offsets, positions and numbers of buckets must be integers.
        let is_count = |at: usize| {
            let given = types.get(at).copied().flatten();
            matches!(given, None | Some(DataType::Int2 | DataType::Int4))
        };
        let value = types.first().copied().flatten();
        let value = value.unwrap_or(DataType::Text(None));
        let number = DataType::Int4;
        let fit = |wanted: &[DataType]| {
            types.iter().zip(wanted).all(|(given, wanted)| {
                given.is_none_or(|own| nodedb_expr::coercion::casts_implicitly(own, *wanted))
            })
        };
        let (expected, returns) = match (kind, types.len()) {
            (WindowKind::RowNumber | WindowKind::Rank | WindowKind::DenseRank, 0) => {
                (vec![], DataType::Int8)
            }
            (WindowKind::PercentRank | WindowKind::CumeDist, 0) => (vec![], DataType::Float8),
            (WindowKind::Ntile, 1) if is_count(0) => (vec![number], number),
            (WindowKind::Lag | WindowKind::Lead, 1) => (vec![value], value),
            (WindowKind::Lag | WindowKind::Lead, 2) if is_count(1) => (vec![value, number], value),
            (WindowKind::Lag | WindowKind::Lead, 3) if is_count(1) => {
                // The value and the default have one type.
                let common = common_type_of(name, [&arguments[0], &arguments[2]].into_iter())
                    .map_err(|_| none())?;
                (vec![common, number, common], common)
            }
            (WindowKind::FirstValue | WindowKind::LastValue, 1) => (vec![value], value),
            (WindowKind::NthValue, 2) if is_count(1) => (vec![value, number], value),
            (WindowKind::Cluster(how), count)
                if count == how.arguments().len() && fit(how.arguments()) =>
            {
                (how.arguments().to_vec(), number)
            }
            (WindowKind::MarginalRelevance, 2 | 3) if fit(&MMR_ARGUMENTS) => {
                (MMR_ARGUMENTS.to_vec(), DataType::Int8)
            }
            _ => return Err(none()),
        };
        let arguments = arguments.into_iter().zip(expected);
        let arguments = arguments
            .map(|(e, data_type)| self.coerce_exactly(e, data_type))
            .collect::<Result<Vec<_>>>()?;
        Ok((kind, arguments, returns))
    }
}
