//! Evaluates the one-bit codes of 32 vectors at once, by byte shuffles over tables of 16 entries.
//!
//! The method is FastScan (André et al., "Cache locality is not enough", 2015). Four neighbouring bits of a code are a
//! *group*. A query has a table for each group, with the sum of its elements for each of the 16 patterns. A block keeps
//! one group of all its codes in 16 bytes, so one shuffle looks up 16 codes.
//!
//! The sums are integers, and all kernels share the arithmetic that follows. So they give the same bits.

/// The number of codes in a block.
pub const BLOCK_CODES: usize = 32;
/// The number of bits in a code is a multiple of this.
pub const BITS_MULTIPLE: usize = 16;
/// The largest entry of a lookup table. The sum of two entries fits a byte.
pub const ENTRY_MAX: u8 = 120;
/// The bytes of one group in a block, and of its lookup table.
const GROUP_BYTES: usize = 16;
/// The bytes of the groups that are added up in 16 bits.
const RUN_BYTES: usize = 512 * GROUP_BYTES;
const _: () = assert!(RUN_BYTES / GROUP_BYTES * ENTRY_MAX as usize <= u16::MAX as usize);

/// One little-endian number of four bytes for each code of a block.
pub type Column = [[u8; 4]; BLOCK_CODES];
type Sums = [i32; BLOCK_CODES];

/// The one-bit codes of 32 vectors, each with two `f32`.
pub struct Block<'a> {
    pub signs: &'a [u8],
    pub offsets: &'a Column,
    pub factors: &'a Column,
}

/// A query against blocks of codes. The value of a code is `offset + factor × (slope × sum + intercept)`, where `sum`
/// adds up the table entries that the code's groups select.
#[derive(Default)]
pub struct Query {
    /// The lookup tables. They have as many bytes as the signs of a block.
    pub tables: Vec<u8>,
    pub slope: f32,
    pub intercept: f32,
    pub limit: f32,
}

/// Computes the value of each code of a block. Returns a mask of the codes whose value is at most the query's limit.
pub type Kernel = fn(&Query, &Block<'_>, &mut [f32; BLOCK_CODES]) -> u32;

/// Returns the fastest kernel that this processor supports.
pub fn kernel() -> Kernel {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the feature was detected.
        return |query, block, values| unsafe { avx2(query, block, values) };
    }
    #[cfg(target_arch = "aarch64")]
    if std::arch::is_aarch64_feature_detected!("neon") {
        // SAFETY: the feature was detected.
        return |query, block, values| unsafe { neon(query, block, values) };
    }
    portable
}

/// The byte and the shift of a code within a group. Kernels separate even and odd bytes, which restores the order.
fn position(code: usize) -> (usize, usize) {
    (code % 8 * 2 + code / 8 % 2, code / 16 * 4)
}

/// Writes the signs of `elements` as the code with the number `code`, whose bits must be zero so far.
pub fn set_signs(signs: &mut [u8], code: usize, elements: &[f32]) {
    let (byte, shift) = position(code);
    let (groups, _) = signs.as_chunks_mut::<GROUP_BYTES>();
    for (group, four) in groups.iter_mut().zip(elements.as_chunks::<4>().0) {
        let bit = |at: usize| u8::from(four[at] > 0.0) << at;
        group[byte] |= (bit(0) | bit(1) | bit(2) | bit(3)) << shift;
    }
}

#[inline(always)]
fn finish(query: &Query, block: &Block<'_>, sums: &Sums, values: &mut [f32; BLOCK_CODES]) -> u32 {
    let mut mask = 0;
    for (at, value) in values.iter_mut().enumerate() {
        let product = query.slope * sums[at] as f32 + query.intercept;
        let factor = f32::from_le_bytes(block.factors[at]);
        *value = f32::from_le_bytes(block.offsets[at]) + factor * product;
        mask |= u32::from(*value <= query.limit) << at;
    }
    mask
}

fn portable(query: &Query, block: &Block<'_>, values: &mut [f32; BLOCK_CODES]) -> u32 {
    let mut sums = [0; BLOCK_CODES];
    let (tables, _) = query.tables.as_chunks::<GROUP_BYTES>();
    for (table, group) in tables.iter().zip(block.signs.as_chunks::<GROUP_BYTES>().0) {
        for (code, sum) in sums.iter_mut().enumerate() {
            let (byte, shift) = position(code);
            *sum += i32::from(table[usize::from(group[byte] >> shift & 15)]);
        }
    }
    finish(query, block, &sums, values)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn avx2(query: &Query, block: &Block<'_>, values: &mut [f32; BLOCK_CODES]) -> u32 {
    use std::arch::x86_64::*;

    // SAFETY: the slice holds exactly as many bytes as are loaded; unaligned.
    let load = |bytes: &[u8]| unsafe { _mm256_loadu_si256(bytes[..32].as_ptr().cast()) };
    let (zero, nibble) = (_mm256_setzero_si256(), _mm256_set1_epi8(15));
    let mut sums = [zero; 4];
    for (tables, signs) in query
        .tables
        .chunks(RUN_BYTES)
        .zip(block.signs.chunks(RUN_BYTES))
    {
        // For the low and the high nibbles: the sums of both bytes of each word, and of its odd byte.
        let mut words = [zero; 4];
        for (tables, signs) in tables
            .as_chunks::<64>()
            .0
            .iter()
            .zip(signs.as_chunks::<64>().0)
        {
            // Blocks follow each other, and the processor's own prefetching stops every 4 KiB.
            _mm_prefetch::<_MM_HINT_T0>(signs.as_ptr().wrapping_add(2048).cast());
            let (first, second) = (load(tables), load(&tables[32..]));
            let look_up = |x, y| {
                _mm256_add_epi8(
                    _mm256_shuffle_epi8(first, _mm256_and_si256(x, nibble)),
                    _mm256_shuffle_epi8(second, _mm256_and_si256(y, nibble)),
                )
            };
            let (x, y) = (load(signs), load(&signs[32..]));
            let low = look_up(x, y);
            let high = look_up(_mm256_srli_epi16::<4>(x), _mm256_srli_epi16::<4>(y));
            words[0] = _mm256_add_epi16(words[0], low);
            words[1] = _mm256_add_epi16(words[1], _mm256_srli_epi16::<8>(low));
            words[2] = _mm256_add_epi16(words[2], high);
            words[3] = _mm256_add_epi16(words[3], _mm256_srli_epi16::<8>(high));
        }
        words[0] = _mm256_sub_epi16(words[0], _mm256_slli_epi16::<8>(words[1]));
        words[2] = _mm256_sub_epi16(words[2], _mm256_slli_epi16::<8>(words[3]));
        for (sum, words) in sums.iter_mut().zip(words) {
            let upper = _mm256_extracti128_si256::<1>(words);
            let both = _mm_add_epi16(_mm256_castsi256_si128(words), upper);
            *sum = _mm256_add_epi32(*sum, _mm256_cvtepu16_epi32(both));
        }
    }
    // SAFETY: both types are 32 integers of four bytes.
    let sums = unsafe { std::mem::transmute::<[__m256i; 4], Sums>(sums) };
    finish(query, block, &sums, values)
}

#[cfg(target_arch = "aarch64")]
#[target_feature(enable = "neon")]
fn neon(query: &Query, block: &Block<'_>, values: &mut [f32; BLOCK_CODES]) -> u32 {
    use std::arch::aarch64::*;

    // SAFETY: the array holds exactly as many bytes as are loaded.
    let load = |bytes: &[u8; GROUP_BYTES]| unsafe { vld1q_u8(bytes.as_ptr()) };
    let mut sums = [0; BLOCK_CODES];
    for (tables, signs) in query
        .tables
        .chunks(RUN_BYTES)
        .zip(block.signs.chunks(RUN_BYTES))
    {
        // For the low and the high nibbles: the sums of both bytes of each word, and of its odd byte.
        let mut words = [vdupq_n_u16(0); 4];
        for (table, group) in tables.as_chunks().0.iter().zip(signs.as_chunks().0) {
            let (table, group) = (load(table), load(group));
            let low = vreinterpretq_u16_u8(vqtbl1q_u8(table, vandq_u8(group, vdupq_n_u8(15))));
            let high = vreinterpretq_u16_u8(vqtbl1q_u8(table, vshrq_n_u8::<4>(group)));
            words[0] = vaddq_u16(words[0], low);
            words[1] = vsraq_n_u16::<8>(words[1], low);
            words[2] = vaddq_u16(words[2], high);
            words[3] = vsraq_n_u16::<8>(words[3], high);
        }
        words[0] = vsubq_u16(words[0], vshlq_n_u16::<8>(words[1]));
        words[2] = vsubq_u16(words[2], vshlq_n_u16::<8>(words[3]));
        // SAFETY: both types are 32 integers of two bytes.
        let words = unsafe { std::mem::transmute::<[uint16x8_t; 4], [u16; BLOCK_CODES]>(words) };
        for (sum, word) in sums.iter_mut().zip(words) {
            *sum += i32::from(word);
        }
    }
    finish(query, block, &sums, values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kernel_gives_the_values_of_the_definition() {
        let random = |n: usize| (n * n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40;
        let cases =
            [16, 64, 80, 384, 2048, 2064, 16_000].map(|bits| [(bits, 0), (bits, ENTRY_MAX)]);
        for &(bits, least) in cases.as_flattened() {
            let entry = |at| (random(at) as u8 % (ENTRY_MAX + 1)).max(least);
            let tables: Vec<u8> = (0..4 * bits).map(entry).collect();
            let mut signs = vec![0; 4 * bits];
            let want: [f32; BLOCK_CODES] = std::array::from_fn(|code| {
                let bit = |at: usize| random(code * bits + at) & 1;
                let elements: Vec<f32> = (0..bits).map(|at| bit(at) as f32 - 0.5).collect();
                set_signs(&mut signs, code, &elements);
                let pattern =
                    |group: usize| (0..4).map(|at| bit(4 * group + at) << at).sum::<usize>();
                let entries = (0..bits / 4).map(|group| tables[16 * group + pattern(group)]);
                code as f32 + 0.7 * (0.3 * entries.map(f32::from).sum::<f32>() - 5.0)
            });
            let query = Query {
                tables,
                slope: 0.3,
                intercept: -5.0,
                limit: want[13],
            };
            let block = Block {
                signs: &signs,
                offsets: &std::array::from_fn(|code| (code as f32).to_le_bytes()),
                factors: &[0.7f32.to_le_bytes(); BLOCK_CODES],
            };
            let mask: u32 = (0..BLOCK_CODES)
                .map(|at| u32::from(want[at] <= want[13]) << at)
                .sum();
            for kernel in [portable, kernel()] {
                let mut values = [0.0; BLOCK_CODES];
                assert_eq!(kernel(&query, &block, &mut values), mask, "{bits}");
                assert_eq!(values, want, "{bits}");
            }
        }
    }
}
