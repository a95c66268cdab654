//! `meridian init` and `meridian join`: create the directory of a node.
//!
//! - `node_config` its configuration · [`manage`] `meridian invite` and `meridian node`
//! - `restore` fills the first replica from a backup
//!
//! # Invariants
//! - The token is sent only over TLS to a replica of the CA whose fingerprint it contains.
//! - The node's key is on disk before that, so a repeated command continues the same join.

pub(crate) mod manage;
mod node_config;
mod restore;

use std::fs::DirBuilder;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

use meridian_config::shared::Peers;
use meridian_config::text::read_all_text;
use meridian_config::units::{Address, NodeName};
use meridian_control::joins::backup::ClusterState;
use meridian_control::joins::directory::{
    CERTIFICATE_LIFETIME, NODE_SECRETS, NodeDirectory, generate_secret, hash_hex, read_text,
    write_text,
};
use meridian_control_client::client::ClusterCa;
use meridian_control_node::sys;
use meridian_control_node::tokens::read_secret;
use meridian_control_tls::authority::new_key;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::join::{JoinRequest, JoinResponse, JoinRole, SHIELD_ROLE};
use serde_json::json;

use crate::cli::join::{InitArgs, JoinArgs, NewNodeArgs};
use crate::client::Client;
use crate::client::base_address::BaseAddress;
use crate::commands::cluster::identity::join::manage::retry_call;
use crate::commands::cluster::identity::join::node_config::{
    ACME_ROOTS, FIRST_REPLICA, Listeners, to_failure,
};
use crate::commands::cluster::identity::join::restore::Source;
use crate::commands::cluster::identity::node_certificates::CertDir;
use crate::commands::node::run::runtime;
use crate::error::CommandError;
use crate::output::{Format, print_notice, write_result};

const MAX_TOKEN_FILE: u64 = 4_096;

/// The node that is being created.
struct NewNode<'a> {
    args: &'a NewNodeArgs,
    role: JoinRole,
    path: PathBuf,
    directory: NodeDirectory,
}

impl<'a> NewNode<'a> {
    fn new(args: &'a NewNodeArgs, role: JoinRole) -> Self {
        let path = args.dir.clone().unwrap_or_else(|| format!("meridian-{}", role.as_str()).into());
        Self { args, role, directory: NodeDirectory::new(&path), path }
    }

    /// Whether the node already exists and only has to be started (`--run`). Any other existing
    /// configuration is an error, and is not overwritten.
    fn is_restart(&self) -> Result<bool, CommandError> {
        let roles = [JoinRole::Control, JoinRole::Edge, JoinRole::Front];
        let Some(role) = roles.into_iter().find(|role| self.directory.config(*role).exists())
        else {
            return Ok(false);
        };
        let file = self.directory.config(role);
        if role != self.role || !self.args.run || !self.directory.key().exists() {
            return Err(to_failure(format!(
                "{} exists: choose another directory with --dir",
                file.display()
            )));
        }
        print_notice(&format!("{} exists: running it unchanged", file.display()));
        Ok(true)
    }

    fn create_directory(&self) -> Result<(), CommandError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        created
            .map_err(|error| to_failure(format!("cannot create {}: {error}", self.path.display())))
    }

    fn build_address(&self, host: &str) -> Result<Address, CommandError> {
        let port = match (self.args.port, self.role) {
            (Some(port), _) => port.get(),
            (None, JoinRole::Control) => 8082,
            (None, JoinRole::Edge) => 9081,
            (None, JoinRole::Front) => 9080,
        };
        let address = match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => None,
            Ok(ip) => SocketAddr::new(ip, port).to_string().parse().ok(),
            Err(_) => format!("{host}:{port}").parse().ok(),
        };
        address.ok_or_else(|| {
            CommandError::Usage(format!(
                "{host}: must be an IP address or host name that other nodes reach, without a port"
            ))
        })
    }

    fn write_secret(&self, name: &str, text: &str) -> Result<(), CommandError> {
        if Path::new(name).file_name() != Some(name.as_ref()) {
            return Err(to_failure(format!("{name:?} is not a file name")));
        }
        write_text(&self.directory.secret(name), text).map_err(to_failure)
    }

    /// Writes the configuration, reports the result, and runs the node if that was requested.
    fn finish(&self, name: &str, config: &str) -> Result<(), CommandError> {
        let file = self.directory.config(self.role);
        let role = self.role.as_str();
        write_text(&file, config).map_err(to_failure)?;
        let file = file.display().to_string();
        let result = json!({"name": name, "role": role, "config": file});
        write_result(&result, Format::from_flag(self.args.json), |_| {
            format!("created {name}; it runs with: meridian {role} --config {file}")
        })?;
        if self.args.run { self.run() } else { Ok(()) }
    }

    /// Replaces this process with an ordinary node, so that a binary upgrade does not repeat this
    /// command.
    fn run(&self) -> Result<(), CommandError> {
        let failed = |source| CommandError::System { action: "start the node", source };
        let mut command = Command::new(env::current_exe().map_err(failed)?);
        command.args([self.role.as_str(), "--config"]).arg(self.directory.config(self.role));
        Err(failed(command.exec()))
    }
}

/// Creates a cluster with one replica, or restores one.
pub(crate) fn init_cluster(args: &InitArgs) -> Result<(), CommandError> {
    let node = NewNode::new(&args.node, JoinRole::Control);
    if node.is_restart()? {
        return node.run();
    }
    let address = node.build_address(&args.address)?;
    let source = args.restore.as_deref().zip(args.encryption_key_file.as_deref());
    let source = source.map(|(file, key_file)| Source::read(file, key_file)).transpose()?;
    let (name, config) = match source.as_ref().and_then(|source| source.cluster.as_ref()) {
        Some(cluster) => adopt_cluster(&node, args, &address, cluster)?,
        None => create_cluster(&node, args, &address)?,
    };
    let authority = CertDir::new(node.directory.secret("")).load_ca()?;
    let issued = authority
        .issue(&[name.as_str(), NodeRole::Control.name()], CERTIFICATE_LIFETIME, sys::wall())
        .map_err(to_failure)?;
    write_text(&node.directory.key(), &issued.key).map_err(to_failure)?;
    write_text(&node.directory.certificate(), &issued.chain).map_err(to_failure)?;
    if let Some(source) = source {
        source.fill_replica(&node.directory, &config)?;
    }
    node.finish(name.as_str(), &config)
}

/// Writes a new CA and new secrets. Returns the name and the configuration of the first replica.
fn create_cluster(
    node: &NewNode<'_>,
    args: &InitArgs,
    address: &Address,
) -> Result<(NodeName, String), CommandError> {
    let config = node_config::render_first_replica(args, address)?;
    let roots = args.acme_roots.as_deref().map(read_text).transpose().map_err(to_failure)?;
    node.create_directory()?;
    CertDir::new(node.directory.secret("")).create_ca()?;
    for name in NODE_SECRETS.into_iter().chain(["token", "replica-secret", "join-key"]) {
        node.write_secret(name, &format!("{}\n", generate_secret()))?;
    }
    roots.iter().try_for_each(|roots| node.write_secret(ACME_ROOTS, roots))?;
    Ok((FIRST_REPLICA.parse().map_err(to_failure)?, config))
}

/// Like [`create_cluster`], with the CA, the secrets and the settings of a lost cluster.
fn adopt_cluster(
    node: &NewNode<'_>,
    args: &InitArgs,
    address: &Address,
    cluster: &ClusterState,
) -> Result<(NodeName, String), CommandError> {
    if args.email.is_some() || !args.origin_networks.is_empty() {
        let reason = "the backup has the settings of --email and --origin-networks: omit them";
        return Err(CommandError::Usage(reason.to_owned()));
    }
    let former = cluster.replicas.iter().find(|(_, former)| *former == address);
    let name = match former {
        Some((name, _)) => name.clone(),
        None => {
            let known: Vec<&str> = cluster.replicas.values().map(Address::as_str).collect();
            print_notice(&format!(
                "the nodes look for replicas at {}. On each, write this to replicas.json: {}",
                known.join(", "),
                json!({FIRST_REPLICA: address})
            ));
            FIRST_REPLICA.parse().map_err(to_failure)?
        }
    };
    let template = &cluster.control_file;
    let config =
        node_config::render_replica(template, &name, &args.region, address, &Peers::new())?;
    node.create_directory()?;
    cluster.secrets.iter().try_for_each(|(name, text)| node.write_secret(name, text))?;
    Ok((name, config))
}

struct Token {
    text: String,
    role: JoinRole,
    /// The invitation is for an edge that is a shield.
    is_shield: bool,
    fingerprint: String,
}

fn read_token(file: &Path) -> Result<Token, CommandError> {
    let invalid =
        |reason: String| CommandError::Usage(format!("--token-file {}: {reason}", file.display()));
    let read = if file == Path::new("-") {
        read_all_text(io::stdin(), MAX_TOKEN_FILE).map_err(|error| error.to_string())
    } else {
        read_secret(file)
    };
    let text = read.map_err(invalid)?.trim().to_owned();
    if let [role, _secret, fingerprint] = text.split('.').collect::<Vec<_>>().as_slice()
        && let is_shield = *role == SHIELD_ROLE
        && let Ok(role) = if is_shield { Ok(JoinRole::Edge) } else { role.parse() }
    {
        return Ok(Token {
            role,
            is_shield,
            fingerprint: (*fingerprint).to_owned(),
            text: text.clone(),
        });
    }
    Err(invalid("must contain only the token from `meridian invite`".to_owned()))
}

/// Joins a cluster in the role that the token names.
pub(crate) fn join_cluster(args: &JoinArgs) -> Result<(), CommandError> {
    let base = BaseAddress::parse(&args.url).ok().filter(BaseAddress::is_https);
    let base = base
        .ok_or_else(|| CommandError::Usage(format!("{}: must be https://host:port", args.url)))?;
    let token = read_token(&args.token_file)?;
    let node = NewNode::new(&args.node, token.role);
    if node.is_restart()? {
        return node.run();
    }
    let listeners = Listeners::parse(args, token.role)?;
    let runtime = runtime(1)?;
    let authority = runtime.block_on(fetch_authority(&base, &token.fingerprint))?;
    let address = match &args.address {
        Some(host) => node.build_address(host)?,
        None => {
            let local = TcpStream::connect(base.address()).and_then(|stream| stream.local_addr());
            node.build_address(&local.map_err(to_failure)?.ip().to_string())?
        }
    };
    if token.is_shield && !listeners.is_reachable(&address) {
        let reason = "other edges cannot reach a shield on loopback: change --listen";
        return Err(CommandError::Usage(reason.to_owned()));
    }
    let directory = &node.directory;
    node.create_directory()?;
    node.write_secret("ca.pem", &authority)?;
    if !directory.renewal_secret().exists() {
        write_text(&directory.key(), &new_key().map_err(to_failure)?.serialize_pem())
            .map_err(to_failure)?;
        write_text(&directory.renewal_secret(), &generate_secret()).map_err(to_failure)?;
    }
    let request =
        JoinRequest { credentials: directory.read_credentials().map_err(to_failure)?, address };
    let trusted = ClusterCa::read(&directory.secret("ca.pem")).map_err(to_failure)?;
    let client = Client::new(&args.url, Some(token.text))?.with_ca(trusted);
    let joined: JoinResponse =
        runtime.block_on(retry_call(async || client.post("/v1/joins", &request).await))?;
    let config = node_config::render_joined(
        node.role,
        token.is_shield,
        &joined,
        &request.address,
        &listeners,
    )?;
    joined.secrets.iter().try_for_each(|(name, text)| node.write_secret(name, text))?;
    write_text(&directory.certificate(), &joined.certificate).map_err(to_failure)?;
    node.finish(joined.name.as_str(), &config)
}

/// Fetches the CA certificate. Plain HTTP is enough: the certificate is public, and `fingerprint`
/// authenticates it.
async fn fetch_authority(base: &BaseAddress, fingerprint: &str) -> Result<String, CommandError> {
    let client = Client::new(&format!("http://{}", base.address()), None)?;
    let pem = retry_call(async || client.get_bytes("/v1/ca").await).await?;
    let found = hash_hex(&pem);
    if found != fingerprint {
        return Err(to_failure(format!(
            "the CA at {} has the fingerprint {found}, not the one in the token; the token was not sent",
            base.address()
        )));
    }
    String::from_utf8(pem.into()).map_err(to_failure)
}
