//! The tables of [`smuggling`](crate::hostile::smuggling) over HTTP/2, as far as that has words for their rows: the same
//! requests reach the origin, and the same are refused. A refusal concerns its own stream, or ends the connection.

use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::raw_client::RawEvent;
use meridian_tests::raw_origin::RawOrigin;

use crate::hostile::client::{Client, said};
use crate::hostile::smuggling::{echo, placed, reported};
use crate::hostile::smuggling_cases::{CHUNKS, CODINGS, LENGTHS, LINES, PLACES, Want};

/// A request as the origin has seen it: the rest of its target, and its body.
type Seen = (String, String);

fn status(next: &RawEvent) -> Option<u16> {
    match next {
        RawEvent::Response(answer) => Some(answer.status),
        RawEvent::End(_) => None,
    }
}

/// Whether the answers to a row and to the request after it are those of HTTP/1.1, and what the origin has seen.
fn is_same(want: Want, path: &str, answers: &[RawEvent; 2], seen: &[Seen]) -> bool {
    let [own, follower] = answers;
    let answers = |next: &RawEvent, rest: &str, body: &str| {
        let text = reported(&format!("{path}{rest}"), body.as_bytes());
        matches!(next, RawEvent::Response(answer) if answer.status == 200 && answer.text() == text)
    };
    let is_followed = answers(follower, "/follower", "");
    let follower = ("/follower".to_owned(), String::new());
    match want {
        Want::Declined(wanted) => status(own) == Some(wanted) && is_followed && *seen == [follower],
        Want::Refused(_) | Want::Broken(_) => {
            let is_alone = if is_followed { *seen == [follower] } else { seen.is_empty() };
            status(own).is_none_or(|status| (400..500).contains(&status)) && is_alone
        }
        Want::GoesOn(requests) | Want::Ends(requests) => {
            let [(rest, body)] = requests else { return false };
            let all = [((*rest).to_owned(), (*body).to_owned()), follower];
            answers(own, rest, body) && is_followed && *seen == all
        }
    }
}

async fn wrong_with(
    edge: &EdgeProcess,
    origin: &RawOrigin,
    path: &str,
    bytes: &[u8],
    want: Want,
) -> Option<String> {
    let mut client = Client::of(edge).await;
    client.send(bytes).await;
    let own = client.next().await;
    client.send(format!("GET {path}/follower HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes()).await;
    let answers = [own, client.next().await];
    let seen: Vec<Seen> = origin
        .requests_for(path)
        .into_iter()
        .map(|request| {
            let rest = request.target().strip_prefix(path).unwrap_or_default().to_owned();
            (rest, String::from_utf8_lossy(&request.body).into_owned())
        })
        .collect();
    let is_same = is_same(want, path, &answers, &seen);
    (!is_same).then(|| format!("wants {want:?}, answers {answers:?}, origin saw {seen:?}"))
}

#[tokio::test]
async fn requests_are_as_unambiguous_as_over_http1() {
    let origin = echo().await;
    let mut edge =
        EdgeProcess::with_protocol(ClientProtocol::Http2, &origin.address(), |_| {}).await;
    let (mut wrong, mut asked) = (Vec::new(), Vec::new());
    for (table, shapes) in [LENGTHS, CODINGS, CHUNKS, LINES, PLACES].into_iter().enumerate() {
        asked.push(0);
        for (number, (what, bytes, want)) in shapes.iter().enumerate() {
            let path = format!("/{table}-{number}.");
            let bytes = placed(bytes, &path);
            if said(&bytes).is_none() {
                continue;
            }
            asked[table] += 1;
            if let Some(why) = wrong_with(&edge, &origin, &path, &bytes, *want).await {
                wrong.push(format!("{what}: {why}"));
            }
        }
    }
    let smuggled = |target: &str| target.ends_with("/smuggled");
    wrong.extend(origin.requests().iter().filter(|r| smuggled(r.target())).map(|r| r.head.clone()));
    wrong.extend(origin.malformed());
    assert!(wrong.is_empty(), "{} of {asked:?}:\n{}", wrong.len(), wrong.join("\n\n"));
    assert!(asked.iter().sum::<usize>() > 40, "{asked:?}");
    assert!(edge.process().is_running() && !edge.process().stderr().contains("panicked"));
}
