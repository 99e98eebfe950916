//! The command line: its settings, its advice, and what earlier releases and Weave Net offered.

mod advice;
mod automation;
mod objects;
mod plans;
mod released_commands;
mod settings;
mod values;
mod weave_name;
