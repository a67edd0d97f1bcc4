//! Defines `auth.uid()` and the other functions of claims in a dump for PostgreSQL, where they are not built in.

use anyhow::Result;

use super::{Gap, Script};

const CLAIMS: &str = "NULLIF(current_setting('request.jwt.claims', true), '')::jsonb";
/// The call of each function, its result type, and the operator that extracts its result from the claims.
const FUNCTIONS: [(&str, &str, &str); 4] = [
    ("auth.uid()", "text", " ->> 'sub'"),
    ("auth.role()", "text", " ->> 'role'"),
    ("auth.email()", "text", " ->> 'email'"),
    ("auth.jwt()", "jsonb", ""),
];

/// Writes the functions that `definitions` call but do not define. `out` must already create the database's schemas.
pub fn write(definitions: &[&Script], out: &mut Script) -> Result<()> {
    let mut text = String::from_iter(definitions.iter().map(|own| own.text()));
    text.make_ascii_lowercase();
    text.retain(|c| c != '"' && !c.is_whitespace());
    for (call, returns, operator) in FUNCTIONS {
        if !text.contains(call) || text.contains(&format!("function{call}")) {
            continue;
        }
        if !out.text().lines().any(|line| line == "CREATE SCHEMA auth;") {
            out.command(Gap::None, "CREATE SCHEMA auth")?;
            out.command(Gap::After, "GRANT USAGE ON SCHEMA auth TO PUBLIC")?;
        }
        let sql = format!(
            "CREATE FUNCTION {call} RETURNS {returns} LANGUAGE sql STABLE RETURN {CLAIMS}{operator}"
        );
        out.command(Gap::After, &sql)?;
    }
    Ok(())
}
