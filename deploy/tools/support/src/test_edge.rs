//! A private edge inside a command, for site tests, `tune` and demos.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use meridian_config::edge::{Edge, Site};
use meridian_config::load::{check, load_site, parse_site, parse_unchecked};
use meridian_config::origin_url::{OriginRef, OriginUrl, Transport};
use meridian_config::preset::Preset;
use meridian_config::tls::{CertificateSource, ClearText};
use meridian_config::units::HumanDuration;
use meridian_config::violation::{KeyPath, Violations};
use meridian_control_node::generated_token::ensure_token;
use meridian_control_node::tokens::read_secret;
use meridian_edge::TestBench;
use meridian_edge_base::error::RunError;
use meridian_report::client::Client;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::{CommandError, error_chain};
use crate::reachable::reachable_addr;

/// The edge's configuration. It trusts the test client as a proxy, so that requests can claim HTTPS
/// and any client address.
const SETTINGS: &str = r#"
name = "test"
region = "local"
listen = "127.0.0.1:0"
admin = "127.0.0.1:0"
cores = 1
accept = { trusted_proxies = ["127.0.0.1"], drain_timeout = "100ms" }
origin = []
site = []
"#;
/// Timeout of one request. Longer than the default origin timeouts, whose errors are more
/// informative.
pub const TIMEOUT: Duration = Duration::from_secs(90);
pub const MAX_BODY: usize = 256 << 20;

pub struct TestEdge {
    pub bench: TestBench,
    /// Where clients on this machine reach it.
    pub address: SocketAddr,
    pub listener: Client,
    pub admin: Client,
    /// The scheme and host for requests that give only a path.
    pub base: (&'static str, String),
    running: JoinSet<Result<(), RunError>>,
    stop: DropGuard,
}

impl TestEdge {
    /// `adjust` can change the edge's configuration first.
    pub fn start_with(
        site: &Site,
        host: Option<&str>,
        adjust: impl FnOnce(&mut Edge),
    ) -> Result<Self, CommandError> {
        let failed = |error: &dyn std::error::Error| CommandError::Failed(error_chain(error));
        let mut config: Edge = parse_unchecked(SETTINGS, "settings")?;
        config.site.push(Site {
            default: true,
            cache_status: true,
            certificate: CertificateSource::Files,
            challenge: None,
            client_certificates: None,
            // The result must not depend on the time between two steps.
            failure_ttl: Some(HumanDuration::secs(0)),
            serve_stale_after: Some(HumanDuration::secs(3_600)),
            ..site.clone()
        });
        // The edge reads its token once, so the file can go when this function returns.
        let token_dir = tempfile::tempdir().map_err(|error| failed(&error))?;
        let token = ensure_token(token_dir.path(), 0).map_err(|error| failed(&error))?;
        let secret = read_secret(&token.file).map_err(CommandError::Failed)?;
        config.token.push(token);
        adjust(&mut config);
        check(&config, "the site under test")?;
        meridian_edge::set_file_server(meridian_origin::file_server::serve_directory);
        let bound = meridian_edge::bind(&config).map_err(|error| failed(&error))?;
        let bench = bound.open_test_bench();
        let addresses = bound.addresses();
        let stop = CancellationToken::new();
        bench.set_origins_down(false);
        let mut running = JoinSet::new();
        running.spawn(bound.serve(stop.clone()));
        let named = site.hosts.iter().find(|host| !host.is_wildcard()).map(|host| host.as_str());
        let origin = site.list_urls().next().filter(|url| url.transport != Transport::Unix);
        let host = host.or(named).or(origin.map(|url| url.address.as_str())).unwrap_or("localhost");
        let address = reachable_addr(addresses.listen);
        Ok(Self {
            bench,
            address,
            listener: Client::new(&format!("http://{address}"), None)?
                .with_timeout(TIMEOUT)
                .with_max_size(MAX_BODY),
            admin: Client::new(&format!("http://{}", addresses.admin), Some(secret))?
                .with_timeout(TIMEOUT),
            base: (if site.https == ClearText::Allow { "http" } else { "https" }, host.to_owned()),
            running,
            stop: stop.drop_guard(),
        })
    }

    pub async fn stop(mut self) -> Result<(), CommandError> {
        drop(self.stop);
        match self.running.join_next().await {
            Some(Ok(Err(error))) => Err(CommandError::Failed(error_chain(&error))),
            Some(Err(error)) => Err(CommandError::Failed(error_chain(&error))),
            Some(Ok(Ok(()))) | None => Ok(()),
        }
    }

    /// Waits until no fetch is running.
    pub async fn wait_idle(&self) -> Result<(), String> {
        let settled = async {
            while !self.bench.is_idle() {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(TIMEOUT, settled)
            .await
            .map_err(|_elapsed| "a background fetch does not end".to_owned())
    }
}

/// The site in `file`, or the default one, with `origin` in place of its application.
pub fn build_site(
    file: Option<&Path>,
    origin: Option<&OriginUrl>,
    preset: Option<Preset>,
) -> Result<Site, CommandError> {
    let mut site = match (file, origin) {
        (Some(file), _) => load_site(file)?.site,
        (None, Some(url)) => {
            parse_site(&format!("origin = {}", json!(url)), Path::new("--origin"))?.site
        }
        (None, None) => {
            return Err(CommandError::Usage(
                "name the site with --site, or the application with --origin".to_owned(),
            ));
        }
    };
    if let Some(url) = origin {
        replace_application(&mut site, &OriginRef::Url(url.clone()));
        let used: Vec<String> = site.ordered_origins().iter().map(ToString::to_string).collect();
        site.upstream.retain(|upstream| used.iter().any(|name| name == upstream.name.as_str()));
        site.s3 = site.s3.take().filter(|_| site.has_bucket_url());
    }
    let mut violations = Vec::new();
    site.preset = preset;
    site.expand_preset(&KeyPath::root("--preset"), &mut violations);
    Violations::check_empty(violations)?;
    Ok(site)
}

/// Replaces the primary origins, or `fallback_origin` if they are all directories.
fn replace_application(site: &mut Site, new: &OriginRef) {
    let has_only_directories = site.primary_origins().all(|origin| origin.as_directory().is_some());
    let fallback = site.fallback_origin.clone().filter(|_| has_only_directories);
    let replaced = match &fallback {
        Some(fallback) => vec![fallback.clone()],
        None => site.primary_origins().cloned().collect(),
    };
    site.visit_origins(&KeyPath::root(""), |_, origin| {
        if replaced.contains(origin) {
            origin.clone_from(new);
        }
    });
    if fallback.is_none() {
        site.origin = Some(new.clone());
        site.origins.clear();
        site.backup_origins.clear();
        site.affinity_cookie = None;
        site.spread = false;
    }
}
