//! Serialises all rows of the state machine to a byte stream, and restores them.
//!
//! # Invariants
//! - The stream is a consistent snapshot. Equal machines give equal streams.
//! - A stream is installed only after its checksum was verified, and in one transaction.

use std::io::{self, Read, Write};

use redb::{Key, ReadTransaction, ReadableTable, TableDefinition, Value, WriteTransaction};
use sha2::{Digest, Sha256};

use crate::machine::tables::{
    CLUSTER, EDGES, EngineNotes, FOLDED, INCARNATIONS, INTENTS, KEY_TIMES, KEYS, LOG, META, NOTES,
    REGISTERS,
};

/// Magic bytes at the start of a stream, including the format version.
const MAGIC: &[u8; 8] = b"MRDNSNP1";

/// Marks the end in place of a table number.
const END: u8 = u8::MAX;

/// Table number of the notes.
const NOTES_TABLE: u8 = 10;

/// Limit for the length of a key or value.
const MAX_LEN: u32 = 64 << 20;

fn db_error(error: impl Into<redb::Error>) -> io::Error {
    io::Error::other(error.into())
}

fn invalid_data(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Runs `$job` for each table, with its number.
macro_rules! tables {
    ($job:ident, $($argument:expr),*) => {{
        $job(0, LOG, $($argument),*)?;
        $job(1, FOLDED, $($argument),*)?;
        $job(2, REGISTERS, $($argument),*)?;
        $job(3, KEYS, $($argument),*)?;
        $job(4, KEY_TIMES, $($argument),*)?;
        $job(5, INCARNATIONS, $($argument),*)?;
        $job(6, CLUSTER, $($argument),*)?;
        $job(7, META, $($argument),*)?;
        $job(8, EDGES, $($argument),*)?;
        $job(9, INTENTS, $($argument),*)?;
        $job(NOTES_TABLE, NOTES, $($argument),*)?;
    }};
}

/// A reader or writer that hashes all bytes passing through it.
struct ChecksumStream<S> {
    stream: S,
    sum: Sha256,
}

impl<S: Write> ChecksumStream<S> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.update(bytes);
        self.stream.write_all(bytes)
    }

    fn put_sized(&mut self, bytes: &[u8]) -> io::Result<()> {
        let size = u32::try_from(bytes.len()).ok().filter(|size| *size <= MAX_LEN);
        let size = size.ok_or_else(|| invalid_data("row too long for a snapshot"))?;
        self.put(&size.to_le_bytes())?;
        self.put(bytes)
    }
}

impl<S: Read> ChecksumStream<S> {
    fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes)?;
        self.sum.update(bytes);
        Ok(bytes)
    }

    fn read_sized(&mut self, bytes: &mut Vec<u8>) -> io::Result<()> {
        let size = u32::from_le_bytes(self.read_array()?);
        if size > MAX_LEN {
            return Err(invalid_data("row in the snapshot too long"));
        }
        bytes.clear();
        let read_len = (&mut self.stream).take(u64::from(size)).read_to_end(bytes)?;
        if read_len != usize::try_from(size).unwrap_or(usize::MAX) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.sum.update(&bytes);
        Ok(())
    }
}

/// Writes all rows visible to `transaction`.
pub(crate) fn write(transaction: &ReadTransaction, out: impl Write) -> io::Result<()> {
    let mut out = ChecksumStream { stream: out, sum: Sha256::new() };
    out.put(MAGIC)?;
    tables!(write_table, transaction, &mut out);
    out.put(&[END])?;
    let sum = out.sum.clone().finalize();
    out.put(&sum)?;
    out.stream.flush()
}

fn write_table<K: Key + 'static, V: Value + 'static>(
    number: u8,
    table: TableDefinition<'_, K, V>,
    transaction: &ReadTransaction,
    out: &mut ChecksumStream<impl Write>,
) -> io::Result<()> {
    let rows = transaction.open_table(table).map_err(db_error)?;
    for row in rows.iter().map_err(db_error)? {
        let (key, value) = row.map_err(db_error)?;
        out.put(&[number])?;
        out.put_sized(K::as_bytes(&key.value()).as_ref())?;
        out.put_sized(V::as_bytes(&value.value()).as_ref())?;
    }
    Ok(())
}

/// The engine's notes.
pub(crate) fn read_notes(transaction: &ReadTransaction) -> io::Result<EngineNotes> {
    let mut notes = Vec::new();
    let rows = transaction.open_table(NOTES).map_err(db_error)?;
    for row in rows.iter().map_err(db_error)? {
        let (name, value) = row.map_err(db_error)?;
        notes.push((name.value().to_owned(), value.value().to_owned()));
    }
    Ok(notes)
}

/// Reads a stream to its end, verifies it, and returns its notes. A stream that does not begin like
/// one of this version is [`io::ErrorKind::Unsupported`].
pub(crate) fn verify(input: impl Read) -> io::Result<EngineNotes> {
    let mut notes = Vec::new();
    read_rows(input, |number, key, value| {
        if number == NOTES_TABLE {
            let name = String::from_utf8(key.to_owned()).map_err(io::Error::other)?;
            notes.push((name, value.to_owned()));
        }
        Ok(())
    })?;
    Ok(notes)
}

/// Replaces all rows by those of a verified stream.
pub(crate) fn install(transaction: &WriteTransaction, input: impl Read) -> io::Result<()> {
    tables!(empty, transaction);
    read_rows(input, |number, key, value| {
        tables!(insert, number, transaction, key, value);
        Ok(())
    })
}

fn empty<K: Key + 'static, V: Value + 'static>(
    _number: u8,
    table: TableDefinition<'_, K, V>,
    transaction: &WriteTransaction,
) -> io::Result<()> {
    // Clears the table by recreating it, since reads expect every table to exist.
    transaction.delete_table(table).map_err(db_error)?;
    transaction.open_table(table).map_err(db_error)?;
    Ok(())
}

fn insert<K: Key + 'static, V: Value + 'static>(
    number: u8,
    table: TableDefinition<'_, K, V>,
    wanted: u8,
    transaction: &WriteTransaction,
    key: &[u8],
    value: &[u8],
) -> io::Result<()> {
    if number == wanted {
        let mut rows = transaction.open_table(table).map_err(db_error)?;
        rows.insert(K::from_bytes(key), V::from_bytes(value)).map_err(db_error)?;
    }
    Ok(())
}

fn read_rows(
    input: impl Read,
    mut row: impl FnMut(u8, &[u8], &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut input = ChecksumStream { stream: input, sum: Sha256::new() };
    let marker = input.read_array()?;
    if marker != *MAGIC {
        let is_ours = marker.starts_with(b"MRDNSNP");
        let why = if is_ours { "written by a newer Meridian" } else { "not a snapshot" };
        return Err(io::Error::new(io::ErrorKind::Unsupported, why));
    }
    let mut key = Vec::new();
    let mut value = Vec::new();
    loop {
        let [number] = input.read_array()?;
        if number == END {
            break;
        }
        input.read_sized(&mut key)?;
        input.read_sized(&mut value)?;
        row(number, &key, &value)?;
    }
    let sum = input.sum.clone().finalize();
    let stored: [u8; 32] = input.read_array()?;
    if sum[..] != stored {
        return Err(invalid_data("damaged snapshot: wrong checksum"));
    }
    Ok(())
}
