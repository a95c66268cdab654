//! Tests of the layout of plots.

use proptest::prelude::*;

use super::{Colour, Curve, LEADER_LENGTH, Plot, PlotLayout, RIGHT_MARGIN, render_plots};
use crate::page::layout::{Label, MIN_WIDTH};
use crate::page::scale::Scale;

/// Widths of columns: phones, paper, and wide windows.
const WIDTHS: [f64; 5] = [MIN_WIDTH, 358.0, 420.0, 688.0, 1_100.0];

fn line(name: &str, points: &[f64]) -> Curve {
    let points = (0_u8..).map(f64::from).zip(points.iter().copied().map(Some)).collect();
    Curve { colour: Colour::HITS, name: name.to_owned(), points, is_limit: false }
}

fn plot(lines: Vec<Curve>, marks: Vec<(f64, String)>, scale: Scale) -> Plot<'static> {
    let x_axis = (Scale::Linear(60.0), (|at| format!("{at} s")) as super::AxisFormat);
    Plot {
        title: "a plot",
        lines,
        x_axis,
        y_axis: (scale, |value| value.to_string()),
        marks,
        dot: None,
    }
}

fn texts(frame: &PlotLayout) -> Vec<&Label> {
    let names = frame.names.iter().map(|(.., name)| name);
    frame.ticks.iter().chain(&frame.marks).chain(names).chain(&frame.dot).collect()
}

/// The texts that overlap others or leave the plot, in a column of some width.
fn lost(frame: &PlotLayout, texts: &[&Label]) -> Vec<String> {
    let mut lost = Vec::new();
    for width in WIDTHS {
        let inner = width - frame.margins.0 - frame.margins.1;
        for (at, label) in texts.iter().enumerate() {
            if !label.is_within(inner, frame.margins, frame.base + super::BOTTOM_MARGIN) {
                lost.push(format!("{} leaves a plot of {width} px", label.text));
            }
            let others = texts.iter().skip(at + 1).filter(|other| label.overlaps(other, inner));
            lost.extend(others.map(|other| format!("{} is on {}", label.text, other.text)));
        }
    }
    lost
}

#[test]
fn names_of_similar_lines_are_apart() {
    let ends = [94.1, 94.2, 94.2, 94.3, 94.3, 94.3, 94.4, 94.4, 94.4];
    let lines = ends.map(|end| line("w-tiny-lfu", &[10.0, end])).to_vec();
    let frame = plot(lines, Vec::new(), Scale::Linear(100.0)).compute_layout(super::MIN_HEIGHT);
    assert_eq!(lost(&frame, &texts(&frame)), Vec::<String>::new());

    // Names right at the ends of their lines would overlap, and this is noticed.
    let at_ends = frame.names.iter().map(|(end, _, name)| Label { y: *end, ..name.clone() });
    let at_ends: Vec<Label> = at_ends.collect();
    assert!(lost(&frame, &at_ends.iter().collect::<Vec<_>>()).len() >= 36);
}

#[test]
fn a_late_mark_stays_within_the_plot() {
    let marks = vec![(55.0, "recovered".to_owned()), (59.0, "after".to_owned())];
    let frame =
        plot(vec![line("", &[1.0])], marks, Scale::Linear(1.0)).compute_layout(super::MIN_HEIGHT);
    assert_eq!(lost(&frame, &texts(&frame)), Vec::<String>::new());

    let beyond = frame.marks.iter().map(|mark| Label { share: 0.99, shift: 3.0, ..mark.clone() });
    let beyond: Vec<Label> =
        beyond.map(|mark| Label { anchor: super::Anchor::Start, ..mark }).collect();
    assert!(!lost(&frame, &beyond.iter().collect::<Vec<_>>()).is_empty());
}

#[test]
fn a_point_beyond_the_axis_stays_within_the_plot() {
    let mut plot = plot(Vec::new(), Vec::new(), Scale::Linear(1.0));
    plot.dot = Some(((600.0, 0.5), "measured".to_owned()));
    let frame = plot.compute_layout(super::MIN_HEIGHT);
    assert_eq!(lost(&frame, &texts(&frame)), Vec::<String>::new());
}

#[test]
fn lines_are_interrupted_where_values_are_missing() {
    let mut gap = line("", &[0.0, 1.0, 0.0, 2.0]);
    gap.points[1].1 = None;
    let page = render_plots(&[plot(vec![gap], Vec::new(), Scale::Linear(2.0))]);
    let base = 14.0 + super::MIN_HEIGHT;
    assert!(page.contains(&format!("points=\"0.0,{base:.1} 0.0,{base:.1}\"")), "{page}");
    assert!(page.contains(&format!("points=\"33.3,{base:.1} 50.0,14.0\"")), "{page}");
}

fn scales() -> impl Strategy<Value = Scale> {
    prop_oneof![
        (0.5..1e6).prop_map(Scale::Linear),
        (-3..1, 1..6).prop_map(|(from, to)| Scale::Log10(from, to)),
        (0.0..8.0, 8.0..20.0).prop_map(|(from, to)| Scale::Log4(from, to)),
    ]
}

proptest! {
    #[test]
    fn texts_neither_overlap_nor_leave_the_plot(
        lines in proptest::collection::vec(("[a-z ,]{0,16}|[あ-ん]{0,9}", 0.0..1e6), 0..16),
        marks in proptest::collection::vec((0.0..60.0_f64, "[a-z ,]{1,20}"), 0..16),
        (across, up) in (scales(), scales()),
        dot in proptest::option::of((0.0..60.0, 0.0..1e6)),
    ) {
        let mut marks: Vec<(f64, String)> = marks;
        marks.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        let lines = lines.iter().map(|(name, end)| line(name, &[0.0, *end])).collect();
        let mut plot = plot(lines, marks, up);
        plot.x_axis.0 = across;
        plot.dot = dot.map(|at| (at, "measured".to_owned()));
        let frame = plot.compute_layout(super::MIN_HEIGHT);
        prop_assert!(frame.margins.1 >= RIGHT_MARGIN.min(LEADER_LENGTH));
        prop_assert_eq!(lost(&frame, &texts(&frame)), Vec::<String>::new());
    }
}
