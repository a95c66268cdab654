//! `meridian function`: tests, deploys and rolls back the edge function of a site.
//!
//! [`local_run`] runs one request locally · [`versions`] the version history of a site ·
//! [`site_function`] changes the active version · [`rollout`] waits for the edges · [`logs`] the function's log
//!
//! # Invariants
//! - The code is in the control plane before a site refers to it, and stays there while a site can
//!   roll back to it.

mod local_run;
mod logs;
mod rollout;
mod site_function;
mod versions;

use meridian_report::sites::SITE_PREFIX;
use meridian_support::error::CommandError;
use meridian_support::function_module::Module;
use meridian_support::output::{Format, write_result};
use meridian_support::runtime::runtime;
use meridian_support::site_home::Home;
use meridian_support::target::Target;

use crate::cli::function::{
    FunctionArgs, FunctionCommand, FunctionDeployArgs, FunctionListArgs, FunctionRollbackArgs,
};
use crate::commands::function::rollout::{Rollout, fetch_views};
use crate::commands::function::site_function::{Change, SiteFunction};
use crate::commands::function::versions::{Versions, format_versions};

/// Runs the command.
pub(crate) fn run_function(args: &FunctionArgs) -> Result<(), CommandError> {
    match &args.command {
        FunctionCommand::Test(args) => local_run::run_test(args),
        FunctionCommand::Deploy(args) => deploy_function(args),
        FunctionCommand::List(args) => list_versions(args),
        FunctionCommand::Rollback(args) => roll_back(args),
        FunctionCommand::Logs(args) => logs::print_logs(args),
    }
}

fn deploy_function(args: &FunctionDeployArgs) -> Result<(), CommandError> {
    let module = Module::read(&args.file)?;
    let env = meridian_support::function_module::parse_env(&args.env)?;
    let target = Target::find(&args.rollout.target)?;
    let outcome = runtime(1)?.block_on(async {
        module.check().await?;
        let home = Home::check(&target, &format!("{SITE_PREFIX}{}", args.site)).await?;
        let site = SiteFunction::fetch(&target, &args.site).await?;
        let is_canary = !args.region.is_empty() || args.share.is_some();
        if is_canary && site.code().is_none() {
            let text = format!(
                "site {} has no deployed function yet: deploy one for all clients first, without --region and \
                 --share",
                args.site
            );
            return Err(CommandError::Usage(text));
        }
        let code = module.publish(&target.control).await?;
        let mut versions = Versions::read(&target.control, &args.site).await?;
        // Records the active version first, so that a rollback can return to it.
        versions.record_active(site.code());
        versions.push_front(&code.name, &module.file, code.parts);
        let dropped = versions.write(&target.control, &args.site).await?;
        let change = Change {
            code: &code.name,
            regions: &args.region,
            share: args.share,
            env: &env,
            fetch_origins: &args.fetch_origins,
            on_error: args.on_error,
        };
        site.apply(&home, &change).await?;
        versions::remove_unused(&target.control, dropped).await?;
        let rollout = Rollout { target: &target, site: &args.site, code: &code.name, args: &args.rollout };
        rollout.wait(&args.region).await
    })?;
    write_result(&outcome, Format::from_flag(args.rollout.target.json), rollout::format_result)?;
    rollout::check_result(&outcome)
}

fn list_versions(args: &FunctionListArgs) -> Result<(), CommandError> {
    let target = Target::discover(&args.target)?;
    let stats = runtime(1)?.block_on(async {
        let site = SiteFunction::fetch(&target, &args.site).await?;
        let versions = Versions::read(&target.control, &args.site).await?;
        let views = fetch_views(&target, &args.site).await?;
        Ok::<_, CommandError>(versions.into_stats(&site, &views))
    })?;
    write_result(&stats, Format::from_flag(args.target.json), |stats| {
        format_versions(&args.site, stats)
    })
}

fn roll_back(args: &FunctionRollbackArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.rollout.target)?;
    let outcome = runtime(1)?.block_on(async {
        let home = Home::check(&target, &format!("{SITE_PREFIX}{}", args.site)).await?;
        let site = SiteFunction::fetch(&target, &args.site).await?;
        let mut versions = Versions::read(&target.control, &args.site).await?;
        let chosen = versions.find(&args.wanted).map_err(CommandError::Usage)?.clone();
        versions.push_front(&chosen.code, &chosen.file, chosen.parts);
        versions.write(&target.control, &args.site).await?;
        site.apply(&home, &Change::for_all_clients(&chosen.code)).await?;
        let rollout =
            Rollout { target: &target, site: &args.site, code: &chosen.code, args: &args.rollout };
        rollout.wait(&[]).await
    })?;
    write_result(&outcome, Format::from_flag(args.rollout.target.json), rollout::format_result)?;
    rollout::check_result(&outcome)
}
