//! Processes that are not what they should be: the edge loses a request, and nothing else.

use std::time::Duration;

use crate::call::{FunctionError, ScriptError};
use crate::limits::Limits;
use crate::pool::{FunctionPool, Options};
use crate::tests::world::{World, code, generous, request};
use crate::wire::{Turn, decode_frame, encode_frame};

#[tokio::test]
async fn programs_that_talk_otherwise_are_ended() {
    let rows: [(&str, &[&str]); 5] = [
        ("/bin/sh", &["-c", "cat >&0"]), // sends back what it gets
        ("/bin/sh", &["-c", "cat /dev/zero >&0"]),
        ("/bin/sh", &["-c", "printf '\\377\\377\\377\\377' >&0"]), // announces 4 GiB
        ("/bin/cat", &[]),                                         // says nothing
        ("/there/is/no/such/program", &[]),
    ];
    for (program, arguments) in rows {
        let limits = Limits {
            load_cpu: Duration::from_millis(500),
            timeout: Duration::from_millis(500),
            ..generous()
        };
        let functions = FunctionPool::new(Options::with_program(limits, program, arguments));
        let shop = code("shop", "export default { fetch() {} };");
        let outcome =
            World::echo().call(&functions, &shop, request("GET http://shop.example/")).await;
        let failure = outcome.result.unwrap_err();
        assert!(
            matches!(failure, FunctionError::ProcessLost(_) | FunctionError::Threw(_)),
            "{program} {arguments:?}: {failure:?}"
        );
    }
}

#[tokio::test]
async fn what_does_not_start_is_not_the_fault_of_the_code() {
    let functions =
        FunctionPool::new(Options::with_program(generous(), "/there/is/no/such/program", [""; 0]));
    let checked = functions.check(&code("shop", "export default { fetch() {} };")).await;
    assert!(
        matches!(&checked, Err(ScriptError { message, .. }) if message.contains("worker process cannot start")),
        "{checked:?}"
    );
}

#[test]
fn no_bytes_do_harm() {
    let good = encode_frame(&Turn::default()).unwrap();
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    for round in 0..20_000_usize {
        let mut bytes = if round % 2 == 0 { good[4..].to_vec() } else { Vec::new() };
        for _ in 0..round % 64 {
            seed ^= seed << 13;
            seed ^= seed >> 7;
            seed ^= seed << 17;
            bytes.push(seed.to_le_bytes()[0]);
        }
        let length = bytes.len();
        let turn = decode_frame::<Turn>(&bytes);
        assert!(turn.map_or(0, |turn| turn.events.len()) <= length, "no more than was sent");
    }
}
