//! Coverage-guided fuzzing of our own parsers. `tests/fuzz/run` builds and starts this binary.
//!
//! - Targets, each with its seeds: [`requests`], [`responses`], [`frames`], [`hpack`], [`front`]
//! - [`finding`] records disagreements; [`http_message`] is what is compared; [`pipe`] feeds hyper
//!   and h2
//! - [`config`], [`plain_request`], [`http`](mod@http), [`http1`], [`front`] and [`hpack`] include
//!   the product's files under the paths that these expect, because compiling their crates would
//!   take minutes

#![no_main]

extern crate self as meridian_config;

mod config;
#[path = "../../../edge/front/src/dns_message.rs"]
mod dns_message;
mod finding;
mod frames;
mod front;
#[path = "../../../edge/http/src/header_pool.rs"]
mod header_pool;
mod hpack;
mod http;
mod http1;
mod http_message;
mod pipe;
mod plain_request;
mod requests;
mod responses;

use std::path::{PathBuf};
use std::sync::{LazyLock, Mutex};
use std::{env, fs};

use crate::config::control;
use crate::finding::{Check, Recorder};
use crate::hpack::{frame, huffman, table};

static RECORDER: LazyLock<Mutex<Recorder>> = LazyLock::new(|| Mutex::new(prepare_target()));

// libFuzzer reads the corpus after `init`, so the seeds are in it by then.
libfuzzer_sys::fuzz_target!(
    init: { LazyLock::force(&RECORDER); },
    |input: &[u8]| RECORDER.lock().unwrap().run_check(input)
);

/// Selects the target and writes its seeds.
fn prepare_target() -> Recorder {
    let read = |name| env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
    let (check, seeds): (Check, &[&[u8]]) = match read("MERIDIAN_FUZZ_TARGET").as_str() {
        "http1-request" => (requests::check_input, requests::SEEDS),
        "http1-response" => (responses::check_input, responses::SEEDS),
        "http2" => (frames::check_input, frames::SEEDS),
        "hpack" => (hpack::check_input, hpack::SEEDS),
        "dns" => (front::check_input, front::SEEDS),
        other => panic!("unknown target: {other}"),
    };
    let folder = PathBuf::from(read("MERIDIAN_FUZZ_DIR"));
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(folder.join(format!("corpus/seed-{number}")), seed).unwrap();
    }
    Recorder::new(check, folder.join("findings"))
}
