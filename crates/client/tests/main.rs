//! The crate's integration tests, in one program.

mod against_fakes;
#[cfg(feature = "scatterctl")]
mod backup;
#[cfg(feature = "scatterctl")]
mod command_line;
mod coordination;
mod fake;
mod member_reads;
#[cfg(feature = "scatterctl")]
mod ok_to_stop;
#[cfg(feature = "scatterctl")]
mod operator;
mod usage;
