//! `EXPLAIN (FORMAT XML)` and `EXPLAIN (FORMAT YAML)`: the JSON document of a plan in these notations, laid out as
//! PostgreSQL does.

use serde_json::Value as Json;

pub(super) fn xml(document: &Json) -> String {
    let mut out = "<explain xmlns=\"http://www.postgresql.org/2009/explain\">\n".to_owned();
    for query in document.as_array().into_iter().flatten() {
        element("Query", query, 1, &mut out);
    }
    out + "</explain>"
}

fn element(name: &str, value: &Json, depth: usize, out: &mut String) {
    let tag = name.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let indent = "  ".repeat(depth);
    let children: Vec<(&str, &Json)> = match value {
        Json::Object(members) => members.iter().map(|(key, v)| (key.as_str(), v)).collect(),
        Json::Array(items) => {
            let name = if name == "Plans" { "Plan" } else { "Item" };
            items.iter().map(|item| (name, item)).collect()
        }
        scalar => {
            let text = scalar.as_str().map_or_else(|| scalar.to_string(), escaped);
            return out.push_str(&format!("{indent}<{tag}>{text}</{tag}>\n"));
        }
    };
    out.push_str(&format!("{indent}<{tag}>\n"));
    for (name, child) in children {
        element(name, child, depth + 1, out);
    }
    out.push_str(&format!("{indent}</{tag}>\n"));
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}

pub(super) fn yaml(document: &Json) -> String {
    let mut lines = Vec::new();
    node(String::new(), document, 0, &mut lines);
    lines.join("\n")
}

/// Appends the lines of `value`. `head` is the text before it on its first line: a key, or the dashes of list items.
fn node(mut head: String, value: &Json, depth: usize, lines: &mut Vec<String>) {
    let children: Vec<(String, &Json)> = match value {
        Json::Object(members) => members
            .iter()
            .map(|(key, v)| (format!("{key}: "), v))
            .collect(),
        Json::Array(items) => items.iter().map(|item| ("- ".to_owned(), item)).collect(),
        _ => Vec::new(),
    };
    if children.is_empty() {
        // JSON's scalars and empty collections are valid YAML.
        return lines.push(format!("{head}{value}"));
    }
    if head.ends_with(": ") {
        lines.push(std::mem::take(&mut head).trim_end().to_owned());
    }
    for (label, child) in children {
        let before = std::mem::take(&mut head);
        node(
            format!("{before:width$}{label}", width = 2 * depth),
            child,
            depth + 1,
            lines,
        );
    }
}
