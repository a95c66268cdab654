//! Runs an edge and, with `[acme]`, the task that orders its certificates. The two crates are
//! independent of each other.

use std::error::Error;
use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use meridian_config::edge::{Edge, Site};
use meridian_config::tls::CertificateSource;
use meridian_config::violation::{KeyPath, Violation};
use meridian_control::EdgeAcmeClient;
use meridian_control_node::reload::Reloader;
use meridian_edge_function::sys::{HAS_SANDBOX, NO_SANDBOX};
use meridian_support::running_edges::RunningEdge;
use meridian_support::service_manager::local_url;
use tokio_util::sync::CancellationToken;

use crate::cli::node::EdgeArgs;
use crate::commands::run::joined::run_joined;
use crate::commands::run::upgrade::set_preparation;

/// Why an edge could not start, or stopped.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct EdgeError(Box<dyn Error + Send + Sync>);

fn wrap_error(error: impl Error + Send + Sync + 'static) -> EdgeError {
    EdgeError(Box::new(error))
}

/// Runs the edge with the configuration of `reloader` until `stop`.
pub(crate) async fn run_edge(
    reloader: Arc<Reloader<Edge>>,
    args: &EdgeArgs,
    stop: CancellationToken,
) -> Result<(), EdgeError> {
    check_sandbox(&reloader.running()).map_err(|reason| EdgeError(reason.into()))?;
    let Edge { acme, identity, control, .. } = reloader.running();
    let acme_orders = acme.as_ref().map(EdgeAcmeClient::open).transpose().map_err(wrap_error)?;
    meridian_edge::set_file_server(meridian_origin::file_server::serve_directory);
    let bound =
        meridian_edge::bind(&reloader.running()).map_err(wrap_error)?.with_reloader(reloader);
    set_preparation(bound.prepare_upgrade());
    let _record = control.is_none().then(|| record_edge(args, bound.addresses().admin));
    let Some(acme_orders) = acme_orders else {
        let running = run_joined(identity, bound.identity(), bound.replicas(), bound.serve(stop));
        return running.await.map_err(wrap_error);
    };
    let acme_task = acme_orders.start(bound.as_single_edge(), stop.clone());
    let acme_task = async {
        acme_task.await;
        Ok(())
    };
    tokio::try_join!(bound.serve(stop), acme_task).map(drop).map_err(wrap_error)
}

/// Lets commands in its folder find an edge without a control plane. If that fails, they need `--edge`.
fn record_edge(args: &EdgeArgs, admin: SocketAddr) -> Option<File> {
    let files = args.files.iter().chain(&args.config).filter_map(|file| file.canonicalize().ok());
    let folders = files.filter_map(|file| file.parent().map(Path::to_owned));
    let edge = RunningEdge {
        admin: local_url(admin),
        file: args.config.as_ref().and_then(|file| file.canonicalize().ok()),
        folders: folders.chain(Path::new(".").canonicalize()).collect(),
    };
    edge.write_record().inspect_err(|error| tracing::debug!(%error, "cannot record this edge")).ok()
}

/// Rejects a configuration whose functions could not run. Functions deployed later fail to load
/// instead.
pub(crate) fn check_sandbox(edge: &Edge) -> Result<(), &'static str> {
    let is_unused = edge.site.iter().all(|site| site.function.is_none());
    if HAS_SANDBOX || edge.functions.allow_unsandboxed || is_unused {
        Ok(())
    } else {
        Err(NO_SANDBOX)
    }
}

/// Warns where `[acme]` or `certificate = "acme"` has no effect. These are not errors, because such
/// files have always loaded.
pub(crate) fn list_acme_warnings(edge: &Edge, root: &KeyPath<'_>) -> Vec<Violation> {
    let is_wanted = |site: &Site| site.certificate == CertificateSource::Acme;
    let sites = edge.site.iter().enumerate().filter(|(_, site)| is_wanted(site));
    let warnings = sites.filter_map(|(index, site)| {
        let at = root.key("site").index(index).key("certificate");
        Some(at.invalid(&site.certificate, explain_missing_certificate(edge, site)?))
    });
    let is_unused = edge.acme.is_some() && !edge.site.iter().any(is_wanted);
    let unused = "orders nothing: no site has certificate = \"acme\"";
    warnings.chain(is_unused.then(|| root.key("acme").error(unused))).collect()
}

fn explain_missing_certificate(edge: &Edge, site: &Site) -> Option<String> {
    let Some(acme) = &edge.acme else {
        let missing = match &edge.control {
            None => "[acme] with a contact, or a control plane",
            Some(control) if control.encryption_key_file.is_none() => "control.encryption_key_file",
            Some(_) => return None,
        };
        return Some(format!("has no effect without {missing}"));
    };
    if site.hosts.is_empty() {
        return Some("has no effect without hosts".to_owned());
    }
    let hosts: Vec<String> = site.hosts.iter().map(ToString::to_string).collect();
    let unprovable = EdgeAcmeClient::list_ineligible(acme, &hosts);
    (!unprovable.is_empty()).then(|| format!("a CA cannot validate {}", unprovable.join(", ")))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use meridian_config::load::parse;

    use super::*;

    const EDGE: &str = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n\
                        peers = { o = 'o:1' }\norigin = [{ name = 'o' }]\n";
    const TLS: &str = "tls = { listen = '127.0.0.1:3' }\n";
    const ACME: &str = "acme = { contact = 'a@b.example' }\n";
    const CONTROL: &str = "control = { replicas = ['o'], token_file = 't' }\n";

    #[test]
    fn reports_acme_settings_without_effect() {
        let site = |more: &str| {
            format!("site = [{{ name = 's', origins = ['o'], certificate = 'acme', {more} }}]")
        };
        let (good, local) = (site("hosts = ['a.example']"), site("hosts = ['localhost']"));
        let rows = [
            (format!("{TLS}{ACME}{good}"), ""),
            (good.clone(), "has no effect without [acme]"),
            (format!("{CONTROL}{good}"), "has no effect without control.encryption_key_file"),
            (format!("{TLS}{ACME}{}", site("default = true")), "has no effect without hosts"),
            (format!("{TLS}{ACME}{local}"), "cannot validate localhost"),
            (format!("{TLS}{ACME}"), "orders nothing"),
            (format!("{ACME}{good}"), "refused: f: acme: needs a [tls]"),
            (format!("{TLS}{ACME}{CONTROL}"), "refused: f: acme: use only one of"),
            (format!("{TLS}acme = {{ contact = 'a' }}"), "must be one e-mail address"),
            (format!("{TLS}{ACME}disk = {{ folder = 'acme-state' }}"), "not be in disk.folder"),
        ];
        for (text, want) in rows {
            let found = match parse::<Edge>(&format!("{EDGE}{text}"), Path::new("f")) {
                Ok(edge) => {
                    let warnings = list_acme_warnings(&edge, &KeyPath::root("f"));
                    warnings.iter().map(ToString::to_string).collect()
                }
                Err(violations) => format!("refused: {violations}"),
            };
            assert!(found.contains(want) && found.is_empty() == want.is_empty(), "{text}: {found}");
        }
    }
}
