//! Reports a finished request to the top lists and the live tails.

use meridian_control_wire::traffic::{OTHER_NAME, TailLine, TopList};

use crate::downstream::access_log::entry::{EntryView, TextField};
use crate::site::traffic::TrafficSample;
use crate::site::traffic::inputs::find_parameter_name;
use crate::tls::unix_time;

/// Longer URLs are truncated in a live tail.
const MAX_URL_LEN: usize = 512;

pub(super) fn report_request(sample: &TrafficSample, view: &EntryView<'_>) {
    if view.text(TextField::Path) == b"*" {
        return; // other nodes probe this edge with `OPTIONS *`
    }
    if sample.weight > 0 {
        add_to_top_lists(sample, view);
    }
    if sample.traffic.tails.is_active() {
        sample.traffic.tails.push(&build_tail_line(view));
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

fn build_tail_line(view: &EntryView<'_>) -> TailLine {
    let entry = view.entry;
    let text = |text| String::from_utf8_lossy(view.text(text));
    let mut url = format!("{}{}", text(TextField::Host), text(TextField::Path));
    for (index, parameter) in
        text(TextField::Query).split('&').filter(|part| !part.is_empty()).enumerate()
    {
        url.push(if index == 0 { '?' } else { '&' });
        url.push_str(find_parameter_name(parameter).unwrap_or(OTHER_NAME));
    }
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
