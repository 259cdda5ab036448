//! An empty crate for feature unification (a "workspace hack"). See its `Cargo.toml`.
