//! Replaces the C library's `sync_file_range`, which sled calls after each write to its log.
//!
//! Sled takes that call for an fsync, but it syncs neither the disk's cache nor the file's length. Sled offers no other way
//! to step in before it reuses a segment. The linker prefers this definition to the C library's.
//!
//! This is the only unsafe code of the project.

#![allow(unsafe_code, reason = "defines a C function")]

use super::durability;
use std::ffi::{c_int, c_uint};
use std::fs::File;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
}

/// See [`durability::after_write`]. Returns 0, or -1 with `errno` set.
///
/// # Safety
/// `descriptor` must be open until the call returns.
#[unsafe(no_mangle)]
unsafe extern "C" fn sync_file_range(descriptor: c_int, offset: i64, _bytes: i64, _flags: c_uint) -> c_int {
    // SAFETY: the caller keeps the descriptor open, and `ManuallyDrop` never closes it.
    let file = ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) });
    let Err(error) = durability::after_write(&file, offset as u64) else { return 0 };
    let code = error.raw_os_error().unwrap_or(rustix::io::Errno::IO.raw_os_error());
    // SAFETY: the pointer is this thread's `errno`, which lives as long as the thread.
    unsafe { *__errno_location() = code };
    -1
}
