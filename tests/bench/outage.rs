//! The time of `meridian outage` for 10,000 cached pages at three edges. The goal is under 2 s.
//!
//! ```text
//! cargo build --release && cargo run --release -p meridian-tests --example bench outage
//! ```
//!
//! Further arguments are options of `meridian up`, such as `--shield iad`.

use std::fs;
use std::io::{self, Write};
use std::time::Instant;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;

const URLS: usize = 10_000;
const RUNS: usize = 5;

pub(crate) async fn run(arguments: &[String]) -> io::Result<()> {
    let origin = ScriptedOrigin::start().await;
    let page = format!("<link rel=stylesheet href=/site.css>{}", "<p>text</p>".repeat(200));
    origin.script_default(
        ok(page).header("content-type", "text/html").header("cache-control", "max-age=3600"),
    );
    let url = origin.url();
    let mut options = vec![&*url, "--regions", "iad,fra,nrt", "--replicas", "1", "--direct"];
    options.extend(arguments.iter().map(String::as_str));
    let cluster = Cluster::start(&options).await;
    let paths: Vec<String> = (0..URLS).map(|number| format!("/products/item-{number}")).collect();
    for edge in cluster.file().edges {
        let mut client = Client::http1(&edge.url).await.map_err(io::Error::other)?;
        for path in &paths {
            client.get_path(path).await;
        }
    }
    let file = cluster.home().join("urls.txt");
    fs::write(&file, paths.join("\n"))?;
    let (file, dir) = (file.to_string_lossy(), cluster.dir().to_string_lossy());
    let words = ["outage", "--sitemap", &file, "--dir", &dir, "--min", "100%"];
    for (format, flags) in [("text", &[][..]), ("JSON", &["--json"])] {
        let mut times = Vec::new();
        for _ in 0..RUNS {
            let begun = Instant::now();
            let ended = Process::run(&[&words[..], flags].concat()).await;
            times.push(begun.elapsed());
            if !ended.status.success() {
                return Err(io::Error::other(ended.stderr));
            }
        }
        times.sort();
        writeln!(io::stdout(), "{URLS} URLs in 3 regions, as {format}: {times:.2?}")?;
    }
    Ok(())
}
