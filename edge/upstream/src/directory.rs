//! A directory as an origin. The program provides the server, which runs in this process, so an
//! edge treats the files like the responses of any other origin.

use std::io;
use std::path::Path;
use std::sync::OnceLock;

use meridian_edge_base::error::RunError;
use tokio::net::UnixStream;

/// Opens an HTTP/1.1 connection to the server of one directory.
pub type Connector = Box<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

static FILE_SERVER: OnceLock<fn(&Path) -> Connector> = OnceLock::new();

/// Lets the edges of this process serve directories with `serve`. Later calls change nothing.
pub fn set_file_server(serve: fn(&Path) -> Connector) {
    FILE_SERVER.get_or_init(|| serve);
}

pub(crate) fn open_directory(path: &Path) -> Result<Connector, RunError> {
    FILE_SERVER.get().map(|serve| serve(path)).ok_or_else(|| RunError::Config {
        key: "site.origin".to_owned(),
        value: path.display().to_string(),
        rule: "must be a URL: this program has no file server",
    })
}
