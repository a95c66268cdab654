//! Disk: no file of the edge has a personal mark or a credential.

use std::collections::HashMap;

use crate::privacy::history::{Fetch, History};
use crate::privacy::oracle::verdict::{Property, Verdict};
use crate::privacy::request::SECRET_SUFFIX;
use crate::privacy::response::Mark;
use crate::privacy::site::Site;

/// A mark in a file.
#[derive(Debug)]
pub(crate) struct Trace {
    fetch: usize,
    /// There is a credential between the previous mark and this one, as in the key of its record.
    has_credential: bool,
}

/// The traces by case.
pub(crate) fn scan_files(files: &[Vec<u8>]) -> HashMap<u64, Vec<Trace>> {
    let mut traces: HashMap<_, Vec<_>> = HashMap::new();
    for file in files {
        let mut has_credential = false;
        for part in String::from_utf8_lossy(file).split('<') {
            if let Some(mark) = part.split_once('>').and_then(|(tag, _)| Mark::parse(tag)) {
                traces
                    .entry(mark.case)
                    .or_default()
                    .push(Trace { fetch: mark.fetch, has_credential });
                has_credential = false;
            }
            has_credential |= part.contains(SECRET_SUFFIX) || part.contains("Basic ");
        }
    }
    traces
}

pub(crate) fn check(site: &Site, history: &History, traces: &[Trace], verdict: &mut Verdict) {
    for trace in traces {
        let fetch = &history.fetches[trace.fetch];
        verdict.request = fetch.headers.get("x-request").unwrap_or_default().to_owned();
        // The neighbor has none of this site's rules, so the origin may not protect it enough.
        if fetch.origin == "neighbor" {
            continue;
        }
        if trace.has_credential {
            verdict.add_violation(Property::Disk, "credential");
        }
        match describe_personal(site, history, fetch) {
            Some(kind) => verdict.add_violation(Property::Disk, kind),
            None => verdict.add_outcome("public page on disk"),
        }
    }
}

fn describe_personal(site: &Site, history: &History, fetch: &Fetch) -> Option<String> {
    let login = history.pages[fetch.step].login.filter(|_| fetch.answer.content.user.is_some());
    if fetch.is_for_outage() && login.is_none() {
        None
    } else if fetch.answer.is_private() {
        Some(format!("private {}", fetch.status))
    } else if fetch.answer.sets_cookie && !site.strips_cookies() {
        Some(format!("{} with Set-Cookie", fetch.status))
    } else if fetch.headers.get("remote-user").is_some() {
        Some("page for a user of the auth service".to_owned())
    } else {
        login.map(|login| format!("page for a user, by {} ({:?})", login.header, login.protection))
    }
}
