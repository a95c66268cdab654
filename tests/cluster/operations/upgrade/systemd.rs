//! What a service manager hears of an upgrade.

use meridian_tests::binary::meridian_binary;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::ScriptedOrigin;
use meridian_tests::process::Signal;
use meridian_tests::wait::{WAIT_TIMEOUT, scaled};
use tokio::net::UnixDatagram;
use tokio::time::timeout;

use super::{Service, install};

#[tokio::test]
async fn the_new_process_becomes_the_main_one() {
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, |_| {}).await;
    edge.process().signal(Signal::TERM);
    edge.process().wait().await;

    let (socket, program) = (edge.home().join("notify"), edge.home().join("service"));
    let manager = UnixDatagram::bind(&socket).unwrap();
    let heard = async || {
        let mut message = [0; 512];
        let length =
            timeout(scaled(WAIT_TIMEOUT), manager.recv(&mut message)).await.unwrap().unwrap();
        String::from_utf8(message[..length].to_vec()).unwrap().trim().to_owned()
    };
    // As systemd does it: the watchdog is for this process alone.
    let start = format!("#!/bin/sh\nWATCHDOG_PID=$$ exec {:?} \"$@\"\n", meridian_binary());
    install(&program, &start);
    let an_hour = [("NOTIFY_SOCKET", socket.to_str().unwrap()), ("WATCHDOG_USEC", "3600000000")];
    edge.start_again_as(&program, &an_hour).await;
    let mut service = Service::of(edge);
    assert_eq!([heard().await, heard().await], ["READY=1", "WATCHDOG=1"]);
    service.upgrade().await;
    let (process, mut words) = (service.pid, heard().await);
    words.retain(|letter| letter != '\n');
    assert_eq!(words, format!("MAINPID={process}STATUS="));
    assert_eq!([heard().await, heard().await], ["READY=1", "WATCHDOG=1"]);
}
