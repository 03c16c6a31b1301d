//! Power cuts under a real process.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod directories;
mod losses;
mod machine;
mod processes;
mod stores;
