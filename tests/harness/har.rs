//! Recorded visits, as a browser exports them.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

/// A request such as `GET /`, with its headers.
pub type Recorded<'a> = (&'a str, &'a [(&'a str, &'a str)]);

/// Writes the file `name` in `dir`, and returns its path. `site` is where the visit was made.
pub fn write_har(dir: &Path, name: &str, site: &str, requests: &[Recorded<'_>]) -> String {
    let build_entry = |(line, headers): &Recorded<'_>| {
        let (method, target) = line.split_once(' ').unwrap();
        let headers: Value =
            headers.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        let request =
            json!({"method": method, "url": format!("{site}{target}"), "headers": headers});
        json!({"request": request, "response": {"status": 200}})
    };
    let entries: Value = requests.iter().map(build_entry).collect();
    let file = dir.join(name);
    fs::write(&file, json!({"log": {"entries": entries}}).to_string()).unwrap();
    file.to_str().unwrap().to_owned()
}
