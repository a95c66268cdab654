//! The portable code gives the same results as that for Linux.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::sys::platform::types::ProcessState;
use crate::sys::platform::{linux, portable};

fn is_installed(program: &str) -> bool {
    let is_found = Command::new(program).arg("--help").output().is_ok();
    if !is_found {
        println!("skipped: {program} is not installed");
    }
    is_found
}

#[test]
fn both_describe_the_machine_and_its_processes() {
    if !is_installed("ps") {
        return;
    }
    assert_eq!(portable::read_boot_id().unwrap(), linux::read_boot_id().unwrap());
    assert_eq!(portable::read_kernel_release().unwrap(), linux::read_kernel_release().unwrap());
    // Some containers show their own limit in `/proc/meminfo`.
    assert!(portable::read_machine_memory().unwrap() >= linux::read_machine_memory().unwrap());

    let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    let pid = Pid::from_child(&child);
    let read = || [linux::read_process_state(pid), portable::read_process_state(pid)];
    let running = read();
    kill_process(pid, Signal::STOP).unwrap();
    waitpid(Some(pid), WaitOptions::UNTRACED).unwrap();
    let stopped = read();
    child.kill().unwrap();
    child.wait().unwrap();
    let want = |is_stopped| [Some(ProcessState { parent: getpid(), is_stopped }); 2];
    assert_eq!([running, stopped, read()], [want(false), want(true), [None; 2]]);
}

#[test]
fn both_list_open_files() {
    if !is_installed("lsof") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let [open, closed] =
        ["Büro 100%41", "closed"].map(|name| folder.path().canonicalize().unwrap().join(name));
    let _file = File::create(&open).unwrap();
    File::create(&closed).unwrap();
    for list in [linux::list_open_files(), portable::list_open_files()] {
        assert!(list.contains(&open) && !list.contains(&closed));
    }
}

#[test]
fn both_notice_nohup() {
    const MARK: &str = "under-nohup";
    assert_eq!(portable::ignores_hang_up(), linux::ignores_hang_up());
    if std::env::args().any(|argument| argument == MARK) {
        assert!(linux::ignores_hang_up());
        return;
    }
    let mut again = Command::new("nohup");
    let output = again.arg(linux::find_program()).args(["both_notice_nohup", MARK]).output();
    let output = String::from_utf8(output.unwrap().stdout).unwrap();
    assert!(output.contains(" 1 passed"), "{output}");
}

#[tokio::test]
async fn both_send_a_part_of_a_file() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(b"0123456789").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for send in [linux::send_file, portable::send_file] {
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        assert_eq!(send(&stream, b"head", file.as_fd(), 0, 0).unwrap(), 4);
        assert_eq!(send(&stream, b"", file.as_fd(), 2, 3).unwrap(), 3);
        drop(stream);
        let mut received = String::new();
        listener.accept().await.unwrap().0.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "head234");
    }
}
