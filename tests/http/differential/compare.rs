//! Compares the transcripts of one case.

use crate::differential::allowed::Pair;
use crate::differential::case::Case;
use crate::differential::message::{Difference, Exchange, Message};
use crate::differential::samples::Class;
use crate::differential::script::{REPEATED_REQUESTS, Round};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Property {
    Control,
    A,
    B,
    C,
    D,
}

pub(super) struct Comparison<'c> {
    pub(super) property: Property,
    pub(super) case: &'c Case,
    pub(super) expected: &'c [Exchange],
    pub(super) found: &'c [Exchange],
}

#[derive(Default)]
pub(super) struct Verdict {
    /// Each with the index of its step.
    pub(super) differences: Vec<(usize, Difference)>,
    pub(super) compared_steps: usize,
}

impl Comparison<'_> {
    pub(super) fn judge(&self) -> Verdict {
        let mut verdict = Verdict::default();
        for index in 0..self.expected.len().min(self.found.len()) {
            let pair = self.pair(index, index);
            if self.property == Property::A && pair.may_diverge() {
                break;
            }
            let mut differences = match self.property {
                Property::C => self.compare_changed(index),
                _ if pair.step.round == Round::Restarted => self.compare_restarted(index),
                _ => self.compare_exactly(&pair),
            };
            verdict.compared_steps += 1;
            // Once the caches have different content, further differences are only consequences.
            let cause = differences.iter().position(|one| !one.part.contains("header "));
            if let Some(cause) = cause {
                differences = vec![differences.swap_remove(cause)];
            }
            verdict.differences.extend(differences.into_iter().map(|one| (index, one)));
            if cause.is_some() || pair.starts_refresh() {
                break;
            }
        }
        verdict
    }

    fn pair(&self, expected: usize, found: usize) -> Pair<'_> {
        Pair {
            case: self.case,
            step: &self.case.script.steps[found],
            expected: &self.expected[expected],
            found: &self.found[found],
        }
    }

    fn compare_exactly(&self, pair: &Pair<'_>) -> Vec<Difference> {
        let mut differences = pair.expected.response.list_differences(&pair.found.response);
        differences
            .extend(compare_requests(&pair.expected.origin_requests, &pair.found.origin_requests));
        differences.retain(|difference| {
            let is_allowed = match self.property {
                Property::A => pair.allows_in_cluster(difference),
                Property::B => pair.allows_for_edit(difference),
                Property::Control | Property::C | Property::D => false,
            };
            !is_allowed && !pair.allows_background_work(difference)
        });
        differences
    }

    /// Some responses stay off the disk, so each may be a hit or a miss.
    fn compare_restarted(&self, index: usize) -> Vec<Difference> {
        let mut differences =
            self.compare_with_any(index, &[index, index - REPEATED_REQUESTS], |_| true);
        differences.retain(|one| !self.pair(index, index).allows_in_cluster(one));
        differences
    }

    /// The edge may keep or drop what is still valid, so each response may be that of a cold cache or
    /// of a warm one. It must not be older than that of an edge that always had the new site.
    fn compare_changed(&self, index: usize) -> Vec<Difference> {
        let change = self.case.change.as_ref().unwrap();
        let is_retained = matches!(change.class, Class::Retained | Class::ClientHeaders);
        let pair = self.pair(index, index);
        if pair.step.round <= change.round || pair.allows_old_response(change) {
            return Vec::new();
        }
        let part = "body version";
        let [expected, found] =
            [self.expected, self.found].map(|all| all[index].response.get(part));
        if !is_retained && !found.is_empty() && found < expected {
            return vec![Difference {
                part: part.into(),
                expected: expected.into(),
                found: found.into(),
            }];
        }
        let candidates: Vec<_> = (0..=index).rev().step_by(REPEATED_REQUESTS).collect();
        self.compare_with_any(index, &candidates, |part| {
            !(is_retained && part.starts_with("header"))
        })
    }

    /// The differences from the closest of the expected responses, whatever their version.
    fn compare_with_any(
        &self,
        index: usize,
        candidates: &[usize],
        is_compared: impl Fn(&str) -> bool,
    ) -> Vec<Difference> {
        let found = remove_history(&self.found[index].response);
        let compare = |candidate: &usize| {
            let pair = self.pair(*candidate, index);
            let mut differences = remove_history(&pair.expected.response).list_differences(&found);
            differences.retain(|one| is_compared(&one.part) && !pair.allows_background_work(one));
            differences
        };
        candidates.iter().map(compare).min_by_key(Vec::len).unwrap()
    }
}

/// Removes what shows when a response was fetched, or how many requests came before it.
fn remove_history(response: &Message) -> Message {
    let mut response = response.clone();
    for part in ["body version", "header last-modified", "header ratelimit"] {
        response.edit(part, |_| "any".to_owned());
    }
    response.edit("header etag", |etag| etag.rsplit('@').next().unwrap().to_owned());
    response
}

fn compare_requests(expected: &[Message], found: &[Message]) -> Vec<Difference> {
    if expected.len() != found.len() {
        return vec![Difference {
            part: format!(
                "origin gets {} requests",
                if found.len() > expected.len() { "more" } else { "fewer" }
            ),
            expected: expected.len().to_string(),
            found: found.len().to_string(),
        }];
    }
    let differences =
        expected.iter().zip(found).flat_map(|(one, other)| one.list_differences(other));
    differences.map(|one| Difference { part: format!("origin {}", one.part), ..one }).collect()
}
