//! The product of matrices. The right matrix is packed in advance, so weights are packed only when they are loaded.

use super::multiply_add;

/// The columns of a panel.
const PANEL: usize = 32;
/// The rows of the left matrix that stay in the cache while all panels pass. It is a multiple of every tile's rows.
const BLOCK_ROWS: usize = 96;

#[derive(Clone, Copy)]
#[repr(align(64))]
struct Line([f32; PANEL]);

/// A matrix as panels of [`PANEL`] columns, each with all its rows in sequence. Zeros fill the last panel.
pub struct Panels {
    rows: usize,
    columns: usize,
    lines: Vec<Line>,
}

impl Panels {
    /// Packs a matrix whose element in row `i` and column `j` is `elements[i * down + j * right]`.
    pub fn new(
        (rows, columns): (usize, usize),
        elements: &[f32],
        (down, right): (usize, usize),
    ) -> Panels {
        assert!(rows > 0 && columns > 0);
        let mut lines = vec![Line([0.0; PANEL]); columns.div_ceil(PANEL) * rows];
        for (panel, first) in lines.chunks_mut(rows).zip((0..columns).step_by(PANEL)) {
            for (row, line) in panel.iter_mut().enumerate() {
                for (to, column) in line.0.iter_mut().zip(first..columns) {
                    *to = elements[row * down + column * right];
                }
            }
        }
        Panels {
            rows,
            columns,
            lines,
        }
    }

    pub fn rows(&self) -> usize {
        self.rows
    }
}

kernel! {
    /// Adds the product of `left` and `right` to `out`. `left` and `out` have `count` rows, and each comes with the
    /// distance between its rows. Panics if a slice is too short.
    pub fn add_product(count: usize, left: (&[f32], usize), right: &Panels, out: (&mut [f32], usize)) = add_product_with
}

#[inline(always)]
fn add_product_with<const ROWS: usize, const COLUMNS: usize, const FMA: bool>(
    count: usize,
    (left, left_stride): (&[f32], usize),
    right: &Panels,
    (out, out_stride): (&mut [f32], usize),
) {
    for block in (0..count).step_by(BLOCK_ROWS) {
        let end = count.min(block + BLOCK_ROWS);
        for column in (0..right.columns).step_by(COLUMNS) {
            let panel = &right.lines[column / PANEL * right.rows..][..right.rows];
            let width = COLUMNS.min(right.columns - column);
            for first in (block..end).step_by(ROWS) {
                // The last tile repeats its last row.
                let mut rows = [left; ROWS];
                for (at, row) in rows.iter_mut().enumerate() {
                    *row = &left[(first + at).min(end - 1) * left_stride..][..panel.len()];
                }
                let sums = tile::<ROWS, COLUMNS, FMA>(rows, panel, column % PANEL / COLUMNS);
                for (row, sums) in (first..end).zip(&sums) {
                    let out = &mut out[row * out_stride + column..][..width];
                    for (to, sum) in out.iter_mut().zip(sums) {
                        *to += sum;
                    }
                }
            }
        }
    }
}

/// Multiplies `rows` by the columns of one part of a panel.
#[inline(always)]
fn tile<const ROWS: usize, const COLUMNS: usize, const FMA: bool>(
    rows: [&[f32]; ROWS],
    panel: &[Line],
    part: usize,
) -> [[f32; COLUMNS]; ROWS] {
    let mut sums = [[0.0; COLUMNS]; ROWS];
    for (at, line) in panel.iter().enumerate() {
        let line: &[f32; COLUMNS] = &line.0.as_chunks().0[part];
        // The compiler does not unroll a loop over the rows, and would keep the sums in memory.
        macro_rules! add_rows {
            ($($row:literal)*) => {$(
                if let (Some(sums), Some(row)) = (sums.get_mut($row), rows.get($row)) {
                    let factor = row[at];
                    for column in 0..COLUMNS {
                        sums[column] = multiply_add::<FMA>(factor, line[column], sums[column]);
                    }
                }
            )*};
        }
        const { assert!(ROWS <= 8) };
        add_rows!(0 1 2 3 4 5 6 7);
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    type Product = fn(usize, (&[f32], usize), &Panels, (&mut [f32], usize));

    #[test]
    fn every_tile_gives_the_plain_product() {
        let products: [Product; 4] = [
            add_product,
            add_product_with::<8, 32, true>,
            add_product_with::<6, 16, true>,
            add_product_with::<4, 16, false>,
        ];
        // Sums of small integers are exact.
        let numbers = |count: usize| Vec::from_iter((0..count).map(|at| (at * 7 % 11) as f32));
        for (m, k, n) in [(1, 1, 1), (7, 5, 33), (101, 32, 17), (16, 40, 64)] {
            let (left, right) = (numbers(m * (k + 1)), numbers(k * n));
            let mut expected = vec![1.0; m * (n + 2)];
            for (i, j) in (0..m * n).map(|at| (at / n, at % n)) {
                let terms = (0..k).map(|at| left[i * (k + 1) + at] * right[j * k + at]);
                expected[i * (n + 2) + j] += terms.sum::<f32>();
            }
            let right = Panels::new((k, n), &right, (1, k));
            for product in products {
                let mut out = vec![1.0; expected.len()];
                product(m, (&left, k + 1), &right, (&mut out, n + 2));
                assert_eq!(out, expected);
            }
        }
    }
}
