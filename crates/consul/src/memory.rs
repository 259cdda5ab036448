//! Keeps large replies within the shared memory budget.

use crate::routes::Call;
use scatter_service::Problem;
use scatter_service::http::{Lease, SMALL_REPLY_BYTES};

/// The usual size of a row's JSON text without its key and value.
const ROW_OVERHEAD_BYTES: usize = 128;

/// The reason why a step has no result.
pub(crate) enum Stop {
    Failed(Problem),
    /// The step had no effect, and needs this many bytes for its reply.
    Memory(usize),
}

impl From<Problem> for Stop {
    fn from(problem: Problem) -> Self {
        Self::Failed(problem)
    }
}

/// Estimates the size of the JSON text of rows whose keys and values have `bytes` in all.
pub(crate) const fn json_bytes(rows: usize, bytes: usize) -> usize {
    bytes / 3 * 4 + rows * ROW_OVERHEAD_BYTES
}

impl Call<'_> {
    fn lease(&self) -> &Lease {
        self.memory.get_or_init(|| self.host.budgets().replies.lease(&self.caller))
    }

    /// Grows the memory of the reply to `bytes`, without waiting.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), Stop> {
        if bytes <= SMALL_REPLY_BYTES || self.lease().try_reserve(bytes) { Ok(()) } else { Err(Stop::Memory(bytes)) }
    }

    /// Runs `step`, and again after waiting for the memory that it lacked. No data is held during that wait.
    pub(crate) async fn with_memory<T, F>(&self, mut step: impl FnMut() -> F) -> Result<T, Problem>
    where
        F: Future<Output = Result<T, Stop>>,
    {
        let mut reread = None;
        loop {
            let bytes = match step().await {
                Ok(result) => return Ok(result),
                Err(Stop::Failed(problem)) => return Err(problem),
                Err(Stop::Memory(bytes)) => bytes,
            };
            let turn = reread.insert(self.host.budgets().rereads.lease(&self.caller));
            self.lease().release();
            self.lease().reserve(bytes, self.deadline.into()).await?;
            turn.reserve(bytes, self.deadline.into()).await?;
        }
    }
}
