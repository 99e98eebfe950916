//! Docker's parameter `filters`, for lists of containers and for events.

use std::collections::BTreeMap;

use regex_lite::Regex;
use serde::Deserialize;
use weft_api::discovery::DiscoveryContainer;

use super::view::short_name;

/// A test of a container, and of the action of an event about it.
type Test = Box<dyn Fn(&DiscoveryContainer, &str) -> bool + Send + Sync>;

/// Groups of tests. A container must pass one test of each group.
pub(super) struct Filters(Vec<Vec<Test>>);

/// The values of a filter, in either of Docker's two spellings.
#[derive(Deserialize)]
#[serde(untagged)]
enum Values {
    List(Vec<String>),
    Set(BTreeMap<String, bool>),
}

impl Filters {
    /// Parses the parameter, which may be empty.
    pub(super) fn parse(json: &str) -> anyhow::Result<Self> {
        let mut groups = Vec::new();
        for (key, values) in
            serde_json::from_str::<BTreeMap<String, Values>>(if json.is_empty() { "{}" } else { json })?
        {
            let values = match values {
                Values::List(values) => values,
                Values::Set(values) => values.into_keys().collect(),
            };
            let tests: Vec<Test> = values.into_iter().map(|value| test(&key, value)).collect::<Result<_, _>>()?;
            if key == "label" {
                groups.extend(tests.into_iter().map(|test| vec![test]));
            } else if !tests.is_empty() {
                groups.push(tests);
            }
        }
        Ok(Self(groups))
    }

    pub(super) fn admit(&self, container: &DiscoveryContainer, action: &str) -> bool {
        self.0.iter().all(|group| group.iter().any(|test| test(container, action)))
    }
}

fn test(key: &str, value: String) -> anyhow::Result<Test> {
    Ok(match key {
        "label" => Box::new(move |container, _| match value.split_once('=') {
            Some((key, wanted)) => container.labels.get(key).is_some_and(|found| found == wanted),
            None => container.labels.contains_key(&value),
        }),
        "name" => {
            let pattern = Regex::new(&value)?;
            Box::new(move |container, _| pattern.is_match(&container.name) || pattern.is_match(short_name(container)))
        }
        "id" | "container" => Box::new(move |one, _| one.id.starts_with(&value) || short_name(one) == value),
        "ancestor" | "image" => Box::new(move |one, _| one.image == value || one.image == format!("{value}:latest")),
        "network" => Box::new(move |container, _| container.networks.contains_key(&value)),
        "status" => Box::new(move |container, _| container.state == value),
        "health" => Box::new(move |container, _| container.health.as_deref().unwrap_or("none") == value),
        "type" => Box::new(move |_, _| value == "container"),
        "scope" => Box::new(move |_, _| value == "local"),
        "event" => Box::new(move |_, action| action.starts_with(&value)),
        _ => anyhow::bail!("it has no filter {key}, but label, name, id, ancestor, network, status and health"),
    })
}
