//! The report of a demo: one self-contained page without scripts.
//!
//! # Invariants
//! - Text of the story is escaped: it never becomes markup.

use meridian_load::page::plot::{Colour, Curve, Plot, plots};
use meridian_load::page::scale::{Scale, number};
use meridian_load::page::{document, section, text};

use crate::demo::story::{Mark, Second, Story, Verdict, Word};

/// A line of a plot: its colour, name and value.
type Shown = (Colour, &'static str, fn(&Second) -> Option<f64>);

const ANSWERS: [Shown; 4] = [
    (Colour::REQUESTS, "all", |second| Some(second.requests as f64)),
    (Colour::HITS, "fresh", |second| Some(second.hits as f64)),
    (Colour::STALE, "stale", |second| Some(second.stale as f64)),
    (Colour::ERRORS, "errors", |second| Some(second.errors as f64)),
];

const ATTEMPTS: [Shown; 1] = [(Colour::ATTEMPTS, "", |second| Some(second.attempts as f64))];

const BREAKER: [Shown; 1] = [(Colour::ERRORS, "", |second| {
    STATES.iter().position(|state| *state == second.breaker).map(|at| at as f64)
})];

const TIMES: [Shown; 3] = [
    (Colour::REQUESTS, "p50", |second| second.p50_ms),
    (Colour::ERRORS, "p99", |second| second.p99_ms),
    (Colour::HITS, "p99, stored", |second| second.stored_p99_ms),
];

const WAITING: [Shown; 2] = [
    (Colour::ATTEMPTS, "in flight", |second| Some(second.in_flight as f64)),
    (Colour::STALE, "waiting", |second| Some(second.queue as f64)),
];

const RESOURCES: [Shown; 2] = [
    (Colour::REQUESTS, "connections", |second| Some(second.connections as f64)),
    (Colour::HITS, "tasks", |second| Some(second.tasks as f64)),
];

/// The states of a breaker, best first.
const STATES: [&str; 4] = ["closed", "ramping-up", "half-open", "open"];

/// Without measurements for this many seconds, lines are interrupted.
const GAP: f64 = 2.5;

/// The page as HTML.
pub(crate) fn page(story: &Story) -> String {
    let end = if story.ok { "All claims hold." } else { "Some claims failed." };
    let is_measured = |verdict: &Verdict| verdict.verdict == Word::Measured;
    let note = if story.verdicts.iter().any(is_measured) {
        " Times depend on the machine: they are measured, not judged."
    } else {
        ""
    };
    let course = if story.timeline.is_empty() {
        String::new()
    } else {
        section("Second by second", &plots(&all_plots(story)))
    };
    let body = format!(
        "<p>{about}</p>\n<p class=\"{class}\">{end}</p>\n{verdicts}<p class=\"soft\">{note}</p>\n\
         {course}{steps}",
        about = text(&story.about),
        class = if story.ok { "ok" } else { "failed" },
        verdicts = verdicts(&story.verdicts),
        steps = section("What was done", &steps(&story.marks)),
    );
    document(&format!("meridian demo {}", story.demo), &body)
}

fn verdicts(verdicts: &[Verdict]) -> String {
    let row = |verdict: &Verdict| {
        let class = match verdict.verdict {
            Word::Ok => "ok",
            Word::Failed => "failed",
            Word::Measured => "soft",
        };
        format!(
            "<tr><td class=\"words {class}\">{}</td><td class=\"words\">{}</td><td>{}</td>\
             <td class=\"soft\">{}</td></tr>\n",
            verdict.verdict.text(),
            text(&verdict.claim),
            text(&verdict.measured),
            text(&verdict.limit)
        )
    };
    format!(
        "<table class=\"verdicts\"><thead><tr><th class=\"words\">verdict</th>\
         <th class=\"words\">claim</th><th>measured</th><th>limit</th></tr></thead><tbody>\n\
         {}</tbody></table>\n",
        verdicts.iter().map(row).collect::<String>()
    )
}

fn steps(marks: &[Mark]) -> String {
    let step = |mark: &Mark| {
        let (phase, description) = (text(&mark.phase), text(&mark.text));
        format!(
            "<tr><td>{:.1} s</td><td class=\"words\"><b>{phase}</b> {description}</td></tr>\n",
            mark.at
        )
    };
    let steps: String = marks.iter().map(step).collect();
    format!("<table class=\"steps\"><tbody>\n{steps}</tbody></table>\n")
}

fn all_plots(story: &Story) -> [Plot<'static>; 6] {
    let even = |shown: &[Shown]| {
        let values = shown.iter().flat_map(|(_, _, of)| story.timeline.iter().filter_map(of));
        Scale::even(values)
    };
    let plot = |title, shown: &[Shown]| plot(story, title, shown, even(shown));
    let times = TIMES.iter().flat_map(|(_, _, of)| story.timeline.iter().filter_map(of));
    let mut breaker = plot("Worst state of a breaker", &BREAKER);
    breaker.up = (Scale::Even(3.0), |state| {
        let names = STATES.iter().zip(0_u8..);
        let mut names = names.filter(|(_, at)| (f64::from(*at) - state).abs() < 0.5);
        names.next().map_or_else(String::new, |(name, _)| (*name).to_owned())
    });
    for line in &mut breaker.lines {
        line.points = steps_of(&line.points);
    }
    [
        plot("Responses per second", &ANSWERS),
        plot("Attempts at the origin per second", &ATTEMPTS),
        breaker,
        self::plot(story, "Latency in milliseconds", &TIMES, Scale::powers(times)),
        plot("Requests of the edges to the origin", &WAITING),
        plot("Resources of the edges", &RESOURCES),
    ]
}

/// The same values without slopes between them: there is nothing between two states.
fn steps_of(points: &[(f64, Option<f64>)]) -> Vec<(f64, Option<f64>)> {
    let later = points.iter().skip(1);
    let step = |((at, before), (until, value)): (&(f64, Option<f64>), &(f64, _))| {
        [(*at, before.and(*value)), (*until, *value)]
    };
    points.iter().take(1).copied().chain(points.iter().zip(later).flat_map(step)).collect()
}

/// A plot over time with the phases of the story.
fn plot(story: &Story, title: &'static str, shown: &[Shown], up: Scale) -> Plot<'static> {
    let seconds = &story.timeline;
    let ends = seconds.iter().map(|second| second.at).chain(story.marks.iter().map(|mark| mark.at));
    let line = |(colour, name, of): &Shown| {
        let mut points = Vec::with_capacity(seconds.len());
        let mut last = 0.0;
        for second in seconds {
            if second.at - last > GAP {
                points.push((last, None));
            }
            points.push((second.at, of(second)));
            last = second.at;
        }
        Curve { colour: *colour, name: (*name).to_owned(), points, is_limit: false }
    };
    Plot {
        title,
        lines: shown.iter().map(line).collect(),
        across: (Scale::Even(ends.fold(1.0, f64::max)), |at| format!("{} s", number(at))),
        up: (up, number),
        marks: story.marks.iter().map(|mark| (mark.at, mark.phase.clone())).collect(),
        dot: None,
    }
}

#[cfg(test)]
mod tests {
    use super::{page, steps_of};
    use crate::demo::story::{Bound, Second, Story};
    use crate::output::Format;

    #[test]
    fn states_change_in_steps_and_are_not_known_in_gaps() {
        let steps = steps_of(&[(1.0, Some(0.0)), (2.0, Some(3.0)), (2.0, None), (9.0, Some(1.0))]);
        let known: Vec<_> =
            steps.iter().map(|(at, state)| state.map(|state| (*at, state))).collect();
        let want = [(1.0, 0.0), (1.0, 3.0), (2.0, 3.0)].map(Some);
        assert_eq!(known[..3], want);
        assert_eq!(known[3..], [None, None, None, Some((9.0, 1.0))]);
    }

    #[test]
    fn contains_the_story_and_no_external_resource() {
        let mut story = Story::new("outage", 2, Format::Json);
        story.narrate("gone", "links <b> & \"such\" are cut").unwrap();
        let breaker = "half-open".to_owned();
        let second =
            Second { at: 1.0, requests: 70, p99_ms: Some(3.0), breaker, ..Second::default() };
        story.second(second).unwrap();
        story.count("nothing > everything", 0.0, "", Bound::Exactly(0.0));
        story.conclude();
        let page = page(&story);
        assert!(page.contains("links &lt;b&gt; &amp; &quot;such&quot; are cut"), "{page}");
        assert!(page.contains("nothing &gt; everything"), "{page}");
        assert!(page.contains("All claims hold.") && page.contains("<polyline"), "{page}");
        assert!(page.contains(">half-open</text>"), "{page}");
        assert_eq!(page.matches("<svg").count(), page.matches("</svg>").count());
        for outside in ["http:", "https:", "<script", "<link", "src=", "@import", "url("] {
            assert!(!page.contains(outside), "{outside} in {page}");
        }
    }
}
