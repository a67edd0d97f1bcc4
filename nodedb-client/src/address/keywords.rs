//! Converts libpq's other form of an address, `host=… port=…`, to a `postgres://` URL.

use std::collections::BTreeMap;

/// Whether an address begins with a keyword and `=`, and so is not a URL.
pub(super) fn is_keyword_form(text: &str) -> bool {
    text.split_once('=')
        .is_some_and(|(name, _)| is_keyword(name.trim()))
}

fn is_keyword(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|c| c.is_ascii_lowercase() || c == b'_')
}

/// Returns the URL with the same meaning as the `keyword=value` pairs in `text`, or `None` if they are malformed.
/// `host` may be a list, with one port for all hosts or one for each.
pub(super) fn to_url(text: &str) -> Option<String> {
    let (mut pairs, mut rest) = (BTreeMap::new(), text.trim_start());
    while !rest.is_empty() {
        let (name, after) = rest.split_once('=')?;
        let name = name.trim_end();
        if !is_keyword(name) {
            return None;
        }
        let (value, after) = split_value(after.trim_start())?;
        pairs.insert(name, value);
        rest = after.trim_start();
    }
    let hosts = pairs.remove("host").unwrap_or_default();
    let ports = pairs.remove("port").unwrap_or_default();
    let (hosts, ports) = (hosts.split(','), ports.split(','));
    if ![1, hosts.clone().count()].contains(&ports.clone().count()) {
        return None;
    }
    let servers: Vec<String> = hosts
        .zip(ports.cycle())
        .map(|(host, port)| format!("{}:{}", encoded(host), encoded(port)))
        .collect();
    let parameters: Vec<String> = pairs
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name}={}", encoded(value)))
        .collect();
    Some(format!(
        "postgres://{}?{}",
        servers.join(","),
        parameters.join("&")
    ))
}

/// Splits a text into its first value and the rest. The value ends at a space, unless it is in single quotes. A backslash
/// escapes the next character.
fn split_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.strip_prefix('\'');
    let (mut value, mut characters) = (String::new(), quoted.unwrap_or(text).chars());
    loop {
        match (characters.next(), quoted.is_some()) {
            (None, true) => return None,
            (None, false) | (Some('\''), true) => break,
            (Some(c), false) if c.is_ascii_whitespace() => break,
            (Some('\\'), _) => value.push(characters.next()?),
            (Some(c), _) => value.push(c),
        }
    }
    Some((value, characters.as_str()))
}

/// Percent-encodes a value for any part of a URL.
fn encoded(value: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b".-_".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    value.bytes().map(encode).collect()
}
