//! SCAFFOLD
/// The options of `chirp`.
#[derive(clap::Args, Debug)]
pub struct ChirpOptions {}
/// Runs.
pub fn run(_: &ChirpOptions) -> Result<(), crate::error::BoxError> {
    todo!()
}
