//! Arbitrary bytes from clients and origins, sent to a running edge over many connections.
//!
//! The edge must neither stop nor panic, its memory must stay limited, it must send only
//! well-formed requests to an origin, and **no client may get the answer to another request**. The
//! origin returns the target of each request, which identifies every answer.
//!
//! `MERIDIAN_FUZZ_CASES` sets the number of connections (default [`CASES`], and a fifth of that for
//! broken origins, because each one that stops costs a deadline), `MERIDIAN_FUZZ_SEED` repeats a
//! run. A failure prints seed and case.

use meridian_config::edge::resilience::FirstByte;
use meridian_config::units::HumanDuration;
use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::process::read_proc_memory;
use meridian_tests::raw_client::{RawClient, RawEvent, RawResponse};
use meridian_tests::raw_origin::{
    RawOrigin, RawRequest, RawScript, send_and_close, send_and_keep_open,
};
use meridian_tests::size::choose_size;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

/// Connections of a run.
const CASES: u64 = 600;
const FULL_CASES: u64 = 3_000;
/// Concurrent connections.
const AT_ONCE: u64 = 12;
/// Spreads small numbers over the whole range.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
/// Memory limit of the edge at the end: its store is much smaller than the received data.
const MEMORY: u64 = 512 << 20;

fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

fn seed() -> u64 {
    setting("MERIDIAN_FUZZ_SEED").unwrap_or_else(|| rand::rng().random())
}

/// Fragments that are difficult to parse.
const PIECES: &[&[u8]] = &[
    b"\r\n",
    b"\n",
    b"\r",
    b"\r\n\r\n",
    b"\0",
    b" ",
    b"\t",
    b":",
    b";",
    b",",
    b"0\r\n\r\n",
    b"\xff",
    b"Transfer-Encoding: chunked\r\n",
    b"Content-Length: 7\r\n",
    b"Content-Length: 0\r\n",
    b"Connection: close\r\n",
    b"Expect: 100-continue\r\n",
    b"Host: x\r\n",
    b"HTTP/1.1",
    b"HTTP/1.0",
    b"GET ",
    b"ffffffffffffffff\r\n",
    b"Range: bytes=0-0,1-1,-1\r\n",
    b"Upgrade: h2c\r\n",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    b"Cache-Control: only-if-cached\r\n",
    b"If-None-Match: *\r\n",
    b"TE: trailers\r\n",
    b"Connection: transfer-encoding\r\n",
    b"Authorization: x\r\n",
];

/// Damages `bytes` after `from` in one of several ways.
fn broken(rng: &mut StdRng, bytes: &mut Vec<u8>, from: usize) {
    for _ in 0..rng.random_range(1..4) {
        let at = rng.random_range(from..=bytes.len());
        let piece = PIECES.get(rng.random_range(0..PIECES.len())).copied().unwrap();
        match rng.random_range(0..5) {
            0 => drop(bytes.splice(at..at, piece.iter().copied())),
            1 => {
                let end = (at + rng.random_range(0..20)).min(bytes.len());
                drop(bytes.splice(at..end, []));
            }
            2 => bytes.truncate(at),
            3 => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte = rng.random();
                }
            }
            _ => {
                let noise: Vec<u8> = (0..rng.random_range(1..60)).map(|_| rng.random()).collect();
                drop(bytes.splice(at..at, noise));
            }
        }
    }
}

/// A valid request for `target`.
fn request(rng: &mut StdRng, target: &str) -> Vec<u8> {
    let body = "x".repeat(rng.random_range(0..40));
    match rng.random_range(0..6) {
        0 => format!("POST {target} HTTP/1.1\r\nHost: h\r\nContent-Length: {}\r\n\r\n{body}", body.len()),
        1 => format!(
            "POST {target} HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n{:x}\r\nx{body}\r\n0\r\n\r\n",
            body.len() + 1
        ),
        2 => format!("GET {target} HTTP/1.1\r\nHost: h\r\nRange: bytes=0-3\r\nAccept: {body}\r\n\r\n"),
        _ => format!("GET {target} HTTP/1.1\r\nHost: h\r\nX: {body}\r\n\r\n"),
    }
    .into_bytes()
}

/// The last request of a connection, which closes after its answer.
fn last(target: &str) -> Vec<u8> {
    format!("GET {target} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n").into_bytes()
}

/// The bytes of a connection, and its certainly valid part.
struct Conversation {
    bytes: Vec<u8>,
    /// Targets of the valid requests at the beginning.
    sound: Vec<String>,
}

fn conversation(rng: &mut StdRng, case: u64) -> Conversation {
    let (mut bytes, mut sound, mut is_broken) = (Vec::new(), Vec::new(), false);
    for n in 0..rng.random_range(1..7) {
        // Some targets are shared by all connections, and stored.
        let target = match rng.random_range(0..4) {
            0 => format!("/shared/{}.", rng.random_range(0..20)),
            _ => format!("/case/{case}/{n}."),
        };
        let from = bytes.len();
        bytes.extend(request(rng, &target));
        if rng.random_range(0..4) == 0 {
            broken(rng, &mut bytes, from);
            is_broken = true;
        }
        if !is_broken {
            sound.push(target);
        }
    }
    let target = format!("/case/{case}/last.");
    bytes.extend(last(&target));
    if !is_broken {
        sound.push(target);
    }
    if rng.random_range(0..10) == 0 {
        bytes = (0..rng.random_range(1..400)).map(|_| rng.random()).collect();
        sound.clear();
    }
    Conversation { bytes, sound }
}

/// The target in an answer; `None` for answers of the edge itself.
fn answers(answer: &RawResponse) -> Option<&str> {
    answer.header("x-answers")
}

/// Escapes what clients leave unescaped, and normalises percent-encodings and `/./`, like the edge (RFC 3986 §6.2.2).
fn spelled(mut bytes: &[u8]) -> Vec<u8> {
    let mut spelled = Vec::with_capacity(bytes.len());
    while let Some((&byte, rest)) = bytes.split_first() {
        let digits = rest.get(..2).filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let digits = digits.filter(|_| byte == b'%').and_then(|digits| str::from_utf8(digits).ok());
        let encoded = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match (encoded, byte) {
            (Some(plain), _) if plain.is_ascii_alphanumeric() || b"-._~".contains(&plain) => {
                spelled.push(plain);
            }
            (Some(byte), _) | (None, byte @ (b'"' | b'<' | b'>' | b'`' | 0x80..)) => {
                spelled.extend(format!("%{byte:02X}").bytes());
            }
            (None, b'/') if spelled.ends_with(b"/.") => drop(spelled.pop()),
            (None, _) => spelled.push(byte),
        }
        bytes = rest.get(if encoded.is_some() { 2 } else { 0 }..).unwrap_or_default();
    }
    spelled
}

#[test]
fn expects_targets_as_the_origin_gets_them() {
    let said = spelled(b"/case%657/./%2f<\xc3\xa9%6 HTTP");
    assert_eq!(String::from_utf8_lossy(&said), "/casee7/%2F%3C%C3%A9%6 HTTP");
}

#[test]
fn accepts_an_escaped_target_only_if_it_was_sent() {
    let said = Conversation { bytes: b"GET /`a?` HTTP/1.1".to_vec(), sound: Vec::new() };
    let check = |target: &str| {
        let head = format!("HTTP/1.1 200 OK\r\nx-answers: {target}\r\n\r\n");
        wrong(&said, &[RawResponse { status: 200, head, body: Vec::new() }])
    };
    assert_eq!(check("/%60a?`"), None);
    assert!(check("/%60b?`").is_some());
}

/// The first error in the answers to `said`.
fn wrong(said: &Conversation, answered: &[RawResponse]) -> Option<String> {
    let reported: Vec<Option<&str>> = answered.iter().map(answers).collect();
    for (target, reported) in said.sound.iter().zip(&reported) {
        // The edge may refuse a request with 503, but not give another answer.
        if reported.is_some_and(|reported| reported != target) {
            return Some(format!("{target} was asked for, and {reported:?} answered"));
        }
    }
    // Damaged requests may have any target, but only one that was sent on this connection, in this
    // order.
    let (mut from, bytes) = (0, spelled(&said.bytes));
    for reported in reported.into_iter().flatten() {
        let rest = bytes.get(from..).unwrap_or_default();
        // An uncached request keeps some of its escapes.
        let reported = String::from_utf8(spelled(reported.as_bytes())).unwrap();
        match rest.windows(reported.len().max(1)).position(|window| window == reported.as_bytes()) {
            Some(at) => from += at + reported.len(),
            None => return Some(format!("{reported} was answered, and not asked for (any more)")),
        }
    }
    None
}

/// Sends the bytes in random parts, possibly leaves early, and returns the answers.
async fn converse(url: &str, rng: &mut StdRng, said: &Conversation) -> Vec<RawResponse> {
    let mut client = RawClient::connect(url).await;
    let leaves = rng.random_range(0..12) == 0;
    let mut left = &said.bytes[..];
    while !left.is_empty() {
        let (part, rest) = left.split_at(rng.random_range(1..=left.len()));
        client.send(part).await;
        tokio::task::yield_now().await;
        left = rest;
        if leaves && rng.random_range(0..3) == 0 {
            return Vec::new();
        }
    }
    // Valid requests get a response however busy the machine is. Only the others may go unanswered.
    let mut answered = Vec::new();
    for _ in &said.sound {
        match client.next_event().await {
            RawEvent::Response(answer) => answered.push(answer),
            RawEvent::End(_) => return answered,
        }
    }
    answered.extend(client.read_until_idle().await);
    answered
}

/// Runs all conversations, and returns the number of answers from the origin.
async fn live(edge: &EdgeProcess, seed: u64, cases: u64) -> usize {
    let mut tasks = JoinSet::new();
    for lane in 0..AT_ONCE {
        let url = edge.url().to_owned();
        tasks.spawn(async move {
            let mut received = 0;
            for case in (lane..cases).step_by(usize::try_from(AT_ONCE).unwrap()) {
                let mut rng = StdRng::seed_from_u64(seed ^ case.wrapping_mul(SPREAD));
                let said = conversation(&mut rng, case);
                let answered = converse(&url, &mut rng, &said).await;
                if let Some(what) = wrong(&said, &answered) {
                    let shown = String::from_utf8_lossy(&said.bytes);
                    panic!(
                        "MERIDIAN_FUZZ_SEED={seed}, case {case}: {what}\n{shown:?}\n{answered:#?}"
                    );
                }
                received += answered.iter().filter_map(answers).count();
            }
            received
        });
    }
    tasks.join_all().await.into_iter().sum()
}

fn reported(request: &RawRequest) -> RawScript {
    let (target, body) = (request.target(), &request.body.len());
    let lifetime = if target.starts_with("/shared/") { "Cache-Control: max-age=1\r\n" } else { "" };
    let text = format!("{target} {body}");
    let length = text.len();
    // Bytes that cannot be sent back unchanged are omitted.
    let answers =
        if target.is_ascii() { format!("X-Answers: {target}\r\n") } else { String::new() };
    let head = format!("HTTP/1.1 200 OK\r\n{answers}{lifetime}Content-Length: {length}\r\n\r\n");
    if request.method() == "HEAD" {
        send_and_keep_open(head)
    } else {
        send_and_keep_open(head + &text)
    }
}

async fn is_well(edge: &mut EdgeProcess, seed: u64) {
    assert!(edge.process().is_running(), "MERIDIAN_FUZZ_SEED={seed}: the edge has ended");
    let log = edge.process().stderr();
    assert!(!log.contains("panicked"), "MERIDIAN_FUZZ_SEED={seed}: {log}");
    let resident = read_proc_memory(edge.process().pid(), "VmRSS");
    assert!(resident < MEMORY, "MERIDIAN_FUZZ_SEED={seed}: {resident} bytes resident");
    let mut client = RawClient::connect(edge.url()).await;
    client.send(b"GET /case/last. HTTP/1.1\r\nHost: h\r\n\r\n").await;
    let RawEvent::Response(answer) = client.next_event().await else { panic!("no answer") };
    assert_eq!(answers(&answer), Some("/case/last."), "MERIDIAN_FUZZ_SEED={seed}");
}

async fn random_clients_get_only_their_own_answers(way: ClientProtocol) {
    let (seed, cases) =
        (seed(), setting("MERIDIAN_FUZZ_CASES").unwrap_or(choose_size(CASES, FULL_CASES)));
    let origin = RawOrigin::start(reported).await;
    let mut edge = EdgeProcess::with_protocol(way, &origin.address(), |_| {}).await;
    let received = live(&edge, seed, cases).await;
    let least = usize::try_from(cases).unwrap();
    assert!(received > least, "only {received} answers were there to look at");
    assert_eq!(origin.malformed(), Vec::<String>::new(), "MERIDIAN_FUZZ_SEED={seed}");
    is_well(&mut edge, seed).await;
}

/// A target that identifies its case and cannot be changed into another by accident.
fn named(case: u64) -> String {
    format!("/case/{case}-{}.", case.wrapping_mul(SPREAD))
}

/// The cases named in `text`.
fn names(text: &str) -> impl Iterator<Item = u64> {
    text.split("/case/").skip(1).filter_map(|rest| {
        let (case, _) = rest.split_once('-')?;
        let case = case.parse().ok()?;
        format!("/case/{rest}").starts_with(&named(case)).then_some(case)
    })
}

/// A damaged answer, or random bytes, always with the target of its request.
fn mangled(seed: u64, request: &RawRequest) -> RawScript {
    let target = request.target();
    if target.starts_with("/case/last") {
        return reported(request);
    }
    let number = target.bytes().fold(seed, |sum, byte| sum.wrapping_mul(31) ^ u64::from(byte));
    let mut rng = StdRng::seed_from_u64(number ^ request.nth as u64);
    let body = format!("{target}{}", "y".repeat(rng.random_range(0..3_000)));
    let ends = rng.random_range(0..3);
    let framing = match ends {
        0 => format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len()),
        1 => format!("\r\n{body}"),
        _ => format!("Content-Length: {}\r\n\r\n{body}", body.len()),
    };
    let lifetime = ["", "Cache-Control: max-age=1\r\n", "Vary: x\r\n"][rng.random_range(0..3)];
    let status = ["200 OK", "404 No", "103 Early", "304 Same", "204 None"][rng.random_range(0..5)];
    let text = format!("HTTP/1.1 {status}\r\nX-Answers: {target}\r\n{lifetime}{framing}");
    let mut bytes = text.into_bytes();
    if rng.random_range(0..3) > 0 {
        broken(&mut rng, &mut bytes, 0);
    } else if ends != 1 {
        // After a complete answer, adds another one that was not requested.
        bytes.extend_from_slice(
            b"HTTP/1.1 200 OK\r\nX-Answers: /evil\r\nContent-Length: 4\r\n\r\nevil",
        );
    }
    if rng.random_range(0..2) == 0 { send_and_close(bytes) } else { send_and_keep_open(bytes) }
}

async fn random_origins_never_mix_up_answers(way: ClientProtocol) {
    let (seed, cases) =
        (seed(), setting("MERIDIAN_FUZZ_CASES").unwrap_or(choose_size(CASES, FULL_CASES) / 5));
    let origin = RawOrigin::start(move |request| mangled(seed, request)).await;
    let mut edge = EdgeProcess::with_protocol(way, &origin.address(), |edge| {
        edge.site[0].resilience = Some(false); // each request shows the effect of its own answer
        edge.origin[0].first_byte_timeout = Some(FirstByte::Fixed(HumanDuration::millis(500)));
        edge.origin[0].between_bytes_timeout = HumanDuration::millis(500);
        edge.origin[0].event_stream_timeout = HumanDuration::millis(500);
    })
    .await;
    let mut tasks = JoinSet::new();
    for lane in 0..AT_ONCE {
        let url = edge.url().to_owned();
        tasks.spawn(async move {
            for case in (lane..cases).step_by(usize::try_from(AT_ONCE).unwrap()) {
                let target = named(case);
                let mut client = RawClient::connect(&url).await;
                client.send(format!("GET {target} HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes()).await;
                let shown = match client.next_event().await {
                    RawEvent::Response(answer) => format!("{}{}", answer.head, answer.text()),
                    RawEvent::End(rest) => String::from_utf8_lossy(&rest).into_owned(),
                };
                let strange = shown.contains("/evil") || names(&shown).any(|named| named != case);
                assert!(!strange, "MERIDIAN_FUZZ_SEED={seed}: {target} was asked for: {shown:?}");
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(origin.malformed(), Vec::<String>::new(), "MERIDIAN_FUZZ_SEED={seed}");
    is_well(&mut edge, seed).await;
}

#[tokio::test]
async fn detects_swapped_answers() {
    let origin = RawOrigin::start(reported).await;
    let edge = EdgeProcess::in_front_of(&origin.address(), |_| {}).await;
    let mut rng = StdRng::seed_from_u64(1);
    let mut talk = |case: u64| {
        let sound: Vec<String> = (0..2).map(|n| format!("/case/{case}/{n}.")).collect();
        let bytes = sound.iter().flat_map(|target| request(&mut rng, target)).collect();
        Conversation { bytes, sound }
    };
    let (one, other) = (talk(1), talk(2));
    let mut answered = Vec::new();
    for said in [&one, &other] {
        let mut client = RawClient::connect(edge.url()).await;
        client.send(&said.bytes).await;
        let mut both = Vec::new();
        for _ in 0..2 {
            let RawEvent::Response(answer) = client.next_event().await else { panic!("no answer") };
            both.push(answer);
        }
        both.extend(client.read_until_idle().await);
        answered.push(both);
        assert_eq!(
            (answered.last().unwrap().len(), wrong(said, answered.last().unwrap())),
            (2, None)
        );
    }
    let [mine, others] = answered.try_into().unwrap();
    let within = [mine[1].clone(), mine[0].clone()];
    assert!(wrong(&one, &within).is_some(), "swapped on one connection");
    let across = [mine[0].clone(), others[1].clone()];
    assert!(wrong(&one, &across).is_some(), "swapped between two connections");
    let twice = [mine[0].clone(), mine[0].clone()];
    assert!(wrong(&one, &twice).is_some(), "answered twice");
    let broken = Conversation { bytes: one.bytes.clone(), sound: Vec::new() };
    assert!(wrong(&broken, &within).is_some(), "also where nothing is known to be sound");
}

both_ways! {
    random_clients_get_only_their_own_answers,
    random_origins_never_mix_up_answers,
}
