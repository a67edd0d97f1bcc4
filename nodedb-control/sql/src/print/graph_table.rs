//! Prints graph patterns.

use crate::graph_table::{EdgePattern, ElementPattern, GraphTable, PathMode, PathPattern};
use crate::print::{Print, Printer, clause, when};

/// What stands between the parentheses of `GRAPH_TABLE`.
impl Print for GraphTable {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.graph, &self.system_time, " MATCH ", &self.paths));
        out.put(clause(" WHERE ", &self.condition));
        out.put((" COLUMNS (", &self.columns, ")"));
    }
}

impl Print for PathPattern {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(self.variable.as_ref().map(|name| (name, " = ")));
        out.put(self.selector.map(|selector| (selector.words(), " ")));
        out.put((self.mode != PathMode::Walk).then_some((self.mode.words(), " ")));
        for (at, vertex) in self.vertices.iter().enumerate() {
            out.put(("(", vertex, ")", self.edges.get(at)));
        }
    }
}

impl Print for ElementPattern {
    fn print(&self, out: &mut Printer<'_>) {
        out.put(&self.variable);
        let mut before = if self.variable.is_some() {
            " IS "
        } else {
            "IS "
        };
        for label in &self.labels {
            out.put((std::mem::replace(&mut before, " | "), label));
        }
        if let Some(condition) = &self.condition {
            let is_first = self.variable.is_none() && self.labels.is_empty();
            out.put((when(!is_first, " "), "WHERE ", condition));
        }
    }
}

impl Print for EdgePattern {
    fn print(&self, out: &mut Printer<'_>) {
        let [before, after] = self.direction.arrows();
        out.put((
            before,
            "[",
            &self.element,
            clause(" COST ", &self.cost),
            "]",
            after,
        ));
        if let Some(quantifier) = &self.quantifier {
            out.put(("{", &quantifier.min, ",", &quantifier.max, "}"));
        }
    }
}
