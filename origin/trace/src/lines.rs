//! The lines of a trace or log, as its program has written them. They end with LF, CRLF or, if the
//! file has no other, CR.

use std::collections::VecDeque;
use std::io::{self, BufRead, Cursor, Read};

use meridian_config::rows::MAX_ROW_SIZE;
use meridian_config::text::Input;

use crate::docker::{Chunk, ChunkJoiner};

/// Bytes in which the kind of line end is looked for.
const HEAD_SIZE: u64 = 1 << 16;
/// A file with a longer line is refused, since that line may never end.
const MAX_SKIPPED_SIZE: u64 = 64 << 20;
/// Bytes that are kept of an oversized line, to recognise a file of another kind.
const EXCERPT_SIZE: usize = 200;
/// What a line counts for in the lookahead, besides its text.
const LINE_OVERHEAD: usize = 64;

pub(crate) const OVERSIZED: &str = "is longer than 1MiB: each line must be one request (for a JSON \
    array: `jq -c '.[]'`)";

pub(crate) struct Line {
    /// That of its last part in the file, counted from 1.
    pub(crate) number: u64,
    pub(crate) text: String,
    /// It is from a container, whose output has other messages besides its access log.
    pub(crate) is_wrapped: bool,
    /// `text` is only its start.
    pub(crate) is_oversized: bool,
}

pub(crate) struct Lines {
    input: Input<'static>,
    /// The last byte of each line.
    terminator: u8,
    buffer: Vec<u8>,
    /// The number of lines read from `input`.
    count: u64,
    joiner: ChunkJoiner,
    /// Standard input cannot be rewound, so the lines that show the format wait here.
    ahead: VecDeque<Line>,
}

impl Lines {
    pub(crate) fn new(mut input: Input<'static>) -> io::Result<Self> {
        let mut head = Vec::new();
        input.by_ref().take(HEAD_SIZE).read_to_end(&mut head)?;
        let is_old_mac = head.contains(&b'\r') && !head.contains(&b'\n');
        Ok(Self {
            input: Box::new(Cursor::new(head).chain(input)),
            terminator: if is_old_mac { b'\r' } else { b'\n' },
            buffer: Vec::new(),
            count: 0,
            joiner: ChunkJoiner::default(),
            ahead: VecDeque::new(),
        })
    }

    /// The next lines, about `size` bytes of them, without consuming them.
    pub(crate) fn peek(&mut self, size: usize) -> io::Result<&[Line]> {
        let measure = |line: &Line| line.text.len() + LINE_OVERHEAD;
        let mut total: usize = self.ahead.iter().map(measure).sum();
        while total < size
            && let Some(line) = self.read_line()?
        {
            total += measure(&line);
            self.ahead.push_back(line);
        }
        Ok(self.ahead.make_contiguous())
    }

    pub(crate) fn next_line(&mut self) -> io::Result<Option<Line>> {
        self.ahead.pop_front().map_or_else(|| self.read_line(), |line| Ok(Some(line)))
    }

    fn read_line(&mut self) -> io::Result<Option<Line>> {
        while let Some(text) = self.read_text()? {
            let Some(chunk) = Chunk::parse(&text) else {
                return Ok(Some(self.build_line(text, false)));
            };
            if let Some(joined) = self.joiner.add_chunk(&chunk) {
                return Ok(Some(self.build_line(joined, true)));
            }
        }
        Ok(self.joiner.take_unfinished().map(|text| self.build_line(text, true)))
    }

    fn build_line(&self, mut text: String, is_wrapped: bool) -> Line {
        let is_oversized = text.len() > MAX_ROW_SIZE;
        if is_oversized {
            text.truncate(text.floor_char_boundary(EXCERPT_SIZE));
            text.shrink_to_fit();
        }
        Line { number: self.count, text, is_wrapped, is_oversized }
    }

    /// One line of the file, without its end and the byte order mark of a concatenated file. Skips
    /// most of an oversized one.
    fn read_text(&mut self) -> io::Result<Option<String>> {
        self.buffer.clear();
        let mut start = self.input.by_ref().take(2 * MAX_ROW_SIZE as u64);
        if start.read_until(self.terminator, &mut self.buffer)? == 0 {
            return Ok(None);
        }
        self.count += 1;
        if self.buffer.pop_if(|last| *last == self.terminator).is_none() {
            let skipped = self.input.by_ref().take(MAX_SKIPPED_SIZE).skip_until(self.terminator)?;
            if skipped as u64 == MAX_SKIPPED_SIZE {
                return Err(io::Error::other(format!("line {} {OVERSIZED}", self.count)));
            }
        }
        let line = self.buffer.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&self.buffer);
        Ok(Some(String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(line)).into_owned()))
    }
}
