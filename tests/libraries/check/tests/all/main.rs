//! Long histories, and the report's page.

mod long_histories;
#[cfg(feature = "porcupine")]
mod porcupine;
mod report_page;
