//! The properties that must hold in every world.

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Violation {
    pub property: &'static str,
    pub what: String,
}

pub(crate) const DURABLE: &str = "an acknowledged write is on the disks of a majority";
pub(crate) const AGREE: &str = "all replicas commit the same entries";
pub(crate) const KEPT: &str = "the primary has all committed entries";
pub(crate) const READ: &str = "a read sees all writes acknowledged before it";
pub(crate) const PROMISE: &str = "a promise never falls";
// P28 (request IDs).
pub(crate) const ONCE: &str = "a request takes effect once";
// P29 (honest outcomes).
pub(crate) const HONEST: &str = "a write reported as having no effect never has one";
pub(crate) const ASSERTED: &str = "the code's own assertions hold";
pub(crate) const RECOVERS: &str = "nodes recover from every crash";

/// Turns the names of properties into the properties of a model. Each holds until the history records its violation.
macro_rules! properties {
    ($model:ty: $($name:ident)+) => {
        /// What must always hold.
        pub(crate) const PROPERTIES: &[stateright::Property<$model>] = &[
            $(stateright::Property {
                expectation: stateright::Expectation::Always,
                name: $name,
                condition: |_, state| {
                    state.history.violation.as_ref().is_none_or(|violation| violation.property != $name)
                },
            },)+
        ];
    };
}
pub(crate) use properties;
