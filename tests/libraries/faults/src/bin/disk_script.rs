//! A process for the tests of the disk. Each argument is a step, such as `write a 0 x`, in the current directory.

use rustix::fs::{Mode, OFlags};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use wal::Files;

const SECTOR: usize = 512;

fn main() -> io::Result<()> {
    faults::power::report_calls()?;
    for step in std::env::args().skip(1) {
        // The disk has to follow new threads, too.
        std::thread::spawn(move || run(&step)).join().expect("the step is valid")?;
    }
    Ok(())
}

fn run(step: &str) -> io::Result<()> {
    let open = |name: &str, flags| rustix::fs::open(name, flags | OFlags::WRONLY, Mode::RWXU).map(File::from);
    let offset = |sector: &str| sector.parse::<u64>().expect("a number") * SECTOR as u64;
    // Each letter fills a sector.
    let sectors = |letters: &str| letters.bytes().flat_map(|letter| [letter; SECTOR]).collect::<Vec<u8>>();
    match step.split(' ').collect::<Vec<_>>()[..] {
        ["create", name, letters] => File::create(name)?.write_all(&sectors(letters)),
        ["write", name, at, letters] => open(name, OFlags::empty())?.write_all_at(&sectors(letters), offset(at)),
        ["write-dsync", name, at, letters] => open(name, OFlags::DSYNC)?.write_all_at(&sectors(letters), offset(at)),
        // With O_DIRECT, where the file system has it.
        ["write-direct", name, letters] => wal::RealFiles.open(Path::new(name))?.write_at(&sectors(letters), 0),
        ["append", name, letters] => open(name, OFlags::APPEND)?.write_all(&sectors(letters)),
        ["resize", name, to] => open(name, OFlags::empty())?.set_len(offset(to)),
        ["sync", name] => Ok(rustix::fs::fsync(File::open(name)?)?),
        ["mkdir", name] => fs::create_dir(name),
        ["rename", from, to] => fs::rename(from, to),
        ["remove", name] if Path::new(name).is_dir() => fs::remove_dir_all(name),
        ["remove", name] => fs::remove_file(name),
        ["symlink", target, name] => std::os::unix::fs::symlink(target, name),
        ["link", from, to] => fs::hard_link(from, to),
        ["pause"] => Ok(rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::STOP)?),
        ["open-data-directory", name] => daemon::DataDirectory::open(name).map(|_| ()).map_err(io::Error::other),
        ["create-log-directory", name] => wal::RealFiles.create_directory(Path::new(name)),
        _ => panic!("unknown step: {step}"),
    }
}
