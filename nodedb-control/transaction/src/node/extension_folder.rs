//! The folder that the setting `extension_dir` names: the control files and scripts of extensions, in PostgreSQL's format.
//!
//! | file | holds |
//! |---|---|
//! | `NAME.control` | the properties of the extension |
//! | `NAME--VERSION.control` | those that differ in one version |
//! | `NAME--VERSION.sql` | the script that installs a version |
//! | `NAME--OLD--NEW.sql` | the script that updates it |
//!
//! Only files that the listing of the folder has are opened. So no name in a statement or in a control file can lead
//! out of the folder.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read;
use std::path::PathBuf;

use nodedb_expr::catalog::Fields;
use nodedb_expr::extension::Package;
use nodedb_types::limits::{
    EXTENSION_CONTROL_BYTES_MAX, EXTENSION_FILES_MAX, EXTENSION_SCRIPT_BYTES_MAX,
};
use nodedb_types::{Failure, Result, SqlState, Value};

use super::Node;

/// The name of the server's setting.
pub const SETTING: &str = "extension_dir";

/// The properties of one version of an extension.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Control {
    pub default_version: Option<String>,
    pub comment: Option<String>,
    pub requires: Vec<String>,
    /// The only schema in which it can be installed.
    pub schema: Option<String>,
    pub is_relocatable: bool,
    /// Whether a role that is no superuser may install it. Its scripts run with the privileges of that role.
    pub is_for_all_roles: bool,
    pub is_trusted: bool,
}

impl Control {
    /// Applies the lines of a control file. `file` is its name, for errors.
    fn apply(&mut self, file: &str, text: &str) -> Result<()> {
        for (line, number) in text.lines().zip(1..) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let wrong = |what: &str| {
                let message = format!("{what} in file \"{file}\" line {number}");
                Failure::new(SqlState::SyntaxError, message)
            };
            let (name, value) = parameter(line).ok_or_else(|| wrong("syntax error"))?;
            let switch = || match &*value.to_ascii_lowercase() {
                "on" | "true" | "yes" | "1" | "t" | "y" => Ok(true),
                "off" | "false" | "no" | "0" | "f" | "n" => Ok(false),
                _ => {
                    let message = format!("parameter \"{name}\" requires a Boolean value");
                    Err(Failure::new(SqlState::InvalidParameterValue, message))
                }
            };
            match name {
                "default_version" => self.default_version = Some(value),
                "comment" => self.comment = Some(value),
                "schema" => self.schema = Some(value),
                "relocatable" => self.is_relocatable = switch()?,
                "superuser" => self.is_for_all_roles = !switch()?,
                "trusted" => self.is_trusted = switch()?,
                "requires" if value.trim().is_empty() => self.requires.clear(),
                "requires" => {
                    let names = nodedb_expr::name::names_in(&value, ',');
                    self.requires = names.ok_or_else(|| wrong("invalid list of extensions"))?;
                }
                // Only a function in C uses it, and that is refused.
                "module_pathname" => {}
                "encoding" if is_utf8(&value) => {}
                "encoding" | "directory" => {
                    let what = format!("this value of \"{name}\" in file \"{file}\"");
                    return Err(Failure::unsupported(what));
                }
                _ => return Err(wrong(&format!("unrecognized parameter \"{name}\""))),
            }
        }
        if self.is_relocatable && self.schema.is_some() {
            let message = "parameter \"schema\" cannot be specified when \"relocatable\" is true";
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
        Ok(())
    }
}

fn is_utf8(encoding: &str) -> bool {
    let name = encoding.replace(['-', '_'], "").to_ascii_lowercase();
    ["utf8", "unicode", "sqlascii"].contains(&&*name)
}

/// Splits a line such as `comment = 'it''s' # why` into its name and its value.
fn parameter(line: &str) -> Option<(&str, String)> {
    let (name, rest) = line.split_at(line.find(['=', ' ', '\t'])?);
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let Some(quoted) = rest.strip_prefix('\'') else {
        let word = rest.split('#').next()?.trim_end();
        let is_word = !word.is_empty() && !word.contains(char::is_whitespace);
        return is_word.then(|| (name, word.to_owned()));
    };
    let (mut value, mut characters) = (String::new(), quoted.chars());
    loop {
        match characters.next()? {
            '\'' if !characters.as_str().starts_with('\'') => break,
            '\'' | '\\' => value.push(characters.next()?),
            other => value.push(other),
        }
    }
    let after = characters.as_str().trim_start();
    (after.is_empty() || after.starts_with('#')).then_some((name, value))
}

/// Fails with 22023 for a name that cannot be a part of a file's name. `what` is `extension` or `extension version`.
pub fn check_name(what: &str, name: &str) -> Result<()> {
    let detail = if name.is_empty() {
        "It must not be empty."
    } else if name.contains("--") || name.starts_with('-') || name.ends_with('-') {
        "It must not contain \"--\", nor begin or end with \"-\"."
    } else if name.contains(['/', '\\']) {
        "It must not contain directory separators."
    } else {
        return Ok(());
    };
    let message = format!("invalid {what} name: \"{name}\"");
    Err(Failure::new(SqlState::InvalidParameterValue, message).with_detail(detail))
}

/// The listing of the folder. It is empty if the server has none.
#[derive(Default)]
pub struct Folder {
    path: PathBuf,
    files: BTreeSet<String>,
}

/// Any role may see the error, so it does not have the path.
fn unreadable(what: &str, error: &std::io::Error) -> Failure {
    Failure::new(
        SqlState::UndefinedFile,
        format!("could not read {what}: {error}"),
    )
}

impl Folder {
    pub fn of(node: &Node) -> Result<Folder> {
        let Some(path) = node.config.settings.value(SETTING) else {
            return Ok(Folder::default());
        };
        let failed = |error: std::io::Error| unreadable(SETTING, &error);
        let mut files = BTreeSet::new();
        for (entry, count) in std::fs::read_dir(&path).map_err(failed)?.zip(1..) {
            if count > EXTENSION_FILES_MAX {
                let message = format!("{SETTING} has more than {EXTENSION_FILES_MAX} files");
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
            files.extend(entry.map_err(failed)?.file_name().into_string());
        }
        let path = path.into();
        Ok(Folder { path, files })
    }

    fn read(&self, file: &str, bytes_max: u64) -> Result<Option<String>> {
        // Opening a pipe would block.
        let path = self.files.get(file).map(|listed| self.path.join(listed));
        let Some(path) = path.filter(|path| path.is_file()) else {
            return Ok(None);
        };
        let mut text = String::new();
        std::fs::File::open(path)
            .and_then(|opened| opened.take(bytes_max + 1).read_to_string(&mut text))
            .map_err(|error| unreadable(&format!("file \"{file}\""), &error))?;
        if text.len() as u64 > bytes_max {
            let message = format!("file \"{file}\" has more than {bytes_max} bytes");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        Ok(Some(text))
    }

    /// Reads the main control file of an extension. Returns `None` if there is none.
    pub fn control(&self, name: &str) -> Result<Option<Control>> {
        let (file, mut control) = (format!("{name}.control"), Control::default());
        match self.read(&file, EXTENSION_CONTROL_BYTES_MAX)? {
            Some(text) => control.apply(&file, &text).map(|()| Some(control)),
            None => Ok(None),
        }
    }

    /// Returns the properties of one version, given those of the main control file.
    pub fn control_of_version(&self, name: &str, version: &str, main: &Control) -> Result<Control> {
        let (file, mut control) = (format!("{name}--{version}.control"), main.clone());
        if let Some(text) = self.read(&file, EXTENSION_CONTROL_BYTES_MAX)? {
            control.apply(&file, &text)?;
        }
        Ok(control)
    }

    /// Reads the script that installs `version`, or that updates `from` to it.
    pub fn script(&self, name: &str, from: Option<&str>, version: &str) -> Result<String> {
        let file = match from {
            Some(from) => format!("{name}--{from}--{version}.sql"),
            None => format!("{name}--{version}.sql"),
        };
        self.read(&file, EXTENSION_SCRIPT_BYTES_MAX)?
            .ok_or_else(|| {
                Failure::new(
                    SqlState::UndefinedFile,
                    format!("could not read file \"{file}\""),
                )
            })
    }

    /// Returns each version that scripts lead to, with the version before it on a shortest path. The paths begin at
    /// `from`, or else with an installation.
    pub fn reachable<'a>(&'a self, name: &str, from: Option<&'a str>) -> Paths<'a> {
        let mut next: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
        let prefix = format!("{name}--");
        let files = self.files.range(prefix.clone()..);
        let versions = files.map_while(|file| file.strip_prefix(&prefix));
        for versions in versions.filter_map(|rest| rest.strip_suffix(".sql")) {
            match versions.split_once("--") {
                Some((old, new)) => next.entry(Some(old)).or_default().push(new),
                None => next.entry(None).or_default().push(versions),
            }
        }
        // Of equally short installations, PostgreSQL takes the one that begins with the last version.
        next.entry(None).or_default().reverse();
        let (mut before, mut queue) = (BTreeMap::new(), VecDeque::from([from]));
        while let Some(old) = queue.pop_front() {
            for new in next.remove(&old).unwrap_or_default() {
                if Some(new) != from && !before.contains_key(new) {
                    before.insert(new, old);
                    queue.push_back(Some(new));
                }
            }
        }
        Paths(before)
    }

    /// Iterates over the extensions with a valid control file. A built-in extension takes precedence over its namesake.
    fn extensions(&self) -> impl Iterator<Item = (&str, Control)> {
        let names = self
            .files
            .iter()
            .filter_map(|file| file.strip_suffix(".control"));
        names
            .filter(|name| check_name("extension", name).is_ok() && Package::named(name).is_none())
            .filter_map(|name| Some((name, self.control(name).ok()??)))
    }
}

/// For each version, the one from which its script starts. `None` stands for an installation.
pub struct Paths<'a>(BTreeMap<&'a str, Option<&'a str>>);

impl<'a> Paths<'a> {
    /// Returns the old and the new version of each script on the way to `version`. It is empty if there is no way.
    pub fn to(&self, version: &str) -> Vec<(Option<&'a str>, &'a str)> {
        let step = |new: &str| self.0.get_key_value(new).map(|(new, old)| (*old, *new));
        let mut all = Vec::from_iter(std::iter::successors(step(version), |own| step(own.0?)));
        all.reverse();
        all
    }
}

/// The folder's rows of `pg_available_extensions`, without the column `installed_version`.
pub(super) fn available(node: &Node) -> Vec<Fields> {
    let row = |(name, control): (&str, Control)| -> Fields {
        vec![
            ("name", name.into()),
            ("default_version", control.default_version.into()),
            ("comment", control.comment.into()),
        ]
    };
    let folder = Folder::of(node).unwrap_or_default();
    folder.extensions().map(row).collect()
}

/// The folder's rows of `pg_available_extension_versions`, without the column `installed`.
pub(super) fn versions(node: &Node) -> Vec<Fields> {
    let (folder, mut rows) = (Folder::of(node).unwrap_or_default(), Vec::new());
    for (name, main) in folder.extensions() {
        for version in folder.reachable(name, None).0.into_keys() {
            let Ok(own) = folder.control_of_version(name, version, &main) else {
                continue;
            };
            let requires = Some(own.requires).filter(|all| !all.is_empty());
            rows.push(vec![
                ("name", name.into()),
                ("version", version.into()),
                ("superuser", (!own.is_for_all_roles).into()),
                ("trusted", own.is_trusted.into()),
                ("relocatable", own.is_relocatable.into()),
                ("schema", own.schema.into()),
                ("requires", requires.map_or(Value::Null, Value::from)),
                ("comment", own.comment.into()),
            ]);
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_a_name_and_a_value() {
        for (line, expected) in [
            ("a = 'it''s # so' # why", Some("it's # so")),
            ("a=1.0#why", Some("1.0")),
            ("a true", Some("true")),
            ("a = 'open", None),
            ("a = b c", None),
            ("a", None),
        ] {
            let value = parameter(line).map(|(_, value)| value);
            assert_eq!(value.as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn the_shortest_path_is_taken() {
        let files = ["e--1", "e--1--2", "e--2--3", "e--1--3", "e--3--1", "e_x--9"];
        let folder = Folder {
            files: files.iter().map(|own| format!("{own}.sql")).collect(),
            ..Folder::default()
        };
        let path = |from, to| folder.reachable("e", from).to(to);
        assert_eq!(path(None, "3"), [(None, "1"), (Some("1"), "3")]);
        assert_eq!(path(Some("2"), "1"), [(Some("2"), "3"), (Some("3"), "1")]);
        assert!(path(None, "9").is_empty());
    }
}
