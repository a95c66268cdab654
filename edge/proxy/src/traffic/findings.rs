//! The details of a site's misses, and the results of comparing its responses.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::traffic::{
    Cause, Detail, EdgeTraffic, PARAMETER, UnstablePage, is_tracking_input,
};

const MAX_DETAILS: usize = 64;
const MAX_DIFFERING: usize = 128;
const MAX_COOKIES: usize = 32;
const MAX_PREFIX: usize = 128;
/// Max suspects that one report checks.
const MAX_CHECKED: usize = 8;
const MAX_URL: usize = 2_048;

/// A URL whose responses differed. It may also do so for identical requests.
#[derive(Debug, Clone)]
pub struct Suspect {
    /// What the difference is recorded under.
    pub name: String,
    /// Without a query, which may be a visitor's credential or work only once.
    pub url: String,
    /// The name of a parameter in which the requests differed, if they did only in analytics.
    pub parameter: Option<String>,
}

impl Suspect {
    pub(crate) fn new(name: &str, inputs: &str, mut url: String) -> Option<Self> {
        // Servlet containers put the session after a `;`.
        url.truncate(url.find(['?', ';']).unwrap_or(url.len()));
        let parameter = find_tracking_parameter(inputs).map(str::to_owned);
        (url.len() <= MAX_URL).then(|| Self { name: name.to_owned(), url, parameter })
    }
}

/// The first parameter of `inputs`, if all of them belong to analytics services.
fn find_tracking_parameter(inputs: &str) -> Option<&str> {
    let name = inputs.split_whitespace().find_map(|input| input.strip_prefix(PARAMETER))?;
    inputs.split_whitespace().all(is_tracking_input).then_some(name)
}

/// The cause of one miss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MissDetail {
    pub(crate) cause: Cause,
    /// Empty if nothing more is known.
    pub(crate) detail: Cow<'static, str>,
}

impl MissDetail {
    pub(crate) fn new(cause: Cause, detail: impl Into<Cow<'static, str>>) -> Self {
        Self { cause, detail: detail.into() }
    }
}

#[derive(Debug, Default)]
pub struct Findings {
    details: Vec<Detail>,
    /// Sets of analytics inputs, each separated by spaces, for which responses differed. No set is a
    /// superset of an earlier one.
    differing: Vec<String>,
    /// The cookies, with their prefix, that responses have set and that must not be stripped.
    pub kept_cookies: BTreeSet<String>,
    /// A URL for each set of `differing` that has not been checked yet.
    suspects: Vec<Suspect>,
    pub unstable: Vec<UnstablePage>,
    /// The `not-stored` misses that the counters have as `first`. Those cannot be corrected.
    pub(crate) refused_checks: u64,
    /// The cookies that kept responses out of the cache, and how often.
    cookies: BTreeMap<String, u64>,
}

impl Findings {
    /// Forgets all that supports advice. Differences, which withhold it, stay.
    pub(super) fn clear_misses(&mut self) {
        self.details.clear();
        self.cookies.clear();
        self.refused_checks = 0;
    }

    pub(crate) fn add_miss(&mut self, miss: &MissDetail, path: &str) {
        let is_same = |row: &&mut Detail| row.cause == miss.cause && row.detail == miss.detail;
        if let Some(row) = self.details.iter_mut().find(is_same) {
            row.requests += 1;
            return shorten_prefix(&mut row.prefix, path);
        }
        if self.details.len() == MAX_DETAILS {
            // Clients choose the names in `Query` and `Variant` details, so those are evicted
            // first. The other details limit which advice is given.
            let is_evictable = |cause| [Cause::Query, Cause::Variant].contains(&cause);
            let rows = self.details.iter().enumerate();
            let victim = rows.min_by_key(|(_, row)| (!is_evictable(row.cause), row.requests));
            self.details.swap_remove(victim.map_or(0, |(index, _)| index));
        }
        let detail = miss.detail.to_string();
        let prefix = start_prefix(path);
        self.details.push(Detail { cause: miss.cause, detail, requests: 1, prefix });
    }

    pub(crate) fn remove_miss(&mut self, miss: &MissDetail) {
        self.details.retain_mut(|row| {
            row.requests -= u64::from(row.cause == miss.cause && row.detail == miss.detail);
            row.requests > 0
        });
    }

    /// Records that two requests differed in `inputs` (separated by spaces), and so did their
    /// responses. `find_url` is only called for a new set.
    pub(crate) fn add_differing(
        &mut self,
        inputs: &str,
        find_url: impl FnOnce() -> Option<String>,
    ) {
        let contains = |input| inputs.split(' ').any(|other| other == input);
        let is_known = self.differing.iter().any(|set| set.split(' ').all(contains));
        if !is_known && self.differing.len() < MAX_DIFFERING {
            self.differing.push(inputs.to_owned());
            self.suspects.extend(find_url().and_then(|url| Suspect::new(inputs, inputs, url)));
        }
    }

    /// Takes some suspects for a check, so that each is checked once.
    pub fn take_suspects(&mut self) -> Vec<Suspect> {
        self.suspects.drain(..self.suspects.len().min(MAX_CHECKED)).collect()
    }

    /// Records that the responses of `suspect` also differ for identical requests.
    pub fn add_unstable(&mut self, suspect: &Suspect, difference: String) {
        let inputs = suspect.name.split(' ').map(str::to_owned).collect();
        let path = suspect.url.parse::<http::Uri>().map(|url| start_prefix(url.path()));
        self.unstable.push(UnstablePage { inputs, path: path.unwrap_or_default(), difference });
    }

    /// Records a cookie of a request whose response was not cached because of its cookies.
    pub(crate) fn add_cookie(&mut self, name: &str) {
        if let Some(requests) = self.cookies.get_mut(name) {
            *requests += 1;
            return;
        }
        if self.cookies.len() == MAX_COOKIES {
            let rarest = self.cookies.iter().min_by_key(|(_, requests)| **requests);
            let rarest = rarest.map(|(name, _)| name.clone()).unwrap_or_default();
            self.cookies.remove(&rarest);
        }
        self.cookies.insert(name.to_owned(), 1);
    }

    /// Corrects the `causes` that were counted before the origin refused a guest check.
    pub fn correct_causes(&self, causes: &mut BTreeMap<Cause, u64>) {
        let first = causes.remove(&Cause::First).unwrap_or_default();
        let refused = self.refused_checks.min(first);
        for (cause, count) in [(Cause::First, first - refused), (Cause::NotStored, refused)] {
            if count > 0 {
                *causes.entry(cause).or_default() += count;
            }
        }
    }

    /// Adds the details to those of other sites.
    pub fn add_details_to(&self, all: &mut Vec<Detail>) {
        for row in &self.details {
            match all
                .iter()
                .position(|existing| existing.cause == row.cause && existing.detail == row.detail)
            {
                Some(index) => all.iter_mut().skip(index).take(1).for_each(|sum| {
                    sum.requests += row.requests;
                    shorten_prefix(&mut sum.prefix, &row.prefix);
                }),
                None if all.len() < 4 * MAX_DETAILS => all.push(row.clone()),
                None => {}
            }
        }
    }

    pub fn copy_evidence_to(&self, report: &mut EdgeTraffic) {
        let split = |set: &String| set.split(' ').map(str::to_owned).collect();
        report.differing = self.differing.iter().map(split).collect();
        report.unstable.clone_from(&self.unstable);
        report.cookies.clone_from(&self.cookies);
    }
}

fn start_prefix(path: &str) -> String {
    path.get(..path.floor_char_boundary(MAX_PREFIX)).unwrap_or_default().to_owned()
}

fn shorten_prefix(prefix: &mut String, path: &str) {
    if !path.starts_with(prefix.as_str()) {
        let common = prefix.bytes().zip(path.bytes()).take_while(|(a, b)| a == b).count();
        prefix.truncate(prefix.floor_char_boundary(common));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(findings: &Findings) -> EdgeTraffic {
        let mut report = EdgeTraffic::default();
        findings.add_details_to(&mut report.details);
        findings.copy_evidence_to(&mut report);
        report
    }

    #[test]
    fn a_flood_of_names_neither_grows_the_tables_nor_hides_the_real_one() {
        let mut findings = Findings::default();
        findings.add_miss(&MissDetail::new(Cause::NotStored, "private"), "/account");
        for index in 0..20_000 {
            let name = if index % 10 == 0 { "?fbclid".to_owned() } else { format!("?p{index}") };
            let path = format!("/blog/{index}");
            findings.add_differing(&name, || None);
            findings.add_cookie(&name);
            findings.add_miss(&MissDetail::new(Cause::Query, name), &path);
        }
        let report = read(&findings);
        assert_eq!((report.details.len(), report.differing.len()), (MAX_DETAILS, MAX_DIFFERING));
        assert_eq!((report.cookies.len(), report.cookies["?fbclid"]), (MAX_COOKIES, 2_000));
        let real = report.details.iter().find(|row| row.detail == "?fbclid").unwrap();
        assert_eq!((real.requests, real.prefix.as_str()), (2_000, "/blog/"));
        assert!(report.details.iter().any(|row| row.detail == "private"));
    }

    #[test]
    fn a_known_difference_explains_larger_sets() {
        let mut findings = Findings::default();
        for inputs in ["?gclid", "?fbclid ?gclid", "?_ga ?_gl"] {
            findings.add_differing(inputs, || None);
        }
        assert_eq!(read(&findings).differing, [vec!["?gclid"], vec!["?_ga", "?_gl"]]);
    }
}
