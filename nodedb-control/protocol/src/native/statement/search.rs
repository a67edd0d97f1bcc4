//! The syntax trees of fusion, computed columns and `EXPLAIN WHY`, and the accuracy that a request asks for.

use nodedb_query::settings::accuracy::Accuracy;
use nodedb_types::wire::{self, Computed, Fusion, Request};
use nodedb_types::{Failure, Result, SqlState, Value};
use sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArgOperator, Statement, WindowSpec, WindowType,
};

use super::{Builder, column, function};

/// Returns the search accuracy that a request specifies, which overrides the session's settings. Fails with 22023 for a
/// value that `SET` would refuse.
pub(in crate::native) fn accuracy(request: &Request) -> Result<Option<Accuracy>> {
    let Request::Query(query) = request else {
        return Ok(None);
    };
    let (accuracy, message) = match query.options.accuracy {
        None => return Ok(None),
        Some(wire::Accuracy::Recall(recall)) => (
            Accuracy::of_recall(recall as f32),
            "the recall must be above 0 and at most 1",
        ),
        Some(wire::Accuracy::EfSearch(ef)) => {
            (Accuracy::of_ef(ef), "ef_search must be between 1 and 1000")
        }
    };
    let invalid = || Failure::new(SqlState::InvalidParameterValue, message);
    accuracy.map(Some).ok_or_else(invalid)
}

fn unnamed(argument: Expr) -> FunctionArg {
    FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))
}

fn count(rows: u64) -> Value {
    Value::Int8(i64::try_from(rows).unwrap_or(i64::MAX))
}

/// `name(arguments) OVER ()`.
fn over_all_rows(name: &str, arguments: Vec<FunctionArg>) -> Expr {
    let mut call = function(name, arguments);
    if let Expr::Function(call) = &mut call {
        call.over = Some(WindowType::WindowSpec(WindowSpec {
            window_name: None,
            partition_by: Vec::new(),
            order_by: Vec::new(),
            window_frame: None,
        }));
    }
    call
}

impl Builder {
    pub(super) fn fusion(&mut self, collection: &str, fusion: Fusion) -> Result<Expr> {
        let (mut arguments, mut weights) = (Vec::new(), Vec::new());
        for ranking in fusion.rankings {
            let ranked = self.call(collection, &ranking.name, ranking.arguments)?;
            arguments.push(unnamed(ranked));
            weights.push(ranking.weight);
        }
        let options = [
            ("weights", Value::from(weights)),
            ("k", fusion.k.into()),
            ("strength", Value::Bool(!fusion.is_by_ranks)),
            ("depth", fusion.depth.map_or(Value::Null, count)),
        ];
        for (name, value) in options {
            arguments.push(FunctionArg::ExprNamed {
                name: column(name),
                arg: FunctionArgExpr::Expr(self.parameter(value)),
                operator: FunctionArgOperator::RightArrow,
            });
        }
        Ok(function("rrf", arguments))
    }

    pub(super) fn computed(&mut self, collection: &str, computed: Computed) -> Result<Expr> {
        Ok(match computed {
            Computed::Call { name, arguments } => self.call(collection, &name, arguments)?,
            Computed::Facet {
                column: name,
                limit,
            } => {
                let limit = self.parameter(limit.map_or(Value::Null, count));
                over_all_rows("facet", vec![unnamed(column(&name)), unnamed(limit)])
            }
            Computed::Total => {
                let all = FunctionArg::Unnamed(FunctionArgExpr::Wildcard);
                over_all_rows("count", vec![all])
            }
        })
    }

    pub(super) fn explain_why(&mut self, key: Vec<Value>, query: Statement) -> Statement {
        let key = key.into_iter().map(|value| self.parameter(value));
        nodedb_sql::extension::explain_why(Expr::Tuple(key.collect()), query)
    }
}
