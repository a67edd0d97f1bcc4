//! Writes the results of `jsonb_build_object`, `jsonb_build_array` and `jsonb_agg` from stored values into one buffer.
//!
//! Each part is written in its canonical form, so the whole needs no normalization. Nested constructors write into the buffer
//! of the outermost. An object whose keys are not distinct constants is left to its kernel.

use nodedb_bridge::op::seek::ByteRange;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateCall, AggregateKind};
use nodedb_types::datatype::table::json::check_depth;
use nodedb_types::row::ValueRef;
use nodedb_types::{Value, json, key};

use super::values::STORE_BYTES_MAX;
use super::{Row, Run};
use crate::run::collect::write_jsonb;
use crate::run::small::{Outcome, within};

const OBJECT: &str = "jsonb_build_object";
const ARRAY: &str = "jsonb_build_array";
/// The most members of an object that is written here. Their order is kept on the stack.
const MEMBERS_MAX: usize = 50;
/// The bytes of a document that count for a unit of work.
const BYTES_PER_UNIT: usize = 16;

/// Returns the arguments of an expression if it calls the built-in function `name`.
fn arguments_of<'e>(e: &'e Expr, name: &str) -> Option<&'e [Expr]> {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if function.name == name => Some(&arguments[..]),
        _ => None,
    }
}

pub(super) fn is_constructor(e: &Expr) -> bool {
    arguments_of(e, OBJECT).is_some() || arguments_of(e, ARRAY).is_some()
}

/// Whether [`Run::set_list`] computes an aggregate call.
pub(super) fn is_written(call: &AggregateCall) -> bool {
    let mut types = call.order.iter().map(|own| own.expr.data_type());
    call.kind == AggregateKind::JsonbAgg
        && !call.distinct
        && types.all(|of| key::is_key_type(&of) && key::is_in_order(&of))
}

/// Returns the keys of an object in their canonical order, each with the position of its value in `arguments`. Returns
/// `None` unless the keys are distinct constant texts that fit into `room`.
fn members<'e, 'r>(
    arguments: &'e [Expr],
    room: &'r mut [(&'e str, usize)],
) -> Option<&'r [(&'e str, usize)]> {
    if !arguments.len().is_multiple_of(2) {
        return None;
    }
    let members = room.get_mut(..arguments.len() / 2)?;
    for (at, member) in members.iter_mut().enumerate() {
        let Expr::Constant(Value::Text(name), _) = &arguments[2 * at] else {
            return None;
        };
        *member = (name.as_str(), 2 * at + 1);
    }
    members.sort_unstable_by(|a, b| json::key_order(a.0, b.0));
    let are_distinct = members.is_sorted_by(|a, b| json::key_order(a.0, b.0).is_lt());
    are_distinct.then_some(&*members)
}

impl Run<'_> {
    /// Fills a slot with the canonical text that `write` appends to an empty buffer.
    pub(super) fn set_document(
        &self,
        row: Row,
        slot: usize,
        write: impl FnOnce(&mut String) -> Outcome<()>,
    ) -> Outcome<()> {
        let mut text = std::mem::take(&mut self.store.borrow_mut().document);
        write(&mut text)?;
        self.worked(text.len() / BYTES_PER_UNIT)?;
        check_depth(&text)?;
        let mut store = self.store.borrow_mut();
        let start = store.append(text.as_bytes())?;
        store.set_cell(row, slot, Some(ByteRange::new(start, start + text.len())));
        text.clear();
        store.document = text;
        Ok(())
    }

    /// Fills a slot of `target` with the result of `jsonb_agg` for `group`.
    pub(super) fn set_list(
        &self,
        target: Row,
        slot: usize,
        call: &AggregateCall,
        group: &[Row],
    ) -> Outcome<()> {
        if group.is_empty() {
            return self.set(target, slot, Value::Null);
        }
        let mut rows = self.new_list(group);
        if !call.order.is_empty() {
            self.sort(&mut rows, &call.order)?;
        }
        let elements = rows.iter().map(|row| (&call.arguments[0], *row));
        self.set_document(target, slot, |out| self.write_array(elements, out))?;
        self.recycle(rows);
        Ok(())
    }

    fn write_array<'e>(
        &self,
        elements: impl Iterator<Item = (&'e Expr, Row)>,
        out: &mut String,
    ) -> Outcome<()> {
        out.push('[');
        for (at, (e, row)) in elements.enumerate() {
            if at > 0 {
                out.push_str(", ");
            }
            self.write_json(e, row, out)?;
        }
        out.push(']');
        Ok(())
    }

    /// Appends the value of an expression for `row` as `jsonb`. NULL becomes `null`.
    pub(super) fn write_json(&self, e: &Expr, row: Row, out: &mut String) -> Outcome<()> {
        self.worked(1)?;
        within(out.len(), STORE_BYTES_MAX)?;
        if let Expr::Column { id, .. } = e {
            return self.write_slot(row, id.0 as usize, out);
        }
        if let Some(arguments) = arguments_of(e, ARRAY) {
            return self.write_array(arguments.iter().map(|own| (own, row)), out);
        }
        if let Some(arguments) = arguments_of(e, OBJECT)
            && let Some(sorted) = members(arguments, &mut [("", 0); MEMBERS_MAX])
        {
            out.push('{');
            for (at, (name, position)) in sorted.iter().enumerate() {
                if at > 0 {
                    out.push_str(", ");
                }
                json::quote(name, out);
                out.push_str(": ");
                self.write_json(&arguments[*position], row, out)?;
            }
            out.push('}');
            return Ok(());
        }
        Ok(write_jsonb(&self.evaluate(e, row)?, out)?)
    }

    fn write_slot(&self, row: Row, slot: usize, out: &mut String) -> Outcome<()> {
        let store = self.store.borrow();
        let value = match store.bytes(row, slot) {
            Some(stored) => ValueRef::read(stored, &self.plan.types[slot])?,
            None => ValueRef::Null,
        };
        match value {
            ValueRef::Text(text) => json::quote(text, out),
            ValueRef::Jsonb(text) => out.push_str(text),
            other => write_jsonb(&other.to_owned(), out)?,
        }
        Ok(())
    }
}
