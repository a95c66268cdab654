//! No code: the manifest lists every dependency feature that some part of the workspace needs.
//!
//! Cargo unifies features only across the packages that a command selects. Without this package,
//! `cargo build -p meridian`, the tests, the simulation and the `etcd` feature would each compile
//! tokio, hyper and their dependents again. `tests/repo/tidy` fails if the selections differ.
