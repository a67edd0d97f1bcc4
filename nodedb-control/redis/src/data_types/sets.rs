//! Commands on single members of a set.

use crate::data_types::hashes::remove;
use crate::keys::{Answer, ITEMS, Keys, Kind};
use crate::reply::Reply;
use crate::words::Call;

pub fn add(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let name = call.word(1);
    let found = keys.of_kind(name, Kind::Set)?;
    let mut set = found.unwrap_or_else(|| keys.new_entry(Kind::Set, call.seed));
    keys.expect(ITEMS, name, set.id, call.rest(2).iter().map(|item| &**item))?;
    let mut new = 0;
    for member in call.rest(2) {
        if !keys.has_item(ITEMS, name, set.id, member)? {
            keys.put_item(name, set.id, member, None)?;
            new += 1;
        }
    }
    if new > 0 {
        set.length += new;
        keys.save(name, &set)?;
    }
    Ok(Reply::Integer(new))
}

pub fn delete(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let name = call.word(1);
    match keys.of_kind(name, Kind::Set)? {
        Some(mut set) => remove(keys, ITEMS, name, &mut set, call).map(Reply::Integer),
        None => Ok(Reply::Integer(0)),
    }
}

pub fn has(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let found = keys.of_kind(call.word(1), Kind::Set)?;
    let is_there = match found {
        Some(set) => keys.has_item(ITEMS, call.word(1), set.id, call.word(2))?,
        None => false,
    };
    Ok(Reply::Integer(i64::from(is_there)))
}

pub fn has_several(keys: &mut Keys<'_>, call: &Call) -> Answer {
    let Some(set) = keys.of_kind(call.word(1), Kind::Set)? else {
        return Ok(Reply::Array(vec![Reply::Integer(0); call.len() - 2]));
    };
    let name = call.word(1);
    keys.expect(ITEMS, name, set.id, call.rest(2).iter().map(|item| &**item))?;
    let mut all = Vec::new();
    for member in call.rest(2) {
        let is_there = keys.has_item(ITEMS, name, set.id, member)?;
        all.push(Reply::Integer(i64::from(is_there)));
    }
    Ok(Reply::Array(all))
}
