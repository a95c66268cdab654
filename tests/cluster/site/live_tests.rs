//! The CI job of the guide: `up --detach`, `site test --live` and `stop`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use meridian_tests::binary::meridian_binary;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use tempfile::TempDir;

const RELEASE: &str = r#"
[[test]]
name = "a release reaches every region"
steps = [
  { get = "/", region = "fra", expect = { body_contains = "v1", outcome = "uri-miss" } },
  { get = "/", region = "all", expect = { body_contains = "v1" } },
  { run = "echo v2 | tee version" },
  { get = "/", region = "all", expect = { body_contains = "v1", outcome = "hit", ttl = "1h" } },
  { purge = { all = true } },
  { get = "/", region = "all", expect = { body_contains = "v2", outcome = "uri-miss" } },
  { origin = "down" },
  { get = "/", region = "all", expect = { body_contains = "v2" } },
  { get = "/new", region = "all", expect = { status = 502 } },
  { origin = "up" },
  { get = "/new", expect = { status = 200 } },
]
"#;

/// Stops its cluster on drop, since that is no child of the test.
struct Job(TempDir);

impl Job {
    fn dir(&self) -> PathBuf {
        self.0.path().join("cdn")
    }

    async fn run(&self, words: &[&str]) -> ProcessOutput {
        let dir = self.dir();
        Process::start(self.0.path(), &[words, &["--dir", dir.to_str().unwrap()]].concat())
            .wait()
            .await
    }

    async fn test(&self, text: &str, options: &[&str]) -> ProcessOutput {
        let file = self.0.path().join("tests.toml");
        fs::write(&file, text).unwrap();
        self.run(&[&["site", "test", file.to_str().unwrap()], options].concat()).await
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        Command::new(meridian_binary()).arg("stop").arg("--dir").arg(self.dir()).output().unwrap();
    }
}

async fn start_application(version: &Path) -> ScriptedOrigin {
    fs::write(version, "v1").unwrap();
    let origin = ScriptedOrigin::start().await;
    let version = version.to_owned();
    origin.script_fn("/", move |_| {
        ok(fs::read(&version).unwrap()).header("cache-control", "max-age=3600")
    });
    origin.script("/new", ok("new"));
    origin
}

#[tokio::test]
async fn a_job_starts_a_cluster_and_tests_each_region() {
    let job = Job(tempfile::tempdir().unwrap());
    let origin = start_application(&job.0.path().join("version")).await;
    let up = [
        "up",
        &origin.url(),
        "--detach",
        "--port",
        "0",
        "--regions",
        "fra,nrt",
        "--replicas",
        "1",
        "--console",
        "off",
    ];
    let started = job.run(&up).await;
    assert!(
        started.status.success() && started.stdout.contains("To stop it, run `meridian stop"),
        "{started:?}"
    );
    let second = job.run(&up).await;
    assert!(!second.status.success() && second.stderr.contains("meridian: "), "{second:?}");

    let passed = job.test(RELEASE, &["--live", "--json"]).await;
    assert!(passed.status.success() && passed.stdout.starts_with('{'), "{passed:?}");
    assert_eq!([origin.count("/"), origin.count("/new")], [4, 1]);
    let cold = "{ get = '/?a', region = 'fra' }, { get = '/?a', region = 'all', expect = { outcome = 'hit' } }";
    origin.script("/?a", ok("a").header("cache-control", "max-age=3600"));
    let failed = job.test(&format!("[[test]]\nname = 'cold'\nsteps = [{cold}]"), &["--live"]).await;
    assert!(failed.stdout.contains("GET /?a in nrt: outcome is \"uri-miss\""), "{failed:?}");

    check_refusals(&job).await;
    assert_eq!(origin.count("/new"), 1, "a step has run");
    assert!(job.run(&["stop"]).await.status.success());
    assert!(
        fs::read_to_string(job.dir().join("log/up.log")).unwrap().contains("stopping gracefully")
    );
}

async fn check_refusals(job: &Job) {
    let cluster = fs::read_to_string(job.dir().join("cluster.json")).unwrap();
    let cluster: serde_json::Value = serde_json::from_str(&cluster).unwrap();
    let elsewhere = ["--live", "--control", cluster["controls"][0]["url"].as_str().unwrap()];
    for (step, options, rule) in [
        ("age = '1h'", &["--live"][..], "age does not work with --live"),
        (
            "get = '/', expect = { origin_requests = 0 }",
            &["--live"],
            "origin_requests does not work",
        ),
        ("get = '/', region = 'iad'", &["--live"], "must be all, or one of fra, nrt"),
        ("get = '/', region = 'fra'", &[], "region needs --live"),
        ("purge = { url = '/' }", &elsewhere, "add --force"),
    ] {
        let text = format!(
            "[[test]]\nname = 'a'\nsteps = [\n{{ get = '/new', expect = {{ status = 200 }} }},\n{{ {step} }}]"
        );
        let refused = job.test(&text, options).await;
        assert!(
            refused.status.code() == Some(2)
                && refused.stderr.contains(rule)
                && refused.stderr.contains("(line 5)"),
            "{refused:?}"
        );
    }
}
