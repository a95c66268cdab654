//! Build-wide choices: the program's allocator, and in the manifest every dependency feature that
//! some part of the workspace needs.
//!
//! Cargo unifies features only across the packages that a command selects. Without this package,
//! `cargo build -p meridian`, the tests, the simulation and the `etcd` feature would each compile
//! tokio, hyper and their dependents again. `tests/tidy` fails if the selections differ.

/// Faster than glibc's. It is declared here because profile `release` does not optimise the program's own crate.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
