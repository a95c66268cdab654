//! The steps of the command, in their order.

use std::io::{self, Write as _};
use std::path::Path;

use meridian_config::units::HumanDuration;
use meridian_support::advice::find_address_warning;
use meridian_support::error::CommandError;
use meridian_support::numbers::format_count;
use meridian_support::output::{print_notice, write_text};
use meridian_support::runtime::runtime;
use meridian_support::test_edge::TestEdge;
use meridian_support::web_server::WebServer;

use crate::args::TuneArgs;
use crate::compare::{Evidence, compare_visit};
use crate::cookies::{ScriptCookie, find_script_cookies};
use crate::estimate::Estimator;
use crate::file;
use crate::input::{Lines, ask_question, read_lines};
use crate::record::{format_visit, record_visit, start_guest_edge, start_visit_edge};
use crate::report;
use crate::rules::{Plan, Remedy, Rule, propose_rules};

const MIN_TTL: HumanDuration = HumanDuration::secs(1);
const MAX_TTL: HumanDuration = HumanDuration::secs(365 * 86_400);

pub fn run_tune(args: &TuneArgs) -> Result<(), CommandError> {
    let server = WebServer::parse(&args.url).map_err(CommandError::Usage)?;
    if !(MIN_TTL.get()..=MAX_TTL.get()).contains(&args.ttl.get()) {
        return Err(CommandError::Usage(format!("--ttl must be from {MIN_TTL} to {MAX_TTL}")));
    }
    check_new_file(&args.out, "--out", "toml")?;
    if let Some(file) = &args.save_visit {
        check_new_file(file, "--save-visit", "har")?;
    }
    let mut lines = read_lines();
    let evidence = runtime(2)?.block_on(async {
        check_origin(&server).await?;
        let edge = start_visit_edge(&server, args.listen)?;
        let evidence = collect_evidence(&edge, &server, args, &mut lines).await;
        edge.stop().await?;
        evidence
    })?;

    print_notice("Estimating the hit ratio.");
    let estimator = Estimator::new(&server, args.ttl, &evidence)?;
    let plan = choose_plan(&estimator, args, &mut lines)?;
    let report = report::format_report(&estimator, &plan, &args.out)?;
    write_new_file(&args.out, "--out", &file::format_site(&server, &plan))?;
    write_text(&report)
}

/// The rules that gain hits, as far as the user agrees to them.
fn choose_plan<'e>(
    estimator: &Estimator<'e>,
    args: &TuneArgs,
    lines: &mut Lines,
) -> Result<Plan<'e>, CommandError> {
    let mut plan = propose_rules(estimator.evidence, args.ttl);
    let is_for_pages = |rule: &Rule<'_>| rule.remedy == Remedy::PageTtl;
    if args.pages == Some(false) {
        plan.rules.retain(|rule| !is_for_pages(rule));
    }
    for cookie in estimator.select_cookies(&plan, find_script_cookies(estimator.evidence))? {
        if confirm_hiding(&cookie, lines)? {
            plan.hidden_cookies.push(cookie);
        }
    }
    estimator.remove_useless(&mut plan)?;
    if args.pages.is_none()
        && let Some(rule) = plan.rules.iter().find(|rule| is_for_pages(rule))
        && !confirm_pages(rule, plan.ttl, lines)?
    {
        plan.rules.retain(|rule| !is_for_pages(rule));
    }
    // Select the cookies again: without the declined rules, hiding one may gain nothing.
    plan.hidden_cookies = estimator.select_cookies(&plan, plan.hidden_cookies.clone())?;
    Ok(plan)
}

async fn collect_evidence(
    edge: &TestEdge,
    server: &WebServer,
    args: &TuneArgs,
    lines: &mut Lines,
) -> Result<Evidence, CommandError> {
    if let Some(warning) = find_address_warning(server, edge.address).await {
        print_notice(&warning);
    }
    let visit = record_visit(edge, lines).await?;
    if let Some(file) = args.save_visit.as_ref().filter(|_| !visit.is_empty()) {
        write_new_file(file, "--save-visit", &format_visit(&visit, edge.address))?;
        print_notice(&format!("Saved the visit as {}.", file.display()));
    }
    let guest_edge = start_guest_edge(server)?;
    let evidence = compare_visit(guest_edge.address, visit).await;
    guest_edge.stop().await?;
    // An application that has stopped meanwhile leaves too little evidence.
    check_origin(server).await?;
    if evidence.resources.is_empty() {
        return Err(CommandError::Failed(format!(
            "the visit had no page or asset to compare, so no file was written: browse at http://{} \
             before you press Enter",
            edge.address
        )));
    }
    Ok(evidence)
}

async fn check_origin(server: &WebServer) -> Result<(), CommandError> {
    match server.check_reachable().await {
        Some(warning) => Err(CommandError::Failed(warning.replacen("warning: ", "", 1))),
        None => Ok(()),
    }
}

fn confirm_hiding(cookie: &ScriptCookie, lines: &mut Lines) -> Result<bool, CommandError> {
    let question = format!(
        "The cookie \"{}\" changed none of {}. Hide it from the application? Say no if it is a login.",
        cookie.name,
        format_count(cookie.pages, "page")
    );
    ask_question(&question, "the application still gets it", lines)
}

fn confirm_pages(
    rule: &Rule<'_>,
    ttl: HumanDuration,
    lines: &mut Lines,
) -> Result<bool, CommandError> {
    let patterns = Vec::from_iter(rule.patterns.keys().map(String::as_str));
    let question = format!(
        "These pages were the same for two different guests: {} ({}).\n\
         Cache them for {ttl}? Guests would see a change only after that time, or a purge.",
        patterns.join(", "),
        format_count(rule.count_targets(), "page")
    );
    ask_question(&question, "they are not cached", lines)
}

/// `flag` is the option that names `path`.
fn describe_file_error(path: &Path, flag: &str, error: &io::Error) -> CommandError {
    let path = path.display();
    CommandError::Failed(match error.kind() {
        io::ErrorKind::AlreadyExists => {
            format!("{path} exists already: move it away, or name another file with {flag}")
        }
        _ => format!("cannot write {path}: {error}"),
    })
}

/// Finds out before the visit what would keep its result from being written.
fn check_new_file(path: &Path, flag: &str, extension: &str) -> Result<(), CommandError> {
    if path.symlink_metadata().is_ok() {
        return Err(describe_file_error(path, flag, &io::ErrorKind::AlreadyExists.into()));
    }
    if !path.extension().is_some_and(|own| own.eq_ignore_ascii_case(extension)) {
        return Err(CommandError::Usage(format!(
            "{flag} must name a file that ends in .{extension}"
        )));
    }
    let probe = tempfile::tempfile_in(path.with_file_name("."));
    probe.map(drop).map_err(|error| describe_file_error(path, flag, &error))
}

fn write_new_file(path: &Path, flag: &str, text: &str) -> Result<(), CommandError> {
    let written =
        std::fs::File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| describe_file_error(path, flag, &error))
}
