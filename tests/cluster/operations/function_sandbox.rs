//! Without a sandbox, functions need the operator's consent.

use std::fs;

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{IS_PORTABLE, Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

const KEY: &str = "functions.allow_unsandboxed";

#[tokio::test]
async fn functions_need_a_sandbox_or_consent() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok("origin").header("cache-control", "no-store"));
    for is_allowed in [false, true] {
        let is_refused = IS_PORTABLE && !is_allowed;
        let mut edge =
            EdgeProcess::start(&origin, |edge| edge.functions.allow_unsandboxed = is_allowed).await;
        let [code, file] = ["a.js", "edge.toml"].map(|name| edge.home().join(name));
        fs::write(&code, "export default { fetch() { return new Response('ran'); } };").unwrap();
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, format!("{text}\n[site.function]\nfile = {code:?}\n")).unwrap();
        let file = file.to_str().unwrap();
        let checked = Process::run(&["check", file]).await;
        assert_eq!(checked.stdout.contains(KEY), is_refused, "{checked:?}");

        // A reload avoids the check at startup, as a site from the control plane does.
        edge.process().signal(Signal::HUP);
        let reply = eventually("the site has its function", WAIT_TIMEOUT, async || {
            Some(edge.get("/").await).filter(|reply| reply.text() != "origin")
        })
        .await;
        assert_eq!(reply.text() != "ran", is_refused, "{reply:?}");
        edge.process().signal(Signal::TERM);
        let log = edge.process().wait().await.stderr;
        assert_eq!(log.contains("without a sandbox"), IS_PORTABLE && is_allowed, "{log}");
        if is_refused {
            let started = Process::run(&["edge", "--config", file]).await;
            assert!(!started.status.success() && started.stderr.contains(KEY), "{started:?}");
        }
    }
}
