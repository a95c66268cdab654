//! A node is replaced by a new process while clients use it.
//!
//! - [`clients`] clients of every kind, who notice each error and each answer that is cut
//! - [`command`] `meridian upgrade`
//! - [`content`] what the new process has from the old one: stored responses, purges, its place in the register
//! - [`outage`] the disk while the old process still drains
//! - [`systemd`] which of them a service manager follows
//! - [`transfers`] downloads, uploads and WebSockets that outlast it

mod clients;
mod command;
mod content;
mod outage;
mod systemd;
mod transfers;

use std::path::Path;

use meridian_tests::edge::EdgeProcess;
use meridian_tests::process::{Process, Signal, is_meridian_process, send_signal, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, poll_blocking};

/// An edge that was replaced, perhaps: its process is not a child of this one then.
struct Service {
    edge: EdgeProcess,
    pid: u32,
}

impl Service {
    fn of(mut edge: EdgeProcess) -> Self {
        let pid = edge.process().pid();
        Self { edge, pid }
    }

    /// Has a new process take over, and waits until the old one has ended.
    async fn upgrade(&mut self) {
        let old = self.begin_upgrade().await;
        wait_for_exits(&[old]).await;
        assert!(is_meridian_process(self.pid), "{}", self.edge.process().stderr());
    }

    /// Has a new process take over, and returns the old one, which may still drain.
    async fn begin_upgrade(&mut self) -> u32 {
        let old = std::mem::take(&mut self.pid);
        self.pid = replace_process(old, self.edge.process()).await;
        old
    }
}

/// Has a new process take over from `old`, and returns it. All write to the log of `first`.
async fn replace_process(old: u32, first: &Process) -> u32 {
    send_signal(old, Signal::USR2);
    // From the log, because it is a child of the old process only until that ends.
    eventually("there is a new process", WAIT_TIMEOUT, async || {
        let log = first.stderr();
        let line = log.lines().rfind(|line| line.contains("upgraded; this process drains"))?;
        line.rsplit_once("process=")?.1.parse::<u32>().ok().filter(|pid| *pid != old)
    })
    .await
}

impl Drop for Service {
    fn drop(&mut self) {
        // 0: a test has ended before the new process was known.
        if self.pid != 0 && self.pid != self.edge.process().pid() {
            send_signal(self.pid, Signal::TERM);
            let has_ended = poll_blocking(WAIT_TIMEOUT, || !is_meridian_process(self.pid));
            assert!(has_ended || std::thread::panicking(), "process {} goes on", self.pid);
        }
    }
}

/// Replaces the file at `path` as a whole, as installing a program does.
fn install(path: &Path, content: &str) {
    use std::os::unix::fs::PermissionsExt as _;

    let draft = path.with_extension("new");
    std::fs::write(&draft, content).unwrap();
    std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::rename(draft, path).unwrap();
}
