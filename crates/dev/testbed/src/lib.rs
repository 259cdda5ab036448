//! The conditions of the paper's experiments: distant [`sites`], and the [`social`] graph of Chirp's users.

pub mod sites;
pub mod social;
