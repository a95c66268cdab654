//! The scripts of logrotate send SIGHUP, SIGUSR1 or SIGUSR2, often to every process of a name.

use meridian_tests::cluster::Cluster;
use meridian_tests::process::{
    Process, Signal, is_meridian_process, list_children, list_descendants, send_signal,
};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

const SIGNALS: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::HUP];

async fn wait_until_ignored(process: &Process) {
    eventually("the process ignores SIGHUP", WAIT_TIMEOUT, async || {
        assert!(is_meridian_process(process.pid()), "it has ended");
        process.stderr().contains("SIGHUP ignored").then_some(())
    })
    .await;
}

#[tokio::test]
async fn no_process_of_a_cluster_dies_of_a_signal() {
    let home = tempfile::tempdir().unwrap();
    let code = home.path().join("hello.js");
    let hello = "export default { fetch() { return new Response('hello') } }";
    std::fs::write(&code, hello).unwrap();
    let cluster = Cluster::start(&["--function", code.to_str().unwrap()]).await;
    let edge = cluster.edge("fra");
    assert_eq!(edge.get("/").await.text(), "hello");
    assert!(!list_children(edge.pid.unwrap()).is_empty(), "the function has a process");
    let before = cluster.file();
    let list_processes =
        || [vec![cluster.up().pid()], list_descendants(cluster.up().pid())].concat();
    let processes = list_processes();
    let wait_for_line = async |name: &str, line: &str| {
        let log = cluster.dir().join(format!("log/{name}.log"));
        eventually(format!("{name} logs `{line}`"), WAIT_TIMEOUT, async || {
            std::fs::read_to_string(&log).unwrap().contains(line).then_some(())
        })
        .await;
    };

    for pid in &processes {
        send_signal(*pid, Signal::USR1);
        send_signal(*pid, Signal::HUP);
    }
    wait_until_ignored(cluster.up()).await;
    wait_for_line("console", "SIGHUP ignored").await;
    for name in before.nodes().map(|node| node.name.as_str()).chain(["front"]) {
        wait_for_line(name, "configuration reloaded").await;
    }
    for pid in &processes {
        send_signal(*pid, Signal::USR2);
    }
    wait_for_line("fra-1", "upgrade refused").await;
    wait_for_line(&before.controls[0].name, "this replica drains and restarts").await;

    assert_eq!(edge.get("/").await.text(), "hello");
    let running = list_processes();
    assert!(processes.iter().all(|pid| running.contains(pid)), "{processes:?}, then {running:?}");
    assert_eq!(cluster.file(), before);
}

#[tokio::test]
async fn the_holder_of_sockets_dies_of_no_signal() {
    let home = tempfile::tempdir().unwrap();
    let socket = home.path().join("hold.sock");
    let mut hold = Process::start(home.path(), &["hold", socket.to_str().unwrap()]);
    eventually("it listens", WAIT_TIMEOUT, async || socket.exists().then_some(())).await;
    SIGNALS.into_iter().for_each(|signal| hold.signal(signal));
    wait_until_ignored(&hold).await;
    hold.signal(Signal::TERM);
    assert_eq!(hold.wait().await.status.code(), Some(0));
}

/// Editors send SIGHUP to the shell, which passes it on while the terminal is still open.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_terminal_that_closes_after_its_sighup_ends_the_process() {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    let home = tempfile::tempdir().unwrap();
    let read = |name: &str| std::fs::read_to_string(home.path().join(name)).unwrap_or_default();
    let mut terminal = Command::new("script")
        .args([
            "-qc",
            "set -m; \"$PROGRAM\" hold socket 2>log & echo $! >pid; read line",
            "/dev/null",
        ])
        .env("PROGRAM", meridian_tests::binary::meridian_binary())
        .env("SHELL", "/bin/sh")
        .current_dir(&home)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let pid: u32 = eventually("it runs", WAIT_TIMEOUT, async || {
        read("pid").trim().parse().ok().filter(|_| home.path().join("socket").exists())
    })
    .await;
    send_signal(pid, Signal::HUP);
    let is_ignored = async || read("log").contains("SIGHUP ignored").then_some(());
    eventually("it has seen the signal", WAIT_TIMEOUT, is_ignored).await;

    terminal.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    terminal.wait().unwrap();

    meridian_tests::process::wait_for_exits(&[pid]).await;
}
