//! A process and its machine: settings, the data directory, clocks, its health, and how the process starts and ends.

pub mod agreed_clock;
pub mod data_directory;
pub mod environment;
pub mod health;
pub(crate) mod known_marks;
pub(crate) mod main_function;
pub mod settings;
pub mod shutdown;
pub(crate) mod started_by;
pub(crate) mod volume_space;
