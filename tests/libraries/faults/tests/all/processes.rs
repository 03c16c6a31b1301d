//! A traced process can be stalled, paused and killed.

use crate::machine::{Machine, WAIT_MAX};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

fn wait_until(is_reached: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_reached() {
        assert!(began.elapsed() < WAIT_MAX);
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_stalled_sync_never_returns_and_makes_nothing_durable() {
    let outcome = |seed| {
        let machine = Machine::new();
        let (process, ended) = machine.start("pause; mkdir d; sync .; write a 0 x; sync a; write a 1 y");
        wait_until(|| process.is_paused());
        machine.disk.stall_from(|path| path.ends_with("a"));
        kill_process(Pid::from_raw(process.id() as i32).unwrap(), Signal::CONT).unwrap();
        wait_until(|| machine.disk.stalled_at().is_some());
        drop(process);
        assert_eq!(ended.recv_timeout(WAIT_MAX).unwrap().signal(), Some(Signal::KILL.as_raw()));
        machine.cut_power(seed).unwrap();
        machine.files()
    };
    assert_eq!((0..20).map(outcome).collect::<BTreeSet<_>>(), ["a=oo d/", "a=xo d/"].map(String::from).into());
}

#[test]
fn a_paused_process_does_nothing_and_can_be_killed() {
    let machine = Machine::new();
    let (process, ended) = machine.start("pause; remove a");
    wait_until(|| process.is_paused());
    assert_eq!(ended.recv_timeout(Duration::from_millis(100)), Err(std::sync::mpsc::RecvTimeoutError::Timeout));
    drop(process);
    assert_eq!(ended.recv_timeout(WAIT_MAX).unwrap().signal(), Some(Signal::KILL.as_raw()));
    assert_eq!(machine.files(), "a=oo");
}
