//! *Cut off*: a replica that cannot reach the others may refuse (CP), or answer with what it has (AP).
//!
//! # Invariants
//! - What is shown above a replica is what it has, by its own answer.
//! - The verdict compares answers with the values that were acknowledged before. A replica that does not answer has
//!   neither refused nor lost anything.

mod values;

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_links::order::{Action, LinkChange};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cluster::{Node, Role};
use crate::cuts;
use crate::lab::cut_off::values::{age, either, is_due, versions};
use crate::lab::experiment::{Doing, Experiment, no_step};
use crate::lab::record::{Arrow, Cell, Head, Kind, Line, Record, Row, Step, words};
use crate::lab::remedies::Remedy;
use crate::lab::stage::{Stage, Told, city, request};
use crate::view::Broken;

/// The register that is written. Edges ignore it.
const KEY: &str = "lab/cap";

/// What is broken after the cut.
pub(crate) const CUT: &str = "cap";

/// The step that heals it.
pub(crate) const HEAL: &str = "heal";

/// Time limit of an answer: a refusal takes less than a second.
const PATIENCE: Duration = Duration::from_secs(5);

/// Time until replicas that reach each other have the same, even if one of them was killed.
const EQUAL_WITHIN: Duration = Duration::from_secs(10);

/// Pause between looks.
const LOOK: Duration = Duration::from_millis(50);

/// Rows of the notes.
pub(crate) const NOTES: [&str; 5] =
    ["Read, no cut", "Read, cut off", "Write, cut off", "Once healed", "Verdict"];

/// See the module.
#[derive(Debug)]
pub(crate) struct CutOff {
    /// The first one writes, the last one is cut off.
    replicas: Vec<Node>,
    /// Replicas answer for themselves.
    is_available: bool,
    /// The last value that was tried.
    newest: u64,
    /// What was acknowledged, and not replaced: on the side of the first replica, on that of the last one, and by both
    /// before the cut.
    here: BTreeSet<u64>,
    there: BTreeSet<u64>,
    both: BTreeSet<u64>,
    /// What may count, as no answer came.
    unsure: BTreeSet<u64>,
    is_cut: bool,
    was_cut: bool,
    /// The replica that is cut off has refused to answer.
    is_refusing: bool,
    /// Reads that gave less than what was acknowledged.
    old: u32,
    refused: u32,
    /// An acknowledged value was missing after the cut.
    is_missing: bool,
}

/// What replicas have in the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Settled {
    /// What they should.
    Whole,
    /// One of them does not answer.
    Silent,
    /// Something else.
    Missing,
}

impl CutOff {
    /// Chooses the replicas, and writes the first value.
    pub(crate) async fn begin(stage: &Stage, is_available: bool) -> Result<Self, Problem> {
        let mut replicas = stage.of(Role::Control);
        if replicas.len() < 3 {
            let rule = "this needs three control replicas: start `meridian up` with --replicas 3";
            return Err(Problem::new(Code::Conflict, rule));
        }
        let leader = if is_available { None } else { leader(stage, &replicas).await };
        // The leader writes; a replica that follows is cut off, so that the others go on at once.
        replicas.sort_by_key(|node| Some(&node.name) != leader.as_ref());
        let first = BTreeSet::from([1]);
        let mut lab = Self {
            replicas,
            is_available,
            newest: 1,
            here: first.clone(),
            there: first.clone(),
            both: first,
            unsure: BTreeSet::new(),
            is_cut: false,
            was_cut: false,
            is_refusing: false,
            old: 0,
            refused: 0,
            is_missing: false,
        };
        // What an earlier experiment left may be in conflict: one value replaces it all.
        let first = lab.here();
        let _told = lab.resolve(stage, &first, 1).await;
        let told = lab.put(stage, &first, 1).await;
        if !told.is_done() {
            let rule = format!("{} does not accept the write: {}", first.name, told.refusal());
            return Err(Problem::new(Code::Conflict, rule));
        }
        lab.settled(stage).await;
        Ok(lab)
    }

    /// Every value that was acknowledged, and not replaced by a write that knew it.
    fn kept(&self) -> BTreeSet<u64> {
        match (self.here == self.both, self.there == self.both) {
            (_, true) => self.here.clone(),
            (true, false) => self.there.clone(),
            (false, false) => self.here.union(&self.there).copied().collect(),
        }
    }

    /// Both sides have these values.
    fn agree(&mut self, values: BTreeSet<u64>) {
        (self.here, self.there, self.both) = (values.clone(), values.clone(), values);
    }

    fn is_away(&self, node: &Node) -> bool {
        self.is_cut && node.name == self.away().name
    }

    fn here(&self) -> Node {
        self.replicas.first().cloned().expect("there are three replicas")
    }

    fn away(&self) -> Node {
        self.replicas.last().cloned().expect("there are three replicas")
    }

    async fn cut(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        let away = self.away();
        let cut = LinkChange::between(Action::Cut, &away.name, Role::Control.word());
        (self.is_cut, self.was_cut) = (true, true); // also if only the answer is lost: it has to be healed
        cuts::change(&stage.nodes, &cut).await?;
        let row = Row {
            on: "wall".to_owned(),
            say: "Cut".to_owned(),
            more: "all links are cut".to_owned(),
            ..Row::default()
        };
        self.add(stage, record, &away, row).await;
        Ok(())
    }

    async fn write(&mut self, stage: &Stage, record: &Record, node: &Node) {
        self.newest += 1;
        let version = self.newest;
        let told = self.put(stage, node, version).await;
        let is_away = node.name == self.away().name;
        let row = if told.is_done() {
            let value = BTreeSet::from([version]);
            match (self.is_cut, is_away) {
                (false, _) => self.agree(value),
                (true, false) => self.here = value,
                (true, true) => self.there = value,
            }
            self.settled(stage).await;
            let more = format!("done in {}", words(told.took));
            Row {
                say: format!("write v{version}"),
                more,
                arrows: self.arrows(node),
                ..Row::default()
            }
        } else if told.is_unsure() {
            self.unsure.insert(version);
            let (say, more) = (format!("write v{version}: no answer"), "the outcome is unknown");
            Row { kind: Kind::Refused, say, more: more.to_owned(), ..Row::default() }
        } else {
            self.refused += 1;
            self.is_refusing |= is_away;
            let (more, say) = (told.refused_after(), "write refused".to_owned());
            Row { kind: Kind::Refused, say, more, ..Row::default() }
        };
        if is_away && self.is_cut && !told.is_unsure() {
            let cell =
                if told.is_done() { Cell::done("accepted") } else { Cell::refused("refused") };
            record.note("Write, cut off", cell);
        }
        self.add(stage, record, node, row).await;
        self.judge(record);
    }

    async fn read(&mut self, stage: &Stage, record: &Record, node: &Node) {
        let told = self.get(stage, node, None).await;
        let (found, newest) = (versions(&told.body), self.kept().last().copied());
        let (row, cell) = if told.is_done() && !found.is_empty() {
            let is_old = found.last() < newest.as_ref();
            self.old += u32::from(is_old);
            let (value, took) = (either(&found), words(told.took));
            let (kind, more, cell) = if is_old {
                let more = format!("in {took}; reports it is up to {} old", age(&told.consistency));
                (Kind::Old, more, Cell::old(format!("{value}, old")))
            } else {
                (Kind::Done, format!("in {took}"), Cell::done(value.clone()))
            };
            (Row { kind, say: format!("reads {value}"), more, ..Row::default() }, Some(cell))
        } else if told.is_unsure() {
            let (say, more) = ("does not answer".to_owned(), "try again".to_owned());
            (Row { kind: Kind::Refused, say, more, ..Row::default() }, None)
        } else {
            self.refused += 1;
            self.is_refusing = self.is_cut;
            let (more, say) = (told.refused_after(), "read refused".to_owned());
            let row = Row { kind: Kind::Refused, say, more, ..Row::default() };
            (row, Some(Cell::refused("refused")))
        };
        if let Some(cell) = cell.filter(|_| self.is_cut) {
            record.note("Read, cut off", cell);
        }
        self.add(stage, record, node, row).await;
        self.judge(record);
    }

    async fn mend(&mut self, stage: &Stage, record: &Record) -> Result<(), Problem> {
        let began = sys::now();
        self.restore(stage).await?;
        let settled = self.settled(stage).await;
        self.is_missing |= settled == Settled::Missing;
        let took = words(sys::now().saturating_duration_since(began));
        let value = either(&self.here);
        let (say, more, cell) = match settled {
            Settled::Silent => {
                ("healed".to_owned(), "not every replica answers".to_owned(), Cell::default())
            }
            Settled::Missing => {
                let more = format!("not every replica has {value}");
                ("healed".to_owned(), more, Cell::refused("a value is missing"))
            }
            Settled::Whole if self.here.len() > 1 => {
                let more = "until one is chosen".to_owned();
                ("healed, both are kept".to_owned(), more, Cell::old(value))
            }
            Settled::Whole => {
                let cell = Cell::done(format!("{value} everywhere"));
                (format!("healed, all have {value}"), format!("after {took}"), cell)
            }
        };
        record.note("Once healed", cell);
        let away = self.away();
        let arrows = vec![Arrow::new(&self.here().name, &away.name)];
        self.add(stage, record, &away, Row { say, more, arrows, ..Row::default() }).await;
        self.judge(record);
        Ok(())
    }

    fn healing(&self) -> LinkChange {
        LinkChange::between(Action::Heal, &self.away().name, Role::Control.word())
    }

    /// Restores the links.
    async fn restore(&mut self, stage: &Stage) -> Result<(), Problem> {
        if self.is_cut {
            cuts::change(&stage.nodes, &self.healing()).await?;
            self.agree(self.kept());
            (self.is_cut, self.is_refusing) = (false, false);
        }
        Ok(())
    }

    async fn choose(&mut self, stage: &Stage, record: &Record, version: u64) {
        let here = self.here();
        let told = self.resolve(stage, &here, version).await;
        let row = if told.is_done() {
            self.agree(BTreeSet::from([version]));
            self.settled(stage).await;
            let (say, arrows) = (format!("v{version} is chosen"), self.arrows(&here));
            Row { say, more: "everywhere".to_owned(), arrows, ..Row::default() }
        } else {
            let (say, more) = ("not chosen".to_owned(), told.refusal());
            Row { kind: Kind::Refused, say, more, ..Row::default() }
        };
        self.add(stage, record, &here, row).await;
    }

    /// The promise of each kind, by the answers so far.
    fn judge(&self, record: &Record) {
        if !self.was_cut {
            return;
        }
        let (is_kept, yes, no) = if self.is_available {
            (self.refused == 0, "none refused", "it refused")
        } else {
            (self.old == 0, "nothing old", "an old value")
        };
        let no = if self.is_missing { "a value is missing" } else { no };
        record.note("Verdict", Cell::verdict(is_kept && !self.is_missing, yes, no));
    }

    /// Adds a row with what each replica has now.
    async fn add(&self, stage: &Stage, record: &Record, node: &Node, row: Row) {
        let leader = if self.is_available { None } else { leader(stage, &self.replicas).await };
        let (mut heads, newest) = (Vec::new(), self.kept().last().copied());
        for replica in &self.replicas {
            let Some(has) = self.own(stage, replica).await else {
                let (value, note) = ("–".to_owned(), "does not answer".to_owned());
                heads.push(Head { value, note, ..Head::default() });
                continue;
            };
            let is_away = self.is_away(replica);
            let refuses = is_away && self.is_refusing;
            let note = match (self.is_available, is_away) {
                _ if refuses => "has a value, but refuses reads",
                (true, true) => "answers with what it has",
                (true, false) => "answers on its own",
                (false, true) => "receives nothing",
                (false, false) if leader.as_ref() == Some(&replica.name) => "leads",
                (false, false) => "follows",
            };
            heads.push(Head {
                value: either(&has),
                note: note.to_owned(),
                refuses,
                old: has.last() < newest.as_ref() && !refuses,
                split: has.len() > 1,
            });
        }
        let on = if row.on.is_empty() { node.name.clone() } else { row.on.clone() };
        record.add(Row { on, cut: self.is_cut, heads, ..row });
    }

    /// From a replica to all others; what must pass the cut is stopped.
    fn arrows(&self, from: &Node) -> Vec<Arrow> {
        if self.is_away(from) {
            return Vec::new(); // it knows that it is alone
        }
        let others = self.replicas.iter().filter(|node| node.name != from.name);
        let arrow =
            |to: &Node| Arrow { stopped: self.is_away(to), ..Arrow::new(&from.name, &to.name) };
        others.map(arrow).collect()
    }

    /// Waits until each replica has what it should.
    async fn settled(&mut self, stage: &Stage) -> Settled {
        let began = sys::now();
        loop {
            let found = self.look(stage).await;
            // A missing value decides the verdict, so a slow machine gets more time for it.
            let timeout = if found == Settled::Missing { EQUAL_WITHIN * 6 } else { EQUAL_WITHIN };
            if found == Settled::Whole || sys::now().saturating_duration_since(began) > timeout {
                return found;
            }
            sleep(LOOK).await;
        }
    }

    /// Compares what replicas have with what they should have.
    async fn look(&mut self, stage: &Stage) -> Settled {
        let (mut here, mut there) = (BTreeSet::new(), BTreeSet::new());
        for replica in &self.replicas {
            let Some(has) = self.own(stage, replica).await else { return Settled::Silent };
            if self.is_away(replica) {
                there.insert(has)
            } else {
                here.insert(has)
            };
        }
        let fits = |found: &BTreeSet<BTreeSet<u64>>, due: &BTreeSet<u64>| {
            found.len() <= 1 && found.iter().all(|has| is_due(has, due, &self.unsure))
        };
        if !fits(&here, &self.here) || !fits(&there, &self.there) {
            return Settled::Missing;
        }
        // A value without an answer may have come to count.
        match (here.pop_first(), there.pop_first()) {
            (Some(here), None) => self.agree(here),
            (Some(here), Some(there)) => (self.here, self.there) = (here, there),
            (None, _) => {}
        }
        Settled::Whole
    }

    /// What a replica has, whatever the others say; `None`: it does not answer.
    async fn own(&self, stage: &Stage, node: &Node) -> Option<BTreeSet<u64>> {
        let level = if self.is_available { "one" } else { "local" };
        let told = self.get(stage, node, Some(level)).await;
        (!told.is_silent()).then(|| versions(&told.body))
    }

    async fn get(&self, stage: &Stage, node: &Node, level: Option<&str>) -> Told {
        let fields: Vec<_> = level.iter().map(|level| ("consistency", *level)).collect();
        match request(Method::GET, &format!("/v1/config/{KEY}"), &fields, None) {
            Ok(request) => stage.ask(node, request, PATIENCE).await,
            Err(_) => Told::default(),
        }
    }

    async fn put(&self, stage: &Stage, node: &Node, version: u64) -> Told {
        // A replica that answers for itself wants to know which value is replaced.
        let tag = if self.is_available { self.get(stage, node, None).await.tag } else { None };
        let fields: Vec<_> = tag.iter().map(|tag| ("if-match", tag.as_str())).collect();
        let body = json!({ "value": format!("v{version}") });
        match request(Method::PUT, &format!("/v1/config/{KEY}"), &fields, Some(&body)) {
            Ok(request) => stage.ask(node, request, PATIENCE).await,
            Err(_) => Told::default(),
        }
    }

    async fn resolve(&self, stage: &Stage, node: &Node, version: u64) -> Told {
        let body = json!({ "value": format!("v{version}") });
        match request(Method::POST, &format!("/v1/conflicts/{KEY}/resolve"), &[], Some(&body)) {
            Ok(request) => stage.ask(node, request, PATIENCE).await,
            Err(_) => Told::default(),
        }
    }
}

impl Experiment for CutOff {
    fn lines(&self) -> Vec<Line> {
        self.replicas.iter().map(|node| Line::new(&node.name, city(node))).collect()
    }

    fn steps(&self) -> Vec<Step> {
        let (here, away, next) = (city(&self.here()), city(&self.away()), self.newest + 1);
        let (write, read) = (
            format!("meridian config put {KEY} '\"v{next}\"'"),
            format!("meridian config get {KEY}"),
        );
        let mut steps = vec![
            Step::new("cut", format!("Cut {away} off"), !self.is_cut)
                .like(format!("meridian net cut {} control", self.away().name)),
            Step::new("write", format!("Write v{next} in {here}"), true).like(write.clone()),
            Step::new("read", format!("Read in {away}"), true).like(read),
            Step::new("write-there", format!("Write v{next} in {away}"), true).like(write),
            Step::new(HEAL, "Heal the network", self.is_cut).like("meridian net heal"),
        ];
        let open = self.here.iter().filter(|_| !self.is_cut && self.here.len() > 1);
        steps.extend(open.map(|version| {
            Step::new(&format!("choose-{version}"), format!("Choose v{version}"), true)
                .like(format!("meridian config resolve {KEY} '\"v{version}\"'"))
        }));
        steps
    }

    /// A conflict is ended first.
    fn next(&self, tried: &BTreeSet<String>) -> Option<String> {
        let steps = self.steps();
        let choice = steps.iter().find(|step| step.name.starts_with("choose-"));
        let open = steps.iter().find(|step| step.may && !tried.contains(&step.name));
        choice.or(open).map(|step| step.name.clone())
    }

    fn introduce<'a>(&'a mut self, stage: &'a Stage, record: &'a Record) -> Doing<'a> {
        Box::pin(async move {
            let told = self.get(stage, &self.away(), None).await;
            record.note("Read, no cut", Cell::done(words(told.took)));
            let row = Row { say: "v1 is everywhere".to_owned(), ..Row::default() };
            self.add(stage, record, &self.here(), row).await;
            Ok(())
        })
    }

    fn act<'a>(&'a mut self, stage: &'a Stage, record: &'a Record, step: &'a str) -> Doing<'a> {
        Box::pin(async move {
            let (here, away) = (self.here(), self.away());
            match step {
                "cut" => self.cut(stage, record).await?,
                "write" => self.write(stage, record, &here).await,
                "write-there" => self.write(stage, record, &away).await,
                "read" => self.read(stage, record, &away).await,
                HEAL => self.mend(stage, record).await?,
                _ => {
                    let version = step.strip_prefix("choose-").and_then(|one| one.parse().ok());
                    self.choose(stage, record, version.ok_or_else(|| no_step(step))?).await;
                }
            }
            Ok(())
        })
    }

    fn heal<'a>(&'a mut self, stage: &'a Stage) -> Doing<'a> {
        Box::pin(self.restore(stage))
    }

    fn broken(&self) -> Vec<Broken> {
        let text = || format!("{} is cut off from the other control replicas", self.away().name);
        self.is_cut.then(|| Broken { what: CUT, text: text() }).into_iter().collect()
    }

    fn remedies(&self) -> Vec<Remedy> {
        vec![Remedy::Links(self.healing())]
    }
}

/// The replica that leads, by any that knows it.
async fn leader(stage: &Stage, replicas: &[Node]) -> Option<String> {
    for replica in replicas {
        let Ok(request) = request(Method::GET, "/v1/status", &[("consistency", "local")], None)
        else {
            continue;
        };
        let told = stage.ask(replica, request, PATIENCE).await;
        if let Some(leader) = told.body.get("leader").and_then(Value::as_str) {
            return Some(leader.to_owned());
        }
    }
    None
}
