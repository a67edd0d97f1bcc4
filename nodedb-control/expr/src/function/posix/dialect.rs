//! POSIX's basic and extended regular expressions, which are translated to PostgreSQL's advanced ones, and POSIX's names of
//! characters.

use nodedb_types::budget;

/// The syntax in which a pattern is written.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Dialect {
    #[default]
    Advanced,
    Extended,
    Basic,
}

/// Returns the length of a bracket expression, from behind its `[` up to and including its `]`.
fn bracket_length(text: &str) -> usize {
    let mut rest = text.strip_prefix('^').unwrap_or(text);
    rest = rest.strip_prefix(']').unwrap_or(rest);
    while let Some(at) = rest.find(['[', ']']) {
        budget::tick();
        rest = match &rest.as_bytes()[at..] {
            [b']', ..] => return text.len() - rest.len() + at + 1,
            [_, b':' | b'.' | b'=', ..] => {
                rest[at + 2..].split_once(']').map_or("", |(_, rest)| rest)
            }
            _ => &rest[at + 1..],
        };
    }
    text.len()
}

/// Translates a basic or an extended pattern to an advanced one. An invalid pattern stays invalid.
pub(super) fn translate(pattern: &str, dialect: Dialect) -> String {
    let (is_basic, mut out) = (dialect == Dialect::Basic, String::new());
    // Whether nothing stands before this place in its group, and whether there is something that `*` could repeat.
    let (mut is_first, mut has_operand) = (true, false);
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        budget::tick();
        let rest = chars.as_str();
        let is_special = match c {
            '|' | '+' | '?' | '(' | ')' | '{' | '}' => !is_basic,
            '*' => !is_basic || has_operand,
            '^' => !is_basic || is_first,
            '$' => !is_basic || rest.is_empty() || rest.starts_with("\\)"),
            _ => true,
        };
        (is_first, has_operand) = (false, !(c == '^' && is_special));
        match c {
            // A backslash is an ordinary character in brackets.
            '[' => {
                let (members, after) = rest.split_at(bracket_length(rest));
                out.extend(["[", &members.replace('\\', "\\\\")]);
                chars = after.chars();
            }
            '\\' => match chars.next() {
                Some(c @ ('(' | ')' | '{' | '}')) if is_basic => {
                    (is_first, has_operand) = (c == '(', c != '(');
                    out.push(c);
                }
                Some('<') if is_basic => out.push_str("\\m"),
                Some('>') if is_basic => out.push_str("\\M"),
                Some(c @ '1'..='9') if is_basic => out.extend(['(', '?', ':', '\\', c, ')']),
                Some(c) if c.is_alphanumeric() => out.push(c),
                other => out.extend(['\\'].into_iter().chain(other)),
            },
            c if is_special => out.push(c),
            c => out.extend(['\\', c]),
        }
    }
    out
}

/// The names of the ASCII characters other than letters, in the order of their codes. `/` separates two names of one.
const NAMES: &str = "NUL SOH STX ETX EOT ENQ ACK BEL/alert BS/backspace HT/tab LF/newline VT/vertical-tab FF/form-feed \
    CR/carriage-return SO SI DLE DC1 DC2 DC3 DC4 NAK SYN ETB CAN EM SUB ESC IS4/FS IS3/GS IS2/RS IS1/US space \
    exclamation-mark quotation-mark number-sign dollar-sign percent-sign ampersand apostrophe left-parenthesis \
    right-parenthesis asterisk plus-sign comma hyphen/hyphen-minus period/full-stop slash/solidus zero one two three four \
    five six seven eight nine colon semicolon less-than-sign equals-sign greater-than-sign question-mark commercial-at \
    left-square-bracket backslash/reverse-solidus right-square-bracket circumflex/circumflex-accent underscore/low-line \
    grave-accent left-brace/left-curly-bracket vertical-line right-brace/right-curly-bracket tilde DEL";

/// Looks up the character that a collating element such as `[.space.]` names.
pub(super) fn named_character(name: &str) -> Option<char> {
    let characters = ('\0'..='\x7F').filter(|c| !c.is_ascii_alphabetic());
    let mut all = characters.zip(NAMES.split(' '));
    all.find(|(_, names)| names.split('/').any(|known| known == name))
        .map(|(c, _)| c)
}
