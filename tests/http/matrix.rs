//! A request means the same over every HTTP version and through every hop.
//!
//! A cell is a client protocol, a route and an origin protocol. Each row of one table runs in a
//! [sample](list_cells) of the cells, and at full size in all. What the origin receives and what the
//! client gets must equal what the row expects, and so be equal in all cells. [`compare`] has the
//! justified differences. `MERIDIAN_FUZZ_SEED` repeats generated rows.
//!
//! - [`rows`] and [`default_rules`] the table; [`generated`] random rows; [`exchange`] what a row consists of
//! - [`nodes`] the routes; [`origin`] the origin; [`client`] the clients
//! - [`roles`] the rows about connections, at the listeners of all roles
//! - [`http1`], [`http2`] and [`http3`] write and read messages, also malformed ones

mod buckets;
mod client;
mod compare;
mod crowds;
mod cut_bodies;
mod default_rules;
mod directories;
mod exchange;
mod first_guest;
mod generated;
mod http1;
mod http2;
mod http3;
mod nodes;
mod origin;
mod roles;
mod rows;

use std::sync::Arc;
use std::time::Duration;

use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, pause, scaled};
use rand::RngExt;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::matrix::client::{Client, PROTOCOLS, Received};
use crate::matrix::compare::{Cell, Difference, compare_exchange, format_report};
use crate::matrix::exchange::{Exchange, Failure, Row};
use crate::matrix::nodes::{Nodes, ROUTES, Route};
use crate::matrix::origin::{Origin, OriginProtocol, Scripts};

/// A cell gives up after this many timeouts, so that a dead route does not cost one for each row.
const MAX_TIMEOUTS: usize = 4;

#[test]
fn the_sample_covers_all_protocols_and_routes() {
    let origins = [OriginProtocol::Http1, OriginProtocol::H2c];
    let samples = Vec::from_iter((0..8).map(|row| list_cells(&origins, row)));
    for cell in list_all_cells(&origins) {
        assert!(samples.iter().any(|sample| sample.contains(&cell)), "{cell:?}");
        for sample in &samples {
            assert!(sample.iter().any(|one| one.client == cell.client), "{sample:?}");
            assert!(sample.iter().any(|one| one.route == cell.route), "{sample:?}");
            assert!(sample.iter().any(|one| one.origin == cell.origin), "{sample:?}");
        }
    }
}

#[tokio::test]
async fn every_exchange_is_the_same_in_all_cells() {
    let seed = std::env::var("MERIDIAN_FUZZ_SEED");
    let seed: u64 = seed.map_or_else(|_unset| rand::rng().random(), |text| text.parse().unwrap());
    let mut rows = rows::list_rows();
    rows.extend(default_rules::list_rows());
    rows.extend(generated::generate_rows(seed));
    let differences =
        run_matrix(&[OriginProtocol::Http1, OriginProtocol::H2c], ["", ""], rows).await;
    assert!(differences.is_empty(), "MERIDIAN_FUZZ_SEED={seed}\n{}", format_report(&differences));
}

/// One header is lost on some routes, and another one in the same way on all.
#[tokio::test]
async fn lost_headers_are_caught() {
    let broken = [
        "[[rule]]\nname = 'broken'\nrequest_remove = ['x-a']",
        "[[rule]]\nname = 'broken'\nrequest_remove = ['x-a']\nresponse_remove = ['x-b']",
    ];
    let origins = [OriginProtocol::Http1];
    let differences = run_matrix(&origins, broken, vec![rows::repeat_headers()]).await;
    let report = format_report(&differences);
    assert_eq!(differences.len(), list_cells(&origins, 0).len(), "{report}");
    let lost = ["- origin header x-a: 2 | 1, 3 | 2", "- client header x-b: 2 | 1"];
    for difference in &differences {
        let count = if difference.cell.route.has_shield() { 2 } else { 1 };
        assert_eq!(difference.lines, lost[..count], "{report}");
    }
}

fn list_all_cells(origins: &[OriginProtocol]) -> Vec<Cell> {
    let mut cells = Vec::new();
    for route in ROUTES {
        for client in PROTOCOLS {
            cells.extend(origins.iter().map(|&origin| Cell { client, route, origin }));
        }
    }
    cells
}

/// The cells in which the row with this index runs. The full size has all of them.
///
/// In the sample, every client protocol connects to an edge, and every second one also to a front
/// door. Routes and origins take turns, so a row meets them all, and eight consecutive rows
/// meet every cell.
fn list_cells(origins: &[OriginProtocol], row: usize) -> Vec<Cell> {
    let (fronts, edges): (Vec<Route>, Vec<Route>) =
        ROUTES.into_iter().partition(|route| route.has_front_door());
    let mut sample = Vec::new();
    for (turn, client) in (row..).zip(PROTOCOLS) {
        let select_cell = |routes: &[Route], turn: usize| {
            let origin = origins[turn / routes.len() % origins.len()];
            Cell { client, route: routes[turn % routes.len()], origin }
        };
        sample.push(select_cell(&edges, turn));
        if turn.is_multiple_of(2) {
            sample.push(select_cell(&fronts, turn / 2));
        }
    }
    choose_size(sample, list_all_cells(origins))
}

/// Runs all cells at once. See [`Nodes::start`] for `extra_rules`.
async fn run_matrix(
    origins: &[OriginProtocol],
    extra_rules: [&str; 2],
    mut rows: Vec<Row>,
) -> Vec<Difference> {
    let scripts = Scripts::default();
    let mut running = Vec::new();
    for &protocol in origins {
        let origin = Origin::start(protocol, &scripts).await;
        running.push((protocol, Nodes::start(&origin, extra_rules).await, origin));
    }
    let mark = running[0].1.sign_mark().await;
    for exchange in rows.iter_mut().flat_map(|row| &mut row.exchanges) {
        exchange
            .request
            .headers
            .iter_mut()
            .for_each(|header| header.1 = header.1.replace("$MARK", &mark));
    }
    let (rows, mut cells) = (Vec::from_iter(rows.into_iter().map(Arc::new)), JoinSet::new());
    for (number, cell) in list_all_cells(origins).into_iter().enumerate() {
        let own =
            rows.iter().enumerate().filter(|(row, _)| list_cells(origins, *row).contains(&cell));
        let own = own.map(|(_, row)| Arc::clone(row)).collect();
        let (_, nodes, _) = running.iter().find(|(origin, ..)| *origin == cell.origin).unwrap();
        let client = Client::new(cell.client, nodes.find_url(cell.route, cell.client.has_tls()));
        cells.spawn(run_cell(cell, number, client, own, scripts.clone()));
    }
    let differences: Vec<_> = cells.join_all().await.into_iter().flatten().collect();
    for (_, nodes, _) in running.iter().filter(|_| differences.is_empty()) {
        nodes.check_traffic().await;
    }
    differences
}

/// Repeats an exchange while the edge reports that it is making a delta.
async fn run_until_settled(
    client: &mut Client,
    exchange: &Exchange,
    received: &mut Received,
) -> Result<(), Failure> {
    loop {
        client.run_exchange(exchange, received).await?;
        if received.response.as_ref().and_then(|head| head.find_header("delta-status"))
            != Some("pending")
        {
            return Ok(());
        }
        *received = Received::default();
        pause(Duration::from_millis(10)).await;
    }
}

async fn run_cell(
    cell: Cell,
    number: usize,
    mut client: Client,
    rows: Vec<Arc<Row>>,
    scripts: Scripts,
) -> Vec<Difference> {
    let (mut differences, mut timeouts) = (Vec::new(), 0);
    for (index, row) in rows.iter().enumerate() {
        // Cells share nodes, but no URLs, so that each starts with a cache miss.
        // In letters, because an edge takes all folders with a digit for one.
        let digits = format!("{number:02}{index:03}").into_bytes();
        let letters = String::from_iter(digits.iter().map(|digit| char::from(digit - b'0' + b'a')));
        let id = format!("id-{letters}");
        for (step, exchange) in row.exchanges.iter().enumerate() {
            if exchange.needs_host && cell.route == Route::Edge && !cell.client.is_http1() {
                continue;
            }
            let exchange = exchange.with_id(&id);
            let exchange = if cell.route.has_peer() { exchange.at_peer() } else { exchange };
            scripts.set_script(&id, &exchange);
            let mut received = Received::default();
            let result = timeout(
                scaled(WAIT_TIMEOUT),
                run_until_settled(&mut client, &exchange, &mut received),
            )
            .await;
            received.failure = match result {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(_elapsed) => {
                    timeouts += 1;
                    Some(format!("timeout {timeouts} of at most {MAX_TIMEOUTS}"))
                }
            };
            let lines = compare_exchange(cell, &exchange, &scripts.take_requests(&id), &received);
            if !lines.is_empty() {
                let lines = lines.iter().map(|line| line.replace(&id, "$ID")).collect();
                differences.push(Difference { row: format!("{} #{step}", row.name), cell, lines });
            }
            if timeouts == MAX_TIMEOUTS {
                return differences;
            }
        }
    }
    differences
}
