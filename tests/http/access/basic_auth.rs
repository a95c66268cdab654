//! Basic authentication before a cache.

use std::num::NonZeroU32;
use std::process::Stdio;

use meridian_tests::binary::meridian_binary;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::rules::rules;

/// Lines of `htpasswd`, for "geheim" each.
const RULE: &str = "[[rule]]\nname = 'staff'\n[rule.basic_auth]\nrealm = 'staff'\nhtpasswd = '''
anna:$2y$05$abcdefghijklmnopqrstuuVWu8RjbNovPZWAMRdd7iqaaG0mI53Uu\r
# has left: ben:$apr1$abcdefgh$bw9gEObk10asetVLiysIZ0

carl:$6$abcdefgh$msgktWxVAbjjh3X7lA5LaM7dS/ZfABJL6T4qcRsnjcOTj0kptUvZcrvrXIoO5fgPA9xz6UnF2To2Y7jGc/IZY/
'''";
const ANNA: &str = "Basic YW5uYTpnZWhlaW0=";
const CARL: &str = "Basic Y2FybDpnZWhlaW0=";
const WRONG: [&str; 3] = ["Basic YW5uYTp3cm9uZw==", "Basic YmVuOmdlaGVpbQ==", "Basic Og=="];

async fn get(edge: &EdgeProcess, path: &str, authorization: &str) -> Reply {
    let fields = [("authorization", authorization)];
    Client::get_with(&format!("{}{path}", edge.url()), &fields).await
}

#[tokio::test]
async fn users_share_what_is_stored() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, rules(RULE)).await;
    let asked = edge.get("/a").await;
    assert_eq!((asked.status.as_u16(), asked.problem_code().as_str()), (401, "unauthorized"));
    let challenge = asked.header("www-authenticate");
    assert_eq!(challenge, Some("Basic realm=\"staff\", charset=\"UTF-8\""));
    assert_eq!(asked.header("cache-control"), Some("no-store"));
    for (user, is_hit) in [(ANNA, false), (CARL, true), (ANNA, true), (CARL, true)] {
        let reply = get(&edge, "/a", user).await;
        assert_eq!((reply.status.as_u16(), reply.text()), (200, "a"), "{reply:?}");
        assert_eq!(reply.cache_status().contains("hit"), is_hit, "{}", reply.cache_status());
    }
    let seen = origin.requests("/a");
    assert_eq!(seen.len(), 1, "one fetch for all users");
    assert_eq!(seen[0].header("authorization"), None);
}

#[tokio::test]
async fn password_guessing_is_limited_without_blocking_users() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.password_checks.attempts = NonZeroU32::new(3).unwrap();
        rules(RULE)(edge);
    })
    .await;
    assert_eq!(get(&edge, "/a", ANNA).await.status, 200);
    for wrong in WRONG {
        let reply = get(&edge, "/a", wrong).await;
        assert!(reply.status == 401 || reply.status == 429, "{wrong}: {reply:?}"); // a new minute may begin
    }
    let mut last = get(&edge, "/a", WRONG[0]).await;
    for _ in 0..6 {
        last = if last.status == 429 { last } else { get(&edge, "/a", WRONG[0]).await };
    }
    assert_eq!((last.status.as_u16(), last.problem_code().as_str()), (429, "too_many_attempts"));
    let wait: u64 = last.header("retry-after").unwrap().parse().unwrap();
    assert!((1..=60).contains(&wait), "{last:?}");
    assert_eq!(get(&edge, "/a", ANNA).await.status, 200, "her password is remembered");
    assert_eq!(origin.count("/a"), 1);
}

#[tokio::test]
async fn many_requests_of_a_page_wait_for_one_hash() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a").header("cache-control", "max-age=60"));
    let edge = EdgeProcess::start(&origin, rules(RULE)).await;
    let (url, mut clients) = (format!("{}/a", edge.url()), JoinSet::new());
    for _ in 0..50 {
        let url = url.clone();
        clients.spawn(async move { Client::get_with(&url, &[("authorization", ANNA)]).await });
    }
    while let Some(reply) = clients.join_next().await {
        assert_eq!(reply.unwrap().status, 200);
    }
}

#[tokio::test]
async fn the_command_makes_hashes_that_edges_take() {
    let mut command = Command::new(meridian_binary());
    command.args(["password", "dora"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut process = command.spawn().unwrap();
    process.stdin.take().unwrap().write_all("\u{feff}gehéim \r\n".as_bytes()).await.unwrap();
    let line = String::from_utf8(process.wait_with_output().await.unwrap().stdout).unwrap();
    assert!(line.starts_with("dora:$argon2id$"), "{line}");
    let origin = ScriptedOrigin::start().await;
    origin.script("/a", ok("a"));
    let rule = format!("[[rule]]\nname = 'r'\nbasic_auth.htpasswd = '''{line}'''");
    let edge = EdgeProcess::start(&origin, rules(&rule)).await;
    assert_eq!(get(&edge, "/a", "Basic ZG9yYTpnZWjDqWltIA==").await.status, 200);
    assert_eq!(get(&edge, "/a", "Basic ZG9yYTpnZWjDqWlt").await.status, 401);
}
