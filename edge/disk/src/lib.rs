//! The storage engine of an edge's disk cache. It knows nothing about HTTP.
//!
//! A [`CacheDir`] belongs to one edge and one process. [`DiskStore`] holds the cached responses as
//! records in append-only segments, which are evicted whole.
//!
//! | module | contains |
//! | --- | --- |
//! | `file_system`, `format` | file operations that tests can replace; file headers and checksums |
//! | `platform` | OS-specific code |
//! | `cache_dir`, `standby` | directory lock and identity; access while another process holds the lock |
//! | `record`, `list` | the formats of segments and of their list files |
//! | `index` | key hash to record location, in 20 bytes of memory |
//! | `segment`, `segment_set` | one segment; all segments with the index |
//! | `readers`, `stored_record` | the reader threads, and the records that they return |
//! | `queue`, `active_segment`, `writer` | the write queue, the active segment, and the writer thread |
//! | `loading` | rebuilding the index at startup |
//! | `journal` | the log of purges for the next start |
//! | `store` | the public interface |
//!
//! This crate has no clocks or async code, and does not decide which purges apply to a response.

mod active_segment;
mod cache_dir;
mod file_system;
mod format;
mod index;
mod journal;
mod list;
mod loading;
mod platform;
mod queue;
mod readers;
mod record;
mod segment;
mod segment_set;
mod standby;
mod store;
mod stored_record;
#[cfg(test)]
mod tests;
mod writer;

pub use crate::cache_dir::{CacheDir, OpenError, Options};
pub use crate::file_system::{FileSystem, OsFileSystem};
pub use crate::journal::{Journal, JournalContents, JournalError, JournalSource};
pub use crate::record::Record;
pub use crate::segment_set::RangeHolder;
pub use crate::standby::StandbyDir;
pub use crate::store::{DiskState, DiskStats, DiskStore};
pub use crate::stored_record::{FileRange, RecordBody, StoredRecord};
