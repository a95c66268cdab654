//! `POST /v1/reload` and `POST /v1/upgrade`.

use std::path::Path;
use std::{fs, io};

use bytes::Bytes;
use http::{Response, StatusCode};
use meridian_config::shared::Scope;
use meridian_config::text::read_text_file;
use meridian_control_node::query::find_params;
use meridian_control_node::reload::build_reload_response;
use meridian_control_node::{sys, upgrade};
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::respond::problem;
use xxhash_rust::xxh3::xxh3_64;

use crate::admin::handlers::{Admin, AsyncCall, auth_error_response};
use crate::control_plane::site_updates::outages::probe_outages;

const MAX_FILE_SIZE: u64 = 64 << 20;

/// Hashes the text of `file` and of all `.toml` files in its directory, in any order. Blocks.
///
/// # Errors
/// If one of them cannot be read.
pub fn hash_config_files(file: &Path) -> io::Result<String> {
    // Hash the text without expanding variables, which differ between edges.
    let hash_file = |file: &Path| match read_text_file(file, MAX_FILE_SIZE) {
        Ok(text) => Ok(xxh3_64(text.as_bytes())),
        Err(error) => Err(io::Error::other(error.to_string())),
    };
    let mut hash = hash_file(file)?;
    for entry in fs::read_dir(file.with_file_name("."))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "toml") {
            hash = hash.wrapping_add(hash_file(&path)?);
        }
    }
    Ok(format!("{hash:016x}"))
}

impl Admin {
    async fn has_files(&self, hash: &str) -> bool {
        let Some(file) = self.reloader.file().map(Path::to_owned) else { return false };
        matches!(sys::blocking(move || hash_config_files(&file)).await, Ok(Ok(own)) if own == hash)
    }

    pub(super) async fn reload(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let actor = match self.authorize(call.request.headers(), Scope::Operate) {
            Ok(actor) => actor,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        let query = call.request.uri().query().unwrap_or_default();
        let files = find_params(query, "files").find_map(|param| param.value);
        if let Some(hash) = files
            && !self.has_files(hash).await
        {
            let detail = "this edge has other configuration files";
            return problem(
                &method,
                StatusCode::PRECONDITION_FAILED,
                "precondition_failed",
                detail,
            );
        }
        let is_forced = find_params(query, "force").any(|param| param.value == Some("true"));
        let sites = self.edge.sites.load_full();
        let outages = probe_outages(&self.edge, if is_forced { &[] } else { sites.all() }).await;
        *self.sites.probed_outages.lock() = Some(outages);
        let outcome = self.reloader.reload_async(actor).await;
        *self.sites.probed_outages.lock() = None; // an invalid file does not get to take them
        build_reload_response::<Bytes>(outcome).map(Body::full)
    }

    pub(super) async fn upgrade(self, call: AsyncCall) -> Response<Body> {
        let method = call.request.method().clone();
        let actor = match self.authorize(call.request.headers(), Scope::Operate) {
            Ok(actor) => actor,
            Err(denial) => return auth_error_response(&method, &denial),
        };
        upgrade::handle_upgrade::<Bytes>(actor).await.map(Body::full)
    }
}
