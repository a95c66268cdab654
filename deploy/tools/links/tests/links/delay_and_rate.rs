//! Delay, jitter, rate and slices change only the timing of bytes.

use std::time::{Duration, Instant};

use meridian_config::units::{ByteSize, HumanDuration};
use meridian_links::change::{Action, LinkChange};
use meridian_links::shape::{PerDirection, Shape};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::rig::{HANGS, PATIENCE, Rig, eventually, read, read_on};

fn delay(millis: u64) -> LinkChange {
    let order = LinkChange::between(Action::Delay, "fra-1", "origin-1");
    LinkChange { delay: Some(HumanDuration::millis(millis)), ..order }
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[tokio::test]
async fn delays_apply_to_both_directions() {
    let rig = Rig::new().await;
    let (mut client, mut server) = rig.connect().await;
    rig.order(&delay(150)).await;
    let start = Instant::now();
    client.write_all(b"ping").await.unwrap();
    assert_eq!(read(&mut server, 4).await, b"ping");
    assert!(start.elapsed() >= ms(150), "{:?}", start.elapsed());
    server.write_all(b"pong").await.unwrap();
    server.shutdown().await.unwrap();
    assert_eq!(read(&mut client, 4).await, b"pong");
    assert_eq!(read_on(&mut client).await.unwrap(), 0);
    assert!(start.elapsed() >= ms(300), "{:?}", start.elapsed());
}

#[tokio::test]
async fn an_early_response_arrives_before_the_reset_of_its_upload() {
    let reverse = Shape::with_delay(ms(150));
    let rig = Rig::with(PerDirection { forward: Shape::default(), reverse }).await;
    let (client, mut server) = rig.connect().await;
    let (mut response, mut upload) = client.into_split();
    upload.write_all(b"POST").await.unwrap();
    assert_eq!(read(&mut server, 2).await, b"PO");
    server.write_all(b"401").await.unwrap();
    drop(server); // with unread data, so it resets the connection
    let send_until_reset = async { while upload.write_all(&[0; 1024]).await.is_ok() {} };
    let mut status = [0; 3];
    let both = async { tokio::join!(send_until_reset, response.read_exact(&mut status)) };
    timeout(PATIENCE, both).await.unwrap().1.unwrap();
    assert_eq!(&status, b"401");
}

#[tokio::test]
async fn new_connections_take_one_more_round_trip() {
    let half = Shape::with_delay(ms(60));
    let rig = Rig::with(PerDirection { forward: half, reverse: half }).await;
    let start = Instant::now();
    let (mut client, mut server) = rig.connect().await;
    client.write_all(b"ping").await.unwrap();
    assert_eq!(read(&mut server, 4).await, b"ping");
    assert!(start.elapsed() >= ms(180), "{:?}", start.elapsed());
    rig.order(&delay(0)).await;
    assert!(rig.view().there.is_unshaped());
    rig.act(Action::Heal).await;
    assert_eq!(rig.view().there.delay, HumanDuration::millis(60), "as it was at the start");
}

#[tokio::test]
async fn healing_delivers_delayed_bytes_at_once() {
    let rig = Rig::new().await;
    let (mut client, mut server) = rig.connect().await;
    rig.order(&delay(3_600_000)).await;
    client.write_all(b"late").await.unwrap();
    eventually("the bytes are under way", || rig.view().there.held_bytes == 4).await;
    assert!(timeout(HANGS, server.peek(&mut [0])).await.is_err(), "they came early");
    rig.act(Action::Heal).await;
    assert_eq!(read(&mut server, 4).await, b"late");
    eventually("nothing is held", || rig.view().there.held_bytes == 0).await;
}

#[tokio::test]
async fn cutting_loses_delayed_bytes() {
    let rig = Rig::new().await;
    let (mut client, mut server) = rig.connect().await;
    rig.order(&delay(3_600_000)).await;
    client.write_all(b"late").await.unwrap();
    eventually("the bytes are under way", || rig.view().there.held_bytes == 4).await;
    rig.act(Action::Cut).await;
    eventually("they are lost", || {
        let there = rig.view().there;
        (there.lost_bytes, there.held_bytes) == (4, 0)
    })
    .await;
    rig.act(Action::Heal).await;
    assert!(read_on(&mut server).await.is_err());
}

#[tokio::test]
async fn jitter_keeps_the_order() {
    let rig = Rig::new().await;
    let (mut client, mut server) = rig.connect().await;
    rig.order(&LinkChange { jitter: Some(HumanDuration::millis(20)), ..delay(1) }).await;
    let sent: Vec<u8> = (0..200).collect();
    let writes = async {
        for byte in &sent {
            client.write_all(&[*byte]).await.unwrap();
        }
    };
    let ((), got) = tokio::join!(writes, read(&mut server, 200));
    assert_eq!(got, sent);
}

#[tokio::test]
async fn connections_share_a_rate() {
    let rig = Rig::new().await;
    let (mut first, mut second) = (rig.connect().await, rig.connect().await);
    let rate = Some(ByteSize::kib(100));
    rig.order(&LinkChange { rate, ..LinkChange::between(Action::Rate, "fra-1", "origin-1") }).await;
    let start = Instant::now();
    let half = vec![7; 25 << 10];
    for (client, _) in [&mut first, &mut second] {
        client.write_all(&half).await.unwrap();
    }
    tokio::join!(read(&mut first.1, half.len()), read(&mut second.1, half.len()));
    let took = start.elapsed();
    assert!(took >= ms(450), "50 KiB at 100 KiB/s took {took:?}");
}

#[tokio::test]
async fn senders_are_slowed_down_at_the_limit() {
    let rig = Rig::new().await;
    let (client, mut server) = rig.connect().await;
    rig.order(&delay(3_600_000)).await;
    let piece = vec![1; 64 << 10];
    let (mut reads, mut writes) = client.into_split();
    let mut sent = 0;
    // Until the queue and the sockets' buffers are full. Writes also block while the link stalls.
    let start = Instant::now();
    loop {
        match timeout(HANGS, writes.write(&piece)).await {
            Ok(written) => sent += written.unwrap(),
            Err(_) if rig.view().there.held_bytes >= 1 << 20 => break,
            Err(_) => assert!(start.elapsed() < PATIENCE, "the queue does not fill"),
        }
        assert!(sent < 64 << 20, "the sender is not slowed down");
    }
    let held = rig.view().there.held_bytes;
    assert!((1 << 20..(1 << 20) + (32 << 10)).contains(&held), "{held} bytes are held");
    // The other direction still works, and everything arrives in the end.
    rig.act(Action::Heal).await;
    drop(writes);
    let mut got = 0;
    let mut buffer = vec![0; 1 << 20];
    while let Ok(count @ 1..) = timeout(PATIENCE, server.read(&mut buffer)).await.unwrap() {
        got += count;
    }
    assert_eq!(got, sent);
    server.write_all(b"x").await.unwrap();
    assert_eq!(timeout(PATIENCE, reads.read(&mut buffer)).await.unwrap().unwrap(), 1);
}

#[tokio::test]
async fn slices_arrive_separately() {
    let rig = Rig::new().await;
    let (mut client, mut server) = rig.connect().await;
    let slice = Some(ByteSize::bytes(1));
    rig.order(&LinkChange { slice, ..LinkChange::between(Action::Slice, "fra-1", "origin-1") })
        .await;
    // Without slices each write is one piece. Slices merge while this thread does not run.
    let (mut writes, mut pieces, mut got) = (0_usize, 0, 0);
    while pieces < writes + 10 {
        assert!(writes < 100, "{writes} writes came in {pieces} pieces");
        client.write_all(&[9; 100]).await.unwrap();
        writes += 1;
        while got < writes * 100 {
            got += read_on(&mut server).await.unwrap();
            pieces += 1;
        }
    }
}
