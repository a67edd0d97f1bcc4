//! Finds out whether a view chooses its rows or its values by a masked column (S1).
//!
//! The owner of a view sees the plain value, and may hide other data by it. With the mask in its place, the view could show
//! that data. So masked values may be transformed, and put beside other data, but must not meet it in any other way.

use std::collections::BTreeMap;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateKind, ColumnId, Rel, SetKind};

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

/// What a value is computed from.
#[derive(Clone, Copy, Default)]
struct Sources {
    has_mask: bool,
    has_other: bool,
}

impl Sources {
    const OTHER: Sources = Sources {
        has_mask: false,
        has_other: true,
    };

    fn and(self, more: Sources) -> Sources {
        Sources {
            has_mask: self.has_mask || more.has_mask,
            has_other: self.has_other || more.has_other,
        }
    }

    fn of_all(all: &[Sources]) -> Sources {
        all.iter().copied().fold(Sources::default(), Sources::and)
    }

    fn is_mixed(self) -> bool {
        self.has_mask && self.has_other
    }
}

/// A masked value decides about other data.
struct Choice;

fn refuse_if(chooses: bool) -> Result<(), Choice> {
    if chooses { Err(Choice) } else { Ok(()) }
}

/// The columns that are computed from masks.
struct Flow(BTreeMap<ColumnId, Sources>);

/// Whether the values of the columns `masked` decide which rows or which other values `rel` returns.
pub(super) fn chooses_by(rel: &Rel, masked: impl IntoIterator<Item = ColumnId>) -> bool {
    let sources = Sources {
        has_mask: true,
        has_other: false,
    };
    let columns = masked.into_iter().map(|id| (id, sources));
    Flow(columns.collect()).follow(rel).is_err()
}

impl Flow {
    fn of_column(&self, id: ColumnId) -> Sources {
        self.0.get(&id).copied().unwrap_or(Sources::OTHER)
    }

    fn note(&mut self, id: ColumnId, sources: Sources) {
        if sources.has_mask {
            self.0.insert(id, sources);
        }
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
                match is_masked && !body.any(|part| matches!(part, Expr::With(..))) {
                    true => return self.of(&(**body).clone().replace(&shared)),
                    false => self.of_each(e.children())?,
                }
            }
            _ => self.of_each(e.children())?,
        };
        match e {
            Expr::Subquery(own) => {
                self.follow(&own.rel)?;
                operands.extend(own.columns.iter().map(|(id, _)| self.of_column(*id)));
            }
            Expr::Routine { .. } if !Sources::of_all(&operands).has_mask => {
                operands.push(Sources::OTHER);
            }
            _ => {}
        }
        let all = Sources::of_all(&operands);
        refuse_if(all.is_mixed() && !joins(e, &operands))?;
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
        let has_mask = Sources::of_all(&self.of_each(clauses)?).has_mask;
        refuse_if(values.is_mixed() && !collects || has_mask && (is_filtered || values.has_other))?;
        Ok(values.and(Sources {
            has_mask,
            has_other: false,
        }))
    }

    /// Notes the columns of `rel` that are computed from masks.
    fn follow(&mut self, rel: &Rel) -> Result<(), Choice> {
        for input in rel.inputs() {
            self.follow(input)?;
        }
        match rel {
            Rel::Project { expressions, .. } => {
                for (id, e) in expressions {
                    let sources = self.of(e)?;
                    self.note(*id, sources);
                }
            }
            Rel::Aggregate {
                keys, aggregates, ..
            } => {
                let mut groups = Sources::default();
                for (id, e) in keys {
                    let sources = self.of(e)?;
                    groups.has_mask |= sources.has_mask;
                    self.note(*id, sources);
                }
                for (id, call) in aggregates {
                    let order = call.order.iter().map(|key| &key.expr);
                    let clauses = order.chain(&call.filter).collect();
                    let form = (call.filter.is_some(), collects(&call.kind));
                    let own = self.of_call(&call.arguments, clauses, form)?;
                    // The aggregates of a group that a mask has made count as computed from it.
                    self.note(*id, if own.has_mask { own } else { groups });
                }
            }
            Rel::Window { calls, .. } => {
                for (id, call) in calls {
                    let order = call.order.iter().map(|key| &key.expr);
                    let clauses = order.chain(&call.partition).chain(&call.filter).collect();
                    let form = (call.filter.is_some(), false);
                    let own = self.of_call(&call.arguments, clauses, form)?;
                    self.note(*id, own);
                }
            }
            Rel::Limit { input, .. } if !rel.is_barrier() => {
                let reads = |e: &Expr| {
                    e.any(|part| part.as_column().is_some_and(|id| self.0.contains_key(&id)))
                };
                refuse_if(input.any_operator(&|own| {
                    matches!(own, Rel::Sort { .. }) && own.expressions().into_iter().any(reads)
                }))?;
                refuse_if(Sources::of_all(&self.of_each(rel.expressions())?).has_mask)?;
            }
            Rel::Sort { .. } => drop(self.of_each(rel.expressions())?),
            // The expressions of all other operators decide about rows.
            _ => {
                refuse_if(Sources::of_all(&self.of_each(rel.expressions())?).has_mask)?;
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
                        .any(|own| self.0.contains_key(&own.0)),
                );
            }
            _ => return Ok(()),
        }
        for (at, (id, _)) in rel.columns().into_iter().enumerate() {
            let given = inputs.iter().filter_map(|columns| columns.get(at));
            let masked = given.filter_map(|(own, _)| self.0.get(own).copied());
            let sources = masked.fold(Sources::default(), Sources::and);
            let is_union = matches!(
                rel,
                Rel::SetOperation {
                    kind: SetKind::Union,
                    ..
                }
            );
            refuse_if(sources.has_mask && !is_union)?;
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

/// Whether the top node of an expression only puts the values of its operands together, or chooses by unmasked ones.
fn joins(e: &Expr, operands: &[Sources]) -> bool {
    let last = operands.len().saturating_sub(1);
    let mut masked = (0..operands.len()).filter(|at| operands[*at].has_mask);
    match e {
        Expr::Case { .. } => masked.all(|at| at % 2 == 1 || at == last),
        Expr::Coalesce(..) => masked.all(|at| at == last),
        Expr::Cast { .. } => true,
        Expr::Subquery(own) => own.operand.is_none(),
        Expr::Call {
            function,
            arguments,
            ..
        } => match function.name {
            "format" | "concat_ws" => masked.all(|at| at > 0),
            // A NULL hides the other operand.
            "||" => masked.all(|at| operands[at].has_other || !can_choose_null(&arguments[at])),
            name => JOINING.contains(&name),
        },
        _ => false,
    }
}

fn can_choose_null(e: &Expr) -> bool {
    e.any(|part| match part {
        Expr::Call { function, .. } => function.name == "nullif",
        other => matches!(
            other,
            Expr::Case { .. } | Expr::Routine { .. } | Expr::Subquery(_)
        ),
    })
}
