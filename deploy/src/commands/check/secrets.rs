//! What `check` has understood of keys, users and certificates. Shows only counts and lengths.

use std::path::Path;

use meridian_config::edge::s3::S3;
use meridian_config::edge::{Site, Upstream};
use meridian_config::load::AnyRole;
use meridian_control_tls::certificate::read_file;
use meridian_control_tls::pem::describe_certificates;

/// Describes the secrets and CAs of a site, whose files have been read.
pub(super) fn describe_site_secrets(site: &Site) -> Vec<String> {
    let key = site.s3.as_ref().and_then(describe_key).map(|key| format!("s3: {key}"));
    let roots = site.client_certificates.as_ref().and_then(|table| {
        Some(format!(
            "client_certificates: {}",
            describe_pem(table.roots_pem.as_ref()?.as_bytes())?
        ))
    });
    let users = site.rule.iter().filter_map(|rule| {
        let auth = rule.basic_auth.as_ref().filter(|auth| !auth.is_open())?;
        Some(format!("rule {}: {}", rule.name, auth.describe_users()))
    });
    let origins = site.upstream.iter().flat_map(describe_origin);
    let all = key.into_iter().chain(origins).chain(roots).chain(users);
    all.map(|text| format!("site {}, {text}", site.name)).collect()
}

/// Describes the certificates, origins and sites of a node. Opens their files.
pub(super) fn describe_node_secrets(role: &AnyRole) -> Vec<String> {
    let certificates = match role {
        AnyRole::Edge(edge) => edge.certificate.as_slice(),
        AnyRole::Front(front) => front.certificate.as_slice(),
        AnyRole::Origin(_) | AnyRole::Control(_) => &[],
    };
    let mut all: Vec<String> =
        certificates.iter().filter_map(|files| describe_file(&files.chain)).collect();
    if let AnyRole::Edge(edge) = role {
        all.extend(edge.origin.iter().flat_map(describe_origin));
        all.extend(edge.site.iter().flat_map(describe_site_secrets));
    }
    all
}

fn describe_origin(origin: &Upstream) -> Vec<String> {
    let roots = origin.enabled_tls().and_then(|tls| match &tls.roots_pem {
        Some(pem) => describe_pem(pem.as_bytes()),
        None => describe_file(tls.roots_file()?),
    });
    let all = origin.s3.as_ref().and_then(describe_key).into_iter().chain(roots);
    all.map(|text| format!("origin {}: {text}", origin.name)).collect()
}

fn describe_key(s3: &S3) -> Option<String> {
    Some(s3.read_key().ok()?.describe())
}

fn describe_file(file: &Path) -> Option<String> {
    Some(format!("{}: {}", file.display(), describe_pem(&read_file(file).ok()?)?))
}

/// `None` if it is invalid, which another check reports.
fn describe_pem(pem: &[u8]) -> Option<String> {
    describe_certificates(pem).ok()
}
