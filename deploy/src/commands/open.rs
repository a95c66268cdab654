//! `meridian open`: shows the site in a browser.
//!
//! # Invariants
//! - The console key and rehearsal tokens are never passed as process arguments, which all users of
//!   the machine can read.

mod links;

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use meridian_config::timestamp;
use meridian_control_node::sys::platform;
use meridian_control_node::tokens::read_secret;
use meridian_support::cluster::Cluster;
use meridian_support::console_key;
use meridian_support::discovery;
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result, write_text};
use meridian_support::report_text::escape_text;
use meridian_support::runtime::runtime;
use quick_xml::escape::escape;
use tempfile::NamedTempFile;

use crate::cli::OpenArgs;
use crate::commands::open::links::{find_site_address, start_rehearsal};

const NO_BROWSER: &str = "no browser could be started here: open the address in yours";

/// Prints the address of the site, and opens it if there is a browser.
pub(crate) fn run_open(args: &OpenArgs) -> Result<(), CommandError> {
    if let Some(page) = &args.outage {
        return open_rehearsal(page, args);
    }
    if args.single.edge.is_some() || args.target.control.is_some() || args.target.json {
        return Err(CommandError::Usage("--edge, --control and --json need --outage".to_owned()));
    }
    let dir = discovery::find_dir(args.target.dir.as_deref(), Search::Machine)?;
    let cluster = Cluster::read(&dir)?;
    let address = if args.console {
        let text = "`up` runs no console for this cluster: `meridian console` starts one";
        let console = cluster.console.ok_or_else(|| CommandError::Failed(text.to_owned()))?;
        let key = read_secret(&console_key::key_file(&dir));
        console_key::login_link(&console.url, &key.map_err(CommandError::Failed)?)
    } else {
        find_site_address(cluster, args.https)? + "/"
    };
    write_text(&address)?;
    let is_opened = if args.console {
        start_via_redirect(&console_key::page_file(&dir), &address)
    } else {
        start_browser(OsStr::new(&address))
    };
    if !is_opened {
        print_notice(NO_BROWSER);
    }
    Ok(())
}

/// Starts an outage rehearsal, and opens its link. With `--json`, which is for scripts, it starts
/// no browser.
fn open_rehearsal(page: &str, args: &OpenArgs) -> Result<(), CommandError> {
    let links = runtime(1)?.block_on(start_rehearsal(page, args))?;
    write_result(&links, Format::from_flag(args.target.json), |links| escape_text(&links.url))?;
    if args.target.json {
        return Ok(());
    }
    print_notice(&format!(
        "A browser that opens this link sees the site as if its origin were down, until {}.\n\
         Other visitors are not affected. To stop earlier, open {}",
        timestamp::format_seconds(Duration::from_secs(links.rehearsal.expires)),
        links.stop_url,
    ));
    let create_file = || NamedTempFile::with_suffix(".html").ok()?.into_temp_path().keep().ok();
    let file = links.dir.as_deref().map(console_key::page_file).or_else(create_file);
    if !file.is_some_and(|file| start_via_redirect(&file, &links.url)) {
        print_notice(NO_BROWSER);
    }
    Ok(())
}

fn start_browser(target: &OsStr) -> bool {
    let quiet = Stdio::null;
    let mut opener = Command::new(platform::URL_OPENER);
    let opened = opener.arg(target).stdin(quiet()).stdout(quiet()).stderr(quiet()).status();
    opened.is_ok_and(|status| status.success())
}

/// Starts a browser through a redirect page in `file`. The file is kept, because the browser may
/// read it later.
fn start_via_redirect(file: &Path, address: &str) -> bool {
    let target = std::path::absolute(file);
    let is_opened = target.is_ok_and(|target| {
        write_redirect_page(&target, address).is_ok() && start_browser(target.as_os_str())
    });
    if !is_opened {
        fs::remove_file(file).ok(); // the file may not exist
    }
    is_opened
}

/// Writes a page that redirects to `address`, and that only its owner can read.
fn write_redirect_page(file: &Path, address: &str) -> io::Result<()> {
    let mut page =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    let address = escape(address);
    writeln!(
        page,
        "<!doctype html><title>Meridian</title><meta http-equiv=\"refresh\" content=\"0; url={address}\">"
    )
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::write_redirect_page;

    #[test]
    fn only_its_owner_can_read_the_page_with_the_key() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("console.html");
        write_redirect_page(&file, "http://127.0.0.1:8100/#0123456789abcdef").unwrap();
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        let page = fs::read_to_string(&file).unwrap();
        assert!(page.contains("url=http://127.0.0.1:8100/#0123456789abcdef\""), "{page}");
        write_redirect_page(&file, "http://a/?\"><b>&copy").unwrap();
        assert!(fs::read_to_string(&file).unwrap().contains("?&quot;&gt;&lt;b&gt;&amp;copy\">"));
    }
}
