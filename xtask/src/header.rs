//! `cargo xtask header` writes `bindings/ffi/include/nodedb.h`. A test checks that the file is current.
//!
//! It reads the public constants, structures and functions of two formatted files, with their documentation. A type that it
//! does not know is an error. The compiler never sees the header, so a C program in `bindings/tests/` uses all of it.

use std::path::Path;

use anyhow::{Context, Result, bail};

const SOURCES: [&str; 2] = [
    "bindings/ffi/src/ffi/types.rs",
    "bindings/ffi/src/ffi/api.rs",
];
const HEADER: &str = "bindings/ffi/include/nodedb.h";
const LINE_MAX: usize = 120;

const BEGINNING: &str = r#"/* The C library of NodeDB. Written by `cargo xtask header`; do not edit it.
 *
 * Strings are UTF-8. A function that returns a status takes `error` last. If that is not NULL, it gets an ndb_error when
 * the status is NDB_ERROR, and otherwise NULL. Any thread may call any function. In the child of a fork with open
 * connections, calls fail with 55000.
 */

#ifndef NODEDB_H
#define NODEDB_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif
"#;

const END: &str = "\n#ifdef __cplusplus\n}\n#endif\n\n#endif\n";

const TYPES: &[(&str, &str)] = &[
    ("c_int", "int"),
    ("c_char", "char"),
    ("c_void", "void"),
    ("i64", "int64_t"),
    ("u32", "uint32_t"),
    ("usize", "size_t"),
    ("f32", "float"),
    ("f64", "double"),
    ("ndb_value", "ndb_value"),
    ("Option<Box<ndb_error>>", "ndb_error *"),
    ("ErrorOut", "ndb_error **"),
    ("Text", "const char *"),
    ("Texts", "const char *const *"),
    ("Values", "const ndb_value *"),
    ("ConnectionHandle", "ndb_connection *"),
    ("ResultHandle", "ndb_result *"),
];

pub fn run(root: &Path) -> Result<bool> {
    std::fs::write(root.join(HEADER), header(root)?)?;
    Ok(true)
}

fn header(root: &Path) -> Result<String> {
    let mut header = BEGINNING.to_owned();
    for source in SOURCES {
        let text = std::fs::read_to_string(root.join(source))?;
        translate(&text, &mut header).context(source)?;
    }
    Ok(header + END)
}

fn translate(source: &str, out: &mut String) -> Result<()> {
    let (mut lines, mut comment) = (source.lines(), Vec::new());
    // Empty lines are kept between items, but not repeated for the items that are left out.
    let mut is_apart = true;
    while let Some(line) = lines.next() {
        let item = if let Some(text) = line.strip_prefix("///") {
            comment.push(text);
            continue;
        } else if let Some(text) = line.strip_prefix("// C:") {
            text.strip_prefix(' ').unwrap_or(text).to_owned()
        } else if let Some(rest) = line.strip_prefix("pub const ") {
            let (name, value) = rest.split_once(": c_int = ").context(line.to_owned())?;
            format!("#define {name} {}", value.trim_end_matches(';'))
        } else if let Some(rest) = line.strip_prefix("pub struct ") {
            let fields = lines.by_ref().take_while(|line| *line != "}");
            structure(rest.trim_end_matches(" {"), fields)?
        } else if let Some(rest) = line.strip_prefix("pub extern \"C\" fn ") {
            let mut signature = rest.to_owned();
            while !signature.ends_with('{') {
                signature += lines.next().context("a function without a body")?.trim();
            }
            function(signature.trim_end_matches(" {"))?
        } else {
            is_apart |= line.is_empty();
            if !line.starts_with("#[") {
                comment.clear();
            }
            continue;
        };
        if std::mem::take(&mut is_apart) {
            out.push('\n');
        }
        *out += &format!("{}{item}\n", commented(&mut comment, ""));
    }
    Ok(())
}

/// Takes the lines of a comment.
fn commented(lines: &mut Vec<&str>, indent: &str) -> String {
    let text = std::mem::take(lines).join(&format!("\n{indent} *"));
    if text.is_empty() {
        text
    } else {
        format!("{indent}/*{text} */\n")
    }
}

fn structure<'a>(name: &str, lines: impl Iterator<Item = &'a str>) -> Result<String> {
    let (mut fields, mut comment) = (String::new(), Vec::new());
    for line in lines.map(str::trim) {
        if let Some(text) = line.strip_prefix("///") {
            comment.push(text);
            continue;
        }
        let field = line.trim_start_matches("pub ").trim_end_matches(',');
        let field = declaration(field)?;
        fields += &format!("{}    {field};\n", commented(&mut comment, "    "));
    }
    Ok(if name.starts_with("Arrow") {
        format!("struct {name} {{\n{fields}}};")
    } else {
        format!("typedef struct {name} {{\n{fields}}} {name};")
    })
}

/// The parameters of `(a, b) -> c`, and the C type that it returns.
fn signature(text: &str) -> Result<(Vec<&str>, String)> {
    let (parameters, rest) = text.split_once(')').context(text.to_owned())?;
    let parameters = parameters.split(',').map(str::trim);
    let returned = c_type(rest.strip_prefix(" -> ").unwrap_or("c_void"))?;
    Ok((parameters.filter(|p| !p.is_empty()).collect(), returned))
}

fn function(text: &str) -> Result<String> {
    let (name, rest) = text.split_once('(').context(text.to_owned())?;
    let (parameters, returned) = signature(rest)?;
    let parameters = parameters.into_iter().map(declaration);
    let mut parameters = parameters.collect::<Result<Vec<_>>>()?;
    if parameters.is_empty() {
        parameters.push("void".to_owned());
    }
    let head = followed(&returned, name);
    let line = format!("{head}({});", parameters.join(", "));
    Ok(if line.len() <= LINE_MAX {
        line
    } else {
        format!("{head}(\n    {});", parameters.join(",\n    "))
    })
}

/// `name: type` in C.
fn declaration(text: &str) -> Result<String> {
    let (name, of) = text.split_once(": ").context(text.to_owned())?;
    let Some(callback) = of.strip_prefix("Option<extern \"C\" fn(") else {
        return Ok(followed(&c_type(of)?, name));
    };
    let (parameters, returned) = signature(callback.strip_suffix('>').unwrap_or(callback))?;
    let parameters = parameters.into_iter().map(c_type);
    let parameters = parameters.collect::<Result<Vec<_>>>()?.join(", ");
    Ok(followed(&returned, &format!("(*{name})({parameters})")))
}

fn followed(c_type: &str, by: &str) -> String {
    let space = if c_type.ends_with('*') { "" } else { " " };
    format!("{c_type}{space}{by}")
}

fn c_type(rust: &str) -> Result<String> {
    let out = rust.strip_prefix("Out<").and_then(|t| t.strip_suffix('>'));
    let mutable = rust.strip_prefix("*mut ").or(rust.strip_prefix("&mut "));
    if let Some((_, known)) = TYPES.iter().find(|(name, _)| *name == rust) {
        Ok((*known).to_owned())
    } else if let Some(target) = out.or(mutable) {
        Ok(followed(&c_type(target)?, "*"))
    } else if let Some(target) = rust.strip_prefix("*const ") {
        Ok(format!("const {} *", c_type(target)?))
    } else if rust.starts_with("Arrow") {
        Ok(format!("struct {rust}"))
    } else {
        bail!("the type `{rust}` has no form in C; add it to TYPES in xtask/src/header.rs")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_is_current() {
        let root = crate::workspace_dir();
        let file = std::fs::read_to_string(root.join(HEADER)).unwrap();
        assert!(file == header(&root).unwrap(), "run cargo xtask header");
    }
}
