//! Keeps the shell's own queries from calling a user's function (S3).
//!
//! The shell asks the catalog in the user's session, whose search path decides what a name means. Another
//! role may have put an overload of a built-in function on that path. So each call gets the schema `pg_catalog`.

/// Words of the grammar that look like calls.
const KEYWORDS: [&str; 3] = ["coalesce", "nullif", "substring"];

/// Prefixes each function call in `sql` with `pg_catalog.`, so that the shell's own queries cannot call a user's
/// function by accident. Any lowercase word directly before `(` counts as a call, except keywords such as `coalesce`.
pub fn qualified(sql: &str) -> String {
    let (mut out, mut quote, mut word) = (String::new(), None, 0);
    for c in sql.chars() {
        let (before, name) = out.split_at(word);
        if c == '('
            && name.starts_with(|first: char| first.is_ascii_lowercase())
            && !before.ends_with('.')
            && !KEYWORDS.contains(&name)
        {
            out.insert_str(word, "pg_catalog.");
        }
        out.push(c);
        quote = match (quote, c) {
            (None, '\'' | '"') => Some(c),
            (Some(open), _) if open == c => None,
            (quote, _) => quote,
        };
        if quote.is_some() || !c.is_alphanumeric() && c != '_' {
            word = out.len();
        }
    }
    out
}
