//! What a fuzz target consists of.

/// A decoder to test.
#[derive(Debug)]
pub struct Target {
    /// Its name on the command line.
    pub name: &'static str,
    /// Valid input.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Decodes the input. Panics if the decoder does something wrong.
    pub check: fn(&[u8]),
}
