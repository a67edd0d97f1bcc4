//! Names under which clauses that sqlparser lacks travel in its tree.

/// `UNSET field` comes as an assignment of this name, which users cannot write.
pub const UNSET_FIELD: &str = "\0unset";

/// Expressions come as names behind this one, which cannot be written.
pub const ARBITER: &str = "\0arbiter";

/// The last name is a condition where this one stands before it.
pub const ARBITER_WHERE: &str = "\0where";

/// `DO NOTHING` comes as an assignment to this column, or as its insertion; it cannot be written.
pub const MERGE_NOTHING: &str = "\0nothing";

/// `INSERT DEFAULT VALUES` comes as the insertion of this column.
pub const MERGE_DEFAULTS: &str = "\0defaults";

/// `OVERRIDING SYSTEM VALUE` comes as one more column of the INSERT; users cannot write such a name.
pub const OVERRIDING_SYSTEM: &str = "\0overriding system";

/// The same for `OVERRIDING USER VALUE`.
pub const OVERRIDING_USER: &str = "\0overriding user";

/// The prefix of a window's name that stands for `EXCLUDE` in its frame. The parser does not support
/// `EXCLUDE`, so the name contains it: this prefix, one of [`EXCLUDED`], a NUL, and the base name, if
/// there is one. Users cannot write NULs.
pub const EXCLUDE: &str = "exclude\0";

/// The options of `EXCLUDE`.
pub const EXCLUDED: [&str; 4] = ["no others", "current row", "group", "ties"];

/// First part of the names behind `OF` for `FOR NO KEY UPDATE` and `FOR KEY SHARE`, which the parser does
/// not know; no relation is called so.
pub const WEAKER_LOCK: &str = "for key";

/// The lower bound of `BETWEEN SYMMETRIC` comes as a call of this name, which cannot be written.
pub const SYMMETRIC: &str = "between symmetric";

/// The alias of `USING (a, b) AS x` comes as one more column whose name begins with this, which
/// cannot be written.
pub const USING_ALIAS: &str = "using as ";

/// What the name of a column begins with that stands for a LIKE. The words of its options follow.
pub const LIKE: &str = "\0like";

/// The value of an option that `RESET` names. No text has it.
pub const RESET: &str = "........reset........";

/// What stands before an expression that is parsed alone.
pub const BEFORE_EXPRESSION: &str = "SELECT ";
