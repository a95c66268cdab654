//! `meridian explain`: shows what edges have cached for a URL, and how they will handle the next
//! request.

use meridian_config::shared::Scope;
use meridian_control_wire::explain::{
    AppliedRules, DiskEntryInfo, ExplainedBreaker, ExplainedFunction, ExplainedPurges, Explanation,
    MatchingRule, RejectedTag, StoredVariant,
};
use meridian_control_wire::outage::Verdict;
use meridian_edge_base::message::header_line::parse_headers;
use meridian_report::edges::split_responses;
use meridian_report::explain::wording::{
    describe_next, describe_purges, describe_selectors, describe_uncached, name_outcome,
};
use meridian_report::explain::{Explanations, explain_url};
use meridian_report::url_input;
use meridian_support::cluster::Cluster;
use meridian_support::edges::connect_single;
use meridian_support::error::CommandError;
use meridian_support::function_names::short_name;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::runtime::runtime;
use meridian_support::target::Target;
use meridian_support::target::single_edge::SingleEdge;
use serde::Deserialize;
use serde_json::Value;

use crate::cli::ExplainArgs;

/// Queries the edges and prints their responses.
pub(crate) fn explain(args: &ExplainArgs) -> Result<(), CommandError> {
    let url = url_input::parse_url(&args.url).map_err(CommandError::Usage)?;
    parse_headers(&args.headers)
        .map_err(|rule| CommandError::Usage(format!("--header: {rule}")))?;
    if url_input::is_prefix(&args.url) {
        print_notice("explain shows one URL: * is not a wildcard here");
    }
    let (Explanations { responses, unchecked }, cluster) =
        runtime(1)?.block_on(query_edges(args, &url))?;
    let (responses, failed) = split_responses(responses);
    failed.iter().for_each(|it| print_notice(&format!("{}: {}", it.edge, it.error)));
    for name in unchecked.iter().map(|name| show_separators(name)) {
        print_notice(&format!("note: in an outage, {name} may have a copy that is not counted"));
    }
    let responses = Vec::from_iter(responses.into_iter().map(|(_, response)| response));
    write_result(&responses, Format::from_flag(args.target.json), |responses| {
        let texts = responses.iter().map(|response| format_response(response, cluster.as_ref()));
        texts.collect::<Vec<_>>().join("\n")
    })?;
    match failed.len() {
        0 => Ok(()),
        1 => Err(CommandError::Failed("one edge did not respond".to_owned())),
        more => Err(CommandError::Failed(format!("{more} edges did not respond"))),
    }
}

/// Also returns the local CDN that the edges belong to.
async fn query_edges(
    args: &ExplainArgs,
    url: &str,
) -> Result<(Explanations, Option<Cluster>), CommandError> {
    if let Some(edge) = SingleEdge::find(args.single.edge.as_deref(), &args.target).await? {
        if args.region.is_some() {
            return Err(edge.refuse("--region"));
        }
        let edges = [connect_single(&edge, Scope::Read).await?];
        let mut found = explain_url(&edges, &edges, url, &args.headers).await;
        if let Some((name, response)) = found.responses.pop() {
            let response = response?;
            edge.check_name(response.get("edge").and_then(Value::as_str).unwrap_or_default())?;
            found.responses.push((name, Ok(response)));
        }
        return Ok((found, None));
    }
    let target = Target::discover(&args.target)?;
    let wanted = target.edges_in(args.region.as_ref().map(|region| region.as_str())).await?;
    let wanted = target.connect_edges(&wanted, Scope::Read)?;
    let all = target.connect_edges(&target.edges().await?, Scope::Read)?;
    Ok((explain_url(&wanted, &all, url, &args.headers).await, target.cluster))
}

/// What the next request gets if the origin is down.
fn format_outage(verdict: &Verdict) -> String {
    let reason = &verdict.reason;
    let text = match verdict.seconds_left {
        _ if reason.is_unknown() => format!("unknown ({reason})"),
        _ if !verdict.survives => format!("fails if the origin is down ({reason})"),
        Some(seconds) => format!("served for {seconds} s if the origin is down ({reason})"),
        None => format!("served if the origin is down ({reason})"),
    };
    match verdict.location.as_ref().filter(|_| verdict.survives) {
        Some(target) => format!("{text}; it redirects, so check {} too", show_separators(target)),
        None => text,
    }
}

/// Formats one edge's response as text, or as JSON if this version cannot parse it.
fn format_response(response: &Value, cluster: Option<&Cluster>) -> String {
    match Explanation::deserialize(response) {
        Ok(mut explanation) => {
            if let Some(cluster) = cluster {
                replace_link_addresses(&mut explanation, cluster);
            }
            format_explanation(&explanation)
        }
        Err(_another_version) => format!("{response:#}\n"),
    }
}

/// Edges of the local CDN connect through the proxies of `meridian net`, whose ports mean nothing
/// to the user.
fn replace_link_addresses(explanation: &mut Explanation, cluster: &Cluster) {
    let origins = cluster.origins.iter().map(|origin| (&origin.name, &origin.url));
    let shields = cluster.edges.iter().map(|edge| (&edge.name, &edge.url));
    let nodes: Vec<_> = origins.chain(shields).collect();
    for upstream in &mut explanation.origins {
        if let Some((_, url)) = nodes.iter().find(|(name, _)| name.as_str() == upstream.name) {
            upstream.address.clone_from(url);
        }
    }
}

fn format_disk(disk: &DiskEntryInfo) -> String {
    let DiskEntryInfo { variants, age_seconds, in_memory, .. } = disk;
    let location = if *in_memory {
        "also on disk"
    } else {
        "not in memory: the next request loads it from disk"
    };
    format!("{location}; variants: {variants}, age {age_seconds} s")
}

pub(crate) fn format_explanation(explanation: &Explanation) -> String {
    let mut lines = vec![
        format!("{}  {}", explanation.edge, explanation.url),
        format!("  next    {}: {}", name_outcome(&explanation.next), describe_next(explanation)),
    ];
    if explanation.next.fwd.is_some() || explanation.next.refreshes {
        lines.extend(format_credentials(&explanation.next.credentials));
    }
    lines.push(format!("  site    {}", explanation.site));
    lines.push(format!("  key     {}", show_separators(&explanation.key)));
    let to =
        explanation.redirected_to.as_ref().map(|to| format!("  target  {}", show_separators(to)));
    lines.extend(to);
    let path = explanation.rewritten_to.as_ref();
    lines.extend(path.map(|path| format!("  path    rewritten to {}", show_separators(path))));
    lines.extend(explanation.rules.iter().map(|rule| format!("  rule    {}", format_rule(rule))));
    lines.extend(
        explanation.function.as_ref().map(|item| format!("  function {}", format_function(item))),
    );
    if explanation.stored.is_empty() {
        lines.push("  cached  nothing".to_owned());
    }
    for stored in &explanation.stored {
        lines.push(format!("  cached  {}", format_variant(stored)));
        let details = [
            stored.cache_control.as_ref().map(|value| format!("Cache-Control: {value}")),
            stored.etag.as_ref().map(|value| format!("ETag: {value}")),
            stored.withdrawn.then(|| {
                "withdrawn by the origin: not served, even stale, until revalidated".into()
            }),
            Some(format_age(stored)),
            format_stale(stored),
            stored.rules.as_ref().map(format_applied_rules),
            (!stored.vary.is_empty()).then(|| format!("Vary: {}", stored.vary)),
            (!stored.tags.is_empty()).then(|| format!("tags: {}", format_tags(&stored.tags))),
        ];
        let rejected = stored.refused_tags.iter().map(format_invalid_tag);
        let selectors = describe_selectors(stored).map(|all| format!("matching purges: {all}"));
        let purges = describe_purges(stored).into_iter().chain(selectors);
        let details = details.into_iter().flatten().chain(rejected).chain(purges);
        lines.extend(details.map(|detail| format!("          {detail}")));
    }
    lines.extend(explanation.not_stored.as_ref().map(|uncached| {
        let description = describe_uncached(explanation).unwrap_or_default();
        format!("  last    a response {} s ago was not cached: {description}", uncached.seconds_ago)
    }));
    lines.extend(explanation.disk.as_ref().map(|disk| format!("  disk    {}", format_disk(disk))));
    if explanation.kept_apart {
        lines.push(
            "  note    recently uncacheable, so concurrent requests each go to the origin".into(),
        );
    }
    lines.extend(explanation.owner.as_ref().map(|owner| {
        if *owner == explanation.edge {
            format!("  owner   {owner}, this edge: the others of its region fetch the URL from it")
        } else {
            format!("  owner   {owner}: a miss goes to that edge first")
        }
    }));
    for origin in &explanation.origins {
        lines.push(format!(
            "  {}  {} at {}: {} requests in flight, {} queued{}",
            if origin.shield { "shield" } else { "origin" },
            origin.name,
            origin.address,
            origin.in_flight,
            origin.waiting,
            format_breaker(&origin.breaker)
        ));
    }
    lines.extend(
        explanation.outage.iter().map(|verdict| format!("  outage  {}", format_outage(verdict))),
    );
    lines.push(format!("  purges  {}", format_purge_state(&explanation.purges)));
    lines.push(String::new());
    lines.join("\n")
}

/// Tags separated by spaces; tags that contain spaces are quoted.
fn format_tags(tags: &[String]) -> String {
    let quoted = |tag: &String| {
        if tag.contains(char::is_whitespace) { format!("\"{tag}\"") } else { tag.clone() }
    };
    tags.iter().map(quoted).collect::<Vec<_>>().join(" ")
}

fn format_invalid_tag(rejected: &RejectedTag) -> String {
    format!("not a tag: {:?}: {}", rejected.value, rejected.detail)
}

/// Describes an origin's breaker; empty if it is closed and not forced.
fn format_breaker(breaker: &ExplainedBreaker) -> String {
    match (breaker.state.as_str(), breaker.set.as_str(), breaker.enabled) {
        ("closed", "auto", _) => String::new(),
        (state, "auto", true) => {
            let cause = breaker.reason.as_ref().map(|reason| format!(" ({reason})"));
            let until =
                breaker.probes_in_seconds.map(|time| format!(", next attempt in {time:.1} s"));
            let cause = cause.unwrap_or_default();
            if breaker.passes_clients {
                return format!(
                    ", its breaker is {state}{cause}, but requests without a stale response pass"
                );
            }
            let until = until.unwrap_or_default();
            format!(", its breaker is {state}{cause}{until}")
        }
        (state, "auto", false) => format!(", its breaker is {state}, which this site ignores"),
        (state, _, _) => format!(", its breaker is forced {state}"),
    }
}

/// Formats the age calculation of RFC 9111 §4.2.3.
fn format_age(stored: &StoredVariant) -> String {
    let clock = match stored.clock_behind_seconds {
        0 => String::new(),
        behind => format!("; the clock of its origin is {behind} s behind"),
    };
    format!(
        "age {} s: {} s old when fetched, then {} s in the cache{clock}",
        stored.age_seconds, stored.initial_age_seconds, stored.resident_seconds
    )
}

/// Describes how long a response may still be served stale, for each reason.
fn format_stale(stored: &StoredVariant) -> Option<String> {
    let windows = [
        ("while revalidating", stored.stale_while_revalidate_ends_in_seconds),
        ("on origin errors", stored.stale_if_error_ends_in_seconds),
        ("if the origin is down", stored.stale_if_disconnected_ends_in_seconds),
        ("as a last resort", stored.last_resort_ends_in_seconds),
    ];
    let ttl = u64::try_from(stored.ttl_seconds).unwrap_or(0);
    let parts = windows.iter().filter(|(_, ends)| *ends > ttl);
    let parts: Vec<_> = parts.map(|(when, ends)| format!("{when} (next {ends} s)")).collect();
    (!parts.is_empty()).then(|| format!("may be served stale {}", parts.join(", ")))
}

fn format_function(function: &ExplainedFunction) -> String {
    let version = function.version.as_ref().map_or("not loaded yet", |name| short_name(name));
    let fetched = match function.fetched.as_deref() {
        None => "no recent request for this URL".to_owned(),
        Some([]) => "answered the last request itself".to_owned(),
        Some(urls) => format!("fetched {} last time", urls.join(", ")),
    };
    format!("{version}: {fetched}")
}

fn format_rule(rule: &MatchingRule) -> String {
    let condition = if rule.asks_response { ", if the response matches" } else { "" };
    format!("{}: {}{condition}", rule.name, rule.does.join("; "))
}

fn format_applied_rules(rules: &AppliedRules) -> String {
    let changed = if rules.current { "" } else { " (the rules have changed since)" };
    format!("rules: {}{changed}", rules.names.join(", "))
}

fn format_purge_state(purges: &ExplainedPurges) -> String {
    let freshness = match purges.staleness_seconds {
        Some(seconds) => format!("; up to date as of {seconds:.1} s ago"),
        None if purges.control.is_none() => String::new(),
        None => "; some may be missing: no contact with the control plane".to_owned(),
    };
    format!("applied up to number {}{freshness}", purges.epoch)
}

/// Replaces the control characters that separate the parts of a cache key with `|`.
fn show_separators(key: &str) -> String {
    key.chars().map(|c| if c.is_control() { '|' } else { c }).collect()
}

fn format_credentials(credentials: &[String]) -> Option<String> {
    if credentials.is_empty() {
        return None;
    }
    let mut text = format!(
        "  client  may be logged in ({}), so it shares only static assets and responses with a stated TTL",
        show_separators(&credentials.join(", "))
    );
    if credentials.iter().any(|name| name.starts_with("cookie")) {
        text.push_str("\n          list cookies that are no login in harmless_cookies");
    }
    Some(text)
}

fn format_variant(stored: &StoredVariant) -> String {
    let state = match stored.ttl_seconds {
        _ if stored.standing == "purged" => "purged and never served again".to_owned(),
        ttl if ttl > 0 => format!("fresh for {ttl} s"),
        ttl => format!("stale for {} s", ttl.saturating_neg()),
    };
    let selected = match (stored.is_outage_copy, stored.selected) {
        (true, _) => "; a copy for an outage",
        (false, false) => "; a variant for other request headers",
        (false, true) => "",
    };
    format!(
        "status {}, {} bytes, {state}, TTL {} s ({}){selected}",
        stored.status, stored.body_bytes, stored.lifetime_seconds, stored.lifetime_from,
    )
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::explain::{
        AppliedPurge, AppliedRules, ExplainedPurges, Explanation, MatchingRule, MatchingSelector,
        NextRequest, RejectedTag, StoredVariant,
    };
    use serde_json::json;

    use super::{format_explanation, format_response};

    /// The answer of an edge with one stored response.
    fn stored(stored: StoredVariant) -> Explanation {
        Explanation { edge: "fra-1".to_owned(), stored: vec![stored], ..Explanation::default() }
    }

    #[test]
    fn describes_an_answer() {
        let variant = StoredVariant {
            status: 200,
            body_bytes: 12,
            selected: true,
            lifetime_seconds: 60,
            lifetime_from: "max-age".to_owned(),
            age_seconds: 70,
            ttl_seconds: -10,
            tags: vec!["news".to_owned()],
            ..StoredVariant::default()
        };
        let next = NextRequest {
            decision: "forward".to_owned(),
            fwd: Some("stale".to_owned()),
            validates: true,
            stale_may_stand_in: true,
            ..NextRequest::default()
        };
        let key = "default\u{1}http\u{1}/a".to_owned();
        let mut answer = json!(Explanation { key, next, ..stored(variant) });
        answer["later"] = json!(1); // a field of a later version
        let text = format_response(&answer, None);
        assert!(
            text.contains("stale: expired, so it goes to the origin; revalidates the cached"),
            "{text}"
        );
        assert!(text.contains("200, 12 bytes, stale for 10 s, TTL 60 s (max-age)"), "{text}");
        assert!(text.contains("tags: news") && text.contains("default|http|/a"), "{text}");
    }

    #[test]
    fn names_clocks_that_are_behind() {
        let is_named = |clock_behind_seconds| {
            let variant = StoredVariant { clock_behind_seconds, ..StoredVariant::default() };
            format_explanation(&stored(variant)).contains("the clock of its origin is 900 s behind")
        };
        assert!(is_named(900) && !is_named(0));
    }

    #[test]
    fn quotes_tags_and_explains_invalid_ones() {
        let refused = RejectedTag {
            value: "a\tb".to_owned(),
            reason: "control-character".to_owned(),
            detail: "why".to_owned(),
        };
        let text = format_explanation(&stored(StoredVariant {
            tags: vec!["été".to_owned(), "new arrivals".to_owned()],
            refused_tags: vec![refused],
            ..StoredVariant::default()
        }));
        assert!(text.contains("  tags: été \"new arrivals\"\n"), "{text}");
        assert!(text.contains("  not a tag: \"a\\tb\": why\n"), "{text}");
    }

    #[test]
    fn names_the_purge_and_possible_selectors() {
        let answer = |standing: &str, effect: Option<&str>| {
            let purge = AppliedPurge { epoch: 7, id: Some("p7".to_owned()) };
            let all = MatchingSelector { selector: json!({"all": true}), ..Default::default() };
            let tag = MatchingSelector {
                selector: json!({"tag": "news"}),
                except_immutable: false,
                hard: Some(purge.clone()),
                soft: Some(purge),
                effect: effect.map(str::to_owned),
            };
            let variant = StoredVariant {
                standing: standing.to_owned(),
                stamp: 6,
                selectors: vec![all, tag],
                ..StoredVariant::default()
            };
            let purges = ExplainedPurges { epoch: 8, staleness_seconds: Some(0.26), control: None };
            Explanation { purges, ..stored(variant) }
        };
        let rows = [
            ("purged", Some("purged"), "purged by tag:news (purge id p7)"),
            ("outdated", Some("outdated"), "marked stale by a soft purge of tag:news"),
            ("current", None, "matching purges: all, tag:news, or a prefix of its path"),
        ];
        for (standing, effect, want) in rows {
            let text = format_explanation(&answer(standing, effect));
            assert!(text.contains(want), "{text}");
            assert!(text.contains("number 8; up to date as of 0.3 s ago"), "{text}");
        }
    }

    #[test]
    fn shows_current_and_past_rules() {
        let rule = |name: &str, asks_response, does: &[&str]| MatchingRule {
            name: name.to_owned(),
            asks_response,
            does: does.iter().map(|&one| one.to_owned()).collect(),
        };
        let old = AppliedRules { names: vec!["old".to_owned()], current: false };
        let text = format_explanation(&Explanation {
            rules: vec![rule("img", false, &["bypass", "x"]), rule("404", true, &["y"])],
            ..stored(StoredVariant { rules: Some(old), ..StoredVariant::default() })
        });
        assert!(text.contains("  rule    img: bypass; x\n"), "{text}");
        assert!(text.contains("  rule    404: y, if the response matches"), "{text}");
        assert!(text.contains("rules: old (the rules have changed since)"), "{text}");
    }

    #[test]
    fn names_the_last_request_rule_that_sets_bypass() {
        let describe = |rules: &[(&str, bool, &str)]| {
            let rules = rules.iter().map(|&(name, asks_response, effect)| MatchingRule {
                name: name.to_owned(),
                asks_response,
                does: vec![effect.to_owned()],
            });
            let next = NextRequest { fwd: Some("bypass".to_owned()), ..NextRequest::default() };
            format_explanation(&Explanation {
                rules: rules.collect(),
                next,
                ..Explanation::default()
            })
        };
        let text =
            describe(&[("a", false, "bypass"), ("b", false, "bypass"), ("c", true, "bypass")]);
        assert!(text.contains("bypass: the rule b skips the cache"), "{text}");
        let text = describe(&[("a", false, "bypass"), ("b", false, "no bypass")]);
        assert!(text.contains("bypass: this request cannot be cached"), "{text}");
    }

    #[test]
    fn prints_unknown_answers_as_json() {
        assert!(format_response(&json!({"stored": "none"}), None).contains("\"none\""));
        assert!(format_explanation(&Explanation::default()).contains("cached  nothing"));
    }
}
