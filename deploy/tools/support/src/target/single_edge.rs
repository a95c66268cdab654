//! One edge as the target of commands such as `status`, `purge` and `seed`, for setups without a control plane.
//!
//! # Invariants
//! - A cluster in the chosen or current directory takes precedence, unless the arguments name an
//!   edge. One that runs elsewhere does not.
//! - A token is sent only to a listener that has responded like the admin listener of an edge, and
//!   only after a 401. An edge's client listener would forward the token to the origin.

use std::env;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::StatusCode;
use meridian_config::edge::Edge;
use meridian_config::identity::IdentityConfig;
use meridian_config::load::{AnyRole, load_any};
use meridian_config::shared::Scope;
use meridian_config::text::read_text_file;
use meridian_control_client::client::ClusterCa;
use meridian_control_tls::node_role::NodeRole;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;

use crate::args::TargetArgs;
use crate::cluster;
use crate::discovery;
use crate::error::CommandError;
use crate::output::print_notice;
use crate::running_edges::{RunningEdge, list_running_edges};
use crate::service_manager::local_url;
use crate::target::tokens::{Tokens, read_accepted_token};

/// The configuration file in a directory, as the systemd unit and the containers name it.
const FILE: &str = "edge.toml";

/// The environment variable with the configuration file of the node in a container.
const CONFIG_VARIABLE: &str = "MERIDIAN_CONFIG";

/// Timeout for probing whether `--control` names an edge. Short, so that a hung replica does not
/// delay the command.
const DETECT_TIMEOUT: Duration = Duration::from_secs(1);

/// An edge, known by its admin listener.
#[derive(Debug)]
pub struct SingleEdge {
    /// The URL of its admin listener.
    pub admin: String,
    /// Its configuration, if the arguments name a valid file.
    pub config: Option<Box<Edge>>,
    client: Client,
    /// The user has named it with `--control`, in place of a replica.
    is_control: bool,
}

impl SingleEdge {
    /// The edge that the arguments select; `None` if they select a cluster. `edge` is the value of `--edge`.
    pub async fn find(edge: Option<&str>, args: &TargetArgs) -> Result<Option<Self>, CommandError> {
        match (edge, &args.control) {
            (Some(edge), _) => Self::parse(edge).map(Some),
            (None, Some(url)) => {
                let Ok(edge) = Self::at(url) else { return Ok(None) };
                let is_edge =
                    is_admin_listener(&edge.client.clone().with_timeout(DETECT_TIMEOUT)).await;
                Ok(is_edge.unwrap_or(false).then_some(Self { is_control: true, ..edge }))
            }
            (None, None) => match find_file(args.dir.as_deref()) {
                Some(file) => Self::read(&file).map(Some),
                None => Self::find_running(args.dir.as_deref()),
            },
        }
    }

    /// The edge that runs in `dir` or the current directory, unless that has a cluster.
    fn find_running(dir: Option<&Path>) -> Result<Option<Self>, CommandError> {
        let dir = discovery::find_chosen_dir(dir).unwrap_or(Path::new("."));
        if dir.join(cluster::FILE).exists() {
            return Ok(None);
        }
        match list_running_edges(dir).as_slice() {
            [] => Ok(None),
            [RunningEdge { admin, file, .. }] => {
                print_notice(&format!("using the edge at {admin}"));
                file.as_deref().map_or_else(|| Self::at(admin), Self::read).map(Some)
            }
            several => {
                let options =
                    Vec::from_iter(several.iter().map(|edge| format!("--edge {}", edge.admin)));
                let text =
                    format!("several edges run in this folder: add {}", options.join(" or "));
                Err(CommandError::Usage(text))
            }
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
        Ok(Self {
            admin: url.trim_end_matches('/').to_owned(),
            config: None,
            client,
            is_control: false,
        })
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
        let (admin, client) = locate_listener(config.admin, config.identity.as_ref())?;
        let client = client.with_role(NodeRole::Edge);
        Ok(Self { admin, config: Some(config), client, is_control: false })
    }

    /// Checks that the listener is an edge's admin listener, and returns a client with a token for
    /// `scope`.
    pub async fn connect(&self, scope: Scope) -> Result<Client, CommandError> {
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
    pub fn find_token(&self, scope: Scope) -> Option<String> {
        let is_standalone = match &self.config {
            Some(config) => config.control.is_none(),
            // The edge's own word cannot be trusted. Only one without a cluster accepts purges
            // and seeds.
            None => self.is_control || matches!(scope, Scope::Purge | Scope::Publish),
        };
        let from_file = || read_accepted_token(&self.config.as_ref()?.token, scope);
        Tokens::for_named_edge(is_standalone).select_for_edge(scope).or_else(from_file)
    }

    /// Fails if `name`, which the edge has reported, differs from the name in the configuration
    /// file.
    pub fn check_name(&self, name: &str) -> Result<(), CommandError> {
        match self.config.as_ref().filter(|config| config.name.as_str() != name) {
            Some(config) => Err(CommandError::Failed(format!(
                "the edge at {} is {name}, not {} as in the configuration file",
                self.admin, config.name
            ))),
            None => Ok(()),
        }
    }

    /// The option that selects the control plane of this edge.
    pub fn suggest_control(&self) -> String {
        let address = self
            .config
            .as_ref()
            .and_then(|config| config.peers.get(config.control.as_ref()?.replicas.first()?));
        address.map_or_else(|| "--control URL".to_owned(), |at| format!("--control http://{at}"))
    }

    /// The error for an option that needs a control plane.
    pub fn refuse(&self, option: &str) -> CommandError {
        CommandError::Usage(format!(
            "{option} needs a control plane, but {} is a single edge; if it has one, use {}",
            self.admin,
            self.suggest_control()
        ))
    }
}

/// The URL of a listener in a node's file, and a client for it. With `identity`, it uses TLS beyond
/// loopback, where a strict node refuses tokens in clear text even from its own machine.
pub fn locate_listener(
    listener: SocketAddr,
    identity: Option<&IdentityConfig>,
) -> Result<(String, Client), CommandError> {
    let is_local = listener.ip().is_unspecified() || listener.ip().to_canonical().is_loopback();
    let Some(identity) = identity.filter(|_| !is_local) else {
        let url = local_url(listener);
        return Ok((url.clone(), Client::new(&url, None)?));
    };
    let trusted = ClusterCa::read(&identity.authority);
    let trusted = trusted.map_err(|error| CommandError::Failed(error.to_string()))?;
    let url = format!("https://{listener}");
    Ok((url.clone(), Client::new(&url, None)?.with_ca(trusted)))
}

/// Whether `client` points to the admin listener of an edge. Only that has `/v1/sweeps`, and it
/// answers a `GET` with 405 without requiring a token.
pub async fn is_admin_listener(client: &Client) -> Result<bool, ClientError> {
    let (status, detail) = client.probe("/v1/sweeps").await?;
    Ok(status == StatusCode::METHOD_NOT_ALLOWED && detail.starts_with("/v1/sweeps allows"))
}

/// The configuration file of an edge that `--dir` selects, if it selects no cluster.
fn find_file(dir: Option<&Path>) -> Option<PathBuf> {
    if let Some(dir) = discovery::find_chosen_dir(dir) {
        let file = if dir.is_file() { dir.to_owned() } else { dir.join(FILE) };
        return (file.is_file() && !dir.join(cluster::FILE).exists()).then_some(file);
    }
    let file = env::var_os(CONFIG_VARIABLE).map_or_else(|| PathBuf::from(FILE), PathBuf::from);
    if !file.is_file() {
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

/// Max size of a file that is scanned for its admin URL.
const MAX_SCANNED: u64 = 32 << 20;

/// The admin URL in a file that may not even be valid TOML.
fn scan_admin(file: &Path) -> Option<String> {
    let text = read_text_file(file, MAX_SCANNED).ok()?;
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
        assert_eq!(find_file(Some(dir.path())), None);
        fs::write(dir.path().join("edge.toml"), "").unwrap();
        assert_eq!(find_file(Some(dir.path())), Some(dir.path().join("edge.toml")));
        fs::write(dir.path().join("cluster.json"), "").unwrap();
        assert_eq!(find_file(Some(dir.path())), None);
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
