//! The advice of `meridian load plan` on the size of a cache.

use std::fs;
use std::path::Path;

use meridian_tests::process::Process;

/// Plans for 61 requests for six files of `size` bytes, `pause` seconds apart. Joins wrapped lines.
async fn run_plan(folder: &Path, pause: u64, size: u64) -> String {
    let rows: String = (0..=60).map(|at| format!("{},{},{size}\n", at * pause, at % 6)).collect();
    let file = folder.join("trace.csv");
    fs::write(&file, format!("t,key,size\n{rows}")).unwrap();
    let ended = Process::run(&["load", "plan", file.to_str().unwrap()]).await;
    Vec::from_iter(ended.stdout.split_whitespace()).join(" ")
}

#[tokio::test]
async fn the_advised_keys_work_in_the_file_that_is_named() {
    let home = tempfile::tempdir().unwrap();
    for (size, capacity) in [(1 << 20, "8MiB"), (20 << 20, "128MiB")] {
        let text = run_plan(home.path(), 1_440, size).await;
        assert!(text.contains(&format!("`meridian up --capacity {capacity}`")), "{text}");
        assert!(text.contains("in each edge's file") && !text.contains("covers only"), "{text}");

        let keys = Vec::from_iter(text.split('`').filter(|part| part.starts_with("cache.")));
        assert_eq!(keys[0], format!("cache.capacity = \"{capacity}\""));
        let file = home.path().join("edge.toml");
        let site = "[[site]]\nname = 'a'\ndefault = true\norigins = ['http://127.0.0.1:1']";
        let node = "name = 'a'\nregion = 'fra'\nlisten = '127.0.0.1:2'\nadmin = '127.0.0.1:3'";
        let edge = format!("{node}\n{}\n{site}", keys.join("\n"));
        fs::write(&file, edge).unwrap();
        let checked = Process::run(&["check", file.to_str().unwrap()]).await;
        assert!(checked.status.success(), "{checked:?}");
    }
}

#[tokio::test]
async fn a_short_log_gives_only_a_lower_limit() {
    let home = tempfile::tempdir().unwrap();
    let text = run_plan(home.path(), 3, 1 << 20).await;
    assert!(text.contains("at least 8 MiB") && text.contains("covers only 3 minutes"), "{text}");
    assert!(!text.contains("capacity"), "there is no setting to paste: {text}");
}
