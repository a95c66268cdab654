//! `GET /v1/tls`: the encrypted certificates of sites, for front doors. `GET /v1/tls/hosts`: the
//! hosts for which they issue certificates locally.
//!
//! # Invariants
//! - Encrypted values are only sent to nodes that have the encryption key.

use std::collections::BTreeMap;

use http::header::{ETAG, IF_NONE_MATCH};
use http::{HeaderValue, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::hex;
use meridian_control_node::response::{ApiResponse, empty, from_bytes, json};
use meridian_control_node::tokens::parse_bearer;
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::site_tls::{CERT_PREFIX, FALLBACK_PREFIX, TLS_PREFIX, is_for_edges};
use meridian_control_wire::front_tls::{FrontTls, LocalHosts};
use meridian_control_wire::problem::ErrorCode;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::api::config::is_secret;
use crate::api::route::Call;
use crate::certificates::records::Registers;
use crate::context::Context;

const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// `GET /v1/tls`: 304 if the front door has sent the current ETag.
pub(super) fn get_certificates(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let keyring = context.keyring.as_ref().filter(|_| context.config.acme.is_some());
    let keyring = keyring.ok_or_else(|| {
        let detail = "this replica orders no certificates: it has no [acme]";
        ApiError::new(ErrorCode::NotOffered, detail)
    })?;
    if !keyring.verify_proof(parse_bearer(request.headers())?) {
        let detail = "the encryption_key_file of this front door differs from \
            acme.encryption_key_file of the replicas";
        return Err(ApiError::new(ErrorCode::Forbidden, detail));
    }
    let store = context.store(DataClass::Config);
    let sites = store.registers("site/");
    let tls = store.registers(TLS_PREFIX);
    let etag = compute_etag(&sites, &tls);
    let mut response = if request.headers().get(IF_NONE_MATCH) == Some(&etag) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        let state = store.state(); // read last, so the position is never older than the registers
        let position = (state.incarnation, state.last);
        let body = FrontTls { position, ..build_front_tls(&sites, &tls) };
        let body = serde_json::to_vec(&body).map_err(|error| {
            ApiError::new(ErrorCode::Internal, format!("cannot write the certificates: {error}"))
        })?;
        from_bytes(StatusCode::OK, OCTET_STREAM, body.into())
    };
    response.headers_mut().insert(ETAG, etag);
    Ok(response)
}

/// `GET /v1/tls/hosts`: works without an encryption key and without `[acme]`.
pub(super) fn get_local_hosts(context: &Context) -> ApiResponse {
    let sites = context.store(DataClass::Config).sites(u64::MAX);
    json(StatusCode::OK, &LocalHosts { hosts: list_local_hosts(&sites) })
}

/// The hosts of sites with `certificate = "local"`.
fn list_local_hosts(sites: &[(String, Option<Value>)]) -> Vec<String> {
    let sites = sites.iter().filter(|(key, _)| key.starts_with("site/"));
    let local = sites
        .filter_map(|(_, site)| site.as_ref().filter(|site| has_certificate_source(site, "local")));
    let hosts = local.filter_map(|site| site.get("hosts")?.as_array()).flatten();
    hosts.filter_map(Value::as_str).map(str::to_ascii_lowercase).collect()
}

/// Whether the site's `certificate` setting equals `source`.
fn has_certificate_source(site: &Value, source: &str) -> bool {
    site.get("certificate").is_some_and(|value| value == source)
}

/// An ETag for the state of these registers. It is the same at all replicas.
fn compute_etag(sites: &Registers, tls: &Registers) -> HeaderValue {
    let mut digest = Sha256::new();
    for (key, revision) in sites.iter().chain(tls) {
        digest.update(format!("{key} {}\n", revision.seq));
    }
    let digest = digest.finalize();
    let digits = hex::encode(digest.iter().take(16));
    HeaderValue::try_from(format!("\"{digits}\"")).expect("digits are valid in a field")
}

fn build_front_tls(sites: &Registers, tls: &Registers) -> FrontTls {
    let sites: BTreeMap<&str, &Value> = sites
        .iter()
        .filter_map(|(key, site)| Some((key.strip_prefix("site/")?, site.value.as_ref()?)))
        .collect();
    let encrypted =
        tls.iter().filter(|(key, revision)| is_for_edges(key) && is_secret(key, revision));
    let encrypted = encrypted.filter_map(|(key, revision)| {
        let value = revision.value.as_ref()?.as_str()?.to_owned();
        // Only a removed site loses its certificate: edges may have rejected the stored version.
        if let Some(name) = key.strip_prefix(CERT_PREFIX)
            && !has_certificate_source(sites.get(name)?, "acme")
        {
            return Some((format!("{FALLBACK_PREFIX}{name}"), value));
        }
        Some((key.clone(), value))
    });
    FrontTls { sealed: encrypted.collect(), ..FrontTls::default() }
}

#[cfg(test)]
mod tests {
    use meridian_control_replication::command::Revision;
    use serde_json::json;

    use super::{Registers, Value, build_front_tls, compute_etag, list_local_hosts};

    fn registers(of: &[(&str, Value)]) -> Registers {
        let revision = |value: &Value| Revision { value: Some(value.clone()), seq: 7 };
        of.iter().map(|(key, value)| ((*key).to_owned(), revision(value).into())).collect()
    }

    #[test]
    fn front_doors_get_what_sites_want_now() {
        let sites = registers(&[
            ("site/blog", json!({"certificate": "files", "hosts": ["blog.example"]})),
            ("site/shop", json!({"certificate": "acme", "hosts": ["shop.example"]})),
        ]);
        let tls = registers(&[
            ("tls/account", json!("sealed:1:a")),
            ("tls/cert/blog", json!("sealed:1:b")),
            ("tls/cert/removed", json!("sealed:1:e")),
            ("tls/cert/shop", json!("sealed:1:c")),
            ("tls/cert/mine", json!("a value of an operator")),
            ("tls/proof/x", json!("sealed:1:d")),
        ]);
        let told = build_front_tls(&sites, &tls);
        let sealed: Vec<_> = told.sealed.iter().collect();
        let want = [
            ("tls/cert/shop", "sealed:1:c"),
            ("tls/fallback/blog", "sealed:1:b"),
            ("tls/proof/x", "sealed:1:d"),
        ];
        assert_eq!(
            sealed,
            want.map(|(key, value)| (key.to_owned(), value.to_owned()))
                .iter()
                .map(|(key, value)| (key, value))
                .collect::<Vec<_>>()
        );
        assert_ne!(
            compute_etag(&sites, &tls),
            compute_etag(&sites, &tls[..5].to_vec()),
            "a proof is gone"
        );
    }

    #[test]
    fn front_doors_make_certificates_for_local_sites_alone() {
        let site = |source: &str, host: &str| Some(json!({"certificate": source, "hosts": [host]}));
        let sites = [
            ("site/blog".to_owned(), site("files", "blog.example")),
            ("site/dev".to_owned(), site("local", "Dev.localhost")),
            ("site/gone".to_owned(), None),
            ("tls/dev".to_owned(), site("local", "other.localhost")),
        ];
        assert_eq!(list_local_hosts(&sites), ["dev.localhost"]);
    }
}
