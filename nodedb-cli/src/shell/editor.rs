//! The line editor, with highlighting and a history without secrets, and the external editor of `\e`.

use std::borrow::Cow;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;

use nodedb_types::access_token;
use nu_ansi_term::{Color, Style};
use reedline::{
    ColumnarMenu, DefaultHinter, EditCommand, Emacs, FileBackedHistory, Highlighter, History,
    HistoryItem, HistoryItemId, HistorySessionId, KeyCode, KeyModifiers, MenuBuilder, Prompt,
    PromptEditMode, PromptHistorySearch, Reedline, ReedlineError, ReedlineErrorVariants,
    ReedlineEvent, ReedlineMenu, SearchQuery, Signal, StyledText, ValidationResult, Validator,
    default_emacs_keybindings,
};
use unicode_width::UnicodeWidthStr;

use super::complete::{Catalog, SqlCompleter, is_keyword};
use super::menu::QuietMenu;
use super::output::program;
use super::prompt::is_complete;
use super::{Outcome, Stop, cannot, tell};
use crate::split::{self, Kind};

/// Longer inputs are not kept in the history.
const HISTORY_ENTRY_BYTES_MAX: usize = 10_000;
const HISTORY_ENTRIES: usize = 5_000;
const MENU: &str = "completion";

/// The shell's line editor. It holds `None` on a terminal that cannot move its cursor.
pub(super) struct Editor(Option<Reedline>);

pub(super) fn is_dumb() -> bool {
    std::env::var_os("TERM").is_some_and(|term| term == "dumb")
}

impl Editor {
    pub fn new() -> Editor {
        if is_dumb() {
            return Editor(None);
        }
        let mut keys = default_emacs_keybindings();
        let open_or_next = vec![
            ReedlineEvent::Menu(MENU.to_owned()),
            ReedlineEvent::MenuNext,
        ];
        keys.add_binding(
            KeyModifiers::NONE,
            KeyCode::Tab,
            ReedlineEvent::UntilFound(open_or_next),
        );
        keys.add_binding(
            KeyModifiers::SHIFT,
            KeyCode::BackTab,
            ReedlineEvent::MenuPrevious,
        );
        let has_colors = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let menu = ColumnarMenu::default()
            .with_name(MENU)
            .with_marker("")
            .with_input_mode(reedline::InputMode::FullBuffer);
        let mut editor = Reedline::create()
            .use_bracketed_paste(true)
            .with_ansi_colors(has_colors)
            .with_validator(Box::new(Syntax))
            .with_highlighter(Box::new(Syntax))
            .with_quick_completions(true)
            .with_partial_completions(true)
            .with_menu(ReedlineMenu::EngineCompleter(Box::new(QuietMenu(menu))))
            .with_edit_mode(Box::new(Emacs::new(keys)))
            .with_history(Box::new(SafeHistory::open()))
            .with_history_exclusion_prefix(Some(" ".to_owned()));
        // Without colors a suggestion would look like typed text.
        if has_colors {
            let hinter = DefaultHinter::default().with_style(Style::new().dimmed());
            editor = editor.with_hinter(Box::new(hinter));
        }
        Editor(Some(editor))
    }

    /// Prompts for input until it consists of complete statements. The line starts out filled with `draft`. Returns an
    /// empty text after Ctrl-C, and `None` after Ctrl-D.
    pub fn read(
        &mut self,
        prompt: &str,
        draft: String,
        catalog: Catalog,
    ) -> io::Result<Option<String>> {
        let prompt = Label(prompt);
        let Some(editor) = self.0.take() else {
            return read_plain(&prompt, draft);
        };
        let editor = self
            .0
            .insert(editor.with_completer(Box::new(SqlCompleter(catalog))));
        editor.run_edit_commands(&[EditCommand::InsertString(draft)]);
        let signal = editor.read_line(&prompt)?;
        // The history is a convenience, so a full disk does not end the shell.
        let _ = editor.sync_history();
        Ok(match signal {
            Signal::Success(text) => Some(text),
            Signal::CtrlD => None,
            _ => Some(String::new()),
        })
    }
}

fn read_plain(prompt: &Label<'_>, mut text: String) -> io::Result<Option<String>> {
    write!(io::stdout(), "{}{text}", prompt.0)?;
    loop {
        io::stdout().flush()?;
        if io::stdin().read_line(&mut text)? == 0 {
            return Ok(None);
        }
        if is_complete(&text) {
            return Ok(Some(text));
        }
        write!(
            io::stdout(),
            "{}",
            prompt.render_prompt_multiline_indicator()
        )?;
    }
}

/// Opens `file`, or else a temporary file with `text`, in the user's editor. Returns what was saved.
pub(super) fn edit(text: &str, file: Option<PathBuf>) -> Outcome<String> {
    let unique = || format!("ndb-{:016x}.sql", getrandom::u64().unwrap_or_default());
    let path = file
        .clone()
        .unwrap_or_else(|| std::env::temp_dir().join(unique()));
    if file.is_none() {
        let mut options = OpenOptions::new();
        let created = options.write(true).create_new(true).mode(0o600).open(&path);
        let written = created.and_then(|mut file| writeln!(file, "{text}"));
        written.map_err(|e| cannot("write", &path, &e))?;
    }
    let named = |variable| std::env::var(variable).ok().filter(|name| !name.is_empty());
    let editor = named("VISUAL").or_else(|| named("EDITOR"));
    let editor = editor.as_deref().unwrap_or("vi");
    let status = program(&format!("{editor} \"$1\""))
        .arg("sh")
        .arg(&path)
        .status();
    let saved = fs::read_to_string(&path);
    if file.is_none() {
        // The editor may have removed it.
        let _ = fs::remove_file(&path);
    }
    match status.map_err(|e| cannot("run", editor.as_ref(), &e))? {
        status if !status.success() => Err(Stop::Command(format!("{editor} failed: {status}"))),
        _ => Ok(saved
            .map_err(|e| cannot("read", &path, &e))?
            .trim_end()
            .to_owned()),
    }
}

/// Decides when Enter runs the text, and colors it.
struct Syntax;

impl Validator for Syntax {
    fn validate(&self, text: &str) -> ValidationResult {
        if is_complete(text) {
            ValidationResult::Complete
        } else {
            ValidationResult::Incomplete
        }
    }
}

impl Highlighter for Syntax {
    fn highlight(&self, text: &str, _cursor: usize) -> StyledText {
        let mut styled = StyledText::new();
        let mut follows_backslash = false;
        for token in split::tokens(text) {
            // The terminal's own sixteen colors suit both light and dark backgrounds.
            let style = match token.kind {
                _ if follows_backslash || token.is("\\") => Style::new().bold(),
                Kind::Word if is_keyword(token.text) => Color::Green.bold(),
                Kind::Text => Color::Yellow.normal(),
                Kind::Number => Color::Magenta.normal(),
                Kind::QuotedName => Color::Cyan.normal(),
                Kind::Comment => Style::new().dimmed(),
                _ => Style::new(),
            };
            follows_backslash = token.is("\\");
            styled.push((style, token.text.to_owned()));
        }
        styled
    }
}

struct Label<'a>(&'a str);

impl Prompt for Label<'_> {
    fn render_prompt_left(&self) -> Cow<'_, str> {
        Cow::Borrowed(self.0)
    }
    fn render_prompt_right(&self) -> Cow<'_, str> {
        Cow::Borrowed("")
    }
    fn render_prompt_indicator(&self, _: PromptEditMode) -> Cow<'_, str> {
        Cow::Borrowed("")
    }
    fn render_prompt_multiline_indicator(&self) -> Cow<'_, str> {
        Cow::Owned(format!("{:>1$}", "-> ", self.0.width()))
    }
    fn render_prompt_history_search_indicator(&self, search: PromptHistorySearch) -> Cow<'_, str> {
        Cow::Owned(format!("(search: {}) ", search.term))
    }
    fn get_prompt_color(&self) -> Color {
        Color::Cyan
    }
    fn get_prompt_multiline_color(&self) -> Color {
        Color::Cyan
    }
}

/// Whether a text may hold a password, a secret, a token, or a URL with a password.
fn has_secret(text: &str) -> bool {
    let lower = text.to_lowercase();
    let names_secret = ["password", "secret", "api_key", "webhook"]
        .iter()
        .any(|word| lower.contains(word));
    let has_constant = split::tokens(text).any(|token| token.kind == Kind::Text);
    let has_login = |url: &str| {
        let user = url
            .split(['/', ' '])
            .next()
            .and_then(|host| host.rsplit_once('@'));
        user.is_some_and(|(user, _)| user.contains(':'))
            || url.contains("pass=")
            || url.contains("password=")
    };
    names_secret && has_constant
        || text.contains(access_token::PREFIX)
        || text.split("://").skip(1).any(has_login)
}

/// `~/.ndb_history`, which only its owner can read. The editor can still recall the last entry that was refused.
struct SafeHistory(FileBackedHistory);

impl SafeHistory {
    fn open() -> SafeHistory {
        let Some(home) = std::env::var_os("HOME") else {
            return SafeHistory(FileBackedHistory::default());
        };
        let path = PathBuf::from(home).join(".ndb_history");
        let open = || -> anyhow::Result<FileBackedHistory> {
            let file = OpenOptions::new()
                .append(true)
                .create(true)
                .mode(0o600)
                .open(&path)?;
            // It may be a link to /dev/null.
            if file.metadata()?.is_file() {
                file.set_permissions(fs::Permissions::from_mode(0o600))?;
            }
            Ok(FileBackedHistory::with_file(HISTORY_ENTRIES, path.clone())?)
        };
        SafeHistory(open().unwrap_or_else(|error| {
            tell(&format!(
                "the history is not saved: {}: {error}",
                path.display()
            ));
            FileBackedHistory::default()
        }))
    }
}

impl History for SafeHistory {
    fn save(&mut self, item: HistoryItem) -> reedline::Result<HistoryItem> {
        if item.command_line.len() > HISTORY_ENTRY_BYTES_MAX || has_secret(&item.command_line) {
            return Err(ReedlineError(ReedlineErrorVariants::OtherHistoryError(
                "not kept",
            )));
        }
        self.0.save(item)
    }
    fn load(&self, id: HistoryItemId) -> reedline::Result<HistoryItem> {
        self.0.load(id)
    }
    fn count(&self, query: SearchQuery) -> reedline::Result<i64> {
        self.0.count(query)
    }
    fn search(&self, query: SearchQuery) -> reedline::Result<Vec<HistoryItem>> {
        self.0.search(query)
    }
    fn update(
        &mut self,
        id: HistoryItemId,
        updater: &dyn Fn(HistoryItem) -> HistoryItem,
    ) -> reedline::Result<()> {
        self.0.update(id, updater)
    }
    fn clear(&mut self) -> reedline::Result<()> {
        self.0.clear()
    }
    fn delete(&mut self, id: HistoryItemId) -> reedline::Result<()> {
        self.0.delete(id)
    }
    fn sync(&mut self) -> io::Result<()> {
        self.0.sync()
    }
    fn session(&self) -> Option<HistorySessionId> {
        self.0.session()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognised() {
        for text in [
            "alter role a password $$x$$",
            "ALTER WEBHOOK w SECRET 'x'",
            "\\c ndb://a:x@host",
        ] {
            assert!(has_secret(text), "{text}");
        }
        for text in ["SELECT password FROM t", "\\c ndb://a@host:1"] {
            assert!(!has_secret(text), "{text}");
        }
    }
}
