//! `\h`: the descriptions of statements, and the syntax that NodeDB adds to PostgreSQL's.
//!
//! The syntax has one source, the reference page [`PAGE`]. Each heading of level 3 there lists the statements or the clause
//! that its section describes.

use std::collections::BTreeSet;

use nodedb_server::STATEMENTS;

const PAGE: &str = include_str!("../../../docs/reference/syntax.md");
/// If more topics match, they are listed without their syntax.
const DETAILED_TOPICS_MAX: usize = 4;

/// Returns the heading and the Markdown text of each section.
fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    let parts = PAGE.split("\n##");
    parts.filter_map(|part| part.strip_prefix("# ")?.split_once('\n'))
}

/// Returns the statements and clauses that begin with `wanted`, or else those whose syntax has these words.
/// The argument and the results are in upper case.
fn topics(wanted: &str) -> BTreeSet<String> {
    let statements = STATEMENTS.iter().map(|statement| statement.words);
    let names = statements.chain(sections().flat_map(|(heading, _)| heading.split(", ")));
    let mut found = BTreeSet::from_iter(names.map(str::to_uppercase));
    found.retain(|name| name.starts_with(wanted));
    if found.is_empty() {
        let phrase = format!(" {wanted} ");
        for (heading, text) in sections() {
            let syntax = text.split("```").nth(1).unwrap_or_default();
            if syntax.replace('\n', " ").to_uppercase().contains(&phrase) {
                found.extend(heading.split(", ").take(1).map(str::to_owned));
            }
        }
    }
    found
}

/// Converts a section to indented plain text. Links to guides become their paths.
fn plain(markdown: &str) -> String {
    let mut text = String::new();
    for line in markdown.lines().filter(|line| !line.starts_with("```")) {
        let links = line.split("](../").skip(1);
        let paths = Vec::from_iter(links.filter_map(|link| link.split(')').next()));
        let line = if line.starts_with("Guide") {
            format!("    Documentation: {}", paths.join(", "))
        } else {
            format!("    {line}")
        };
        text += line.trim_end();
        text.push('\n');
    }
    text
}

/// Returns the help for the first words of a statement or for a keyword, or `None` if nothing matches.
pub(super) fn about(words: &str) -> Option<String> {
    let wanted = words.to_uppercase();
    let topics = topics(&wanted);
    let mut text = String::new();
    for topic in &topics {
        let mut statements = STATEMENTS.iter();
        let statement = statements.find(|statement| statement.words.eq_ignore_ascii_case(topic));
        let summary = statement.map_or("A clause of a query.", |statement| statement.summary);
        text += &format!("{topic}\n    {summary}\n");
        if topics.len() <= DETAILED_TOPICS_MAX || *topic == wanted {
            match sections().find(|(heading, _)| heading.split(", ").any(|name| name == topic)) {
                Some((_, section)) => text += &plain(section),
                None => text += "    The syntax is that of PostgreSQL 15.\n",
            }
            text.push('\n');
        }
    }
    (!topics.is_empty()).then_some(text)
}
