//! Arguments of `meridian traffic`.

use std::net::IpAddr;
use std::num::{NonZeroU16, NonZeroU64};

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand, ValueEnum};
use meridian_control_wire::traffic::{Cause, TopList};
use meridian_support::args::TrafficSource;

/// `meridian traffic`.
#[derive(Debug, Args)]
#[command(after_help = "\
These commands query the edges directly, and need a token with the scope operate.

Examples:
  meridian traffic misses
  meridian traffic top shop --by origin-time
  meridian traffic tail --status 5xx")]
pub(crate) struct TrafficArgs {
    #[command(subcommand)]
    pub(crate) command: TrafficCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TrafficCommand {
    /// Show why requests miss the cache, and which settings would help
    Misses {
        /// Print all advice and causes, with their numbers of requests
        #[arg(long)]
        details: bool,
        #[command(flatten)]
        source: TrafficSource,
    },
    /// List the top URLs, clients or user agents
    Top(TopArgs),
    /// Print the requests of all edges as they happen, until Ctrl-C
    Tail(TailArgs),
}

/// `meridian traffic top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// The list to show
    #[arg(long, value_enum, value_name = "LIST", default_value = "requests")]
    pub(crate) by: TopListArg,
    /// Number of rows
    #[arg(long, value_name = "N", default_value = "20")]
    pub(crate) rows: NonZeroU16,
    #[command(flatten)]
    pub(crate) source: TrafficSource,
}

/// `--by`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TopListArg {
    /// URLs by requests
    Requests,
    /// URLs by bytes sent
    Bytes,
    /// URLs by misses
    Misses,
    /// URLs by the total time of their misses
    OriginTime,
    /// URLs by 5xx responses
    Errors,
    /// Client addresses by requests
    Clients,
    /// User agents by requests
    UserAgents,
}

impl From<TopListArg> for TopList {
    fn from(list: TopListArg) -> Self {
        match list {
            TopListArg::Requests => Self::Requests,
            TopListArg::Bytes => Self::Bytes,
            TopListArg::Misses => Self::Misses,
            TopListArg::OriginTime => Self::OriginTime,
            TopListArg::Errors => Self::Errors,
            TopListArg::Clients => Self::Clients,
            TopListArg::UserAgents => Self::UserAgents,
        }
    }
}

/// `meridian traffic tail`.
#[derive(Debug, Args)]
pub(crate) struct TailArgs {
    /// Only this outcome, such as hit or uri-miss
    #[arg(long)]
    pub(crate) outcome: Option<String>,
    /// Only misses with this cause
    #[arg(long, value_parser = PossibleValuesParser::new(Cause::ALL.map(Cause::name)))]
    pub(crate) cause: Option<String>,
    /// Only this status or class, such as 404 or 5xx
    #[arg(long, value_parser = parse_status)]
    pub(crate) status: Option<String>,
    /// Only paths that start with this
    #[arg(long, value_name = "PREFIX", value_parser = parse_path)]
    pub(crate) path: Option<String>,
    /// Only this client
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) client: Option<IpAddr>,
    /// Stop after this many lines
    #[arg(long, value_name = "N")]
    pub(crate) lines: Option<NonZeroU64>,
    #[command(flatten)]
    pub(crate) source: TrafficSource,
}

fn parse_status(text: &str) -> Result<String, &'static str> {
    match text.as_bytes() {
        [b'1'..=b'5', b'0'..=b'9', b'0'..=b'9'] | [b'1'..=b'5', b'x', b'x'] => Ok(text.to_owned()),
        _ => Err("must be a status such as 404, or a class such as 5xx"),
    }
}

fn parse_path(text: &str) -> Result<String, &'static str> {
    if text.starts_with('/') && !text.contains('?') {
        Ok(text.to_owned())
    } else {
        Err("must be the start of a path without a query, such as /blog/")
    }
}
