//! Plots as SVG: lines with their names at their ends instead of a legend.
//!
//! # Invariants
//! - No text overlaps another or leaves the plot, whatever the width of the page ([`layout`]).
//!
//! [`layout`]: crate::page::layout

use crate::page::escape_html;
use crate::page::layout::{
    Anchor, LINE_HEIGHT, Label, MIN_WIDTH, spread_labels, stack_marks, text_width, thin_labels,
    truncate_text,
};
use crate::page::scale::Scale;

/// Min height of the plot area.
const MIN_HEIGHT: f64 = 150.0;
/// Height of the plot area of a page's main chart.
const CHART_HEIGHT: f64 = 280.0;
/// From this width of its plot area on, a plot shows further tick labels. The style sheet repeats it.
const WIDE_PLOT: f64 = 480.0;
/// Space below the plot area, for the tick labels of the x axis.
const BOTTOM_MARGIN: f64 = 22.0;
/// Gap between an axis and its tick labels.
const AXIS_GAP: f64 = 6.0;
/// Distance from the end of a line to its name.
const LEADER_LENGTH: f64 = 12.0;
/// The right margin if no line has a name: half of the last tick label.
const RIGHT_MARGIN: f64 = 16.0;
/// Longer names are truncated.
const MAX_NAME_WIDTH: f64 = 100.0;
/// Offset from the vertical centre of a text to its baseline.
const BASELINE: f64 = 4.0;
/// Width of the plot area's `viewBox`.
const VIEW_WIDTH: f64 = 1000.0;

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
    /// Colours for lines without a special meaning.
    pub const PALETTE: [Self; 4] = [Self::ATTEMPTS, Self::HITS, Self::STALE, Self::ERRORS];
    /// Colours for up to six lines of one kind.
    pub(crate) const SERIES: [Self; 6] =
        [Self::ATTEMPTS, Self::STALE, Self::HITS, Self("violet"), Self("teal"), Self::REQUESTS];
}

/// A line of a plot.
#[derive(Debug, Clone)]
pub struct Curve {
    /// Its colour.
    pub colour: Colour,
    /// Its name; empty if the title already names it.
    pub name: String,
    /// From left to right; the line is interrupted where there is no value.
    pub points: Vec<(f64, Option<f64>)>,
    /// Drawn dashed, because it is a bound and not a result.
    pub is_limit: bool,
}

/// Formats a number.
pub type AxisFormat = fn(f64) -> String;

/// Lines over a common axis.
#[derive(Debug, Clone)]
pub struct Plot<'a> {
    /// The title.
    pub title: &'a str,
    /// The lines.
    pub lines: Vec<Curve>,
    /// The horizontal axis, with the format of its tick labels.
    pub x_axis: (Scale, AxisFormat),
    /// The vertical axis.
    pub y_axis: (Scale, AxisFormat),
    /// Vertical markers: x values in ascending order, each with its label.
    pub marks: Vec<(f64, String)>,
    /// A single point with its name.
    pub dot: Option<((f64, f64), String)>,
}

/// The dimensions and labels of a plot.
struct PlotLayout {
    /// Left and right margins of the plot area.
    margins: (f64, f64),
    top: f64,
    base: f64,
    ticks: Vec<Label>,
    marks: Vec<Label>,
    /// Where each named line ends, its colour, and its name.
    names: Vec<(f64, Colour, Label)>,
    dot: Option<Label>,
}

/// Renders plots side by side, as many as fit on the page.
pub(crate) fn render_plots(all: &[Plot<'_>]) -> String {
    let all: String = all.iter().map(|plot| plot.render(MIN_HEIGHT)).collect();
    format!("<div class=\"plots\">{all}</div>\n")
}

/// Renders one plot across the whole page.
pub(crate) fn render_chart(plot: &Plot<'_>) -> String {
    plot.render(CHART_HEIGHT)
}

impl Plot<'_> {
    /// The plot as markup.
    fn render(&self, min_height: f64) -> String {
        let layout = self.compute_layout(min_height);
        let title = escape_html(self.title);
        let height = layout.base + BOTTOM_MARGIN;
        let (left, right) = layout.margins;
        let mut svg = self.render_grid(&layout);
        let lines: String = self.lines.iter().map(|line| self.render_line(line, &layout)).collect();
        svg += &format!(
            "<svg width=\"100%\" height=\"{height:.0}\" viewBox=\"0 0 {VIEW_WIDTH} {height:.0}\" \
             preserveAspectRatio=\"none\">{lines}</svg>"
        );
        for (end, colour, name) in &layout.names {
            let from = end;
            let to = name.y - BASELINE;
            let Colour(colour) = colour;
            svg += &format!(
                "<svg x=\"100%\"><path class=\"lead\" d=\"M1 {from:.1}L{:.0} {to:.1}\"/></svg>\
                 <g style=\"--text:var(--{colour})\">{}</g>",
                LEADER_LENGTH - 2.0,
                render_label(name)
            );
        }
        if let Some(((x, y), _)) = &self.dot {
            let x = self.x_axis.0.position(*x) * 100.0;
            let y = self.y(*y, &layout);
            svg += &format!("<circle cx=\"{x:.2}%\" cy=\"{y:.1}\" r=\"5\"/>");
        }
        svg.extend(layout.marks.iter().chain(&layout.dot).map(render_label));
        let wide_ticks = self.tick_labels(&layout, WIDE_PLOT);
        for (class, ticks) in [("few-ticks", &layout.ticks), ("many-ticks", &wide_ticks)] {
            let labels: String = ticks.iter().map(render_label).collect();
            svg += &format!("<g class=\"{class}\">{labels}</g>");
        }
        format!(
            "<figure><figcaption>{title}</figcaption><div style=\"padding:0 {right:.0}px 0 \
             {left:.0}px\"><svg height=\"{height:.0}\" role=\"img\" aria-label=\"{title}\">{svg}\
             </svg></div></figure>\n"
        )
    }

    /// The y coordinate of a value, clamped to the plot.
    fn y(&self, value: f64, layout: &PlotLayout) -> f64 {
        layout.base - self.y_axis.0.position(value) * (layout.base - layout.top)
    }

    fn compute_layout(&self, min_height: f64) -> PlotLayout {
        let widest =
            |texts: &[String]| texts.iter().map(|text| text_width(text)).fold(0.0, f64::max);
        let (scale, format) = self.y_axis;
        let ticks: Vec<String> = scale.ticks().into_iter().map(format).collect();
        let names: Vec<String> =
            self.named_lines().map(|line| truncate_text(&line.name, MAX_NAME_WIDTH)).collect();
        let right = if names.is_empty() { RIGHT_MARGIN } else { LEADER_LENGTH + widest(&names) };
        let margins = (AXIS_GAP + widest(&ticks), right);
        let inner = MIN_WIDTH - margins.0 - margins.1;
        let share =
            |(position, name): &(f64, String)| (self.x_axis.0.position(*position), name.clone());
        let marks = stack_marks(&self.marks.iter().map(share).collect::<Vec<_>>(), inner);
        let top = marks.iter().map(|mark| mark.y).fold(0.0, f64::max) + LINE_HEIGHT;
        let base = top + min_height.max(names.len() as f64 * LINE_HEIGHT);
        let ticks = Vec::new();
        let dot = None;
        let mut layout = PlotLayout { margins, top, base, ticks, marks, names: Vec::new(), dot };
        layout.ticks = self.tick_labels(&layout, inner);
        layout.names = self.line_labels(&layout);
        layout.dot = self.dot.as_ref().map(|((dot_x, dot_y), name)| {
            let share = self.x_axis.0.position(*dot_x);
            let (shift, anchor) =
                if share > 0.5 { (-9.0, Anchor::End) } else { (9.0, Anchor::Start) };
            let y = (self.y(*dot_y, &layout) + LINE_HEIGHT + BASELINE).min(base - BASELINE);
            Label { text: truncate_text(name, inner / 2.0 - 9.0), share, shift, anchor, y }
        });
        layout
    }

    /// The tick labels of both axes.
    fn tick_labels(&self, layout: &PlotLayout, inner: f64) -> Vec<Label> {
        let (scale, format) = self.y_axis;
        let y_ticks = |value: f64| {
            let text = format(value);
            let y = self.y(value, layout) + BASELINE;
            Label { text, share: 0.0, shift: -AXIS_GAP, anchor: Anchor::End, y }
        };
        let y_ticks = thin_labels(scale.ticks().into_iter().map(y_ticks).collect(), inner);
        let (scale, format) = self.x_axis;
        let x_ticks = |value: f64| {
            let share = scale.position(value);
            let anchor = if share <= 0.0 { Anchor::Start } else { Anchor::Middle };
            Label {
                text: format(value),
                share,
                shift: 0.0,
                anchor,
                y: layout.base + LINE_HEIGHT + BASELINE,
            }
        };
        let x_ticks = scale.ticks().into_iter().map(x_ticks);
        let fits =
            |label: &Label| label.is_within(inner, layout.margins, layout.base + BOTTOM_MARGIN);
        y_ticks.into_iter().chain(thin_labels(x_ticks.filter(fits).collect(), inner)).collect()
    }

    /// The lines whose names are shown.
    fn named_lines(&self) -> impl Iterator<Item = &Curve> {
        let has_values = |line: &Curve| line.points.iter().any(|(_, value)| value.is_some());
        self.lines.iter().filter(move |line| !line.name.is_empty() && has_values(line))
    }

    /// The names of the lines, next to their ends.
    fn line_labels(&self, layout: &PlotLayout) -> Vec<(f64, Colour, Label)> {
        let end = |line: &Curve| {
            let last = line.points.iter().rev().find_map(|(_, value)| *value);
            self.y(last.unwrap_or_default(), layout)
        };
        let ends: Vec<f64> = self.named_lines().map(end).collect();
        let positions = spread_labels(&ends, layout.top, layout.base);
        let label = |((line, end), y): ((&Curve, &f64), f64)| {
            let text = truncate_text(&line.name, MAX_NAME_WIDTH);
            let label = Label {
                text,
                share: 1.0,
                shift: LEADER_LENGTH,
                anchor: Anchor::Start,
                y: y + BASELINE,
            };
            (*end, line.colour, label)
        };
        self.named_lines().zip(&ends).zip(positions).map(label).collect()
    }

    /// Renders the grid lines and the vertical markers.
    fn render_grid(&self, layout: &PlotLayout) -> String {
        let horizontal = |tick: &Label| {
            let y = tick.y - BASELINE;
            format!("<line class=\"grid\" x2=\"100%\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>")
        };
        // Only the y-axis labels have a negative shift.
        let ticks = layout.ticks.iter().filter(|tick| tick.shift < 0.0);
        let vertical = |((position, _), name): (&(f64, String), &Label)| {
            let x = self.x_axis.0.position(*position) * 100.0;
            let from = name.y - 2.0 * BASELINE;
            let to = layout.base;
            format!(
                "<line class=\"mark\" x1=\"{x:.2}%\" x2=\"{x:.2}%\" y1=\"{from:.0}\" y2=\"{to:.0}\"/>"
            )
        };
        ticks.map(horizontal).chain(self.marks.iter().zip(&layout.marks).map(vertical)).collect()
    }

    fn render_line(&self, line: &Curve, layout: &PlotLayout) -> String {
        let Colour(colour) = line.colour;
        let class = if line.is_limit { " class=\"limit\"" } else { "" };
        let point = |(x, y): &(f64, Option<f64>)| {
            let y = self.y((*y)?, layout);
            Some(format!("{:.1},{y:.1}", self.x_axis.0.position(*x) * VIEW_WIDTH))
        };
        let part = |part: &[(f64, Option<f64>)]| {
            let mut points: Vec<String> = part.iter().filter_map(point).collect();
            if let [only] = points.as_slice() {
                points.push(only.clone()); // a single point is a line without length
            }
            let points = points.join(" ");
            format!("<polyline{class} stroke=\"var(--{colour})\" points=\"{points}\"/>")
        };
        let parts = line.points.split(|(_, y)| y.is_none()).filter(|part| !part.is_empty());
        parts.map(part).collect()
    }
}

/// Renders a label as SVG.
fn render_label(label: &Label) -> String {
    let Label { text: content, share, shift, anchor, y } = label;
    let anchor = match anchor {
        Anchor::Start => "",
        Anchor::Middle => " text-anchor=\"middle\"",
        Anchor::End => " text-anchor=\"end\"",
    };
    let x = share * 100.0;
    let content = escape_html(content);
    format!("<text x=\"{x:.2}%\" dx=\"{shift:.0}\" y=\"{y:.1}\"{anchor}>{content}</text>")
}

#[cfg(test)]
mod tests;
