//! Arguments of `meridian seed`.

use std::num::NonZeroU32;
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use meridian_config::places::parse_region;
use meridian_config::units::{HumanDuration, Region};
use meridian_control_wire::seed::{MAX_OUTAGE_SECONDS, RATES};
use meridian_support::args::{SingleEdgeArgs, TargetArgs, VisitArgs};

/// `meridian seed`.
#[derive(Debug, Args)]
#[command(group(
    ArgGroup::new("what").multiple(true).required(true)
        .args(["urls", "manifest", "sitemap", "prefix", "crawl", "visits", "push", "show", "cancel", "list"])
))]
#[command(group(ArgGroup::new("download").multiple(true).args(["sitemap", "crawl", "visits"])))]
#[command(after_help = "\
Each edge fetches the URLs in every encoding that clients accept, through its shield if it has one,
and hashes the cached bodies. The command waits until all edges have them, and exits with 1 if any
are missing. Responses that are already cached and fresh are fetched again only with --refresh.

--for-outage keeps what a visitor without cookies gets, whatever its headers say, and serves it only
while the origin fails. Repeat it to replace the copies.

If responses vary by language, browser or cookie, name your visitors with --visit or --header. A seed
is stored, so it takes no credentials, apart from the site's harmless and keyed cookies.

A URL is a path on the default site, or `http://host/path`. A manifest has one URL per line,
optionally followed by the SHA-256 and the size of its body. The output of sha256sum and a CSV file
with a `url` column work too. Manifests and sitemaps can be gzipped.

The origin sets the TTL; with --push, --ttl does. --pin protects responses from eviction from memory.

Examples:
  meridian seed / /styles.css
  meridian seed --crawl
  meridian seed --crawl --for-outage 7d --rate 5
  meridian seed --visit visit.har --header 'Cookie: currency=eur'
  meridian seed /prices --refresh --edge 127.0.0.1:9081
  meridian seed --crawl https://shop.example/ --max-pages 1000
  meridian seed --prefix /img/ --region fra --pin 2h
  (cd public && find . -type f | xargs sha256sum) | meridian seed --manifest -
  meridian seed --sitemap http://127.0.0.1:8000/sitemap.xml
  meridian seed --push launch/ --pin 2h
  meridian seed --list")]
pub(crate) struct SeedArgs {
    /// URLs to fetch; a path with a trailing `*` is the same as --prefix
    #[arg(value_name = "URL")]
    pub(crate) urls: Vec<String>,
    /// Fetch the URLs in this file, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) manifest: Option<PathBuf>,
    /// Fetch the pages in this sitemap
    #[arg(long, value_name = "FILE|URL")]
    pub(crate) sitemap: Option<String>,
    /// Start at these URLs, or else at /, follow the links on their site, and fetch each page with
    /// its assets
    #[arg(long, conflicts_with = "manifest")]
    pub(crate) crawl: bool,
    /// Max pages that --crawl requests of each host; their assets do not count
    #[arg(long, value_name = "N", default_value = "200", requires = "crawl")]
    pub(crate) max_pages: NonZeroU32,
    #[command(flatten)]
    pub(crate) visit: VisitArgs,
    /// PEM file with the CAs to trust for an https:// sitemap, crawl or visit [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "download")]
    pub(crate) ca: Option<PathBuf>,
    /// Fetch all paths with this prefix that the local CDN's origin lists
    #[arg(long, value_name = "PATH")]
    pub(crate) prefix: Option<String>,
    /// Upload the files in DIR to the edges, for content that the origin does not have yet.
    /// Relative paths become URLs; index.html gets the URL of its directory
    #[arg(long, value_name = "DIR",
        conflicts_with_all = ["urls", "manifest", "sitemap", "prefix", "crawl", "idempotency_key", "no_wait",
            "for_outage", "refresh", "rate", "visits", "headers"])]
    pub(crate) push: Option<PathBuf>,
    /// TTL of the files uploaded with --push
    #[arg(long, value_name = "TIME", default_value = "1d", requires = "push")]
    pub(crate) ttl: HumanDuration,
    /// Keep a copy of each public response for an outage, for this time: `7d`
    #[arg(long, value_name = "TIME", value_parser = parse_outage_time)]
    pub(crate) for_outage: Option<HumanDuration>,
    /// Replace fresh responses too; each is served until the new one is cached
    #[arg(long)]
    pub(crate) refresh: bool,
    /// Max requests per second to the origin, of all edges together [default: each edge's `seeding.rate`]
    #[arg(long, value_name = "N", value_parser = parse_rate)]
    pub(crate) rate: Option<f64>,
    /// Seed only the edges of this region; repeatable [default: all]
    #[arg(long = "region", value_name = "REGION", value_delimiter = ',', value_parser = parse_region)]
    pub(crate) regions: Vec<Region>,
    /// Pin the responses for a duration or until a time: `2h`, `2026-12-24T08:00:00Z`
    #[arg(long, value_name = "TIME")]
    pub(crate) pin: Option<String>,
    /// Repeating the command with the same key does not start another seed [default: random]
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,
    /// Return as soon as the seed is accepted
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Show the progress of an earlier seed; separate the IDs of a large one with commas
    #[arg(long, value_name = "ID", conflicts_with_all = NEW_SEED_ARGS)]
    pub(crate) show: Option<String>,
    /// Cancel a seed; responses that are already cached are kept
    #[arg(long, value_name = "ID", conflicts_with_all = NEW_SEED_ARGS)]
    pub(crate) cancel: Option<String>,
    /// List recent seeds
    #[arg(long, conflicts_with_all = NEW_SEED_ARGS)]
    pub(crate) list: bool,
    #[command(flatten)]
    pub(crate) single: SingleEdgeArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// Arguments that only apply to new seeds.
const NEW_SEED_ARGS: [&str; 14] = [
    "urls",
    "manifest",
    "sitemap",
    "prefix",
    "crawl",
    "push",
    "regions",
    "pin",
    "idempotency_key",
    "for_outage",
    "refresh",
    "rate",
    "visits",
    "headers",
];

fn parse_outage_time(text: &str) -> Result<HumanDuration, String> {
    let time = text.parse::<HumanDuration>().map_err(|error| error.to_string())?;
    if !(1..=MAX_OUTAGE_SECONDS).contains(&time.get().as_secs()) {
        return Err(format!("must be 1s to {}", HumanDuration::secs(MAX_OUTAGE_SECONDS)));
    }
    Ok(time)
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| RATES.contains(rate));
    rate.ok_or_else(|| format!("must be a number from {} to {}", RATES.start(), RATES.end()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::SeedArgs;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        seed: SeedArgs,
    }

    #[test]
    fn new_seeds_need_urls_and_queries_none() {
        let parse = |line: &str| Line::try_parse_from(["seed"].into_iter().chain(line.split(' ')));
        for line in ["/a /b --region fra,nrt", "--manifest - --pin 2h", "--prefix / /a", "--list"] {
            assert!(parse(line).is_ok(), "{line}");
        }
        for line in ["--pin 2h", "--list /a", "--cancel x --show y --pin 2h", "--region Fra! /a"] {
            assert!(parse(line).is_err(), "{line}");
        }
        for line in ["--crawl", "--crawl /a --max-pages 5 --ca a", "--crawl --sitemap a"] {
            assert!(parse(line).is_ok(), "{line}");
        }
        for line in ["/a --max-pages 5", "/a --ca a", "--crawl --list", "--crawl --manifest a"] {
            assert!(parse(line).is_err(), "{line}");
        }
        assert_eq!(parse("/a --region fra,nrt --region iad").unwrap().seed.regions.len(), 3);
    }
}
