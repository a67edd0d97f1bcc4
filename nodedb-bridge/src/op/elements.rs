//! Contract of the inverted index over the elements of JSON arrays (`gin`).

use nodedb_types::schema::{Collection, Index};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Call, Contract, IndexOp, IndexOptions, shown};

/// `column @> value`, of a value that is neither an array nor an object.
#[derive(Debug, Clone, PartialEq)]
pub struct Op {
    pub value: Value,
}

pub static CONTRACT: Contract = Contract {
    method: "gin",
    aliases: &[],
    sorts: false,
    check_index,
    predicate,
    both: |_, _| None,
    rank: |_, _, _| Ok(None),
};

impl Op {
    /// As SQL says it.
    pub(super) fn show(&self, columns: &[&str]) -> String {
        format!("{} @> {}", columns.join(", "), shown(&self.value))
    }
}

fn check_index(collection: &Collection, index: &Index) -> Result<IndexOptions> {
    let [column] = index.columns[..] else {
        return Err(Failure::unsupported("a gin index over several columns"));
    };
    let data_type = &collection.columns[column].data_type;
    if *data_type != DataType::Jsonb {
        return Err(Failure::unsupported(format!(
            "a gin index over type {}",
            data_type.name()
        )));
    }
    match index.operator_class.as_deref() {
        None | Some("jsonb_ops") => {}
        Some(class) => {
            return Err(Failure::unsupported(format!(
                "operator class \"{class}\" of a gin index"
            )));
        }
    }
    match index.options.first() {
        None => Ok(Vec::new()),
        Some((name, _)) => Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("unrecognized parameter \"{name}\""),
        )),
    }
}

/// Whether canonical text is a value without parts.
pub fn is_scalar(text: &str) -> bool {
    !text.starts_with(['{', '['])
}

fn predicate(_: &Collection, index: &Index, call: &Call) -> Result<Option<IndexOp>> {
    Ok(match (&*call.name, &call.arguments[..]) {
        (
            "@>",
            [
                Argument::Column(column),
                Argument::Constant(Value::Jsonb(text)),
            ],
        ) if index.columns == [*column] && is_scalar(text) => {
            let value = Value::Jsonb(text.clone());
            Some(IndexOp::Elements(Op { value }))
        }
        _ => None,
    })
}
