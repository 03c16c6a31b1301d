//! P52 (own load): what one namespace may take of a front.

pub(super) mod files;
pub(super) mod newcomers;
pub(super) mod permits;
pub(super) mod throttle;
