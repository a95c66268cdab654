//! Builds an edge's configuration from command-line flags: `meridian edge --origin URL` and
//! `meridian edge site.toml`.

use std::path::Path;
use std::sync::Arc;

use meridian_config::edge::{Cache, Edge};
use meridian_config::load::{check, is_site, load_any, load_site, parse_unchecked};
use meridian_config::units::Address;
use meridian_control_node::reload::Reloader;
use meridian_support::error::CommandError;
use meridian_support::web_server::WebServer;
use serde_json::{Map, json};
use toml::Table;

use crate::cli::node::{EdgeArgs, SiteArgs};

/// Used in place of a file name in validation errors.
const SOURCE_NAME: &str = "the command line";
const DEFAULT_LISTEN: &str = "127.0.0.1:8080";
const DEFAULT_ADMIN: &str = "127.0.0.1:9081";

/// The configuration of an edge in front of the web server at `origin`.
///
/// # Errors
/// If an argument is invalid.
pub(crate) fn edge_for_origin(origin: &str, args: &SiteArgs) -> Result<Edge, CommandError> {
    let invalid = |option: &str, text: &str, rule: String| {
        CommandError::Usage(format!("{option} {text}: {rule}"))
    };
    let server = WebServer::parse(&with_scheme(origin));
    let server = server.map_err(|rule| invalid("--origin", origin, rule))?;
    let listen = read_listener("--listen", args.listen.as_deref().unwrap_or(DEFAULT_LISTEN))?;
    let admin = read_listener("--admin", args.admin.as_deref().unwrap_or(DEFAULT_ADMIN))?;
    if server.tls.is_none() && listen.parse().is_ok_and(|listen| server.is_at(listen)) {
        return Err(invalid("--origin", origin, "points to the edge itself".to_owned()));
    }
    let mut edge = base_config(&server.address, &listen, &admin)?;
    if let Some(origin) = edge.origin.first_mut() {
        origin.tls.clone_from(&server.tls);
        origin.h2c = server.h2c;
    }
    if let Some(capacity) = args.capacity {
        edge.cache = Cache::with_capacity(capacity);
    }
    if let Some(disk) = describe_disk(args)? {
        edge.disk = Some(parse_unchecked(&disk.to_string(), SOURCE_NAME)?);
    }
    check(&edge, SOURCE_NAME)?;
    Ok(edge)
}

/// The configuration of an edge that serves and watches the site files in `args`.
///
/// # Errors
/// If an argument or a file is invalid.
pub(crate) fn load_site_files(args: &EdgeArgs) -> Result<Arc<Reloader<Edge>>, CommandError> {
    let EdgeArgs { files, site, acme, .. } = args;
    if let Some(file) = files.iter().find(|file| !is_site(file)) {
        if load_any(file).is_ok() {
            return Err(CommandError::Usage(format!(
                "{} is the file of a node: use --config",
                file.display()
            )));
        }
        load_site(file)?; // fails with the specific error
    }
    let listen =
        site.listen.as_deref().unwrap_or(if acme.email.is_some() { ":80" } else { DEFAULT_LISTEN });
    let mut edge = Map::new();
    let mut set = |key: &str, value| edge.insert(key.to_owned(), value);
    set("name", json!("edge"));
    set("region", json!("local"));
    set("watch", json!(true));
    set("include", json!(files.iter().map(|file| file.to_string_lossy()).collect::<Vec<_>>()));
    set("listen", json!(read_listener("--listen", listen)?));
    set("admin", json!(read_listener("--admin", site.admin.as_deref().unwrap_or(DEFAULT_ADMIN))?));
    set("cache", json!(site.capacity.map(Cache::with_capacity).unwrap_or_default()));
    if let Some(disk) = describe_disk(site)? {
        set("disk", json!(disk));
    }
    if acme.email.is_some() {
        let keys = [
            ("contact", &acme.email),
            ("state", &acme.acme_state),
            ("directory", &acme.acme_directory),
            ("roots", &acme.acme_roots),
        ];
        set(
            "acme",
            keys.into_iter().filter_map(|(key, value)| Some((key, value.clone()?))).collect(),
        );
        set(
            "tls",
            json!({"listen": read_listener("--https", acme.https.as_deref().unwrap_or(":443"))?}),
        );
    }
    let text = toml::to_string(&edge)
        .map_err(|error| CommandError::Failed(format!("{SOURCE_NAME}: {error}")))?;
    Ok(Reloader::from_text(text, Path::new(SOURCE_NAME))?)
}

/// The table `[disk]` for `--disk`.
fn describe_disk(args: &SiteArgs) -> Result<Option<Table>, CommandError> {
    let Some(dir) = &args.disk else { return Ok(None) };
    let folder =
        std::path::absolute(dir).ok().and_then(|dir| dir.into_os_string().into_string().ok());
    let folder =
        folder.ok_or_else(|| CommandError::Usage("--disk needs a path in UTF-8".to_owned()))?;
    Ok(Some(Table::from_iter([("folder".to_owned(), folder.into())])))
}

pub(crate) fn read_listener(option: &str, text: &str) -> Result<String, CommandError> {
    normalize_listener(text).map_err(|rule| CommandError::Usage(format!("{option} {text}: {rule}")))
}

/// Adds `http://` to a bare host and port, such as `app:3000`.
fn with_scheme(origin: &str) -> String {
    let origin = origin.trim();
    if origin.contains("://") { origin.to_owned() } else { format!("http://{origin}") }
}

/// Expands shorthand listen addresses, such as `:8080` or `localhost:8080`.
fn normalize_listener(text: &str) -> Result<String, String> {
    let text = text.trim();
    let full = match text.rsplit_once(':') {
        Some(("" | "*", port)) => format!("0.0.0.0:{port}"),
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => format!("127.0.0.1:{port}"),
        _ => text.to_owned(),
    };
    match full.parse::<std::net::SocketAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) if text.parse::<u16>().is_ok() => Err(format!(
            "needs an address, too: 127.0.0.1:{text} for this machine, :{text} for the network"
        )),
        Err(_) => Err("must be an address and a port, such as 127.0.0.1:8080 or :8080".to_owned()),
    }
}

fn base_config(origin: &Address, listen: &str, admin: &str) -> Result<Edge, CommandError> {
    let mut peers = Table::new();
    peers.insert("origin".to_owned(), origin.as_str().into());
    let mut edge: Table = toml::from_str(
        "name = \"edge\"\nregion = \"local\"\n[[origin]]\nname = \"origin\"\n\
         [[site]]\nname = \"site\"\ndefault = true\norigins = [\"origin\"]",
    )
    .expect("it is valid TOML");
    edge.insert("listen".to_owned(), listen.into());
    edge.insert("admin".to_owned(), admin.into());
    edge.insert("peers".to_owned(), peers.into());
    Ok(parse_unchecked(&edge.to_string(), SOURCE_NAME)?)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use meridian_config::edge::Edge;
    use meridian_support::error::CommandError;

    use super::edge_for_origin;
    use crate::cli::{Cli, Command};

    fn with(words: &str) -> Result<Edge, CommandError> {
        let words = ["meridian", "edge"].into_iter().chain(words.split(' '));
        let Command::Edge(args) = Cli::try_parse_from(words).unwrap().command else { panic!() };
        edge_for_origin(args.site.origin.as_deref().unwrap(), &args.site)
    }

    #[test]
    fn listens_where_people_say() {
        let rows = [
            ("--listen :8080", "0.0.0.0:8080"),
            ("--listen *:80", "0.0.0.0:80"),
            ("--listen localhost:8080", "127.0.0.1:8080"),
            ("--listen [::1]:8080", "[::1]:8080"),
            ("--admin :0", "127.0.0.1:8080"),
        ];
        for (words, want) in rows {
            let edge = with(&format!("--origin http://app:3000 {words}")).unwrap();
            assert_eq!(edge.listen.to_string(), want, "{words}");
        }
    }

    #[test]
    fn names_what_is_wrong() {
        let rows = [
            ("--origin http://app:3000 --listen 8080", ":8080 for the network"),
            ("--origin http://app:3000/shop", "--origin"),
            ("--origin localhost:8080", "the edge itself"),
            ("--origin app:3000 --listen app", "--listen app"),
        ];
        for (words, want) in rows {
            let error = with(words).unwrap_err();
            assert!(error.to_string().contains(want), "{words}: {error}");
            assert_eq!(error.exit_code(), 2.into(), "{words}");
        }
    }

    #[test]
    fn a_server_over_https_is_asked_over_https() {
        let edge = with("--origin https://shop.example --capacity 64MiB").unwrap();
        assert!(edge.origin[0].enabled_tls().is_some());
        assert_eq!(edge.cache.capacity.to_string(), "64MiB");
    }
}
