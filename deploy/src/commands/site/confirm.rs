//! Waits for a change of a site, and reports whether the edges have applied it.

use std::time::Duration;

use http::StatusCode;
use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_report::sites::confirm::{Confirmation, Confirmed};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use meridian_support::target::Target;
use meridian_support::target::tokens::ADMIN_TOKEN_VARIABLE;

use crate::cli::site::SiteWriteArgs;

/// Min timeout of a write. That of a rollback includes the replica's wait for edges.
const MIN_WRITE_TIMEOUT: Duration = Duration::from_secs(15);

/// The client for the write. A large site takes long to check, and a timeout leaves it unknown
/// whether the site is saved.
pub(super) fn connect_for_write(target: &Target, args: &SiteWriteArgs) -> Client {
    target.control.clone().with_timeout(args.timeout.get().max(MIN_WRITE_TIMEOUT))
}

/// Call it before the site is written.
pub(super) async fn begin_confirmation(
    target: &Target,
    site: &SiteName,
) -> Result<Confirmation, CommandError> {
    let edges = target.connect_edges(&target.list_visible_edges().await?, Scope::Operate)?;
    Ok(Confirmation::begin(&edges, site.as_str()).await)
}

/// Returns the edges that use the saved site.
///
/// # Errors
/// If an edge rejects the site, or is late.
pub(super) fn check_confirmed(
    site: &SiteName,
    confirmed: Confirmed,
) -> Result<Vec<String>, CommandError> {
    print_skipped(&confirmed.skipped);
    match confirmed.failure {
        Some(failure) => Err(CommandError::Failed(format!("site {site} is saved, but {failure}"))),
        None => Ok(confirmed.edges),
    }
}

fn print_skipped(edges: &[(String, ClientError)]) {
    for (name, error) in edges {
        let reason = match error.status() {
            Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => format!(
                "it requires a token with the scope operate; with --control, set {ADMIN_TOKEN_VARIABLE}"
            ),
            _ => error_chain(error),
        };
        print_notice(&format!("not waiting for {name}: {reason}"));
    }
}
