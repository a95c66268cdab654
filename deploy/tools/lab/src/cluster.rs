//! A private cluster: `meridian up` as a child process, on free ports and in its own directory.
//!
//! # Invariants
//! - No process outlives its owner, even after SIGKILL: `up` stops when its standard input closes,
//!   and its nodes stop when it has ended.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::workdir::Workdir;

/// Time for the nodes to drain, with the handover of the edges, before `up` is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running `meridian up`. Dropping it kills the process if that still runs, and removes the
/// directory.
#[derive(Debug)]
pub struct PrivateCluster {
    up: Child,
    workdir: Workdir,
}

impl PrivateCluster {
    /// Runs `program up` with the arguments that `configure` adds. Its output goes to the log in
    /// `workdir`.
    ///
    /// # Errors
    /// If the process cannot be started.
    pub fn spawn(
        program: &Path,
        workdir: Workdir,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> io::Result<Self> {
        let mut command = Command::new(program);
        command
            .args(["up", "--supervised", "--fresh", "--port", "0", "--console", "off", "--dir"])
            .arg(workdir.cluster_dir())
            .env_remove("MERIDIAN_DIR")
            .process_group(0) // Ctrl-C reaches only the owner, which then stops the cluster
            .stdin(Stdio::piped())
            .stdout(workdir.clone_log()?)
            .stderr(workdir.clone_log()?)
            .kill_on_drop(true);
        Ok(Self { up: configure(&mut command).spawn()?, workdir })
    }

    /// The directory with the cluster's files and the log of `up`.
    pub fn workdir(&self) -> &Workdir {
        &self.workdir
    }

    /// Waits until `read` finds the description that `up` writes to the cluster's directory when
    /// all nodes are ready. Returns `None` if `up` exits first, or after `timeout`.
    pub async fn wait_ready<T>(
        &mut self,
        timeout: Duration,
        read: &(dyn Fn(&Path) -> Option<T> + Sync),
    ) -> Option<T> {
        let dir = self.workdir.cluster_dir();
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(description) = read(&dir) {
                return Some(description);
            }
            if !self.is_running() || Instant::now() > deadline {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets the nodes drain, and kills `up` if that takes too long.
    pub async fn stop(mut self) {
        drop(self.up.stdin.take());
        if timeout(STOP_TIMEOUT, self.up.wait()).await.is_err()
            && let Err(error) = self.up.kill().await
        {
            tracing::warn!(%error, "cannot stop the cluster of an experiment");
        }
    }

    /// Like [`Self::stop`], for use in `drop`.
    pub fn stop_blocking(&mut self) {
        drop(self.up.stdin.take());
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.is_running() {
            if Instant::now() > deadline && self.up.start_kill().is_err() {
                return;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn is_running(&mut self) -> bool {
        matches!(self.up.try_wait(), Ok(None))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;
    use std::{env, fs};

    use super::PrivateCluster;
    use crate::workdir::{SPAWN_LOCK, Workdir};

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// `sh up ARGS` runs the file `up` as a script.
    fn spawn_script(script: &str) -> PrivateCluster {
        let _guard = SPAWN_LOCK.lock().unwrap();
        let workdir = Workdir::create(&env::temp_dir(), "meridian-test-").unwrap();
        let dir = workdir.path().to_owned();
        fs::write(dir.join("up"), script).unwrap();
        PrivateCluster::spawn(Path::new("sh"), workdir, |up| up.current_dir(dir)).unwrap()
    }

    #[tokio::test]
    async fn logs_why_a_start_failed() {
        let mut cluster = spawn_script("echo no ports >&2");
        assert_eq!(cluster.wait_ready(TIMEOUT, &|_| None::<()>).await, None);
        assert_eq!(cluster.workdir().read_log(), "no ports\n");
        let dir = cluster.workdir().path().to_owned();
        cluster.stop().await;
        assert!(!dir.exists());
    }

    #[tokio::test]
    async fn stops_by_closing_standard_input() {
        let mut cluster = spawn_script("mkdir cluster; cat; echo drained");
        assert!(cluster.wait_ready(TIMEOUT, &|dir| fs::metadata(dir).ok()).await.is_some());
        cluster.stop_blocking();
        assert_eq!(cluster.workdir().read_log(), "drained\n");
    }
}
