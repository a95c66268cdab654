//! `meridian net`: shows and changes the links of a running `up`, and freezes its nodes.

mod freeze;

use std::fs;

use meridian_config::units::{HumanDuration, NodeName};
use meridian_links::change::{Action, LinkChange};
use meridian_links::selector::ALL;
use meridian_links::view::{DirectionView, LinkView, Links};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::cluster::Cluster;
use meridian_support::discovery;
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, write_result};
use meridian_support::runtime::runtime;
use meridian_support::table::Table;
use rustix::process::Signal;
use serde::Serialize;
use serde_json::json;

use crate::cli::net::{Ends, NetAction, NetArgs, WaysArg};
use crate::commands::net::freeze::{list_frozen, signal_nodes};

/// The path of the links API.
const LINKS_PATH: &str = "/v1/links";

/// Max links listed without `--all`; the rest are only counted.
const MAX_LISTED: usize = 8;

/// The result of `show`, and of a change of links.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    links: Links,
    frozen: Vec<NodeName>,
}

/// Shows or changes links and processes.
pub(crate) fn run_net(args: &NetArgs) -> Result<(), CommandError> {
    let action = args.action.as_ref().unwrap_or(&NetAction::Show { all: false });
    let search =
        if matches!(action, NetAction::Show { .. }) { Search::Machine } else { Search::Here };
    let dir = discovery::find_dir(args.dir.as_deref(), search)?;
    let cluster = Cluster::read(&dir)?;
    let signal = |selector: &str, signal, state: &str| {
        let names = signal_nodes(&dir, &cluster, selector, signal)?;
        write_result(&json!({ state: names }), Format::from_flag(args.json), |_| {
            format_nodes(state, &names)
        })
    };
    match action {
        NetAction::Freeze { nodes } => return signal(nodes, Signal::STOP, "frozen"),
        NetAction::Thaw { nodes } => return signal(nodes, Signal::CONT, "running"),
        NetAction::Heal { a: None, .. } if !list_frozen(&dir, &cluster).is_empty() => {
            signal_nodes(&dir, &cluster, ALL, Signal::CONT)?;
        }
        _ => {}
    }
    let Some(url) = &cluster.net else {
        let text = "the links of this cluster are direct: it was started with --direct";
        return Err(CommandError::Failed(text.to_owned()));
    };
    // Showing links needs no token; the API refuses changes without one.
    let token = fs::read_to_string(&cluster.token_file).ok();
    let client = Client::new(url, token.map(|token| token.trim().to_owned()))?;
    let links: Links = runtime(1)?.block_on(async {
        match link_change(action) {
            None => Ok(client.get(LINKS_PATH).await?),
            Some(change) => client.post(LINKS_PATH, &change).await.map_err(map_api_error),
        }
    })?;
    let report = Report { links, frozen: list_frozen(&dir, &cluster) };
    write_result(&report, Format::from_flag(args.json), |Report { links, frozen }| {
        let links = match action {
            NetAction::Show { all: true } => format_all(&links.links),
            NetAction::Show { all: false } => format_faulty(&links.links),
            NetAction::Heal { a: Some(a), b: Some(b) } => {
                format!("The links between {a} and {b} are restored.\n")
            }
            NetAction::Heal { .. } => "All links are restored.\n".to_owned(),
            NetAction::Delay { .. } => {
                format_round_trip(&links.links) + &format_truncated(&Vec::from_iter(&links.links))
            }
            _ => format_truncated(&Vec::from_iter(&links.links)),
        };
        if frozen.is_empty() { links } else { links + &format_nodes("frozen", frozen) }
    })
}

/// The sum of both directions, which is what timeouts see.
fn format_round_trip(links: &[LinkView]) -> String {
    let delays = links.iter().map(|link| [link.there.delay, link.back.delay]);
    let longest = delays.max_by_key(|[there, back]| there.get() + back.get());
    let Some([there, back]) = longest else { return String::new() };
    let sum = HumanDuration::from(there.get() + back.get());
    format!("A round trip now takes {sum} longer: {there} out and {back} in.\n")
}

fn format_nodes(state: &str, names: &[NodeName]) -> String {
    format!("{state}: {}\n", names.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", "))
}

/// The change of links from the command line, if any.
fn link_change(action: &NetAction) -> Option<LinkChange> {
    let between = |action, ends: &Ends| LinkChange::between(action, &ends.a, &ends.b);
    let one_way = |ways: &WaysArg| ways.one_way;
    Some(match action {
        NetAction::Show { .. } | NetAction::Freeze { .. } | NetAction::Thaw { .. } => return None,
        NetAction::Cut { ends, ways } => {
            LinkChange { one_way: one_way(ways), ..between(Action::Cut, ends) }
        }
        NetAction::Delay { ends, delay, jitter, ways } => LinkChange {
            delay: Some(*delay),
            jitter: *jitter,
            one_way: one_way(ways),
            ..between(Action::Delay, ends)
        },
        NetAction::Loss { ends, percent, ways } => LinkChange {
            loss_percent: Some(*percent),
            one_way: one_way(ways),
            ..between(Action::Loss, ends)
        },
        NetAction::Rate { ends, rate, ways } => {
            LinkChange { rate: Some(*rate), one_way: one_way(ways), ..between(Action::Rate, ends) }
        }
        NetAction::Slice { ends, size, ways } => LinkChange {
            slice: Some(*size),
            one_way: one_way(ways),
            ..between(Action::Slice, ends)
        },
        NetAction::Reset { ends } => between(Action::Reset, ends),
        NetAction::HalfClose { ends, ways } => {
            LinkChange { one_way: one_way(ways), ..between(Action::HalfClose, ends) }
        }
        NetAction::Heal { a: Some(a), b: Some(b) } => LinkChange::between(Action::Heal, a, b),
        NetAction::Heal { .. } => LinkChange::heal_all(),
    })
}

/// Converts an error of the links API; a rejected change becomes a usage error.
fn map_api_error(error: ClientError) -> CommandError {
    match error {
        ClientError::Rejected { code: Some(code), detail, .. }
            if ["unknown_node", "no_link", "bad_request"].contains(&code.as_str()) =>
        {
            CommandError::Usage(detail)
        }
        other => other.into(),
    }
}

/// Formats all links, with a legend.
fn format_all(links: &[LinkView]) -> String {
    format!(
        "{}\nThe node in `from` opens the connections; out and in are seen from it. -: no fault.\n",
        link_table(links)
    )
}

/// Formats the links that are cut, delayed or limited.
fn format_faulty(links: &[LinkView]) -> String {
    let changed = links.iter().filter(|link| !link.there.is_unshaped() || !link.back.is_unshaped());
    let changed = Vec::from_iter(changed);
    if changed.is_empty() {
        return format!("{} links, none of them cut, delayed or limited\n", links.len());
    }
    format!(
        "{} of {} links are changed:\n{}",
        changed.len(),
        links.len(),
        format_truncated(&changed)
    )
}

/// Formats the first links, and the number of the rest.
fn format_truncated(links: &[&LinkView]) -> String {
    let shown = link_table(links.iter().copied().take(MAX_LISTED));
    match links.len().saturating_sub(MAX_LISTED) {
        0 => shown.to_string(),
        more => format!("{shown}and {more} more: meridian net show --all\n"),
    }
}

fn link_table<'l>(links: impl IntoIterator<Item = &'l LinkView>) -> Table {
    let mut table = Table::default()
        .text_col("from")
        .text_col("to")
        .text_col("faults out")
        .text_col("faults in")
        .num_col("open")
        .num_col("reset")
        .num_col("bytes out")
        .num_col("bytes in")
        .num_col("bytes lost");
    for link in links {
        let LinkView { connections, there, back, .. } = link;
        table.add_row([
            link.from.to_string(),
            link.to.to_string(),
            format_faults(there),
            format_faults(back),
            connections.open.to_string(),
            connections.reset.to_string(),
            there.bytes.to_string(),
            back.bytes.to_string(),
            (there.lost_bytes + back.lost_bytes).to_string(),
        ]);
    }
    table
}

/// Summarizes the faults in one direction of a link.
fn format_faults(direction: &DirectionView) -> String {
    if direction.is_unshaped() {
        return "-".to_owned();
    }
    let delay = (!direction.delay.get().is_zero()).then(|| format!("+{}", direction.delay));
    let jitter =
        (!direction.jitter.get().is_zero()).then(|| format!("jitter {}", direction.jitter));
    let loss = (direction.loss_percent > 0).then(|| format!("{}% loss", direction.loss_percent));
    let rate = direction.rate.map(|rate| format!("{rate}/s"));
    let slice = direction.slice.map(|slice| format!("slices of {slice}"));
    let faults = [direction.cut.then(|| "cut".to_owned()), delay, jitter, loss, rate, slice];
    faults.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use meridian_config::units::{ByteSize, HumanDuration};
    use meridian_links::change::{Action, LinkChange};
    use meridian_links::view::DirectionView;

    use super::{format_faults, link_change};
    use crate::cli::{Cli, Command};

    fn ordered(line: &str) -> Option<LinkChange> {
        let words = ["meridian", "net"].into_iter().chain(line.split(' '));
        let Command::Net(args) = Cli::try_parse_from(words).unwrap().command else { panic!() };
        link_change(args.action.as_ref().unwrap())
    }

    #[test]
    fn converts_arguments_to_changes() {
        let between = |action| LinkChange::between(action, "fra", "origin");
        let rows = [
            ("show --json", None),
            ("cut fra origin", Some(between(Action::Cut))),
            (
                "cut fra origin --one-way",
                Some(LinkChange { one_way: true, ..between(Action::Cut) }),
            ),
            (
                "delay fra origin 30s --jitter 5s --dir /tmp/x",
                Some(LinkChange {
                    delay: Some(HumanDuration::secs(30)),
                    jitter: Some(HumanDuration::secs(5)),
                    ..between(Action::Delay)
                }),
            ),
            (
                "rate fra origin 1MiB",
                Some(LinkChange { rate: Some(ByteSize::mib(1)), ..between(Action::Rate) }),
            ),
            (
                "slice fra origin 10B",
                Some(LinkChange { slice: Some(ByteSize::bytes(10)), ..between(Action::Slice) }),
            ),
            (
                "loss fra origin 5%",
                Some(LinkChange { loss_percent: Some(5), ..between(Action::Loss) }),
            ),
            ("reset fra origin", Some(between(Action::Reset))),
            ("half-close fra origin", Some(between(Action::HalfClose))),
            ("heal fra origin", Some(between(Action::Heal))),
            ("heal", Some(LinkChange::heal_all())),
        ];
        for (line, want) in rows {
            assert_eq!(ordered(line), want, "{line}");
        }
        for line in ["heal fra", "cut fra", "delay fra origin", "reset fra origin --one-way", ""] {
            let words = ["meridian", "net"].into_iter().chain(line.split(' '));
            assert!(Cli::try_parse_from(words).is_err(), "{line}");
        }
    }

    #[test]
    fn describes_the_behaviour_of_links() {
        let plain = DirectionView {
            cut: false,
            delay: HumanDuration::secs(0),
            jitter: HumanDuration::secs(0),
            loss_percent: 0,
            rate: None,
            slice: None,
            bytes: 1,
            lost_bytes: 0,
            held_bytes: 0,
        };
        assert_eq!(format_faults(&plain), "-");
        assert_eq!(format_faults(&DirectionView { cut: true, ..plain }), "cut");
        let slow = DirectionView {
            delay: HumanDuration::millis(45),
            jitter: HumanDuration::millis(5),
            rate: Some(ByteSize::mib(1)),
            ..plain
        };
        assert_eq!(format_faults(&slow), "+45ms, jitter 5ms, 1MiB/s");
    }
}
