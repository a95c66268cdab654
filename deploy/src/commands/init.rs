//! `meridian init`: creates the first replica of a cluster. [`restore`] fills it from a backup.

mod restore;

use meridian_config::shared::Peers;
use meridian_config::units::{Address, NodeName};
use meridian_control::joins::backup::ClusterState;
use meridian_control::joins::directory::{
    CERTIFICATE_LIFETIME, NODE_SECRETS, generate_secret, read_text, write_text,
};
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::join::JoinRole;
use meridian_support::error::CommandError;
use meridian_support::node_certificates::CertDir;
use meridian_support::output::print_notice;
use serde_json::json;

use crate::cli::join::InitArgs;
use crate::commands::init::restore::Source;
use crate::commands::join::new_node::NewNode;
use crate::commands::join::node_config;
use crate::commands::join::node_config::{ACME_ROOTS, FIRST_REPLICA, to_failure};

/// Creates a cluster with one replica, or restores one.
pub(crate) fn init_cluster(args: &InitArgs) -> Result<(), CommandError> {
    let node = NewNode::new(&args.node, JoinRole::Control);
    if node.is_restart()? {
        return node.run();
    }
    let address = node.build_address(&args.address)?;
    let source = args.restore.as_deref().zip(args.encryption_key_file.as_deref());
    let source = source.map(|(file, key_file)| Source::read(file, key_file)).transpose()?;
    let (name, mut config) = match source.as_ref().and_then(|source| source.cluster.as_ref()) {
        Some(cluster) => adopt_cluster(&node, args, &address, cluster)?,
        None => create_cluster(&node, args, &address)?,
    };
    if let Some(settings) = &args.node.settings {
        config = node_config::copy_consistency(config, settings)?;
    }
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
    let listen = node_config::choose_listener(address, args.node.bind);
    let config = node_config::render_replica(
        template,
        &name,
        &args.region,
        address,
        &listen,
        &Peers::new(),
    )?;
    node.create_directory()?;
    cluster.secrets.iter().try_for_each(|(name, text)| node.write_secret(name, text))?;
    Ok((name, config))
}
