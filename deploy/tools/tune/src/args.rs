//! Arguments of `meridian tune`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::BoolishValueParser;
use meridian_config::units::HumanDuration;

/// `meridian tune`.
#[derive(Debug, Args)]
#[command(after_help = "\
You use your site once through the listen address. The command then requests its pages and assets as
a guest, and writes rules for those that are the same for everyone. It reads Enter and your answers
from standard input.

Examples:
  meridian tune http://127.0.0.1:8000
  meridian tune http://127.0.0.1:8000 --out shop.toml --ttl 1m --pages yes")]
pub struct TuneArgs {
    /// The URL of your application
    pub(crate) url: String,
    /// The address at which you browse; by default that of `meridian up`
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8079")]
    pub(crate) listen: SocketAddr,
    /// The site file to write; it must not exist
    #[arg(long, value_name = "FILE", default_value = "site.toml")]
    pub(crate) out: PathBuf,
    /// Also write the visit to this HAR file, without cookies, tokens and bodies, for `--visit` of
    /// other commands; it must not exist
    #[arg(long, value_name = "FILE")]
    pub(crate) save_visit: Option<PathBuf>,
    /// How old a cached page or asset may be, from 1s to 365d
    #[arg(long, value_name = "TIME", default_value = "5m")]
    pub(crate) ttl: HumanDuration,
    /// Answer in advance whether to cache the pages that were the same for two guests
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) pages: Option<bool>,
}
