//! `meridian trust` and `meridian untrust`: whether browsers and other programs of this machine accept the HTTPS of
//! `meridian up`.
//!
//! # Invariants
//! - Nothing changes before a person has read what will, and agreed, or said `--yes`.
//! - `untrust` removes what `trust` added, also for authorities that were replaced since, and nothing else.

mod stores;

use std::env;
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs;
use std::io::{self, IsTerminal};
use std::os::unix::fs::MetadataExt;

use meridian_control_node::sys;
use rustix::process::geteuid;

use crate::cli::trust::StoreArgs;
use crate::error::CommandError;
use crate::local_authority::{Folder, LocalAuthority, LocalAuthorityError};
use crate::output::{notice, write_text};
use crate::trust::stores::{CERTUTIL, Change, Places, Store};

/// Adds the authority to all stores.
pub(crate) fn trust(args: &StoreArgs) -> Result<(), CommandError> {
    let folder = folder()?;
    let authority = folder.ensure(sys::wall()).map_err(failed)?;
    let places = places(args)?;
    write_text(&format!(
        "{} issues certificates for localhost, its subdomains and loopback addresses, and is valid \
         for\nnothing else. Its private key is in {}, which only this account can read.\n",
        authority.name,
        folder.path().display()
    ))?;
    reaches_browsers(&places)?;
    let plan = Plan::new(Change::Add, &places.stores(), &[authority]);
    plan.carry_out(args.yes).map(drop)
}

/// Removes the authority, and those that it has replaced, from all stores.
pub(crate) fn untrust(args: &StoreArgs) -> Result<(), CommandError> {
    let folder = folder()?;
    let authorities = folder.all().map_err(failed)?;
    let places = places(args)?;
    let sees_all = reaches_browsers(&places)?;
    let plan = Plan::new(Change::Remove, &places.stores(), &authorities);
    if plan.carry_out(args.yes)? && sees_all {
        folder.forget_replaced().map_err(failed)?;
    }
    Ok(())
}

/// The folder of the authority that `up` uses.
fn folder() -> Result<Folder, CommandError> {
    let folder = Folder::of_account().map_err(failed)?;
    let owner = fs::metadata(folder.path()).ok().map(|about| about.uid());
    if is_misled(env::var_os("SUDO_USER").as_deref(), geteuid().as_raw(), owner) {
        let text = "nothing was changed: sudo would do this for root, and not for your account; \
                    run it without sudo, and it prints the command for the system trust store, \
                    which needs root";
        return Err(CommandError::Usage(text.to_owned()));
    }
    Ok(folder)
}

/// Whether `sudo` has made a person root, who has no authority: `up` uses that of the person. `owner` has the folder,
/// if there is one.
fn is_misled(person: Option<&OsStr>, account: u32, owner: Option<u32>) -> bool {
    let by_sudo = account == 0 && person.is_some_and(|person| person != "root");
    by_sudo && owner != Some(account)
}

/// Whether there is the program for the stores of browsers. Says so if not.
fn reaches_browsers(places: &Places) -> Result<bool, CommandError> {
    if places.program(CERTUTIL).is_some() {
        return Ok(true);
    }
    if places.find_keychain().is_some() {
        write_text("Firefox has its own trust store. For it, first run `brew install nss`.\n")?;
        return Ok(false);
    }
    write_text(
        "Chromium, Chrome and Firefox have their own trust stores. For these, first install \
         certutil: it is in\nlibnss3-tools (Debian, Ubuntu), nss-tools (Fedora) or nss (Arch).\n",
    )?;
    Ok(false)
}

fn places(args: &StoreArgs) -> Result<Places, CommandError> {
    let home = env::home_dir().filter(|home| home.is_absolute());
    let home = home.ok_or_else(|| failed(LocalAuthorityError::NoHome))?;
    Ok(Places { root: args.root.clone(), home })
}

fn failed(error: LocalAuthorityError) -> CommandError {
    CommandError::Failed(error.to_string())
}

/// What has to be done.
#[derive(Debug)]
struct Plan {
    change: Change,
    /// By this account.
    steps: Vec<(Store, LocalAuthority)>,
    /// Commands for root.
    by_root: Vec<String>,
    has_stores: bool,
}

impl Plan {
    /// Leaves out what is done already.
    fn new(change: Change, stores: &[Store], authorities: &[LocalAuthority]) -> Self {
        let (mut steps, mut by_root) = (Vec::new(), Vec::new());
        for store in stores {
            for authority in authorities {
                if store.has(authority) == (change == Change::Add) {
                    continue;
                }
                match store.by_root(change, authority) {
                    Some(command) => by_root.push(command),
                    None => steps.push((store.clone(), authority.clone())),
                }
            }
        }
        Self { change, steps, by_root, has_stores: !stores.is_empty() }
    }

    /// Returns whether nothing is left to do, for root neither.
    fn carry_out(&self, yes: bool) -> Result<bool, CommandError> {
        write_text(&self.text())?;
        if self.steps.is_empty() {
            return Ok(self.by_root.is_empty());
        }
        if !yes && !agrees()? {
            return Err(CommandError::Failed("nothing was changed".to_owned()));
        }
        let mut failures = Vec::new();
        for (store, authority) in &self.steps {
            if let Err(why) = store.change(self.change, authority) {
                failures.push(format!("{}: {why}", store.folder.display()));
            }
        }
        if !failures.is_empty() {
            let (few, all) = (failures.len(), self.steps.len());
            let text = format!("{few} of {all} changes failed: {}", failures.join("; "));
            return Err(CommandError::Failed(text));
        }
        write_text("Done. Restart open browsers for it to take effect.")?;
        Ok(self.by_root.is_empty())
    }

    fn text(&self) -> String {
        let (does, done) = match self.change {
            Change::Add if !self.has_stores => (
                "",
                "No trust store was found here. Give the file ca.pem in that folder to your \
                 programs.",
            ),
            Change::Add => ("adds it to", "Every trust store that was found has it."),
            Change::Remove => ("removes it from", "No trust store that was found has it."),
        };
        if self.steps.is_empty() && self.by_root.is_empty() {
            return done.to_owned();
        }
        let mut text = String::new();
        if !self.steps.is_empty() {
            let longest = self.steps.iter().map(|(store, _)| store.folder.as_os_str().len()).max();
            let width = longest.unwrap_or_default();
            text.push_str(&format!("This {does}\n"));
            for (store, _) in &self.steps {
                let (folder, readers) = (store.folder.display().to_string(), store.readers);
                writeln!(text, "  {folder:width$}  for {readers}")
                    .expect("writing to a String does not fail");
            }
        }
        if !self.by_root.is_empty() {
            text.push_str("The system trust store needs root:\n");
            for command in &self.by_root {
                text.push_str(&format!("  {command}\n"));
            }
        }
        text
    }
}

/// Asks the person at the terminal.
fn agrees() -> Result<bool, CommandError> {
    if !io::stdin().is_terminal() {
        let text = "nothing was changed: there is no terminal to confirm on; use --yes to skip the \
             confirmation";
        return Err(CommandError::Usage(text.to_owned()));
    }
    notice("Continue? [y/N]");
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|source| CommandError::System { what: "read the answer", source })?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    let answer = answer.trim();
    answer.eq_ignore_ascii_case("y") || answer.eq_ignore_ascii_case("yes")
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;

    use super::{is_misled, is_yes};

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
            let found = is_misled(person.map(OsStr::new), account, owner);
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
