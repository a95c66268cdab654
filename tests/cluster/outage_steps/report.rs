//! `meridian outage` agrees with what clients get after edges have joined and died.

use serde_json::Value;

use crate::outage_steps::case::{Id, Setup, Step};
use crate::outage_steps::pages::HOST;
use crate::outage_steps::player::Player;

/// Returns the number of pages that are lost.
async fn compare_report(player: &Player) -> usize {
    let edges = &player.nodes.edges;
    player.nodes.wait_for_handovers().await;
    let pages: Vec<_> = player.pages.all.iter().filter(|page| page.theme == "light").collect();
    let urls: Vec<_> = pages.iter().map(|page| format!("http://{HOST}{}", page.path)).collect();
    let mut words = vec!["outage", "--json", "--header", "X-Theme: light", "--url"];
    words.extend(urls.iter().map(String::as_str));
    let report: Value =
        serde_json::from_str(&player.nodes.replica.run_for_output(&words).await).unwrap();
    let rows = report["urls"].as_array().unwrap();
    assert_eq!(rows.len(), pages.len(), "{report:#}");
    for (page, url) in pages.iter().zip(&urls) {
        let row = rows.iter().find(|row| row["url"] == *url).unwrap();
        let (_, edge) = edges.iter().find(|(id, _)| row["edge"] == id.name()).unwrap();
        let is_served = page.request(&edge.url).await.is_ok_and(|reply| reply.status == 200);
        assert_eq!(row["survives"], is_served, "{row}");
    }
    rows.iter().filter(|row| row["survives"] == false).count()
}

#[tokio::test]
async fn predicts_a_new_edge_a_restore_and_a_dead_edge() {
    let setup = Setup { edges: 2, ..Setup::default() };
    let mut player = Player::new(setup).await;
    player.begin_outage(setup).await;
    player.take_step(Step::StopOrigin).await;
    for step in [Step::Start(Id::Edge(3)), Step::Restore] {
        player.take_step(step).await;
        assert_eq!(compare_report(&player).await, 0, "{step:?}");
    }
    player.nodes.edges.remove(&Id::Edge(2)); // kills it
    assert!(compare_report(&player).await > 0);
}
