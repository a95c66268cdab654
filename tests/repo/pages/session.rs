//! Runs the commands of a page in one shell, in a folder of their own and on loopback.
//!
//! A page names the ports that it has by default; here they are free ones, in commands and files. What
//! is there: `./public`, a folder with a small site, and a web server at 127.0.0.1:8000.
//!
//! A block of `sh` has to succeed as a whole. In a block of `console` each line with `$` is a command,
//! whose output has to be what follows it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use meridian_tests::binary::meridian_binary;
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::edge::{bound_address, reserve_port};
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::site::Site;
use meridian_tests::wait::scaled;
use socket2::Socket;
use tokio::process::Command;

use crate::markdown::{Block, Mark, Page};
use crate::shown::missing;

/// The longest that the commands of a page may take, before scaling: far above what they take.
const PATIENCE: Duration = Duration::from_secs(100);

/// What precedes the output of each command, with its line on the page.
const AT: &str = "@@ line ";

/// `meridian up` on free ports, ended as soon as it is ready, and purges that wait for a busy machine; all else as
/// it is.
const MERIDIAN: &str = r#"#!/usr/bin/env bash
set -euo pipefail
if [[ ${1:-} == purge && ${2:-} != history && $* != *--timeout* ]]; then
    set -- "$@" --timeout 30s
fi
[[ ${1:-} == up ]] || exec "$PROGRAM" "$@"
home=$(mktemp -d -p "$HOME")
"$PROGRAM" "$@" --port 0 --dir "$home/.meridian" >"$home/out" &
until grep -q ^Ready "$home/out"; do
    kill -0 $! || exit 1
    sleep 0.1
done
kill $!
wait $!
cat "$home/out"
"#;

/// `cargo run -- ...` without building.
const CARGO: &str = "#!/usr/bin/env bash\n[[ $1 == run ]] && shift 2 && exec meridian \"$@\"\n";

/// What each session begins with.
const PREAMBLE: &str = "set -euo pipefail\ntrap 'kill $(jobs -p) 2>/dev/null || true; wait' EXIT\n";

/// Lets a command fail if it names the missing quorum.
const WITHOUT_QUORUM: &str =
    "meridian() { command meridian \"$@\" >out 2>&1 || { cat out && grep -q no_quorum out; }; }\n";

/// Runs the `sh` blocks of a page on a cluster from `init`, and again after it has lost its quorum.
/// Blocks of `console` show the output of `meridian up`, so they do not run.
pub(crate) async fn find_faults_on_init_cluster(page: &Page) -> Vec<String> {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = InitCluster::start().await;
    let dir = cluster.node("control-1").dir.clone();
    let script = script(page, false);
    prepare(home.path(), &script);
    let healthy = run_script(page, home.path(), Some(&dir)).await;
    cluster.lose_quorum().await;
    fs::write(home.path().join("script"), format!("{WITHOUT_QUORUM}{script}")).unwrap();
    let degraded = run_script(page, home.path(), Some(&dir)).await;
    [healthy, degraded].into_iter().filter_map(Result::err).collect()
}

/// Runs the commands of a page. Says where one fails, or prints something else than the page shows.
pub(crate) async fn faults(page: &Page) -> Vec<String> {
    let home = tempfile::tempdir().unwrap();
    let origin = ScriptedOrigin::start().await;
    origin.script("/", ok("It works.\n").header("cache-control", "max-age=60"));
    let options: Vec<&str> = page.cluster.iter().flatten().map(String::as_str).collect();
    let cluster = match &page.cluster {
        Some(_) if page.has_default_timeouts => {
            Some(Cluster::with_default_timeouts(&options).await)
        }
        Some(_) => Some(Cluster::start(&options).await),
        None => None,
    };
    let mut ports = Ports::default();
    ports.know(8000, &origin.address());
    if let Some(cluster) = &cluster {
        ports.know_all(cluster);
    }
    prepare(home.path(), &ports.put_into(&script(page, true)));
    match run_script(page, home.path(), cluster.as_ref().map(Cluster::dir)).await {
        Ok(printed) => compare(page, &printed),
        Err(fault) => vec![fault],
    }
}

/// Runs the script in `home` for the cluster in `dir`. Returns its output, or where it failed.
async fn run_script(page: &Page, home: &Path, dir: Option<&Path>) -> Result<String, String> {
    let mut command = Command::new("timeout");
    let seconds = scaled(PATIENCE).as_secs().to_string();
    command.args([seconds.as_str(), "bash", "script"]).current_dir(home);
    let path = format!("{}:{}", home.join("bin").display(), std::env::var("PATH").unwrap());
    command.env("PATH", path).env("HOME", home).env("PROGRAM", meridian_binary());
    command.env_remove("MERIDIAN_TOKEN").env_remove("MERIDIAN_DIR").env_remove("XDG_DATA_HOME");
    command.envs(dir.map(|dir| ("MERIDIAN_DIR", dir)));
    let ended = command.output().await.unwrap();
    let printed = String::from_utf8_lossy(&ended.stdout);
    if !ended.status.success() {
        let last = printed.rsplit(AT).next().unwrap_or_default();
        return Err(format!("{}, {}: line {last}", page.path, ended.status));
    }
    Ok(printed.into_owned())
}

/// The folder that the session begins in.
fn prepare(home: &Path, script: &str) {
    fs::create_dir(home.join("bin")).unwrap();
    for (name, text) in [("bin/meridian", MERIDIAN), ("bin/cargo", CARGO), ("script", script)] {
        let file = home.join(name);
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
    }
    for (path, body) in Site::small().files() {
        let file = home.join("public").join(path.trim_start_matches('/'));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, body).unwrap();
    }
}

/// All commands of a page as one script.
fn script(page: &Page, has_consoles: bool) -> String {
    let mut script = format!("exec 2>&1\n{PREAMBLE}");
    for block in &page.blocks {
        if let Mark::File(name) = &block.mark {
            script.push_str(&format!("cat >{name} <<'END OF FILE'\n{}END OF FILE\n", block.text));
        } else if block.is_run() && block.language == "sh" {
            script.push_str(&format!("printf '\\n{AT}%s\\n' {}\n{}", block.line, block.text));
        } else if block.is_run() && has_consoles {
            for command in shown(block) {
                let Shown { line, command, .. } = command;
                script
                    .push_str(&format!("printf '\\n{AT}%s\\n' {line}\n{{ {command}\n}} || true\n"));
            }
        }
    }
    script
}

/// A command and what the page shows of its output.
struct Shown {
    line: usize,
    command: String,
    output: String,
}

fn shown(block: &Block) -> Vec<Shown> {
    let mut all: Vec<Shown> = Vec::new();
    for (index, text) in block.text.lines().enumerate() {
        if let Some(command) = text.strip_prefix("$ ") {
            let line = block.line + index + 1;
            all.push(Shown { line, command: command.to_owned(), output: String::new() });
        } else if let Some(last) = all.last_mut() {
            last.output.push_str(text);
            last.output.push('\n');
        }
    }
    all
}

/// Compares each output with what the page shows.
fn compare(page: &Page, printed: &str) -> Vec<String> {
    let outputs: BTreeMap<&str, &str> =
        printed.split(AT).filter_map(|part| part.split_once('\n')).collect();
    let consoles = page.blocks.iter().filter(|block| block.is_run() && block.language == "console");
    let differs = |shown: Shown| {
        let output = outputs.get(shown.line.to_string().as_str()).copied().unwrap_or_default();
        let line = missing(&shown.output, output)?;
        Some(format!("{}:{}: no line `{line}` in:\n{output}", page.path, shown.line))
    };
    consoles.flat_map(shown).filter_map(differs).collect()
}

/// The free port that is used for each port of the page.
#[derive(Default)]
struct Ports {
    known: BTreeMap<u16, u16>,
    /// Keep other tests from taking the ports before the commands listen on them.
    reserved: Vec<Socket>,
}

impl Ports {
    fn know(&mut self, port: u16, address: &str) {
        let (_, free) = address.rsplit_once(':').unwrap();
        self.known.insert(port, free.parse().unwrap());
    }

    /// The ports of a cluster, in the order that `meridian up --help` tells.
    fn know_all(&mut self, cluster: &Cluster) {
        let file = cluster.file();
        self.know(8079, address(&file.site));
        self.know(8080, address(&file.front));
        let mut port = 8082; // after the admin listener of the front door, which the file does not have
        for node in file.controls.iter().chain(&file.origins).chain(&file.edges) {
            for url in [Some(&node.url), node.admin.as_ref()].into_iter().flatten() {
                self.know(port, address(url));
                port += 1;
            }
        }
    }

    /// Replaces the ports after addresses of this machine.
    fn put_into(&mut self, text: &str) -> String {
        let mut replaced = text.replace("0.0.0.0:", "127.0.0.1:");
        for host in ["127.0.0.1:", "localhost:"] {
            let mut parts = replaced.split(host);
            let mut next = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let end = part.find(|sign: char| !sign.is_ascii_digit()).unwrap_or(part.len());
                let (port, rest) = part.split_at(end);
                let port = port.parse().map_or(String::new(), |port| self.free(port).to_string());
                next.push_str(&format!("{host}{port}{rest}"));
            }
            replaced = next;
        }
        replaced
    }

    fn free(&mut self, of_page: u16) -> u16 {
        *self.known.entry(of_page).or_insert_with(|| {
            let socket = reserve_port();
            let free = bound_address(&socket).port();
            self.reserved.push(socket);
            free
        })
    }
}
