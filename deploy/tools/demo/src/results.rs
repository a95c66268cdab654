//! What a demo has measured for people: one answer, and a table with a column for each run.

use std::fmt::Display;
use std::time::Duration;

use meridian_load::client_stats::RequestStats;

#[derive(Debug, Default)]
pub(crate) struct Results {
    /// The measurement that the answer begins with.
    pub(crate) figure: String,
    pub(crate) answer: String,
    pub(crate) unprotected_figure: Option<String>,
    pub(crate) cells: Vec<Cell>,
    /// What its figures rest on, directly below the table.
    pub(crate) caveat: Option<&'static str>,
}

#[derive(Debug)]
pub(crate) struct Cell {
    /// The phase, and what was measured in it.
    pub(crate) row: [&'static str; 2],
    pub(crate) column: &'static str,
    pub(crate) value: String,
}

impl Results {
    pub(crate) fn add_unprotected(&mut self, unprotected: Self) {
        self.unprotected_figure = Some(unprotected.figure);
        self.cells.extend(unprotected.cells);
    }

    /// The header and the rows, in the order of their first cells.
    pub(crate) fn build_table(&self) -> Vec<Vec<String>> {
        let columns: Vec<_> = self.cells.chunk_by(|one, next| one.column == next.column).collect();
        let mut header = vec!["phase", "measured"];
        header.extend(columns.iter().filter_map(|cells| Some(cells.first()?.column)));
        let mut table = vec![header];
        let mut listed: Vec<[&str; 2]> = Vec::new();
        for &Cell { row: row @ [phase, label], .. } in &self.cells {
            if listed.contains(&row) {
                continue;
            }
            let is_same_phase = listed.last().is_some_and(|[last, _]| *last == phase);
            let mut line = vec![if is_same_phase { "" } else { phase }, label];
            for cells in &columns {
                let cell = cells.iter().find(|cell| cell.row == row);
                line.push(cell.map_or("not run", |cell| &cell.value));
            }
            table.push(line);
            listed.push(row);
        }
        table.into_iter().map(|line| line.into_iter().map(str::to_owned).collect()).collect()
    }
}

pub(crate) fn format_share(part: impl Display, total: impl Display) -> String {
    format!("{part} of {total}")
}

/// Rounds down, so that 100 % means all.
pub(crate) fn format_served(stats: &RequestStats) -> String {
    let percent = (100 * (stats.requests - stats.errors)).checked_div(stats.requests);
    percent.map_or("no request".to_owned(), |percent| format!("{percent} %"))
}

pub(crate) fn format_time(time: Option<Duration>) -> String {
    match time {
        None => "none".to_owned(),
        Some(time) if time.as_secs() == 0 => format!("{} ms", time.as_micros().div_ceil(1_000)),
        Some(time) => format!("{:.1} s", time.as_secs_f64()),
    }
}
