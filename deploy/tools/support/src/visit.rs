//! The visitors that `--visit` and `--header` describe, for all commands.
//!
//! - [`har`] the file format · [`select`] which entries are requests to the site, and with which headers
//!
//! # Invariants
//! - No recorded credential leaves [`select`], and no message quotes a file.

pub mod har;
pub mod select;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::select_ok;
use http::header::{HOST, ORIGIN};
use http::{HeaderMap, HeaderValue};
use meridian_config::host_pattern::list_parents;
use meridian_control_wire::steering::QueryPolicies;
use meridian_edge_base::message::header_line::{is_framing_header, parse_headers};
use meridian_load::recorded::{RecordedRequest, RecordedVisit};
use meridian_report::client::Client;
use url::Url;

use crate::args::VisitArgs;
use crate::error::CommandError;
use crate::numbers::format_count;
use crate::output::print_notice;
use crate::visit::select::{Selection, Selector};

/// What the arguments say of the visitors.
pub struct Visitors {
    pub visits: Vec<RecordedVisit>,
    /// The scheme and host at which the visits were recorded, in their order.
    sites: Vec<Url>,
    /// Those of `--header`.
    pub headers: HeaderMap,
}

impl Visitors {
    /// Reads the files, and says what it has left out. Blocks.
    pub fn read(args: &VisitArgs) -> Result<Self, CommandError> {
        let headers = parse_headers(&args.headers);
        let headers = headers.map_err(|rule| CommandError::Usage(format!("--header: {rule}")))?;
        let mut visitors = Self { visits: Vec::new(), sites: Vec::new(), headers };
        for file in &args.visits {
            let name = file.display().to_string();
            let selection =
                read_file(file).map_err(|rule| CommandError::Usage(format!("{name}: {rule}")))?;
            print_notice(&format!("{name}: {}", describe_selection(&selection)));
            visitors.sites.push(selection.site);
            visitors.visits.push(RecordedVisit { name, requests: selection.requests });
        }
        Ok(visitors)
    }

    /// For commands that send the requests themselves.
    pub fn check_sendable(&self) -> Result<(), CommandError> {
        let Some(name) = self.headers.keys().find(|name| is_framing_header(name)) else {
            return Ok(());
        };
        let remedy = if *name == HOST { "use --host" } else { "the client sets it" };
        Err(CommandError::Usage(format!("--header cannot set {name}: {remedy}")))
    }

    /// The scheme and host of the recordings, if a site of the edges lists that host. Otherwise they
    /// were made elsewhere, such as at the application, and stand for the default site.
    pub async fn find_listed_site(&self, admins: &[Client]) -> Result<Option<Url>, CommandError> {
        if self.sites.is_empty() || admins.is_empty() {
            return Ok(None);
        }
        let calls =
            admins.iter().map(|edge| Box::pin(edge.get::<QueryPolicies>("/v1/query-policies")));
        let (policies, _) = select_ok(calls).await?;
        let patterns = Vec::from_iter(policies.sites.iter().flat_map(|site| &site.hosts));
        let is_listed = |host: &str| {
            let is_below = |end: &str| list_parents(host).any(|parent| parent == end);
            patterns.iter().any(|it| *it == host || it.strip_prefix('*').is_some_and(is_below))
        };
        let mut listed = self.sites.iter().filter(|site| site.host_str().is_some_and(is_listed));
        let first = listed.next();
        if let Some((first, other)) = first.zip(listed.find(|other| Some(*other) != first)) {
            let text = format!(
                "--visit: the files are for {first} and for {other}: use one site at a time"
            );
            return Err(CommandError::Usage(text));
        }
        Ok(first.cloned())
    }

    /// Makes the requests those of pages at `site`, which is a scheme and a host.
    pub fn move_to_site(&mut self, site: &str) {
        let Ok(origin) = HeaderValue::try_from(site.trim_end_matches('/')) else { return };
        let mut moved = HashMap::new();
        let requests = self.visits.iter_mut().flat_map(|visit| &mut visit.requests);
        for request in requests.filter(|request| request.headers.contains_key(ORIGIN)) {
            let old = Arc::clone(&request.headers);
            // The entry keeps `old` alive, so that its address is not used again.
            let (_, new) = moved.entry(Arc::as_ptr(&old)).or_insert_with(|| {
                let mut headers = HeaderMap::clone(&old);
                headers.insert(ORIGIN, origin.clone());
                (old, Arc::new(headers))
            });
            request.headers = Arc::clone(new);
        }
    }

    /// The requests of all visits, in order.
    pub fn list_requests(&self) -> impl Iterator<Item = &RecordedRequest> {
        self.visits.iter().flat_map(|visit| &visit.requests)
    }

    /// The headers of `request`, with those of `--header` in place of the recorded ones.
    pub fn merge_headers(&self, request: &RecordedRequest) -> HeaderMap {
        let mut headers = HeaderMap::clone(&request.headers);
        headers.extend(self.headers.clone());
        headers
    }
}

fn read_file(file: &Path) -> Result<Selection, String> {
    let input = File::open(file).map_err(|error| format!("cannot be read: {error}"))?;
    let mut selector = Selector::default();
    har::read_entries(input, &mut |entry| selector.add_entry(&entry))?;
    selector.finish()
}

fn describe_selection(selection: &Selection) -> String {
    let Selection { site, requests, left_out } = selection;
    let pages = requests.iter().filter(|request| request.is_page).count();
    let mut text = format!(
        "{} to {}, {pages} of them for pages",
        format_count(requests.len() as u64, "request"),
        site.authority(),
    );
    if !left_out.is_empty() {
        let causes = left_out.iter().map(|(cause, count)| format!("{count} {cause}"));
        text += &format!("; left out: {}", Vec::from_iter(causes).join(", "));
    }
    text
}
