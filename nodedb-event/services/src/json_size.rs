//! Estimates the memory of a JSON text once it is decoded into a tree (B2).

/// The memory of one value in an array or object, with the spare capacity of that container.
pub const VALUE_BYTES: usize = 2 * size_of::<serde_json::Value>();
/// The first allocation of an array or object has room for several values.
pub const CONTAINER_BYTES: usize = 3 * VALUE_BYTES;

/// Returns the bytes that the arrays and objects of `json` take as a [`serde_json::Value`], down to a depth of `levels`.
pub fn decoded_bytes(json: &[u8], levels: usize) -> usize {
    let (mut bytes, mut level, mut at) = (0, 0, 0);
    while at < json.len() {
        match json[at] {
            b'"' => at = closing_quote(json, at + 1),
            b'[' | b'{' => {
                level += 1;
                bytes += if level <= levels { CONTAINER_BYTES } else { 0 };
            }
            b']' | b'}' => level = level.saturating_sub(1),
            b',' if level <= levels => bytes += VALUE_BYTES,
            _ => {}
        }
        at += 1;
    }
    bytes
}

/// The position of the quote that ends the string around `at`. It is beyond the text if there is none.
fn closing_quote(json: &[u8], mut at: usize) -> usize {
    while at < json.len() && json[at] != b'"' {
        at += if json[at] == b'\\' { 2 } else { 1 };
    }
    at
}
