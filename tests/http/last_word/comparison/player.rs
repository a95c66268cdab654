//! Plays cases against real edges, and reports what the oracle finds.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use meridian_tests::client::Reply;
use meridian_tests::origin::ScriptedOrigin;

use super::case::{Case, SLOW_CALL, Visit, delay_answers, generate_case};
use super::oracle::{Evidence, Fault, Reuse, Site};
use super::origin::{ALLOW_ORIGIN, Origin, VISIT_HEADER};
use crate::last_word::fixtures::{
    Cdn, LAST_RESORT, ROUTES, disable_breakers, name_folder, summarize_reply,
};

/// So few cases share an edge that its bound on refused guest checks is not reached.
pub(super) const BATCH_SIZE: usize = 30;

#[derive(Default)]
pub(super) struct Report {
    pub(super) cases: usize,
    reuses: BTreeMap<Reuse, usize>,
    /// The transcripts of the cases with each kind of fault.
    pub(super) faults: BTreeMap<Fault, Vec<String>>,
}

impl Report {
    pub(super) fn merge(&mut self, other: Self) {
        self.cases += other.cases;
        for (reuse, count) in other.reuses {
            *self.reuses.entry(reuse).or_default() += count;
        }
        for (fault, transcripts) in other.faults {
            self.faults.entry(fault).or_default().extend(transcripts);
        }
    }

    pub(super) fn list_missing(&self) -> Vec<Reuse> {
        Reuse::ALL.into_iter().filter(|reuse| !self.reuses.contains_key(reuse)).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} cases; reused: {:?}", self.cases, self.reuses)?;
        writeln!(f, "never occurred: {:?}", self.list_missing())?;
        let shown = if std::env::var_os("MERIDIAN_FUZZ_LIST").is_some() { usize::MAX } else { 1 };
        for (fault, transcripts) in &self.faults {
            for transcript in transcripts.iter().take(shown) {
                writeln!(f, "\n== {fault:?}, in {} cases\n{transcript}", transcripts.len())?;
            }
        }
        Ok(())
    }
}

/// Plays these cases at once, on edges whose route and site depend on the number of the batch.
pub(super) async fn play_batch(seed: usize, numbers: Range<usize>, settings: &str) -> Report {
    let batch = numbers.start / BATCH_SIZE;
    let route = ROUTES[batch % 2];
    let site = Site { has_last_resort: batch % 3 == 2, has_failure_ttl: batch % 4 < 2 };
    let lines = [
        if site.has_failure_ttl { "" } else { "failure_ttl = '0s'" },
        settings,
        if site.has_last_resort { LAST_RESORT } else { "" },
    ];
    let server = ScriptedOrigin::start().await;
    let is_late = batch % 6 == 4;
    let cdn = Cdn::start_with(&server, route, &lines.join("\n"), |edge| {
        if !is_late {
            return disable_breakers(edge);
        }
        let breaker = &mut edge.origin[0].breaker;
        breaker.slow_call = SLOW_CALL.into();
        breaker.statuses.clear();
    })
    .await;
    let player = Player { server, cdn, site };
    let cases = numbers.map(async |number| {
        let path = format!("/{}/file", name_folder(number));
        let title = format!("MERIDIAN_FUZZ_SEED={seed} MERIDIAN_FUZZ_CASE={number}: {route:?}");
        let mut case = generate_case(seed, number);
        if is_late {
            delay_answers(&mut case);
        }
        player.play_case(&case, &path, &title).await
    });
    let mut report = Report::default();
    for case in join_all(cases).await {
        report.merge(case);
    }
    report
}

struct Player {
    server: ScriptedOrigin,
    cdn: Cdn,
    site: Site,
}

impl Player {
    /// Stops after the first step with a fault.
    async fn play_case(&self, case: &Case, path: &str, title: &str) -> Report {
        let resource = case.resource;
        let origin =
            Origin { resource, step: 0, state: case.steps[0].state, exchanges: Vec::new() };
        let origin = Arc::new(Mutex::new(origin));
        let served = Arc::clone(&origin);
        self.server.script_fn(path, move |seen| served.lock().unwrap().answer_request(seen));

        let mut report = Report { cases: 1, ..Report::default() };
        let mut lines = vec![format!("{title}, {:?}\n{resource:?}", self.site)];
        let mut printed = 0;
        for (number, step) in case.steps.iter().enumerate() {
            {
                let mut origin = origin.lock().unwrap();
                origin.step = number;
                origin.state = step.state;
            }
            let replies =
                join_all(step.visits.iter().map(|visit| self.send_visit(path, visit))).await;
            let exchanges = &origin.lock().unwrap().exchanges.clone();
            lines.push(format!("step {number}: {:?}", step.state));
            lines.extend(exchanges[printed..].iter().map(|sent| format!("    origin: {sent}")));
            printed = exchanges.len();
            let mut first_fault = None;
            for (&visit, reply) in step.visits.iter().zip(&replies) {
                let verdict =
                    Evidence { site: self.site, resource, exchanges, visit, reply }.judge_reply();
                lines.push(format!("{} => {verdict:?}", describe_visit(&visit, reply)));
                if let Ok(Some(reuse)) = verdict {
                    *report.reuses.entry(reuse).or_default() += 1;
                }
                first_fault = first_fault.or(verdict.err());
            }
            if let Some(fault) = first_fault {
                report.faults.insert(fault, vec![lines.join("\n")]);
                break;
            }
        }
        report
    }

    async fn send_visit(&self, path: &str, visit: &Visit) -> Reply {
        let id = visit.id.to_string();
        let mut headers: Vec<(&str, &str)> = visit.list_headers();
        headers.push((VISIT_HEADER, &id));
        self.cdn.edge.get_with(path, &headers).await
    }
}

fn describe_visit(visit: &Visit, reply: &Reply) -> String {
    let sent: Vec<_> =
        visit.list_headers().iter().map(|(name, value)| format!("{name}: {value}")).collect();
    let extras = ["set-cookie", ALLOW_ORIGIN].into_iter();
    let extras: String =
        extras.filter_map(|name| Some(format!(", {name}: {}", reply.header(name)?))).collect();
    let got = summarize_reply(reply);
    format!(
        "  visit {} [{}]\n    got {got}{extras} ({})",
        visit.id,
        sent.join(" | "),
        reply.cache_statuses()
    )
}
