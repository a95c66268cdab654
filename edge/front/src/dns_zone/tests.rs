//! Queries as resolvers send them, and the fields of the responses.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const RESOLVER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 53));

// The tested flags of a response: it is a response, and authoritative.
const RESPONSE: u16 = 0x8000;
const AUTHORITATIVE: u16 = 0x8400;

fn zone() -> Zone {
    let dns = Dns {
        listen: "127.0.0.1:0".parse().unwrap(),
        zone: "cdn.example".to_owned(),
        server: "ns1.example".to_owned(),
        other_servers: vec!["ns2.example".to_owned(), "ns1.example".to_owned()],
        ttl: meridian_config::units::HumanDuration::secs(20),
        answers: std::num::NonZeroU32::new(2).unwrap(),
    };
    Zone::from_config(&dns).unwrap()
}

/// A query with the id 7; `opt` contains the last four fields of an OPT record with its data.
fn query(flags: u16, name: &str, [kind, class]: [u16; 2], opt: Option<(u32, &[u8])>) -> Vec<u8> {
    let numbers = [7, flags, 1, 0, 0, opt.iter().len().try_into().unwrap()];
    let mut bytes = numbers.map(u16::to_be_bytes).as_flattened().to_vec();
    bytes.extend(encode_name(name).unwrap());
    bytes.extend([kind, class].map(u16::to_be_bytes).as_flattened());
    if let Some((extended, data)) = opt {
        bytes.extend([0, 0, 41, 0x10, 0]); // accepts 4,096 bytes
        bytes.extend(extended.to_be_bytes());
        bytes.extend(u16::try_from(data.len()).unwrap().to_be_bytes());
        bytes.extend(data);
    }
    bytes
}

/// The option with a client's subnet.
fn subnet(data: &[u8]) -> Vec<u8> {
    [&[0, 8, 0, data.len().try_into().unwrap()], data].concat()
}

/// The flags of a response, and its numbers of answers, authorities and additional records.
fn reported(answer: &[u8]) -> (u16, [u8; 3]) {
    let number = |at| u16::from_be_bytes([answer[at], answer[at + 1]]);
    assert_eq!(number(0), 7, "the id");
    (number(2), [answer[7], answer[9], answer[11]])
}

fn nowhere(_: AddressQuery) -> Option<Vec<IpAddr>> {
    None
}

fn no_txt(_: &str) -> Vec<String> {
    Vec::new()
}

#[test]
fn serves_challenges_uncached_and_without_edges() {
    let find_txt = |name: &str| match name {
        "a.example._acme.cdn.example" => vec!["x".to_owned(), "y".to_owned()],
        "_acme-challenge.cdn.example" | "a.example._acme.other.example" => vec!["y".to_owned()],
        "many._acme.cdn.example" => vec!["y".to_owned(); 40],
        _ => Vec::new(),
    };
    let rows = [
        // name, type, transport, flags, answers, authorities
        ("A.eXample._ACME.cdn.example", kind::TXT, Transport::Udp, AUTHORITATIVE, 2, 0),
        ("_acme-challenge.cdn.example", kind::TXT, Transport::Udp, AUTHORITATIVE, 1, 0),
        ("b.example._acme.cdn.example", kind::TXT, Transport::Udp, AUTHORITATIVE, 0, 1),
        ("_acme.cdn.example", kind::A, Transport::Udp, AUTHORITATIVE, 0, 1),
        ("a.example._acme.other.example", kind::TXT, Transport::Udp, RESPONSE | 5, 0, 0),
        ("many._acme.cdn.example", kind::TXT, Transport::Udp, AUTHORITATIVE | 0x200, 0, 0),
        ("many._acme.cdn.example", kind::TXT, Transport::Tcp, AUTHORITATIVE, 40, 0),
    ];
    for (name, kind, way, flags, answers, authorities) in rows {
        let query = query(0, name, [kind, CLASS_IN], None);
        let answer = zone().respond(&query, RESOLVER, way, find_txt, nowhere).unwrap();
        assert_eq!(reported(&answer), (flags, [answers, authorities, 0]), "{name}");
        let first_ttl = answer[query.len()..].get(6..10);
        assert!(first_ttl.is_none_or(|ttl| ttl == [0; 4]), "{name}");
        assert_eq!(answer.ends_with(b"\0\x02\x01y"), answers > 0, "{name}");
    }
}

#[test]
fn resolves_by_subnet_or_resolver_address() {
    let rows = [
        // name, client's subnet, address used, valid prefix length
        ("cdn.example", &[][..], "192.0.2.53", None),
        ("Www.CDN.example", &[0, 1, 24, 0, 198, 51, 100][..], "198.51.100.0", Some(24)),
        ("a.b.cdn.example", &[0, 1, 0, 0], "192.0.2.53", Some(0)), // the client does not want to be located
        ("cdn.example", &[0, 2, 32, 0, 0x20, 1, 0xd, 0xb8], "2001:db8::", Some(32)),
        ("cdn.example", &[0, 1, 22, 0, 198, 51, 100], "198.51.100.0", Some(22)),
        ("cdn.example", &[0, 0, 0, 0], "192.0.2.53", Some(0)),
    ];
    for (name, data, want, scope) in rows {
        let edges = ["192.0.2.1", "192.0.2.2", "192.0.2.3"].map(|ip| ip.parse().unwrap());
        let option = if data.is_empty() { Vec::new() } else { subnet(data) };
        let query = query(0, name, [kind::A, CLASS_IN], Some((0, &option)));
        let answer = zone().respond(&query, RESOLVER, Transport::Udp, no_txt, |asked| {
            assert_eq!((asked.from.to_string(), asked.v6), (want.to_owned(), false), "{name}");
            Some(edges.to_vec())
        });
        let answer = answer.unwrap();
        assert_eq!(reported(&answer), (AUTHORITATIVE, [2, 0, 1]), "{name}");
        let record = |last| [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 20, 0, 4, 192, 0, 2, last];
        let question = 12..12 + name.len() + 2 + 4;
        let behind = question.end + 32;
        assert_eq!(answer[question.clone()], query[question.clone()], "{name}");
        assert_eq!(answer[question.end..behind], [record(1), record(2)].concat(), "{name}");
        let mut data = data.to_vec();
        let options = scope.map(|scope| {
            data[3] = scope;
            subnet(&data)
        });
        let options = options.unwrap_or_default();
        let opt = [0, 0, 41, 4, 208, 0, 0, 0, 0, 0, options.len().try_into().unwrap()];
        assert_eq!(answer[behind..], [&opt[..], &options].concat(), "{name}");
    }
}

#[test]
fn rejects_malformed_subnets() {
    let rows: [(&str, &[u8]); 8] = [
        ("empty", &[]),
        ("an unknown family", &[0, 3, 8, 0, 1]),
        ("an address without a family", &[0, 0, 8, 0, 1]),
        ("a long prefix", &[0, 1, 33, 0, 1, 2, 3, 4, 0]),
        ("too few octets", &[0, 1, 24, 0, 198, 51]),
        ("too many octets", &[0, 1, 24, 0, 198, 51, 100, 0]),
        ("bits beyond the prefix", &[0, 1, 22, 0, 198, 51, 102]),
        ("a scope", &[0, 1, 24, 24, 198, 51, 100]),
    ];
    for (what, data) in rows {
        let query = query(0, "cdn.example", [kind::SOA, CLASS_IN], Some((0, &subnet(data))));
        let answer = zone().respond(&query, RESOLVER, Transport::Udp, no_txt, nowhere).unwrap();
        // Without the OPT record, the resolver would conclude that the server lacks EDNS.
        assert_eq!(reported(&answer), (RESPONSE | 1, [0, 0, 1]), "{what}");
    }
}

#[test]
fn answers_resolvers_that_request_signatures() {
    let edge = || Some(vec![RESOLVER]);
    for (extended, want) in [(0, 0), (0x8000, 0x8000), (0xffff, 0x8000)] {
        let query = query(0x100, "cdn.example", [kind::A, CLASS_IN], Some((extended, &[])));
        let answer = zone().respond(&query, RESOLVER, Transport::Udp, no_txt, |_| edge()).unwrap();
        assert_eq!(reported(&answer), (AUTHORITATIVE | 0x100, [1, 0, 1]), "{extended:x}");
        let opt = [0, 0, 41, 4, 208, 0, 0, if want > 0 { 0x80 } else { 0 }, 0, 0, 0];
        assert!(answer.ends_with(&opt), "{extended:x}: {answer:?}");
    }
}

#[test]
fn distinguishes_missing_records_from_foreign_names() {
    let (refused, failed) = (RESPONSE | 5, RESPONSE | 2);
    let rows = [
        // name, type, flags, answers, authorities
        ("cdn.example", kind::SOA, AUTHORITATIVE, 1, 0),
        ("cdn.example", kind::NS, AUTHORITATIVE, 2, 0),
        ("a.cdn.example", kind::NS, AUTHORITATIVE, 0, 1),
        ("a.cdn.example", kind::SOA, AUTHORITATIVE, 0, 1),
        ("cdn.example", kind::AAAA, AUTHORITATIVE, 0, 1), // there are edges, but none with IPv6
        ("cdn.example", kind::A, failed, 0, 0),           // no edge at all
        ("a.cdn.example", kind::ANY, AUTHORITATIVE, 1, 0),
        ("cdn.example", kind::AXFR, refused, 0, 0),
        ("example", kind::A, refused, 0, 0),
        ("xcdn.example", kind::A, refused, 0, 0),
        ("cdn.example.x", kind::A, refused, 0, 0),
    ];
    for (name, kind, flags, answers, authorities) in rows {
        let query = query(0, name, [kind, CLASS_IN], None);
        let got = zone()
            .respond(&query, RESOLVER, Transport::Udp, no_txt, |asked| asked.v6.then(Vec::new))
            .unwrap();
        assert_eq!(reported(&got), (flags, [answers, authorities, 0]), "{name} {kind}");
    }
}

#[test]
fn answers_other_types_with_a_cacheable_no() {
    let known = [kind::A, kind::NS, kind::SOA, kind::AAAA, kind::AXFR, kind::IXFR, kind::ANY];
    let kinds = (0..300).chain([32_768, 65_280, 65_534, 65_535]);
    for kind in kinds.filter(|kind| !known.contains(kind)) {
        let query = query(0, "a.cdn.example", [kind, CLASS_IN], None);
        let got = zone().respond(&query, RESOLVER, Transport::Udp, no_txt, nowhere).unwrap();
        assert_eq!(reported(&got), (AUTHORITATIVE, [0, 1, 0]), "TYPE{kind}");
        let numbers = [1_u32, 3_600, 600, 86_400, 20].map(u32::to_be_bytes);
        let (server, person) = (encode_name("ns1.example"), encode_name("hostmaster.cdn.example"));
        let data = [&server.unwrap()[..], &person.unwrap(), numbers.as_flattened()].concat();
        let length = data.len().try_into().unwrap();
        let start = [&[0xc0, 14, 0, 6, 0, 1, 0, 0, 0, 20, 0, length][..], &data].concat();
        assert!(got.ends_with(&start), "TYPE{kind}: {got:?}");
    }
}

#[test]
fn rejects_unknown_classes_opcodes_and_versions() {
    let asked = [kind::SOA, CLASS_IN];
    let rows = [
        // flags, type and class, OPT, flags of the response, its counts, the high bits of its code
        (0, [kind::SOA, 255], None, RESPONSE, [1, 0, 0], None), // any class
        (0, [kind::SOA, 3], None, RESPONSE | 5, [0, 0, 0], None),
        (0, [kind::SOA, 0xffff], None, RESPONSE | 5, [0, 0, 0], None),
        (0x2000, asked, None, RESPONSE | 0x2000 | 4, [0, 0, 0], None), // NOTIFY
        (0x7900, asked, Some(0), RESPONSE | 0x7900 | 4, [0, 0, 1], Some(0)),
        (0, asked, Some(0x1_0000), RESPONSE, [0, 0, 1], Some(1)), // BADVERS
        (0, asked, Some(0xff_8000), RESPONSE, [0, 0, 1], Some(1)),
        (0x0070, asked, None, AUTHORITATIVE, [1, 0, 0], None), // flags that are ignored
    ];
    for (flags, asked, extended, want, counts, high) in rows {
        let query =
            query(flags, "cdn.example", asked, extended.map(|extended| (extended, &[][..])));
        let got = zone().respond(&query, RESOLVER, Transport::Udp, no_txt, nowhere).unwrap();
        assert_eq!(reported(&got), (want, counts), "{flags:x} {asked:?} {extended:?}");
        let version = high.map(|_| got[got.len() - 5]);
        assert_eq!((high.map(|_| got[got.len() - 6]), version), (high, high.map(|_| 0)));
    }
}

#[test]
fn reports_malformed_queries_and_ignores_responses() {
    let whole = query(0, "cdn.example", [kind::SOA, CLASS_IN], Some((0, &subnet(&[0, 1, 0, 0]))));
    assert_eq!(
        reported(&zone().respond(&whole, RESOLVER, Transport::Udp, no_txt, nowhere).unwrap()),
        (AUTHORITATIVE, [1, 0, 1])
    );
    for length in 0..whole.len() {
        let got = zone().respond(&whole[..length], RESOLVER, Transport::Udp, no_txt, nowhere);
        let want = (length >= 12).then_some((RESPONSE | 1, [0, 0, 0]));
        assert_eq!(got.as_deref().map(reported), want, "{length}");
    }
    let changed = |at: usize, value: u8| {
        let mut bytes = whole.clone();
        bytes[at] = value;
        zone().respond(&bytes, RESOLVER, Transport::Udp, no_txt, nowhere).as_deref().map(reported)
    };
    let malformed = Some((RESPONSE | 1, [0, 0, 0]));
    assert_eq!(changed(2, 0x80), None, "a response");
    assert_eq!(changed(5, 0), malformed, "no question");
    assert_eq!(changed(12, 0xc0), malformed, "a name that points to nothing");
    assert_eq!(changed(whole.len() - 5, 9), malformed, "an option that is cut");
    let opt = &whole[whole.len() - 19..];
    let mut twice = [&whole[..], opt].concat();
    twice[11] = 2;
    assert_eq!(
        zone().respond(&twice, RESOLVER, Transport::Udp, no_txt, nowhere).as_deref().map(reported),
        malformed
    );
}

#[test]
fn truncates_long_responses_for_a_retry_over_tcp() {
    let zone = Zone { max_answers: 20, ..zone() };
    let edges = || Some(vec![IpAddr::from([0; 16]); 20]);
    for (way, opt, want) in [
        (Transport::Udp, None, (AUTHORITATIVE | 0x200, [0, 0, 0])), // accepts 512 bytes
        (Transport::Udp, Some((0, &[][..])), (AUTHORITATIVE, [20, 0, 1])),
        (Transport::Tcp, None, (AUTHORITATIVE, [20, 0, 0])),
    ] {
        let query = query(0, "cdn.example", [kind::AAAA, CLASS_IN], opt);
        let answer = zone.respond(&query, RESOLVER, way, no_txt, |_| edges()).unwrap();
        assert_eq!(reported(&answer), want, "{way:?} {}", answer.len());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1_035),
        cases: 4_096,
        ..ProptestConfig::default()
    })]

    #[test]
    fn survives_any_bytes_and_never_answers_responses(
        bytes in proptest::collection::vec(any::<u8>(), 0..300),
        counts in any::<[bool; 4]>(),
        flips in proptest::collection::vec(any::<(usize, u8)>(), 1..4),
    ) {
        let (zone, lead) = (zone(), |_| Some(vec![RESOLVER]));
        let mut near = query(0, "a.cdn.example", [1, 1], Some((0, &subnet(&[0, 1, 8, 0, 10]))));
        for (at, flip) in flips {
            let at = at % near.len();
            near[at] ^= flip;
        }
        let counts = counts.map(|is_one| u16::from(is_one).to_be_bytes());
        let behind_a_head = [&[0, 7, 0, 0], counts.as_flattened(), &bytes].concat();
        for bytes in [bytes, near, behind_a_head] {
            let answer = zone.respond(&bytes, RESOLVER, Transport::Udp, no_txt, lead);
            let is_query = bytes.len() >= 12 && bytes[2] & 0x80 == 0;
            prop_assert_eq!(answer.is_some(), is_query);
            if let Some(answer) = answer {
                prop_assert_eq!(&answer[..2], &bytes[..2]);
                prop_assert!(zone.respond(&answer, RESOLVER, Transport::Udp, no_txt, lead).is_none());
                prop_assert!(answer.len() <= usize::from(MAX_PAYLOAD));
            }
        }
    }
}
