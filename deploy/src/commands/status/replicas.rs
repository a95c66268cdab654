//! The control replicas in `meridian status`.

use meridian_control_wire::replica_status::ReplicaStatus;
use meridian_support::table::Table;

pub(crate) struct Replica<'s> {
    pub(crate) name: &'s str,
    /// `None` if the replica did not respond.
    pub(crate) status: Option<&'s ReplicaStatus>,
}

/// The replicas, and how far each is behind the newest one.
pub(crate) fn format_replicas(replicas: &[Replica<'_>]) -> String {
    if replicas.is_empty() {
        return String::new();
    }
    let applied = replicas.iter().filter_map(|replica| Some(replica.status?.positions.applied));
    let max_applied = applied.max().unwrap_or_default();
    let mut table = Table::default()
        .text_col("replica")
        .text_col("raft role")
        .text_col("current leader")
        .num_col("term")
        .num_col("applied")
        .num_col("behind");
    for Replica { name, status } in replicas {
        let number = |read: &dyn Fn(&ReplicaStatus) -> u64| {
            status.map_or_else(|| "-".to_owned(), |status| read(status).to_string())
        };
        let leader = status.and_then(|status| status.leader.as_ref());
        table.add_row([
            (*name).to_owned(),
            status.map_or("unknown", |status| status.role.as_str()).to_owned(),
            leader.map_or_else(|| "-".to_owned(), ToString::to_string),
            number(&|status| status.term),
            number(&|status| status.positions.applied),
            number(&|status| max_applied.saturating_sub(status.positions.applied)),
        ]);
    }
    format!("\n{table}")
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::replica_status::{LogPositions, ReplicaStatus};

    use super::{Replica, format_replicas};

    /// The answer of a single replica.
    const ANSWER: &str = r#"{"name":"control-1","region":"fra","version":"0.8.0","role":"leader",
        "term":3,"leader":"control-1","consistency":{"purges":"cp","config":"cp","health":"cp"},
        "uptime_ms":1,"peers":[],"positions":{"agreed":7,"applied":7},
        "edges":{"total":0,"healthy":0},
        "regions":{"total":0,"active":0,"degraded":0,"down":0,"drained":0},
        "journal":{"sound":true,"incarnation":1,"last":"07","low_water":"00"},
        "store":{"sound":true,"position":0}}"#;

    #[test]
    fn shows_the_leader_and_the_lag() {
        let leader: ReplicaStatus = serde_json::from_str(ANSWER).unwrap();
        let follower = ReplicaStatus {
            role: "follower".to_owned(),
            positions: LogPositions { agreed: 7, applied: 5 },
            ..leader.clone()
        };
        let row = |name, status| Replica { name, status };
        let rows =
            [row("control-1", Some(&leader)), row("control-2", Some(&follower)), row("c-3", None)];
        let lines: Vec<Vec<String>> = format_replicas(&rows)
            .lines()
            .skip(2)
            .map(|line| line.split_whitespace().map(str::to_owned).collect())
            .collect();
        assert_eq!(lines[0], ["control-1", "leader", "control-1", "3", "7", "0"]);
        assert_eq!(lines[1], ["control-2", "follower", "control-1", "3", "5", "2"]);
        assert_eq!(lines[2], ["c-3", "unknown", "-", "-", "-", "-"]);
        assert_eq!(format_replicas(&[]), "");
    }
}
