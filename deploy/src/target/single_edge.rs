//! One edge as the target of `status`, `explain` and `purge`, for setups without a control plane.
//!
//! # Invariants
//! - A cluster takes precedence, unless the arguments name an edge.
//! - A token is sent only to a listener that has responded like the admin listener of an edge, and
//!   only after a 401. An edge's client listener would forward the token to the origin.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use http::StatusCode;
use meridian_config::edge::Edge;
use meridian_config::load::{AnyRole, load_any};
use meridian_config::shared::{Scope, Token};
use meridian_control_client::client::ClusterCa;
use meridian_control_node::tokens::read_secret;

use crate::cli::target::{DEFAULT_DIR, TargetArgs};
use crate::client::Client;
use crate::client::error::ClientError;
use crate::error::CommandError;
use crate::output::print_notice;
use crate::service_manager::local_url;
use crate::target::{READ_TOKEN_VARIABLE, TOKEN_VARIABLE};
use crate::{cluster, discovery};

/// The configuration file in a directory, as the systemd unit and the containers name it.
const FILE: &str = "edge.toml";

/// The environment variable with the configuration file of the node in a container.
const CONFIG_VARIABLE: &str = "MERIDIAN_CONFIG";

/// Timeout for probing whether `--control` names an edge. Short, so that a hung replica does not
/// delay the command.
const DETECT_TIMEOUT: Duration = Duration::from_secs(1);

/// An edge, known by its admin listener.
#[derive(Debug)]
pub(crate) struct SingleEdge {
    /// The URL of its admin listener.
    pub(crate) admin: String,
    /// Its configuration, if the arguments name a valid file.
    pub(crate) config: Option<Box<Edge>>,
    client: Client,
}

impl SingleEdge {
    /// The edge that the arguments select; `None` if they select a cluster. `edge` is the value of `--edge`.
    pub(crate) async fn find(
        edge: Option<&str>,
        args: &TargetArgs,
    ) -> Result<Option<Self>, CommandError> {
        match (edge, &args.control) {
            (Some(edge), _) => Self::parse(edge).map(Some),
            (None, Some(url)) => {
                let Ok(edge) = Self::at(url) else { return Ok(None) };
                let is_edge =
                    is_admin_listener(&edge.client.clone().with_timeout(DETECT_TIMEOUT)).await;
                Ok(is_edge.unwrap_or(false).then_some(edge))
            }
            (None, None) => find_file(&args.dir).map(|file| Self::read(&file)).transpose(),
        }
    }

    /// Parses `--edge`: an admin address, a configuration file, or a directory that contains one.
    fn parse(edge: &str) -> Result<Self, CommandError> {
        let path = Path::new(edge);
        if edge.contains("://") {
            Self::at(edge)
        } else if edge.contains(':') && !path.exists() {
            let host = if edge.starts_with(':') { "127.0.0.1" } else { "" };
            Self::at(&format!("http://{host}{edge}"))
        } else if path.is_dir() {
            Self::read(&path.join(FILE))
        } else {
            Self::read(path)
        }
    }

    fn at(url: &str) -> Result<Self, CommandError> {
        let client = Client::for_edge(url, None);
        let client = client.map_err(|error| CommandError::Usage(error.to_string()))?;
        Ok(Self { admin: url.trim_end_matches('/').to_owned(), config: None, client })
    }

    fn read(file: &Path) -> Result<Self, CommandError> {
        let config = match load_any(file) {
            Ok(AnyRole::Edge(config)) => config,
            Ok(other) => {
                return Err(CommandError::Usage(format!(
                    "{} is a file for `meridian {}`, not for an edge; for a control replica, use \
                     --control URL",
                    file.display(),
                    other.role()
                )));
            }
            // Still try the admin address: the edge keeps running after a failed reload, which is
            // when its status matters most.
            Err(violations) => {
                let Some(admin) = scan_admin(file) else { return Err(violations.into()) };
                let file = file.display();
                print_notice(&format!("{file} is invalid (see `meridian check`); trying {admin}"));
                return Self::at(&admin);
            }
        };
        let ip = config.admin.ip();
        let is_local = ip.is_unspecified() || ip.to_canonical().is_loopback();
        let edge = match config.identity.as_ref().filter(|_| !is_local) {
            Some(identity) => {
                let trusted = ClusterCa::read(&identity.authority);
                let trusted = trusted.map_err(|error| CommandError::Failed(error.to_string()))?;
                let edge = Self::at(&format!("https://{}", config.admin))?;
                Self { client: edge.client.with_ca(trusted), ..edge }
            }
            None => Self::at(&local_url(config.admin))?,
        };
        Ok(Self { config: Some(config), ..edge })
    }

    /// Checks that the listener is an edge's admin listener, and returns a client with a token for
    /// `scope`.
    pub(crate) async fn connect(&self, scope: Scope) -> Result<Client, CommandError> {
        if !is_admin_listener(&self.client).await? {
            return Err(CommandError::Usage(format!(
                "{} is not the admin listener of an edge: use the address of `admin` in its \
                 configuration, or --control for a control replica",
                self.admin
            )));
        }
        Ok(self.client.clone().with_challenge_token(self.find_token(scope)))
    }

    /// A token for `scope`: from the environment, or else from a `[[token]]` of the edge whose file
    /// this user can read.
    fn find_token(&self, scope: Scope) -> Option<String> {
        let reader = env::var(READ_TOKEN_VARIABLE).ok().filter(|_| scope == Scope::Read);
        reader.or_else(|| env::var(TOKEN_VARIABLE).ok()).or_else(|| {
            let tokens = self.config.iter().flat_map(|config| &config.token);
            let mut tokens = tokens.filter(|token: &&Token| token.scopes.contains(&scope));
            tokens.find_map(|token| read_secret(&token.file).ok())
        })
    }

    /// Fails if `name`, which the edge has reported, differs from the name in the configuration
    /// file.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), CommandError> {
        match self.config.as_ref().filter(|config| config.name.as_str() != name) {
            Some(config) => Err(CommandError::Failed(format!(
                "the edge at {} is {name}, not {} as in the configuration file",
                self.admin, config.name
            ))),
            None => Ok(()),
        }
    }

    /// The option that selects the control plane of this edge.
    pub(crate) fn suggest_control(&self) -> String {
        let address = self
            .config
            .as_ref()
            .and_then(|config| config.peers.get(config.control.as_ref()?.replicas.first()?));
        address.map_or_else(|| "--control URL".to_owned(), |at| format!("--control http://{at}"))
    }

    /// The error for an option that needs a control plane.
    pub(crate) fn refuse(&self, option: &str) -> CommandError {
        CommandError::Usage(format!(
            "{option} needs a control plane, but {} is a single edge; if it has one, use {}",
            self.admin,
            self.suggest_control()
        ))
    }
}

/// Whether `client` points to the admin listener of an edge. Only that has `/v1/sweeps`, and it
/// answers a `GET` with 405 without requiring a token.
async fn is_admin_listener(client: &Client) -> Result<bool, ClientError> {
    let (status, detail) = client.probe("/v1/sweeps").await?;
    Ok(status == StatusCode::METHOD_NOT_ALLOWED && detail.starts_with("/v1/sweeps allows"))
}

/// The configuration file of an edge that `--dir` selects, if it selects no cluster.
fn find_file(dir: &Path) -> Option<PathBuf> {
    if dir.is_file() {
        return Some(dir.to_owned());
    }
    if dir != Path::new(DEFAULT_DIR) {
        let file = dir.join(FILE);
        return (file.is_file() && !dir.join(cluster::FILE).exists()).then_some(file);
    }
    let file = env::var_os(CONFIG_VARIABLE).map_or_else(|| PathBuf::from(FILE), PathBuf::from);
    if !file.is_file() || dir.join(cluster::FILE).exists() || discovery::has_cluster() {
        return None;
    }
    let is_edge = match load_any(&file) {
        Ok(role) => matches!(role, AnyRole::Edge(_)),
        Err(_invalid) => scan_admin(&file).is_some(),
    };
    if !is_edge {
        return None;
    }
    print_notice(&format!("using the edge of {}", file.display()));
    Some(file)
}

/// The admin URL in a file that may not even be valid TOML.
fn scan_admin(file: &Path) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let mut top_level = text.lines().take_while(|line| !line.trim_start().starts_with('['));
    top_level.find_map(|line| {
        let table: toml::Table = line.parse().ok()?;
        table.get("admin")?.as_str()?.parse().ok().map(local_url)
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{SingleEdge, find_file};

    #[test]
    fn accepts_addresses_as_people_type_them() {
        let rows = [
            (":9081", "http://127.0.0.1:9081"),
            ("localhost:9081", "http://localhost:9081"),
            ("https://fra-1:9081/", "https://fra-1:9081"),
        ];
        for (typed, want) in rows {
            assert_eq!(SingleEdge::parse(typed).unwrap().admin, want);
        }
    }

    #[test]
    fn a_cluster_takes_precedence_over_a_file_in_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(find_file(dir.path()), None);
        fs::write(dir.path().join("edge.toml"), "").unwrap();
        assert_eq!(find_file(dir.path()), Some(dir.path().join("edge.toml")));
        fs::write(dir.path().join("cluster.json"), "").unwrap();
        assert_eq!(find_file(dir.path()), None);
    }

    #[test]
    fn uses_tls_for_an_admin_listener_beyond_loopback() {
        let dir = tempfile::tempdir().unwrap();
        let text = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '192.0.2.1:2'\n\
                    [identity]\nown = 'e'\nauthority = 'missing-ca.pem'\n\
                    [[token]]\nname = 't'\nscopes = ['purge']\nfile = 'token'\n\
                    [[origin]]\nname = 'o'\n[peers]\no = '127.0.0.1:3'\n\
                    [[site]]\nname = 's'\ndefault = true\norigins = ['o']";
        fs::write(dir.path().join("edge.toml"), text).unwrap();
        let error = SingleEdge::parse(dir.path().to_str().unwrap()).unwrap_err().to_string();
        assert!(error.contains("missing-ca.pem"), "no fallback to clear text: {error}");
    }
}
