//! Runs a real cluster under faults: makes a schedule, executes it, records a history and reports
//! on it.

pub(crate) mod application;
pub mod canary;
mod collect;
pub mod command;
pub mod environment;
pub mod execute;
pub mod html_report;
mod inspect;
pub mod observer;
mod rounds;
pub mod timeline_svg;
