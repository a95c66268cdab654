//! `meridian function`: the code that handles the requests of a site.
//!
//! [`module`] the file with the code · [`trial`] one request without a cluster · [`versions`] those that a site has
//! had, by their [`names`] · [`switch`] which one it uses · [`rollout`] what the edges say of it · [`logs`] what it
//! says itself
//!
//! # Invariants
//! - The code is in the control plane before a site names it, and stays there while a site may return to it.

mod logs;
pub(crate) mod module;
pub(crate) mod names;
mod rollout;
mod switch;
mod trial;
mod versions;

use crate::cli::function::{
    FunctionArgs, FunctionCommand, FunctionDeployArgs, FunctionListArgs, FunctionRollbackArgs,
};
use crate::error::CommandError;
use crate::function::module::Module;
use crate::function::rollout::{Rollout, views};
use crate::function::switch::{Change, Switch};
use crate::function::versions::{Versions, table};
use crate::output::{Format, write_result};
use crate::run::runtime;
use crate::target::Target;

/// Runs the command.
pub(crate) fn function(args: &FunctionArgs) -> Result<(), CommandError> {
    match &args.command {
        FunctionCommand::Test(args) => trial::trial(args),
        FunctionCommand::Deploy(args) => deploy(args),
        FunctionCommand::List(args) => list(args),
        FunctionCommand::Rollback(args) => rollback(args),
        FunctionCommand::Logs(args) => logs::logs(args),
    }
}

fn deploy(args: &FunctionDeployArgs) -> Result<(), CommandError> {
    let module = Module::read(&args.file)?;
    let env = module::values(&args.env)?;
    let target = Target::find(&args.rollout.target)?;
    let rolled = runtime(1)?.block_on(async {
        module.check().await?;
        let switch = Switch::open(&target, &args.site).await?;
        let is_canary = !args.region.is_empty() || args.share.is_some();
        if is_canary && switch.code().is_none() {
            let text = format!(
                "site {} has no deployed function yet: deploy one for all clients first, without --region and \
                 --share",
                args.site
            );
            return Err(CommandError::Usage(text));
        }
        let code = module.publish(&target.control).await?;
        let mut versions = Versions::read(&target.control, &args.site).await?;
        // Without a list, the version before could not be returned to.
        versions.begin_with(switch.code());
        versions.add(&code.name, &module.file, code.parts);
        let dropped = versions.write(&target.control, &args.site).await?;
        let change = Change {
            code: &code.name,
            regions: &args.region,
            share: args.share,
            env: &env,
            fetch_origins: &args.fetch_origins,
            on_error: args.on_error,
        };
        switch.to(&change).await?;
        versions::forget(&target.control, dropped).await?;
        let rollout = Rollout { target: &target, site: &args.site, code: &code.name, args: &args.rollout };
        rollout.wait(&args.region).await
    })?;
    write_result(&rolled, Format::of(args.rollout.target.json), rollout::text)?;
    rollout::judge(&rolled)
}

fn list(args: &FunctionListArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    let known = runtime(1)?.block_on(async {
        let switch = Switch::open(&target, &args.site).await?;
        let versions = Versions::read(&target.control, &args.site).await?;
        let views = views(&target, &args.site).await?;
        Ok::<_, CommandError>(versions.described(&switch, &views))
    })?;
    write_result(&known, Format::of(args.target.json), |known| table(&args.site, known))
}

fn rollback(args: &FunctionRollbackArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.rollout.target)?;
    let rolled = runtime(1)?.block_on(async {
        let switch = Switch::open(&target, &args.site).await?;
        let mut versions = Versions::read(&target.control, &args.site).await?;
        let chosen = versions.chosen(&args.wanted).map_err(CommandError::Usage)?.clone();
        versions.add(&chosen.code, &chosen.file, chosen.parts);
        versions.write(&target.control, &args.site).await?;
        switch.to(&Change::all_to(&chosen.code)).await?;
        let rollout =
            Rollout { target: &target, site: &args.site, code: &chosen.code, args: &args.rollout };
        rollout.wait(&[]).await
    })?;
    write_result(&rolled, Format::of(args.rollout.target.json), rollout::text)?;
    rollout::judge(&rolled)
}
