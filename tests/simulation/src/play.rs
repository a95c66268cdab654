//! One run, from seed to report.

use std::time::Duration;

use meridian_config::control::consistency::Consistency;
use meridian_control_replication::disk::simulated::ignore_syncs;
use meridian_control_replication::fault_injection::inject;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::cluster::{
    Broken, Folder, PEACE, TROUBLE, choose_hosts, controls, has_stalls, hosts, is_forgetful,
};
use crate::distance;
use crate::nemesis::{LATENCY, Nemesis};
use crate::quiet::QUIET;
use crate::recorder::Recorder;
use crate::rollouts::{self, has_rollouts};
use crate::script;
use crate::stalls::Stalls;
use crate::verdict::{self, Report};

/// Runs `seed`, in the scenario of [`distance`] if `is_distant`.
pub(crate) fn play(
    seed: u64,
    broken: Option<&str>,
    classes: Consistency,
    is_distant: bool,
) -> Report {
    let Some(broken) = Broken::named(broken) else {
        return Report::of(&Recorder::default(), vec![format!("{broken:?} is no way to break it")]);
    };
    let folder = Folder::made();
    let chance = StdRng::seed_from_u64(seed);
    mad_turmoil::rand::set_rng(StdRng::seed_from_u64(seed));
    let _clocks = mad_turmoil::time::SimClocksGuard::init();
    let recorder = Recorder::shared();
    recorder.forgetful.set(is_forgetful(seed, classes));
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .simulation_duration(if is_distant { distance::DURATION } else { TROUBLE + PEACE + QUIET })
        .tick_duration(Duration::from_millis(2))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(LATENCY)
        .tcp_capacity(65_536)
        .build();
    if let Broken::Replicas(what) = broken {
        inject(what);
    }
    if is_distant {
        distance::play_distance(&mut sim, &folder.0, &recorder, seed, classes);
        return Report::of(&recorder, recorder.faults.take());
    }
    choose_hosts(seed, classes);
    hosts(&mut sim, &folder.0, &recorder, seed, broken, classes);
    script::begin(&mut sim, &recorder, seed, broken, classes);
    if has_rollouts(seed, classes) {
        rollouts::begin(&mut sim, &recorder, seed);
    }
    verdict::begin(&mut sim, &recorder, seed, broken, classes);
    if broken == Broken::LyingDisks {
        controls().iter().for_each(|name| ignore_syncs(&folder.0.join(name)));
    }
    let mut nemesis = Nemesis::new(chance, folder.0.clone(), classes);
    let mut stalls = has_stalls(seed).then(|| Stalls::begin(&mut sim, &recorder, seed));
    let mut faults = Vec::new();
    loop {
        nemesis.act(&mut sim, &recorder);
        if let Some(stalls) = &mut stalls {
            stalls.act(&mut sim, &recorder);
        }
        match sim.step() {
            Ok(true) => break,
            Ok(false) if sim.elapsed() > TROUBLE + PEACE && !recorder.is_quiet.get() => {
                faults.push(format!("the recovery does not end within {PEACE:?}"));
                break;
            }
            Ok(false) => {}
            Err(error) => {
                faults.push(format!("the run broke off: {error}"));
                break;
            }
        }
    }
    faults.extend(verdict::of(&recorder));
    Report::of(&recorder, faults)
}
