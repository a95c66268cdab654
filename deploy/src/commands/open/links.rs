//! The URLs that `meridian open` shows: that of the site, or a rehearsal link signed by an edge.

use std::path::PathBuf;

use http::Uri;
use meridian_control_wire::outage::{REHEARSAL_PATH, Rehearsal, RehearsalRequest, STOP};
use meridian_report::edges::{Edge, Unreachable};
use meridian_report::url_input;
use meridian_support::cluster::Cluster;
use meridian_support::discovery::Search;
use meridian_support::edges::{find_deployment, no_response_error};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use serde::Serialize;

use crate::cli::OpenArgs;

/// A rehearsal, with the URLs that start and stop it.
#[derive(Debug, Serialize)]
pub(super) struct Links {
    /// The URL that starts the rehearsal in a browser.
    pub(super) url: String,
    pub(super) stop_url: String,
    #[serde(flatten)]
    pub(super) rehearsal: Rehearsal,
    /// The directory of the local CDN.
    #[serde(skip)]
    pub(super) dir: Option<PathBuf>,
}

pub(super) fn find_site_address(cluster: Cluster, https: bool) -> Result<String, CommandError> {
    if !https {
        return Ok(cluster.site.unwrap_or(cluster.front));
    }
    let text = "this cluster has no HTTPS: `meridian up` prints the reason when it starts";
    cluster.https.ok_or_else(|| CommandError::Failed(text.to_owned()))
}

/// Requests a rehearsal that starts at `page`: a URL, or a path at the local CDN.
pub(super) async fn start_rehearsal(page: &str, args: &OpenArgs) -> Result<Links, CommandError> {
    let invalid = |rule: &str| CommandError::Usage(format!("--outage {page:?}: {rule}"));
    let url = url_input::parse_url(page).map_err(CommandError::Usage)?;
    let deployment = find_deployment(&args.single, &args.target, Search::Machine).await?;
    let (cluster, dir) =
        deployment.target.and_then(|target| Some((target.cluster?, target.dir))).unzip();
    let url = match (url.starts_with('/'), cluster) {
        (true, Some(cluster)) => find_site_address(cluster, args.https)? + &url,
        (true, None) => return Err(invalid("name the site's URL, such as https://shop.example/")),
        (false, _) if args.https && !url.starts_with("https://") => {
            return Err(invalid("with --https, give a path or an https:// URL"));
        }
        (false, _) => url,
    };
    let site = find_base(&url).ok_or_else(|| invalid("must be a path or an HTTP(S) URL"))?;
    let rehearsal =
        request_mark(&deployment.edges, &RehearsalRequest { url, seconds: None }).await?;
    let url = format!("{site}{}", rehearsal.path);
    let stop_url = format!("{site}{REHEARSAL_PATH}{STOP}");
    Ok(Links { url, stop_url, rehearsal, dir })
}

/// The scheme, host and port.
fn find_base(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    let scheme = url.scheme_str().filter(|scheme| matches!(*scheme, "http" | "https"))?;
    Some(format!("{scheme}://{}", url.authority()?))
}

/// Requests a signed rehearsal token from each edge in turn, and returns the first one issued.
async fn request_mark(
    edges: &[Edge],
    request: &RehearsalRequest,
) -> Result<Rehearsal, CommandError> {
    let mut failed = Vec::new();
    for Edge { name, api, .. } in edges {
        match api.post::<Rehearsal>("/v1/rehearsals", request).await {
            Ok(rehearsal) => {
                if !rehearsal.is_shared && edges.len() > 1 {
                    print_notice(&format!(
                        "warning: only {name} shows the outage; the other edges need the same \
                         shield.secret_file"
                    ));
                }
                return Ok(rehearsal);
            }
            Err(error) => {
                failed.push(Unreachable { edge: name.clone(), error: error_chain(&error) })
            }
        }
    }
    Err(no_response_error(&failed))
}
