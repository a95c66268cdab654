//! The report of a demo for a terminal: the answer, what to do next, the table, and failed checks.

use meridian_load::columns::{Align, align_columns};

use crate::report::{Report, Sample, Verdict};
use crate::width::wrap_text;

pub(crate) fn render(report: &Report, has_details: bool) -> String {
    let summary = wrap_text(&summarize_report(report).join("\n")) + "\n";
    let mut table = format_table(&report.results.build_table());
    table.extend(report.results.caveat.map(|caveat| format!("{caveat}\n")));
    let mut parts = vec![summary, table];
    if has_details || !report.ok {
        parts.push(format_table(&list_checks(report, has_details)));
    }
    if has_details {
        let phases = report.timeline.chunk_by(|one, next| one.phase == next.phase);
        parts.extend(phases.map(format_samples));
    }
    parts.join("\n")
}

/// The opening lines, of which the first is the answer.
pub(crate) fn summarize_report(report: &Report) -> Vec<String> {
    let Report { demo, story, results, .. } = report;
    let mut lines = vec![results.answer.clone()];
    if let Some(figure) = &results.unprotected_figure {
        lines.push(format!("Without {}: {figure}.", story.protection));
    }
    if report.broken {
        lines.push(format!("--broken turned off {}.", story.protection));
        lines.push(format!("Next: run `meridian demo {demo}` to compare with the protection on."));
    } else if report.ok {
        lines.extend([story.lesson.to_owned(), format!("Next: {}.", story.next)]);
    } else {
        lines.push("Some checks failed. They are below; --details adds the others.".to_owned());
    }
    lines
}

/// A header, and all checks or only the failed ones.
pub(crate) fn list_checks(report: &Report, has_all: bool) -> Vec<Vec<String>> {
    let mut rows = vec![["verdict", "check", "measured", "expected"]];
    let checks = report.verdicts.iter().filter(|check| has_all || check.verdict == Verdict::Failed);
    for check in checks {
        rows.push([check.verdict.text(), &check.claim, &check.measured, &check.limit]);
    }
    rows.into_iter().map(|row| row.map(str::to_owned).into()).collect()
}

fn format_table(rows: &[Vec<String>]) -> String {
    let mut columns = vec![Align::Left; 2];
    columns.resize(rows.first().map_or(0, Vec::len), Align::Right);
    align_columns(rows, &columns)
}

/// The samples of one phase. Their other values are in the JSON output.
fn format_samples(samples: &[Sample]) -> String {
    let phase = samples.first().map_or("", |sample| &sample.phase);
    let mut text = format!("{phase:<8}    hits   stale  errors  attempts    p99 ms  breaker\n");
    for Sample { at, hits, stale, errors, attempts, p99_ms, breaker, .. } in samples {
        let p99 = p99_ms.map_or("-".to_owned(), |time| format!("{time:.1}"));
        text += &format!(
            "{at:>6.1} s{hits:>8}{stale:>8}{errors:>8}{attempts:>10}{p99:>10}  {breaker}\n"
        );
    }
    text
}
