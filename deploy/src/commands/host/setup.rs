//! `meridian host setup`: runs at each `docker compose up`, and does only what is missing.

use std::env;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use meridian_config::control::Control;
use meridian_config::edge::acme::LETS_ENCRYPT;
use meridian_config::load::load;
use meridian_config::units::HumanDuration;
use meridian_control::joins::directory::{NodeDirectory, read_text, write_text};
use meridian_control_wire::join::JoinRole;
use meridian_support::error::CommandError;
use meridian_support::reachable::reachable_addr;
use meridian_support::runtime::runtime;
use meridian_support::target::Target;

use crate::cli::host::HostSetupArgs;
use crate::cli::join::{InitArgs, JoinOptions, NewNodeArgs};
use crate::commands::host::checks::{SITE, check_default_site, wait_for_edge};
use crate::commands::host::settings::{Settings, check_address, parse_join, parse_networks};
use crate::commands::init::init_cluster;
use crate::commands::invite::{build_request, count_valid_seconds, create_invitation};
use crate::commands::join::node_config::{split_address, to_failure};
use crate::commands::join::settings::read_merged;
use crate::commands::join::{Token, join_with_token};

/// Loopback and link-local addresses stay excluded.
const ORIGIN_NETWORKS: &str = "public,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16";

/// The edge's invitation is used at once; this covers the retries.
const INVITATION_LIFETIME: HumanDuration = HumanDuration::secs(300);

pub(super) fn set_up_host(args: &HostSetupArgs) -> Result<(), CommandError> {
    let settings = Settings::read(|name| env::var(name).ok())?;
    let site = if args.site.exists() {
        Some(args.site.as_path())
    } else {
        settings.has_site.then_some(args.default_site.as_path())
    };
    let control = NodeDirectory::new(&args.control_dir);
    let edge = NodeDirectory::new(&args.edge_dir);
    let has_edge = edge.config(JoinRole::Edge).exists();
    let control_file = control.config(JoinRole::Control);
    let control_settings = args.settings.as_deref().filter(|file| file.exists());

    if !control_file.exists() {
        match &settings.join {
            Some(join) if settings.restore_key.is_none() => {
                join_replica(&settings, join, &args.control_dir)?;
            }
            _ => {
                let is_marked = args.marker.as_deref().is_some_and(Path::exists);
                check_new_cluster(&settings, has_edge, is_marked, site.is_some())?;
                create_cluster(&settings, &args.control_dir, control_settings)?;
            }
        }
    } else if settings.restore_key.is_some() {
        return Err(to_failure("RESTORE_KEY: this host has a replica: delete its volume first"));
    }
    let replica: Control = load(&control_file)?;
    settings.check_applied(&replica)?;
    control_settings.map(|file| read_merged(&control_file, file)).transpose()?;
    let read_ca = |node: &NodeDirectory| read_text(&node.secret("ca.pem")).map_err(to_failure);
    settings.check_joined(&read_ca(&control)?)?;

    if !has_edge {
        join_edge(&replica, args)?;
    }
    if read_ca(&edge)? != read_ca(&control)? {
        return Err(to_failure("the edge of this host is in another cluster: delete its volume"));
    }
    let target = Target::from_replica(&args.control_dir)?;
    runtime(1)?.block_on(async {
        wait_for_edge(&target, &load(&edge.config(JoinRole::Edge))?).await?;
        if site == Some(&args.default_site) {
            check_default_site(&target, &args.default_site).await?;
        }
        Ok::<_, CommandError>(())
    })?;
    site.map_or(Ok(()), |file| Err(exec_site_put(file, &args.control_dir)))
}

/// A second cluster would take the site's edits and purges, and the other hosts would miss them.
fn check_new_cluster(
    settings: &Settings,
    has_edge: bool,
    is_marked: bool,
    has_site: bool,
) -> Result<(), CommandError> {
    const REJOIN: &str = "set JOIN in .env, from `meridian host invite` on another host";
    if settings.restore_key.is_some() {
        return Ok(());
    }
    if has_edge {
        return Err(to_failure(format!("this host has lost its replica: {REJOIN}")));
    }
    if is_marked && !settings.allows_new_cluster {
        return Err(to_failure(format!(
            "this host has had a cluster: {REJOIN}. If no host is left, restore a backup, or run \
             `NEW_CLUSTER=yes docker compose up --detach`"
        )));
    }
    if !has_site {
        let rule = "set ORIGIN and DOMAIN in .env for the first host, or JOIN for another";
        return Err(CommandError::Usage(rule.to_owned()));
    }
    Ok(())
}

/// The announced address may be one of a NAT, or for the edge that of its published port.
fn build_node_args(dir: &Path) -> NewNodeArgs {
    let bind = Some(Ipv4Addr::UNSPECIFIED.into());
    NewNodeArgs { dir: Some(dir.to_owned()), bind, ..NewNodeArgs::default() }
}

/// Creates the first replica of a new cluster, or of a restored one.
fn create_cluster(
    settings: &Settings,
    dir: &Path,
    node_settings: Option<&Path>,
) -> Result<(), CommandError> {
    let address = settings.address.clone().unwrap_or_else(|| {
        reachable_addr(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))).ip().to_string()
    });
    check_address(&address)?;
    let origin_networks = match &settings.origin_networks {
        Some(networks) => networks.clone(),
        None => parse_networks(ORIGIN_NETWORKS)?,
    };
    let acme_directory = settings.acme_directory.as_deref().unwrap_or(LETS_ENCRYPT);
    let mut args = InitArgs {
        address,
        region: settings.region.clone(),
        origin_networks,
        email: None,
        acme_directory: Some(acme_directory.to_owned()),
        acme_roots: None,
        restore: None,
        encryption_key_file: None,
        node: NewNodeArgs { settings: node_settings.map(Path::to_owned), ..build_node_args(dir) },
    };
    if let Some(key) = &settings.restore_key {
        let key_file = NodeDirectory::new(dir).secret("encryption-key");
        write_text(&key_file, &format!("{key}\n")).map_err(to_failure)?;
        args.origin_networks.clear(); // the backup has them
        args.restore = Some("-".into());
        args.encryption_key_file = Some(key_file);
    }
    init_cluster(&args)
}

fn join_replica(settings: &Settings, join: &str, dir: &Path) -> Result<(), CommandError> {
    let (url, token) = parse_join(join)?;
    let address = settings.address.clone();
    let options = JoinOptions { address, node: build_node_args(dir), ..JoinOptions::default() };
    join_with_token(&url, token, &options)
}

/// Invites the edge with the operator's token of the local replica, and joins it at the same
/// address.
fn join_edge(replica: &Control, args: &HostSetupArgs) -> Result<(), CommandError> {
    let valid_seconds = count_valid_seconds(INVITATION_LIFETIME)?;
    let request = build_request(JoinRole::Edge, &replica.region, valid_seconds);
    let invited = create_invitation(&Target::from_replica(&args.control_dir)?, &request)?;
    let token = Token::parse(invited.token.expose());
    let token = token.ok_or_else(|| to_failure("the replica has sent an invalid token"))?;
    let address = replica.peers.get(&replica.name).map(|own| split_address(own).0.to_owned());
    let node = build_node_args(&args.edge_dir);
    join_with_token(&invited.url, token, &JoinOptions { address, node, ..JoinOptions::default() })
}

/// Replaces this process with `meridian site put`. Returns only if that is impossible.
fn exec_site_put(file: &Path, control_dir: &Path) -> CommandError {
    let exec = |program| {
        let mut command = Command::new(program);
        command.args(["site", "put", SITE, "--home=config/site.toml", "--timeout=2m", "--dir"]);
        command.arg(control_dir).arg(file).exec()
    };
    let source = env::current_exe().map_or_else(|error| error, exec);
    CommandError::System { action: "apply the site", source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_has_had_a_cluster_creates_another_only_if_told_to() {
        let rows = [
            ("", false, false, true),
            ("", false, true, false),
            ("NEW_CLUSTER", false, true, true),
            ("NEW_CLUSTER", true, true, false),
            ("RESTORE_KEY", true, true, true),
        ];
        for (variable, has_edge, is_marked, is_allowed) in rows {
            let lookup = |name: &str| match name {
                "REGION" => Some("fra".to_owned()),
                _ => (name == variable).then(|| "yes".to_owned()),
            };
            let checked =
                check_new_cluster(&Settings::read(lookup).unwrap(), has_edge, is_marked, true);
            assert_eq!(checked.is_ok(), is_allowed, "{variable} {has_edge} {is_marked}");
        }
    }
}
