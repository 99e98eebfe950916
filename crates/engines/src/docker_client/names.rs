//! A container's Docker names, excluding generated ones.

use std::collections::BTreeMap;

use weft_api::project::{Claim, project_of};

/// What Docker calls a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DockerNames {
    /// Its name.
    pub name: String,
    /// Its host name, with the domain if it was given one; none if Docker made it up.
    pub hostname: Option<String>,
    /// Its aliases on Docker's networks, each with the endpoint there; without one, the services it is of.
    pub aliases: Vec<(String, String)>,
    /// Its labels, those of its image among them, and what its health check says ([`weft_api::service::HEALTH_LABEL`]).
    pub labels: BTreeMap<String, String>,
}

impl DockerNames {
    /// What it is called on the network of one endpoint.
    pub(crate) fn at(&self, endpoint: &str) -> Self {
        let mut names = self.clone();
        names.aliases.retain(|(at, _)| at.is_empty() || at == endpoint);
        names
    }
}

/// Everything that Docker says about a container's names.
pub(crate) struct NameSources<'a> {
    pub(crate) id: &'a str,
    /// With a slash before it.
    pub(crate) name: &'a str,
    /// The first 12 digits of the id if nobody chose one.
    pub(crate) hostname: String,
    pub(crate) domain: String,
    /// Each with its endpoint. Docker adds the first 12 digits of the id.
    pub(crate) aliases: Vec<(String, String)>,
    pub(crate) labels: BTreeMap<String, String>,
}

impl NameSources<'_> {
    /// Those of them that somebody chose.
    pub(crate) fn names(self) -> DockerNames {
        let chosen = |name: &String| !is_made_up(name, self.id);
        let hostname = Some(self.hostname).filter(chosen);
        let mut aliases = self.aliases;
        aliases.extend(aliases_at(String::new(), services(&self.labels)));
        aliases.retain(|(_, alias)| chosen(alias));
        DockerNames {
            name: self.name.trim_start_matches('/').to_owned(),
            hostname: match self.domain.as_str() {
                "" => hostname,
                domain => hostname.map(|host| format!("{host}.{domain}")),
            },
            aliases,
            labels: self.labels,
        }
    }
}

/// What a container is called at an endpoint.
pub(crate) fn aliases_at(endpoint: String, aliases: Vec<String>) -> impl Iterator<Item = (String, String)> {
    aliases.into_iter().map(move |alias| (endpoint.clone(), alias))
}

/// Whether Docker made a name up from a container's id, or there is none.
pub(crate) fn is_made_up(name: &str, id: &str) -> bool {
    name.is_empty() || name == id || Some(name) == id.get(..SHORT_ID)
}

/// The service that a container with these labels answers for in its Compose project or stack, if any.
pub(crate) fn project_service(labels: &BTreeMap<String, String>) -> Option<Claim> {
    Some(Claim { project: project_of(labels)?, name: services(labels).pop()?.to_ascii_lowercase() })
}

/// The services that a container answers for; the last is the name that its file gives it.
fn services(labels: &BTreeMap<String, String>) -> Vec<String> {
    // `docker compose run` makes containers that have the service's label, and serve nobody.
    let is_one_off = labels.get(ONE_OFF).is_some_and(|value| value == "True");
    let of_compose = labels.get(COMPOSE_SERVICE).filter(|_| !is_one_off);
    let of_swarm = labels.get(SWARM_SERVICE);
    // `docker stack deploy shop` calls the service `web` of its file `shop_web`.
    let stack = labels.get(STACK).map(|stack| format!("{stack}_"));
    let in_stack = of_swarm.and_then(|name| name.strip_prefix(&stack?));
    of_compose.into_iter().chain(of_swarm).map(String::as_str).chain(in_stack).map(str::to_owned).collect()
}

/// The labels compose and a swarm put the name of a service in.
pub(super) const COMPOSE_SERVICE: &str = "com.docker.compose.service";
pub(super) const SWARM_SERVICE: &str = "com.docker.swarm.service.name";
const ONE_OFF: &str = "com.docker.compose.oneoff";
const STACK: &str = "com.docker.stack.namespace";
/// How many digits of a container's id Docker makes names of.
const SHORT_ID: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f1f0e9c2b7a5d4e3f";

    #[test]
    fn names_docker_made_of_the_id_are_left_out() {
        let sources = |hostname: &str| NameSources {
            id: ID,
            name: "/web",
            hostname: hostname.to_owned(),
            domain: String::new(),
            aliases: vec![(String::new(), ID[..12].to_owned())],
            labels: BTreeMap::new(),
        };
        assert_eq!(sources(&ID[..12]).names().hostname, None);
        assert_eq!(sources(ID).names().hostname, None);
        assert_eq!(sources("1f0").names().hostname.as_deref(), Some("1f0"));
        assert_eq!(sources("").names().hostname, None);
        let chosen = sources("1f0e9c2b7a5f").names();
        assert_eq!(chosen.hostname.as_deref(), Some("1f0e9c2b7a5f"));
        assert!(chosen.aliases.is_empty());
    }

    #[test]
    fn a_one_off_is_not_its_service_and_one_of_a_stack_is_known_without_it() {
        let names = |labels: &[(&str, &str)]| {
            let labels = labels.iter();
            let sources = NameSources {
                id: ID,
                name: "/c1",
                hostname: String::new(),
                domain: String::new(),
                aliases: Default::default(),
                labels: labels.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            };
            crate::attach::names::of_container(&sources.names(), "local")
        };
        for (one_off, expected) in [("False", &["c1.local", "web.local"][..]), ("True", &["c1.local"])] {
            let labels = [(COMPOSE_SERVICE, "web"), (ONE_OFF, one_off)];
            assert_eq!(names(&labels), expected);
        }
        let labels = [(SWARM_SERVICE, "shop_web"), (STACK, "shop")];
        let plain = ["c1.local", "shop_web.local", "web.local"];
        let in_stack = ["c1.shop.local", "web.shop.local"];
        assert_eq!(names(&labels), [&plain[..], &in_stack].concat());
    }
}
