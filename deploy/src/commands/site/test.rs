//! `meridian site test`: asserts how a site file caches an application.
//!
//! [`file`](mod@file) the format of tests · [`edge`] the edge that runs them, or else the [`live`] cluster ·
//! [`client`] their requests · [`steps`] their execution · [`report`] the results

mod client;
pub(crate) mod edge;
mod file;
mod live;
mod report;
mod steps;

use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::load::{load_site, parse_site};
use meridian_config::origin_url::{OriginRef, OriginUrl};
use meridian_config::preset::Preset;
use meridian_config::text::read_text_file;
use meridian_config::violation::{KeyPath, Violations};
use meridian_control_node::sys;
use serde_json::json;

use crate::cli::site::SiteTestArgs;
use crate::commands::site::test::edge::TestEdge;
use crate::commands::site::test::file::{Test, TestFile, find_line};
use crate::commands::site::test::live::LiveCdn;
use crate::commands::site::test::report::{Report, TestResult};
use crate::commands::site::test::steps::{Cdn, run_test};
use crate::error::CommandError;
use crate::output::{Format, write_file, write_result, write_text};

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

/// Replaces the primary origins, or `fallback_origin` if they are all directories.
fn replace_application(site: &mut Site, new: &OriginRef) {
    let has_only_directories = site.primary_origins().all(|origin| origin.as_directory().is_some());
    let fallback = site.fallback_origin.clone().filter(|_| has_only_directories);
    let replaced = match &fallback {
        Some(fallback) => vec![fallback.clone()],
        None => site.primary_origins().cloned().collect(),
    };
    site.visit_origins(&KeyPath::root(""), |_, origin| {
        if replaced.contains(origin) {
            origin.clone_from(new);
        }
    });
    if fallback.is_none() {
        site.origin = Some(new.clone());
        site.origins.clear();
        site.backup_origins.clear();
        site.affinity_cookie = None;
        site.spread = false;
    }
}

/// The site in `file`, or the default one, with `origin` in place of its application.
pub(crate) fn build_site(
    file: Option<&Path>,
    origin: Option<&OriginUrl>,
    preset: Option<Preset>,
) -> Result<Site, CommandError> {
    let mut site = match (file, origin) {
        (Some(file), _) => load_site(file)?.site,
        (None, Some(url)) => {
            parse_site(&format!("origin = {}", json!(url)), Path::new("--origin"))?.site
        }
        (None, None) => {
            return Err(CommandError::Usage(
                "name the site with --site, or the application with --origin".to_owned(),
            ));
        }
    };
    if let Some(url) = origin {
        replace_application(&mut site, &OriginRef::Url(url.clone()));
        let used: Vec<String> = site.ordered_origins().iter().map(ToString::to_string).collect();
        site.upstream.retain(|upstream| used.iter().any(|name| name == upstream.name.as_str()));
        site.s3 = site.s3.take().filter(|_| site.has_bucket_url());
    }
    let mut violations = Vec::new();
    site.preset = preset;
    site.expand_preset(&KeyPath::root("--preset"), &mut violations);
    Violations::check_empty(violations)?;
    Ok(site)
}
