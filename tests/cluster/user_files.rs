//! Files that users give to commands: logs and tables of other programs, and files that are absent,
//! huge or full of control characters.

use std::fs::{self, File};
use std::path::Path;

use meridian_tests::binary::meridian_binary;
use meridian_tests::cluster::Cluster;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use serde_json::Value;
use tempfile::{TempDir, tempdir};

const EDGE: &str = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n";
const SITE: &str = "origin = 'http://127.0.0.1:1'\n";

fn save(home: &TempDir, name: &str, text: &str) -> String {
    let file = home.path().join(name);
    fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

/// What `load plan` prints for these files.
async fn run_plan(logs: &[&str], options: &[&str]) -> String {
    let home = tempdir().unwrap();
    let files = logs.iter().enumerate().map(|(index, log)| save(&home, &index.to_string(), log));
    let files = Vec::from_iter(files);
    let mut arguments = vec!["load", "plan", "--ttl", "1h"];
    arguments.extend(files.iter().map(String::as_str).chain(options.iter().copied()));
    let ended = Process::run(&arguments).await;
    assert!(ended.status.success(), "{logs:?}: {ended:?}");
    ended.stdout
}

async fn read_plan(logs: &[&str]) -> Value {
    serde_json::from_str(&run_plan(logs, &["--json"]).await).unwrap()
}

async fn forecast(log: &str) -> Value {
    read_plan(&[log]).await["forecast"].take()
}

fn format_entry(target: &str, status: u16) -> String {
    format!("10.0.0.1 - - [10/Oct/2000:13:55:36 +0000] \"GET {target} HTTP/1.1\" {status} 9\n")
}

#[tokio::test]
async fn the_recommended_size_keeps_the_large_files() {
    // An icon has nearly all requests, and a download nearly all bytes.
    let round = "1,/icon,100\n".repeat(199) + "1,/download,5000000\n";
    let log = format!("t,key,size\n{}", round.repeat(10));
    let best = &read_plan(&[&log]).await["recommendation"];
    assert_eq!(best["memory"], 8 << 20, "{best}");
    assert!(best["byte_hit_ratio"].as_f64().unwrap() > 0.9, "{best}");
    let text = run_plan(&[&log], &[]).await;
    let last_cell =
        |row: &str| text.lines().find(|line| line.starts_with(row))?.rsplit("  ").next();
    let cells = ["  memory", "  4 MiB", "  8 MiB"].map(last_cell);
    assert_eq!(cells, ["by bytes", "0.4 %", "90 %"].map(Some), "the table shows why: {text}");
}

#[tokio::test]
async fn a_post_is_no_hit_under_any_heading() {
    for heading in ["time,request_verb,request_url,elb_status_code", "t,method,key,status"] {
        let rows = "1,GET,/a,200\n2,POST,/a,200\n3,GET,/a,200\n4,GET,/b,404\n".repeat(2);
        let plan = read_plan(&[&format!("{heading}\n{rows}")]).await;
        assert_eq!([&plan["total"]["requests"], &plan["other_requests"]], [4, 4], "{heading}");
    }
    let text = run_plan(&["time,action,url,status\n1,POST,/a?b,200\n2,POST,/a?b,200"], &[]).await;
    assert!(text.contains("no method: assuming GET"), "{text}");
}

#[tokio::test]
async fn caddy_counts_each_request_once() {
    let entry = |logger: &str| {
        let request = r#"{"method":"GET","host":"shop.example","uri":"/a"}"#;
        format!(
            "{{\"ts\":971211336,\"logger\":\"{logger}\",\"request\":{request},\"status\":200}}\n"
        )
    };
    let log = ["http.handlers.rewrite", "http.handlers.reverse_proxy", "http.log.access.log0"];
    let plan = read_plan(&[&log.map(entry).concat().repeat(2)]).await;
    assert_eq!([&plan["total"]["requests"], &plan["other_requests"]], [2, 0]);
}

#[tokio::test]
async fn a_plan_reads_the_json_files_of_docker() {
    let wrap = |stream: &str, line: &str| {
        let line = Value::from(line);
        format!("{{\"log\":{line},\"stream\":\"{stream}\",\"time\":\"2000-10-10T13:55:36.1Z\"}}\n")
    };
    let start =
        wrap("stdout", "/docker-entrypoint.sh: Configuration complete; ready for start up\n")
            + &wrap("stderr", "2000/10/10 13:55:35 [notice] 1#1: start worker process 29\n")
                .repeat(8);
    let json = r#"{"msec":971211336,"request":"GET /a HTTP/1.1","status":200}"#;
    for (stream, entry) in [("stdout", format_entry("/a", 200)), ("stderr", format!("{json}\n"))] {
        let plan = read_plan(&[&(start.clone() + &wrap(stream, &entry).repeat(4))]).await;
        assert_eq!(plan["forecast"]["hit_ratio"], 0.75, "{entry}");
        assert_eq!(plan["other_requests"], 0, "{entry}");
    }
}

#[tokio::test]
async fn several_files_give_the_result_of_their_concatenation() {
    let [path, url, part] = [("/a", 200), ("https://shop.example/a", 200), ("/a", 206)]
        .map(|(target, status)| format_entry(target, status));
    let logs = [
        ("a host in one file", [&*path, &url], 0.5, 9),
        ("a download in both", [&part, &part], 0.5, 18),
        ("one heading", ["url,time,bytes\n/a,1,9\n", "/a,2,9\n"], 0.5, 9),
        ("other headings", ["url,time,bytes\n/a,1,9\n", "size;t;key\n9;2;/a\n"], 0.5, 9),
        ("a sorted table", ["/a,1,9\nurl,time,bytes\n", "/a,2,9\n"], 0.5, 9),
        ("later times first", ["t,key,size\n5000,/a,9\n", "t,key,size\n0,/a,9\n"], 0.0, 9),
    ];
    for (name, files, hits, size) in logs {
        for plan in [read_plan(&files).await, read_plan(&[&files.concat()]).await] {
            assert_eq!(plan["forecast"]["hit_ratio"], hits, "{name}");
            assert_eq!(plan["total"]["working_set"], size, "{name}");
        }
    }
}

#[tokio::test]
async fn a_plan_counts_a_page_once_in_every_http_version() {
    let lines = ["/a HTTP/1.1", "https://shop.example/a HTTP/2.0"].map(|request| {
        format!(
            "10.0.0.1:5 [10/Oct/2000:20:55:36.000] web~ app/a 0/0/0/1/1 200 9 - - ---- 1/1/0/0/0 \
             0/0 \"GET {request}\"\n"
        )
    });
    assert_eq!(forecast(&lines.concat()).await["hit_ratio"], 0.5);
}

#[tokio::test]
async fn a_plan_reads_the_urls_and_times_of_other_programs() {
    let lines = [
        r#"caddy  | {"ts":"DAYT20:00:00Z","request":{"method":"GET","uri":"/a"},"size":9}"#,
        r#"{"timestamp":"DAYT20:00:00Z","request":"GET","url":"/a","bytes":9}"#,
        "#Fields: date-local time-local cs-uri-stem sc-bytes\nDAY 20:00:00.000 /a 9",
    ];
    for line in lines {
        // Each day has a miss and a hit.
        let log = [10, 10, 11, 11].map(|day| line.replace("DAY", &format!("2000-10-{day}")));
        assert_eq!(forecast(&log.join("\n")).await["hit_ratio"], 0.5, "{line}");
    }
}

#[tokio::test]
async fn stale_is_a_hit_at_cloudflare_and_a_revalidation_at_an_edge() {
    for (column, want) in [("CacheCacheStatus", 0.75), ("outcome", 0.5)] {
        let log = format!("ts,url,{column}\n1,/a,miss\n2,/a,stream_hit\n3,/a,hit\n4,/a,stale");
        assert_eq!(forecast(&log).await["logged_hit_ratio"], want, "{column}");
    }
}

#[tokio::test]
async fn the_heading_of_a_geoip_table_names_the_country() {
    let home = tempdir().unwrap();
    let text = "network,registered_country,country\n192.0.2.0/25,FR,DE\n192.0.2.128/25,DE,FR";
    let table = save(&home, "geo.csv", text);
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.geoip.file = Some(table.into());
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
        let rule = "name = 'r'\nnetworks.deny_countries = ['DE']";
        edge.site[0].rule.push(toml::from_str(rule).unwrap());
    })
    .await;
    for (client, want) in [("192.0.2.1", 403), ("192.0.2.129", 200)] {
        assert_eq!(edge.get_with("/", &[("x-forwarded-for", client)]).await.status, want);
    }
}

#[tokio::test]
async fn a_heading_does_not_hide_the_flags_of_bulk_redirects() {
    let home = tempdir().unwrap();
    let site = save(&home, "site.toml", &format!("{SITE}[[rule]]\nredirects_file = 'r.csv'"));
    let row = "old.example/a,https://shop.example/b,301,FALSE,FALSE,FALSE,FALSE";
    let rows =
        [("from,to,status", 78, "line 2 has 7 columns"), ("", 0, "1 without the request's query")];
    for (heading, code, want) in rows {
        save(&home, "r.csv", &format!("{heading}\n{row}"));
        let ended = Process::run(&["check", &site]).await;
        assert!(ended.status.code() == Some(code) && ended.stdout.contains(want), "{ended:?}");
    }
}

#[tokio::test]
async fn skip_files_opens_no_file_of_a_site() {
    let home = tempdir().unwrap();
    let tls = "tls.listen = '127.0.0.1:3'\ncertificate = [{ chain = 'c', key = 'k' }]";
    let edge = save(&home, "edge.toml", &format!("{EDGE}{tls}\ninclude = ['site.toml']"));
    let sites = [
        &format!("{SITE}preset = 'wordpress'\n[[rule]]\nbasic_auth.htpasswd_file = 'absent'"),
        &format!("{SITE}[[rule]]\nredirects_file = 'absent'"),
        &format!("{SITE}client_certificates.roots = 'absent'"),
        "origin = 's3://media'\ns3.key_file = 'absent'",
        "origin = 'u'\n[[upstream]]\nname = 'u'\nurl = 's3://media'\ns3.key_file = 'absent'",
        "origin = 'u'\n[[upstream]]\nname = 'u'\nurl = 'https://localhost'\ntls.roots = 'absent'",
        "origin = './absent'",
    ];
    for text in sites {
        for file in [&save(&home, "site.toml", text), &edge] {
            let read = Process::run(&["check", file]).await;
            assert!(!read.status.success() && read.stdout.contains("absent"), "{text}: {read:?}");
            let skipped = Process::run(&["check", "--skip-files", file]).await;
            assert!(skipped.status.success(), "{text}: {skipped:?}");
            assert_eq!(skipped.stdout.lines().count(), 1, "{text}: {skipped:?}");
        }
    }
}

#[tokio::test]
async fn huge_files_name_their_limit_within_a_gibibyte() {
    let home = tempdir().unwrap();
    let create_sparse = |name: &str, start: &str| {
        let path = save(&home, name, start);
        File::options().write(true).open(&path).unwrap().set_len(3 << 30).unwrap();
        path
    };
    let table = create_sparse("geo.csv", &"192.0.2.0/24,DE\n".repeat(10_000));
    create_sparse("geo.mmdb", "");
    let check = |name: &str, text: String| format!("check {}", save(&home, name, &text));
    let list = save(&home, "list.txt", &"/a\n".repeat(16_000_000));
    let nested = save(&home, "map.xml", &"<a>".repeat(16_000_000));
    let wide = save(&home, "wide.csv", &format!("192.0.2.0/24,DE{}", ",".repeat(48_000_000)));
    let rows = [
        (format!("seed --manifest {list} --control http://127.0.0.1:1"), "2000000 lines"),
        (format!("seed --sitemap {nested} --control http://127.0.0.1:1"), "10000 nested"),
        (format!("load --paths {list} --target http://127.0.0.1:1"), "2000000 lines"),
        (check("e", format!("{EDGE}geoip.file = '{wide}'")), "1MiB and 1000 columns"),
        (check("a", SITE.to_owned() + &"[[rule]]\nttl='1s'\n".repeat(900_000)), "100000 tables"),
        (check("b", format!("{SITE}hosts=[{}]", "'a',".repeat(4_000_000))), "2000000 keys"),
        (check("c", format!("{EDGE}geoip.file = 'geo.csv'")), "256MiB"),
        (check("d", format!("{EDGE}geoip.file = 'geo.mmdb'")), "1GiB"),
        (format!("restore {table} --control http://127.0.0.1:1"), "1GiB"),
    ];
    let program = meridian_binary();
    for (command, limit) in rows {
        let script = format!("ulimit -v 1048576; exec \"$0\" {command} 2>&1");
        let arguments = ["-c", &script, program.to_str().unwrap()];
        let ended = Process::start_as(Path::new("sh"), home.path(), &arguments, &[]).wait().await;
        assert!(ended.stdout.contains(&format!("at most {limit}")), "{command}: {ended:?}");
    }
}

#[tokio::test]
async fn no_output_has_characters_that_a_terminal_acts_on() {
    let home = tempdir().unwrap();
    let text = "own\u{1b}[2J\u{9b}\u{202e}\r.";
    let site = save(&home, text, SITE);
    let log = save(&home, &format!("{text}log"), "/a\n");
    let commands: [&[&str]; 6] = [
        &["check", &site],
        &["check", &site, "--json"],
        &["load", "plan", &log, "--json"],
        &["load", "--requests", text],
        &["restore", text],
        &[text],
    ];
    for command in commands {
        let ended = Process::run(command).await;
        let output = ended.stdout + &ended.stderr;
        let is_safe = !output.contains(['\u{1b}', '\u{9b}', '\u{202e}', '\r']);
        assert!(is_safe && output.contains("own"), "{command:?}: {output:?}");
    }
    let json = Process::run(&["check", &site, "--json"]).await.stdout;
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["files"][0]["file"], site);
}

#[tokio::test]
async fn a_redirects_file_may_have_spaces_between_its_columns() {
    let home = tempdir().unwrap();
    let site = save(&home, "site.toml", &format!("{SITE}[[rule]]\nredirects_file = '_redirects'"));
    let rows = "# Moved\n/old   /new\n\n/a,b https://shop.example/c?d=1,2\t 302\n";
    for (last, want) in [
        ("", "2 redirects"),
        ("/blog/* /news/:splat", "line 5 has * or #"),
        ("/app /index.html 200", "line 5 must have the status"),
        ("/de /en 302 Country=de", "line 5 has more than three columns"),
    ] {
        save(&home, "_redirects", &format!("{rows}{last}"));
        let ended = Process::run(&["check", &site]).await;
        assert_eq!(ended.status.success(), last.is_empty(), "{ended:?}");
        assert!(ended.stdout.contains(want) || ended.stderr.contains(want), "{ended:?}");
    }
}

#[tokio::test]
async fn an_nginx_map_of_redirects_is_refused_with_its_cause() {
    let home = tempdir().unwrap();
    let site = save(&home, "site.toml", &format!("{SITE}[[rule]]\nredirects_file = 'old.map'"));
    let rows = "/old /new;\n  /a\thttps://shop.example/b;\n";
    for map in [rows, &format!("map $uri $new {{\n  default \"\";\n{rows}}}\n")] {
        save(&home, "old.map", map);
        let ended = Process::run(&["check", &site]).await;
        assert!(ended.stdout.contains("ends with \";\", as in an nginx map"), "{ended:?}");
    }
}

#[tokio::test]
async fn every_command_reads_the_same_lists() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=600"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra", "--replicas", "1"]).await;
    let home = tempdir().unwrap();
    let export = "Report\nClicks;Top pages\n7;/a\n5;/b\n";
    let sitemap = "<urlset><url><loc>/a</loc></url><url><loc>/b</loc></url></urlset>";
    let load = ["load", "--requests", "50", "--alpha", "0", "--paths"];
    let purge = ["purge", "--wait", "effective", "--timeout", "60s", "--list"];
    let outage = ["outage", "--min", "100%", "--sitemap"];
    let seed = ["seed", "--manifest"];
    let run = async |command: &[&str], file: &str| cluster.run(&[command, &[file]].concat()).await;
    for (text, round) in [export, sitemap].into_iter().zip(1..) {
        let file = save(&home, "list", text);
        for command in [&seed[..], &outage, &purge, &load, &purge] {
            let ended = run(command, &file).await;
            assert!(ended.status.success(), "{command:?} {text}: {ended:?}");
        }
        assert_eq!([origin.count("/a"), origin.count("/b")], [2 * round; 2], "{text}");
    }
    let file = save(&home, "list", "/a,5\n/b,7\n");
    for command in [&seed[..], &outage, &purge, &load] {
        let ended = run(command, &file).await;
        assert!(
            ended.stderr.contains("does not say what its columns are"),
            "{command:?}: {ended:?}"
        );
        assert_eq!(ended.status.code(), Some(2), "{command:?}");
    }
}

#[tokio::test]
async fn a_plan_reads_the_logs_of_proxy_managers_and_long_lines_of_containers() {
    let manager = r#"[10/Oct/2000:13:55:36 +0000] MISS 200 200 - GET https shop.example "/a" [Client 10.0.0.1] [Length 9] [Gzip -] [Sent-to app] "AGENT" "-""#;
    let fields = r#"{"request": {"method": "GET", "uri": "/a", "headers": {"User-Agent": ["AGENT"]}}, "size": 9, "status": 200}"#;
    let caddy =
        format!("2000/10/10 13:55:36.000\tINFO\thttp.log.access\thandled request\t{fields}");
    let wrap = |text: &str| format!("{{\"log\":{},\"stream\":\"stdout\"}}\n", Value::from(text));
    for entry in [manager, &caddy] {
        let line = entry.replace("AGENT", &"x".repeat(20_000)) + "\n";
        let (first, second) = line.split_at(16 << 10);
        let docker = wrap("starting\n").repeat(150) + &(wrap(first) + &wrap(second)).repeat(4);
        for log in [line.repeat(4), docker] {
            let total = &read_plan(&[&log]).await["total"];
            assert_eq!([&total["requests"], &total["working_set"]], [4, 9], "{entry}");
        }
    }
}
