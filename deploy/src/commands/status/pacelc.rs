//! `meridian status --pacelc`: the cost of consistency for the clients of each replica.

use std::time::Duration;

use meridian_control_wire::pacelc::{ConsistencyCosts, CostRow};
use meridian_report::client::Client;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::numbers::{format_millis, format_percent};
use meridian_support::table::Table;
use meridian_support::target::Target;
use serde::Serialize;

/// The metrics of all replicas.
#[derive(Debug, Serialize)]
pub(crate) struct PacelcReport {
    replicas: Vec<ConsistencyCosts>,
    /// Replicas that did not respond, with the error.
    notes: Vec<String>,
}

/// Queries the replicas at `urls`, with the timeout `timeout` for each.
pub(crate) async fn fetch_report(
    target: &Target,
    urls: Vec<String>,
    timeout: Duration,
) -> Result<PacelcReport, CommandError> {
    let mut replicas = Vec::new();
    let mut notes = Vec::new();
    for url in urls {
        match Client::new(&url, target.token.clone())?.with_timeout(timeout).get("/v1/pacelc").await
        {
            Ok(costs) => replicas.push(costs),
            Err(error) => notes.push(error_chain(&error)),
        }
    }
    if replicas.is_empty() {
        let why = notes.join("; ");
        return Err(CommandError::Failed(format!("no control replica answers: {why}")));
    }
    Ok(PacelcReport { replicas, notes })
}

/// Formats the metrics as a table, grouped by operation.
pub(crate) fn format_report(report: &PacelcReport) -> String {
    let mut rows: Vec<(&CostRow, &str)> = report
        .replicas
        .iter()
        .flat_map(|costs| costs.rows.iter().map(|row| (row, costs.replica.as_str())))
        .collect();
    let key = |(row, replica): &(&CostRow, &str)| {
        let CostRow { operation, engine, level, condition, .. } = *row;
        [operation, engine, level, condition.as_str(), *replica].map(|word: &str| word.to_owned())
    };
    rows.sort_by_cached_key(key);
    let mut table = Table::default()
        .text_col("operation")
        .text_col("engine")
        .text_col("level")
        .text_col("replicas")
        .text_col("sent to")
        .num_col("requests")
        .num_col("errors")
        .num_col("p50")
        .num_col("p99")
        .num_col("staleness p50")
        .num_col("p99");
    for (row, replica) in &rows {
        let stale = |ms: Option<f64>| ms.map_or_else(|| "unknown".to_owned(), format_millis);
        table.add_row([
            row.operation.clone(),
            row.engine.clone(),
            row.level.clone(),
            row.condition.as_str().to_owned(),
            (*replica).to_owned(),
            row.requests.to_string(),
            format_percent(row.error_share),
            format_millis(row.p50_ms),
            format_millis(row.p99_ms),
            stale(row.staleness_p50_ms),
            stale(row.staleness_p99_ms),
        ]);
    }
    let mut text = if rows.is_empty() {
        "the control plane has not received any requests yet\n".to_owned()
    } else {
        table.to_string()
    };
    for note in &report.notes {
        text.push_str(&format!("\nnote: {note}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::pacelc::ConsistencyCosts;

    use super::{PacelcReport, format_report};

    fn costs(replica: &str, rows: &str) -> ConsistencyCosts {
        let costs = format!(r#"{{"replica":"{replica}","condition":"healthy","rows":[{rows}]}}"#);
        serde_json::from_str(&costs).unwrap()
    }

    fn row(level: &str, condition: &str, errors: f64, staleness: &str) -> String {
        format!(
            r#"{{"operation":"purge","level":"{level}","engine":"cp","condition":"{condition}",
                "requests":10,"error_share":{errors},"p50_ms":1.5,"p99_ms":20.25,
                "staleness_p50_ms":{staleness},"staleness_p99_ms":{staleness}}}"#
        )
    }

    #[test]
    fn groups_rows_of_several_replicas() {
        let first =
            [row("committed", "partitioned", 1.0, "null"), row("committed", "healthy", 0.0, "0.0")];
        let replicas = vec![
            costs("control-1", &first.join(",")),
            costs("control-2", &row("committed", "healthy", 0.125, "0.0")),
        ];
        let shown =
            format_report(&PacelcReport { replicas, notes: vec!["control-3 is away".to_owned()] });
        let lines: Vec<Vec<&str>> =
            shown.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1][3..8], ["healthy", "control-1", "10", "0.0", "%"]);
        assert_eq!(lines[2][3..8], ["healthy", "control-2", "10", "12.5", "%"]);
        assert_eq!(lines[3][3..8], ["partitioned", "control-1", "10", "100.0", "%"]);
        assert_eq!(lines[3].last(), Some(&"unknown"));
        assert!(shown.ends_with("note: control-3 is away\n"), "{shown}");
    }

    #[test]
    fn reports_missing_data() {
        let replicas = vec![costs("control-1", "")];
        assert!(
            format_report(&PacelcReport { replicas, notes: Vec::new() })
                .starts_with("the control plane has not received")
        );
    }
}
