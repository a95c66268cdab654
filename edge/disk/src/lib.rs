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

mod store;
mod file_system;
mod cache_dir;
mod format;
mod index;
mod journal;
mod stored_record;
mod list;
mod loading;
mod active_segment;
mod platform;
mod queue;
mod readers;
mod record;
mod segment;
mod segment_set;
#[cfg(test)]
mod tests;
mod standby;
mod writer;

pub use crate::store::{DiskStore, DiskState, DiskStats};
pub use crate::file_system::{FileSystem, OsFileSystem};
pub use crate::cache_dir::{CacheDir, OpenError, Options};
pub use crate::journal::{Journal, JournalError, JournalContents, JournalSource};
pub use crate::stored_record::{FileRange, StoredRecord, RecordBody};
pub use crate::record::Record;
pub use crate::segment_set::RangeHolder;
pub use crate::standby::StandbyDir;
