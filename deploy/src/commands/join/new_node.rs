//! The directory of a node that `meridian init` or `meridian join` creates.

use std::env;
use std::fs::DirBuilder;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use meridian_config::units::Address;
use meridian_control::joins::directory::{NodeDirectory, write_text};
use meridian_control_wire::join::JoinRole;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use serde_json::json;

use crate::cli::join::NewNodeArgs;
use crate::commands::join::node_config::to_failure;
use crate::commands::join::settings::write_merged;

/// The node that is being created.
pub(crate) struct NewNode<'a> {
    args: &'a NewNodeArgs,
    pub(super) role: JoinRole,
    path: PathBuf,
    pub(crate) directory: NodeDirectory,
}

impl<'a> NewNode<'a> {
    pub(crate) fn new(args: &'a NewNodeArgs, role: JoinRole) -> Self {
        let path = args.dir.clone().unwrap_or_else(|| format!("meridian-{}", role.as_str()).into());
        Self { args, role, directory: NodeDirectory::new(&path), path }
    }

    /// Whether the node already exists and only has to be started (`--run`). Any other existing
    /// configuration is an error, and is not overwritten.
    pub(crate) fn is_restart(&self) -> Result<bool, CommandError> {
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

    pub(crate) fn create_directory(&self) -> Result<(), CommandError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.path);
        created
            .map_err(|error| to_failure(format!("cannot create {}: {error}", self.path.display())))
    }

    pub(crate) fn build_address(&self, host: &str) -> Result<Address, CommandError> {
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

    pub(crate) fn write_secret(&self, name: &str, text: &str) -> Result<(), CommandError> {
        if Path::new(name).file_name() != Some(name.as_ref()) {
            return Err(to_failure(format!("{name:?} is not a file name")));
        }
        write_text(&self.directory.secret(name), text).map_err(to_failure)
    }

    /// Writes the configuration, reports the result, and runs the node if that was requested.
    pub(crate) fn finish(&self, name: &str, config: &str) -> Result<(), CommandError> {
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
    pub(crate) fn run(&self) -> Result<(), CommandError> {
        let failed = |source| CommandError::System { action: "start the node", source };
        let mut command = Command::new(env::current_exe().map_err(failed)?);
        let mut config = self.directory.config(self.role);
        if let Some(settings) = &self.args.settings {
            config = write_merged(&config, settings)?;
        }
        command.args([self.role.as_str(), "--config"]).arg(config);
        Err(failed(command.exec()))
    }
}
