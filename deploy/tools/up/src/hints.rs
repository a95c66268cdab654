//! Prints advice for the application behind `up`.

use std::net::SocketAddr;
use std::path::Path;

use meridian_config::edge::Site;
use meridian_support::advice::Advisor;
use meridian_support::reachable::reachable_addr;
use meridian_support::web_server::WebServer;

use crate::options::Options;
use crate::report;

pub(crate) fn build_advisor(
    server: &WebServer,
    options: &Options,
    site: SocketAddr,
    dir: &Path,
) -> Advisor {
    let site = reachable_addr(site).to_string();
    let file = options.site_file.as_ref().map(|file| &file.loaded);
    let default_host = file.and_then(|file| file.site.default_host.as_ref());
    let preserves_host = match file {
        Some(file) if file.explicit_keys.contains("preserve_host") => file.site.preserve_host,
        _ => options.preserve_host,
    };
    let aliases = file.into_iter().flat_map(|file| &file.site.origin_aliases);
    Advisor {
        server: server.clone(),
        host: default_host
            .map(ToString::to_string)
            .or_else(|| preserves_host.then(|| site.clone())),
        site,
        aliases: aliases.map(|alias| alias.address.clone()).collect(),
        has_preset: options.preset.is_some()
            || file.is_some_and(|file| file.explicit_keys.contains("preset")),
        site_file: options.site_file.as_ref().map(|file| file.path.clone()),
        dir_flag: report::dir_flag(dir),
    }
}

pub(crate) async fn print_advice(advisor: Advisor, site: Site) {
    for text in advisor.list_advice(&site).await {
        // Only the first line gets the time, so that the others can be pasted whole.
        report::print_event("up", &text);
    }
}
