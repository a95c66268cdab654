//! What the process of a function has, and what it cannot do any more.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::thread::JoinHandle;

use crate::sys::HAS_SANDBOX;
#[cfg(target_os = "linux")]
use crate::tests::world::{World, code, functions_named, generous};
use crate::worker::sandbox::drop_privileges;

/// The argument of the process that tries.
const TRIES: &str = "tries-everything";

/// Whether each of these is possible now.
fn possible() -> String {
    let tried = [
        ("read a file", File::open("/etc/passwd").is_ok()),
        ("write a file", File::create(std::env::temp_dir().join(TRIES)).is_ok()),
        ("list a folder", fs::read_dir("/").is_ok()),
        ("listen", TcpListener::bind("127.0.0.1:0").is_ok()),
        ("send", UdpSocket::bind("127.0.0.1:0").is_ok()),
        ("start a program", Command::new("true").status().is_ok()),
        ("use an inherited file", rustix::io::read(std::io::stdin(), &mut [0; 0]).is_ok()),
        // Joined: a thread that is still starting when the filter is installed aborts the process.
        ("start a thread", std::thread::Builder::new().spawn(|| {}).map(JoinHandle::join).is_ok()),
    ];
    let able = tried.iter().filter(|(_, is_possible)| *is_possible).map(|(what, _)| *what);
    able.collect::<Vec<_>>().join(", ")
}

/// Does nothing unless the next test runs it as a process of its own.
#[test]
fn process_that_tries_everything() {
    if !std::env::args().any(|argument| argument == TRIES) {
        return;
    }
    let mut socket = UnixStream::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
    let before = possible();
    drop_privileges(&socket, 32 << 20).unwrap();
    let after = possible();
    writeln!(socket, "{before}\n{after}").unwrap();
    std::process::exit(0); // the test's own end needs more rights
}

#[test]
fn a_process_can_only_talk_to_its_edge() {
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture", "tests::rights::process_that_tries_everything", TRIES])
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut told = String::new();
    ours.read_to_string(&mut told).unwrap();
    let status = child.wait().unwrap();
    drop(fs::remove_file(std::env::temp_dir().join(TRIES)));
    assert!(status.success(), "the confined process ended with {status}");
    let (before, after) = told.split_once('\n').unwrap();
    let all = "read a file, write a file, list a folder, listen, send, start a program, use an inherited file, start a thread";
    assert_eq!(before, all);
    if HAS_SANDBOX {
        assert_eq!(after.trim_end(), "");
    }
    // Resource limits alone prevent these.
    for right in ["read a file", "write a file", "list a folder", "listen", "send"] {
        assert!(!after.contains(right), "{after}");
    }
}

/// What the open files of a process are called.
#[cfg(target_os = "linux")]
fn files(pid: u32) -> String {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let names = files.map(|file| fs::read_link(file.unwrap().path()).unwrap_or_default());
    names.map(|name| name.display().to_string()).collect::<Vec<_>>().join(" ")
}

/// The processes with this argument.
#[cfg(target_os = "linux")]
fn with_argument(argument: &str) -> Vec<u32> {
    let pids = fs::read_dir("/proc").unwrap();
    let pids = pids.filter_map(|entry| entry.unwrap().file_name().to_str()?.parse::<u32>().ok());
    let has = |pid: &u32| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        command.split(|byte| *byte == 0).any(|word| word == argument.as_bytes())
    };
    pids.filter(has).collect()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_process_inherits_nothing() {
    let flags = rustix::fs::MemfdFlags::empty(); // children get it
    let _inherited = rustix::fs::memfd_create("of-the-edge", flags).unwrap();
    let mut usual = Command::new("/bin/cat").stdin(Stdio::piped()).spawn().unwrap();
    let name = format!("inherits-nothing-{}", std::process::id());
    let functions = functions_named(generous(), &name);
    let code = code("shop", "export default { fetch() { return new Response(); } };");
    World::echo().answer(&functions, &code, "GET http://shop.example/").await;
    let [pid] = with_argument(&name)[..] else { panic!("one process has the argument {name}") };
    assert!(files(usual.id()).contains("of-the-edge") && !files(pid).contains("of-the-edge"));
    let environment = |pid| fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    assert!(environment(usual.id()).contains("PATH=") && environment(pid).is_empty());
    usual.kill().unwrap();
    usual.wait().unwrap();
}
