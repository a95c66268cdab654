//! Runs many seeds, each in its own process, so that runs cannot influence each other.

use std::process::{Child, Command, ExitCode, Stdio};

use clap::Parser;
use meridian_config::control::consistency::Consistency;

use crate::cluster::Broken;
use crate::play::play;
use crate::verdict::Report;

/// Real control replicas and edges over a simulated network.
#[derive(Debug, Clone, Parser)]
struct Arguments {
    /// Run this seed in this process, with its log
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds, each run in its own process
    #[arg(long, default_value_t = 60)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Number of concurrent processes
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Consistency of the data classes, as in `meridian up`
    #[arg(long, default_value = "cp")]
    consistency: Consistency,
    /// Run three regions with long and narrow links, and demand progress after each fault
    #[arg(long)]
    distance: bool,
    /// Inject a fault: the run must fail
    #[arg(long)]
    broken: Option<String>,
    /// Inject each fault until a run fails, and report faults that are not detected
    #[arg(long)]
    must_fail: bool,
    /// Print one line instead of a log
    #[arg(long, hide = true)]
    quiet: bool,
}

/// Executes the command line.
pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.seed {
        Some(seed) => one(seed, &arguments),
        None if arguments.must_fail => caught(&arguments),
        None => many(&arguments),
    }
}

/// Whether each fault is detected by one of the seeds.
fn caught(arguments: &Arguments) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for name in Broken::names(arguments.consistency, arguments.distance) {
        let arguments = Arguments { broken: Some(name.to_owned()), ..arguments.clone() };
        let seeds = arguments.from..arguments.from.saturating_add(arguments.seeds);
        let likely = Broken::list_likely_seeds(name);
        let first = likely.iter().copied().filter(|seed| seeds.contains(seed));
        match first_failure(
            first.chain(seeds.clone().filter(|seed| !likely.contains(seed))),
            &arguments,
        ) {
            Some(seed) => say(&format!("{name}: caught by seed {seed}")),
            None => {
                say(&format!("{name}: none of {} seeds catches it", arguments.seeds));
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

/// The first failing seed, with as many concurrent runs as usual.
fn first_failure(mut seeds: impl Iterator<Item = u64>, arguments: &Arguments) -> Option<u64> {
    loop {
        let at_once = seeds.by_ref().take(arguments.jobs.max(1));
        let running: Vec<_> = at_once.map(|seed| Run::start(seed, arguments)).collect();
        if running.is_empty() {
            return None;
        }
        let ended = running.into_iter().map(|run| run.and_then(Run::end));
        let failed = |run: std::io::Result<_>| {
            run.ok().and_then(|(seed, _, well): (u64, String, bool)| (!well).then_some(seed))
        };
        // All of them are awaited, so that no process is left.
        if let Some(seed) = ended.map(failed).collect::<Vec<_>>().into_iter().flatten().next() {
            return Some(seed);
        }
    }
}

fn one(seed: u64, arguments: &Arguments) -> ExitCode {
    if !arguments.quiet {
        tracing_subscriber::fmt()
            .without_time()
            .with_ansi(false)
            .with_max_level(tracing::Level::INFO)
            .with_writer(std::io::stderr)
            .init();
    }
    end_at_a_panic();
    let report = play(seed, arguments.broken.as_deref(), arguments.consistency, arguments.distance);
    say(&report.line(seed));
    for fault in &report.faults {
        say(&format!("  seed {seed}: {fault}"));
    }
    if report.faults.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Makes every panic end the run, even in a task that is not joined.
fn end_at_a_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(101);
    }));
}

/// A seed in its own process.
struct Run {
    seed: u64,
    child: Child,
}

impl Run {
    fn start(seed: u64, arguments: &Arguments) -> std::io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--quiet", "--seed", &seed.to_string()]);
        command.args(["--consistency", &arguments.consistency.to_string()]);
        command.args(arguments.distance.then_some("--distance"));
        if let Some(broken) = &arguments.broken {
            command.args(["--broken", broken]);
        }
        let child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        Ok(Self { seed, child })
    }

    /// Waits for its end, and returns output and success.
    fn end(self) -> std::io::Result<(u64, String, bool)> {
        let output = self.child.wait_with_output()?;
        let said = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        let said = if said.is_empty() {
            format!("seed {}: ended by itself: {}", self.seed, output.status)
        } else {
            said
        };
        Ok((self.seed, said, output.status.success()))
    }
}

fn many(arguments: &Arguments) -> ExitCode {
    match sweep(arguments) {
        Ok(failed) if failed.is_empty() => {
            say(&format!("{} seeds: every promise was kept", arguments.seeds));
            ExitCode::SUCCESS
        }
        Ok(failed) => {
            say(&format!("{} of {} seeds failed: {failed:?}", failed.len(), arguments.seeds));
            let how = arguments.consistency;
            let flag = if arguments.distance { " --distance" } else { "" };
            say(&format!(
                "one of them again, with its log: tests/simulation/run --consistency {how}{flag} --seed N"
            ));
            ExitCode::FAILURE
        }
        Err(error) => {
            say(&format!("cannot run: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// The failing seeds. The first one runs twice, to check that runs are reproducible.
fn sweep(arguments: &Arguments) -> std::io::Result<Vec<u64>> {
    let last = arguments.from.saturating_add(arguments.seeds);
    let mut left = std::iter::once(arguments.from).chain(arguments.from..last);
    let (mut running, mut failed, mut first) = (Vec::new(), Vec::new(), None);
    loop {
        while running.len() < arguments.jobs.max(1)
            && let Some(seed) = left.next()
        {
            running.push(Run::start(seed, arguments)?);
        }
        if running.is_empty() {
            return Ok(failed);
        }
        let (seed, said, well) = running.remove(0).end()?;
        if seed == arguments.from {
            if let Some(first) = &first {
                if *first != said {
                    say(&format!("seed {seed} is not the same twice:\n{first}\n{said}"));
                    failed.push(seed);
                }
                continue;
            }
            first = Some(said.clone());
        }
        say(&said);
        if !well {
            failed.push(seed);
        }
    }
}

fn say(line: &str) {
    use std::io::Write as _;

    // The reader of the output may have closed it.
    drop(writeln!(std::io::stdout().lock(), "{line}"));
}

impl Report {
    /// Describes the run in one line.
    fn line(&self, seed: u64) -> String {
        let verdict = if self.faults.is_empty() { "ok" } else { "FAILED" };
        format!(
            "seed {seed:>5}  {verdict:<6}  {:>5} calls  {:>4} unknown  {:>3} faults  {:>5} reads  \
             trace {:016x}",
            self.calls, self.unknown, self.disturbances, self.reads, self.trace
        )
    }
}
