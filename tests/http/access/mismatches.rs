//! Collects the wrong rows of a table test, so that one run shows how much of a class is broken.

use std::fmt::{Debug, Display};

#[derive(Default)]
#[must_use = "call `assert_none`"]
pub(crate) struct Mismatches(Vec<String>);

impl Mismatches {
    pub(crate) fn compare<T: PartialEq + Debug>(&mut self, row: impl Display, got: T, want: T) {
        if got != want {
            self.0.push(format!("{row}: got {got:?}, want {want:?}"));
        }
    }

    #[track_caller]
    pub(crate) fn assert_none(self) {
        assert!(self.0.is_empty(), "{} mismatches:\n{}", self.0.len(), self.0.join("\n"));
    }
}
