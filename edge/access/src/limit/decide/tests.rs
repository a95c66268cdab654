//! What counts together, and what a request counts for.

use http::HeaderValue;
use http::header::HeaderName;

use super::*;

/// The limits of a rule named `r`, each given as the keys of its table.
fn limits(of: &[&str]) -> Limits {
    let config: Vec<Config> = of.iter().map(|keys| toml::from_str(keys).unwrap()).collect();
    Limits::new("r", &config).unwrap()
}

struct Client {
    address: IpAddr,
    fields: HeaderMap,
    path: &'static str,
}

fn client(address: &str) -> Client {
    Client { address: address.parse().unwrap(), fields: HeaderMap::new(), path: "/" }
}

impl Client {
    fn with(mut self, name: &'static str, value: &str) -> Self {
        self.fields.insert(HeaderName::from_static(name), HeaderValue::from_str(value).unwrap());
        self
    }

    fn ask<'l>(&self, limits: &'l Limits, second: u64) -> Result<Admitted<'l>, LimitRejection<'l>> {
        let now = Duration::from_secs(1_000 + second);
        let Self { address, fields: headers, path } = self;
        admit(limits.iter(), &LimitInput { address: *address, headers, path, now })
    }

    /// How many of so many requests pass.
    fn of(&self, requests: usize, limits: &Limits, second: u64) -> usize {
        (0..requests).filter(|_| self.ask(limits, second).is_ok()).count()
    }
}

#[test]
fn addresses_count_by_their_subnets() {
    let rows = [
        ("", "192.0.2.1", "192.0.2.2", false),
        ("", "192.0.2.1", "::ffff:192.0.2.1", true),
        ("", "2001:db8::1", "2001:db8::ffff:1", true),
        ("", "2001:db8::1", "2001:db8:0:1::1", false),
        ("ipv4_prefix = 24", "192.0.2.1", "192.0.2.200", true),
        ("ipv4_prefix = 24", "192.0.2.1", "192.0.3.1", false),
        ("ipv6_prefix = 48", "2001:db8::1", "2001:db8:0:1::1", true),
        ("ipv6_prefix = 128", "2001:db8::1", "2001:db8::2", false),
    ];
    for (keys, one, other, is_same) in rows {
        let limits = limits(&[&format!("rate = \"2/s\"\n{keys}")]);
        assert_eq!(client(one).of(5, &limits, 0), 2);
        let passed = if is_same { 0 } else { 2 };
        assert_eq!(client(other).of(5, &limits, 0), passed, "{keys}: {one}, {other}");
    }
}

#[test]
fn inventing_values_frees_no_client() {
    for (by, name) in [("cookie:sid", "cookie"), ("header:x-key", "x-key")] {
        let limits = limits(&[&format!("by = \"{by}\"\nrate = \"5/min\"\nper_address = 3")]);
        let with = |address: &str, value: &str| {
            let text =
                if name == "cookie" { format!("a=b; sid={value}") } else { value.to_owned() };
            client(address).with(name, &text)
        };
        // A new value for each request is worth as much as none.
        let invented =
            (0..100).filter(|n| with("192.0.2.1", &n.to_string()).ask(&limits, 0).is_ok());
        assert_eq!(invented.count(), 5, "{by}");
        assert_eq!(client("192.0.2.1").of(5, &limits, 0), 0, "{by}: and no value counts as one");
        // With those that are known now, an address gets `per_address` times the limit.
        let known: usize =
            (0..5).map(|n| with("192.0.2.1", &n.to_string()).of(20, &limits, 0)).sum();
        assert_eq!(known, 3 * 5 - 5, "{by}");
        // Others at that address are back in time, those elsewhere notice nothing.
        assert_eq!(with("192.0.2.2", "mine").of(20, &limits, 0), 5, "{by}");
        assert!(with("192.0.2.1", "later").ask(&limits, 60).is_ok(), "{by}");
    }
}

#[test]
fn a_value_counts_wherever_its_client_is() {
    let limits = limits(&["by = \"header:x-key\"\nrate = \"5/min\""]);
    let at = |address: &str| client(address).with("x-key", "k");
    assert_eq!(at("192.0.2.1").of(1, &limits, 0), 1, "new: counts for its address, too");
    assert_eq!(at("192.0.2.2").of(20, &limits, 0), 4);
    assert_eq!(at("192.0.2.3").of(20, &limits, 0), 0);
}

#[test]
fn paths_and_sites_count_all_clients_together() {
    let of_path = limits(&["by = \"path\"\nrate = \"5/min\""]);
    let at = |address: &str, path: &'static str| Client { path, ..client(address) };
    assert_eq!(
        at("192.0.2.1", "/a").of(3, &of_path, 0) + at("192.0.2.2", "/a").of(9, &of_path, 0),
        5
    );
    assert_eq!(at("192.0.2.1", "/b").of(9, &of_path, 0), 5);
    let of_site = limits(&["by = \"site\"\nrate = \"5/min\""]);
    assert_eq!(
        at("192.0.2.1", "/a").of(3, &of_site, 0) + at("192.0.2.2", "/b").of(9, &of_site, 0),
        5
    );
}

#[test]
fn a_refused_request_counts_nowhere() {
    let both = limits(&["rate = \"100/min\"", "by = \"site\"\nrate = \"3/min\"\nin_flight = 9"]);
    assert_eq!(client("192.0.2.1").of(50, &both, 0), 3);
    let names: Vec<&str> = both.iter().map(|limit| &*limit.name).collect();
    assert_eq!(names, ["r-1", "r-2"]);
    let first = both.iter().next().unwrap();
    let counted = first
        .state()
        .counters
        .find(CounterKey::Address(first.subnet("192.0.2.1".parse().unwrap())));
    let left =
        counted.unwrap().counter.remaining(first.quota().unwrap(), Duration::from_secs(1_000));
    assert_eq!(left.requests, 97);
    let second = both.iter().nth(1).unwrap();
    assert_eq!(second.state().over_rate.load(Ordering::Relaxed), 47);
    assert_eq!(second.state().in_flight.clients(), 0, "no place is kept");
}

#[test]
fn places_are_held_until_the_response_is_sent() {
    let limits = limits(&["in_flight = 2"]);
    let client = client("192.0.2.1");
    let first = client.ask(&limits, 0).unwrap();
    let second = client.ask(&limits, 0).unwrap();
    assert_eq!(client.ask(&limits, 0).unwrap_err().reason, LimitReason::InFlight);
    drop(first);
    assert!(client.ask(&limits, 0).is_ok());
    drop(second);
}

#[test]
fn a_change_keeps_the_counts_of_limits_that_stay() {
    let rate = "rate = \"5/min\"";
    let before = limits(&[rate, "by = \"site\"\nrate = \"7/min\""]);
    let client = client("192.0.2.1");
    assert_eq!(client.of(20, &before, 0), 5);
    let rows = [
        ("rate = \"5/min\"\nburst = 5\nheaders = true\nin_flight = 9", 0),
        ("rate = \"6/min\"", 6),
        ("rate = \"5/min\"\ncount_hits = false", 5),
        ("rate = \"5/min\"\nipv4_prefix = 24", 5),
    ];
    for (keys, want) in rows {
        let mut after = limits(&[keys]);
        after.inherit_counters(&before);
        assert_eq!(client.of(20, &after, 0), want, "{keys}");
    }
}

#[test]
fn edges_tell_each_other_only_who_asks_often() {
    let region = "rate = \"100/min\"\nregion = true";
    let (here, there) = (limits(&[region]), limits(&[region]));
    assert_eq!(client("192.0.2.1").of(60, &here, 0), 60);
    assert_eq!(client("192.0.2.2").of(2, &here, 0), 2);
    let (here, to) = (here.iter().next().unwrap(), there.iter().next().unwrap());
    let told = here.take_unreported();
    assert_eq!(told.iter().map(|(_, requests)| *requests).collect::<Vec<_>>(), [60]);
    assert_eq!(here.take_unreported(), [], "once");
    told.into_iter()
        .for_each(|(who, requests)| to.add_reported(who, requests, Duration::from_secs(1_000)));
    assert_eq!(client("192.0.2.1").of(100, &there, 0), 40);
}
