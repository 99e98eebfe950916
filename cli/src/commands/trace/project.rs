//! The faults of a Compose project that explain a trace, in the words of `weft check`.

use weft_api::compose::ComposeService;
use weft_api::home::DataCopy;
use weft_api::project_faults::{ProjectFault, project_faults};

/// The faults of the two services that a trace is about.
#[derive(Debug)]
pub(super) struct ProjectFaults {
    /// The reason why the sender may not find the target.
    pub(super) apart: Option<ProjectFault>,
    /// The reason why it may find the wrong one.
    pub(super) ambiguous: Option<ProjectFault>,
}

impl ProjectFaults {
    /// Judges the container or service `from` of this `host`, and the one called `to` that comes from the same file.
    pub(super) fn between(all: &[ComposeService], copies: &[DataCopy], host: &str, from: &str, to: &str) -> Self {
        let sender = all.iter().find(|service| service.host == host && is_called(service, from));
        let mut targets = Vec::from_iter(all.iter().filter(|service| is_called(service, to)));
        targets.retain(|target| {
            sender.is_some_and(|sender| target.project == sender.project || target.file == sender.file)
        });
        let of_sender = project_faults(sender, all, copies);
        let apart = project_faults(targets.iter().copied(), all, copies).intersection(&of_sender).next().cloned();

        targets.retain(|target| sender.is_some_and(|sender| target.project == sender.project));
        let mut of_target = project_faults(targets, all, copies).into_iter();
        let ambiguous = of_target.find(|fault| {
            matches!(
                fault,
                ProjectFault::NotAtHome { .. } | ProjectFault::WrongHost { .. } | ProjectFault::SplitData { .. }
            )
        });
        Self { apart, ambiguous }
    }
}

fn is_called(service: &ComposeService, name: &str) -> bool {
    service.service.eq_ignore_ascii_case(name) || service.containers.contains_key(name)
}
