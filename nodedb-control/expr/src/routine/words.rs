//! The words of routine bodies and other stored SQL.
//!
//! A quoted body has no dependencies, because its names are looked up when it runs. Its words tell what it *can* name.

use std::collections::HashSet;

use nodedb_types::budget;

use super::Routine;

/// A set of the words of SQL texts, in lower case.
#[derive(Default)]
pub struct Words(HashSet<String>);

fn split(text: &str) -> impl Iterator<Item = String> {
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty()).map(str::to_lowercase)
}

impl Words {
    pub fn add(&mut self, text: &str) {
        self.0.extend(budget::ticking(split(text)));
    }

    /// Adds the words of a routine's body and of its parameters' defaults, and the names of an aggregate's functions.
    pub fn add_routine(&mut self, routine: &Routine) {
        self.add(&routine.source);
        if let Some(aggregate) = &routine.attributes.aggregate {
            for function in aggregate.finish.iter().chain([&aggregate.transition]) {
                self.add(&function.name);
            }
        }
        for parameter in &routine.parameters {
            self.add(parameter.default.as_deref().unwrap_or_default());
        }
    }

    /// Whether the texts may contain this name.
    pub fn has(&self, name: &str) -> bool {
        budget::tick();
        split(name).all(|word| self.0.contains(&word))
    }

    /// Returns the number of different words.
    pub fn count(&self) -> usize {
        self.0.len()
    }
}
