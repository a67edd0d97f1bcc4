//! Tells whether two peers mean the same column by a name.
//!
//! A column's id is its name, and the number of columns that have had this name before. Each table stores the names that its
//! columns have given up. Peers that run the same migrations get the same ids, whenever they run them. A table that was
//! created with the outcome of a migration lacks its record, so such a record does not count against it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Wanted;

/// A name that a column has given up, because it was renamed or dropped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerName {
    pub name: String,
    /// The commit timestamp of the change.
    pub until: u64,
    /// The column's present name. `None` if it was dropped.
    pub renamed: Option<String>,
}

impl Wanted {
    /// Returns the names that mean one column in this table, and another in `other`.
    pub fn disputed<'a>(&'a self, other: &'a Wanted) -> BTreeSet<&'a str> {
        self.ahead_of(other).chain(other.ahead_of(self)).collect()
    }

    /// Returns the names that have passed to another column more often here than in `other`.
    fn ahead_of<'a>(&'a self, other: &'a Wanted) -> impl Iterator<Item = &'a str> {
        let former = BTreeSet::from_iter(self.former.iter().map(|own| &*own.name));
        let theirs = other.key.iter().chain(&other.columns);
        let theirs = BTreeSet::from_iter(theirs.map(|own| &*own.name));
        // A name that is new to this table shows whether the other one has the outcome of a rename.
        let has_outcome = |own: &FormerName| {
            let new = own.renamed.as_deref().filter(|new| !former.contains(new));
            new.map(|new| theirs.contains(new))
        };
        let mut counts = BTreeMap::<&str, usize>::new();
        for own in &other.former {
            *counts.entry(&own.name).or_default() += 1;
        }
        let mut ahead = Vec::new();
        for own in &self.former {
            match counts.get_mut(&*own.name) {
                Some(count) if *count > 0 => *count -= 1,
                _ => ahead.push(own),
            }
        }
        let lacking = ahead.iter().filter(|own| has_outcome(own) == Some(false));
        let has_all_before = lacking.map(|own| own.until).fold(other.since, u64::min);
        ahead.retain(|own| !has_outcome(own).unwrap_or(own.until < has_all_before));
        ahead.into_iter().map(|own| &*own.name)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Column;
    use super::*;

    /// `former` has changes at the time 10: `a>b` is a rename, and `a` a drop.
    fn table(since: u64, columns: &str, former: &str) -> Wanted {
        let column = |name: &str| Column {
            name: name.to_owned(),
            data_type: "text".to_owned(),
            is_counter: false,
        };
        let change = |text: &str| FormerName {
            name: text[..1].to_owned(),
            until: 10,
            renamed: text.get(2..).map(str::to_owned),
        };
        Wanted {
            schema: String::new(),
            name: String::new(),
            key: Vec::new(),
            columns: columns.split_whitespace().map(column).collect(),
            since,
            former: former.split_whitespace().map(change).collect(),
            compared: Vec::new(),
            digests: None,
        }
    }

    #[test]
    fn a_name_is_disputed_until_both_peers_have_passed_it_on() {
        for (columns, former, other, disputed) in [
            ("a b", "a>b", table(1, "a", ""), "a"),
            ("a b", "a>b", table(20, "a", ""), "a"),
            ("a b", "a>b", table(1, "a b", "a>b"), ""),
            ("a b", "a>b", table(1, "a b", ""), ""),
            ("a b", "a>b b>a", table(1, "a b", ""), "ab"),
            ("a b", "a>b b>a", table(20, "a b", ""), ""),
            ("a b c", "b>c a>b", table(20, "a b", ""), "ab"),
            ("a", "a", table(1, "a", ""), "a"),
            ("a", "a", table(20, "a", ""), ""),
            ("a", "a a", table(1, "a", "a"), "a"),
            ("a b", "a>b a", table(1, "a b", "a>b"), "a"),
        ] {
            let own = table(1, columns, former);
            assert_eq!(
                String::from_iter(own.disputed(&other)),
                disputed,
                "{former}"
            );
            assert_eq!(own.disputed(&other), other.disputed(&own));
        }
    }
}
