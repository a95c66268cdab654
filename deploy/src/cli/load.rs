//! Arguments of `meridian load`.

use std::num::{NonZeroU8, NonZeroU32, NonZeroU64, NonZeroUsize};
use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use meridian_config::places::parse_region;
use meridian_config::units::{ByteSize, HumanDuration, Region};
use meridian_control_wire::peers::MAX_PEERS;
use meridian_load::endpoint::Endpoint;
use meridian_load::options::{Alpha, OriginStatsUrl};
use meridian_load::plan::{MAX_REQUESTS, MemoryList, MemorySize};
use meridian_load::policies::Policy;
use meridian_load::region_shares::RegionShares;
use meridian_load::sizes::SizeDistribution;
use meridian_load::ttls::TtlDistribution;
use meridian_support::args::{TargetArgs, VisitArgs};

/// `meridian load`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = RUN_HELP)]
pub(crate) struct LoadArgs {
    #[command(subcommand)]
    pub(crate) command: Option<LoadCommand>,
    #[command(flatten)]
    pub(crate) run: LoadRunArgs,
}

const RUN_HELP: &str = "\
The hit ratio is measured by comparing the responses that clients received with those that the origin
sent. --details compares it with the Cache-Status headers and a simulation of the same requests.

With --visitors, each visitor starts at /, loads 5 pages with their styles, scripts and images, and
keeps its own cookies and browser cache. Visitors come through the front door. With --duration or
--requests, a new visitor replaces each one who leaves. These visitors run no scripts. With --visit,
they repeat the requests that a browser has recorded instead.

Without --visitors, --visit, --trace, --objects, --paths or --sitemap, the command requests all files that a
Meridian origin lists. In front of another server it requests the URLs that the edges have cached, or
else the pages of the site's sitemap. If it finds none, it sends visitors.

By default, each connection waits for a response before it sends the next request (closed loop),
which measures maximum throughput. With --rate or --speed, requests start on schedule and latency is
measured from the scheduled time (open loop), which shows what users would experience.

Examples:
  meridian load --visitors 20
  meridian load --visit visit.har --visitors 50 --header 'Cookie: consent=yes'
  meridian load --visitors 50 --duration 30s --min-hits 90% --max-errors 0% --max-p99 200ms
  meridian load --rate 5000 --duration 30s --warm-up 20000 --report load.html

  meridian load objects trace.csv --objects 10000 --sizes lognormal:median=13KiB,p99=270KiB
  meridian up --trace trace.csv          (in another terminal)
  meridian load --objects 10000 --alpha 0.8 --regions fra=2,iad=1 --once 10% --flash-crowd 50%
  meridian load --trace trace.csv --speed 10
  meridian load compare before.json after.json

Any HTTP cache, here nginx in front of a Meridian origin:
  meridian load --trace trace.csv --target http://127.0.0.1:8000 \\
    --origin-stats http://127.0.0.1:9070 --store 64MiB";

/// `meridian load objects|plan|compare`.
#[derive(Debug, Subcommand)]
pub(crate) enum LoadCommand {
    /// Write a list of synthetic objects for `meridian up --trace`
    Objects(LoadObjectsArgs),
    /// Predict the hit ratio of an access log, and recommend a TTL and a cache size
    Plan(Box<LoadPlanArgs>),
    /// Compare two JSON reports
    Compare(LoadCompareArgs),
}

/// `meridian load` without a subcommand.
#[derive(Debug, Args)]
pub(crate) struct LoadRunArgs {
    /// Browse the site with this many visitors at a time, each with its own cookies and browser cache
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = parse_visitors)]
    #[arg(conflicts_with_all = ["trace", "objects", "paths", "sitemap", "connections"])]
    pub(crate) visitors: Option<NonZeroU32>,
    #[command(flatten)]
    pub(crate) visit: VisitArgs,
    /// Replay this trace or access log; `meridian load plan --help` lists the formats
    #[arg(long, value_name = "FILE", conflicts_with_all = ["objects", "paths", "alpha", "sizes", "visits"])]
    pub(crate) trace: Option<PathBuf>,
    /// Request the numbered objects /o/1 to /o/N, with Zipf-distributed popularity
    #[arg(long, value_name = "N", conflicts_with_all = ["paths", "visits"], allow_negative_numbers = true)]
    pub(crate) objects: Option<NonZeroU64>,
    /// Request the paths in this list, table or sitemap, the most popular first
    #[arg(long, value_name = "FILE", conflicts_with = "visits")]
    pub(crate) paths: Option<PathBuf>,
    /// Request the pages of this sitemap, whose order is taken as their popularity
    #[arg(long, value_name = "URL|FILE", conflicts_with_all = ["trace", "objects", "paths", "visits"])]
    pub(crate) sitemap: Option<String>,
    /// Skew of the popularity: 0 for equal, 0.6 to 1.2 for typical web traffic [default: 0.9]
    #[arg(long, value_name = "A", allow_negative_numbers = true)]
    pub(crate) alpha: Option<Alpha>,
    /// Expected sizes of the numbered objects, as in `load objects`; other sizes count as errors
    #[arg(long, value_name = "SIZES", requires = "objects")]
    pub(crate) sizes: Option<SizeDistribution>,
    /// Number of requests; redirects add to those of a list [default: 100000, the whole trace, or one visit by each visitor]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub(crate) requests: Option<NonZeroU64>,
    /// Run for this time instead of a number of requests; a trace may end earlier
    #[arg(long, value_name = "TIME", conflicts_with_all = ["requests", "flash_crowd"])]
    pub(crate) duration: Option<HumanDuration>,
    /// Number of initial requests that warm the cache and are not measured [default: 0; for
    /// visitors with --min-hits or --max-p99, the whole run once]
    #[arg(long, value_name = "N")]
    pub(crate) warm_up: Option<u64>,
    #[command(flatten)]
    pub(crate) pace: PaceArgs,
    #[command(flatten)]
    pub(crate) mix: MixArgs,
    /// Connections per region, each with one request at a time
    #[arg(long, value_name = "N", default_value = "8")]
    pub(crate) connections: NonZeroU32,
    /// Use HTTP/2, with this many concurrent requests per connection
    #[arg(long, value_name = "STREAMS", num_args = 0..=1, default_missing_value = "10")]
    pub(crate) http2: Option<NonZeroU32>,
    /// Regions of the clients, with optional weights: `fra,iad` or `fra=2,iad=1` [default: all,
    /// equally]
    #[arg(long, value_name = "REGIONS")]
    pub(crate) regions: Option<String>,
    /// Random seed
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) seed: u64,
    /// Request timeout; slower requests count as errors
    #[arg(long, value_name = "TIME", default_value = "30s")]
    pub(crate) timeout: HumanDuration,
    /// Number of threads [default: one per CPU]
    #[arg(long, value_name = "N")]
    pub(crate) threads: Option<NonZeroUsize>,
    /// Also print each edge, byte hit ratios, all percentiles, predictions and the method
    #[arg(long)]
    pub(crate) details: bool,
    /// Also write an HTML report
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Write each second as a line of JSON to standard error, and stop when standard input closes: for the console
    #[arg(long, hide = true)]
    pub(crate) steps: bool,
    #[command(flatten)]
    pub(crate) thresholds: ThresholdArgs,
    #[command(flatten)]
    pub(crate) foreign: ExternalArgs,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

impl LoadRunArgs {
    /// The first given option that applies only to a list of URLs or a trace.
    pub(crate) fn find_list_option(&self) -> Option<&'static str> {
        let given = [
            ("--alpha", self.alpha.is_some()),
            ("--http2", self.http2.is_some()),
            ("--rate", self.pace.rate.is_some()),
            ("--once", self.mix.once > 0.0),
            ("--scan", self.mix.scan > 0.0),
            ("--private", self.mix.private > 0.0),
            ("--missing", self.mix.missing > 0.0),
            ("--flash-crowd", self.mix.flash_crowd > 0.0),
            ("--store", self.foreign.store.is_some()),
            ("--disk", self.foreign.disk.is_some()),
            ("--policy", self.foreign.policy.is_some()),
        ];
        given.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag))
    }
}

/// Each visitor has up to six connections to an edge.
const MAX_VISITORS: u32 = 10_000;

fn parse_visitors(text: &str) -> Result<NonZeroU32, String> {
    let count = text.parse().ok().filter(|count: &NonZeroU32| count.get() <= MAX_VISITORS);
    count.ok_or_else(|| format!("must be 1 to {MAX_VISITORS}"))
}

/// Limits for CI.
#[derive(Debug, Args)]
#[command(next_help_heading = "Thresholds (the exit code is 1 if one fails)")]
pub(crate) struct ThresholdArgs {
    /// Min hit ratio, such as 90%
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage)]
    pub(crate) min_hits: Option<f64>,
    /// Max share of failed requests, such as 0.1%
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage)]
    pub(crate) max_errors: Option<f64>,
    /// Max latency of 99 % of the successful requests, such as 200ms
    #[arg(long, value_name = "TIME")]
    pub(crate) max_p99: Option<HumanDuration>,
}

/// Timing of the requests.
#[derive(Debug, Args)]
#[command(next_help_heading = "Request rate")]
pub(crate) struct PaceArgs {
    /// Send this many requests per second at random times (open loop)
    #[arg(long, value_name = "N", conflicts_with_all = ["speed", "think"], allow_negative_numbers = true)]
    pub(crate) rate: Option<f64>,
    /// Vary the rate in a daily cycle of this length, starting at midnight
    #[arg(long, value_name = "TIME", requires = "rate")]
    pub(crate) day: Option<HumanDuration>,
    /// Replay a trace by its timestamps (`t`), at this multiple of real time
    #[arg(
        long,
        value_name = "X",
        requires = "trace",
        conflicts_with = "think",
        allow_negative_numbers = true
    )]
    pub(crate) speed: Option<f64>,
    /// Average think time between a response and the next request on a connection, or between the pages of a visitor
    #[arg(long, value_name = "TIME")]
    pub(crate) think: Option<HumanDuration>,
}

/// Requests besides those for popular objects.
#[derive(Debug, Args)]
#[command(next_help_heading = "Traffic mix (not with --trace)")]
pub(crate) struct MixArgs {
    /// Requests for unique URLs that are never repeated
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage, default_value = "0%")]
    pub(crate) once: f64,
    /// Requests of a crawler that fetches all objects in order
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage, default_value = "0%")]
    pub(crate) scan: f64,
    /// Requests for the uncacheable /private/1 to /private/100 (`load objects --private`)
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage, default_value = "0%")]
    pub(crate) private: f64,
    /// Requests for /missing/1 to /missing/1000, which should return 404
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage, default_value = "0%")]
    pub(crate) missing: f64,
    /// Requests for one uncached object, during the middle fifth of the run
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage, default_value = "0%")]
    pub(crate) flash_crowd: f64,
}

/// Options for other caches than a Meridian cluster.
#[derive(Debug, Args)]
#[command(next_help_heading = "Other caches")]
pub(crate) struct ExternalArgs {
    /// Send requests to these URLs instead of a cluster: `http://127.0.0.1:8000`, or
    /// `fra=http://...` for the clients of a region
    #[arg(long, value_name = "URLS", value_delimiter = ',', conflicts_with = "control")]
    pub(crate) target: Vec<ExternalTarget>,
    /// PEM file with the CAs to trust for https:// targets [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "target")]
    pub(crate) ca: Option<PathBuf>,
    /// Where to read the origin's request count: the admin listener of a Meridian origin, or
    /// nginx's `stub_status`
    #[arg(long, value_name = "URL", requires = "target")]
    pub(crate) origin_stats: Option<OriginStatsUrl>,
    /// The targets of each region are Meridian edges that act as one cache: send each request to any
    /// of them, and count a hit at the owner as a hit
    #[arg(long, requires = "target")]
    pub(crate) region_cache: bool,
    /// Host header to send [default: the host in the log, the cached URLs or the sitemap, or else the
    /// address of the local site or the target]
    #[arg(long, value_name = "HOST")]
    pub(crate) host: Option<String>,
    /// Memory cache size to assume in the prediction [default: that of the edges]
    #[arg(long, value_name = "SIZE")]
    pub(crate) store: Option<ByteSize>,
    /// Disk cache size to assume in the prediction [default: that of the edges]
    #[arg(long, value_name = "SIZE")]
    pub(crate) disk: Option<ByteSize>,
    /// Eviction policy to assume in the prediction [default: meridian; lru for other caches]
    #[arg(long, value_name = "NAME")]
    pub(crate) policy: Option<Policy>,
}

/// An external cache, and the region of its clients.
#[derive(Debug, Clone)]
pub(crate) struct ExternalTarget {
    pub(crate) region: Option<Region>,
    pub(crate) url: Endpoint,
}

impl FromStr for ExternalTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (region, url) = match text.split_once('=') {
            Some((region, url)) if !region.contains(':') => (Some(region), url),
            _ => (None, text),
        };
        let parse_region =
            |name: &str| parse_region(name).map_err(|rule| format!("region {name:?} {rule}"));
        Ok(Self { region: region.map(parse_region).transpose()?, url: url.parse()? })
    }
}

/// `meridian load compare`.
#[derive(Debug, Args)]
pub(crate) struct LoadCompareArgs {
    /// A report from `meridian load --json`, or - for standard input
    pub(crate) before: PathBuf,
    /// The report to compare it with
    pub(crate) after: PathBuf,
    /// Also write an HTML report
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `meridian load objects`.
#[derive(Debug, Args)]
pub(crate) struct LoadObjectsArgs {
    /// The file to write
    pub(crate) file: PathBuf,
    /// Use the objects of this trace or log, each with its largest size
    #[arg(long, value_name = "TRACE", conflicts_with_all = ["objects", "sizes", "lifetimes", "private"])]
    pub(crate) from: Option<PathBuf>,
    /// Number of objects
    #[arg(long, value_name = "N", default_value = "10000")]
    pub(crate) objects: NonZeroU64,
    /// Sizes: `13KiB`, `uniform:min=1KiB,max=1MiB`, `lognormal:median=13KiB,p99=270KiB`,
    /// `quantiles:FILE` (CSV with `quantile` from 0 to 1 and `size`), `trace:FILE` (as in a trace)
    #[arg(long, value_name = "SIZES", default_value = "lognormal:median=13KiB,p99=270KiB")]
    pub(crate) sizes: SizeDistribution,
    /// TTLs: `5m`, or several with weights, `30s=1,1h=4` [default: that of `up --ttl`, or 1d]
    #[arg(long, value_name = "LIFETIMES")]
    pub(crate) lifetimes: Option<TtlDistribution>,
    /// Include the private paths for `load --private`
    #[arg(long)]
    pub(crate) private: bool,
}

/// `meridian load plan`.
#[derive(Debug, Args)]
#[command(after_help = "\
A trace is a CSV file, separated by commas, semicolons, tabs or bars. Its header row names `key` (a
path or a number) and optionally `size` in bytes, `host`, `client`, `region`, `t` in seconds and
`lifetime` (the TTL). These access logs work too:

  nginx, Apache     Common or Combined Log Format
  nginx, Caddy      one JSON object per line
  Cloudflare        Logpush, as JSON
  Fastly            JSON with the default field names
  HAProxy, AWS ALB  as they are written
  CloudFront, IIS   with a `#Fields:` line
  Meridian          an edge's [access_log]
  exported          a table with `url` or `path`, and `host`, `status`, `method`, `bytes`

Files can be gzipped. If they contain no sizes, the cache size is a number of objects.

A request is a hit if its response is cached and still fresh. The origin's TTL is the `lifetime` in
the trace, or else --ttl; the rules of --site apply on top. Without any of them nothing expires.

The cache size covers the bodies plus --overhead for each. Eviction policies: lru (nginx, Varnish),
sieve, s3-fifo, tiny-lfu (moka), w-tiny-lfu (Caffeine), lfu, gdsf, meridian. `bound` is the upper
limit for any policy, even one that knows all future requests.

Examples:
  meridian load plan /var/log/nginx/access.log* --ttl 10m
  meridian load plan access.log --site site.toml --memory 1GiB
  zstd -dc access.log.zst | meridian load plan -
  meridian load plan requests.csv --memory 64MiB,256MiB,1GiB --hit-ratio 95%
  meridian load plan requests.csv --memory 256MiB --disk 1GiB,10GiB,100GiB
  meridian load plan requests.csv --memory 256MiB --edges 4
  meridian load plan requests.csv --regions fra=2,iad=1 --shield 4GiB --report plan.html")]
pub(crate) struct LoadPlanArgs {
    /// A trace, or log files in any order, or - for standard input
    #[arg(required = true)]
    pub(crate) trace: Vec<PathBuf>,
    /// TTL that the origin sends, for requests without a `lifetime` in the trace
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub(crate) ttl: Option<HumanDuration>,
    /// Apply the cache keys, TTLs and bypass rules of this site file
    #[arg(long, value_name = "FILE")]
    pub(crate) site: Option<PathBuf>,
    /// Memory cache sizes to simulate, in bytes or as a percentage of all objects; the answer is for
    /// the first [default: 256MiB, and a table up to the size of all objects]
    #[arg(long, value_name = "SIZES", allow_negative_numbers = true)]
    pub(crate) memory: Vec<MemoryList>,
    /// Compare all eviction policies and the upper bound
    #[arg(long, conflicts_with = "policy")]
    pub(crate) all_policies: bool,
    /// Compare these eviction policies [default: meridian; all for --json and --report]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) policy: Vec<Policy>,
    /// Report the memory needed for this request hit ratio [default: 90% for --json]
    #[arg(long, value_name = "SHARE", value_parser = parse_percentage)]
    pub(crate) hit_ratio: Option<f64>,
    /// Spread the clients over regions with one cache each: `fra,iad` or `fra=2,iad=1` [default:
    /// the regions in the trace, or a single cache]
    #[arg(long, value_name = "REGIONS", value_parser = parse_region_shares)]
    pub(crate) regions: Option<RegionShares>,
    /// Edges in each region, which act as one cache; --memory and --disk are per edge
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_edge_count)]
    pub(crate) edges: NonZeroU8,
    /// Add an origin shield with this much memory
    #[arg(long, value_name = "SIZE")]
    pub(crate) shield: Option<MemorySize>,
    /// Also simulate disk caches of these sizes on each Meridian edge
    #[arg(long, value_name = "SIZES", allow_negative_numbers = true)]
    pub(crate) disk: Vec<MemoryList>,
    /// Size to assume for objects that have none in the trace
    #[arg(long, value_name = "SIZE")]
    pub(crate) size: Option<ByteSize>,
    /// Memory per object in addition to its body
    #[arg(long, value_name = "SIZE", default_value = "0B")]
    pub(crate) overhead: ByteSize,
    /// Sample the objects if the trace has more requests than this
    #[arg(long, value_name = "N", default_value_t = default_max_requests())]
    pub(crate) most: NonZeroUsize,
    /// Also print causes of misses, bytes, each region, what was read and the assumptions
    #[arg(long)]
    pub(crate) details: bool,
    /// Also write an HTML report
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

impl LoadPlanArgs {
    /// Whether the text output has a column for each eviction policy.
    pub(crate) fn lists_policies(&self) -> bool {
        self.all_policies || !self.policy.is_empty()
    }
}

fn parse_ttl(text: &str) -> Result<HumanDuration, String> {
    let ttl: HumanDuration = text.parse()?;
    let is_whole = ttl.get().subsec_nanos() == 0;
    is_whole.then_some(ttl).ok_or_else(|| "max-age is a whole number of seconds".to_owned())
}

fn parse_edge_count(text: &str) -> Result<NonZeroU8, String> {
    let count =
        text.parse::<NonZeroU8>().ok().filter(|count| usize::from(count.get()) <= MAX_PEERS);
    count.ok_or_else(|| format!("a region cache has 1 to {MAX_PEERS} edges"))
}

fn default_max_requests() -> NonZeroUsize {
    NonZeroUsize::new(MAX_REQUESTS).unwrap_or(NonZeroUsize::MIN)
}

/// Parses a share such as `90%` or `0.9`.
pub(super) fn parse_percentage(text: &str) -> Result<f64, String> {
    let (number, unit) = text.strip_suffix('%').map_or((text, 1.0), |number| (number, 100.0));
    let share = number.trim().parse::<f64>().ok().map(|number| number / unit);
    let share = share.filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| format!("{text:?} is not a share such as 90%"))
}

/// Parses regions with optional weights: `fra,iad` or `fra=2,iad=1`.
pub(crate) fn parse_region_shares(text: &str) -> Result<RegionShares, String> {
    let shares: Vec<String> = text
        .split(',')
        .map(|part| if part.contains('=') { part.to_owned() } else { format!("{part}=1") })
        .collect();
    shares.join(",").parse()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{parse_percentage, parse_region_shares};
    use crate::cli::Cli;

    #[test]
    fn rejects_options_that_conflict() {
        let parse = |words: &[&str]| Cli::try_parse_from(["meridian"].iter().chain(words));
        assert!(parse(&["load", "--requests", "7"]).is_ok());
        assert!(parse(&["load", "--trace", "t.csv", "--objects", "5"]).is_err());
        assert!(parse(&["load", "--sizes", "13KiB"]).is_err(), "sizes of what?");
        assert!(parse(&["up", "site", "--trace", "t.csv"]).is_err());
    }

    #[test]
    fn weights_of_regions_are_optional() {
        assert_eq!(parse_region_shares("fra,iad=3").unwrap(), "fra=1,iad=3".parse().unwrap());
        assert!(parse_region_shares("").is_err() && parse_region_shares("fra,fra").is_err());
    }

    #[test]
    fn a_share_is_a_percentage_or_a_number() {
        assert_eq!((parse_percentage("90%"), parse_percentage("0.5")), (Ok(0.9), Ok(0.5)));
        assert!(parse_percentage("101%").is_err() && parse_percentage("many").is_err());
    }
}
