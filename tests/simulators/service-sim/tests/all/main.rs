//! Random seeds, and what they can't show: the number of requests, and the words for damage.

mod archives;
mod seeds;
