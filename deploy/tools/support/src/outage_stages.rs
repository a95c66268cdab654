//! The times into an outage for which reports give a result.
//!
//! # Invariants
//! - None is a day, the default limit of stale responses: there, a minute decides between all and nothing.

use meridian_config::units::HumanDuration;
use meridian_load::page::plot::{Colour, Curve, Plot};
use meridian_load::page::scale::Scale;

/// The last stage.
pub const LONG_OUTAGE: HumanDuration = HumanDuration::secs(12 * 3_600);

pub const STAGES: [HumanDuration; 6] = [
    HumanDuration::secs(0),
    HumanDuration::secs(10),
    HumanDuration::secs(60),
    HumanDuration::secs(600),
    HumanDuration::secs(3_600),
    LONG_OUTAGE,
];

/// A line for each name, with the share that is served at each stage.
pub fn plot_stages(lines: [(&str, [Option<f64>; STAGES.len()]); 2]) -> Plot<'static> {
    let lines = lines.into_iter().filter(|(_, shares)| shares.iter().any(Option::is_some));
    let lines = lines.zip(Colour::PALETTE).map(|((name, shares), colour)| {
        let percents = shares.map(|share| share.map(|share| share * 100.0));
        let points = (0_u8..).map(f64::from).zip(percents).collect();
        Curve { colour, name: name.to_owned(), points, is_limit: false }
    });
    Plot {
        title: "Served, by the length of the outage",
        lines: lines.collect(),
        x_axis: (Scale::Linear((STAGES.len() - 1) as f64), name_stage),
        y_axis: (Scale::Linear(100.0), |percent| format!("{percent} %")),
        marks: Vec::new(),
        dot: None,
    }
}

fn name_stage(position: f64) -> String {
    let stage = (0_u8..).zip(STAGES).find(|(index, _)| f64::from(*index) >= position);
    stage.map(|(_, time)| time.to_string()).unwrap_or_default()
}
