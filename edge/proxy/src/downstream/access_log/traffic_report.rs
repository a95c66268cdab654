//! Reports a finished request to the top lists and the live tails.

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode, Uri};
use meridian_control_wire::traffic::{TailLine, TopList};
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_base::message::host;
use meridian_edge_cache::store::header_lines::iter_headers;
use meridian_edge_semantics::decide::Fwd;

use crate::downstream::access_log::entry::{EntryView, TextField};
use crate::tls::unix_time;
use crate::traffic::TrafficSample;
use crate::traffic::inputs::{MAX_NAME, filter_name};
use crate::traffic::negotiation::Negotiation;
use crate::traffic::outcome::Outcome;
use crate::traffic::queries::format_parameter_names;
use crate::traffic::targets::{Handling, TargetSample, is_html_type};
use crate::traffic::top_lists::PathNote;

/// Longer URLs are truncated in a live tail.
const MAX_URL_LEN: usize = 512;
/// Max cookie names of a request.
const MAX_COOKIES: usize = 32;

/// What outage reports need of a request, and no log has.
#[derive(Debug, Default)]
pub(super) struct RequestExtras {
    /// The host with its port, which a cache key may include.
    authority: String,
    /// The names of the cookies, each followed by `;`.
    cookies: String,
    negotiation: Negotiation,
    is_html: Option<bool>,
}

impl RequestExtras {
    pub(super) fn read_request(&mut self, target: &Uri, headers: &HeaderMap) {
        host::authority(target, headers).unwrap_or_default().clone_into(&mut self.authority);
        self.is_html = None;
        self.negotiation.read_request(headers);
        self.cookies.clear();
        for cookie in list_cookies(headers).take(MAX_COOKIES) {
            // Rules match the start of long names, such as `wordpress_logged_in_HASH`.
            let start = cookie.name.get(..MAX_NAME).unwrap_or(cookie.name);
            self.cookies.extend([cookie.value.and(filter_name(start)).unwrap_or("other"), ";"]);
        }
    }

    pub(super) fn read_response(&mut self, status: StatusCode, headers: &HeaderMap, head: &[u8]) {
        let serialized = iter_headers(head).find(|(name, _)| *name == b"content-type");
        let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
        self.is_html = is_html_type(status, content_type.or(serialized.map(|(_, value)| value)));
        self.negotiation.read_response(status, headers);
    }
}

pub(super) fn report_request(sample: &TrafficSample, view: &EntryView<'_>, extras: &RequestExtras) {
    if view.text(TextField::Path) == b"*" {
        return; // other nodes probe this edge with `OPTIONS *`
    }
    // Scanners send unknown hosts, which must not pass for pages that an outage would lose.
    if sample.weight > 0 && !view.text(TextField::Site).is_empty() {
        let handling = classify_request(view, extras);
        add_to_targets(sample, view, extras, handling);
        add_to_top_lists(sample, view);
        // Ignore local responses: a plugin's purge seldom has the scheme and port that visitors
        // use.
        if handling != Handling::Local {
            update_path_note(sample, view, extras);
        }
    }
    if sample.traffic.tails.is_active() {
        sample.traffic.tails.push(&build_tail_line(view));
    }
}

fn classify_request(view: &EntryView<'_>, extras: &RequestExtras) -> Handling {
    let entry = view.entry;
    let is_purge = entry.outcome == Outcome::Purged.as_str(); // also `GET /purge/PATH`
    let method = view.text(TextField::Method);
    if matches!(method, b"GET" | b"HEAD") && !is_purge {
        return Handling::classify_read(entry.cause, method, !extras.cookies.is_empty());
    }
    let outcome = Outcome::ALL.into_iter().find(|outcome| outcome.as_str() == entry.outcome);
    if outcome.is_some_and(Outcome::is_local) && entry.status < 500 {
        return Handling::Local;
    }
    Handling::Method
}

fn add_to_targets(
    sample: &TrafficSample,
    view: &EntryView<'_>,
    extras: &RequestExtras,
    handling: Handling,
) {
    let cause = view.entry.cause;
    let may_vary = if view.entry.status < 500 {
        cause.is_some()
    } else {
        // Record negotiation for an error only after a `Vary` miss. Other errors are the same for
        // every browser, and each browser would take a row.
        view.entry.outcome == Outcome::Forwarded(Fwd::VaryMiss).as_str()
    };
    let target = TargetSample {
        site: str::from_utf8(view.text(TextField::Site)).unwrap_or_default(),
        host: view.text(TextField::Host),
        path: view.text(TextField::Path),
        query: view.text(TextField::Query),
        authority: extras.authority.as_bytes(),
        // Record cookie names only for misses: hits are many, and each combination would take a
        // row.
        cookies: if cause.is_some() { extras.cookies.as_bytes() } else { b"" },
        negotiation: if may_vary { extras.negotiation.text.as_bytes() } else { b"" },
        handling,
    };
    sample.traffic.targets.add(&target, sample.weight.into());
    if view.text(TextField::Method) == b"GET" && matches!(view.entry.status, 200 | 304) {
        let name = [target.host, target.path, target.query];
        sample.traffic.targets.queries.add(target.site, name, extras.is_html);
    }
}

fn add_to_top_lists(sample: &TrafficSample, view: &EntryView<'_>) {
    let lists = &sample.traffic.top_lists;
    let weight = u64::from(sample.weight);
    let entry = view.entry;
    let site = str::from_utf8(view.text(TextField::Site)).unwrap_or_default();
    // The errors of misses are counted without sampling, together with their causes.
    let is_own_error = entry.status >= 500 && entry.cause.is_none();
    let amounts = [
        (TopList::Requests, weight),
        (TopList::Bytes, weight * entry.bytes_sent),
        (TopList::Errors, weight * u64::from(is_own_error)),
    ];
    lists.add(site, [view.text(TextField::Host), view.text(TextField::Path)], &amounts);
    let agent = Some(view.text(TextField::UserAgent)).filter(|agent| !agent.is_empty());
    lists.add(site, [agent.unwrap_or(b"-"), b""], &[(TopList::UserAgents, weight)]);
    lists.add_client(site, entry.client, weight);
}

fn update_path_note(sample: &TrafficSample, view: &EntryView<'_>, extras: &RequestExtras) {
    let site = str::from_utf8(view.text(TextField::Site)).unwrap_or_default();
    let name = [view.text(TextField::Host), view.text(TextField::Path)];
    let note = PathNote {
        is_https: view.entry.scheme == "https",
        port: extras.authority.rsplit_once(':').and_then(|(_, port)| port.parse().ok()),
        is_html: extras.is_html.filter(|_| view.text(TextField::Method) == b"GET"),
    };
    let merge = |old: PathNote| PathNote { is_html: old.is_html.max(note.is_html), ..note };
    sample.traffic.top_lists.update_note(site, name, merge);
}

fn build_tail_line(view: &EntryView<'_>) -> TailLine {
    let entry = view.entry;
    let text = |text| String::from_utf8_lossy(view.text(text));
    let names = format_parameter_names(&text(TextField::Query));
    let url = format!("{}{}{names}", text(TextField::Host), text(TextField::Path));
    let truncate =
        |text: &str| text.get(..text.floor_char_boundary(MAX_URL_LEN)).map(str::to_owned);
    TailLine {
        at_ms: u64::try_from(unix_time(entry.received_at + entry.duration).as_millis())
            .unwrap_or_default(),
        site: text(TextField::Site).into_owned(),
        client: entry.client.to_string(),
        method: truncate(&text(TextField::Method)).unwrap_or_default(),
        url: truncate(&url).unwrap_or_default(),
        status: entry.status,
        outcome: if entry.outcome.is_empty() { "refused" } else { entry.outcome }.to_owned(),
        cause: entry.cause,
        bytes: entry.bytes_sent,
        micros: u64::try_from(entry.duration.as_micros()).unwrap_or(u64::MAX),
    }
}
