//! Positions the labels of a plot, so that none overlaps another or leaves the plot.
//!
//! A page stretches a plot to its column, but text keeps its size. So a position is a fraction of
//! the plot's width plus an offset, and labels that fit into [`MIN_WIDTH`] fit into every wider
//! plot.

/// Column width on the narrowest phone, in pixels.
pub(crate) const MIN_WIDTH: f64 = 288.0;

/// The height of a line of text.
pub(crate) const LINE_HEIGHT: f64 = 14.0;

/// How far a text reaches below its baseline.
const DESCENT: f64 = 3.0;

/// Min distance between two labels on a line.
const GAP: f64 = 6.0;

/// Tolerance for floating-point errors.
const EPSILON: f64 = 0.01;

/// Which part of a label is aligned with its position, as in SVG's `text-anchor`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Anchor {
    Start,
    Middle,
    End,
}

/// A text and its position.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Label {
    pub(crate) text: String,
    /// Horizontal position, as a fraction of the width between the margins.
    pub(crate) share: f64,
    /// Offset to the right, in pixels.
    pub(crate) shift: f64,
    pub(crate) anchor: Anchor,
    /// The baseline, from the top.
    pub(crate) y: f64,
}

/// An upper bound for the width of a text: ASCII as wide as digits in the widest common fonts,
/// other scripts twice as wide.
pub(crate) fn text_width(text: &str) -> f64 {
    text.chars().map(|letter| if letter.is_ascii() { 7.7 } else { 15.4 }).sum()
}

/// Shortens a text to this width.
pub(crate) fn truncate_text(text: &str, max_width: f64) -> String {
    if text_width(text) <= max_width {
        return text.to_owned();
    }
    let mut short = String::new();
    let available = max_width - text_width("…");
    for letter in text.chars() {
        short.push(letter);
        if text_width(&short) > available {
            short.pop();
            break;
        }
    }
    short + "…"
}

impl Label {
    /// The label's left and right x coordinates, if there are `inner` pixels between the margins.
    pub(crate) fn span(&self, inner: f64) -> (f64, f64) {
        let x = self.share * inner + self.shift;
        let width = text_width(&self.text);
        match self.anchor {
            Anchor::Start => (x, x + width),
            Anchor::Middle => (x - width / 2.0, x + width / 2.0),
            Anchor::End => (x - width, x),
        }
    }

    /// Whether two labels overlap or are too close.
    pub(crate) fn overlaps(&self, other: &Self, inner: f64) -> bool {
        let (from, to) = self.span(inner);
        let (start, end) = other.span(inner);
        (self.y - other.y).abs() < LINE_HEIGHT - EPSILON && from < end + GAP && start < to + GAP
    }

    /// Whether the label fits inside a plot with these margins and this height.
    pub(crate) fn is_within(&self, inner: f64, margins: (f64, f64), height: f64) -> bool {
        let (from, to) = self.span(inner);
        let is_inside = from >= -margins.0 - EPSILON && to <= inner + margins.1 + EPSILON;
        is_inside && self.y >= LINE_HEIGHT - DESCENT && self.y + DESCENT <= height
    }
}

/// Vertical positions as close as possible to `targets`, but a line apart and between `from` and
/// `to`. Keeps the order.
pub(crate) fn spread_labels(targets: &[f64], from: f64, to: f64) -> Vec<f64> {
    let mut order: Vec<usize> = (0..targets.len()).collect();
    let target = |index: usize| targets.get(index).copied().unwrap_or_default();
    order.sort_by(|a, b| target(*a).total_cmp(&target(*b)));
    // Labels that are too close are grouped around their mean: a sum and a count for each group.
    let mut groups: Vec<(f64, usize)> = Vec::new();
    for (line, index) in order.iter().enumerate() {
        let mut group = (target(*index) - line as f64 * LINE_HEIGHT, 1);
        while let Some((sum, count)) =
            groups.pop_if(|(sum, count)| *sum / *count as f64 > group.0 / group.1 as f64)
        {
            group = (group.0 + sum, group.1 + count);
        }
        groups.push(group);
    }
    let last = to - targets.len().saturating_sub(1) as f64 * LINE_HEIGHT;
    let means = groups.iter().flat_map(|(sum, count)| vec![sum / *count as f64; *count]);
    let mut positions = vec![0.0; targets.len()];
    for ((line, index), mean) in order.iter().enumerate().zip(means) {
        if let Some(position) = positions.get_mut(*index) {
            *position = mean.min(last).max(from) + line as f64 * LINE_HEIGHT;
        }
    }
    positions
}

/// Keeps every nth label, with the smallest n for which they fit on one line.
pub(crate) fn thin_labels(labels: Vec<Label>, inner: f64) -> Vec<Label> {
    let every = |step: usize| labels.iter().step_by(step);
    let fits = |step: &usize| {
        every(*step).zip(every(*step).skip(1)).all(|(label, next)| !label.overlaps(next, inner))
    };
    let step = (1..=labels.len()).find(fits).unwrap_or(1);
    every(step).cloned().collect()
}

/// Lays out the labels of vertical markers, given in ascending order. Each goes on the first line
/// where it fits.
pub(crate) fn stack_marks(marks: &[(f64, String)], inner: f64) -> Vec<Label> {
    const SHIFT: f64 = 3.0;
    let mut labels: Vec<Label> = Vec::new();
    for (share, name) in marks {
        let text = truncate_text(name, inner - SHIFT);
        let mut label = Label {
            text,
            share: *share,
            shift: SHIFT,
            anchor: Anchor::Start,
            y: LINE_HEIGHT - DESCENT,
        };
        if label.span(inner).1 > inner {
            (label.shift, label.anchor) = (-SHIFT / 2.0, Anchor::End); // no room to the right
        }
        if label.span(inner).0 < 0.0 {
            (label.share, label.shift) = (1.0, 0.0); // nor to the left
        }
        while labels.iter().any(|other| label.overlaps(other, inner)) {
            label.y += LINE_HEIGHT;
        }
        labels.push(label);
    }
    labels
}
