//! Random valid exchanges, which must arrive as they were sent.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::matrix::exchange::{Exchange, FORM, Message, Row, make_body};

const ROWS: usize = 10;

const TARGET_PARTS: [&str; 27] = [
    "a", "Z", "0", "-", "~", "\"", "<", ">", "`", "{", "}", "|", "^", "[", "]", "'", ":", "+",
    "%20", "%C3%A9", "%c3%a9", "%7E", "%7e", "%2f", "%2F", "%3a", "%25",
];
const VALUE_PARTS: [&str; 12] = ["Â", "₂", "a", "Z", "0", "a b", ",", ";", "=", "\"", "{}", "%"];
/// Around the sizes of frames, windows and buffers.
const BODY_SIZES: [usize; 8] = [1, 2, 1_000, 16_383, 16_384, 16_385, 65_535, 65_537];

pub(super) fn generate_rows(seed: u64) -> Vec<Row> {
    let mut rng = StdRng::seed_from_u64(seed);
    let generate_row = |number: usize| {
        let exchange = generate_exchange(&mut rng);
        Row::new(&format!("generated {number} ({})", exchange.request.start), [exchange])
    };
    (0..ROWS).map(generate_row).collect()
}

fn pick_one<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}

fn generate_text(rng: &mut StdRng, parts: &[&str], max: usize) -> String {
    let count = rng.random_range(1..=max);
    (0..count).map(|_| pick_one(rng, parts)).collect()
}

fn add_headers(rng: &mut StdRng, mut message: Message) -> Message {
    for _ in 0..rng.random_range(0..12_u32) {
        let name = pick_one(rng, &["x-a", "x-b", "x-c.d", "x-a-name-of-some-length"]);
        let max: usize = pick_one(rng, &[3, 200]);
        message = message.header(name, &generate_text(rng, &VALUE_PARTS, max));
    }
    message
}

fn add_body(rng: &mut StdRng, message: Message, allows_trailers: bool) -> Message {
    let body = make_body(pick_one(rng, &BODY_SIZES));
    match rng.random_range(0..3_u32) {
        0 => message.sized(body),
        1 if allows_trailers => {
            let value = generate_text(rng, &VALUE_PARTS, 5);
            message.header("trailer", "x-sum").streamed(body).trailer("x-sum", &value)
        }
        _ => message.streamed(body),
    }
}

fn escape_text(text: &str) -> String {
    text.replace('"', "%22").replace('<', "%3C").replace('>', "%3E")
}

fn generate_exchange(rng: &mut StdRng) -> Exchange {
    let method = pick_one(rng, &["GET", "GET", "POST", "PUT", "PATCH", "DELETE"]);
    let (path, query) =
        (generate_text(rng, &TARGET_PARTS, 8), generate_text(rng, &TARGET_PARTS, 8));
    let mut request = add_headers(rng, Message::new(&format!("{method} /$ID/{path}?q={query}")));
    if rng.random_bool(0.5) {
        let crumbs: Vec<String> =
            (0..rng.random_range(1..200_u32)).map(|n| format!("c{n}=v")).collect();
        request = request.header("cookie", &crumbs.join("; "));
    }
    let accepts_trailers = rng.random_bool(0.5);
    if accepts_trailers {
        request = request.header("te", "trailers");
    }
    if method.starts_with('P') {
        request = add_body(rng, request.header("content-type", FORM), true);
    }
    let status = pick_one(rng, &["200", "201", "202", "404", "422"]);
    let response = add_headers(rng, Message::new(status).header("cache-control", "no-store"));
    let response = add_body(rng, response, accepts_trailers);
    let (path, query) = (escape_text(&path).replace('`', "%60"), escape_text(&query));
    let mut forwarded =
        Message { start: format!("{method} /$ID/{path}?q={query}"), ..request.clone() };
    if request.trailers.is_empty() && !request.body.is_empty() {
        forwarded = forwarded.without("content-length").sized(request.body.clone());
    }
    Exchange::forward(request, response).origin_gets(forwarded)
}
