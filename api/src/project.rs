//! Compose projects and swarm stacks, which keep their names apart.
//!
//! A running container of the service `db` in the project `shop` is also called `db.shop`. While it exists, running or
//! not, it has a claim as well: a record of the name `shop.db._compose`. Being a record, the claim reaches all hosts and
//! outlasts restarts as names do.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

/// The name below the domain that all claims are under.
pub const CLAIMS: &str = "_compose";
/// The address of a claim, which leads nowhere.
pub const CLAIM_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

const COMPOSE_LABEL: &str = "com.docker.compose.project";
const STACK_LABEL: &str = "com.docker.stack.namespace";

/// The project of a container with these labels, as one label of a DNS name.
pub fn project_of(labels: &BTreeMap<String, String>) -> Option<String> {
    let project = labels.get(COMPOSE_LABEL).or(labels.get(STACK_LABEL))?;
    (!project.is_empty()).then(|| project.to_ascii_lowercase().replace('.', "-"))
}

/// That a project has a service or alias of some name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Claim {
    /// The project, as [`project_of`] gives it.
    pub project: String,
    /// The name, in lower case and without the domain.
    pub name: String,
}

impl Claim {
    /// Reads the fully qualified name of a record; `None` if it is not a claim.
    pub fn parse(record: &str, domain: &str) -> Option<Self> {
        let record = record.trim_end_matches('.');
        let record = record.strip_suffix(domain.trim_matches('.'))?;
        let record = record.strip_suffix('.')?.strip_suffix(CLAIMS)?;
        let (project, name) = record.strip_suffix('.')?.split_once('.')?;
        Some(Self { project: project.to_owned(), name: name.to_owned() })
    }

    /// The name of the claim's record, without a final dot.
    pub fn record(&self, domain: &str) -> String {
        let Self { project, name } = self;
        format!("{project}.{name}.{CLAIMS}.{}", domain.trim_matches('.'))
    }

    /// The name that only this project's containers have, without a final dot.
    pub fn qualified(&self, domain: &str) -> String {
        let Self { project, name } = self;
        format!("{name}.{project}.{}", domain.trim_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_read_back_from_its_record() {
        let labels = [(STACK_LABEL.to_owned(), "My.Shop".to_owned())].into();
        let claim = Claim { project: project_of(&labels).unwrap(), name: "db.main".to_owned() };
        let record = format!("{}.", claim.record("weft.local."));
        assert_eq!(Claim::parse(&record, "weft.local."), Some(claim.clone()));
        let qualified = claim.qualified("weft.local.");
        assert_eq!(qualified, "db.main.my-shop.weft.local");
        assert_eq!(Claim::parse(&qualified, "weft.local."), None);
    }
}
