//! In each cell, one node repeats the request for an asset as a guest, and users then get hits.

use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::matrix::client::{Client, Received};
use crate::matrix::exchange::{Exchange, Message, make_body};
use crate::matrix::list_cells;
use crate::matrix::nodes::Nodes;
use crate::matrix::origin::{Origin, OriginProtocol, Scripts};

#[tokio::test]
async fn an_asset_becomes_a_hit_for_users_in_all_cells() {
    let protocols = [OriginProtocol::Http1, OriginProtocol::H2c];
    let body = make_body(100_000);
    let request = Message::new("GET /$ID/a.png").header("cookie", "session=anna");
    let image = Message::new("200").header("content-type", "image/png");
    let image = image.header("cache-control", "max-age=3600").streamed(body.clone());
    let exchange = Exchange::forward(request.header("x-login", "anna"), image);
    for protocol in protocols {
        let scripts = Scripts::default();
        let origin = Origin::start(protocol, &scripts).await;
        let nodes = Nodes::start(&origin, ["", ""]).await;
        let cells = list_cells(&protocols, 0).into_iter().filter(|cell| cell.origin == protocol);
        for (number, cell) in cells.enumerate() {
            let id = format!("id-{number:05}");
            let exchange = exchange.with_id(&id);
            scripts.set_script(&id, &exchange);
            let url = nodes.find_url(cell.route, cell.client.has_tls());
            let mut client = Client::new(cell.client, url);
            let requests = eventually(format!("a hit in {cell:?}"), WAIT_TIMEOUT, async || {
                let before = scripts.list_requests(&id);
                let mut received = Received::default();
                client.run_exchange(&exchange, &mut received).await.unwrap();
                assert!(received.body.as_deref() == Some(&body[..]), "{cell:?}");
                (scripts.list_requests(&id).len() == before.len()).then_some(before)
            })
            .await;
            let guests = requests.iter().filter(|one| one.find_header("cookie").is_none());
            let logins = Vec::from_iter(guests.map(|one| one.find_header("x-login")));
            assert_eq!(logins, [None], "{cell:?}");
        }
    }
}
