//! The lines of a file, one at a time.

use std::io::{self, BufRead, Read};

use meridian_config::text::Input;

/// No server accepts longer requests. The rest of a longer line is skipped.
const MAX_LINE_LEN: u64 = 1 << 20;

/// Reads lines that end with LF, CRLF or, if the file has no other, CR.
pub(crate) struct Lines {
    input: Input<'static>,
    /// The last byte of each line.
    terminator: u8,
    line: Vec<u8>,
    /// Number of lines read.
    pub(crate) number: u64,
}

impl Lines {
    /// Reads `input`, which begins with `head`.
    pub(crate) fn new(input: Input<'static>, head: &[u8]) -> Self {
        let is_old_mac = head.contains(&b'\r') && !head.contains(&b'\n');
        let terminator = if is_old_mac { b'\r' } else { b'\n' };
        Self { input, terminator, line: Vec::new(), number: 0 }
    }

    /// Reads the next line; `false` at the end.
    pub(crate) fn advance(&mut self) -> io::Result<bool> {
        self.line.clear();
        let read =
            self.input.by_ref().take(MAX_LINE_LEN).read_until(self.terminator, &mut self.line)?;
        if read == 0 {
            return Ok(false);
        }
        self.number += 1;
        if self.line.last() != Some(&self.terminator) {
            self.input.skip_until(self.terminator)?;
        }
        Ok(true)
    }

    /// The current line, without its end.
    pub(crate) fn line(&self) -> &[u8] {
        let line = self.line.strip_suffix(&[self.terminator]).unwrap_or(&self.line);
        line.strip_suffix(b"\r").unwrap_or(line)
    }
}
