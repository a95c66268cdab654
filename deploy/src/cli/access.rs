//! Arguments of `meridian sign` and `meridian password`.

use std::path::PathBuf;

use clap::Args;
use meridian_config::network::Network;
use meridian_config::units::HumanDuration;
use meridian_support::args::TargetArgs;

/// `meridian sign`.
#[derive(Debug, Args)]
#[command(after_help = "\
By default, an edge of the running cluster signs with the key of the site's `signed` rule. With
--key, no cluster is needed. Applications can also sign URLs themselves: the manual has the scheme
and test vectors.

Examples:
  meridian sign https://shop.example/film/1.mp4 --expires 1h
  meridian sign /film/1.mp4 --key key --address 192.0.2.7
  meridian sign https://shop.example/film/1/ --prefix --cookie
  meridian sign https://shop.example/film/1/master.m3u8 --in-path   for HLS and DASH")]
pub(crate) struct SignArgs {
    /// A URL, or a path on the site
    pub(crate) url: String,
    /// How long the signature is valid
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub(crate) expires: HumanDuration,
    /// File with the signing key on one line [default: an edge signs with the rule's first key]
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Make it valid only for this client IP address or network
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) address: Option<Network>,
    /// Make it valid for all paths that start with this one
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Sign a directory and put the signature in the path, where relative URLs inherit it
    /// [default: the URL's directory]
    #[arg(long, value_name = "DIRECTORY", require_equals = true)]
    #[arg(conflicts_with_all = ["prefix", "cookie", "name"])]
    pub(crate) in_path: Option<Option<String>>,
    /// Print a Set-Cookie header instead of a URL
    #[arg(long)]
    pub(crate) cookie: bool,
    /// Name of the query parameter or cookie [default: from the site's rule, or signature]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
}

/// `meridian password`.
#[derive(Debug, Args)]
#[command(after_help = "\
Reads a password from standard input and prints its hash, for `basic_auth` in a site rule.

Examples:
  meridian password               prompt for the password
  meridian password anna <file    print a line for an htpasswd file")]
pub(crate) struct PasswordArgs {
    /// User name to print before the hash
    pub(crate) user: Option<String>,
}
