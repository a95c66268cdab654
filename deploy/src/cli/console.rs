//! Arguments of `meridian console`, and where the console of `up` listens.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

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

/// `--console` of `meridian up`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsoleListen {
    /// No console.
    Off,
    /// The next port in sequence on this address.
    Ip(IpAddr),
    /// Exactly this address and port.
    Socket(SocketAddr),
}

impl Default for ConsoleListen {
    fn default() -> Self {
        Self::Ip(Ipv4Addr::LOCALHOST.into())
    }
}

impl FromStr for ConsoleListen {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_ascii_lowercase();
        let text = text.replace("localhost", "127.0.0.1");
        let port = || text.strip_prefix(':').unwrap_or(&text).parse().ok();
        let from_port = |port: u16| Self::Socket(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let ip = || text.trim_matches(['[', ']']).parse().ok().map(Self::Ip);
        match text.as_str() {
            "off" => Ok(Self::Off),
            _ => ip()
                .or_else(|| text.parse().ok().map(Self::Socket))
                .or_else(|| port().map(from_port))
                .ok_or_else(|| {
                    "must be an address such as 0.0.0.0 or 127.0.0.1:8100, or off".to_owned()
                }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ConsoleListen;

    #[test]
    fn reads_addresses_as_people_type_them() {
        let rows = [
            ("off", Some("Off")),
            (" OFF", Some("Off")),
            ("0.0.0.0", Some("Ip(0.0.0.0)")),
            ("::", Some("Ip(::)")),
            ("[::1]", Some("Ip(::1)")),
            ("0.0.0.0:9000", Some("Socket(0.0.0.0:9000)")),
            ("[::]:9000", Some("Socket([::]:9000)")),
            ("localhost:9000", Some("Socket(127.0.0.1:9000)")),
            ("localhost", Some("Ip(127.0.0.1)")),
            (":9000", Some("Socket(127.0.0.1:9000)")),
            ("9000", Some("Socket(127.0.0.1:9000)")),
            ("on", None),
            ("", None),
            ("70000", None),
            ("http://127.0.0.1:9000", None),
        ];
        for (text, want) in rows {
            let read = text.parse::<ConsoleListen>().ok().map(|at| format!("{at:?}"));
            assert_eq!(read.as_deref(), want, "{text:?}");
        }
    }
}
