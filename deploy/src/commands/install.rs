//! Shell completions and man pages for packages, generated from the definition of the command line.

use std::io::{self, Write};

use meridian_support::error::CommandError;

use crate::cli::help::build_command;
use crate::cli::install::{CompletionsArgs, ManArgs};

/// Prints the completions of a shell.
pub(crate) fn print_completions(args: &CompletionsArgs) -> Result<(), CommandError> {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut build_command(), "meridian", &mut text);
    io::stdout().lock().write_all(&text).map_err(CommandError::Output)
}

/// Writes `meridian.1`, and a page for each command.
pub(crate) fn write_man_pages(args: &ManArgs) -> Result<(), CommandError> {
    std::fs::create_dir_all(&args.folder)
        .and_then(|()| clap_mangen::generate_to(build_command(), &args.folder))
        .map_err(|source| CommandError::System { action: "write the man pages", source })
}

#[cfg(test)]
mod tests {
    use clap_complete::Shell;

    use super::write_man_pages;
    use crate::cli::help::build_command;
    use crate::cli::install::ManArgs;

    #[test]
    fn shells_learn_each_command() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut build_command(), "meridian", &mut text);
            let text = String::from_utf8(text).unwrap();
            for word in ["purge", "explain", "take-over"] {
                assert!(text.contains(word), "{shell}: {word}");
            }
        }
    }

    #[test]
    fn each_command_has_a_manual_page() {
        let folder = tempfile::tempdir().unwrap();
        write_man_pages(&ManArgs { folder: folder.path().join("man1") }).unwrap();
        for page in ["meridian.1", "meridian-purge.1", "meridian-config-get.1"] {
            let text = std::fs::read_to_string(folder.path().join("man1").join(page)).unwrap();
            assert!(text.contains(".SH NAME"), "{page}");
        }
    }
}
