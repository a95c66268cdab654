//! `meridian trust` and `meridian untrust`: add the local CA to the trust stores of this machine,
//! or remove it, so that browsers and other programs accept the HTTPS of `meridian up`.
//!
//! # Invariants
//! - Nothing changes until the user has seen the plan and confirmed it, or has passed `--yes`.
//! - `untrust` removes exactly what `trust` added, including CAs that have been replaced since.

mod stores;

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;
use std::{env, fs};

use meridian_control_node::sys;
use meridian_support::error::CommandError;
use meridian_support::local_authority::{
    CaDir, LocalAuthority, LocalAuthorityError, find_data_dir,
};
use meridian_support::output::{print_notice, write_text};
use rustix::process::geteuid;

use crate::cli::trust::StoreArgs;
use crate::commands::trust::stores::{CERTUTIL, Change, SearchRoots, TrustStore};

/// Adds the local CA to all trust stores.
pub(crate) fn trust(args: &StoreArgs) -> Result<(), CommandError> {
    let dir = ca_dir()?;
    let authority = dir.ensure(sys::wall()).map_err(ca_error)?;
    let roots = search_roots(args)?;
    write_text(&format!(
        "{} issues certificates for localhost, its subdomains and loopback addresses, and is valid \
         for\nnothing else. Its private key is in {}, which only this account can read.\n",
        authority.name,
        dir.path().display()
    ))?;
    check_certutil(&roots)?;
    let plan = Plan::new(Change::Add, &roots.find_stores(), &[authority]);
    plan.execute(args.yes).map(drop)
}

/// Removes the local CA and its predecessors from all trust stores.
pub(crate) fn untrust(args: &StoreArgs) -> Result<(), CommandError> {
    let dir = ca_dir()?;
    let authorities = dir.list_all().map_err(ca_error)?;
    let roots = search_roots(args)?;
    let has_certutil = check_certutil(&roots)?;
    let plan = Plan::new(Change::Remove, &roots.find_stores(), &authorities);
    if plan.execute(args.yes)? && has_certutil {
        dir.remove_replaced().map_err(ca_error)?;
    }
    Ok(())
}

/// The directory of the CA that `up` uses.
fn ca_dir() -> Result<CaDir, CommandError> {
    let dir = CaDir::for_user().map_err(ca_error)?;
    let owner = fs::metadata(dir.path()).ok().map(|meta| meta.uid());
    if is_wrong_account(env::var_os("SUDO_USER").as_deref(), geteuid().as_raw(), owner) {
        let text = "nothing was changed: sudo would do this for root, and not for your account; \
                    run it without sudo, and it prints the command for the system trust store, \
                    which needs root";
        return Err(CommandError::Usage(text.to_owned()));
    }
    Ok(dir)
}

/// Whether `sudo` made the user root, and root does not own a CA directory: `up` uses the CA of the
/// invoking user. `owner` is the UID that owns the directory, if it exists.
fn is_wrong_account(sudo_user: Option<&OsStr>, euid: u32, owner: Option<u32>) -> bool {
    let by_sudo = euid == 0 && sudo_user.is_some_and(|sudo_user| sudo_user != "root");
    by_sudo && owner != Some(euid)
}

/// Whether `certutil`, which edits the trust stores of browsers, is installed. Prints a hint if
/// not.
fn check_certutil(roots: &SearchRoots) -> Result<bool, CommandError> {
    if roots.find_program(CERTUTIL).is_some() {
        return Ok(true);
    }
    if roots.find_keychain().is_some() {
        write_text("Firefox has its own trust store. For it, first run `brew install nss`.\n")?;
        return Ok(false);
    }
    write_text(
        "Chromium, Chrome and Firefox have their own trust stores. For these, first install \
         certutil: it is in\nlibnss3-tools (Debian, Ubuntu), nss-tools (Fedora) or nss (Arch).\n",
    )?;
    Ok(false)
}

fn search_roots(args: &StoreArgs) -> Result<SearchRoots, CommandError> {
    let home = env::home_dir().filter(|home| home.is_absolute());
    let home = home.ok_or_else(|| ca_error(LocalAuthorityError::NoHome))?;
    let data = find_data_dir().ok_or_else(|| ca_error(LocalAuthorityError::NoHome))?;
    Ok(SearchRoots { root: args.root.clone(), home, data })
}

fn ca_error(error: LocalAuthorityError) -> CommandError {
    CommandError::Failed(error.to_string())
}

/// The changes to make to the trust stores.
#[derive(Debug)]
struct Plan {
    change: Change,
    /// Changes that this account can make.
    steps: Vec<(TrustStore, LocalAuthority)>,
    /// Commands that the user has to run as root.
    root_commands: Vec<String>,
    has_stores: bool,
}

impl Plan {
    /// Skips changes that are already in place.
    fn new(change: Change, stores: &[TrustStore], authorities: &[LocalAuthority]) -> Self {
        let mut steps = Vec::new();
        let mut root_commands = Vec::new();
        for store in stores {
            for authority in authorities {
                if store.contains(authority) == (change == Change::Add) {
                    continue;
                }
                match store.root_command(change, authority) {
                    Some(command) => root_commands.push(command),
                    None => steps.push((store.clone(), authority.clone())),
                }
            }
        }
        Self { change, steps, root_commands, has_stores: !stores.is_empty() }
    }

    /// Prints the plan and applies it once confirmed. Returns whether all changes are done, with
    /// none left for root.
    fn execute(&self, yes: bool) -> Result<bool, CommandError> {
        write_text(&self.describe())?;
        if self.steps.is_empty() {
            return Ok(self.root_commands.is_empty());
        }
        if !yes && !confirm()? {
            return Err(CommandError::Failed("nothing was changed".to_owned()));
        }
        let mut failures = Vec::new();
        for (store, authority) in &self.steps {
            if let Err(error) = store.apply(self.change, authority) {
                failures.push(format!("{}: {error}", store.dir.display()));
            }
        }
        if !failures.is_empty() {
            let failed = failures.len();
            let total = self.steps.len();
            let text = format!("{failed} of {total} changes failed: {}", failures.join("; "));
            return Err(CommandError::Failed(text));
        }
        write_text("Done. Restart open browsers for it to take effect.")?;
        Ok(self.root_commands.is_empty())
    }

    fn describe(&self) -> String {
        let (action, done) = match self.change {
            Change::Add if !self.has_stores => (
                "",
                "No trust store was found here. Give the file ca.pem in that folder to your \
                 programs.",
            ),
            Change::Add => ("adds it to", "Every trust store that was found has it."),
            Change::Remove => ("removes it from", "No trust store that was found has it."),
        };
        if self.steps.is_empty() && self.root_commands.is_empty() {
            return done.to_owned();
        }
        let mut text = String::new();
        if !self.steps.is_empty() {
            let max_len = self.steps.iter().map(|(store, _)| store.dir.as_os_str().len()).max();
            let width = max_len.unwrap_or_default();
            text.push_str(&format!("This {action}\n"));
            for (store, _) in &self.steps {
                let dir = store.dir.display().to_string();
                let used_by = store.used_by;
                writeln!(text, "  {dir:width$}  for {used_by}")
                    .expect("writing to a String does not fail");
            }
        }
        if !self.root_commands.is_empty() {
            text.push_str("The system trust store needs root:\n");
            for command in &self.root_commands {
                text.push_str(&format!("  {command}\n"));
            }
        }
        text
    }
}

/// Asks for confirmation on the terminal.
fn confirm() -> Result<bool, CommandError> {
    if !io::stdin().is_terminal() {
        let text = "nothing was changed: there is no terminal to confirm on; use --yes to skip the \
             confirmation";
        return Err(CommandError::Usage(text.to_owned()));
    }
    print_notice("Continue? [y/N]");
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|source| CommandError::System { action: "read the answer", source })?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    let answer = answer.trim();
    answer.eq_ignore_ascii_case("y") || answer.eq_ignore_ascii_case("yes")
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::{is_wrong_account, is_yes};

    #[test]
    fn sudo_does_not_change_the_account() {
        for (person, account, owner, misled) in [
            (None, 0, None, false),
            (Some("ada"), 0, None, true),
            (Some("ada"), 0, Some(1_000), true), // HOME is kept
            (Some("ada"), 0, Some(0), false),    // root has run `up`
            (Some("ada"), 1_001, None, false),   // sudo -u
            (Some("root"), 0, None, false),
        ] {
            let found = is_wrong_account(person.map(OsStr::new), account, owner);
            assert_eq!(found, misled, "{person:?} {account} {owner:?}");
        }
    }

    #[test]
    fn only_a_yes_agrees() {
        for (answer, agrees) in [
            ("y\n", true),
            (" Yes\r\n", true),
            ("\n", false),
            ("", false),
            ("n\n", false),
            ("yesterday\n", false),
        ] {
            assert_eq!(is_yes(answer), agrees, "{answer:?}");
        }
    }
}
