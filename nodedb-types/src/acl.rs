//! Access control lists as PostgreSQL writes them, such as `ada=r*w/nodedb`: `ada` may read and write, and
//! may let others read; `nodedb` has granted it.

use std::fmt;

use crate::access::{Privilege, Privileges};

/// One entry of an access control list: the privileges that one role has granted to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AclItem {
    /// The grantee's name. Empty for `PUBLIC`.
    pub to: String,
    pub by: String,
    pub what: Privileges,
    /// The granted privileges that the grantee may grant to others (`WITH GRANT OPTION`).
    pub passable: Privileges,
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn write_name(f: &mut fmt::Formatter<'_>, name: &str) -> fmt::Result {
    if name.chars().all(is_plain) {
        f.write_str(name)
    } else {
        write!(f, "\"{}\"", name.replace('"', "\"\""))
    }
}

impl fmt::Display for AclItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(f, &self.to)?;
        f.write_str("=")?;
        for privilege in self.what.iter() {
            write!(f, "{}", privilege.letter())?;
            if self.passable.has(privilege) {
                f.write_str("*")?;
            }
        }
        f.write_str("/")?;
        write_name(f, &self.by)
    }
}

/// A name in front of a text, and what follows it.
fn read_name(text: &str) -> Option<(String, &str)> {
    let Some(mut rest) = text.strip_prefix('"') else {
        let end = text.find(|c| !is_plain(c)).unwrap_or(text.len());
        return Some((text[..end].to_owned(), &text[end..]));
    };
    let mut name = String::new();
    loop {
        let (part, behind) = rest.split_once('"')?;
        name.push_str(part);
        match behind.strip_prefix('"') {
            Some(behind) => {
                name.push('"');
                rest = behind;
            }
            None => return Some((name, behind)),
        }
    }
}

/// Parses an access control list with one entry per line, as `array_to_string(relacl, E'\n')` returns it. `None` if the
/// text is malformed.
pub fn read(text: &str) -> Option<Vec<AclItem>> {
    let (mut items, mut rest) = (Vec::new(), text);
    while !rest.is_empty() {
        let (to, behind) = read_name(rest)?;
        let (letters, behind) = behind.strip_prefix('=')?.split_once('/')?;
        let (by, behind) = read_name(behind)?;
        let (mut what, mut passable) = (Privileges::NONE, Privileges::NONE);
        let mut last = None;
        for letter in letters.chars() {
            if letter == '*' {
                passable = passable.with(last?);
                continue;
            }
            let privilege = Privilege::ALL.into_iter().find(|p| p.letter() == letter)?;
            what = what.with(privilege);
            last = Some(privilege);
        }
        items.push(AclItem {
            to,
            by,
            what,
            passable,
        });
        rest = match behind {
            "" => "",
            more => more.strip_prefix('\n')?,
        };
    }
    Some(items)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::ObjectKind;

    fn item(to: &str, what: &str, passable: &str) -> AclItem {
        let privileges = |letters| Privileges::from_letters(letters).expect("privileges");
        AclItem {
            to: to.to_owned(),
            by: "nodedb".to_owned(),
            what: privileges(what),
            passable: privileges(passable),
        }
    }

    #[test]
    fn entries_are_written_as_postgresql_writes_them() {
        let all = ObjectKind::Table.all().letters();
        for (item, text) in [
            (item("ada", &all, ""), "ada=arwdDxt/nodedb"),
            (item("", "r", ""), "=r/nodedb"),
            (item("ada", "wad", "aw"), "ada=a*w*d/nodedb"),
            (item("Ada_1", "U", "U"), "Ada_1=U*/nodedb"),
            (item("a-b", "r", ""), "\"a-b\"=r/nodedb"),
            (item("é", "r", ""), "\"é\"=r/nodedb"),
            (item("A\"q", "r", ""), "\"A\"\"q\"=r/nodedb"),
        ] {
            assert_eq!(item.to_string(), text);
            assert_eq!(read(text), Some(vec![item]));
        }
    }

    #[test]
    fn lists_are_read_back() {
        let items = [
            item("", "Tc", ""),
            item("two\nlines=r/x", "r", "r"),
            item("b", "", ""),
        ];
        let text = items.clone().map(|item| item.to_string()).join("\n");
        assert_eq!(read(&text).as_deref(), Some(&items[..]));
        assert_eq!(read(""), Some(Vec::new()));
        for wrong in [
            "ada",
            "ada=r",
            "ada=*r/b",
            "ada=?/b",
            "\"ada=r/b",
            "a=r/b c",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
