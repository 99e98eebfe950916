//! Paused containers, whose kernel accepts connections that no program answers.

use weft_api::Client;
use weft_api::directory::DirectoryContainer;
use weft_api::service::PAUSED_LABEL;
use weft_api::survey::Place;
use weft_terminal::caller::CommandResult;

use super::steps::blocked;

/// The paused containers of all hosts.
#[derive(Debug)]
pub(super) struct Paused(Vec<DirectoryContainer>);

impl Paused {
    /// Asks all hosts for their paused containers, since only a container's own host has all its labels.
    pub(super) async fn find(client: &Client) -> Self {
        let mut containers = client.survey_containers().await.map(|all| all.containers).unwrap_or_default();
        containers
            .retain(|container| container.labels.as_ref().is_some_and(|labels| labels.contains_key(PAUSED_LABEL)));
        Self(containers)
    }

    /// Ends the trace if the container at this place is paused.
    pub(super) fn ensure_running(&self, place: &Place) -> CommandResult {
        match self
            .0
            .iter()
            .find(|container| container.peer == place.peer && container.addresses.contains(&place.address))
        {
            Some(DirectoryContainer { name, .. }) => blocked(
                &place.nickname,
                format!("{name} is paused, so it answers no request: `docker unpause` resumes it"),
            ),
            None => Ok(()),
        }
    }
}
