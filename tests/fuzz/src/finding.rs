//! Findings: broken invariants, and disagreements with hyper or h2.
//!
//! A finding does not end the run, or one known bug would hide all others. A panic does.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::PathBuf;

pub(crate) struct Finding {
    /// Never contains input, so that the number of kinds is small.
    kind: String,
    detail: String,
}

pub(crate) type Checked = Result<(), Finding>;
pub(crate) type Check = fn(&[u8]) -> Checked;

impl Finding {
    pub(crate) fn new(kind: &str, detail: impl Debug) -> Self {
        Self { kind: kind.to_owned(), detail: format!("{detail:?}") }
    }
}

pub(crate) fn require(is_true: bool, kind: &str, detail: impl Debug) -> Checked {
    if is_true { Ok(()) } else { Err(Finding::new(kind, detail)) }
}

pub(crate) fn require_equal<T: PartialEq + Debug>(ours: T, reference: T, kind: &str) -> Checked {
    require(ours == reference, kind, format_args!("ours {ours:?}, reference {reference:?}"))
}

/// Runs a check, and keeps the shortest input for each kind of finding.
pub(crate) struct Recorder {
    check: Check,
    folder: PathBuf,
    shortest: BTreeMap<String, usize>,
}

impl Recorder {
    pub(crate) fn new(check: Check, folder: PathBuf) -> Self {
        Self { check, folder, shortest: BTreeMap::new() }
    }

    pub(crate) fn run_check(&mut self, input: &[u8]) {
        let Err(finding) = (self.check)(input) else { return };
        if self.shortest.get(&finding.kind).is_some_and(|length| *length <= input.len()) {
            return;
        }
        let (input, Finding { kind, detail }) = self.shrink_input(input.to_vec(), finding);
        let path = self.folder.join(kind.replace(|letter: char| !letter.is_alphanumeric(), "-"));
        let report =
            format!("finding: {kind}\n  input: b\"{}\"\n  {detail:.1000}\n", input.escape_ascii());
        fs::write(path.with_extension("input"), &input).unwrap();
        fs::write(path.with_extension("txt"), report).unwrap();
        self.shortest.insert(kind, input.len());
    }

    /// Removes bytes while the kind of finding stays the same.
    fn shrink_input(&self, mut input: Vec<u8>, mut finding: Finding) -> (Vec<u8>, Finding) {
        for length in [256, 32, 8, 6, 5, 4, 3, 2, 1] {
            let mut start = 0;
            while start + length <= input.len() {
                let shorter = [&input[..start], &input[start + length..]].concat();
                match (self.check)(&shorter) {
                    Err(found) if found.kind == finding.kind => (input, finding) = (shorter, found),
                    _ => start += length.div_ceil(8),
                }
            }
        }
        (input, finding)
    }
}
