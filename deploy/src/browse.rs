//! `meridian open`: shows the site in a browser.
//!
//! # Invariants
//! - The key of the console is in no argument of a program: all users of the machine can read those.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use meridian_control_node::tokens::secret_in;

use crate::cli::OpenArgs;
use crate::cluster::Cluster;
use crate::console;
use crate::error::CommandError;
use crate::output::{notice, write_text};
use crate::running;

/// The program that opens addresses on Linux desktops.
const OPENER: &str = "xdg-open";

/// Prints the address of the site, and opens it if there is a browser.
pub(crate) fn open(args: &OpenArgs) -> Result<(), CommandError> {
    let dir = running::folder(&args.folder.dir)?;
    let cluster = Cluster::read(&dir)?;
    let address = if args.console {
        let text = "`up` runs no console for this cluster: `meridian console` starts one";
        let console = cluster.console.ok_or_else(|| CommandError::Failed(text.to_owned()))?;
        let key = secret_in(&console::key_file(&dir));
        console::link(&console.url, &key.map_err(CommandError::Failed)?)
    } else if args.https {
        let text = "this cluster has no HTTPS: `meridian up` prints the reason when it starts";
        cluster.https.ok_or_else(|| CommandError::Failed(text.to_owned()))? + "/"
    } else {
        cluster.site.unwrap_or(cluster.front) + "/"
    };
    write_text(&address)?;
    let is_opened = if args.console {
        starts_browser_by(&console::page_file(&dir), &address)
    } else {
        starts_browser(OsStr::new(&address))
    };
    if !is_opened {
        notice("no browser could be started here: open the address in yours");
    }
    Ok(())
}

fn starts_browser(target: &OsStr) -> bool {
    let quiet = Stdio::null;
    let mut opener = Command::new(OPENER);
    let opened = opener.arg(target).stdin(quiet()).stdout(quiet()).stderr(quiet()).status();
    opened.is_ok_and(|status| status.success())
}

/// The same by a page in `file`. It stays, as the browser may read it later, and holds no more than the file with
/// the key next to it.
fn starts_browser_by(file: &Path, address: &str) -> bool {
    let target = std::path::absolute(file);
    let is_opened = target.is_ok_and(|target| {
        write_page(&target, address).is_ok() && starts_browser(target.as_os_str())
    });
    if !is_opened {
        fs::remove_file(file).ok(); // perhaps it was not written
    }
    is_opened
}

/// Writes a page that leads to `address`, and that only its owner can read.
fn write_page(file: &Path, address: &str) -> io::Result<()> {
    let mut page =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    writeln!(
        page,
        "<!doctype html><title>Meridian</title><meta http-equiv=\"refresh\" content=\"0; url={address}\">"
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::write_page;

    #[test]
    fn only_its_owner_can_read_the_page_with_the_key() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("console.html");
        write_page(&file, "http://127.0.0.1:8100/#0123456789abcdef").unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let page = fs::read_to_string(&file).unwrap();
        assert!(page.contains("url=http://127.0.0.1:8100/#0123456789abcdef\""), "{page}");
    }
}
