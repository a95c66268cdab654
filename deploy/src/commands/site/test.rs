//! `meridian site test`: asserts how a site file caches an application.
//!
//! [`file`](mod@file) the format of tests · [`edge`] the edge that runs them · [`steps`] their execution · [`report`] the results

pub(crate) mod edge;
mod file;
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
use crate::commands::site::test::file::TestFile;
use crate::commands::site::test::report::{Report, TestResult};
use crate::error::CommandError;
use crate::output::{Format, write_file, write_result, write_text};

const MAX_FILE_SIZE: u64 = 1 << 20;

pub(super) async fn run_tests(args: &SiteTestArgs) -> Result<(), CommandError> {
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
    let site = read_site(args)?;
    let mut tests = Vec::new();
    for test in &file.test {
        let started_at = sys::now();
        let edge = TestEdge::start(&site, args.host.as_deref())?;
        let failure = steps::run_test(&edge, test.get_ref()).await.err();
        edge.stop().await?;
        let failure = failure.map(|failure| failure.locate(&text, test.span().start));
        let seconds = sys::now().saturating_duration_since(started_at).as_secs_f64();
        tests.push(TestResult { name: test.get_ref().name.clone(), seconds, failure });
    }
    let report = Report::new(name, tests);
    if let Some(path) = &args.junit {
        write_file(path, &report.format_junit())?;
    }
    write_result(&report, Format::from_flag(args.json), Report::format_text)?;
    match report.failed {
        0 => Ok(()),
        failed => {
            Err(CommandError::Failed(format!("{failed} of {} tests failed", report.tests.len())))
        }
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
