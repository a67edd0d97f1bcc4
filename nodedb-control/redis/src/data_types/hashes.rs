//! Commands on the fields of a hash.

use crate::data_types::strings::sum;
use crate::keys::{Answer, Entry, ITEMS, Keys, Kind, SCORES, fail, is_shortened};
use crate::reply::{OK, Reply};
use crate::words::Call;

/// The hash, or a new one.
fn make(keys: &mut Keys<'_>, call: &Call) -> Answer<Entry> {
    let found = keys.of_kind(call.word(1), Kind::Hash)?;
    Ok(found.unwrap_or_else(|| keys.new_entry(Kind::Hash, call.seed)))
}

/// Writes fields and values that stand behind the key; gives the number of new fields.
fn put_all(keys: &mut Keys<'_>, call: &Call) -> Answer<i64> {
    if !call.len().is_multiple_of(2) {
        let name = String::from_utf8_lossy(call.word(0)).to_lowercase();
        let text = format!("ERR wrong number of arguments for '{name}' command");
        return Err(crate::keys::Halt::Error(Reply::error(text)));
    }
    let mut entry = make(keys, call)?;
    let name = call.word(1);
    let fields = call.rest(2).iter().step_by(2).map(|field| &**field);
    keys.expect(ITEMS, name, entry.id, fields)?;
    let mut new = 0;
    for [field, value] in call.rest(2).as_chunks().0 {
        new += i64::from(!keys.has_item(ITEMS, name, entry.id, field)?);
        keys.put_item(name, entry.id, field, Some(value))?;
    }
    entry.length += new;
    keys.save(name, &entry)?;
    Ok(new)
}

pub fn set(keys: &mut Keys<'_>, call: &Call) -> Answer {
    put_all(keys, call).map(Reply::Integer)
}

pub fn set_several(keys: &mut Keys<'_>, call: &Call) -> Answer {
    put_all(keys, call).map(|_| OK)
}

pub fn set_new(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let entry = make(keys, call)?;
    if keys.item(call.word(1), entry.id, call.word(2))?.is_some() {
        return Ok(Reply::Integer(0));
    }
    put_all(keys, call).map(Reply::Integer)
}

fn field(keys: &mut Keys<'_>, call: &Call) -> Answer<Option<Vec<u8>>> {
    match keys.of_kind(call.word(1), Kind::Hash)? {
        Some(entry) => keys.item(call.word(1), entry.id, call.word(2)),
        None => Ok(None),
    }
}

pub fn get(keys: &mut Keys<'_>, call: &Call) -> Answer {
    Ok(field(keys, call)?.map_or(Reply::Null, Reply::Bulk))
}

pub fn exists(keys: &mut Keys<'_>, call: &Call) -> Answer {
    Ok(Reply::Integer(i64::from(field(keys, call)?.is_some())))
}

pub fn value_length(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let value = field(keys, call)?;
    Ok(Reply::Integer(value.map_or(0, |value| value.len() as i64)))
}

pub fn get_several(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::Hash)?;
    let Some(entry) = found else {
        return Ok(Reply::Array(vec![Reply::Null; call.len() - 2]));
    };
    let fields = call.rest(2).iter().map(|field| &**field);
    keys.expect(ITEMS, call.word(1), entry.id, fields)?;
    let mut values = Vec::new();
    for field in call.rest(2) {
        let value = keys.item(call.word(1), entry.id, field)?;
        values.push(value.map_or(Reply::Null, Reply::Bulk));
    }
    Ok(Reply::Array(values))
}

pub fn delete(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let Some(mut entry) = keys.of_kind(call.word(1), Kind::Hash)? else {
        return Ok(Reply::Integer(0));
    };
    let name = call.word(1);
    let gone = remove(keys, ITEMS, name, &mut entry, call)?;
    Ok(Reply::Integer(gone))
}

/// Removes the hash fields, set members or sorted set members that a Redis command lists after its key. Returns how many of
/// them existed.
pub fn remove(
    keys: &mut Keys<'_>,
    table: usize,
    name: &[u8],
    entry: &mut Entry,
    call: &Call,
) -> Answer<i64> {
    keys.expect(
        table,
        name,
        entry.id,
        call.rest(2).iter().map(|item| &**item),
    )?;
    let mut gone = 0;
    for item in call.rest(2) {
        if keys.has_item(table, name, entry.id, item)? {
            keys.remove_item(table, name, entry.id, item)?;
            gone += 1;
            entry.first -= i64::from(table == SCORES && is_shortened(item));
        }
    }
    if gone > 0 {
        entry.length -= gone;
        keys.save_counted(name, entry)?;
    }
    Ok(gone)
}

pub fn increment(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let by = call.integer(3)?;
    let entry = make(keys, call)?;
    let value = keys.item(call.word(1), entry.id, call.word(2))?;
    let value = match value.as_deref().map(crate::words::exact_integer) {
        None => 0,
        Some(Some(value)) => value,
        Some(None) => return fail("ERR hash value is not an integer"),
    };
    let Some(sum) = value.checked_add(by) else {
        return fail("ERR increment or decrement would overflow");
    };
    put_one(keys, call, entry, sum.to_string().as_bytes())?;
    Ok(Reply::Integer(sum))
}

pub fn increment_by_float(keys: &mut Keys<'_>, call: &Call) -> Answer {
    call.float(3)?;
    let entry = make(keys, call)?;
    let value = keys.item(call.word(1), entry.id, call.word(2))?;
    let value = value.unwrap_or_else(|| b"0".to_vec());
    if crate::words::float(&value).is_none() {
        return fail("ERR hash value is not a float");
    }
    let sum = sum(&value, call.word(3))?;
    put_one(keys, call, entry, sum.as_bytes())?;
    Ok(Reply::text(sum))
}

fn put_one(keys: &mut Keys<'_>, call: &Call, mut entry: Entry, value: &[u8]) -> Answer<()> {
    let (name, field) = (call.word(1), call.word(2));
    let is_new = keys.item(name, entry.id, field)?.is_none();
    entry.length += i64::from(is_new);
    keys.put_item(name, entry.id, field, Some(value))?;
    keys.save(name, &entry)
}

/// Implements `HLEN`, `LLEN`, `SCARD` and `ZCARD`: replies with the number of items in a key.
pub fn length(keys: &mut Keys<'_>, call: &Call, kind: Kind) -> Answer {
    let found = keys.of_kind(call.word(1), kind)?;
    Ok(Reply::Integer(found.map_or(0, |entry| entry.length)))
}
