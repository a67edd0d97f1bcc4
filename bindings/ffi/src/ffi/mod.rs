//! The border to C. [`types`] and [`api`] are the source of the header.

mod allocator;
mod api;
mod arguments;
mod export;
mod types;
