//! Arrays as text: `{1,NULL,"a, b"}`.

use crate::budget;
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::{Array, DataType, Element, Value};

/// Blanks as PostgreSQL has them between elements.
pub(super) fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\n' | '\r' | '\x0b' | '\x0c')
}

/// The texts of an array's elements, `None` for NULL. 22P02 for text that is no array, 0A000 for several
/// dimensions and for bounds.
pub fn elements(text: &str) -> Result<Vec<Option<String>>> {
    let bad = || {
        Failure::new(
            SqlState::InvalidTextRepresentation,
            format!("malformed array literal: \"{text}\""),
        )
    };
    let trimmed = text.trim_matches(is_blank);
    if trimmed.starts_with('[') && trimmed.contains("]=") {
        return Err(Failure::unsupported("an array with bounds of its own"));
    }
    let inner = trimmed.strip_prefix('{').and_then(|t| t.strip_suffix('}'));
    let inner = inner.ok_or_else(bad)?.trim_matches(is_blank);
    let mut items = Vec::new();
    if inner.is_empty() {
        return Ok(items);
    }
    if inner.starts_with('{') {
        return Err(Failure::unsupported("an array of several dimensions"));
    }
    let mut chars = inner.chars().peekable();
    loop {
        budget::tick();
        let mut item = String::new();
        let mut quoted = false;
        while chars.next_if(|c| is_blank(*c)).is_some() {}
        if chars.next_if_eq(&'"').is_some() {
            quoted = true;
            loop {
                match chars.next().ok_or_else(bad)? {
                    '"' => break,
                    '\\' => item.push(chars.next().ok_or_else(bad)?),
                    c => item.push(c),
                }
            }
            while chars.next_if(|c| is_blank(*c)).is_some() {}
        } else {
            // Blanks at the end mean nothing unless a backslash says otherwise.
            let mut kept = 0;
            while let Some(c) = chars.next_if(|c| *c != ',') {
                match c {
                    '{' | '}' | '"' => return Err(bad()),
                    '\\' => {
                        quoted = true;
                        item.push(chars.next().ok_or_else(bad)?);
                        kept = item.len();
                    }
                    c => {
                        item.push(c);
                        kept = if is_blank(c) { kept } else { item.len() };
                    }
                }
            }
            item.truncate(kept);
            if item.is_empty() {
                return Err(bad());
            }
        }
        let null = !quoted && item.eq_ignore_ascii_case("null");
        items.push((!null).then_some(item));
        match chars.next() {
            None => return Ok(items),
            Some(',') => {}
            Some(_) => return Err(bad()),
        }
    }
}

/// Appends an element as it stands in an array's text: in quotes where it would be read as another
/// without.
pub fn push_element(element: &str, out: &mut String) {
    let special = |c: char| "{},\"\\".contains(c) || is_blank(c);
    let bare =
        !element.is_empty() && !element.contains(special) && !element.eq_ignore_ascii_case("null");
    if bare {
        out.push_str(element);
        return;
    }
    out.push('"');
    for c in element.chars() {
        if matches!(c, '"' | '\\') {
            out.push('\\');
        }
        out.push(c);
    }
    out.push('"');
}

/// An array whose elements `read` reads.
pub(super) fn parse(
    text: &str,
    element: Element,
    read: impl Fn(&str, &DataType) -> Result<Value>,
) -> Result<Value> {
    let data_type = DataType::from(element);
    let items = elements(text)?.into_iter();
    let items = items.map(|item| item.map_or(Ok(Value::Null), |text| read(&text, &data_type)));
    let items = items.collect::<Result<Vec<Value>>>()?;
    Array::new(element, &items).map(Value::Array)
}

/// Appends an array whose elements `show` shows.
pub(super) fn format(array: &Array, out: &mut String, show: impl Fn(&Value, &mut String)) {
    out.push('{');
    let mut shown = String::new();
    for at in 0..array.len() {
        if at > 0 {
            out.push(',');
        }
        match array.shown(at) {
            Value::Null => out.push_str("NULL"),
            value => {
                shown.clear();
                show(&value, &mut shown);
                push_element(&shown, out);
            }
        }
    }
    out.push('}');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_of_text() {
        let some = |items: &[&str]| items.iter().map(|i| Some((*i).to_owned())).collect();
        let read = |text| elements(text).map_err(|f| f.code().code());
        assert_eq!(read("{}"), Ok(Vec::new()));
        assert_eq!(read(" { } "), Ok(Vec::new()));
        assert_eq!(read("{1, 2 ,3}"), Ok(some(&["1", "2", "3"])));
        assert_eq!(
            read(r#"{"a, b" ,"",c\,d,"\"q\\"}"#),
            Ok(some(&["a, b", "", "c,d", r#""q\"#]))
        );
        assert_eq!(read(r"{a\ , b }"), Ok(some(&["a ", "b"])));
        assert_eq!(read("{NULL,null}"), Ok(vec![None, None]));
        assert_eq!(read(r#"{"NULL",nul\l}"#), Ok(some(&["NULL", "null"])));
        for text in ["", "1,2", "{1,}", "{,1}", "{1", r#"{"a}"#, r#"{"a"b}"#] {
            assert_eq!(read(text), Err("22P02"), "{text}");
        }
        for text in ["{{1},{2}}", "[0:1]={1,2}"] {
            assert_eq!(read(text), Err("0A000"), "{text}");
        }
    }

    #[test]
    fn what_is_quoted_is_read_back() {
        let all = [
            "a", "", "null", "a b", "a,b", "{}", r#""q\"#, "é", " x ", "\u{a0}",
        ];
        for element in all {
            let mut text = "{".to_owned();
            push_element(element, &mut text);
            text.push(',');
            push_element(element, &mut text);
            text.push('}');
            let read = elements(&text).expect("an array");
            let wanted = Some(element.to_owned());
            assert_eq!(read, [wanted.clone(), wanted], "{text}");
        }
    }
}
