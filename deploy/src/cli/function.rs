//! Arguments of `meridian function`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use meridian_config::origin_url::OriginUrl;
use meridian_config::places::parse_region;
use meridian_config::units::{HumanDuration, Ratio, Region};
use meridian_control_wire::wait::PurgeWait;
use meridian_support::args::TargetArgs;

/// `meridian function`.
#[derive(Debug, Args)]
#[command(after_help = "\
A function is a JavaScript module that handles the requests of a site:

  export default { async fetch(request, env) { return fetch(request) } }

Examples:
  meridian function test hello.js /a             run one request, without a cluster
  meridian function deploy default hello.js      deploy to the site `default`
  meridian function list default
  meridian function rollback default
  meridian function logs default --follow

During development, `meridian up --function hello.js` reloads the function on save.")]
pub(crate) struct FunctionArgs {
    #[command(subcommand)]
    pub(crate) command: FunctionCommand,
}

/// `meridian function test|deploy|list|rollback|logs`.
#[derive(Debug, Subcommand)]
pub(crate) enum FunctionCommand {
    /// Run a function locally for one request, and show its response, log and cost
    Test(FunctionTestArgs),
    /// Deploy a function to a site, for all clients or as a canary
    Deploy(FunctionDeployArgs),
    /// List the versions of a site's function, with their statistics
    List(FunctionListArgs),
    /// Roll back to an earlier version for all clients
    Rollback(FunctionRollbackArgs),
    /// Show a function's log from all edges
    Logs(FunctionLogsArgs),
}

/// `meridian function test`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without --origin, fetch() returns a page that echoes the request, so you can see what the function
changed.

Examples:
  meridian function test hello.js
  meridian function test hello.js /a?b=1 -H 'Cookie: ab=b'
  meridian function test hello.js /api -X POST --data '{}' --origin http://127.0.0.1:8000")]
pub(crate) struct FunctionTestArgs {
    /// The JavaScript module
    pub(crate) file: PathBuf,
    /// The path or URL to request
    #[arg(default_value = "/")]
    pub(crate) url: String,
    /// Request method [default: GET, or POST with --data]
    #[arg(short = 'X', long)]
    pub(crate) method: Option<String>,
    /// A request header, such as `Accept-Language: de`; repeatable
    #[arg(short = 'H', long = "header", value_name = "HEADER")]
    pub(crate) headers: Vec<String>,
    /// Request body
    #[arg(long, value_name = "TEXT")]
    pub(crate) data: Option<String>,
    /// Set env.NAME for the function; repeatable
    #[arg(long = "env", value_name = "NAME=VALUE")]
    pub(crate) env: Vec<String>,
    /// Send fetch() requests to this server
    #[arg(long, value_name = "URL")]
    pub(crate) origin: Option<String>,
    /// Let fetch() reach this other server, such as `https://auth.example.com`; repeatable
    #[arg(long = "fetch-origin", value_name = "URL", value_parser = parse_fetch_origin)]
    pub(crate) fetch_origins: Vec<OriginUrl>,
}

fn parse_fetch_origin(text: &str) -> Result<OriginUrl, String> {
    let url = Some(text.parse()?).filter(OriginUrl::is_web_origin);
    url.ok_or_else(|| "must be an http:// or https:// URL without a path".to_owned())
}

/// `meridian function deploy`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each edge loads the code before it switches, so code that fails to load changes nothing. With
--region or --share the version is a canary, until you deploy it without them or roll back.

Examples:
  meridian function deploy default hello.js
  meridian function deploy default hello.js --share 5%
  meridian function deploy default hello.js --region nrt,sin
  meridian function deploy default hello.js --env GREETING=hello --on-error pass")]
pub(crate) struct FunctionDeployArgs {
    /// The name of the site
    pub(crate) site: String,
    /// The JavaScript module
    pub(crate) file: PathBuf,
    /// Deploy only to these regions
    #[arg(long, value_name = "REGIONS", value_delimiter = ',', value_parser = parse_region)]
    pub(crate) region: Vec<Region>,
    /// Deploy only to this share of clients, such as 5%; each client stays on one version
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    pub(crate) share: Option<Ratio>,
    /// Set env.NAME for the function and keep the other variables; repeatable
    #[arg(long = "env", value_name = "NAME=VALUE")]
    pub(crate) env: Vec<String>,
    /// Let fetch() reach this other server, and keep those that the site lists; repeatable
    #[arg(long = "fetch-origin", value_name = "URL", value_parser = parse_fetch_origin)]
    pub(crate) fetch_origins: Vec<OriginUrl>,
    /// If the function fails, return an error (fail) or bypass the function (pass) [default:
    /// unchanged; initially fail]
    #[arg(long, value_name = "fail|pass")]
    pub(crate) on_error: Option<OnErrorArg>,
    #[command(flatten)]
    pub(crate) rollout: FunctionRolloutArgs,
}

/// How long to wait for edges.
#[derive(Debug, Args)]
pub(crate) struct FunctionRolloutArgs {
    /// Wait until these edges use the version: none, quorum, region:R or effective (all)
    #[arg(long, value_name = "EDGES", default_value = "effective")]
    pub(crate) wait: PurgeWait,
    /// Timeout for --wait
    #[arg(long, value_name = "TIME", default_value = "30s")]
    pub(crate) timeout: HumanDuration,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `--on-error`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnErrorArg {
    Fail,
    Pass,
}

impl OnErrorArg {
    /// The value in the configuration.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Fail => "fail",
            Self::Pass => "pass",
        }
    }
}

/// `meridian function list`.
#[derive(Debug, Args)]
pub(crate) struct FunctionListArgs {
    /// The name of the site
    pub(crate) site: String,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian function rollback`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian function rollback default             to the previous version
  meridian function rollback default 3f9a        to the version that starts with 3f9a")]
pub(crate) struct FunctionRollbackArgs {
    /// The name of the site
    pub(crate) site: String,
    /// A version, a prefix of one, or `previous`
    #[arg(value_name = "VERSION", default_value = "previous")]
    pub(crate) wanted: String, // `version` is the option of all commands
    #[command(flatten)]
    pub(crate) rollout: FunctionRolloutArgs,
}

/// `meridian function logs`.
#[derive(Debug, Args)]
pub(crate) struct FunctionLogsArgs {
    /// The name of the site
    pub(crate) site: String,
    /// Keep printing new lines
    #[arg(short, long)]
    pub(crate) follow: bool,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// Parses a share of clients, such as `5%` or `0.05`.
fn parse_share(text: &str) -> Result<Ratio, String> {
    let (number, scale) = match text.trim().strip_suffix('%') {
        Some(percent) => (percent.trim_end(), 100.0),
        None => (text.trim(), 1.0),
    };
    let share = number.parse::<f64>().ok().map(|number| number / scale);
    let share = share.filter(|share| *share > 0.0 && *share <= 1.0);
    share
        .map(Ratio::new)
        .ok_or_else(|| "must be a share of the clients, such as 5% or 0.05".to_owned())
}

#[cfg(test)]
mod tests {
    use super::parse_share;

    #[test]
    fn a_share_is_a_percentage_or_a_fraction() {
        for (text, want) in
            [("5%", Some(0.05)), ("0.05", Some(0.05)), (" 100 % ", Some(1.0)), ("1", Some(1.0))]
        {
            assert_eq!(parse_share(text).ok().map(|share| share.get()), want, "{text}");
        }
        for text in ["5", "0", "0%", "-1%", "101%", "x", "%", "NaN"] {
            assert!(parse_share(text).is_err(), "{text}");
        }
    }
}
