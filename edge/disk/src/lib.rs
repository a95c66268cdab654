//! What an edge keeps on disk: files, without knowing what HTTP demands of them.
//!
//! A [`Folder`] belongs to one edge and one process. [`Content`] has the stored responses: records,
//! in segments that are only appended to and unlinked as a whole.
//!
//! | module | does |
//! | --- | --- |
//! | `files`, `format` | operations on files, for tests to replace; heads and checksums |
//! | `platform` | what differs between operating systems |
//! | `folder`, `waiting` | lock, identity, what is set aside; what others know of it |
//! | `record`, `list` | the formats of segments and of their lists |
//! | `index` | hash of a key to its place: 20 bytes of memory |
//! | `segment`, `stock` | one segment; all of them with the index |
//! | `readers`, `kept` | threads that read, and what they return |
//! | `queue`, `output`, `writer` | what waits, the segment that grows, and the thread that writes |
//! | `loading` | what a start learns |
//! | `journal` | what the next start has to know besides: the purges |
//! | `content` | what callers see |
//!
//! Absent on purpose: clocks, async code, and which purges apply to a stored response.

mod content;
mod files;
mod folder;
mod format;
mod index;
mod journal;
mod kept;
mod list;
mod loading;
mod output;
mod platform;
mod queue;
mod readers;
mod record;
mod segment;
mod stock;
#[cfg(test)]
mod tests;
mod waiting;
mod writer;

pub use crate::content::{Content, State, Totals};
pub use crate::files::{Files, SystemFiles};
pub use crate::folder::{Folder, OpenError, Options};
pub use crate::journal::{Journal, JournalError, Past, Source};
pub use crate::kept::{FileRange, Kept, KeptBody};
pub use crate::record::Record;
pub use crate::stock::RangeHolder;
pub use crate::waiting::Waiting;
