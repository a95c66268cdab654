//! The validated arguments of `up`.
//!
//! # Invariants
//! - An [`Options`] value is consistent: every region is known, and the site exists.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use meridian_config::control::consistency::Consistency;
use meridian_config::edge::access_log::Format as LogFormat;
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::edge::s3::S3;
use meridian_config::edge::{Profile, Site};
use meridian_config::loopback::is_address;
use meridian_config::network::Network;
use meridian_config::origin_url::OriginRef;
use meridian_config::places::{Place, parse_place, places};
use meridian_config::preset::Preset;
use meridian_config::shared::Level;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_origin_trace::reader::Reader;
use meridian_support::error::CommandError;
use meridian_support::function_module::check_module_file;
use meridian_support::output::Format;
use meridian_support::web_server::WebServer;
use toml::Table;

use crate::args::{ConsoleListen, DiskArg, ProfileArg, RttArg, UpArgs, YesNo};
use crate::error::UpError;
use crate::options::bucket::read_bucket;
use crate::options::settings::{ControlSettings, read_origin_settings};
use crate::saved_options::SavedOptions;
use crate::watched_site::WatchedSite;

/// More control replicas would only make commits slower.
const MAX_REPLICAS: u16 = 7;

/// The default format of the access log. It starts with the time, by which `meridian logs` merges.
const ACCESS_LOG_FORMAT: &str =
    "{timestamp} {client} \"{method} {path}\" {status} {outcome} {bytes} {duration}";

#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// The regions of the edges. The origin is in the first one. Never empty.
    pub(crate) regions: Vec<&'static Place>,
    /// Edges per region.
    pub(crate) edges_per_region: u16,
    /// Limit of edges in all regions.
    pub(crate) max_edges: u16,
    /// Number of control replicas.
    pub(crate) replicas: u16,
    /// Behaviour of replicas that cannot reach each other.
    pub(crate) consistency: Consistency,
    /// The source of the site's content.
    pub(crate) site: SiteSource,
    /// The site file, if SITE is one. `site` is then its first origin.
    pub(crate) site_file: Option<WatchedSite>,
    /// The bucket, if SITE is one. `site` is then its endpoint.
    pub(crate) bucket: Option<S3>,
    /// The networks in which origins of sites from the control plane may be.
    pub(crate) origin_networks: Vec<OriginNetwork>,
    /// The cache defaults of the site.
    pub(crate) profile: Profile,
    /// The port of the front door; 0 is any free one.
    pub(crate) port: u16,
    /// Whether the site's main address has the fixed port, not the one that follows the nodes.
    pub(crate) has_fixed_port: bool,
    /// The IP address on which the site is exposed to the network, if any.
    pub(crate) listen: Option<IpAddr>,
    /// Where the console listens.
    pub(crate) console: ConsoleListen,
    /// The directory of the cluster, as given.
    pub(crate) dir: PathBuf,
    /// Whether to keep the data of an earlier run.
    pub(crate) start: StartMode,
    /// Memory cache size of each edge, unless it is the default.
    pub(crate) capacity: Option<ByteSize>,
    /// Disk cache size of each edge, if edges have one.
    pub(crate) disk: Option<ByteSize>,
    /// A module that handles all requests, as an absolute path.
    pub(crate) function: Option<PathBuf>,
    /// Settings of the origin in the configuration of every edge, without its name and address.
    pub(crate) origin_settings: Table,
    /// Overrides for the configuration of every control replica.
    pub(crate) control_settings: Option<ControlSettings>,
    /// Whether the client's `Host` is forwarded to the origin.
    pub(crate) preserve_host: bool,
    /// The trace has several hosts, each with its own objects.
    pub(crate) separates_hosts: bool,
    pub(crate) preset: Option<Preset>,
    /// An earlier run has stored the site without `preset`, which edges must then report.
    pub(crate) is_preset_ignored: bool,
    /// Proxies in front of the CDN whose forwarding headers are trusted.
    pub(crate) trusted_proxies: Vec<Network>,
    /// The type of links.
    pub(crate) links: LinkMode,
    /// The log level of the nodes.
    pub(crate) level: Level,
    /// The format of the edges' access logs, unless they are off.
    pub(crate) access_log: Option<LogFormat>,
    /// TTL of the objects of a trace.
    pub(crate) ttl: Option<HumanDuration>,
    /// The region whose edges are shields.
    pub(crate) shield: Option<&'static Place>,
    /// Whether the edges of a region act as one cache, if a flag or the last run decides that.
    pub(crate) region_cache: Option<bool>,
    /// The output format.
    pub(crate) format: Format,
    /// It runs in the background.
    pub(crate) is_detached: bool,
}

/// How nodes reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkMode {
    /// Directly.
    Direct,
    /// Through link proxies without an initial delay.
    NoDelay,
    /// Through link proxies that delay by the distance between regions.
    RealRtt,
}

/// Whether to keep the data of an earlier run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartMode {
    Continue,
    Fresh,
}

/// The source of the site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SiteSource {
    /// The built-in sample.
    Sample,
    /// A directory of files, as an absolute path.
    Dir(PathBuf),
    /// The synthetic objects of a trace, as an absolute path.
    Trace(PathBuf),
    /// An external web server.
    Server(WebServer),
}

impl SiteSource {
    /// Rejects a site file that would get the sample in place of its own origin.
    pub(crate) fn check_origin(&self, site: &Site, file: &Path) -> Result<(), UpError> {
        let is_undefined =
            |origin: &OriginRef| origin.as_str() == "origin-1" && site.find_url(origin).is_none();
        if *self != Self::Sample || !site.ordered_origins().into_iter().any(is_undefined) {
            return Ok(());
        }
        let rule = "origin-1 has no address: replace it by a URL such as \"http://127.0.0.1:8000\", \
                    or by a directory. Or start `meridian up` as before, and apply the file with \
                    `meridian site put`";
        Err(UpError::Site { site: file.display().to_string(), rule: rule.to_owned() })
    }

    /// Whether it is a web server that fails now. This sends it a request.
    pub(crate) async fn is_failing(&self) -> bool {
        let Self::Server(server) = self else { return false };
        server.is_failing().await
    }
}

impl Options {
    /// Validates `args`.
    pub(crate) fn from_args(args: &UpArgs) -> Result<Self, CommandError> {
        let regions = parse_regions(&args.regions)?;
        let total = regions.len() * usize::from(args.edges.get());
        if total > usize::from(args.max_edges.get()) {
            let text = format!("{total} edges are too many: --max-edges is {}", args.max_edges);
            return Err(UpError::Option(text).into());
        }
        if args.replicas.get() > MAX_REPLICAS {
            let text = format!("--replicas {}: at most {MAX_REPLICAS}", args.replicas);
            return Err(UpError::Option(text).into());
        }
        let bucket = read_bucket(args)?;
        let (mut site, site_file) = match &bucket {
            Some(bucket) => (parse_server(bucket.endpoint.as_str())?, None),
            None => read_site(args)?,
        };
        check_outside_site(&args.dir, &site)?;
        for root in site_file.iter().flat_map(|file| file.loaded.site.list_directories()) {
            check_outside_site(&args.dir, &SiteSource::Dir(root.to_owned()))?;
        }
        let mut origin_settings =
            args.origin_settings.as_deref().map_or(Ok(Table::new()), read_origin_settings)?;
        apply_tls_options(&mut site, &mut origin_settings, args.origin_ca.as_deref())?;
        let control_settings = args.control_settings.as_deref().map(ControlSettings::read);
        let shield = args.shield.as_deref().map(|code| parse_shield(code, &regions)).transpose()?;
        Ok(Self {
            preserve_host: match (args.preserve_host, &site) {
                (Some(flag), _) => flag == YesNo::Yes,
                // Preserve `Host` by default for a server at an IP address or `localhost`: clients
                // use another address, and applications compare `Host` with that one.
                (None, SiteSource::Server(server)) => {
                    bucket.is_none() && is_address(server.address.as_str())
                }
                (None, SiteSource::Sample | SiteSource::Dir(_) | SiteSource::Trace(_)) => false,
            },
            separates_hosts: args.preserve_host != Some(YesNo::No)
                && args.trace.as_deref().is_some_and(has_several_hosts),
            preset: args.preset,
            is_preset_ignored: false,
            trusted_proxies: args.trust_proxy.clone(),
            regions,
            ttl: args.ttl,
            shield,
            region_cache: args.region_cache.map(|flag| flag == YesNo::Yes),
            edges_per_region: args.edges.get(),
            max_edges: args.max_edges.get(),
            replicas: args.replicas.get(),
            consistency: args.consistency,
            site,
            site_file,
            bucket: bucket.map(|bucket| bucket.settings),
            origin_networks: args.origin_networks.clone(),
            profile: match args.profile {
                ProfileArg::Cdn => Profile::Cdn,
                ProfileArg::Rfc => Profile::Rfc,
            },
            port: args.port,
            has_fixed_port: true,
            listen: args.listen,
            console: args.console.unwrap_or_default(),
            dir: args.dir.clone(),
            start: if args.fresh { StartMode::Fresh } else { StartMode::Continue },
            capacity: args.capacity,
            disk: match args.disk {
                Some(DiskArg::Off) => None,
                Some(DiskArg::Size(size)) => Some(size),
                // These options are for measuring a given memory size, so there is no disk cache.
                None if args.trace.is_some() || args.capacity.is_some() => None,
                None => Some(ByteSize::gib(1)),
            },
            function: args.function.as_deref().map(check_module_file).transpose()?,
            origin_settings,
            control_settings: control_settings.transpose()?,
            links: link_mode(args)?,
            level: args.log.level(),
            access_log: parse_access_log(args)?,
            format: Format::from_flag(args.json),
            is_detached: args.detached,
        })
    }

    /// The port of the site that depends on no other option. The ports above `--port` belong to the
    /// nodes.
    pub(crate) fn fixed_port(&self) -> Option<u16> {
        self.port.checked_sub(1).filter(|port| *port > 0)
    }

    /// Keeps the site's address of `last`, if that run had the same options but no fixed port. An
    /// application that has stored that address would redirect in a loop if it got another `Host`.
    pub(crate) fn keep_site_address(&mut self, last: &SavedOptions) {
        let is_same = last.differences(&self.to_saved()).is_empty();
        self.has_fixed_port = last.has_fixed_port || !is_same || !self.preserve_host;
    }

    /// Keeps the directory of `last` behind `origin-1`, if the site file names it. A site that
    /// `site put` has stored in that run would otherwise get the sample.
    pub(crate) fn keep_directory(&mut self, last: &SavedOptions) {
        let Some(root) = last.site.strip_prefix("folder ").map(Path::new) else { return };
        let mut roots = self.site_file.iter().flat_map(|file| file.loaded.site.list_directories());
        if self.site == SiteSource::Sample && roots.any(|path| path == root) {
            self.site = SiteSource::Dir(root.to_owned());
        }
    }

    pub(crate) fn has_region_cache(&self) -> bool {
        self.region_cache.unwrap_or(true)
    }

    /// The options to save for comparison with the next run in this directory.
    pub(crate) fn to_saved(&self) -> SavedOptions {
        SavedOptions {
            version: SavedOptions::VERSION,
            has_fixed_port: self.has_fixed_port,
            region_cache: self.has_region_cache(),
            regions: self.regions.iter().map(|place| place.code.to_owned()).collect(),
            edges: self.edges_per_region,
            replicas: self.replicas,
            consistency: self.consistency.to_string(),
            profile: match self.profile {
                Profile::Cdn => "cdn".to_owned(),
                Profile::Rfc => "rfc".to_owned(),
            },
            site: match &self.site {
                SiteSource::Sample => "the built-in sample".to_owned(),
                SiteSource::Dir(path) => {
                    format!("folder {}", path.canonicalize().as_ref().unwrap_or(path).display())
                }
                SiteSource::Trace(path) => format!("trace {}", path.display()),
                SiteSource::Server(server) => match &self.bucket {
                    Some(s3 @ S3 { bucket: Some(name), .. }) => {
                        format!("s3://{name}/{} at {server}", s3.directory())
                    }
                    _ => server.to_string(),
                },
            },
        }
    }
}

fn read_site(args: &UpArgs) -> Result<(SiteSource, Option<WatchedSite>), CommandError> {
    let is_file = |text: &str| {
        text.to_ascii_lowercase().ends_with(".toml")
            && !text.contains("://")
            && !Path::new(text).is_dir()
    };
    Ok(match (&args.trace, &args.site) {
        (Some(file), _) => (SiteSource::Trace(resolve_trace(file)?), None),
        (None, Some(text)) if is_file(text) => {
            let file = WatchedSite::load(
                Path::new(text),
                args.preserve_host.map(|flag| flag == YesNo::Yes),
            )?;
            let source = find_first_origin(&file);
            source.check_origin(&file.loaded.site, &file.path)?;
            (source, Some(file))
        }
        (None, Some(text)) => (parse_site_arg(text)?, None),
        (None, None) => (SiteSource::Sample, None),
    })
}

/// Chooses `origin-1`: the file's first origin if that has an address, so that it gets a link, and
/// otherwise the sample site, which the file cannot use.
fn find_first_origin(file: &WatchedSite) -> SiteSource {
    let site = &file.loaded.site;
    let url = site.find_main_origin().and_then(|origin| site.find_url(origin));
    let server = url.and_then(|url| {
        let scheme = url.as_str().split(':').next()?;
        WebServer::parse(&format!("{scheme}://{}", url.address)).ok()
    });
    server.map_or(SiteSource::Sample, SiteSource::Server)
}

/// Moves the TLS settings from `settings` and `--origin-ca` to the site's HTTPS server.
fn apply_tls_options(
    site: &mut SiteSource,
    settings: &mut Table,
    ca: Option<&Path>,
) -> Result<(), UpError> {
    if matches!(site, SiteSource::Server(server) if server.h2c) {
        settings.insert("h2c".to_owned(), true.into());
    }
    let tls = settings.remove("tls");
    let server = match site {
        SiteSource::Server(server) if server.tls.is_some() => server,
        _ if tls.is_none() && ca.is_none() => return Ok(()),
        _ => {
            let text = "--origin-ca, and tls in --origin-settings, need an https:// URL as SITE";
            return Err(UpError::Option(text.to_owned()));
        }
    };
    if let Some(tls) = tls {
        server
            .enable_tls(tls.try_into().map_err(|error| UpError::Option(format!("tls: {error}")))?);
    }
    ca.map_or(Ok(()), |file| server.set_ca_file(file)).map_err(UpError::Option)
}

fn parse_access_log(args: &UpArgs) -> Result<Option<LogFormat>, UpError> {
    let text = match args.access_log.as_deref() {
        Some("off") => return Ok(None),
        Some(text) => text,
        // These options are for load tests, which a log would slow down.
        None if args.trace.is_some() || args.capacity.is_some() => return Ok(None),
        None => ACCESS_LOG_FORMAT,
    };
    let invalid = |rule| UpError::Option(format!("--access-log {text:?} {rule}; or use off"));
    text.parse().map(Some).map_err(invalid)
}

fn link_mode(args: &UpArgs) -> Result<LinkMode, UpError> {
    match (args.direct, args.rtt) {
        (true, RttArg::None) => Ok(LinkMode::Direct),
        (false, RttArg::None) => Ok(LinkMode::NoDelay),
        (false, RttArg::Real) => Ok(LinkMode::RealRtt),
        (true, RttArg::Real) => {
            let text = "--rtt real needs links that --direct omits: use only one of them";
            Err(UpError::Option(text.to_owned()))
        }
    }
}

/// Rejects a cluster directory inside the site, which would publish its token. The default name is
/// safe, since origins serve no files below it.
fn check_outside_site(dir: &Path, site: &SiteSource) -> Result<(), UpError> {
    let SiteSource::Dir(root) = site else { return Ok(()) };
    // The directory may not exist yet, so use its nearest existing parent.
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let real = dir.ancestors().find_map(|ancestor| {
        Some(ancestor.canonicalize().ok()?.join(dir.strip_prefix(ancestor).ok()?))
    });
    let real = real.unwrap_or(dir);
    let Ok(inside) = real.strip_prefix(root.canonicalize().as_ref().unwrap_or(root)) else {
        return Ok(());
    };
    if inside.iter().any(|name| name.as_encoded_bytes().starts_with(b".meridian")) {
        return Ok(());
    }
    Err(UpError::Option(format!(
        "--dir {} is inside the site {}, which would publish its token: choose another directory",
        real.display(),
        root.display()
    )))
}

fn parse_regions(codes: &[String]) -> Result<Vec<&'static Place>, UpError> {
    let mut found: Vec<&'static Place> = Vec::new();
    for code in codes {
        let Some(place) = parse_place(code) else {
            let text = format!(
                "--regions: {code:?} is not a known region; similar: {}",
                suggest_places(code)
            );
            return Err(UpError::Option(text));
        };
        if found.contains(&place) {
            return Err(UpError::Option(format!("--regions: {code} is named twice")));
        }
        found.push(place);
    }
    Ok(found)
}

/// Parses `--shield`. The region must have edges, and must not be the only region.
fn parse_shield(code: &str, regions: &[&'static Place]) -> Result<&'static Place, UpError> {
    let found = parse_place(code).and_then(|named| regions.iter().find(|place| **place == named));
    let named = || regions.iter().map(|place| place.code).collect::<Vec<_>>().join(", ");
    match (found, regions.len()) {
        (Some(_), 1) => {
            let text = format!("--shield {code}: there is no other region that could use it");
            Err(UpError::Option(text))
        }
        (Some(place), _) => Ok(place),
        (None, _) => {
            let text = format!("--shield {code:?} is not a region with edges: {}", named());
            Err(UpError::Option(text))
        }
    }
}

/// Places with a code or city similar to `text`.
fn suggest_places(text: &str) -> String {
    let text = text.to_lowercase();
    let similarity = |place: &Place| {
        let city = strsim::jaro_winkler(&text, &place.city.to_lowercase());
        // Allows one wrong letter in a code, and also in the name of a city.
        strsim::jaro_winkler(&text, place.code).max(city)
    };
    let mut all: Vec<&Place> = places().iter().collect();
    all.sort_by(|a, b| similarity(b).total_cmp(&similarity(a)));
    let list = all.iter().take(3).map(|place| format!("{} ({})", place.code, place.city));
    list.collect::<Vec<_>>().join(", ")
}

/// Parses SITE as a directory, or as the URL of a web server.
fn parse_site_arg(text: &str) -> Result<SiteSource, CommandError> {
    if text.contains("://") {
        return parse_server(text);
    }
    let invalid = |rule: String| UpError::Site { site: text.to_owned(), rule };
    let path = fs::canonicalize(text).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => {
            invalid(format!("the directory does not exist{}", url_hint(text)))
        }
        _ => invalid(format!("cannot open it: {error}")),
    })?;
    if !path.is_dir() {
        let rule = "is not a directory; use the directory that contains it";
        return Err(invalid(rule.to_owned()).into());
    }
    fs::read_dir(&path).map_err(|error| invalid(format!("cannot list it: {error}")))?;
    // A deployment may switch a link, so the origin has to follow it for each request.
    let given = std::path::absolute(text).map(|given| PathBuf::from_iter(given.components()));
    let linked = given.ok().filter(|given| given.ancestors().any(Path::is_symlink));
    Ok(SiteSource::Dir(linked.unwrap_or(path)))
}

/// A hint for a missing directory that looks like the address of a web server, such as
/// `localhost:8000`.
fn url_hint(text: &str) -> String {
    let port = text.rsplit_once(':').and_then(|(_, rest)| rest.split('/').next());
    if port.is_some_and(|port| port.parse::<u16>().is_ok()) {
        let host = if text.starts_with(':') { "127.0.0.1" } else { "" };
        format!("; if it is a web server, write http://{host}{text}")
    } else {
        String::new()
    }
}

fn parse_server(url: &str) -> Result<SiteSource, CommandError> {
    let invalid = |rule: String| UpError::Site { site: url.to_owned(), rule };
    Ok(SiteSource::Server(WebServer::parse(url).map_err(invalid)?))
}

/// Ignores errors, which the origin reports.
fn has_several_hosts(trace: &Path) -> bool {
    let Ok(mut reader) = Reader::open(trace) else { return false };
    while !reader.has_several_hosts() && matches!(reader.next_row(), Ok(Some(_))) {}
    reader.has_several_hosts()
}

fn resolve_trace(file: &Path) -> Result<PathBuf, UpError> {
    let invalid =
        |rule: String| UpError::Site { site: format!("--trace {}", file.display()), rule };
    if file == Path::new("-") {
        return Err(invalid("must be a file: save standard input to one first".to_owned()));
    }
    let path =
        fs::canonicalize(file).map_err(|error| invalid(format!("cannot read it: {error}")))?;
    if !path.is_file() {
        return Err(invalid("is not a file".to_owned()));
    }
    Ok(path)
}

mod bucket;
pub(crate) mod settings;
#[cfg(test)]
mod tests;
