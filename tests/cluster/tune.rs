//! `meridian tune`: [`command`] its input and its errors · [`rules`] what it writes, and [`pages`] for pages ·
//! [`generated`]
//! that no file of it leaks

mod command;
mod generated;
mod pages;
mod rules;

use std::fs;
use std::path::{Path, PathBuf};

use meridian_config::load::parse_site_with_warnings;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tempfile::TempDir;

/// A `meridian tune` that is recording.
struct Tuning {
    process: Process,
    home: TempDir,
    url: String,
}

/// The output of a `meridian tune` that has succeeded, and its file.
#[derive(Debug)]
struct Tuned {
    output: String,
    file: String,
}

impl Tuning {
    async fn start(origin: &str) -> Self {
        Self::start_with(origin, &[]).await
    }

    async fn start_with(origin: &str, options: &[&str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let out = home.path().join("my site.toml");
        let words = ["tune", origin, "--listen", "127.0.0.1:0", "--out", out.to_str().unwrap()];
        let mut process = Process::start(home.path(), &[&words, options].concat());
        let url = eventually("tune is recording", WAIT_TIMEOUT, async || {
            assert!(process.is_running(), "{}", process.stderr());
            let stdout = process.stdout();
            Some(stdout.strip_prefix("Open ")?.split_once(' ')?.0.to_owned())
        })
        .await;
        Self { process, home, url }
    }

    fn out(&self) -> PathBuf {
        self.home.path().join("my site.toml")
    }

    async fn get(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        Client::get_with(&format!("{}{path}", self.url), headers).await
    }

    /// Presses Enter, gives these `answers`, and the default to any further question.
    async fn end(&mut self, answers: &str) -> ProcessOutput {
        self.process.write_input(&format!("\n{answers}{}", "\n".repeat(8)));
        self.process.wait().await
    }

    /// Like `end`, for a visit that must give a file without warnings.
    async fn finish(mut self, answers: &str) -> Tuned {
        let ended = self.end(answers).await;
        assert!(ended.status.success(), "{ended:?}");
        let file = fs::read_to_string(self.out()).unwrap();
        let (_, warnings) = parse_site_with_warnings(&file, &self.out()).unwrap();
        assert!(warnings.is_empty(), "{warnings:?}\n{file}");
        Tuned { output: ended.stdout + &ended.stderr, file }
    }
}

async fn start_edge(origin: &ScriptedOrigin, file: &str) -> EdgeProcess {
    let (site, _) = parse_site_with_warnings(file, Path::new("site.toml")).unwrap();
    EdgeProcess::start(origin, |edge| {
        edge.site = vec![site];
        edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
    })
    .await
}

/// Whether the client is at this machine. Tests name another address in `X-Forwarded-For`.
fn is_from_office(seen: &ReceivedRequest) -> bool {
    seen.header("x-forwarded-for") == Some("127.0.0.1")
}

const STRANGER: (&str, &str) = ("x-forwarded-for", "203.0.113.9");

fn page(body: impl Into<String>) -> Script {
    ok(body.into()).header("content-type", "text/html")
}

fn script(body: impl Into<String>) -> Script {
    ok(body.into()).header("content-type", "text/javascript")
}

fn image(body: impl Into<String>) -> Script {
    ok(body.into()).header("content-type", "image/png")
}
