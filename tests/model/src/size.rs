//! How long the exploration of a world takes.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Size {
    /// Seconds.
    Small,
    /// Minutes. Such worlds are explored only on request.
    Large,
    /// No exploration has reached its end. It is searched for a few minutes, which can find a violation but can't exclude one.
    TooLarge,
}
