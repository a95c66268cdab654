//! Arguments of `meridian help`.

use clap::Args;

/// `meridian help`.
#[derive(Debug, Args)]
#[command(after_help = "\
The words are looked up as a command, then as a topic, then as a configuration key. Anything else
searches the manual. If a command has the name of a topic, add the topic's directory: operate/upgrade.

Exit status: 0 found, 2 nothing found.

Examples:
  meridian help --all            list all commands
  meridian help topics           list the pages of the manual
  meridian help caching          print a page; `caching#ANCHOR` prints one section
  meridian help config set       show the options of a command
  meridian help disk.capacity    describe a configuration key
  meridian help rate limit       search the manual")]
pub(crate) struct HelpArgs {
    /// A command, a topic, a configuration key, or words to search for
    #[arg(value_name = "WORD")]
    pub(crate) words: Vec<String>,
    /// List all commands
    #[arg(long, conflicts_with = "words")]
    pub(crate) all: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
