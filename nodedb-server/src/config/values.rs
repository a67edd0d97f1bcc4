//! The parsers of the kinds of values that several settings have.

pub(crate) fn on_or_off(text: &str) -> Result<bool, String> {
    match text {
        "on" | "true" => Ok(true),
        "off" | "false" => Ok(false),
        _ => Err(format!("\"{text}\" is not on or off")),
    }
}

/// The port of a listener that is off unless it is asked for.
pub(super) fn port_or_off(text: &str) -> Result<Option<u16>, String> {
    match text.trim() {
        "off" => Ok(None),
        port => number(port).map(Some),
    }
}

pub(super) fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.trim()
        .parse()
        .map_err(|_| format!("\"{text}\" is not a number in range"))
}

/// `4GB`, `512MB`, `64kB` or plain bytes; units are powers of 1024, as PostgreSQL's.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == ' ');
    let unit = match text[digits.len()..].trim().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kb" | "k" | "kib" => 1 << 10,
        "mb" | "m" | "mib" => 1 << 20,
        "gb" | "g" | "gib" => 1 << 30,
        "tb" | "t" | "tib" => 1u64 << 40,
        other => {
            return Err(format!(
                "\"{other}\" is not a memory unit (B, kB, MB, GB, TB)"
            ));
        }
    };
    number::<u64>(digits)?
        .checked_mul(unit)
        .ok_or_else(|| format!("\"{text}\" is out of range for a memory size"))
}
