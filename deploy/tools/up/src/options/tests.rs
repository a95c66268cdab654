//! Arguments as people type them.

use std::time::Duration;

use meridian_config::units::ByteSize;
use meridian_control_tls::authority::{Authority, Scope};
use meridian_support::error::CommandError;

use super::{LinkMode, Options, SiteSource};
use crate::args::parse_args;

fn options(words: &[&str]) -> Result<Options, CommandError> {
    let words = ["meridian", "up"].iter().chain(words);
    let args = parse_args(words);
    Options::from_args(&args)
}

fn refusal(words: &[&str]) -> (String, std::process::ExitCode) {
    let error = options(words).unwrap_err();
    (error.to_string(), error.exit_code())
}

#[test]
fn rejects_a_folder_inside_the_site() {
    let home = tempfile::tempdir().unwrap();
    let site = SiteSource::Dir(home.path().canonicalize().unwrap());
    let rows = [(".meridian", true), ("a/.meridian-2/x", true), ("state", false), (".", false)];
    for (dir, fits) in rows {
        assert_eq!(super::check_outside_site(&home.path().join(dir), &site).is_ok(), fits, "{dir}");
    }
    let beside = tempfile::tempdir().unwrap();
    assert!(super::check_outside_site(beside.path(), &site).is_ok());
}

#[test]
fn a_server_without_a_name_gets_the_host_of_clients() {
    let rows = [
        (&["http://127.0.0.1:5000"][..], true),
        (&["http://localhost:5000"], true),
        (&["http://shop.example"], false),
        (&["http://shop.example", "--preserve-host", "yes"], true),
        (&["http://127.0.0.1:5000", "--preserve-host", "no"], false),
        (&[], false),
    ];
    for (words, want) in rows {
        assert_eq!(options(words).unwrap().preserve_host, want, "{words:?}");
    }
}

#[test]
fn defaults_to_three_regions_and_the_sample() {
    let options = options(&[]).unwrap();
    let codes: Vec<_> = options.regions.iter().map(|place| place.code).collect();
    assert_eq!(codes, ["iad", "fra", "nrt"]);
    assert_eq!((options.edges_per_region, options.port), (1, 8080));
    assert_eq!(options.site, SiteSource::Sample);
}

#[test]
fn edges_have_a_disk_unless_their_memory_is_measured() {
    let folder = tempfile::tempdir().unwrap();
    let trace = folder.path().join("t.csv");
    std::fs::write(&trace, "key\n1\n").unwrap();
    let trace = trace.to_str().unwrap();
    let rows = [
        (&[][..], Some(ByteSize::gib(1))),
        (&["--capacity", "64MiB"], None),
        (&["--trace", trace], None),
        (&["--trace", trace, "--disk", "2GiB"], Some(ByteSize::gib(2))),
        (&["--disk", "Off"], None),
    ];
    for (words, want) in rows {
        assert_eq!(options(words).unwrap().disk, want, "{words:?}");
    }
}

#[test]
fn rejects_control_settings_that_up_owns() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("control.toml");
    let rows = [
        ("name = 'mine'", "name cannot be set here"),
        ("[consistency]\npurges = 'ap'", "consistency cannot be set here"),
        ("[raft]\nsecret = 'mine'", "raft.secret cannot be set here"),
        ("limits.drain_timeout = '1m'", "limits.drain_timeout cannot be set here"),
        ("[", "control.toml"),
    ];
    for (text, want) in rows {
        std::fs::write(&file, text).unwrap();
        let (error, code) = refusal(&["--control-settings", file.to_str().unwrap()]);
        assert!(error.contains(want) && error.contains("control.toml"), "{text}: {error}");
        assert_eq!(code, 2.into(), "{text}");
    }
}

#[test]
fn checks_settings_of_the_origin() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("origin.toml");
    let words = ["--origin-settings", file.to_str().unwrap()];
    let written = |text: &str| std::fs::write(&file, text).unwrap();
    written("\u{feff}total_timeout = \"40s\"\r\n[breaker]\r\nprobes = 2\r\n");
    let settings = options(&words).unwrap().origin_settings;
    assert_eq!(settings.get("total_timeout").and_then(|value| value.as_str()), Some("40s"));
    let rows = [
        ("name = \"mine\"", "name cannot be set here", 2),
        ("authority = \"a:1\"", "authority cannot be set here", 2),
        ("[", "origin.toml", 2),
        ("total_timeot = \"4s\"", "total_timeot", 78),
        ("total_timeout = 4", "total_timeout", 78),
        ("[breaker]\nfailure_share = 0.0", "must be above 0", 78),
    ];
    for (text, want, exit) in rows {
        written(text);
        let (error, code) = refusal(&words);
        assert!(error.contains(want) && error.contains("origin.toml"), "{text}: {error}");
        assert_eq!(code, exit.into(), "{text}");
    }
    std::fs::remove_file(&file).unwrap();
    assert!(refusal(&words).0.contains("origin.toml"));
}

#[test]
fn logs_requests_except_in_load_tests() {
    let format = |words: &[&str]| options(words).unwrap().access_log.map(|log| log.to_string());
    assert!(format(&[]).unwrap().contains("{outcome}"));
    assert_eq!(format(&["--access-log", "off"]), None);
    assert_eq!(format(&["--capacity", "1GiB"]), None);
    assert_eq!(format(&["--capacity", "1GiB", "--access-log", "json"]).unwrap(), "json");
    assert!(refusal(&["--access-log", "{stauts}"]).0.contains("unknown variable"));
}

#[test]
fn keeps_an_address_that_the_application_may_have_stored() {
    let server = "http://127.0.0.1:5000";
    let has_fixed_port = |before: &[&str], had_fixed_port, now: &[&str]| {
        let mut last = options(before).unwrap().to_saved();
        last.has_fixed_port = had_fixed_port;
        let mut now = options(now).unwrap();
        now.keep_site_address(&last);
        now.to_saved().has_fixed_port
    };
    assert!(!has_fixed_port(&[server], false, &[server]));
    assert!(has_fixed_port(&[server], true, &[server]));
    assert!(has_fixed_port(&[server], false, &[server, "--regions", "fra"]), "it moves anyway");
    assert!(has_fixed_port(&[], false, &[]), "the sample site stores no address");
}

#[test]
fn limits_the_number_of_replicas() {
    assert!(options(&["--direct", "--rtt", "none", "--replicas", "1"]).is_ok());
    assert!(refusal(&["--replicas", "8"]).0.contains("at most 7"));
}

#[test]
fn an_https_site_may_have_an_authority_of_its_own() {
    let home = tempfile::tempdir().unwrap();
    let authority = Authority::new("test", Scope::Everything, Duration::from_secs(1)).unwrap();
    let (ca, settings) = (home.path().join("ca.pem"), home.path().join("origin.toml"));
    std::fs::write(&ca, authority.certificate).unwrap();
    std::fs::write(&settings, "tls = { name = \"a.example\", roots = \"ca.pem\" }").unwrap();
    let (ca, settings) = (ca.to_str().unwrap(), settings.to_str().unwrap());
    let tls = |words: &[&str]| match options(words).unwrap().site {
        SiteSource::Server(server) => server.tls.unwrap(),
        site => panic!("{site:?}"),
    };
    assert_eq!(tls(&["https://a"]).roots_file(), None);
    assert_eq!(tls(&["https://a", "--origin-ca", ca]).roots.to_str(), Some(ca));
    let said = tls(&["https://a", "--origin-settings", settings]);
    assert!(!said.http2 && !tls(&["https://a"]).http2);
    assert_eq!((said.roots.to_str(), said.name.unwrap().as_str()), (Some(ca), "a.example"));
    for words in [&["http://a", "--origin-ca", ca][..], &["--origin-settings", settings]] {
        assert!(refusal(words).0.contains("need an https:// URL"), "{words:?}");
    }
    assert!(refusal(&["https://a", "--origin-ca", "/no/file"]).0.contains("/no/file"));
    assert!(refusal(&["https://a", "--origin-ca", settings]).0.contains("BEGIN CERTIFICATE"));
}

#[test]
fn delays_need_proxied_links() {
    let links = |words: &[&str]| options(words).unwrap().links;
    assert_eq!(links(&[]), LinkMode::NoDelay);
    assert_eq!(links(&["--rtt", "real"]), LinkMode::RealRtt);
    assert_eq!(links(&["--direct"]), LinkMode::Direct);
    let (error, code) = refusal(&["--direct", "--rtt", "real"]);
    assert!(error.contains("only one of them"), "{error}");
    assert_eq!(code, 2.into());
}

#[test]
fn suggests_similar_regions() {
    assert!(refusal(&["--regions", "frb"]).0.contains("fra (Frankfurt)"));
    assert!(refusal(&["--regions", "Tokio"]).0.contains("(Tokyo)"));
    assert!(refusal(&["--regions", "fra,iad,fra"]).0.contains("fra is named twice"));
}

#[test]
fn the_shield_is_one_of_several_regions() {
    let shield = |words: &[&str]| options(words).unwrap().shield.map(|place| place.code);
    assert_eq!(shield(&[]), None);
    assert_eq!(shield(&["--shield", "fra"]), Some("fra"));
    let rows: [(&[&str], _); 3] = [
        (&["--shield", "sin"], "\"sin\" is not a region with edges: iad, fra, nrt"),
        (&["--shield", "nowhere"], "\"nowhere\" is not a region"),
        (&["--shield", "fra", "--regions", "fra"], "there is no other region"),
    ];
    for (words, want) in rows {
        let (error, code) = refusal(words);
        assert!(error.contains(want), "{error}");
        assert_eq!(code, 2.into());
    }
}

#[test]
fn a_site_is_a_folder_or_an_http_server() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().canonicalize().unwrap();
    let file = path.join("index.html");
    std::fs::write(&file, "hello").unwrap();
    let site = |text: &str| options(&[text]).map(|options| options.site);

    assert_eq!(site(path.to_str().unwrap()).unwrap(), SiteSource::Dir(path.clone()));
    assert!(matches!(site("http://a:81/"), Ok(SiteSource::Server(_))));
    let rows = [
        (file.to_str().unwrap(), "is not a directory"),
        ("./no/such/folder", "the directory does not exist"),
        ("localhost:8000", "write http://localhost:8000"),
        (":8000", "write http://127.0.0.1:8000"),
        ("http://a/path", "without a path"),
        ("https://a/path", "without a path"),
        ("ftp://a", "must be http://"),
    ];
    for (text, want) in rows {
        let (error, code) = refusal(&[text]);
        assert!(error.contains(text) && error.contains(want), "{text}: {error}");
        assert_eq!(code, 2.into(), "{text}");
    }
}

#[test]
fn limits_the_number_of_processes() {
    assert!(options(&["--regions", "fra,iad", "--edges", "50"]).is_ok());
    assert!(refusal(&["--regions", "fra,iad", "--edges", "51"]).0.contains("--max-edges is 100"));
    let raised = ["--regions", "fra,iad", "--edges", "51", "--max-edges", "102"];
    assert_eq!(options(&raised).unwrap().max_edges, 102);
}

#[test]
fn remembers_options_that_determine_nodes() {
    let first = options(&["--port", "0"]).unwrap().to_saved();
    let same = ["--port", "9000", "--capacity", "1GiB", "--rtt", "real"];
    let same = options(&same).unwrap().to_saved();
    let other = options(&["--edges", "2", "--profile", "rfc"]).unwrap().to_saved();
    assert_eq!(first.differences(&same), "");
    assert_eq!(first.differences(&other), "edges was 1, now 2; profile was cdn, now rfc");
}
