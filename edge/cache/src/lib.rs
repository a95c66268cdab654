//! The cache of an edge. It stores what `edge/semantics` allows, and makes no requests.
//!
//! Each module only imports from those below it in this list, which `tests/repo/tidy` checks:
//! - [`disk`] the disk tier, which outlives a restart; `edge/disk` has its file format
//! - [`store`] the memory cache: keys, eviction, encodings, the memory budget
//! - [`purge`] which cached responses are invalid

pub mod disk;
pub mod purge;
pub mod store;
