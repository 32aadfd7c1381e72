//! The text that operators write and paste.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! - [`mod@file`] reads the configuration and certificate files that an operator has saved.
//! - [`shell`] quotes the commands that messages advise, so that an operator can paste them into a shell.

pub mod file;
pub mod shell;
