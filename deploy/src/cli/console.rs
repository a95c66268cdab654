//! Arguments of `meridian console`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use meridian_config::units::Host;

/// `meridian console`.
#[derive(Debug, Args)]
#[command(after_help = "\
`meridian up` starts its own console. Use this command for a cluster in containers or on several
hosts. It finds the directory of `meridian init`. Otherwise pass the control replicas, and set
MERIDIAN_TOKEN to an API token and MERIDIAN_ADMIN_TOKEN to a token of the edges.

Examples:
  meridian console --control http://10.0.0.7:8090 --listen 127.0.0.1:8100")]
pub(crate) struct ConsoleArgs {
    /// Listen address; port 0 selects a free port
    /// in the printed link
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:0")]
    pub(crate) listen: SocketAddr,
    /// Directory of the local CDN or of a replica [default: .meridian or meridian-control]
    #[arg(long, env = "MERIDIAN_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// URL of a control replica; repeat for each replica
    #[arg(long, value_name = "URL")]
    pub(crate) control: Vec<String>,
    /// Another host name to accept, such as a proxy's; all requests then require the key.
    /// Repeatable
    #[arg(long, value_name = "NAME")]
    pub(crate) host: Vec<Host>,
    /// Read the key from this file and do not print it [default: generate a key]
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// Serve the web files from this directory, for development
    #[arg(long, value_name = "DIR", env = "MERIDIAN_CONSOLE_WEB", hide = true)]
    pub(crate) web: Option<PathBuf>,
    /// Exit when standard input closes, that is, when the parent process exits
    #[arg(long, hide = true)]
    pub(crate) supervised: bool,
}
