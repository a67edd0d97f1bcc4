//! Enums: logical types whose values are numbers with a label each.
//!
//! The numbers ascend in the order of the labels and have wide gaps. A new label takes a number in a gap, so stored
//! values and indexes do not change, and a core sorts them as any `int8`. When a gap is used up, the labels around it
//! get new numbers, and the tables that have the type are rewritten.

use std::hash::{Hash, Hasher};
use std::sync::{Arc, PoisonError, RwLock};

use super::registry::{self, Body, Handle, Pin};
use super::{DataType, Datum, LogicalType, Storage};
use crate::failure::{Failure, Result};
use crate::limits::{ENUM_LABELS_MAX, NAME_BYTES_MAX};
use crate::name::RelationName;
use crate::sqlstate::SqlState;
use crate::value::Value;

/// Between the numbers of labels that are added at either end.
const GAP: i64 = 1 << 48;
/// A label between two others is at most so far from the first. Labels are mostly added one after the other, and this
/// leaves room for thousands of them.
const INNER_GAP: i64 = 1 << 36;
/// The least distance between labels that have been renumbered.
const RENUMBERED_GAP: i64 = 1 << 32;

/// A handle to one version of an enum's labels. All handles compare equal, so an enum stays the same type when its
/// labels change.
#[derive(Clone, Copy, Eq, Debug)]
pub struct Version(pub(super) Handle);

impl PartialEq for Version {
    fn eq(&self, _: &Version) -> bool {
        true
    }
}

impl Hash for Version {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Label {
    /// The integer that represents this enum label in rows and indexes. The numbers ascend in the labels' sort order.
    pub number: i64,
    pub text: Arc<str>,
}

#[derive(Debug)]
pub(super) struct Labels {
    /// By number.
    all: Arc<[Label]>,
    /// Positions in `all`, by text.
    by_text: Vec<usize>,
    /// The labels of the newest version of the enum. They are needed because a statement can read a row that was written
    /// after it was bound.
    newest: Arc<RwLock<Arc<[Label]>>>,
    /// The numbers that renumbered labels had in the previous version, sorted. The rewrite of a table reads them.
    former: Vec<Label>,
}

impl Labels {
    pub(super) fn bytes(&self) -> usize {
        self.all.len() * (size_of::<Label>() + size_of::<usize>() + NAME_BYTES_MAX)
    }
}

/// The definition of a SQL enum type: its OID, name and labels. It is immutable, so `ALTER TYPE` creates a new one.
#[derive(Clone, PartialEq, Debug)]
pub struct Enum(Pin);

impl Enum {
    /// Creates the definition of a new enum type, and adds it to the process-wide type registry. `labels` must be
    /// sorted by `Label::number`.
    pub fn new(oid: u32, name: RelationName, labels: Vec<Label>) -> Enum {
        Enum::registered(oid, name, labels.into(), Arc::default(), Vec::new())
    }

    fn registered(
        oid: u32,
        name: RelationName,
        all: Arc<[Label]>,
        newest: Arc<RwLock<Arc<[Label]>>>,
        former: Vec<Label>,
    ) -> Enum {
        let mut by_text: Vec<usize> = (0..all.len()).collect();
        by_text.sort_by_key(|at| &all[*at].text);
        *newest.write().unwrap_or_else(PoisonError::into_inner) = all.clone();
        let labels = Labels {
            all,
            by_text,
            newest,
            former,
        };
        Enum(registry::register(oid, Some(name), Body::Enum(labels)))
    }

    /// Creates and registers a new definition of this enum type, for `ALTER TYPE`. It keeps the OID, and has the given
    /// `name` and `labels`.
    #[must_use]
    pub fn changed(&self, name: RelationName, labels: Vec<Label>) -> Enum {
        let newest = self.own().newest.clone();
        let is_gone = |old: &&Label| {
            let found = labels.binary_search_by_key(&old.number, |label| label.number);
            found.is_err()
        };
        let former = self.labels().iter().filter(is_gone).cloned().collect();
        Enum::registered(self.0.0.oid, name, labels.into(), newest, former)
    }

    /// The labels that the change which made this version has renumbered, with their old numbers.
    pub fn renumbered(&self) -> &[Label] {
        &self.own().former
    }

    /// Returns the definition of an enum type. `None` for other types, and for an enum known only by its OID.
    pub fn of(data_type: DataType) -> Option<Enum> {
        match data_type {
            DataType::Logical(_) => data_type.pin().map(Enum),
            _ => None,
        }
    }

    fn own(&self) -> &Labels {
        match &self.0.0.body {
            Body::Enum(labels) => labels,
            Body::Row(_) => unreachable!("the handle of an enum has labels"),
        }
    }

    fn logical_type(&self) -> LogicalType {
        LogicalType {
            oid: self.0.0.oid,
            storage: Storage::Enum(Version(self.0.0.handle)),
        }
    }

    pub fn data_type(&self) -> DataType {
        DataType::Logical(self.logical_type())
    }

    /// The enum's labels, in sort order.
    pub fn labels(&self) -> &[Label] {
        &self.own().all
    }

    pub fn value(&self, label: &Label) -> Value {
        self.logical_type().value(Datum::Int8(label.number))
    }

    /// The position of a label in [`Enum::labels`].
    pub fn position(&self, text: &str) -> Option<usize> {
        let Labels { all, by_text, .. } = self.own();
        let found = by_text.binary_search_by(|at| (*all[*at].text).cmp(text));
        found.ok().map(|at| by_text[at])
    }

    /// Converts a label to its enum value. Fails with 22P02 if the enum has no such label.
    pub(super) fn input(&self, text: &str) -> Result<Value> {
        let Some(at) = self.position(text) else {
            let name = self.data_type().name();
            let message = format!("invalid input value for enum {name}: \"{text}\"");
            return Err(Failure::new(SqlState::InvalidTextRepresentation, message));
        };
        Ok(self.value(&self.labels()[at]))
    }

    /// The label of a stored value.
    pub(super) fn text(&self, number: i64) -> Option<Arc<str>> {
        let find = |labels: &[Label]| {
            let at = labels.binary_search_by_key(&number, |label| label.number);
            at.ok().map(|at| labels[at].text.clone())
        };
        let newest = &self.own().newest;
        find(self.labels())
            .or_else(|| find(self.renumbered()))
            .or_else(|| find(&newest.read().unwrap_or_else(PoisonError::into_inner)))
    }
}

impl Label {
    /// Checks that `text` is short enough to be an enum label. Fails with 42602 otherwise.
    pub fn check(text: &str) -> Result<()> {
        if text.len() <= NAME_BYTES_MAX {
            return Ok(());
        }
        let message = format!("invalid enum label \"{text}\"");
        let detail = format!("Labels must be {NAME_BYTES_MAX} bytes or less.");
        Err(Failure::new(SqlState::InvalidName, message).with_detail(detail))
    }

    /// Inserts an enum label at position `at`, with a stored number between those of its neighbours. If no such number
    /// is free, the labels around it get new numbers. Fails with 54000 if there are too many labels.
    pub fn insert(labels: &mut Vec<Label>, at: usize, text: &str) -> Result<()> {
        Label::check(text)?;
        if labels.len() >= ENUM_LABELS_MAX {
            let message = format!("an enum can have at most {ENUM_LABELS_MAX} labels");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let before = at.checked_sub(1).map(|at| labels[at].number);
        let number = match (before, labels.get(at).map(|label| label.number)) {
            (None, None) => 0,
            (Some(last), None) => last + GAP,
            (None, Some(first)) => first - GAP,
            (Some(low), Some(high)) if high - low > 1 => low + INNER_GAP.min((high - low) / 2),
            _ => {
                renumber_around(labels, at);
                labels[at - 1].number.midpoint(labels[at].number)
            }
        };
        let text = text.into();
        labels.insert(at, Label { number, text });
        Ok(())
    }
}

/// Spreads the labels around the gap before position `at` evenly. It moves as few as possible. No label gets a number
/// that one had before, so an old stored value keeps its meaning.
fn renumber_around(labels: &mut [Label], at: usize) {
    let taken = Vec::from_iter(labels.iter().map(|label| label.number));
    let (mut start, mut end) = (at, at);
    let (low, step) = loop {
        (start, end) = (start.saturating_sub(1), taken.len().min(end + 1));
        let low = start.checked_sub(1).map_or(taken[0] - GAP, |at| taken[at]);
        let high = taken.get(end).copied().unwrap_or(taken[end - 1] + GAP);
        let step = (high - low) / (end - start + 1) as i64;
        if step >= RENUMBERED_GAP {
            break (low, step);
        }
    };
    for (place, label) in (1..).zip(&mut labels[start..end]) {
        label.number = low + place * step;
        while taken.binary_search(&label.number).is_ok() {
            label.number += 1;
        }
    }
}

impl LogicalType {
    /// Creates an enum type from its OID alone, without the labels from the catalog. This is enough for a core, which
    /// stores and compares enum values as integers.
    pub fn unlinked_enum(oid: u32) -> LogicalType {
        LogicalType {
            oid,
            storage: Storage::Enum(Version(Handle::NONE)),
        }
    }
}

const _: () = assert!((ENUM_LABELS_MAX as i64) < i64::MAX / GAP / 4);
const _: () = assert!((ENUM_LABELS_MAX as i64 + 1) * RENUMBERED_GAP <= GAP);
