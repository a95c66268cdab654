//! Every command that calls a cluster works on one from `init`, and names a missing quorum.

use std::fs;

use futures_util::future::join_all;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use self::WithoutQuorum::{Refused, Works};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WithoutQuorum {
    Works,
    Refused,
}

/// In an order in which all succeed. `@` is the directory of the test, and `ORIGIN` the origin's URL.
const COMMANDS: &[(&str, WithoutQuorum)] = &[
    ("status", Works),
    ("status --all", Works),
    ("status --pacelc", Works),
    ("status --check", Refused),
    ("site add blog blog.example --origin ORIGIN", Refused),
    ("site list", Refused),
    ("site get shop", Refused),
    ("site put shop @/site.toml", Refused),
    ("site try shop @/site.toml --requests 2 --for 1m", Works),
    ("config set site/blog default_ttl=1h", Refused),
    ("config get site/blog", Refused),
    ("config put notes/a 1", Refused),
    ("config conflicts", Refused),
    ("site history blog", Refused),
    ("site diff blog", Refused),
    ("site rollback blog --keep-cached", Refused),
    ("site put shop @/next.toml --stages fra,rest --hold 1h --detach", Refused),
    ("site status shop", Refused),
    ("site abort shop", Refused),
    ("function deploy blog @/hello.js", Refused),
    ("function list blog", Refused),
    ("function logs shop", Works),
    ("site remove blog", Refused),
    ("explain http://shop.example/", Works),
    ("traffic misses", Works),
    ("traffic top", Works),
    ("outage shop", Works),
    ("purge http://shop.example/ --wait effective --timeout 30s", Refused),
    ("purge history", Refused),
    ("seed http://shop.example/", Refused),
    ("seed --list", Works),
    ("region fra drain", Refused),
    ("region fra undrain", Refused),
    ("region fra", Works),
    ("node drain fra-1", Refused),
    ("node undrain fra-1", Refused),
    ("node list", Refused),
    ("invite edge --region nrt --name spare", Refused),
    ("node remove invitation-2", Refused),
    ("host invite nrt sin", Refused),
    ("certificate list", Works),
    ("backup @/backup.json", Refused),
    ("restore @/backup.json", Refused),
    ("reload", Works),
];

/// The commands that `COMMANDS` lacks.
const ELSEWHERE: &str = "\
    up open logs stop trust untrust net demo publish rollback load tune \
    edge origin control front hold console init join check upgrade identity \
    password sign help api completions version";

async fn run_command(cluster: &InitCluster, origin: &str, command: &str) -> ProcessOutput {
    let home = cluster.home().to_str().unwrap();
    let words = command.split(' ').map(|word| word.replace('@', home).replace("ORIGIN", origin));
    let words: Vec<String> = words.collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let traffic = eventually("the trial has ended", WAIT_TIMEOUT * 2, async || {
        cluster.node("fra-1").get("/").await;
        None::<!>
    });
    tokio::select! {
        ended = cluster.run(&words) => ended,
        never = traffic, if command.starts_with("site try") => match never {},
    }
}

#[tokio::test]
async fn commands_work_and_name_a_missing_quorum() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=60"));
    let url = origin.url();
    let mut cluster = InitCluster::start().await;
    cluster.put_site(&url, "").await;
    cluster.node("fra-1").get("/").await;
    let site = fs::read_to_string(cluster.home().join("site.toml")).unwrap();
    for (name, text) in [
        ("next.toml", format!("{site}default_ttl = '1h'")),
        ("hello.js", "export default { fetch: () => new Response('hello') };".to_owned()),
    ] {
        fs::write(cluster.home().join(name), text).unwrap();
    }
    let mut faults = Vec::new();
    for (command, _) in COMMANDS {
        let ended = run_command(&cluster, &url, command).await;
        if !ended.status.success() {
            faults.push(format!("{command}: {ended:?}"));
        }
    }

    cluster.lose_quorum().await;
    // Together, since some retry for half a minute.
    let runs = COMMANDS.iter().map(|(command, _)| run_command(&cluster, &url, command));
    for (ended, (command, want)) in join_all(runs).await.into_iter().zip(COMMANDS) {
        let names_cause =
            [&ended.stdout, &ended.stderr].iter().any(|text| text.contains("no_quorum"));
        let is_expected = match want {
            Works => ended.status.success(),
            Refused => !ended.status.success() && names_cause,
        };
        if !is_expected {
            faults.push(format!("without a quorum, {command}: {ended:?}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[tokio::test]
async fn every_command_is_listed() {
    let help = Process::run(&["help", "--all"]).await.stdout;
    let commands = help.lines().filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
    let commands = commands.map(|(name, _)| name);
    let commands: Vec<_> =
        commands.filter(|name| name.bytes().all(|b| b.is_ascii_lowercase())).collect();
    assert!(commands.contains(&"backup"), "{help}");
    let listed = COMMANDS.iter().filter_map(|(command, _)| command.split(' ').next());
    let listed: Vec<_> = listed.chain(ELSEWHERE.split(' ')).chain([""]).collect();
    let missing: Vec<_> = commands.into_iter().filter(|name| !listed.contains(name)).collect();
    assert_eq!(missing, [""; 0]);
}
