//! The disk cache of 0.6.0, whose records allow more than this release does.
//!
//! They are usable in an outage for a year after the recording.

use std::fs;
use std::time::SystemTime;

use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, status};

use super::{released, unpack};
use crate::site::changes::{add_disk, wait_for_disk};

#[tokio::test]
async fn old_records_open_and_follow_the_new_rules() {
    let home = unpack(&released("../12b1eaa3/disk.tar.gz")).await;
    let disk = fs::metadata(home.path().join("meridian/disk")).unwrap();
    let age = SystemTime::now().duration_since(disk.modified().unwrap());
    let sites = fs::read_to_string(released("../12b1eaa3/sites.toml")).unwrap();
    let sites: toml::Table = toml::from_str(&sites).unwrap();
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        edge.site = sites["site"].clone().try_into().unwrap();
        edge.origin[0].breaker.enabled = Some(false);
        add_disk(edge, &home.path().join("meridian"));
    })
    .await;
    wait_for_disk(&edge).await;
    origin.script_default(status(500));
    let user = [("cookie", "session=anna")];
    assert_eq!(edge.get_with("/me", &user).await.status, 500);
    assert_eq!(edge.get_with("/draft", &user).await.status, 500);
    // With `public`, these may have been made for a user, so they need a guest's 304.
    for path in ["/max-age", "/draft"] {
        assert_eq!(edge.get(path).await.status, 500, "{path}");
    }
    let may_stand_in = age.is_ok_and(|age| age.as_secs() < 360 * 86_400);
    origin.script_default(status(503));
    if may_stand_in {
        for path in ["/page", "/directive"] {
            let reply = edge.get_with(path, &[("accept", "text/html")]).await;
            assert_eq!(reply.text(), "recorded", "{path} in an outage");
        }
    }
    for path in ["/max-age", "/page", "/public", "/directive"] {
        origin.script(path, status(304).header("etag", "\"recorded\""));
        assert_eq!(edge.get(path).await.text(), "recorded", "{path}");
    }
    assert_eq!(edge.metric("edge_disk_errors_total").await, 0.0);
}
