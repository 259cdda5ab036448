//! The values of [`ClientRequest::flow`](crate::ClientRequest::flow), which identify a flow within a connection.

use std::ops::Range;

/// From this wire version on, a flow can declare a job. Older nodes take such a flow for that of another user.
pub const JOBS_SINCE: u16 = 10;

const JOBS: Range<u8> = 224..240;

/// Returns the flow of the user with this hash, or the flow of that user's jobs.
#[must_use]
pub fn of_user(hash: u32, is_job: bool) -> u8 {
    let flows = if is_job { JOBS } else { 0..JOBS.start };
    flows.start + (hash % u32::from(flows.end - flows.start)) as u8
}

/// Returns true if `flow` declares a job on a connection with this wire version.
#[must_use]
pub fn is_job(flow: u8, version: u16) -> bool {
    version >= JOBS_SINCE && JOBS.contains(&flow)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_hash_of_any_release_is_mistaken_for_a_job() {
        for hash in 0..1000 {
            assert!(is_job(of_user(hash, true), 10) && !is_job(of_user(hash, false), 10) && !is_job(hash as u8, 9));
            assert_ne!(of_user(hash, false), of_user(!hash, false), "a user's second flow is separate");
        }
    }
}
