//! Finds out whether a view chooses its rows or its values by a masked column (S1).
//!
//! The owner of a view sees the plain value, and may hide other data by it. With the mask in its place, the view could show
//! that data. So masked values may be transformed, and put beside other data, but must not meet it in any other way.

use std::collections::BTreeMap;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateKind, ColumnId, Rel, SetKind, SubqueryKind};
use nodedb_types::Value;

use super::column_name;

/// Functions that put their arguments side by side, or pass one on, so that none decides what another one shows.
const JOINING: [&str; 12] = [
    "ARRAY",
    "ROW",
    "concat",
    "json_build_array",
    "json_build_object",
    "jsonb_build_array",
    "jsonb_build_object",
    "of_row",
    "redacted",
    "row_to_json",
    "to_json",
    "to_jsonb",
];

/// Functions that can choose one part of their argument by another part. Their names begin like this.
const SEARCHING: [&str; 4] = ["@", "jsonb_path", "regexp", "substring"];

/// What a value is computed from.
#[derive(Clone, Copy, Default)]
struct Sources {
    /// The masked column that is examined.
    has_mask: bool,
    /// Any other data, also under another mask.
    has_other: bool,
    /// An aggregate of a group that the masked column has made.
    is_grouped: bool,
    /// Whether some masked values turn into NULL.
    chooses_null: bool,
}

impl Sources {
    fn other() -> Sources {
        Sources {
            has_other: true,
            ..Sources::default()
        }
    }

    fn and(self, more: Sources) -> Sources {
        Sources {
            has_mask: self.has_mask || more.has_mask,
            has_other: self.has_other || more.has_other,
            is_grouped: self.is_grouped || more.is_grouped,
            chooses_null: self.chooses_null || more.chooses_null,
        }
    }

    fn of_all(all: &[Sources]) -> Sources {
        all.iter().copied().fold(Sources::default(), Sources::and)
    }

    fn is_mixed(self) -> bool {
        self.has_mask && self.has_other
    }

    /// Whether the mask can change the value.
    fn depends(self) -> bool {
        self.has_mask || self.is_grouped
    }
}

/// A masked value decides about other data.
struct Choice;

fn refuse_if(chooses: bool) -> Result<(), Choice> {
    if chooses { Err(Choice) } else { Ok(()) }
}

/// Follows one masked column through a query.
struct Flow<'a> {
    masked: ColumnId,
    /// The primary key of the row that has the masked column.
    key: &'a [ColumnId],
    /// All columns but those that are computed from other data alone.
    columns: BTreeMap<ColumnId, Sources>,
}

/// Whether the values of the column `masked` decide which rows or which other values `rel` returns. `key` has the primary
/// key of its scan.
pub(super) fn chooses_by(rel: &Rel, masked: ColumnId, key: &[ColumnId]) -> bool {
    let sources = Sources {
        has_mask: true,
        ..Sources::default()
    };
    let columns = BTreeMap::from([(masked, sources)]);
    Flow {
        masked,
        key,
        columns,
    }
    .follow(rel)
    .is_err()
}

impl Flow<'_> {
    fn of_column(&self, id: ColumnId) -> Sources {
        self.columns.get(&id).copied().unwrap_or(Sources::other())
    }

    fn note(&mut self, id: ColumnId, sources: Sources) {
        if sources.depends() && id != self.masked {
            self.columns.insert(id, sources);
        }
    }

    /// Whether the order of the rows of `rel` can depend on the mask.
    fn is_sorted(&self, rel: &Rel) -> bool {
        let depends = |e: &Expr| e.as_column().is_some_and(|id| self.of_column(id).depends());
        rel.any_operator(&|own| {
            matches!(own, Rel::Sort { .. }) && own.expressions().into_iter().any(|e| e.any(depends))
        })
    }

    /// Fails if the expressions of an operator, which decide about its rows, depend on the mask.
    fn check_conditions(&mut self, rel: &Rel) -> Result<(), Choice> {
        refuse_if(Sources::of_all(&self.of_each(rel.expressions())?).depends())
    }

    fn of_each<'e>(
        &mut self,
        all: impl IntoIterator<Item = &'e Expr>,
    ) -> Result<Vec<Sources>, Choice> {
        all.into_iter().map(|e| self.of(e)).collect()
    }

    fn of(&mut self, e: &Expr) -> Result<Sources, Choice> {
        let mut operands = match e {
            Expr::Column { id, .. } => return Ok(self.of_column(*id)),
            // The body refers to the value without naming it.
            Expr::With(value, body) => {
                let shared =
                    |part: &Expr| matches!(part, Expr::Shared(_)).then(|| (**value).clone());
                let is_masked = self.of(value)?.has_mask;
                if is_masked && !body.any(|part| matches!(part, Expr::With(..))) {
                    return self.of(&(**body).clone().replace(&shared));
                } else {
                    self.of_each(e.children())?
                }
            }
            _ => self.of_each(e.children())?,
        };
        match e {
            Expr::Subquery(own) => {
                self.follow(&own.rel)?;
                match own.kind {
                    SubqueryKind::Exists => operands.push(Sources::other()),
                    _ => operands.extend(own.columns.iter().map(|(id, _)| self.of_column(*id))),
                }
            }
            Expr::Routine { callee, .. }
                if callee.routine.attributes.is_security_definer
                    || !Sources::of_all(&operands).has_mask =>
            {
                operands.push(Sources::other());
            }
            _ => {}
        }
        let mut all = Sources::of_all(&operands);
        refuse_if(chooses(e, &operands))?;
        all.chooses_null |= chooses_null(e, &operands);
        Ok(all)
    }

    /// The sources of an aggregate or a window function. `clauses` choose among the values of its arguments, and
    /// `collects` says that it returns them as they are.
    fn of_call(
        &mut self,
        arguments: &[Expr],
        clauses: Vec<&Expr>,
        (is_filtered, collects): (bool, bool),
    ) -> Result<Sources, Choice> {
        let values = Sources::of_all(&self.of_each(arguments)?);
        let clauses = Sources::of_all(&self.of_each(clauses)?);
        refuse_if(values.is_mixed() && !collects)?;
        refuse_if(clauses.has_mask && (is_filtered || values.has_other))?;
        Ok(values.and(Sources {
            has_other: false,
            ..clauses
        }))
    }

    /// Notes the keys of an aggregation. Returns whether the mask can change its groups.
    fn follow_keys(&mut self, keys: &[(ColumnId, Expr)], has_sets: bool) -> Result<bool, Choice> {
        let is_key = |id: &ColumnId| keys.iter().any(|(_, e)| e.as_column() == Some(*id));
        let is_determined = !has_sets && !self.key.is_empty() && self.key.iter().all(is_key);
        let mut is_grouped = false;
        for (id, e) in keys {
            let sources = self.of(e)?;
            is_grouped |=
                sources.depends() && !(is_determined && e.as_column() == Some(self.masked));
            self.note(*id, sources);
        }
        Ok(is_grouped)
    }

    /// Notes the columns of `rel` that are computed from the mask.
    fn follow(&mut self, rel: &Rel) -> Result<(), Choice> {
        for input in rel.inputs() {
            self.follow(input)?;
        }
        match rel {
            Rel::Project { expressions, .. } => {
                for (id, e) in expressions {
                    let sources = self.of(e)?;
                    self.note(*id, sources);
                    // A constant mask has no data to show.
                    if !sources.has_other && column_name(e).is_some() {
                        self.columns.entry(*id).or_insert(sources);
                    }
                }
            }
            Rel::Aggregate {
                keys,
                sets,
                aggregates,
                ..
            } => {
                let is_grouped = self.follow_keys(keys, sets.is_some())?;
                for (id, call) in aggregates {
                    let order = call.order.iter().map(|key| &key.expr);
                    let clauses = order.chain(&call.filter).collect();
                    let form = (call.filter.is_some(), collects(&call.kind));
                    let mut own = self.of_call(&call.arguments, clauses, form)?;
                    own.is_grouped |= is_grouped;
                    own.has_other |= !own.has_mask;
                    self.note(*id, own);
                }
            }
            Rel::Window { input, calls } => {
                for (id, call) in calls {
                    refuse_if(call.order.is_empty() && self.is_sorted(input))?;
                    let order = call.order.iter().map(|key| &key.expr);
                    let clauses = order.chain(&call.partition).chain(&call.filter).collect();
                    let form = (call.filter.is_some(), false);
                    let own = self.of_call(&call.arguments, clauses, form)?;
                    self.note(*id, own);
                }
            }
            Rel::Limit { input, .. }
            | Rel::Distinct {
                input, on: Some(_), ..
            } if !rel.is_barrier() => {
                refuse_if(self.is_sorted(input))?;
                self.check_conditions(rel)?;
            }
            Rel::Sort { .. } => drop(self.of_each(rel.expressions())?),
            _ => {
                self.check_conditions(rel)?;
                self.pass_on(rel)?;
            }
        }
        Ok(())
    }

    /// Notes the columns to which an operator such as a union gives new ids.
    fn pass_on(&mut self, rel: &Rel) -> Result<(), Choice> {
        let inputs = Vec::from_iter(rel.inputs().into_iter().map(Rel::columns));
        match rel {
            Rel::SetOperation { .. } | Rel::Recursive { .. } => {}
            // Their inputs are the vertices and edges of a graph.
            Rel::Walk(_) | Rel::Algorithm { .. } => {
                return refuse_if(
                    inputs
                        .iter()
                        .flatten()
                        .any(|own| self.of_column(own.0).depends()),
                );
            }
            _ => return Ok(()),
        }
        for (at, (id, _)) in rel.columns().into_iter().enumerate() {
            let given = inputs.iter().filter_map(|columns| columns.get(at));
            let masked = given
                .map(|(own, _)| self.of_column(*own))
                .filter(|own| own.depends());
            let sources = masked.fold(Sources::default(), Sources::and);
            let is_union = matches!(
                rel,
                Rel::SetOperation {
                    kind: SetKind::Union,
                    ..
                }
            );
            refuse_if(sources.depends() && !is_union)?;
            self.note(id, sources);
        }
        Ok(())
    }
}

fn collects(kind: &AggregateKind) -> bool {
    use AggregateKind as K;
    matches!(
        kind,
        K::ArrayAgg
            | K::JsonAgg
            | K::JsonbAgg
            | K::JsonObjectAgg
            | K::JsonbObjectAgg
            | K::StringAgg
    )
}

/// The sources of the conditions of a `CASE`, and those of its results. `operands` has them in the order of the text.
fn of_case(operands: &[Sources]) -> (Sources, Sources) {
    let (mut conditions, mut results) = (Sources::default(), Sources::default());
    for (at, own) in operands.iter().enumerate() {
        if at % 2 == 0 && at + 1 < operands.len() {
            conditions = conditions.and(*own);
        } else {
            results = results.and(*own);
        }
    }
    (conditions, results)
}

/// Whether the mask decides what the top node of an expression shows of other data. `operands` has the sources of its operands.
fn chooses(e: &Expr, operands: &[Sources]) -> bool {
    let all = Sources::of_all(operands);
    // Whether an operand that `decides` has the mask, and another one has other data.
    let mixes = |decides: &dyn Fn(usize) -> bool| {
        let others = operands.iter().filter(|own| own.has_other).count();
        let mut each = operands.iter().enumerate();
        each.any(|(at, own)| own.has_mask && others > usize::from(own.has_other) && decides(at))
    };
    match e {
        Expr::Case { .. } => {
            let (conditions, results) = of_case(operands);
            conditions.is_mixed() || conditions.depends() && results.has_other
        }
        Expr::Coalesce(..) => mixes(&|at| at + 1 < operands.len()),
        Expr::Subquery(own) => own.operand.is_some() && all.is_mixed(),
        Expr::Routine { .. } => all.is_mixed(),
        Expr::Call { function, .. } => match function.name {
            "format" | "concat_ws" => mixes(&|at| at == 0),
            // A NULL hides the other operand.
            "||" => mixes(&|at| operands[at].chooses_null),
            name if SEARCHING.iter().any(|start| name.starts_with(start)) => all.is_mixed(),
            name => !JOINING.contains(&name) && mixes(&|_| true),
        },
        _ => mixes(&|_| true),
    }
}

/// Whether the top node of an expression can give NULL for some masked values and not for others.
fn chooses_null(e: &Expr, operands: &[Sources]) -> bool {
    let has_mask = Sources::of_all(operands).has_mask;
    match e {
        Expr::Case { .. } => {
            let is_null = |own: &Expr| own.constant().is_some_and(Value::is_null);
            of_case(operands).0.has_mask && e.any(is_null)
        }
        Expr::Call { function, .. } => has_mask && function.name == "nullif",
        Expr::Routine { .. } => has_mask,
        _ => false,
    }
}
