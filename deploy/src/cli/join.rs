//! Arguments of `meridian init`, `invite`, `join` and `node`.

use std::net::IpAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use meridian_config::edge::origin_networks::OriginNetwork;
use meridian_config::places::parse_region;
use meridian_config::units::{HumanDuration, NodeName, Region};
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::join::JoinRole;
use meridian_support::args::TargetArgs;

/// `meridian init`.
#[derive(Debug, Args)]
#[command(after_help = "\
Writes the CA, the secrets and the configuration of the first control replica. Other commands find
the cluster in ./meridian-control, or with --dir.

With --restore, it replaces a cluster that has lost all replicas. Use the address and port of one of
them: running edges and front doors then return by themselves.

Examples:
  meridian init 10.0.0.1 --region iad --email ops@shop.example --run
  meridian init 10.0.0.1 --region iad --restore control.json --encryption-key-file key --run")]
pub(crate) struct InitArgs {
    /// The IP address or host name at which other nodes reach this host
    pub(crate) address: String,
    /// The region of this host
    #[arg(long, value_parser = parse_region)]
    pub(crate) region: Region,
    /// Where the origins of sites may be: networks, public, or unix:DIRECTORY [default: public]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    pub(crate) origin_networks: Vec<OriginNetwork>,
    /// Get certificates by ACME, with this contact address; this accepts the CA's terms
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) email: Option<String>,
    /// Directory URL of another CA than Let's Encrypt, such as a staging one
    #[arg(long, value_name = "URL", requires = "email")]
    pub(crate) acme_directory: Option<String>,
    /// PEM file with the CA of that URL, if it is a private one
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    pub(crate) acme_roots: Option<PathBuf>,
    /// Restore the cluster from this file of `meridian backup`
    #[arg(long, value_name = "FILE", requires = "encryption_key_file")]
    pub(crate) restore: Option<PathBuf>,
    /// A copy of secrets/encryption-key of the cluster that is restored
    #[arg(long, value_name = "FILE", requires = "restore")]
    pub(crate) encryption_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) node: NewNodeArgs,
}

/// What `init` and `join` have in common.
#[derive(Debug, Default, Args)]
pub(crate) struct NewNodeArgs {
    /// Directory for the node's configuration, secrets and data [default: meridian-ROLE]
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Port of the API or admin listener [default: control 8082, edge 9081, front 9080]
    #[arg(long)]
    pub(crate) port: Option<NonZeroU16>,
    /// Open that port on this IP address, such as 0.0.0.0 behind NAT [default: the announced one]
    #[arg(long, value_name = "IP")]
    pub(crate) bind: Option<IpAddr>,
    /// Then run the node in the foreground. If the directory already has one, only run it
    #[arg(long)]
    pub(crate) run: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// With --run: a TOML file whose keys replace those of the node's own file, at each start
    #[arg(long, value_name = "FILE", requires = "run")]
    pub(crate) settings: Option<PathBuf>,
}

/// `meridian invite`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian invite edge --region fra
  meridian invite edge --region iad --shield
  meridian invite control --region nrt
  meridian invite edge --region fra --uses 20 --expires 30d --json")]
pub(crate) struct InviteArgs {
    /// The role of the new node: edge, front or control
    pub(crate) role: JoinRole,
    /// Its region
    #[arg(long, value_parser = parse_region)]
    pub(crate) region: Region,
    /// Its name [default: the region or the role, and a number]
    #[arg(long)]
    pub(crate) name: Option<NodeName>,
    /// Make the new edge an origin shield: all other edges fetch from it
    #[arg(long)]
    pub(crate) shield: bool,
    /// How many nodes may join with the token
    #[arg(long, value_name = "N", default_value = "1")]
    pub(crate) uses: NonZeroU16,
    /// How long the token is valid
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    pub(crate) expires: HumanDuration,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian join`.
#[derive(Debug, Args)]
#[command(after_help = "\
The token is sent only to a replica whose CA has the fingerprint in the token. After a failure,
repeat the command with the same directory.

Examples:
  meridian join https://10.0.0.1:8082 --token-file - --run
  meridian join https://control:8082 --token-file /run/secrets/join --dir /data --run")]
pub(crate) struct JoinArgs {
    /// The https:// URL of any control replica
    pub(crate) url: String,
    /// The file with the token from `meridian invite`; - for standard input
    #[arg(long, value_name = "FILE", env = "MERIDIAN_JOIN_FILE")]
    pub(crate) token_file: PathBuf,
    #[command(flatten)]
    pub(crate) options: JoinOptions,
}

/// The node that `meridian join` creates.
#[derive(Debug, Default, Args)]
pub(crate) struct JoinOptions {
    /// The IP address or host name at which other nodes reach this host [default: its address on
    /// the route to the replica]
    #[arg(long)]
    pub(crate) address: Option<String>,
    /// Listen address for HTTP clients of an edge or front door; :PORT includes IPv6 if --address is
    /// an IPv6 address [default: :80]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: Option<String>,
    /// Listen address for HTTPS [default: :443]
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) https: Option<String>,
    /// The URL of an edge for front doors [default: http://, --address and the port of --listen]
    #[arg(long, value_name = "URL")]
    pub(crate) public_url: Option<BaseUrl>,
    #[command(flatten)]
    pub(crate) node: NewNodeArgs,
}

/// `meridian node`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  meridian node list
  meridian node drain fra-1
  meridian node undrain fra-1
  meridian node remove control-2
  meridian node wait-to-stop a:8082 --all a:8082,b:8082,c:8082")]
pub(crate) struct NodesArgs {
    #[command(subcommand)]
    pub(crate) command: NodeCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes and the open invitations
    List(TargetArgs),
    /// Make front doors send no new requests to one edge
    Drain(NodeNameArgs),
    /// Undo a drain
    Undrain(NodeNameArgs),
    /// Remove a node or an invitation; without `init`, only an edge that has stopped
    Remove(NodeRemoveArgs),
    /// Wait until a replica can stop without ending the majority; the Helm chart runs this
    WaitToStop {
        /// The API address of that replica, as HOST:PORT
        replica: String,
        /// The API addresses of all replicas, including that one
        #[arg(long, value_name = "ADDRESSES", value_delimiter = ',', required = true)]
        all: Vec<String>,
    },
}

/// `meridian node remove`.
#[derive(Debug, Args)]
pub(crate) struct NodeRemoveArgs {
    #[command(flatten)]
    pub(crate) node: NodeNameArgs,
    /// Revoke an edge at once, without waiting until its cache has moved
    #[arg(long)]
    pub(crate) force: bool,
}

/// `meridian node drain|undrain|remove`.
#[derive(Debug, Args)]
pub(crate) struct NodeNameArgs {
    /// Its name in `meridian node list`
    pub(crate) name: NodeName,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}
