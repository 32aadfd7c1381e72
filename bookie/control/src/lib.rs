//! The control plane: the work that an Inkfast cluster does on itself.

pub mod audit;
mod clocks;
mod ends;
pub mod health;
pub mod listing;
pub mod mover;
pub mod placement;
mod probe;
pub mod rebalance;
pub mod repair;
pub mod restore;
pub mod retention;
pub mod survey;
#[cfg(test)]
mod test_support;
pub mod topology;
