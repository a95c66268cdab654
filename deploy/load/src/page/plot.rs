//! Plots as SVG: lines with their names at their ends instead of a legend.
//!
//! # Invariants
//! - No text overlaps another or leaves the plot, whatever the width of the page ([`layout`]).
//!
//! [`layout`]: crate::page::layout

use crate::page::layout::{Anchor, LINE, Label, NARROWEST, cut, rows, spread, thinned, width};
use crate::page::scale::Scale;
use crate::page::text;

/// The least height of the area with the lines.
const BODY: f64 = 150.0;
/// From the lowest grid line to the bottom, with the numbers of the horizontal axis.
const BELOW: f64 = 22.0;
/// From an axis to its numbers.
const SPACE: f64 = 6.0;
/// From the end of a line to its name.
const LEAD: f64 = 12.0;
/// The right margin without names: half of the last number.
const EDGE: f64 = 16.0;
/// Longer names are cut.
const LONGEST_NAME: f64 = 100.0;
/// From the middle of a text to its baseline.
const MIDDLE: f64 = 4.0;
/// Horizontal units of the area with the lines.
const UNITS: f64 = 1000.0;

/// Colours of lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Colour(&'static str);

impl Colour {
    /// Requests.
    pub const REQUESTS: Self = Self("requests");
    /// Successes.
    pub const HITS: Self = Self("hits");
    /// Acceptable results.
    pub const STALE: Self = Self("stale");
    /// Failures.
    pub const ERRORS: Self = Self("errors");
    /// Costs.
    pub const ATTEMPTS: Self = Self("attempts");
    /// Equal alternatives.
    pub const SEVERAL: [Self; 4] = [Self::ATTEMPTS, Self::HITS, Self::STALE, Self::ERRORS];
}

/// A line of a plot.
#[derive(Debug, Clone)]
pub struct Curve {
    /// Its colour.
    pub colour: Colour,
    /// Its name; empty if the title says it.
    pub name: String,
    /// From left to right; the line is interrupted where there is no value.
    pub points: Vec<(f64, Option<f64>)>,
    /// A limit, not a result: dashed.
    pub is_limit: bool,
}

/// Formats a number.
pub type Unit = fn(f64) -> String;

/// Lines over a common axis.
#[derive(Debug, Clone)]
pub struct Plot<'a> {
    /// What it shows.
    pub title: &'a str,
    /// The lines.
    pub lines: Vec<Curve>,
    /// The horizontal axis, with the unit of its numbers.
    pub across: (Scale, Unit),
    /// The vertical axis.
    pub up: (Scale, Unit),
    /// Marked places of the horizontal axis in ascending order, with their names.
    pub marks: Vec<(f64, String)>,
    /// A single point with its name.
    pub dot: Option<((f64, f64), String)>,
}

/// The measures of a plot, and its texts.
struct Frame {
    /// To the left and to the right of the area with the lines.
    margins: (f64, f64),
    top: f64,
    base: f64,
    numbers: Vec<Label>,
    marks: Vec<Label>,
    /// Where each named line ends, its colour, and its name.
    names: Vec<(f64, Colour, Label)>,
    dot: Option<Label>,
}

/// Plots next to each other, as many as the page has room for.
pub fn plots(all: &[Plot<'_>]) -> String {
    let all: String = all.iter().map(Plot::markup).collect();
    format!("<div class=\"plots\">{all}</div>\n")
}

impl Plot<'_> {
    /// The plot as markup.
    fn markup(&self) -> String {
        let frame = self.frame();
        let (title, height) = (text(self.title), frame.base + BELOW);
        let (left, right) = frame.margins;
        let mut svg = self.grid(&frame);
        let lines: String = self.lines.iter().map(|line| self.line(line, &frame)).collect();
        svg += &format!(
            "<svg width=\"100%\" height=\"{height:.0}\" viewBox=\"0 0 {UNITS} {height:.0}\" \
             preserveAspectRatio=\"none\">{lines}</svg>"
        );
        for (end, colour, name) in &frame.names {
            let (from, to) = (end, name.y - MIDDLE);
            let Colour(colour) = colour;
            svg += &format!(
                "<svg x=\"100%\"><path class=\"lead\" d=\"M1 {from:.1}L{:.0} {to:.1}\"/></svg>\
                 <g style=\"--text:var(--{colour})\">{}</g>",
                LEAD - 2.0,
                written(name)
            );
        }
        if let Some(((across, up), _)) = &self.dot {
            let (across, up) = (self.across.0.share(*across) * 100.0, self.y(*up, &frame));
            svg += &format!("<circle cx=\"{across:.2}%\" cy=\"{up:.1}\" r=\"5\"/>");
        }
        let texts = frame.numbers.iter().chain(&frame.marks).chain(&frame.dot);
        svg.extend(texts.map(written));
        format!(
            "<figure><figcaption>{title}</figcaption><div style=\"padding:0 {right:.0}px 0 \
             {left:.0}px\"><svg height=\"{height:.0}\" role=\"img\" aria-label=\"{title}\">{svg}\
             </svg></div></figure>\n"
        )
    }

    /// The height of a value, which stays within the plot.
    fn y(&self, value: f64, frame: &Frame) -> f64 {
        frame.base - self.up.0.share(value) * (frame.base - frame.top)
    }

    fn frame(&self) -> Frame {
        let widest = |texts: &[String]| texts.iter().map(|text| width(text)).fold(0.0, f64::max);
        let (scale, unit) = self.up;
        let numbers: Vec<String> = scale.grid().into_iter().map(unit).collect();
        let names: Vec<String> = self.named().map(|line| cut(&line.name, LONGEST_NAME)).collect();
        let right = if names.is_empty() { EDGE } else { LEAD + widest(&names) };
        let margins = (SPACE + widest(&numbers), right);
        let inner = NARROWEST - margins.0 - margins.1;
        let share = |(at, name): &(f64, String)| (self.across.0.share(*at), name.clone());
        let marks = rows(&self.marks.iter().map(share).collect::<Vec<_>>(), inner);
        let top = marks.iter().map(|mark| mark.y).fold(0.0, f64::max) + LINE;
        let base = top + BODY.max(names.len() as f64 * LINE);
        let (numbers, dot) = (Vec::new(), None);
        let mut frame = Frame { margins, top, base, numbers, marks, names: Vec::new(), dot };
        frame.numbers = self.numbers(&frame, inner);
        frame.names = self.names(&frame);
        frame.dot = self.dot.as_ref().map(|((across, up), name)| {
            let share = self.across.0.share(*across);
            let (shift, anchor) =
                if share > 0.5 { (-9.0, Anchor::End) } else { (9.0, Anchor::Start) };
            let y = (self.y(*up, &frame) + LINE + MIDDLE).min(base - MIDDLE);
            Label { text: cut(name, inner / 2.0 - 9.0), share, shift, anchor, y }
        });
        frame
    }

    /// The numbers of both axes.
    fn numbers(&self, frame: &Frame, inner: f64) -> Vec<Label> {
        let (scale, unit) = self.up;
        let up = |value: f64| {
            let (text, y) = (unit(value), self.y(value, frame) + MIDDLE);
            Label { text, share: 0.0, shift: -SPACE, anchor: Anchor::End, y }
        };
        let up = thinned(scale.grid().into_iter().map(up).collect(), inner);
        let (scale, unit) = self.across;
        let across = |value: f64| {
            let share = scale.share(value);
            let anchor = if share <= 0.0 { Anchor::Start } else { Anchor::Middle };
            Label { text: unit(value), share, shift: 0.0, anchor, y: frame.base + LINE + MIDDLE }
        };
        let across = scale.grid().into_iter().map(across);
        let fits = |label: &Label| label.is_within(inner, frame.margins, frame.base + BELOW);
        up.into_iter().chain(thinned(across.filter(fits).collect(), inner)).collect()
    }

    /// The lines whose names are shown.
    fn named(&self) -> impl Iterator<Item = &Curve> {
        let has_values = |line: &Curve| line.points.iter().any(|(_, value)| value.is_some());
        self.lines.iter().filter(move |line| !line.name.is_empty() && has_values(line))
    }

    /// The names of the lines, next to their ends.
    fn names(&self, frame: &Frame) -> Vec<(f64, Colour, Label)> {
        let end = |line: &Curve| {
            let last = line.points.iter().rev().find_map(|(_, value)| *value);
            self.y(last.unwrap_or_default(), frame)
        };
        let ends: Vec<f64> = self.named().map(end).collect();
        let places = spread(&ends, frame.top, frame.base);
        let label = |((line, end), y): ((&Curve, &f64), f64)| {
            let text = cut(&line.name, LONGEST_NAME);
            let label =
                Label { text, share: 1.0, shift: LEAD, anchor: Anchor::Start, y: y + MIDDLE };
            (*end, line.colour, label)
        };
        self.named().zip(&ends).zip(places).map(label).collect()
    }

    /// Grid lines, and those of the marks.
    fn grid(&self, frame: &Frame) -> String {
        let across = |number: &Label| {
            let y = number.y - MIDDLE;
            format!("<line class=\"grid\" x2=\"100%\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>")
        };
        let numbers = frame.numbers.iter().filter(|number| number.shift < 0.0);
        let up = |((at, _), name): (&(f64, String), &Label)| {
            let x = self.across.0.share(*at) * 100.0;
            let (from, to) = (name.y - 2.0 * MIDDLE, frame.base);
            format!(
                "<line class=\"mark\" x1=\"{x:.2}%\" x2=\"{x:.2}%\" y1=\"{from:.0}\" y2=\"{to:.0}\"/>"
            )
        };
        numbers.map(across).chain(self.marks.iter().zip(&frame.marks).map(up)).collect()
    }

    fn line(&self, line: &Curve, frame: &Frame) -> String {
        let Colour(colour) = line.colour;
        let class = if line.is_limit { " class=\"limit\"" } else { "" };
        let point = |(across, up): &(f64, Option<f64>)| {
            let up = self.y((*up)?, frame);
            Some(format!("{:.1},{up:.1}", self.across.0.share(*across) * UNITS))
        };
        let part = |part: &[(f64, Option<f64>)]| {
            let mut points: Vec<String> = part.iter().filter_map(point).collect();
            if let [only] = points.as_slice() {
                points.push(only.clone()); // a single point is a line without length
            }
            let points = points.join(" ");
            format!("<polyline{class} stroke=\"var(--{colour})\" points=\"{points}\"/>")
        };
        let parts = line.points.split(|(_, up)| up.is_none()).filter(|part| !part.is_empty());
        parts.map(part).collect()
    }
}

/// A text as markup.
fn written(label: &Label) -> String {
    let Label { text: content, share, shift, anchor, y } = label;
    let anchor = match anchor {
        Anchor::Start => "",
        Anchor::Middle => " text-anchor=\"middle\"",
        Anchor::End => " text-anchor=\"end\"",
    };
    let (x, content) = (share * 100.0, text(content));
    format!("<text x=\"{x:.2}%\" dx=\"{shift:.0}\" y=\"{y:.1}\"{anchor}>{content}</text>")
}

#[cfg(test)]
mod tests;
