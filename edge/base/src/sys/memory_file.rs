//! Large bodies in memory files, which the kernel can send without copying.
//!
//! Other readers see the file mapped as normal bytes. Data on its way to a client does not change
//! when the stored response is dropped: pages are freed, never overwritten.
//!
//! # Invariants
//! - A file never changes after it is made: it is sealed.
//! - Their number is limited by `cache.memory_files`, and by their share of the open file limit.
//!   Beyond that, bodies are kept in normal memory.

use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use filebuffer::FileBuffer;
use meridian_control_node::sys::platform;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;
use tracing::debug;

use crate::sys::open_files;

/// Larger bodies are split into chunks of this size, which limits allocations and the time of a
/// copy.
pub const CHUNK_SIZE: usize = 1 << 20;
/// Bodies from this size on get a file. Smaller ones gain little, and waste more of their last
/// page.
pub const MIN_FILE_SIZE: usize = 64 << 10;
/// Size of a memory page.
const PAGE: u64 = 4096;
/// Kernel memory of a file in addition to its pages: inode, open file and mapping.
const OVERHEAD: u64 = 2048;

/// Limits the number of memory files.
#[derive(Debug)]
pub struct MemoryFiles {
    free: Arc<Semaphore>,
    max_files: usize,
}

/// A body in a memory file.
#[derive(Debug)]
pub struct MemoryFile {
    file: File,
    /// The complete body in chunks of [`CHUNK_SIZE`], except the last.
    chunks: Vec<Bytes>,
    len: u64,
    _permit: OwnedSemaphorePermit,
}

impl MemoryFiles {
    pub fn new(limit: u32) -> Self {
        let max_files = usize::try_from(limit).unwrap_or(usize::MAX);
        let max_files = max_files.min(open_files::for_memory_files()).min(Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(max_files)), max_files }
    }

    /// Number of files in use.
    pub fn used(&self) -> u64 {
        self.max_files.saturating_sub(self.free.available_permits()) as u64
    }

    /// Copies `chunks` to a file, if they are large enough and the limit allows it. Other tasks may
    /// run after each [`CHUNK_SIZE`].
    pub async fn try_create(&self, chunks: &[Bytes]) -> Option<MemoryFile> {
        let len: usize = chunks.iter().map(Bytes::len).sum();
        if len < MIN_FILE_SIZE || !platform::HAS_ZERO_COPY {
            return None;
        }
        let permit = Arc::clone(&self.free).try_acquire_owned().ok()?;
        match write_sealed_file(chunks).await {
            Ok((file, mut bytes)) => {
                let mut mapped = Vec::with_capacity(len.div_ceil(CHUNK_SIZE));
                while !bytes.is_empty() {
                    mapped.push(bytes.split_to(bytes.len().min(CHUNK_SIZE)));
                }
                Some(MemoryFile { file, chunks: mapped, len: len as u64, _permit: permit })
            }
            Err(error) => {
                debug!(%error, "could not create a memory file for a large body");
                None
            }
        }
    }
}

async fn write_sealed_file(chunks: &[Bytes]) -> io::Result<(File, Bytes)> {
    let mut file = platform::create_memory_file()?;
    let mut written = 0;
    for part in chunks.iter().flat_map(|chunk| chunk.chunks(CHUNK_SIZE)) {
        file.write_all(part)?;
        written += part.len();
        if written >= CHUNK_SIZE {
            written = 0;
            yield_now().await;
        }
    }
    let mapped = FileBuffer::open(platform::seal_memory_file(&file)?)?;
    Ok((file, Bytes::from_owner(mapped)))
}

impl MemoryFile {
    /// Replaces each chunk with the result of `wrap`, which must have the same bytes.
    pub fn map_chunks(self, wrap: impl FnMut(Bytes) -> Bytes) -> Self {
        Self { chunks: self.chunks.into_iter().map(wrap).collect(), ..self }
    }

    pub const fn file(&self) -> &File {
        &self.file
    }

    pub fn chunks(&self) -> &[Bytes] {
        &self.chunks
    }

    pub const fn len(&self) -> u64 {
        self.len
    }

    /// The bytes of `part`, up to the end of their first chunk.
    pub fn rest_of_chunk(&self, part: Range<u64>) -> &[u8] {
        let offset = usize::try_from(part.start).unwrap_or(usize::MAX);
        let length = usize::try_from(part.end - part.start).unwrap_or(usize::MAX);
        let chunk = self.chunks.get(offset / CHUNK_SIZE);
        let rest = chunk.and_then(|chunk| chunk.get(offset % CHUNK_SIZE..)).unwrap_or_default();
        rest.get(..length).unwrap_or(rest)
    }

    /// Memory that it takes in addition to its bytes.
    pub const fn overhead(&self) -> u64 {
        self.len.next_multiple_of(PAGE) - self.len + OVERHEAD
    }
}

#[cfg(test)]
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod tests {
    use super::*;

    fn chunks(len: usize, each: usize) -> Vec<Bytes> {
        let bytes: Vec<u8> = (0..len).map(|n| u8::try_from(n % 251).unwrap()).collect();
        bytes.chunks(each).map(Bytes::copy_from_slice).collect()
    }

    #[tokio::test]
    async fn files_hold_the_body_and_are_sealed() {
        let files = MemoryFiles::new(1);
        for (len, each) in
            [(MIN_FILE_SIZE, 1_400), (CHUNK_SIZE, CHUNK_SIZE), (2 * CHUNK_SIZE + 1, 3 * CHUNK_SIZE)]
        {
            let chunks = chunks(len, each);
            let mut held = files.try_create(&chunks).await.unwrap();
            assert_eq!((held.len(), held.chunks().concat()), (len as u64, chunks.concat()));
            assert!(held.chunks().iter().all(|piece| piece.len() <= CHUNK_SIZE));
            let mut read = Vec::new();
            while let rest @ [_, ..] = held.rest_of_chunk(read.len() as u64..held.len()) {
                read.extend_from_slice(rest.get(..7_777).unwrap_or(rest));
            }
            assert_eq!(read, chunks.concat());
            assert!(held.file.write_all(b"x").is_err() && held.file.set_len(0).is_err());
        }
    }

    #[tokio::test]
    async fn number_and_size_of_files_are_limited() {
        let (files, large) = (MemoryFiles::new(1), chunks(MIN_FILE_SIZE, MIN_FILE_SIZE));
        assert!(files.try_create(&chunks(MIN_FILE_SIZE - 1, MIN_FILE_SIZE)).await.is_none());
        let first = files.try_create(&large).await;
        assert!(first.is_some() && files.try_create(&large).await.is_none());
        assert_eq!(files.used(), 1);
        drop(first);
        assert!(files.try_create(&large).await.is_some());
        assert_eq!(files.used(), 0);
    }
}
