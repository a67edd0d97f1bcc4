//! Which types a foreign key can join, and when their values are equal.
//!
//! As in PostgreSQL there are two ways. Types of one family, such as `date` and `timestamp`, are compared with each other
//! exactly. Any other value is cast implicitly to the referenced type, which can round it: 16777217 refers to the `real`
//! 16777216. [`as_referenced`] applies these rules to a value, and [`compared`] in a query (C1).

use nodedb_expr::coercion::{casts_implicitly, is_integer, plain};
use nodedb_expr::collation;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::datatype::table::bit::is_bit_string;
use nodedb_types::datatype::table::citext::CITEXT;
use nodedb_types::datatype::table::identifier::{OID, is_identifier};
use nodedb_types::datatype::table::network::{CIDR, INET};
use nodedb_types::datatype::table::string::{ACLITEM, CHAR, NAME};
use nodedb_types::datatype::table::time::{self, TIME};
use nodedb_types::datatype::table::timetz::{self, TIMETZ};
use nodedb_types::{Column, DataType, Result, Value, key};

use crate::node::activity::now_us;
use crate::transaction::StatementContext;

/// Whether two types can be compared without a cast that changes a value.
fn is_one_family(from: DataType, to: DataType) -> bool {
    use DataType::{Date, Float4, Float8, Timestamp, TimestampTz};
    is_integer(from) && is_integer(to)
        || matches!(
            (from, to),
            (Float4 | Float8, Float4 | Float8)
                | (
                    Date | Timestamp | TimestampTz,
                    Date | Timestamp | TimestampTz
                )
                | (INET | CIDR, INET | CIDR)
        )
}

/// Whether a column of the type `from` can refer to a key of the type `to`.
pub fn can_refer(from: DataType, to: DataType) -> bool {
    match (from, to) {
        (DataType::Record(from), DataType::Record(to)) => from == to,
        _ if from.plain_name() == to.plain_name() => true,
        (_, CHAR | ACLITEM) | (ACLITEM, _) | (CHAR | CITEXT, NAME) => false,
        (CHAR | NAME | CITEXT, _) if to.is_blank_padded() => false,
        (_, DataType::Array(_) | DataType::Record(_)) => false,
        _ if is_identifier(to) => is_identifier(from) || is_integer(from),
        _ if is_identifier(from) => false,
        _ => is_one_family(plain(from), plain(to)) || casts_implicitly(from, to),
    }
}

/// Converts a value of a foreign key to the type of the referenced column. `None` if that type has no such value.
pub(super) fn as_referenced(
    context: &StatementContext,
    value: &Value,
    column: &Column,
) -> Result<Option<Value>> {
    let to = match column.data_type {
        padded if padded.is_blank_padded() => padded,
        other => plain(other),
    };
    match value.data_type_hint().map(plain) {
        Some(from) if from != to && is_one_family(from, to) => {
            let exact = converted(context, value, to).ok().filter(|own| {
                // A local time that a change of the clocks skips still stands for a moment.
                to == DataType::TimestampTz
                    || converted(context, own, from)
                        .is_ok_and(|back| key::of(&back).ok() == key::of(value).ok())
            });
            Ok(exact)
        }
        Some(from) if from != to && !to.is_string() => converted(context, value, to).map(Some),
        _ => Ok(value.clone().coerce(&to).ok()),
    }
}

/// Whether the cast of a value to a type depends on the session's time zone.
pub(super) fn needs_zone(value: &Value, to: DataType) -> bool {
    let is_moment = matches!(value, Value::TimestampTz(_));
    is_moment != (plain(to) == DataType::TimestampTz)
        || plain(to) == TIMETZ && value.data_type_hint() == Some(TIME)
}

/// Casts a value in the time zone in which the queries of the foreign key run.
fn converted(context: &StatementContext, value: &Value, to: DataType) -> Result<Value> {
    if !needs_zone(value, to) {
        return nodedb_expr::function::cast::cast(value.clone(), &to, false);
    }
    // The client of a restricted session must not choose what a row refers to (S4).
    let inputs = &context.info.inputs;
    let default = inputs.default_style.as_ref();
    let style = default.filter(|_| inputs.is_restricted);
    let zone = &style.unwrap_or(&inputs.style).zone;
    match value {
        Value::TimestampTz(moment) => Value::Timestamp(zone.local(*moment)?).coerce(&to),
        _ if to == TIMETZ => {
            let (micros, now) = (time::micros(value)?, now_us(&context.worker.node.clock));
            timetz::from_parts(micros, timetz::offset_today(micros, zone, now)?)
        }
        _ => match value.clone().coerce(&DataType::Timestamp)? {
            Value::Timestamp(local) => zone.moment(local).map(Value::TimestampTz),
            other => Ok(other),
        },
    }
}

/// Builds the SQL expression that a query uses to compare a value of the foreign key column `own` with the column that it
/// references. Trailing blanks are ignored if the referenced column is `char(n)`.
pub fn compared(value: Sql, own: &Column, referenced: &Column) -> Sql {
    let (from, to) = (plain(own.data_type), plain(referenced.data_type));
    // These types have an equality of their own, which must not decide.
    let is_text = to == DataType::Text(None) && !referenced.data_type.is_blank_padded();
    if is_text && (own.data_type.is_blank_padded() || own.data_type == CITEXT) {
        let as_text = Column {
            data_type: to,
            ..own.clone()
        };
        let value = sql!("CAST({} AS {})", value, Sql::data_type(&to));
        return with_collation_of(value, &as_text, referenced);
    }
    let value = with_collation_of(value, own, referenced);
    let cast = match own.data_type {
        DataType::Text(_) if referenced.data_type.is_blank_padded() => DataType::BPCHAR,
        _ if from == to || is_one_family(from, to) => return value,
        _ if is_identifier(to) => OID,
        // A comparison of these is exact, and can use an index.
        _ if matches!(to, DataType::Numeric(_)) => return value,
        _ if is_bit_string(to) => return value,
        _ => to,
    };
    sql!("CAST({} AS {})", value, Sql::data_type(&cast))
}

/// Gives a foreign key column the collation of the column that it references, if that can change which texts are equal.
/// Only a collation that a user has created can be nondeterministic.
pub(super) fn with_collation_of(value: Sql, own: &Column, referenced: &Column) -> Sql {
    let mut names = own.collation.iter().chain(&referenced.collation);
    let is_collatable =
        collation::is_collatable(own.data_type.element_or_self()) && own.data_type != CITEXT;
    if !is_collatable
        || own.collation == referenced.collation
        || names.all(|name| collation::is_built_in(name))
    {
        return value;
    }
    let name = referenced.collation.as_deref();
    let name = collation::full_name(name.unwrap_or(collation::DEFAULT));
    sql!(
        "({} COLLATE {}.{})",
        value,
        Sql::name(name.schema()),
        Sql::name(&name)
    )
}
