"""The speed guard, which `cargo xtask speed` runs. `docs/benchmarks.md` describes it."""
