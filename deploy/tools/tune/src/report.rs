//! Formats the result of `tune`: what its rules gain, and what survives an outage.

use std::path::Path;

use meridian_config::units::HumanDuration;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_report::outage::advice::CRAWL_FOR_OUTAGE;
use meridian_report::text::quote_word;
use meridian_support::error::CommandError;
use meridian_support::numbers::format_count;

use crate::causes::{format_share, list_cause_lines};
use crate::compare::{Evidence, Finding};
use crate::estimate::{Estimator, count_spared};
use crate::file::describe_evidence;
use crate::pages::list_purged;
use crate::rules::{Plan, Remedy};

pub(crate) fn format_report(
    estimator: &Estimator<'_>,
    plan: &Plan<'_>,
    file: &Path,
) -> Result<String, CommandError> {
    let costs = estimator.find_costs(plan)?;
    let total = costs.len();
    let spared_by_default = count_spared(&estimator.default_costs);
    let mut lines = vec![format!(
        "Wrote {}. If a visitor like you came {} later, the application would be spared about {} of the requests; without the file, {}.",
        file.display(),
        HumanDuration::from(estimator.gap),
        format_share(count_spared(&estimator.add_purges(costs.clone())), total),
        format_share(count_spared(&estimator.add_purges(estimator.default_costs.clone())), total),
    )];
    let spared_if_busy = estimator.count_spared_if_busy()?;
    if plan.rules.is_empty() && plan.hidden_cookies.is_empty() {
        lines.push("The file has no rule that adds hits.".to_owned());
    } else if spared_if_busy > spared_by_default {
        let share = format_share(spared_if_busy, total);
        lines.push(format!("A busy site gains less: it would get {share} without the file."));
    }
    let mut gains = estimator.list_gains(&costs);
    for rule in &plan.rules {
        let count = gains.extract_if(.., |exchange| rule.covers(exchange)).map(|_| 1).sum();
        let effect = match rule.remedy {
            Remedy::NoCookies => "Now requested without cookies.".to_owned(),
            Remedy::PageTtl => format!("Cached for {}, only for guests.", plan.ttl),
            _ => format!("Cached for {}.", plan.ttl),
        };
        if count > 0 {
            let share = format_share(count, total);
            lines.push(format!("{share:>6}  {} {effect}", describe_evidence(rule)));
        }
    }
    lines.extend(list_cause_lines(estimator.evidence, plan, &costs));
    lines.extend(describe_outage(estimator.evidence, plan));
    lines.push(format!("Next: meridian up {}", quote_word(&file.to_string_lossy())));
    Ok(lines.join("\n"))
}

fn describe_outage(evidence: &Evidence, plan: &Plan<'_>) -> Option<String> {
    let mut pages = Vec::from_iter(&evidence.resources);
    pages.retain(|(_, page)| page.kind == ContentKind::Page);
    let all = format_count(pages.len() as u64, "page");
    let kept = Vec::from_iter(pages.extract_if(.., |(target, page)| plan.keeps_copy(target, page)));
    if kept.is_empty() && pages.is_empty() {
        return None;
    }
    let mut text = format!("In an outage, guests can still get {} of {all}.", kept.len());
    let with_cookie = pages.iter().filter(|(_, page)| {
        page.caching.sets_cookie && !matches!(page.finding, Finding::Refused | Finding::Skipped)
    });
    text.push_str(match with_cookie.count() {
        _ if pages.is_empty() => "",
        0 => " The others are private, or not for every guest.",
        count if count == pages.len() => " The others give each guest a cookie.",
        _ => " The others give each guest a cookie, or are private.",
    });
    let purged = list_purged(evidence);
    let lost = kept.iter().filter(|(target, _)| purged.contains(&***target)).count();
    if lost > 0 {
        let lost = format_count(lost as u64, "page");
        text.push_str(&format!("\nA login or a form purges {lost}, and only the next guest's request restores the copy."));
    }
    if lost > 0 || !pages.is_empty() {
        text.push_str(&format!(
            "\nTo keep every public page, run: meridian seed {CRAWL_FOR_OUTAGE}"
        ));
    }
    Some(text)
}
