//! The product of matrices, by the SIMD kernels of `matrixmultiply`.

/// A borrowed matrix, as `(elements, row_stride, column_stride)`. The element in row `i` and column `j` is at
/// `i * row_stride + j * column_stride`.
pub type Matrix<'a> = (&'a [f32], usize, usize);

/// Adds the product of `a` (m × k) and `b` (k × n) to `c` (m × n). `stride` is the row stride of `c`. Panics if any slice
/// is too short for its matrix.
pub fn add_product(
    (m, k, n): (usize, usize, usize),
    a: Matrix<'_>,
    b: Matrix<'_>,
    (c, stride): (&mut [f32], usize),
) {
    let has = |(all, down, right): Matrix<'_>, rows: usize, columns: usize| {
        (rows - 1) * down + (columns - 1) * right < all.len()
    };
    assert!(
        m.min(k).min(n) > 0
            && n <= stride
            && has(a, m, k)
            && has(b, k, n)
            && has((c, stride, 1), m, n)
    );
    let raw = |(all, down, right): Matrix<'_>| (all.as_ptr(), down as isize, right as isize);
    let (a, b) = (raw(a), raw(b));
    // SAFETY: the last element of each matrix lies within its slice, `c` is borrowed alone, and its rows do not overlap.
    unsafe {
        matrixmultiply::sgemm(
            m,
            k,
            n,
            1.0,
            a.0,
            a.1,
            a.2,
            b.0,
            b.1,
            b.2,
            1.0,
            c.as_mut_ptr(),
            stride as isize,
            1,
        )
    }
}
