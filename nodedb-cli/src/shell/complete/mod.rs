//! Tab completion. [`context`] reads the text and says what may stand at the cursor. [`catalog`] asks the server for names.

mod catalog;
mod context;
mod words;

use nodedb_types::quote::quoted;
use reedline::{Completer, CompletionResult, Span, Suggestion};

use super::commands::path;
pub(super) use catalog::{Catalog, Names};
use context::Wanted;
pub(super) use words::is_keyword;

/// A longer menu helps nobody.
const SUGGESTIONS_MAX: usize = 500;

pub(super) struct SqlCompleter(pub Catalog);

struct Candidate {
    /// What the typed text is compared with.
    name: String,
    /// What replaces the typed text.
    text: String,
}

impl Completer for SqlCompleter {
    fn complete(&mut self, line: &str, cursor: usize) -> CompletionResult {
        let (start, wanted) = context::at(line, cursor);
        let typed = &line[start..cursor];
        let prefix = typed.trim_start_matches('"').to_lowercase();
        let mut suggestions: Vec<Suggestion> = Vec::new();
        for wanted in &wanted {
            for Candidate { name, text } in self.candidates(wanted, typed) {
                // A name could otherwise put escape sequences on the screen.
                if name.to_lowercase().starts_with(&prefix)
                    && !text.contains(char::is_control)
                    && suggestions.len() < SUGGESTIONS_MAX
                    && suggestions.iter().all(|known| known.value != text)
                {
                    suggestions.push(Suggestion {
                        value: text,
                        span: Span::new(start, cursor),
                        append_whitespace: matches!(wanted, Wanted::Keywords(_)),
                        ..Suggestion::default()
                    });
                }
            }
        }
        CompletionResult::fresh(suggestions)
    }
}

impl SqlCompleter {
    fn candidates(&mut self, wanted: &Wanted, typed: &str) -> Vec<Candidate> {
        let each = |names: &[String], text: &dyn Fn(&str) -> String| {
            let candidate = |name: &String| Candidate {
                name: name.clone(),
                text: text(name),
            };
            names.iter().map(candidate).collect()
        };
        match wanted {
            Wanted::Keywords(words) if typed.starts_with(char::is_lowercase) => {
                each(words, &str::to_lowercase)
            }
            Wanted::Keywords(words) => each(words, &str::to_uppercase),
            Wanted::Words(words) => each(words, &str::to_owned),
            Wanted::Aliases(names) => each(names, &quoted),
            Wanted::Calls(schema) => {
                let mut names = self.0.names(Names::Functions, schema.as_deref());
                if schema.is_none() {
                    names.extend(words::list(words::CALLS));
                    names.sort();
                }
                // A keyword such as `left` needs no quotes before a parenthesis.
                let is_plain = |name: &str| quoted(&format!("{name}_")).ends_with('_');
                each(&names, &|name| {
                    if is_plain(name) {
                        format!("{name}(")
                    } else {
                        format!("{}(", quoted(name))
                    }
                })
            }
            Wanted::Qualifiers => each(&self.0.names(Names::Schemas, None), &|name| {
                quoted(name) + "."
            }),
            Wanted::Names(kind, schema) => {
                let mut names = self.0.names(*kind, schema.as_deref());
                // The system's relations would hide the user's.
                if schema.is_none()
                    && !typed.starts_with("pg")
                    && !typed.starts_with("ndb")
                    && *kind == Names::Relations
                {
                    names.retain(|name| !name.starts_with("pg_") && !name.starts_with("ndb_"));
                }
                match kind {
                    Names::Types | Names::Settings => each(&names, &str::to_owned),
                    _ => each(&names, &quoted),
                }
            }
            Wanted::Columns(relation) => each(&self.0.columns(relation), &quoted),
            Wanted::Join(last, earlier) => {
                each(&self.0.join_conditions(last, earlier), &str::to_owned)
            }
            Wanted::Files => each(&files(typed), &str::to_owned),
        }
    }
}

/// The entries of the folder that a partial path names. Those of folders end with a slash.
fn files(typed: &str) -> Vec<String> {
    let (folder, name) = typed.split_at(typed.rfind('/').map_or(0, |at| at + 1));
    let entries = std::fs::read_dir(path(if folder.is_empty() { "." } else { folder }));
    let entry = |entry: std::fs::DirEntry| {
        let own = entry.file_name().into_string().ok()?;
        let slash = if entry.path().is_dir() { "/" } else { "" };
        (!own.starts_with('.') || name.starts_with('.')).then(|| format!("{folder}{own}{slash}"))
    };
    let mut names = Vec::from_iter(entries.into_iter().flatten().flatten().filter_map(entry));
    names.sort();
    names
}
