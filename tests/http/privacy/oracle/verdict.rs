//! The findings of the oracle for one case.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Property {
    Provenance,
    Access,
    Withdrawal,
    Cookies,
    Disk,
    Availability,
    Rehearsals,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) property: Property,
    /// A few words, by which the report groups violations.
    pub(crate) kind: String,
    /// The request whose response shows it.
    pub(crate) request: String,
}

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// The request that is being judged.
    pub(super) request: String,
    pub(crate) violations: Vec<Violation>,
    /// The features and situations that were checked.
    pub(crate) outcomes: Vec<String>,
}

impl Verdict {
    pub(super) fn add_violation(&mut self, property: Property, kind: impl Into<String>) {
        let violation = Violation { property, kind: kind.into(), request: self.request.clone() };
        if !self.violations.contains(&violation) {
            self.violations.push(violation);
        }
    }

    pub(super) fn add_outcome(&mut self, outcome: impl Into<String>) {
        self.outcomes.push(outcome.into());
    }
}
