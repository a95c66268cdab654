//! The admin socket of a running `up`: a request and a response, each one line of JSON over a Unix
//! socket.
//!
//! # Invariants
//! - Only the owner of the socket may send requests.
//! - Requests are handled one at a time. An idle connection is closed after [`READ_TIMEOUT`].

use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::units::Region;
use serde::{Deserialize, Serialize};
use tempfile::{Builder, TempDir};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader as AsyncBufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::error::UpError;

/// Name of the socket in the cluster directory.
pub(crate) const SOCKET: &str = "up.sock";

/// The longest socket path that all systems accept, in bytes.
const MAX_PATH_LEN: usize = 100;

/// Max length of a line, in bytes.
const MAX_LINE_LEN: u64 = 64 << 10;

/// Timeout for receiving a request.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the response, which waits for edges to start or drain.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegionChange {
    /// Start edges in a new region; the response is sent when they are ready.
    Add { region: Region, edges: u16 },
    /// Drain and stop the edges of a region; the response is sent when they have stopped.
    Remove { region: Region },
}

/// The result: the affected edges, or an error.
pub type ChangeOutcome = Result<Vec<String>, String>;

/// A request and the channel for its result.
pub(crate) type ChangeRequest = (RegionChange, oneshot::Sender<ChangeOutcome>);

/// A path to the socket in `dir` that is at most `MAX_PATH_LEN` long, through a symlink if
/// necessary. Valid until the returned temporary directory is dropped.
fn socket_path(dir: &Path) -> io::Result<(PathBuf, Option<TempDir>)> {
    let path = dir.join(SOCKET);
    if path.as_os_str().len() <= MAX_PATH_LEN {
        return Ok((path, None));
    }
    // Not in `TMPDIR`, which may be long, too.
    let temp_dir = Builder::new().permissions(Permissions::from_mode(0o700)).tempdir_in("/tmp")?;
    let link = temp_dir.path().join("dir");
    symlink(dir.canonicalize()?, &link)?;
    Ok((link.join(SOCKET), Some(temp_dir)))
}

/// The listening socket. Dropping it removes the socket file.
#[derive(Debug)]
pub(crate) struct AdminSocket {
    listener: UnixListener,
    file: PathBuf,
}

impl AdminSocket {
    /// Listens in `dir`, which this process has locked.
    pub(crate) fn bind(dir: &Path) -> Result<Self, UpError> {
        let file = dir.join(SOCKET);
        let failed = UpError::file("listen at", file.clone());
        match fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
            _ => {} // a stale socket may remain from an `up` that was killed
        }
        let (path, temp_dir) = socket_path(dir).map_err(&failed)?;
        let listener = UnixListener::bind(path).map_err(&failed)?;
        drop(temp_dir);
        fs::set_permissions(&file, Permissions::from_mode(0o600)).map_err(&failed)?;
        Ok(Self { listener, file })
    }

    /// Accepts requests one at a time, and passes them to `requests`.
    pub(crate) async fn serve(self, requests: mpsc::Sender<ChangeRequest>) {
        loop {
            if let Ok((stream, _)) = self.listener.accept().await {
                drop(serve_connection(stream, &requests).await); // the client can retry
            }
        }
    }
}

impl Drop for AdminSocket {
    fn drop(&mut self) {
        fs::remove_file(&self.file).ok();
    }
}

async fn serve_connection(
    stream: UnixStream,
    requests: &mpsc::Sender<ChangeRequest>,
) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    let mut read = AsyncBufReader::new(read.take(MAX_LINE_LEN));
    timeout(READ_TIMEOUT, read.read_line(&mut line)).await??;
    let outcome: ChangeOutcome = match serde_json::from_str(&line) {
        Ok(change) => {
            let (reply, outcome) = oneshot::channel();
            let stopping = "this `up` is stopping";
            match requests.send((change, reply)).await {
                Ok(()) => outcome.await.unwrap_or_else(|_dropped| Err(stopping.to_owned())),
                Err(_closed) => Err(stopping.to_owned()),
            }
        }
        Err(error) => Err(format!("invalid request: {error}")),
    };
    let mut response = serde_json::to_vec(&outcome)?;
    response.push(b'\n');
    write.write_all(&response).await
}

/// Sends `change` to the `up` of `dir`, and waits for the result. Blocks.
pub fn send_request(dir: &Path, change: &RegionChange) -> io::Result<ChangeOutcome> {
    let (path, _temp_dir) = socket_path(dir)?;
    let mut stream = StdUnixStream::connect(path)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let mut line = serde_json::to_vec(change)?;
    line.push(b'\n');
    stream.write_all(&line)?;
    let mut response = String::new();
    BufReader::new(stream.take(MAX_LINE_LEN)).read_line(&mut response)?;
    Ok(serde_json::from_str(&response)?)
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::{AdminSocket, RegionChange, send_request};

    #[tokio::test(flavor = "multi_thread")]
    async fn accepts_orders_in_folders_with_long_paths() {
        for name in ["a".to_owned(), "x".repeat(200)] {
            let home = tempfile::tempdir().unwrap();
            let dir = home.path().join(name);
            std::fs::create_dir(&dir).unwrap();
            let (sender, mut orders) = mpsc::channel(1);
            let hearing =
                tokio::task::JoinSet::from_iter([AdminSocket::bind(&dir).unwrap().serve(sender)]);
            let order = RegionChange::Add { region: "syd".parse().unwrap(), edges: 2 };
            let (asked, there) = (order.clone(), dir.clone());
            let asking = tokio::task::spawn_blocking(move || send_request(&there, &asked).unwrap());
            let (got, to) = orders.recv().await.unwrap();
            assert_eq!(got, order);
            to.send(Ok(vec!["syd-1".to_owned()])).unwrap();
            assert_eq!(asking.await.unwrap(), Ok(vec!["syd-1".to_owned()]));
            drop(hearing);
        }
    }
}
