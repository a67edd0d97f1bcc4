//! The arithmetic of the encoder.
//!
//! Each kernel is written once, as safe loops over arrays of a fixed length. [`kernel!`] compiles it for AVX-512, for
//! AVX2 and for the target's baseline, and selects one version at run time. The last bits of a result depend on that.

/// Defines a function that calls `$body::<ROWS, COLUMNS, FMA>` with the best instructions of this processor. A tile of
/// `ROWS` × `COLUMNS` floats fits into the registers. `$body` must be `#[inline(always)]`.
macro_rules! kernel {
    ($(#[$doc:meta])* pub fn $name:ident($($argument:ident: $type:ty),* $(,)?) = $body:ident) => {
        $(#[$doc])*
        pub fn $name($($argument: $type),*) {
            #[cfg(target_arch = "x86_64")]
            {
                #[target_feature(enable = "avx512f")]
                fn avx512($($argument: $type),*) {
                    $body::<8, 32, true>($($argument),*)
                }
                #[target_feature(enable = "avx2,fma")]
                fn avx2($($argument: $type),*) {
                    $body::<6, 16, true>($($argument),*)
                }
                if is_x86_feature_detected!("avx512f") {
                    // SAFETY: the processor has AVX-512.
                    return unsafe { avx512($($argument),*) };
                }
                if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma") {
                    // SAFETY: the processor has AVX2 and FMA.
                    return unsafe { avx2($($argument),*) };
                }
            }
            $body::<4, 16, { cfg!(target_arch = "aarch64") }>($($argument),*)
        }
    };
}

mod product;
mod rows;

pub use product::{Panels, add_product};
pub use rows::{gelu, normalize, softmax};

/// Returns `a * b + c`. Without an FMA instruction, `mul_add` would be a slow call.
#[inline(always)]
fn multiply_add<const FMA: bool>(a: f32, b: f32, c: f32) -> f32 {
    if FMA { a.mul_add(b, c) } else { a * b + c }
}
