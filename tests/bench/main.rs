//! The servers and clients of the benchmarks, as subcommands of one program.

mod available;
mod bare;
mod crowd;
mod downloads;
mod frozen;
mod handshakes;
mod purges;
mod sites;
mod visitors;

use std::io;

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.split_first().map(|(command, rest)| (command.as_str(), rest)) {
        Some(("available", [])) => available::run().await,
        Some(("bare", rest)) => bare::run(rest).await,
        Some(("crowd", [])) => crowd::run().await,
        Some(("downloads", rest)) => downloads::run(rest).await,
        Some(("frozen", [])) => frozen::run().await,
        Some(("handshakes", rest)) => handshakes::run(rest).await,
        Some(("purges", [])) => purges::run().await,
        Some(("sites", rest)) => sites::run(rest).await,
        _ => Err(io::Error::other(
            "usage: bench available | bare | crowd | downloads | frozen | handshakes | purges | sites",
        )),
    }
}
