//! The crate hnsw_rs behind a pipe, for `benches/vectors.py`.
//!
//! A request is three `u32` (`ef`, the number of vectors, their dimensions) and the vectors as `f32`, all little-endian.
//! With an `ef` of 0 they are inserted, and the answer is one `u32`. Otherwise the answer has ten ids for each vector.
//! The vectors have length 1, so the Euclidean distance ranks them as the cosine does.

use std::io::{self, BufWriter, Read, Write};

use hnsw_rs::prelude::{DistL2, Hnsw};

const K: usize = 10;

fn read_words(count: usize) -> io::Result<Vec<u32>> {
    let mut bytes = vec![0; 4 * count];
    io::stdin().read_exact(&mut bytes)?;
    let words = bytes.as_chunks().0.iter();
    Ok(words.map(|word| u32::from_le_bytes(*word)).collect())
}

fn main() -> io::Result<()> {
    let (mut index, mut out) = (None, BufWriter::new(io::stdout()));
    while let Ok(head) = read_words(3) {
        let [ef, count, dimensions] = [0, 1, 2].map(|at| head[at] as usize);
        let words = read_words(count * dimensions)?.into_iter();
        let values: Vec<f32> = words.map(f32::from_bits).collect();
        let index = index.get_or_insert_with(|| Hnsw::new(16, count, 16, 64, DistL2));
        for (id, vector) in values.chunks(dimensions).enumerate() {
            if ef == 0 {
                index.insert((vector, id));
                continue;
            }
            let found = index.search(vector, K, ef);
            assert_eq!(found.len(), K);
            for near in found {
                out.write_all(&(near.d_id as u32).to_le_bytes())?;
            }
        }
        if ef == 0 {
            out.write_all(&[0; 4])?;
        }
        out.flush()?;
    }
    Ok(())
}
