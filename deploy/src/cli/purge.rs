//! Arguments of `meridian purge`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use meridian_config::units::HumanDuration;
use meridian_control_wire::wait::PurgeWait;
use meridian_support::args::{SingleEdgeArgs, TargetArgs};

/// `meridian purge`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(group(
    ArgGroup::new("selectors").multiple(true).required(true)
        .args(["paths", "urls", "list", "prefixes", "tags", "hosts", "all"])
))]
#[command(after_help = after_help())]
pub(crate) struct PurgeArgs {
    #[command(subcommand)]
    pub(crate) command: Option<PurgeCommand>,
    #[command(flatten)]
    pub(crate) order: PurgeRequestArgs,
}

/// The text after the options in `--help`.
fn after_help() -> String {
    let waits = PurgeWait::HELP.map(|(wait, meaning)| format!("  {wait:<12}{meaning}\n")).concat();
    format!("{SELECTORS}{waits}\n{OUTCOMES}")
}

const SELECTORS: &str = "\
Up to 1000 selectors form one purge, which each edge applies atomically. More are sent in batches.

A URL matches its exact query string, all variants and both schemes. A path without a host refers to
the default site; if there is none, to every site and query. A prefix matches the start of the path:
/img/ on every site, shop.example/img/ on one. A host matches its whole site. Paths need no
percent-encoding: '/über uns.html' works.

Tags come from the origin's Surrogate-Key, Cache-Tag, xkey and X-Cache-Tags headers.
They are case-sensitive, trimmed, at most 1024 bytes long, and read as UTF-8 or, failing that, as
ISO-8859-1. `meridian explain` lists a response's tags, including invalid ones.

--wait sets when the command returns:
";

const OUTCOMES: &str = "\
On a timeout, the command lists the edges that have not applied the purge and exits with 1. The
purge still takes effect. If the response is lost, the command retries until --timeout, and the purge
is applied only once.

Examples:
  meridian purge /index.html
  meridian purge '/blog/*'
  meridian purge --list urls.txt
  meridian purge --tag sale --tag 'new arrivals' --wait effective
  meridian purge --prefix shop.example/img/ --soft
  meridian purge --all --except-immutable --wait effective
  meridian purge /index.html --edge edge.toml
  meridian purge history";

#[derive(Debug, Subcommand)]
pub(crate) enum PurgeCommand {
    /// List past purges, who sent them, and which edges have applied them
    History(HistoryArgs),
}

#[derive(Debug, Args)]
pub(crate) struct PurgeRequestArgs {
    /// The same as --url, but refused if it may be the name of a list
    #[arg(value_name = "URL", value_parser = parse_path)]
    pub(crate) paths: Vec<String>,
    /// Purge a URL, or a path; with `*` or `.*`, the prefix before it
    #[arg(long = "url", value_name = "URL")]
    pub(crate) urls: Vec<String>,
    /// Purge the URLs in this file, or - for standard input: a manifest or sitemap, as for `seed`
    #[arg(long, value_name = "FILE")]
    pub(crate) list: Option<PathBuf>,
    /// Purge every URL whose path starts with this prefix
    #[arg(long = "prefix", value_name = "PREFIX")]
    pub(crate) prefixes: Vec<String>,
    /// Purge every response with this cache tag (surrogate key)
    #[arg(long = "tag", value_name = "TAG")]
    pub(crate) tags: Vec<String>,
    /// Limit the tags to the site with this name [default: all sites]
    #[arg(long, value_name = "NAME", requires = "tags")]
    pub(crate) site: Option<String>,
    /// Purge the whole site that has this host
    #[arg(long = "host", value_name = "HOST")]
    pub(crate) hosts: Vec<String>,
    /// Purge everything
    #[arg(long)]
    pub(crate) all: bool,
    /// Keep the files with `Cache-Control: immutable`; with --all, --host or --prefix
    #[arg(long)]
    pub(crate) except_immutable: bool,
    /// Soft purge: the responses expire, and can still be served stale
    #[arg(long)]
    pub(crate) soft: bool,
    /// Report how many responses were purged; each edge scans its whole cache twice
    #[arg(long, conflicts_with = "soft")]
    pub(crate) count: bool,
    /// Wait until these edges have applied the purge: none, quorum, region:R or effective (all)
    #[arg(long, value_name = "EDGES", default_value = "none")]
    pub(crate) wait: PurgeWait,
    /// Timeout of each batch, including retries
    #[arg(long, value_name = "TIME", default_value = "2s")]
    pub(crate) timeout: HumanDuration,
    /// Repeating the command with the same key does not purge again [default: random]
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,
    /// Go ahead even if it purges a whole site whose origin is down
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) single: SingleEdgeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// Parses a positional path. Rejects a word without `/`, `.` or `*`, which is more likely a
/// mistyped subcommand.
fn parse_path(text: &str) -> Result<String, String> {
    if text.contains(['/', '.', '*']) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "for a path write /{text}, and for a list of URLs --list {text}; the only command is `history`"
    ))
}

/// `meridian purge history`.
#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    /// List only purges after this position
    #[arg(long, value_name = "POSITION")]
    pub(crate) after: Option<String>,
    /// Number of recent purges to list; the newest comes last
    #[arg(long, value_name = "N", default_value = "20")]
    pub(crate) last: usize,
    #[command(flatten)]
    pub(crate) single: SingleEdgeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{PurgeArgs, PurgeCommand};

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        purge: PurgeArgs,
    }

    fn parse(words: &[&str]) -> Result<PurgeArgs, clap::Error> {
        Line::try_parse_from(["purge"].iter().chain(words)).map(|line| line.purge)
    }

    #[test]
    fn selectors_are_required_except_for_history() {
        let purge = parse(&["--tag", "a", "--url", "/b", "--tag", "c", "--soft"]).unwrap().order;
        assert_eq!((purge.tags, purge.urls), (vec!["a".into(), "c".into()], vec!["/b".into()]));
        assert!(purge.soft && !purge.all);
        let purge = parse(&["/a", "b.html", "--url", "/c"]).unwrap().order;
        assert_eq!((purge.paths.len(), purge.urls.len()), (2, 1));
        let history = parse(&["history", "--last", "3"]).unwrap();
        assert!(matches!(history.command, Some(PurgeCommand::History(args)) if args.last == 3));
        for words in [&["--soft"][..], &[], &["--tag"], &["--tag", "a", "history"], &["future"]] {
            assert!(parse(words).is_err(), "{words:?}");
        }
    }
}
