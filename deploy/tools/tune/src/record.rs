//! Passes a visit to the application through an edge that caches nothing, and records it.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use http::header::{CONTENT_TYPE, HOST, RANGE};
use http::{HeaderValue, Method, StatusCode};
use indicatif::ProgressBar;
use meridian_config::edge::Site;
use meridian_config::load::parse_site;
use meridian_config::network_set::NetworkSet;
use meridian_edge::recording::{Exchange, Recorder};
use meridian_edge_base::message::secret_parameters::has_secret_parameter;
use meridian_support::error::CommandError;
use meridian_support::numbers::format_count;
use meridian_support::output::{print_notice, write_text};
use meridian_support::reachable::check_addr_free;
use meridian_support::test_edge::TestEdge;
use meridian_support::visit::har::{Header, NewEntry, format_file};
use meridian_support::visit::select::is_kept_header;
use meridian_support::web_server::WebServer;
use tokio::time::{sleep, timeout};

use crate::input::Lines;

/// Max size of the recorded requests: about 20,000 of a browser. Later ones are only passed on.
const MAX_SIZE: usize = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long requests may take to end after Enter. An event stream or a WebSocket never does.
const END_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn start_visit_edge(
    server: &WebServer,
    listen: SocketAddr,
) -> Result<TestEdge, CommandError> {
    // Refuse a port that is in use: this edge would share it with another, and get only a part of
    // the visit.
    check_addr_free(listen).map_err(|_taken| {
        CommandError::Failed(format!(
            "{listen} is in use: stop `meridian up` if it is running, or name another address with --listen"
        ))
    })?;
    TestEdge::start_with(&build_site(server)?, None, |config| {
        config.listen = listen;
        config.accept.trusted_proxies = NetworkSet::default();
    })
}

/// Unlike that of the visit, this edge lets a client name its address.
pub(crate) fn start_guest_edge(server: &WebServer) -> Result<TestEdge, CommandError> {
    TestEdge::start_with(&build_site(server)?, None, |_config| {})
}

/// A site that treats `server` as `meridian up` does, but caches nothing.
fn build_site(server: &WebServer) -> Result<Site, CommandError> {
    let url = toml::Value::from(server.to_string());
    let scheme = if server.tls.is_some() { "tls.client_scheme = \"https\"" } else { "" };
    let text = format!(
        "origin = \"application\"\n\
         [[upstream]]\nname = \"application\"\nurl = {url}\n{scheme}\n\
         [[rule]]\nbypass = true\nresponse_remove = [\"Strict-Transport-Security\"]"
    );
    Ok(parse_site(&text, Path::new("URL"))?.site)
}

#[derive(Default)]
struct Visit {
    exchanges: Vec<Exchange>,
    size: usize,
}

impl Visit {
    fn collect(&mut self, recorder: &Recorder) {
        for (exchange, size) in recorder.take_exchanges() {
            self.size += size;
            if self.size <= MAX_SIZE {
                self.exchanges.push(exchange);
            }
        }
    }

    fn format_length(&self) -> String {
        format_count(self.exchanges.len() as u64, "request")
    }
}

/// The requests until a line is entered or the input ends, in the order in which they began.
pub(crate) async fn record_visit(
    edge: &TestEdge,
    lines: &mut Lines,
) -> Result<Vec<Exchange>, CommandError> {
    let recorder = edge.bench.start_recording();
    write_text(&format!(
        "Open http://{} in a private window, and use your site: accept the banner, browse, log in.\n\
         Then press Enter.",
        edge.address
    ))?;
    let mut visit = Visit::default();
    let spinner = ProgressBar::new_spinner(); // hidden unless standard error is a terminal
    while timeout(POLL_INTERVAL, lines.recv()).await.is_err() {
        visit.collect(&recorder);
        spinner.set_message(format!("{} so far", visit.format_length()));
    }
    spinner.finish_and_clear();

    edge.bench.stop_recording();
    let running = async {
        while !recorder.is_idle() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(END_TIMEOUT, running).await.ok();
    visit.collect(&recorder);
    let limit = if visit.size > MAX_SIZE { ", and left out the rest of the visit" } else { "" };
    print_notice(&format!("Recorded {}{limit}.", visit.format_length()));
    visit.exchanges.sort_by_key(|exchange| exchange.at.mono);
    Ok(visit.exchanges)
}

/// The GETs and HEADs of `visit` as a HAR file, without credentials. `edge` is where it was made.
pub(crate) fn format_visit(visit: &[Exchange], edge: SocketAddr) -> String {
    let is_saved = |exchange: &&Exchange| {
        matches!(exchange.method, Method::GET | Method::HEAD)
            && !has_secret_parameter(&exchange.target)
    };
    let read_text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let entries = visit.iter().filter(is_saved).map(|exchange| {
        let request = exchange.request_headers();
        let host = request.get(HOST).map_or_else(|| edge.to_string(), read_text);
        let kept = request.iter().filter(|(name, _)| is_kept_header(name));
        let status = match (exchange.is_inferred, request.contains_key(RANGE)) {
            (true, true) => StatusCode::PARTIAL_CONTENT,
            (true, false) => StatusCode::NOT_MODIFIED,
            (false, _) => exchange.status,
        };
        NewEntry {
            started_at: humantime::format_rfc3339_millis(exchange.at.wall).to_string(),
            method: exchange.method.to_string(),
            url: format!("http://{host}{}", exchange.target),
            headers: kept
                .map(|(name, value)| Header { name: name.to_string(), value: read_text(value) })
                .collect(),
            status: status.as_u16(),
            content_type: exchange
                .response_headers()
                .get(CONTENT_TYPE)
                .map(read_text)
                .unwrap_or_default(),
        }
    });
    format_file(entries)
}
