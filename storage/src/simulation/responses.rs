//! How a simulated replica server reports completions: by advancing the connection's write watermark, or with a
//! response per request.

use crate::replica::{OpCompletion, Watermark};
use crate::server::work::{of_mark, of_result};
use crate::wire::{RequestId, Response};

/// Selects how a completed operation is reported to the owner.
#[derive(Debug, Clone, Copy)]
pub enum ResponseKind {
    /// Report completion by advancing the connection's write watermark.
    Mark,
    /// Report completion in a response of its own, addressed to the request with this ID.
    Answer(RequestId),
}

impl ResponseKind {
    /// Builds the response to a completed replica operation and advances the connection's watermark `mark`. Returns
    /// `None` if an operation that is acknowledged by watermark completed with an individual result instead.
    pub fn response(self, completion: OpCompletion, mark: &mut Watermark) -> Option<Response> {
        match (self, completion) {
            (Self::Mark, OpCompletion::Mark(reached)) => {
                mark.advance(reached);
                Some(of_mark(*mark))
            }
            (Self::Mark, OpCompletion::Done(_)) => None,
            (Self::Answer(id), completion) => {
                let result = match completion {
                    OpCompletion::Mark(reached) => reached.into_result(),
                    OpCompletion::Done(result) => result,
                };
                Some(Response::Answer { id, answer: of_result(result) })
            }
        }
    }
}
