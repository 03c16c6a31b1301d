//! How long the exploration of a world takes.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Size {
    /// Seconds.
    Small,
    /// Minutes. Such worlds are explored only on request.
    Large,
    /// No exploration has reached its end. Random walks can find a violation in it, but can't exclude one.
    TooLarge,
}
