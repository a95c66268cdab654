//! Real control replicas and edges with a simulated network, clock and random numbers.
//!
//! Each seed gives one reproducible run: turmoil delivers messages and time, and all random numbers
//! come from the seed. Clients read and write during faults; then everything is healed, and the
//! guarantees are checked: see `verdict`.
//!
//! ```text
//! tests/simulation/run                 sixty seeds
//! tests/simulation/run --seeds 2000    more of them
//! tests/simulation/run --seed 7        one of them, with its log
//! tests/simulation/run --distance      three regions with long and narrow links: see `distance`
//! tests/simulation/run --must-fail     runs that are broken on purpose, and must be caught
//! tests/simulation/run --consistency ap the same with replicas that answer each for itself; or with a
//!                                      mix of both, such as purges=ap,config=cp
//! ```
//!
//! - `cluster`: the hosts. `client`: requests. `script`: actions of clients. `siblings`: their use
//!   of registers with conflicting values; `oracle`: the expected values. `nemesis`: the faults;
//!   `relapse`: older copies of disks; `stalls`: frozen hosts and dropped packets.
//!   `rollouts`: staged site changes. `quiet`: faults without purges.
//!   `recorder`: observations. `verdict`: checks
//! - `play`: one run. `sweep`: many seeds, each in its own process
//!
//! # Invariants
//! - Uses neither the real clock nor the system's random numbers.
//! - A failing run prints its seed.

#![expect(clippy::disallowed_methods, reason = "a sleep passes simulated time only")]

mod client;
mod cluster;
mod distance;
mod nemesis;
mod oracle;
mod play;
mod quiet;
mod recorder;
mod relapse;
mod rollouts;
mod script;
mod siblings;
mod stalls;
mod sweep;
mod verdict;

fn main() -> std::process::ExitCode {
    sweep::main()
}
