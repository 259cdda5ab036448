//! Tests of each policy alone, and of all policies together in a model cluster.

mod absence;
mod balancing;
mod cases;
mod churn;
mod degraded;
mod demotion;
mod fixture;
mod hosts;
mod leader_zone;
mod learners;
mod model;
mod pacing;
mod placement;
mod properties;
mod proximity;
mod tolerance;
