//! A request that may write. It is evaluated again whenever another front commits first.

use super::shared::{Published, Snapshot};
use crate::machine::Draft;
use crate::refusal::Refusal;
use crate::storage::Head;
use std::sync::Arc;
use tokio::sync::oneshot;

pub(super) trait Job: Send {
    fn evaluate(&mut self, draft: &mut Draft, head: &Head);
    /// Its caller has stopped waiting.
    fn is_abandoned(&self) -> bool;
    /// The last evaluation is committed in this snapshot, or has failed.
    fn finish(self: Box<Self>, outcome: Published);
}

pub(super) type Finished<T> = Result<(T, Arc<Snapshot>), Refusal>;

struct Typed<F, T> {
    request: F,
    result: Result<T, Refusal>,
    caller: oneshot::Sender<Finished<T>>,
}

pub(super) fn new<T: Send + 'static>(
    request: impl Fn(&mut Draft, &Head) -> Result<T, Refusal> + Send + 'static,
) -> (Box<dyn Job>, oneshot::Receiver<Finished<T>>) {
    let (caller, finished) = oneshot::channel();
    (Box::new(Typed { request, result: Err(Refusal::Timeout), caller }), finished)
}

impl<F: Fn(&mut Draft, &Head) -> Result<T, Refusal> + Send, T: Send> Job for Typed<F, T> {
    fn evaluate(&mut self, draft: &mut Draft, head: &Head) {
        self.result = draft.run(|draft| (self.request)(draft, head));
    }

    fn is_abandoned(&self) -> bool {
        self.caller.is_closed()
    }

    fn finish(self: Box<Self>, outcome: Published) {
        let Typed { result, caller, .. } = *self;
        let finished = match outcome {
            Ok(snapshot) => result.map(|answer| (answer, snapshot)),
            Err(refusal) => Err(refusal),
        };
        let _abandoned = caller.send(finished);
    }
}
