//! Selects the entries of a recording that are requests to the site, and their headers.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use meridian_config::units::ByteSize;
use meridian_edge_base::message::header_line::{format_headers, is_seed_header};
use meridian_edge_base::message::secret_parameters::has_secret_parameter;
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_semantics::script_request::selects_response;
use meridian_load::crawl::extract_path;
use meridian_load::recorded::RecordedRequest;
use url::Url;

use crate::visit::har::{Entry, find_headers};

/// Max memory for the requests of one file.
const MAX_MEMORY: ByteSize = ByteSize::mib(48);
/// The memory of a request or a header, in addition to its text.
const OVERHEAD: usize = 128;

/// The requests of a file.
#[derive(Debug)]
pub(super) struct Selection {
    /// The scheme and host of its first page.
    pub(super) site: Url,
    /// Never empty.
    pub(super) requests: Vec<RecordedRequest>,
    /// The number of other entries, by a phrase that follows that number.
    pub(super) left_out: BTreeMap<&'static str, usize>,
}

#[derive(Default)]
pub(super) struct Selector {
    /// By their scheme and host. Which of them is the site may show only later.
    requests: HashMap<String, Vec<RecordedRequest>>,
    first_page: Option<String>,
    first_request: Option<String>,
    /// By their lines.
    header_sets: HashMap<String, Arc<HeaderMap>>,
    left_out: BTreeMap<&'static str, usize>,
    memory: usize,
}

impl Selector {
    pub(super) fn add_entry(&mut self, entry: &Entry) -> Result<(), String> {
        let (url, target) = match check_entry(entry) {
            Ok(request) => request,
            Err(cause) => {
                *self.left_out.entry(cause).or_default() += 1;
                return Ok(());
            }
        };
        let site = url.origin().ascii_serialization();
        let is_page = is_page(entry);
        let is_redirect = matches!(entry.response.status, Some(301..=303 | 307 | 308));
        if is_page && !is_redirect {
            self.first_page.get_or_insert_with(|| site.clone());
        }
        self.first_request.get_or_insert_with(|| site.clone());
        self.memory += OVERHEAD + site.len() + target.as_str().len();
        let headers = self.share_headers(select_headers(entry));
        if self.memory > MAX_MEMORY.to_usize() {
            return Err(format!(
                "its URLs and headers take more than {MAX_MEMORY}: record a shorter visit"
            ));
        }
        let is_head = entry.request.method == "HEAD";
        let is_conditional = entry.is_conditional();
        let request = RecordedRequest { target, headers, is_head, is_page, is_conditional };
        self.requests.entry(site).or_default().push(request);
        Ok(())
    }

    fn share_headers(&mut self, headers: HeaderMap) -> Arc<HeaderMap> {
        let lines = format_headers(&headers).join("\n");
        let size = 2 * lines.len() + OVERHEAD * (headers.len() + 1);
        let shared = self.header_sets.entry(lines).or_insert_with(|| {
            self.memory += size;
            Arc::new(headers)
        });
        Arc::clone(shared)
    }

    pub(super) fn finish(mut self) -> Result<Selection, String> {
        let site = self.first_page.or(self.first_request).unwrap_or_default();
        let (Some(requests), Ok(site)) = (self.requests.remove(&site), Url::parse(&site)) else {
            let causes = self.left_out.iter().map(|(cause, count)| format!("{count} {cause}"));
            let causes = causes.reduce(|all, next| format!("{all}, {next}"));
            let causes = causes.map(|causes| format!(" (left out: {causes})")).unwrap_or_default();
            return Err(format!(
                "has no GET request to a site{causes}: open the browser's network panel first, then \
                 visit the site, and export again"
            ));
        };
        let others: usize = self.requests.values().map(Vec::len).sum();
        self.left_out.extend((others > 0).then_some(("to other hosts", others)));
        Ok(Selection { site, requests, left_out: self.left_out })
    }
}

/// The URL of an entry and its target, or why the entry is left out.
fn check_entry(entry: &Entry) -> Result<(Url, PathAndQuery), &'static str> {
    let Entry { request, response, .. } = entry;
    let is_http = |scheme| request.url.starts_with(scheme);
    if response.status == Some(101) || !["http://", "https://"].into_iter().any(is_http) {
        return Err("such as data: URLs and WebSockets");
    }
    let url = Url::parse(&request.url).map_err(|_invalid| "with an invalid URL")?;
    let target = extract_path(&url);
    let is_stream = |value: &str| value.starts_with("text/event-stream");
    if !matches!(request.method.as_str(), "GET" | "HEAD") {
        Err("with a method other than GET and HEAD")
    } else if response.status.is_none_or(|status| status <= 0) {
        Err("without a response")
    } else if entry.is_answered_locally() {
        Err("from the browser's cache")
    } else if find_headers(&response.headers, "content-type").any(is_stream) {
        Err("for event streams")
    } else if has_secret_parameter(&target) {
        Err("with a token in the URL")
    } else {
        // Browsers send a backtick in a query as it is.
        let target =
            target.replace('`', "%60").parse().map_err(|_invalid| "with an invalid URL")?;
        Ok((url, target))
    }
}

/// Browsers send `Sec-Fetch-Dest` only over HTTPS and to loopback.
fn is_page(entry: &Entry) -> bool {
    let find = |name| find_headers(&entry.request.headers, name).next();
    if find("sec-purpose").is_some() {
        return false; // a prefetch
    }
    match find("sec-fetch-dest").or(entry.resource_type.as_deref()) {
        Some(kind) => kind == "document",
        None => find("accept").is_some_and(|accept| accept.starts_with("text/html")),
    }
}

/// Whether a recording keeps the request header `name`, whatever the response is.
pub fn is_kept_header(name: &HeaderName) -> bool {
    selects_response(name) && !is_credential_header(name)
}

/// The usual headers that select a response, and those that this response names in `Vary`.
fn select_headers(entry: &Entry) -> HeaderMap {
    let is_varied = |name: &HeaderName| {
        let mut named =
            find_headers(&entry.response.headers, "vary").flat_map(|line| line.split(','));
        // The URL of the previous page may have a token.
        let is_safe =
            is_seed_header(name) && !is_credential_header(name) && *name != header::REFERER;
        is_safe && named.any(|other| other.trim().eq_ignore_ascii_case(name.as_str()))
    };
    let mut headers = HeaderMap::new();
    for line in &entry.request.headers {
        if let Ok(name) = HeaderName::try_from(&line.name)
            && (is_kept_header(&name) || is_varied(&name))
            && let Ok(value) = HeaderValue::from_bytes(line.value.as_bytes())
            && headers.try_append(name, value).is_err()
        {
            break;
        }
    }
    headers
}
