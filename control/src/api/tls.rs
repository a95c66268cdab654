//! `GET /v1/tls`: certificates of sites for front doors, under seal. `GET /v1/tls/hosts`: for which hosts they make some
//! themselves.
//!
//! # Invariants
//! - Sealed values go only to nodes that have the seal.

use std::collections::BTreeSet;

use http::header::{ETAG, IF_NONE_MATCH};
use http::{HeaderValue, StatusCode};
use meridian_config::control::consistency::DataClass;
use meridian_config::hex;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::response::{Answer, bytes_of, empty, json};
use meridian_control_node::tokens::bearer;
use meridian_control_tls::site_tls::{CERTIFICATE, PREFIX, is_for_edges};
use meridian_control_wire::front_tls::{FrontTls, LocalHosts};
use meridian_control_wire::problem::ErrorCode;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::api::config::is_secret;
use crate::api::route::Call;
use crate::certificates::records::Registers;
use crate::context::Context;

const BYTES: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// Answers a front door; 304 if it has shown the tag of what it knows.
pub(super) fn read(call: Call<'_>) -> Result<Answer, Refusal> {
    let Call { context, request, .. } = call;
    let seals = context.seals.as_ref().filter(|_| context.config.acme.is_some());
    let seals = seals.ok_or_else(|| {
        let detail = "this replica orders no certificates: it has no [acme]";
        Refusal::new(ErrorCode::NotOffered, detail)
    })?;
    if !seals.is_proof(bearer(request.headers())?) {
        let detail = "the encryption_key_file of this front door differs from \
            acme.encryption_key_file of the replicas";
        return Err(Refusal::new(ErrorCode::Forbidden, detail));
    }
    let store = context.store(DataClass::Config);
    let (sites, tls) = (store.registers("site/"), store.registers(PREFIX));
    let tag = tag(&sites, &tls);
    let mut answer = if request.headers().get(IF_NONE_MATCH) == Some(&tag) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        let state = store.state(); // after the registers: older ones never count as newer
        let position = (state.incarnation, state.last);
        let told = FrontTls { position, ..told(&sites, &tls) };
        let told = serde_json::to_vec(&told).map_err(|error| {
            Refusal::new(ErrorCode::Internal, format!("cannot write the certificates: {error}"))
        })?;
        bytes_of(StatusCode::OK, BYTES, told.into())
    };
    answer.headers_mut().insert(ETAG, tag);
    Ok(answer)
}

/// For front doors, also without a seal and without `[acme]`.
pub(super) fn local_hosts(context: &Context) -> Answer {
    let sites = context.store(DataClass::Config).sites(u64::MAX);
    json(StatusCode::OK, &LocalHosts { hosts: hosts(&sites) })
}

/// The hosts of sites with `certificate = "local"`.
fn hosts(sites: &[(String, Option<Value>)]) -> Vec<String> {
    let sites = sites.iter().filter(|(key, _)| key.starts_with("site/"));
    let local = sites.filter_map(|(_, site)| site.as_ref().filter(|site| is_from(site, "local")));
    let hosts = local.filter_map(|site| site.get("hosts")?.as_array()).flatten();
    hosts.filter_map(Value::as_str).map(str::to_ascii_lowercase).collect()
}

/// Whether a site has its certificate from this source.
fn is_from(site: &Value, source: &str) -> bool {
    site.get("certificate").is_some_and(|is| is == source)
}

/// Tells states of these registers apart. The same at all replicas.
fn tag(sites: &Registers, tls: &Registers) -> HeaderValue {
    let mut digest = Sha256::new();
    for (key, revision) in sites.iter().chain(tls) {
        digest.update(format!("{key} {}\n", revision.seq));
    }
    let digest = digest.finalize();
    let digits = hex::encode(digest.iter().take(16));
    HeaderValue::try_from(format!("\"{digits}\"")).expect("digits are valid in a field")
}

fn told(sites: &Registers, tls: &Registers) -> FrontTls {
    let ordered = sites
        .iter()
        .filter(|(_, site)| site.value.as_ref().is_some_and(|site| is_from(site, "acme")));
    let ordered: BTreeSet<&str> =
        ordered.filter_map(|(key, _)| key.strip_prefix("site/")).collect();
    let sealed = tls.iter().filter(|(key, revision)| {
        let is_wanted = key.strip_prefix(CERTIFICATE).is_none_or(|site| ordered.contains(site));
        is_for_edges(key) && is_wanted && is_secret(key, revision)
    });
    let sealed = sealed.filter_map(|(key, revision)| {
        Some((key.clone(), revision.value.as_ref()?.as_str()?.to_owned()))
    });
    FrontTls { sealed: sealed.collect(), ..FrontTls::default() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Registers, Value, hosts, tag, told};
    use crate::replication::command::Revision;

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
            ("tls/cert/shop", json!("sealed:1:c")),
            ("tls/cert/mine", json!("a value of an operator")),
            ("tls/proof/x", json!("sealed:1:d")),
        ]);
        let told = told(&sites, &tls);
        let sealed: Vec<_> = told.sealed.iter().collect();
        let want = [("tls/cert/shop", "sealed:1:c"), ("tls/proof/x", "sealed:1:d")];
        assert_eq!(
            sealed,
            want.map(|(key, value)| (key.to_owned(), value.to_owned()))
                .iter()
                .map(|(key, value)| (key, value))
                .collect::<Vec<_>>()
        );
        assert_ne!(tag(&sites, &tls), tag(&sites, &tls[..4].to_vec()), "a proof is gone");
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
        assert_eq!(hosts(&sites), ["dev.localhost"]);
    }
}
