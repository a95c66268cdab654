//! What a package installs next to the program, made from the command line's own definition.

use std::io::{self, Write};

use crate::cli::help::command;
use crate::cli::install::{CompletionsArgs, ManArgs};
use crate::error::CommandError;

/// Prints the completions of a shell.
pub(crate) fn completions(args: &CompletionsArgs) -> Result<(), CommandError> {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command(), "meridian", &mut text);
    io::stdout().lock().write_all(&text).map_err(CommandError::Output)
}

/// Writes `meridian.1`, and a page for each command.
pub(crate) fn man(args: &ManArgs) -> Result<(), CommandError> {
    std::fs::create_dir_all(&args.folder)
        .and_then(|()| clap_mangen::generate_to(command(), &args.folder))
        .map_err(|source| CommandError::System { what: "write the man pages", source })
}

#[cfg(test)]
mod tests {
    use clap_complete::Shell;

    use super::man;
    use crate::cli::help::command;
    use crate::cli::install::ManArgs;

    #[test]
    fn shells_learn_each_command() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let mut text = Vec::new();
            clap_complete::generate(shell, &mut command(), "meridian", &mut text);
            let text = String::from_utf8(text).unwrap();
            for word in ["purge", "explain", "take-over"] {
                assert!(text.contains(word), "{shell}: {word}");
            }
        }
    }

    #[test]
    fn each_command_has_a_manual_page() {
        let folder = tempfile::tempdir().unwrap();
        man(&ManArgs { folder: folder.path().join("man1") }).unwrap();
        for page in ["meridian.1", "meridian-purge.1", "meridian-config-get.1"] {
            let text = std::fs::read_to_string(folder.path().join("man1").join(page)).unwrap();
            assert!(text.contains(".SH NAME"), "{page}");
        }
    }
}
