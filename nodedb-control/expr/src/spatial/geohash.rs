//! Geohashes: each bit halves a box of longitudes and latitudes, the longitudes first, and five bits are a character.

use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::{Result, budget};

use super::invalid;
use crate::size::check_size;

const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
const WORLD: Bounds = [-180.0, -90.0, 180.0, 90.0];
/// Characters for a point, unless told otherwise.
const POINT_LENGTH: usize = 20;

fn middle(cell: &Bounds, axis: usize) -> f64 {
    (cell[axis] + cell[axis + 2]) / 2.0
}

fn halve(cell: &mut Bounds, axis: usize, is_upper: bool) {
    cell[if is_upper { axis } else { axis + 2 }] = middle(cell, axis);
}

/// The length of the longest hash whose cell holds a box.
fn length_for(area: &Bounds) -> usize {
    if area[..2] == area[2..] {
        return POINT_LENGTH;
    }
    let (mut cell, mut bits) = (WORLD, 0);
    loop {
        let axis = bits % 2;
        let middle = middle(&cell, axis);
        let is_stuck = middle == cell[axis] || middle == cell[axis + 2];
        if is_stuck || (area[axis]..=area[axis + 2]).contains(&middle) {
            return bits / 5;
        }
        halve(&mut cell, axis, area[axis] > middle);
        bits += 1;
    }
}

/// Returns the geohash of the centre of a box. If `length` is not positive, the size of the box determines the length.
pub(crate) fn encode(area: &Bounds, length: i32) -> Result<String> {
    if !bounds::covers(&WORLD, area) {
        return Err(invalid("Geohash requires inputs in decimal degrees"));
    }
    let length = match length {
        ..=0 => length_for(area),
        length => length as usize,
    };
    check_size(length)?;
    let centre = [0, 1].map(|axis| area[axis] + (area[axis + 2] - area[axis]) / 2.0);
    let mut cell = WORLD;
    let character = |at: usize| {
        let digit = (at * 5..at * 5 + 5).fold(0, |digit, bit| {
            let is_upper = centre[bit % 2] >= middle(&cell, bit % 2);
            halve(&mut cell, bit % 2, is_upper);
            digit << 1 | usize::from(is_upper)
        });
        char::from(ALPHABET[digit])
    };
    Ok(budget::ticking(0..length).map(character).collect())
}

/// Returns the box that the first `length` characters of a geohash denote. A negative `length` uses all characters.
pub(crate) fn decode(hash: &str, length: i32) -> Result<Bounds> {
    let mut cell = WORLD;
    let characters = hash.chars().take(length.try_into().unwrap_or(usize::MAX));
    for (at, character) in budget::ticking(characters).enumerate() {
        let is_it = |known: &u8| char::from(*known) == character.to_ascii_lowercase();
        let digit = ALPHABET.iter().position(is_it);
        let digit = digit
            .ok_or_else(|| invalid(format!("invalid character '{character}' in a geohash")))?;
        for bit in 0..5 {
            halve(&mut cell, (at * 5 + bit) % 2, digit >> (4 - bit) & 1 == 1);
        }
    }
    Ok(cell)
}
