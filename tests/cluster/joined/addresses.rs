//! The listeners that `join` writes.

use std::fs;

use meridian_tests::init_cluster::InitCluster;
use meridian_tests::process::Process;
use toml::Table;

/// A node listens on the family of its address.
pub(super) async fn check_listeners(cluster: &InitCluster) {
    let rows: [(&[&str], [&str; 4]); 4] = [
        (&["--address", "::1"], ["[::]:80", "[::]:443", "[::1]:1", "https://[::1]:1"]),
        (
            &["--address", "::1", "--listen", ":81", "--https", "0.0.0.0:82"],
            ["[::]:81", "0.0.0.0:82", "[::1]:2", "https://[::1]:2"],
        ),
        (
            &["--address", "127.0.0.1"],
            ["0.0.0.0:80", "0.0.0.0:443", "127.0.0.1:3", "https://127.0.0.1:3"],
        ),
        (
            &["--address", "127.0.0.1", "--bind", "0.0.0.0"],
            ["0.0.0.0:80", "0.0.0.0:443", "0.0.0.0:4", "https://127.0.0.1:4"],
        ),
    ];
    for (index, (options, want)) in rows.into_iter().enumerate() {
        let invited = cluster.run_json(&["invite", "edge", "--region", "iad"]).await;
        let token = cluster.home().join("token");
        fs::write(&token, invited["token"].as_str().unwrap()).unwrap();
        let dir = cluster.home().join(format!("new-{index}"));
        let url = invited["url"].as_str().unwrap();
        // The node is never started, so nothing uses its ports.
        let port = (index + 1).to_string();
        let join = [
            "join",
            url,
            "--token-file",
            token.to_str().unwrap(),
            "--dir",
            dir.to_str().unwrap(),
            "--port",
            &port,
        ];
        let ended = Process::run(&[&join, options].concat()).await;
        assert!(ended.status.success(), "{ended:?}");
        let config: Table = fs::read_to_string(dir.join("edge.toml")).unwrap().parse().unwrap();
        let listeners =
            [&config["listen"], &config["tls"]["listen"], &config["admin"], &config["admin_url"]];
        assert_eq!(listeners.map(|one| one.as_str().unwrap()), want, "{options:?}");
    }
}
