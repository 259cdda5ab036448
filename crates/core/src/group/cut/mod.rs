//! A group's side of the [cut protocol](crate::cut).

mod apply;
mod view;

pub use view::CutView;
