//! Passes a finished request on to the top lists and the tails.

use meridian_control_wire::traffic::{OTHER_NAME, TailLine, TopList};

use crate::downstream::access_log::entry::{Text, Whole};
use crate::site::traffic::Watch;
use crate::site::traffic::inputs::find_parameter_name;
use crate::tls::since_1970;

/// Longer URLs are cut in a tail.
const MAX_URL: usize = 512;

pub(super) fn report_request(watch: &Watch, whole: &Whole<'_>) {
    if whole.text(Text::Path) == b"*" {
        return; // other nodes probe this edge with `OPTIONS *`
    }
    if watch.weight > 0 {
        add_to_top_lists(watch, whole);
    }
    if watch.traffic.tails.is_active() {
        watch.traffic.tails.push(&build_tail_line(whole));
    }
}

fn add_to_top_lists(watch: &Watch, whole: &Whole<'_>) {
    let (lists, weight, entry) = (&watch.traffic.top_lists, u64::from(watch.weight), whole.entry);
    let site = str::from_utf8(whole.text(Text::Site)).unwrap_or_default();
    // The errors of misses are counted without sampling, together with their causes.
    let is_own_error = entry.status >= 500 && entry.cause.is_none();
    let amounts = [
        (TopList::Requests, weight),
        (TopList::Bytes, weight * entry.sent),
        (TopList::Errors, weight * u64::from(is_own_error)),
    ];
    lists.add(site, [whole.text(Text::Host), whole.text(Text::Path)], &amounts);
    let agent = Some(whole.text(Text::UserAgent)).filter(|agent| !agent.is_empty());
    lists.add(site, [agent.unwrap_or(b"-"), b""], &[(TopList::UserAgents, weight)]);
    lists.add_client(site, entry.client, weight);
}

fn build_tail_line(whole: &Whole<'_>) -> TailLine {
    let (entry, text) = (whole.entry, |text| String::from_utf8_lossy(whole.text(text)));
    let mut url = format!("{}{}", text(Text::Host), text(Text::Path));
    for (index, parameter) in text(Text::Query).split('&').filter(|it| !it.is_empty()).enumerate() {
        url.push(if index == 0 { '?' } else { '&' });
        url.push_str(find_parameter_name(parameter).unwrap_or(OTHER_NAME));
    }
    let cut = |text: &str| text.get(..text.floor_char_boundary(MAX_URL)).map(str::to_owned);
    TailLine {
        at_ms: u64::try_from(since_1970(entry.came + entry.took).as_millis()).unwrap_or_default(),
        site: text(Text::Site).into_owned(),
        client: entry.client.to_string(),
        method: cut(&text(Text::Method)).unwrap_or_default(),
        url: cut(&url).unwrap_or_default(),
        status: entry.status,
        outcome: if entry.outcome.is_empty() { "refused" } else { entry.outcome }.to_owned(),
        cause: entry.cause,
        bytes: entry.sent,
        micros: u64::try_from(entry.took.as_micros()).unwrap_or(u64::MAX),
    }
}
