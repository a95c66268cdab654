//! Resources of this process: tasks, memory and open files. Limits on clients and requests bound
//! them; these metrics show it.
//!
//! Not included: memory of stored responses and of bodies in flight, which are counted exactly.
//!
//! # Invariants
//! - Values that only Linux provides are omitted on other systems, never 0.

use std::fmt;
use std::fs;
use std::sync::Arc;

use meridian_control_node::sys::platform::{OPEN_FILES, read_resident_memory};
use meridian_control_wire::edge_status::ProcessStatus;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use tokio::runtime::Handle;

/// The async runtimes of the cores.
#[derive(Debug, Default)]
pub struct Runtimes(Mutex<Vec<Handle>>);

impl Runtimes {
    /// Adds the runtime of a core.
    pub fn add(&self, runtime: &Handle) {
        self.0.lock().push(runtime.clone());
    }

    /// Number of tasks that have not ended.
    fn task_count(&self) -> usize {
        let runtimes = self.0.lock();
        runtimes.iter().map(|runtime| runtime.metrics().num_alive_tasks()).sum()
    }
}

/// Reads the values each time that metrics are requested.
#[derive(Debug)]
pub struct ProcessCollector(pub Arc<Runtimes>);

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let process = status(&self.0);
        let tasks = (
            "edge_tasks",
            "Tasks of the cores: client and origin connections, requests, fetches. A rise that \
             continues after the requests have ended is a leak",
            None,
            process.tasks,
        );
        let memory = (
            "process_resident_memory",
            "Resident memory of the process. Far above edge_store_bytes: many connections, or \
             large bodies in flight",
            Some(&Unit::Bytes),
            process.resident_memory_bytes,
        );
        let files = (
            "process_open_fds",
            "Open files of the process, nearly all of them connections",
            None,
            process.open_files,
        );
        for (name, help, unit, value) in [tasks, memory, files] {
            let Some(value) = value else { continue };
            let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
            ConstGauge::new(value).encode(metric)?;
        }
        Ok(())
    }
}

/// Current values.
pub fn status(runtimes: &Runtimes) -> ProcessStatus {
    ProcessStatus {
        tasks: u64::try_from(runtimes.task_count()).ok(),
        open_files: open_files(),
        resident_memory_bytes: read_resident_memory(),
    }
}

fn open_files() -> Option<u64> {
    let open = fs::read_dir(OPEN_FILES).ok()?.count();
    u64::try_from(open).ok()?.checked_sub(1) // the open directory itself
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn counts_unfinished_tasks_of_all_runtimes() {
        let runtimes = Runtimes::default();
        let all = [(); 2].map(|()| {
            tokio::runtime::Builder::new_current_thread().build().expect("a runtime needs nothing")
        });
        for runtime in &all {
            runtimes.add(runtime.handle());
        }
        assert_eq!(runtimes.task_count(), 0);
        let waiting = all[0].spawn(std::future::pending::<()>());
        let done = all[1].spawn(std::future::ready(()));
        assert_eq!(runtimes.task_count(), 2);
        waiting.abort();
        assert!(all[0].block_on(waiting).is_err());
        assert!(all[1].block_on(done).is_ok());
        assert_eq!(runtimes.task_count(), 0);
    }

    #[test]
    fn counts_files_and_memory() {
        // In a process of its own, because other tests close files and free memory.
        if !std::env::args().any(|argument| argument == "--exact") {
            let name = "sys::process_metrics::tests::counts_files_and_memory";
            let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
            let output = alone.args(["--exact", name]).output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
            return;
        }
        let (Some(bytes), Some(files)) = (read_resident_memory(), open_files()) else { return };
        let held: Vec<File> = (0..50).map(|_| File::open("/dev/null").unwrap()).collect();
        let more: Vec<u8> = (0..64 << 20).map(|at: u32| at.to_le_bytes()[0]).collect();
        assert_eq!(open_files().unwrap(), files + 50);
        assert!(read_resident_memory().unwrap() >= bytes + (32 << 20), "{bytes} before");
        assert_eq!((held.len(), more.len()), (50, 64 << 20));
    }
}
