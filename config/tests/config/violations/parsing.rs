//! Reading files: types, syntax, unknown keys, several errors, and the role of a file.

use std::fs;
use std::path::Path;

use meridian_config::cluster_check::check_cluster;
use meridian_config::control::Control;
use meridian_config::edge::Edge;
use meridian_config::load::{AnyRole, check, load, parse, parse_any, parse_site};
use meridian_config::origin::Origin;
use meridian_config::units::ByteSize;

use crate::violations::control::CONTROL;
use crate::violations::edge::EDGE;
use crate::violations::front::FRONT;
use crate::violations::origin::ORIGIN;
use crate::violations::rows;

#[test]
fn wrong_types_name_the_expected_value() {
    let listen =
        "must be an address and a port to listen on, such as '127.0.0.1:8080' or '[::1]:0'";
    rows::check::<Edge>(
        EDGE,
        &[
            ("name = 1", "must be a name such as 'fra-1', not a whole number"),
            ("region = true", "must be a region's label such as 'fra', not a boolean"),
            ("listen = 80", &format!("listen = 80: {listen}, not a whole number")),
            (
                "listen = 'a:80'",
                &format!("listen = 'a:80': {listen}: invalid socket address syntax"),
            ),
            ("cores = '1'", ""),
            ("cores = 'one'", "must be a whole number from 1 to 65535, not a string"),
            ("cores = 1.5", "must be a whole number from 1 to 65535, not a number with a fraction"),
            ("cores = -1", "must be a whole number from 1 to 65535"),
            ("accept = 1", "must be a table, not a whole number"),
            ("accept = []", "must be a table, not an array"),
            ("token = 1979-05-27", "token: must be an array, not a date or time"),
            (
                "cache.capacity = 1024",
                "must be a size such as '64MiB' or '1KiB', not a whole number",
            ),
            ("log.level = 1", "must be a string, not a whole number"),
            ("log.access = true", "unknown key; expected one of level"),
            ("watch = 'no'", "must be true or false, not a string"),
            (
                "log.level = 'inof'",
                "must be one of 'error', 'warn', 'info', 'debug'; did you mean 'info'?",
            ),
        ],
    );
}

#[test]
fn unknown_keys_suggest_known_ones() {
    rows::check::<Control>(
        CONTROL,
        &[
            ("prefixes = []", "unknown key; did you mean `prefix`?"),
            ("log.xyz = 1", "unknown key; expected one of level"),
        ],
    );
}

#[test]
fn unknown_keys_of_sites_get_a_short_hint() {
    let rows = [
        ("host = ['a']", "did you mean `hosts`?"),
        ("Default_TTL = '1s'", "did you mean `default_ttl`?"),
        ("gzip = true", "see `compression`"),
        ("gzip_level = 5", "did you mean `compression.gzip_level`?"),
        ("root = '/srv'", "`origin = \"./public\"`"),
        ("ssl_certificate = 'a.pem'", "use `certificate`"),
        ("ttl = '1s'", "it belongs directly in [[rule]]"),
        ("connect_timeout = '1s'", "it belongs directly in [[upstream]]"),
        ("path = '/a'", "it belongs in [[rule]], as `when.path`"),
        ("timeouts_total = '1s'", "`meridian help configuration` lists all keys"),
        ("read_timeout = '1s'", "did you mean `total_timeout`?"),
        ("[[rule]]\nbypass = true\npath = '/a'", "did you mean `when.path`?"),
        ("[[rule]]\nbypass = true\npaths = '/a'", "did you mean `when.path`?"),
        ("[[rule]]\nbypass = true\ncookie = 'a'", "`when.cookie` or "),
        ("[[rule]]\nbypass = true\nstale_max = '1s'", "in the site itself, above its first table"),
        ("[[rule]]\nbypass = true\nwhen.ttl = '1s'", "it belongs directly in [[rule]]"),
        ("[[rule]]\nbypass = true\nexpires = '1d'", "use `browser_ttl`"),
    ];
    for (text, want) in rows {
        let found = parse_site(&format!("origin = 'http://app'\n{text}"), Path::new("f"));
        let found = found.unwrap_err().to_string();
        assert!(found.contains(want) && found.len() < 160, "{text}: {found}");
    }
    let found = parse_any(&format!("hosts = ['a']\n{EDGE}"), Path::new("f")).unwrap_err();
    assert!(found.to_string().contains("it belongs in a [[site]]"), "{found}");
}

#[test]
fn reports_all_errors_with_their_lines() {
    let text = r#"name = "Fra_1"
region = "fra"
admin = "0.0.0.0:8081"
lisen = 5

[cache]
capacity = "64KiB"
max_body = 5
maxbody = "1MiB"

[control]
replicas = ["control-1", 7]

[[origin]]
connect_timeout = "1 parsec"
idle_timeout = "2h"

[[site]]
name = "shop"
origins = ["origin-2"]
profile = "cnd"
"#;
    let want = [
        "listen: is required",
        "name = \"Fra_1\": must be 1-63 of a-z, 0-9 and '-', with no '-' at either end (line 1)",
        "lisen = 5: unknown key; did you mean `listen`? (line 4)",
        "cache.capacity = \"64KiB\": must be at least 1MiB (line 7)",
        "cache.max_body = 5: must be a size such as \"64MiB\" or \"1KiB\", not a whole number (line 8)",
        "cache.maxbody = \"1MiB\": unknown key; did you mean `max_body`? (line 9)",
        "control.token_file: is required (line 11)",
        "control.replicas[0] = \"control-1\": has no address in [peers]: add control-1 = \"host:port\" there (line 12)",
        "control.replicas[1] = 7: must be a name such as \"fra-1\", not a whole number (line 12)",
        "origin[0].name: is required (line 14)",
        "origin[0].connect_timeout = \"1 parsec\": is not a duration such as \"250ms\" or \"30s\": unknown time unit \"parsec\"",
        "origin[0].idle_timeout = \"2h\": must be at most 1h (line 16)",
        "site[0].hosts = [] (default): must name a host, or the site must be the default one (default = true) (line 18)",
        "site[0].profile = \"cnd\": must be one of \"cdn\", \"rfc\"; did you mean \"cdn\"? (line 21)",
    ];
    let found = parse::<Edge>(text, Path::new("conf/edge.toml")).unwrap_err();
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    for (found, want) in found.iter().zip(want) {
        assert!(found.starts_with(&format!("conf/edge.toml: {want}")), "{found}\nnot {want}");
    }
    assert_eq!(found.len(), want.len(), "{}", found.join("\n"));
}

#[test]
fn reads_files_as_editors_save_them() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("edge.toml");
    let plain = format!("city = \"Köln\"\n{EDGE}");
    let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let rows = [
        ("with a byte order mark", format!("\u{feff}{plain}").into_bytes()),
        ("from Windows", format!("\u{feff}{}", plain.replace('\n', "\r\n")).into_bytes()),
        ("with carriage returns alone", plain.replace('\n', "\r").into_bytes()),
        ("in UTF-16", wide(&format!("\u{feff}{plain}"))),
    ];
    for (how, bytes) in rows {
        fs::write(&file, bytes).unwrap();
        let edge = load::<Edge>(&file).unwrap_or_else(|error| panic!("{how}: {error}"));
        assert_eq!(edge.city.as_deref(), Some("Köln"), "{how}");
    }
}

#[test]
fn explains_unreadable_files() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("edge.toml");
    let reported = || {
        let found = load::<Edge>(&file).unwrap_err().to_string();
        found.strip_prefix(&format!("{}: ", file.display())).unwrap().to_owned()
    };
    assert_eq!(reported(), "cannot be read: No such file or directory (os error 2)");

    fs::write(&file, b"name = \"\xff\"").unwrap();
    assert!(reported().starts_with("line 1: character 9 is not UTF-8"), "{}", reported());

    fs::write(&file, vec![b'#'; 32 << 20]).unwrap();
    assert!(reported().starts_with("admin: is required"), "{}", reported()); // at the limit: read
    fs::write(&file, vec![b'#'; (32 << 20) + 1]).unwrap();
    assert_eq!(reported(), "must be at most 32MiB");

    fs::write(&file, "name = \"a\"\nname = \"b\"\n\nlisten = \n").unwrap();
    let lines: Vec<Option<usize>> =
        load::<Edge>(&file).unwrap_err().iter().map(|violation| violation.line).collect();
    assert!(lines.contains(&Some(2)) && lines.contains(&Some(4)), "{lines:?}: {}", reported());
    assert!(reported().starts_with("is not valid TOML: "), "{}", reported());

    fs::write(&file, "name = \u{201c}fra-1\u{201d}\n").unwrap();
    assert!(reported().contains("'\u{201c}' is not the quote of a keyboard"), "{}", reported());
}

#[test]
fn reports_at_most_a_hundred_errors() {
    let peers = |value: &str, count: usize| {
        let lines = (0..count).map(|n| format!("peers.n{n} = {value}\n"));
        format!("{CONTROL}{}", lines.collect::<String>())
    };
    let count = |text: &str| match parse_any(text, Path::new("f")) {
        Ok(_) => 0,
        Err(found) => found.iter().count(),
    };
    assert_eq!(count(&peers("'a:1'", 5_000)), 0);
    assert_eq!(count(&peers("'a'", 99)), 99);
    assert_eq!(count(&peers("'a'", 5_000)), 100);
    let strangers: String = (0..5_000).map(|n| format!("stranger{n} = 1\n")).collect();
    assert_eq!(count(&format!("{strangers}{CONTROL}")), 100);
}

#[test]
fn relative_paths_start_at_the_files_folder() {
    let token = "\ntoken = [{ name = 't', scopes = ['edge'], file = 'secret' }]";
    let path = Path::new("/etc/meridian/node.toml");
    let control: Control = parse(&format!("{CONTROL}{token}"), path).unwrap();
    assert_eq!(control.data, Path::new("/etc/meridian/state"));
    assert_eq!(control.token[0].file, Path::new("/etc/meridian/secret"));

    let absolute = CONTROL.replace("\"state\"", "\"/var/lib/meridian\"");
    assert_eq!(parse::<Control>(&absolute, path).unwrap().data, Path::new("/var/lib/meridian"));

    let folder = ORIGIN.replace("sample = true", "folder = \"site\"");
    let content = parse::<Origin>(&folder, path).unwrap().content;
    assert_eq!(content.folder.as_deref(), Some(Path::new("/etc/meridian/site")));
    let trace = ORIGIN.replace("sample = true", "trace = \"../t.csv\"");
    let content = parse::<Origin>(&trace, path).unwrap().content;
    assert_eq!(content.trace.as_deref(), Some(Path::new("/etc/meridian/../t.csv")));

    let follow = format!("{EDGE}[control]\nreplicas = ['control-1']\ntoken_file = 'secret'");
    let edge: Edge = parse(&follow, path).unwrap();
    assert_eq!(edge.control.unwrap().token_file, Path::new("/etc/meridian/secret"));
}

#[test]
fn detects_the_role_that_fits_best() {
    let path = Path::new("any.toml");
    let rows = [(EDGE, "edge"), (ORIGIN, "origin"), (CONTROL, "control"), (FRONT, "front")];
    for (text, role) in rows {
        assert_eq!(parse_any(text, path).unwrap().role(), role);
        // A misspelt key does not change the role.
        let found = parse_any(&format!("{text}\n[[tokne]]\n"), path).unwrap_err().to_string();
        assert!(found.contains("tokne"), "{found}");
        assert_eq!(found.lines().count(), 1, "{role}: {found}");
    }
    let origin = ORIGIN.replace("sample = true", "");
    let found = parse_any(&origin, path).unwrap_err().to_string();
    assert!(found.contains("exactly one of folder, trace and sample"), "{found}");
}

#[test]
fn roles_built_in_code_are_checked_too() {
    let mut edge: Edge = parse(EDGE, Path::new("f")).unwrap();
    assert_eq!(check(&edge, "made"), Ok(()));
    edge.cache.capacity = ByteSize::kib(64);
    edge.cache.max_body = edge.cache.capacity;
    let found = check(&edge, "made").unwrap_err().to_string();
    assert_eq!(found, "made: cache.capacity = \"64KiB\": must be at least 1MiB");
}

#[test]
fn checks_files_against_each_other() {
    let follow = |beat: &str| {
        let text = format!(
            "{EDGE}[control]\nreplicas = ['control-1']\ntoken_file = 't'\nheartbeat_interval = '{beat}'"
        );
        ("edge".to_owned(), parse_any(&text, Path::new("edge")).unwrap())
    };
    let control = |name: &str| -> (String, AnyRole) {
        let text = CONTROL.replace("control-1", name);
        (name.to_owned(), parse_any(&text, Path::new(name)).unwrap())
    };
    assert_eq!(check_cluster(&[follow("999ms"), control("control-1")]), Ok(()));
    let found = check_cluster(&[follow("1s"), control("control-1")]).unwrap_err().to_string();
    assert_eq!(
        found,
        "edge: control.heartbeat_interval = \"1s\": must be below health.heartbeat_timeout = \"1s\" of control-1"
    );
    // Replicas of another cluster are ignored.
    assert_eq!(check_cluster(&[follow("1s"), control("control-9")]), Ok(()));
    let found = check_cluster(&[control("control-1"), control("control-1")]).unwrap_err();
    let want = "control-1: name = \"control-1\": is already the name of the node in control-1";
    assert_eq!(found.to_string(), want);
}
