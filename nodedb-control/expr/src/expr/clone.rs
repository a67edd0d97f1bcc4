//! Copies of expressions, within the limits of the running statement (P5).
//!
//! A few bytes of SQL can refer to a large expression, as `ORDER BY 1` does. Each copy therefore lets the statement's
//! memory and time be reviewed, which a derived `Clone` would not.

use nodedb_types::budget;

use super::Expr;

/// Copies `$expr`, given the fields of each tuple variant and then of each struct variant.
macro_rules! copy_variants {
    ($expr:expr; $($tuple:ident($($item:ident),*))*; $($named:ident{$($field:ident),*})*) => {
        match $expr {
            $(Expr::$tuple($($item),*) => Expr::$tuple($(Clone::clone($item)),*),)*
            $(Expr::$named { $($field),* } => Expr::$named { $($field: Clone::clone($field)),* },)*
        }
    };
}

impl Clone for Expr {
    fn clone(&self) -> Expr {
        budget::tick();
        copy_variants! {
            self;
            Constant(value, of) Parameter(number, of) Unknown(literal) Shared(of)
            Compare(op, left, right) Same(left, right) And(terms) Or(terms) Not(operand) IsNull(operand)
            InList(operand, items) InSet(operand, set) InArray(operand, array)
            Coalesce(terms, of) Subquery(query) With(shared, body);
            Column { id, data_type, outer }
            Call { function, arguments, returns }
            Volatile { function, arguments, returns, state }
            Access { function, arguments, returns, lookup }
            Routine { callee, arguments }
            Case { branches, otherwise, data_type }
            Cast { operand, to, explicit }
        }
    }
}
