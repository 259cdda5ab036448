//! Cuts: the items of [`scatter_protocol::cut`], and the views from which nodes serve pages.

pub use crate::group::cut::CutView;
pub use scatter_protocol::cut::*;
