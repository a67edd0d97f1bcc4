//! Evaluates index predicates on single values, in place of the indexes.

use nodedb_bridge::op::{IndexOp, ordered};
use nodedb_types::Value;

pub(super) fn test(op: &IndexOp, value: &Value) -> Option<bool> {
    use std::ops::Bound;
    let order = |other: &Value| nodedb_expr::function::compare::order(value, other).unwrap();
    match op {
        IndexOp::Ordered(ordered::Op::IsNull) => Some(value.is_null()),
        IndexOp::Ordered(ordered::Op::Leading(leading)) => Some(
            leading
                .ranges
                .contains(&nodedb_types::key::of(value).unwrap()),
        ),
        _ if value.is_null() => None,
        IndexOp::Ordered(ordered::Op::In(values)) => Some(values.iter().any(|v| order(v).is_eq())),
        IndexOp::Ordered(ordered::Op::Listed(list)) => {
            let bytes = nodedb_types::key::of(value).unwrap();
            Some(list.bytes().iter().any(|listed| *listed == *bytes))
        }
        IndexOp::Ordered(ordered::Op::Range { low, high }) => {
            let above = match low {
                Bound::Included(v) => order(v).is_ge(),
                Bound::Excluded(v) => order(v).is_gt(),
                Bound::Unbounded => true,
            };
            let below = match high {
                Bound::Included(v) => order(v).is_le(),
                Bound::Excluded(v) => order(v).is_lt(),
                Bound::Unbounded => true,
            };
            Some(above && below)
        }
        IndexOp::Text(op) => {
            let Value::Text(text) = value else {
                return None;
            };
            let nodedb_bridge::op::text::Query::Word(word) = &*op.query else {
                panic!("the fake knows single words only");
            };
            Some(text.to_lowercase() == *word)
        }
        // The engines that these tests do not ask.
        other => panic!("the fake does not know {other:?}"),
    }
}
