//! The commands and metrics that name what is wrong.

mod alerts;
mod breakages;
mod diagnosis;
mod history;
mod trace;
pub(crate) mod verdict;
