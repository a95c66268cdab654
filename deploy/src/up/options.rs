//! The checked arguments of `up`.
//!
//! # Invariants
//! - An [`Options`] value is consistent: every region is known, and the site exists.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use meridian_config::control::consistency::Consistency;
use meridian_config::edge::Profile;
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::edge::s3::S3;
use meridian_config::loopback::is_address;
use meridian_config::network::Network;
use meridian_config::places::{Place, parse_place, places};
use meridian_config::preset::Preset;
use meridian_config::shared::Level;
use meridian_config::units::{ByteSize, HumanDuration};
use toml::Table;

use crate::cli::console::ConsoleAt;
use crate::cli::{DiskArg, ProfileArg, RttArg, UpArgs, YesNo};
use crate::error::CommandError;
use crate::function::module::loadable;
use crate::output::Format;
use crate::up::error::UpError;
use crate::up::options::bucket::read_bucket;
use crate::up::options::settings::{ControlSettings, read_origin_settings};
use crate::up::remembered::Remembered;
use crate::up::watched_site::WatchedSite;
use crate::up::web_server::WebServer;

/// More control replicas would only make commits slower.
const MAX_REPLICAS: u16 = 7;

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
    /// The site.
    pub(crate) site: Site,
    /// The site file, if SITE is one. `site` is then its first origin.
    pub(crate) site_file: Option<WatchedSite>,
    /// The bucket, if SITE is one. `site` is then its endpoint.
    pub(crate) bucket: Option<S3>,
    /// Where the origins of sites from the control plane may be.
    pub(crate) origin_networks: Vec<OriginNetwork>,
    /// The cache defaults of the site.
    pub(crate) profile: Profile,
    /// The port of the front door; 0 is any free one.
    pub(crate) port: u16,
    /// Where the address for browsers is opened to the network, if it is.
    pub(crate) listen: Option<IpAddr>,
    /// Where the console listens.
    pub(crate) console: ConsoleAt,
    /// The folder of the cluster, as given.
    pub(crate) dir: PathBuf,
    /// Whether to keep the data of an earlier run.
    pub(crate) start: Start,
    /// Memory of each edge for stored responses, unless it is the default.
    pub(crate) capacity: Option<ByteSize>,
    /// Disk of each edge for stored responses, if they have one.
    pub(crate) disk: Option<ByteSize>,
    /// A module that handles all requests, as an absolute path.
    pub(crate) function: Option<PathBuf>,
    /// Settings of the origin in the configuration of every edge, without its name and address.
    pub(crate) origin_settings: Table,
    /// Overrides for the configuration of every control replica.
    pub(crate) control_settings: Option<ControlSettings>,
    /// Whether the origin gets the host that clients ask for.
    pub(crate) preserve_host: bool,
    pub(crate) preset: Option<Preset>,
    /// Proxies before the CDN, which are believed what they say of clients.
    pub(crate) trusted_proxies: Vec<Network>,
    /// The type of links.
    pub(crate) links: Links,
    /// The log level of the nodes.
    pub(crate) level: Level,
    /// Lifetime of the objects of a trace.
    pub(crate) lifetime: Option<HumanDuration>,
    /// The region whose edges are shields.
    pub(crate) shield: Option<&'static Place>,
    /// The output format.
    pub(crate) format: Format,
}

/// How nodes reach each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    /// Directly.
    Direct,
    /// Through link proxies without an initial delay.
    Near,
    /// Through link proxies that delay by the distance between regions.
    Real,
}

/// Whether to keep the data of an earlier run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Continue,
    Fresh,
}

/// The source of the site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Site {
    /// The built-in sample.
    Sample,
    /// A folder of files, as an absolute path.
    Folder(PathBuf),
    /// The synthetic objects of a trace, as an absolute path.
    Trace(PathBuf),
    /// A foreign web server.
    Server(WebServer),
}

impl Options {
    /// Checks `args`.
    pub(crate) fn of(args: &UpArgs) -> Result<Self, CommandError> {
        let regions = regions(&args.regions)?;
        let all = regions.len() * usize::from(args.edges.get());
        if all > usize::from(args.max_edges.get()) {
            let text = format!("{all} edges are too many: --max-edges is {}", args.max_edges);
            return Err(UpError::Option(text).into());
        }
        if args.replicas.get() > MAX_REPLICAS {
            let text = format!("--replicas {}: at most {MAX_REPLICAS}", args.replicas);
            return Err(UpError::Option(text).into());
        }
        let bucket = read_bucket(args)?;
        let (mut site, site_file) = match &bucket {
            Some(bucket) => (server(bucket.endpoint.as_str())?, None),
            None => read_site(args)?,
        };
        refuse_inside(&args.dir, &site)?;
        let mut origin_settings =
            args.origin_settings.as_deref().map_or(Ok(Table::new()), read_origin_settings)?;
        secure(&mut site, &mut origin_settings, args.origin_ca.as_deref())?;
        let control_settings = args.control_settings.as_deref().map(ControlSettings::read);
        let shield = args.shield.as_deref().map(|code| shield(code, &regions)).transpose()?;
        Ok(Self {
            preserve_host: match (args.preserve_host, &site) {
                (Some(answer), _) => answer == YesNo::Yes,
                // Clients use another address than this one, and applications compare the two.
                (None, Site::Server(server)) => {
                    bucket.is_none() && is_address(server.address.as_str())
                }
                (None, Site::Sample | Site::Folder(_) | Site::Trace(_)) => false,
            },
            preset: args.preset,
            trusted_proxies: args.trust_proxy.clone(),
            regions,
            lifetime: args.lifetime,
            shield,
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
            listen: args.listen,
            console: args.console.unwrap_or_default(),
            dir: args.dir.clone(),
            start: if args.fresh { Start::Fresh } else { Start::Continue },
            capacity: args.capacity,
            disk: match args.disk {
                Some(DiskArg::Off) => None,
                Some(DiskArg::Size(size)) => Some(size),
                // They measure what a given memory does.
                None if args.trace.is_some() || args.capacity.is_some() => None,
                None => Some(ByteSize::gib(1)),
            },
            function: args.function.as_deref().map(loadable).transpose()?,
            origin_settings,
            control_settings: control_settings.transpose()?,
            links: links(args)?,
            level: args.log.level(),
            format: Format::of(args.json),
        })
    }

    /// The options that the next run in the folder compares with its own.
    pub(crate) fn remembered(&self) -> Remembered {
        Remembered {
            version: Remembered::VERSION,
            regions: self.regions.iter().map(|place| place.code.to_owned()).collect(),
            edges: self.edges_per_region,
            replicas: self.replicas,
            consistency: self.consistency.to_string(),
            profile: match self.profile {
                Profile::Cdn => "cdn".to_owned(),
                Profile::Rfc => "rfc".to_owned(),
            },
            site: match &self.site {
                Site::Sample => "the built-in sample".to_owned(),
                Site::Folder(path) => format!("folder {}", path.display()),
                Site::Trace(path) => format!("trace {}", path.display()),
                Site::Server(server) => match &self.bucket {
                    Some(s3 @ S3 { bucket: Some(name), .. }) => {
                        format!("s3://{name}/{} at {server}", s3.directory())
                    }
                    _ => server.to_string(),
                },
            },
        }
    }
}

fn read_site(args: &UpArgs) -> Result<(Site, Option<WatchedSite>), CommandError> {
    let is_file = |text: &str| {
        text.to_ascii_lowercase().ends_with(".toml")
            && !text.contains("://")
            && !Path::new(text).is_dir()
    };
    Ok(match (&args.trace, &args.site) {
        (Some(file), _) => (Site::Trace(trace(file)?), None),
        (None, Some(text)) if is_file(text) => {
            let file = WatchedSite::load(
                Path::new(text),
                args.preserve_host.map(|flag| flag == YesNo::Yes),
            )?;
            (find_first_origin(&file), Some(file))
        }
        (None, Some(text)) => (site(text)?, None),
        (None, None) => (Site::Sample, None),
    })
}

/// What `origin-1` is: the first origin if that has an address, so that it gets a link. Otherwise the sample site.
fn find_first_origin(file: &WatchedSite) -> Site {
    let site = &file.loaded.site;
    let url = site.primary_origins().next().and_then(|origin| site.find_url(origin));
    let server = url.and_then(|url| {
        let scheme = url.as_str().split(':').next()?;
        WebServer::parse(&format!("{scheme}://{}", url.address)).ok()
    });
    server.map_or(Site::Sample, Site::Server)
}

/// Moves what the options say of TLS to the site that is reached over it.
fn secure(site: &mut Site, settings: &mut Table, ca: Option<&Path>) -> Result<(), UpError> {
    if matches!(site, Site::Server(server) if server.h2c) {
        settings.insert("h2c".to_owned(), true.into());
    }
    let said = settings.remove("tls");
    let server = match site {
        Site::Server(server) if server.tls.is_some() => server,
        _ if said.is_none() && ca.is_none() => return Ok(()),
        _ => {
            let text = "--origin-ca, and tls in --origin-settings, need an https:// URL as SITE";
            return Err(UpError::Option(text.to_owned()));
        }
    };
    if let Some(said) = said {
        server.secure(said.try_into().map_err(|error| UpError::Option(format!("tls: {error}")))?);
    }
    ca.map_or(Ok(()), |file| server.trust(file)).map_err(UpError::Option)
}

fn links(args: &UpArgs) -> Result<Links, UpError> {
    match (args.direct, args.rtt) {
        (true, RttArg::None) => Ok(Links::Direct),
        (false, RttArg::None) => Ok(Links::Near),
        (false, RttArg::Real) => Ok(Links::Real),
        (true, RttArg::Real) => {
            let text = "--rtt real needs links that --direct omits: use only one of them";
            Err(UpError::Option(text.to_owned()))
        }
    }
}

/// Rejects a cluster folder inside the site, which would publish its token. The default name is
/// safe, since origins serve no files below it.
fn refuse_inside(dir: &Path, site: &Site) -> Result<(), UpError> {
    let Site::Folder(root) = site else { return Ok(()) };
    // The folder may not exist yet, so use its nearest existing parent.
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    let real = dir
        .ancestors()
        .find_map(|above| Some(above.canonicalize().ok()?.join(dir.strip_prefix(above).ok()?)));
    let real = real.unwrap_or(dir);
    let Ok(inside) = real.strip_prefix(root.canonicalize().as_ref().unwrap_or(root)) else {
        return Ok(());
    };
    if inside.iter().any(|name| name.as_encoded_bytes().starts_with(b".meridian")) {
        return Ok(());
    }
    Err(UpError::Option(format!(
        "--dir {} lies inside the site {}, which would publish its token: choose another folder",
        real.display(),
        root.display()
    )))
}

fn regions(codes: &[String]) -> Result<Vec<&'static Place>, UpError> {
    let mut found: Vec<&'static Place> = Vec::new();
    for code in codes {
        let Some(place) = parse_place(code) else {
            let text =
                format!("--regions: {code:?} is not a known region; similar: {}", nearest(code));
            return Err(UpError::Option(text));
        };
        if found.contains(&place) {
            return Err(UpError::Option(format!("--regions: {code} is named twice")));
        }
        found.push(place);
    }
    Ok(found)
}

/// The shield region: one of those with edges, but not the only one.
fn shield(code: &str, regions: &[&'static Place]) -> Result<&'static Place, UpError> {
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
fn nearest(text: &str) -> String {
    let text = text.to_lowercase();
    let likeness = |place: &Place| {
        let city = strsim::jaro_winkler(&text, &place.city.to_lowercase());
        // Allows one wrong letter in a code, and also in the name of a city.
        strsim::jaro_winkler(&text, place.code).max(city)
    };
    let mut all: Vec<&Place> = places().iter().collect();
    all.sort_by(|a, b| likeness(b).total_cmp(&likeness(a)));
    let list = all.iter().take(3).map(|place| format!("{} ({})", place.code, place.city));
    list.collect::<Vec<_>>().join(", ")
}

/// A folder, or the URL of a web server.
fn site(text: &str) -> Result<Site, CommandError> {
    if text.contains("://") {
        return server(text);
    }
    let refused = |rule: String| UpError::Site { site: text.to_owned(), rule };
    let path = fs::canonicalize(text).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => refused(format!("the folder does not exist{}", hint(text))),
        _ => refused(format!("cannot open it: {error}")),
    })?;
    if !path.is_dir() {
        return Err(refused("is not a folder; use the folder that contains it".to_owned()).into());
    }
    fs::read_dir(&path).map_err(|error| refused(format!("cannot list it: {error}")))?;
    Ok(Site::Folder(path))
}

/// `localhost:8000` probably means a web server.
fn hint(text: &str) -> String {
    let port = text.rsplit_once(':').and_then(|(_, rest)| rest.split('/').next());
    if port.is_some_and(|port| port.parse::<u16>().is_ok()) {
        format!("; if it is a web server, write http://{text}")
    } else {
        String::new()
    }
}

fn server(url: &str) -> Result<Site, CommandError> {
    let refused = |rule: String| UpError::Site { site: url.to_owned(), rule };
    Ok(Site::Server(WebServer::parse(url).map_err(refused)?))
}

fn trace(file: &Path) -> Result<PathBuf, UpError> {
    let refused =
        |rule: String| UpError::Site { site: format!("--trace {}", file.display()), rule };
    if file == Path::new("-") {
        return Err(refused("must be a file: save standard input to one first".to_owned()));
    }
    let path =
        fs::canonicalize(file).map_err(|error| refused(format!("cannot read it: {error}")))?;
    if !path.is_file() {
        return Err(refused("is not a file".to_owned()));
    }
    Ok(path)
}

mod bucket;
pub(crate) mod settings;
#[cfg(test)]
mod tests;
