//! The site of the demo: its server, its rules, and which URLs belong to it.

use std::collections::BTreeSet;

use http::HeaderMap;
use meridian_config::edge::Site;
use meridian_config::origin_url::OriginUrl;
use meridian_config::tls::ClearText;
use meridian_load::crawl::extract_path;
use meridian_support::args::VisitArgs;
use meridian_support::error::CommandError;
use meridian_support::test_edge::build_site;
use meridian_support::visit::Visitors;
use meridian_support::web_server::WebServer;
use url::Url;

use crate::args::OwnSiteArgs;

pub(super) struct Target {
    pub(super) server: WebServer,
    /// The site's configuration, with `server` as its only origin.
    pub(super) site: Site,
    /// The first page, with the scheme and host that visitors use.
    pub(super) start: Url,
    /// The headers of all requests, from `--header`.
    pub(super) headers: HeaderMap,
    /// The URLs of `--visit` in order, each with the headers of its first request.
    pub(super) recorded: Vec<(String, HeaderMap)>,
}

impl Target {
    pub(super) fn new(
        text: &str,
        args: &OwnSiteArgs,
        visit: &VisitArgs,
    ) -> Result<Self, CommandError> {
        let url = parse_url(text).map_err(|rule| CommandError::Usage(format!("URL {rule}")))?;
        let origin = url.origin().ascii_serialization();
        let mut server = WebServer::parse(&origin).map_err(CommandError::Usage)?;
        if let Some(file) = &args.origin_ca {
            server.set_ca_file(file).map_err(CommandError::Usage)?;
        }
        let origin: OriginUrl = origin.parse().map_err(CommandError::Usage)?;
        let site = build_site(args.site.as_deref(), Some(&origin), args.preset)?;
        if let Some(other) = site.ordered_origins().get(1) {
            return Err(CommandError::Usage(format!(
                "--site: a rule uses {other}, but the demo connects only to URL: remove that rule, or use `meridian up` \
                 and `meridian outage`"
            )));
        }
        let scheme = if site.https == ClearText::Allow { url.scheme() } else { "https" };
        let host = args.host.as_deref().unwrap_or(url.authority());
        let start = parse_url(&format!("{scheme}://{host}{}", extract_path(&url))).ok();
        let start = start.filter(|_| !host.is_empty() && !host.contains(['/', '?', '#']));
        let invalid =
            || CommandError::Usage(format!("--host {host:?}: must be a host such as shop.example"));
        let start = start.ok_or_else(invalid)?;
        let mut visitors = Visitors::read(visit)?;
        visitors.check_sendable()?;
        visitors.move_to_site(&start.origin().ascii_serialization());
        let mut known = BTreeSet::new();
        let first =
            visitors.list_requests().filter(|request| known.insert(request.target.as_str()));
        let recorded =
            first.map(|it| (it.target.to_string(), visitors.merge_headers(it))).collect();
        Ok(Self { server, site, start, recorded, headers: visitors.headers.clone() })
    }
}

fn parse_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or("must be an http:// or https:// address, such as https://shop.example")?;
    if url.authority().contains('@') {
        return Err("must have no user or password: the demo requests only public pages");
    }
    Ok(url)
}
