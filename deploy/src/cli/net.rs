//! Arguments of `meridian net`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use meridian_config::units::{ByteSize, HumanDuration};

/// `meridian net`.
#[derive(Debug, Args)]
#[command(after_help = "\
A and B are each a node (fra-1), a region (fra), a role (edge, origin, control, front), `all`, or
`rest` (all nodes except the other argument). The direction is that of the data, regardless of which
side opened the connection.

Examples:
  meridian net                               show the active faults
  meridian net show --all                    show every link
  meridian net cut edge origin               make the origin unreachable
  meridian net cut fra rest                  isolate a region
  meridian net cut fra-1 control --one-way   drop what fra-1 sends, not what it receives
  meridian net delay fra origin 30s
  meridian net loss fra origin 5%            drop some packets
  meridian net freeze fra-1                  stop its process, as in a hang
  meridian net thaw fra-1
  meridian net rate nrt-1 origin-1 1MiB
  meridian net slice fra origin 100B
  meridian net reset fra origin
  meridian net half-close fra origin
  meridian net heal                          remove all faults")]
pub(crate) struct NetArgs {
    #[command(subcommand)]
    pub(crate) action: Option<NetAction>,
    /// Directory of the local CDN [default: .meridian]
    #[arg(long, env = "MERIDIAN_DIR", global = true)]
    pub(crate) dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// Changes of links.
#[derive(Debug, Subcommand)]
pub(crate) enum NetAction {
    /// Show the links that are cut, delayed or limited
    Show {
        /// Show all links, with their traffic
        #[arg(long)]
        all: bool,
    },
    /// Drop all traffic; connection attempts hang
    Cut {
        #[command(flatten)]
        ends: Ends,
        #[command(flatten)]
        ways: WaysArg,
    },
    /// Add latency in each direction, so twice to a round trip
    Delay {
        #[command(flatten)]
        ends: Ends,
        /// The delay; 0s removes it
        delay: HumanDuration,
        /// Random additional delay, up to this value
        #[arg(long, value_name = "TIME")]
        jitter: Option<HumanDuration>,
        #[command(flatten)]
        ways: WaysArg,
    },
    /// Drop some packets; their data arrives late, after retransmissions
    Loss {
        #[command(flatten)]
        ends: Ends,
        /// From 0% to 99%
        #[arg(value_parser = parse_percent)]
        percent: u8,
        #[command(flatten)]
        ways: WaysArg,
    },
    /// Limit the bandwidth, in each direction of each link
    Rate {
        #[command(flatten)]
        ends: Ends,
        /// Bytes per second
        rate: ByteSize,
        #[command(flatten)]
        ways: WaysArg,
    },
    /// Deliver bytes in small pieces
    Slice {
        #[command(flatten)]
        ends: Ends,
        /// Maximum size of a piece
        size: ByteSize,
        #[command(flatten)]
        ways: WaysArg,
    },
    /// Reset open connections; new connections are not affected
    Reset {
        #[command(flatten)]
        ends: Ends,
    },
    /// Half-close open connections, so that the receiver reads end of stream
    HalfClose {
        #[command(flatten)]
        ends: Ends,
        #[command(flatten)]
        ways: WaysArg,
    },
    /// Stop processes with SIGSTOP; they accept connections, but do not respond
    Freeze {
        /// An edge, origin or control replica: its name, region or role
        nodes: String,
    },
    /// Continue frozen processes
    Thaw {
        /// A name, region or role
        #[arg(default_value = "all")]
        nodes: String,
    },
    /// Remove the faults between A and B, or all faults; cut connections are reset
    Heal {
        /// A node, a region or a role
        #[arg(requires = "b")]
        a: Option<String>,
        /// The other end
        b: Option<String>,
    },
}

fn parse_percent(text: &str) -> Result<u8, &'static str> {
    let percent = text.strip_suffix('%').and_then(|number| number.parse().ok());
    percent.ok_or("must be a whole percentage, such as 5%")
}

/// The two ends of a link.
#[derive(Debug, Args)]
pub(crate) struct Ends {
    /// A node, a region, a role, `all` or `rest`
    pub(crate) a: String,
    /// The other end
    pub(crate) b: String,
}

/// The direction.
#[derive(Debug, Args)]
pub(crate) struct WaysArg {
    /// Affect only traffic from A to B
    #[arg(long)]
    pub(crate) one_way: bool,
}
