//! How the report changes as the outage goes on.
//!
//! # Invariants
//! - Each stage is the report of `--after` with that time, so the two agree.

use meridian_config::units::HumanDuration;
use meridian_control_wire::outage::Reason;
use meridian_report::outage::{RegionRow, Report};
use meridian_support::outage_stages::STAGES;

/// Selects the shares of pages, or those of all URLs.
pub(super) type SelectRegions = fn(&Report) -> &[RegionRow];

/// The reports of the stages in ascending order, from the last one at which nothing has expired.
#[derive(Default)]
pub(super) struct Forecast(Vec<(HumanDuration, Report)>);

impl Forecast {
    pub(super) fn build(mut summarize: impl FnMut(HumanDuration) -> Report) -> Self {
        let mut reports = Vec::new();
        for time in STAGES.into_iter().rev() {
            let report = summarize(time);
            let is_last = !has_losses(&report, &report.regions);
            reports.insert(0, (time, report));
            if is_last {
                break;
            }
        }
        Self(reports)
    }

    pub(super) fn find_report(&self, time: HumanDuration) -> Option<&Report> {
        self.0.iter().find(|(stage, _)| *stage >= time).map(|(_, report)| report)
    }

    pub(super) fn find_share(
        &self,
        time: HumanDuration,
        select: SelectRegions,
        region: &str,
    ) -> Option<f64> {
        select(self.find_report(time)?).iter().find(|row| row.region == region)?.share
    }

    /// For how long all pages last that are served now, or all URLs if none is a page.
    pub(super) fn describe_duration(&self) -> Option<String> {
        let holds = |(_, report): &&(_, Report)| !has_losses(report, select_regions(report));
        let from = self.0.iter().take_while(holds).last().map(|(time, _)| *time);
        let from = from.filter(|time| !time.get().is_zero());
        let duration = match (from, self.0.iter().find(|stage| !holds(stage))) {
            (from, None) => format!("at least {}", from?),
            (None, Some((to, _))) => format!("less than {to}"),
            (Some(from), Some((to, _))) => format!("{from} to {to}"),
        };
        Some(format!("That holds for {duration}."))
    }

    /// What fails first of all that is served now.
    pub(super) fn describe_first_loss(&self) -> Option<String> {
        let (time, report) = self.0.iter().find(|(_, it)| has_losses(it, &it.regions))?;
        let expired = report.failures.iter().filter(|failure| failure.reason == Reason::Expires);
        let count: usize = expired.clone().map(|failure| failure.url_count).sum();
        let urls = match expired.flat_map(|failure| &failure.examples).next() {
            Some(first) if count > 1 => format!("{first} and {} more fail", count - 1),
            Some(only) => format!("{only} fails"),
            None => "more fails".to_owned(),
        };
        Some(format!("Within {time}, {urls}."))
    }
}

/// The shares that the answer is about.
pub(super) fn select_regions(report: &Report) -> &[RegionRow] {
    if report.pages.checked > 0 { &report.pages.regions } else { &report.regions }
}

/// Whether something in `regions`, or a style or script, has expired since the outage began.
fn has_losses(report: &Report, regions: &[RegionRow]) -> bool {
    let mut reasons = report.incomplete_pages.iter().flat_map(|page| page.missing.values());
    regions.iter().any(|row| row.share < row.now)
        || reasons.any(|reason| *reason == Reason::Expires)
}
