//! `meridian site test`: asserts how a site file caches an application.
//!
//! [`file`](mod@file) the format of tests · [`live`] the cluster that runs them, in place of a private edge ·
//! [`client`] their requests · [`steps`] their execution · [`report`] the results

mod client;
mod file;
mod live;
mod report;
mod steps;

use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::text::read_text_file;
use meridian_control_node::sys;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_file, write_result, write_text};
use meridian_support::test_edge::{TestEdge, build_site};

use crate::cli::site::SiteTestArgs;
use crate::commands::site::test::file::{Test, TestFile, find_line};
use crate::commands::site::test::live::LiveCdn;
use crate::commands::site::test::report::{Report, TestResult};
use crate::commands::site::test::steps::{Cdn, StepFailure, run_test};

const MAX_FILE_SIZE: u64 = 1 << 20;

/// What the tests of a file are about.
enum Subject {
    Site(Box<Site>),
    Cluster(Box<LiveCdn>),
}

pub(super) async fn run_tests(args: &SiteTestArgs) -> Result<(), CommandError> {
    if args.target.control.is_some() && !args.live {
        return Err(CommandError::Usage("--control needs --live".to_owned()));
    }
    let (name, text) = match (&args.tests, args.preset) {
        (Some(path), _) => {
            let unreadable = |error| CommandError::Usage(format!("{}: {error}", path.display()));
            (path.display().to_string(), read_text_file(path, MAX_FILE_SIZE).map_err(unreadable)?)
        }
        (None, Some(preset)) if args.print => return write_text(preset.test_file()),
        (None, Some(preset)) => {
            (format!("{}.test.toml", preset.name()), preset.test_file().to_owned())
        }
        (None, None) => {
            return Err(CommandError::Usage("name a test file, or --preset".to_owned()));
        }
    };
    let file =
        TestFile::parse(&text).map_err(|rule| CommandError::Usage(format!("{name}: {rule}")))?;
    let live = if args.live { Some(LiveCdn::connect(args).await?) } else { None };
    for test in &file.test {
        check_test(test.get_ref(), live.as_ref()).map_err(|(offset, rule)| {
            let line = find_line(&text, offset.unwrap_or(test.span().start));
            CommandError::Usage(format!("{name}: {rule} (line {line})"))
        })?;
    }
    let subject = match live {
        Some(live) => Subject::Cluster(Box::new(live)),
        None => Subject::Site(Box::new(read_site(args)?)),
    };
    let dir = args.tests.as_deref().unwrap_or(Path::new("")).with_file_name(".");
    let mut tests = Vec::new();
    for test in &file.test {
        let started_at = sys::now();
        let failure = match &subject {
            Subject::Cluster(live) => run_test(Cdn::Live(live), test.get_ref(), &dir).await.err(),
            Subject::Site(site) => {
                let edge = TestEdge::start_with(site, args.host.as_deref(), |_config| {})?;
                let failure = run_test(Cdn::Private(&edge), test.get_ref(), &dir).await.err();
                edge.stop().await?;
                failure
            }
        };
        // A preset can only guess the URLs, and a static site has no personal pages.
        if args.tests.is_none() && failure.as_ref().is_some_and(StepFailure::lacks_urls) {
            let name = &test.get_ref().name;
            print_notice(&format!("skipped, as the application has none of its URLs: {name}"));
            continue;
        }
        let failure = failure.map(|failure| failure.locate(&text, test.span().start));
        let seconds = sys::now().saturating_duration_since(started_at).as_secs_f64();
        tests.push(TestResult { name: test.get_ref().name.clone(), seconds, failure });
    }
    let report = Report::new(name, tests);
    if let Some(path) = &args.junit {
        write_file(path, &report.format_junit())?;
    }
    write_result(&report, Format::from_flag(args.target.json), Report::format_text)?;
    match report.failed {
        0 => Ok(()),
        failed => {
            Err(CommandError::Failed(format!("{failed} of {} tests failed", report.tests.len())))
        }
    }
}

/// An error has the byte offset of its step, and the rule.
fn check_test(test: &Test, live: Option<&LiveCdn>) -> Result<(), (Option<usize>, String)> {
    match (live, test.find_regional_step()) {
        (Some(live), _) => live.check_test(test),
        (None, Some(offset)) => Err((Some(offset), "region needs --live".to_owned())),
        (None, None) => Ok(()),
    }
}

fn read_site(args: &SiteTestArgs) -> Result<Site, CommandError> {
    let adjacent = args.tests.as_ref().map(|tests| tests.with_file_name("site.toml"));
    let file = args.site.clone().or(adjacent.filter(|file| file.is_file()));
    build_site(file.as_deref(), args.origin.as_ref(), args.preset)
}
