//! The foreign keys along which a request nests the rows of one table into those of another. The native fetch and the REST
//! API each have their own way to name a key.

use nodedb_types::Collection;
use nodedb_types::schema::Reference;

/// The foreign keys of `from` that refer to `to`.
pub(crate) fn between<'c>(
    from: &'c Collection,
    to: &Collection,
) -> impl Iterator<Item = &'c Reference> + use<'c> {
    let to = to.id;
    from.references.iter().filter(move |key| key.to == to)
}

/// The positions of the columns that a key makes equal. If `referring_first`, a pair begins with that of the key's table.
pub(crate) fn pairs(
    key: &Reference,
    referring_first: bool,
) -> impl Iterator<Item = (usize, usize)> {
    let pairs = key.columns.iter().zip(&key.to_columns);
    pairs.map(move |(&a, &b)| if referring_first { (a, b) } else { (b, a) })
}
