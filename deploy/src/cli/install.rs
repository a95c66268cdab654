//! Arguments of the commands that packages and shells use.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

/// `meridian completions`.
#[derive(Debug, Args)]
#[command(after_help = "\
The Debian package and the tarball already include the scripts for bash, zsh and fish.

Examples:
  meridian completions bash > ~/.local/share/bash-completion/completions/meridian
  meridian completions zsh > \"${fpath[1]}/_meridian\"
  meridian completions fish > ~/.config/fish/completions/meridian.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell
    #[arg(value_enum)]
    pub(crate) shell: Shell,
}

/// `meridian man`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  meridian man /usr/local/share/man/man1")]
pub(crate) struct ManArgs {
    /// The directory to write to
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
}
