//! Orders to a running `up`: a request and an answer, each one line of JSON over a Unix socket.
//!
//! # Invariants
//! - Only the owner of the socket may send orders.
//! - Orders are executed one at a time. A silent connection is closed after [`PATIENCE`].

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

use crate::up::error::UpError;

/// Name of the socket in the folder.
pub(crate) const SOCKET: &str = "up.sock";

/// The longest socket path that all systems accept, in bytes.
const LONGEST_PATH: usize = 100;

/// The longest line, in bytes.
const LONGEST_LINE: u64 = 64 << 10;

/// Time limit for receiving an order.
const PATIENCE: Duration = Duration::from_secs(5);

/// Time limit for its execution: edges start, or drain.
const LONGEST: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RegionChange {
    /// Start edges in a new region; answered when they are ready.
    Add { region: Region, edges: u16 },
    /// Drain and stop the edges of a region; answered when they have stopped.
    Remove { region: Region },
}

/// The result: the affected edges, or an error.
pub(crate) type Outcome = Result<Vec<String>, String>;

/// An order and the channel for its result.
pub(crate) type Waiting = (RegionChange, oneshot::Sender<Outcome>);

/// A path for the socket in `dir` that is short enough. It is valid until the temporary folder is dropped.
fn socket(dir: &Path) -> io::Result<(PathBuf, Option<TempDir>)> {
    let path = dir.join(SOCKET);
    if path.as_os_str().len() <= LONGEST_PATH {
        return Ok((path, None));
    }
    // Not in `TMPDIR`, which may be long, too.
    let folder = Builder::new().permissions(Permissions::from_mode(0o700)).tempdir_in("/tmp")?;
    let link = folder.path().join("dir");
    symlink(dir.canonicalize()?, &link)?;
    Ok((link.join(SOCKET), Some(folder)))
}

/// Receives the orders for `dir`, until it is dropped.
#[derive(Debug)]
pub(crate) struct Orders {
    listener: UnixListener,
    file: PathBuf,
}

impl Orders {
    /// Listens in `dir`, which this process has locked.
    pub(crate) fn at(dir: &Path) -> Result<Self, UpError> {
        let file = dir.join(SOCKET);
        let failed = UpError::file("listen at", file.clone());
        match fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
            _ => {} // left by an `up` that was killed
        }
        let (path, folder) = socket(dir).map_err(&failed)?;
        let listener = UnixListener::bind(path).map_err(&failed)?;
        drop(folder);
        fs::set_permissions(&file, Permissions::from_mode(0o600)).map_err(&failed)?;
        Ok(Self { listener, file })
    }

    /// Receives orders one after the other, and passes them to `orders`.
    pub(crate) async fn serve(self, orders: mpsc::Sender<Waiting>) {
        loop {
            if let Ok((stream, _)) = self.listener.accept().await {
                drop(serve(stream, &orders).await); // the client can send its order again
            }
        }
    }
}

impl Drop for Orders {
    fn drop(&mut self) {
        fs::remove_file(&self.file).ok();
    }
}

async fn serve(stream: UnixStream, orders: &mpsc::Sender<Waiting>) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut line = String::new();
    let mut read = AsyncBufReader::new(read.take(LONGEST_LINE));
    timeout(PATIENCE, read.read_line(&mut line)).await??;
    let outcome: Outcome = match serde_json::from_str(&line) {
        Ok(order) => {
            let (to, outcome) = oneshot::channel();
            let ending = "this `up` is stopping";
            match orders.send((order, to)).await {
                Ok(()) => outcome.await.unwrap_or_else(|_dropped| Err(ending.to_owned())),
                Err(_closed) => Err(ending.to_owned()),
            }
        }
        Err(error) => Err(format!("invalid request: {error}")),
    };
    let mut answer = serde_json::to_vec(&outcome)?;
    answer.push(b'\n');
    write.write_all(&answer).await
}

/// Sends `order` to the `up` of `dir`, and waits for the result. Blocks.
pub(crate) fn ask(dir: &Path, order: &RegionChange) -> io::Result<Outcome> {
    let (path, _folder) = socket(dir)?;
    let mut stream = StdUnixStream::connect(path)?;
    stream.set_read_timeout(Some(LONGEST))?;
    let mut line = serde_json::to_vec(order)?;
    line.push(b'\n');
    stream.write_all(&line)?;
    let mut answer = String::new();
    BufReader::new(stream.take(LONGEST_LINE)).read_line(&mut answer)?;
    Ok(serde_json::from_str(&answer)?)
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::{Orders, RegionChange, ask};

    #[tokio::test(flavor = "multi_thread")]
    async fn accepts_orders_in_folders_with_long_paths() {
        for name in ["a".to_owned(), "x".repeat(200)] {
            let home = tempfile::tempdir().unwrap();
            let dir = home.path().join(name);
            std::fs::create_dir(&dir).unwrap();
            let (sender, mut orders) = mpsc::channel(1);
            let hearing =
                tokio::task::JoinSet::from_iter([Orders::at(&dir).unwrap().serve(sender)]);
            let order = RegionChange::Add { region: "syd".parse().unwrap(), edges: 2 };
            let (asked, there) = (order.clone(), dir.clone());
            let asking = tokio::task::spawn_blocking(move || ask(&there, &asked).unwrap());
            let (got, to) = orders.recv().await.unwrap();
            assert_eq!(got, order);
            to.send(Ok(vec!["syd-1".to_owned()])).unwrap();
            assert_eq!(asking.await.unwrap(), Ok(vec!["syd-1".to_owned()]));
            drop(hearing);
        }
    }
}
