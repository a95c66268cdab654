//! Finds the token for a node or console that this test has started, so that [`crate::client`] can
//! send it, as its operator would.
//!
//! A test of access control sends its own `Authorization`, or [`ANONYMOUS`]. No token is added for a
//! change at a replica or a console, or for a node with `require_read_token`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use http::header::AUTHORIZATION;
use http::{Method, Request};
use serde_json::Value;

/// A header that makes the client send no token.
pub const ANONYMOUS: (&str, &str) = ("authorization", "");

/// Where the processes of this test have their tokens, the oldest first.
static SOURCES: Mutex<Vec<Source>> = Mutex::new(Vec::new());

#[derive(Debug, Clone)]
enum Source {
    /// The directory of an `up`.
    Cluster(PathBuf),
    /// The home directory of a node, with its generated token.
    Home(PathBuf),
    /// The port of a replica, and the file of a token that can read.
    Replica(String, PathBuf),
}

/// Records a process that starts with `arguments` and the home directory `home`.
pub(crate) fn record_process(home: &Path, arguments: &[&str]) {
    let find_path = |option| {
        let mut rest = arguments.iter().skip_while(|argument| **argument != option);
        rest.nth(1).map(PathBuf::from)
    };
    let source = match arguments.first() {
        Some(&"up") => find_path("--dir").map(Source::Cluster),
        Some(&"edge" | &"front" | &"origin") => Some(Source::Home(home.to_owned())),
        Some(&"control") => find_path("--config")
            .and_then(|file| read_replica(&file))
            .or_else(|| Some(Source::Home(home.to_owned()))),
        _ => None,
    };
    SOURCES.lock().unwrap().extend(source);
}

fn read_replica(file: &Path) -> Option<Source> {
    let config: toml::Table = fs::read_to_string(file).ok()?.parse().ok()?;
    if config.get("require_read_token").and_then(toml::Value::as_bool) == Some(true) {
        return None;
    }
    let port = config.get("listen")?.as_str()?.rsplit(':').next()?;
    let token = config.get("token")?.as_array()?.iter().find(|token| {
        token.get("scopes").is_some_and(|scopes| scopes.to_string().contains("operate"))
    })?;
    Some(Source::Replica(port.to_owned(), file.parent()?.join(token.get("file")?.as_str()?)))
}

/// Adds the token to a request for the API at `authority`, unless it has an `Authorization`.
pub(crate) fn add_token<B>(request: &mut Request<B>, authority: &str) {
    if let Some(value) = request.headers().get(AUTHORIZATION) {
        if value.is_empty() && request.uri().path().starts_with("/v1/") {
            request.headers_mut().remove(AUTHORIZATION);
        }
        return;
    }
    if !request.uri().path().starts_with("/v1/") {
        return;
    }
    if let Some(token) = find_token(authority, request.method()) {
        request.headers_mut().insert(AUTHORIZATION, format!("Bearer {token}").parse().unwrap());
    }
}

/// The token for a request with `method` to the listener at `address`, which ends with its port.
pub fn find_token(address: &str, method: &Method) -> Option<String> {
    let port = address.rsplit(':').next()?;
    let sources = SOURCES.lock().unwrap().clone();
    let mut files = sources.iter().rev().filter_map(|source| source.find_file(port, method));
    Some(files.find_map(|file| fs::read_to_string(file).ok())?.trim().to_owned())
}

/// The file in which a node with the home directory `home` generates its token.
pub fn locate_generated_token(home: &Path, admin: &str) -> PathBuf {
    home.join(".local/share/meridian/tokens").join(admin.rsplit(':').next().unwrap())
}

impl Source {
    fn find_file(&self, port: &str, method: &Method) -> Option<PathBuf> {
        match self {
            Self::Home(home) => Some(locate_generated_token(home, port)),
            Self::Replica(own, file) => (own == port && method.is_safe()).then(|| file.clone()),
            Self::Cluster(dir) => {
                let generated = dir.join("tokens").join(port);
                let file = fs::read(dir.join("cluster.json")).unwrap_or_default();
                let cluster: Value = serde_json::from_slice(&file).unwrap_or_default();
                let has_port = |node: &Value| {
                    method.is_safe()
                        && node
                            .get("url")
                            .and_then(Value::as_str)
                            .and_then(|url| url.rsplit(':').next())
                            == Some(port)
                };
                if cluster
                    .get("controls")
                    .and_then(Value::as_array)
                    .is_some_and(|replicas| replicas.iter().any(has_port))
                {
                    return cluster.get("token_file")?.as_str().map(PathBuf::from);
                }
                let is_origin = |origin: &Value| {
                    let admin = origin.get("admin").and_then(Value::as_str);
                    admin.and_then(|url| url.rsplit(':').next()) == Some(port)
                };
                let origins = cluster.get("origins").and_then(Value::as_array);
                if origins.is_some_and(|origins| origins.iter().any(is_origin)) {
                    return cluster.get("token_file")?.as_str().map(PathBuf::from);
                }
                if cluster.get("console").is_some_and(has_port) {
                    return Some(dir.join("console-key"));
                }
                Some(generated)
            }
        }
    }
}
