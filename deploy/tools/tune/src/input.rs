//! Reads Enter and the answers from standard input.

use std::io::{self, BufRead, Read as _};
use std::thread;

use meridian_support::error::CommandError;
use meridian_support::output::{print_notice, write_text};
use tokio::sync::mpsc;

/// A longer line is no answer, and ends the input.
const MAX_LINE: u64 = 4 << 10;

pub(crate) type Lines = mpsc::Receiver<String>;

/// Reads on a thread of its own, because a read cannot be cancelled.
pub(crate) fn read_lines() -> Lines {
    let (sender, lines) = mpsc::channel(1);
    thread::spawn(move || {
        let mut input = io::stdin().lock();
        while let Some(line) = read_line(&mut input)
            && sender.blocking_send(line).is_ok()
        {}
    });
    lines
}

fn read_line(input: &mut impl BufRead) -> Option<String> {
    let mut line = Vec::new();
    let length = input.take(MAX_LINE).read_until(b'\n', &mut line).ok()?;
    (1..MAX_LINE).contains(&(length as u64)).then(|| String::from_utf8_lossy(&line).into_owned())
}

/// The end of the input means no, and has this `consequence`.
pub(crate) fn ask_question(
    question: &str,
    consequence: &str,
    lines: &mut Lines,
) -> Result<bool, CommandError> {
    write_text(&format!("{question} [y/N]"))?;
    let Some(answer) = lines.blocking_recv() else {
        print_notice(&format!("No answer, so {consequence}."));
        return Ok(false);
    };
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_line_ends_the_input() {
        let mut input = io::BufReader::new(b"y\n".chain(io::repeat(0)));
        assert_eq!(read_line(&mut input).as_deref(), Some("y\n"));
        assert_eq!(read_line(&mut input), None);
    }
}
