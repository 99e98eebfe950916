//! Tests that a table of the host is updated and restored, and is kept until a new run has caught up.

use weft_rules::ServiceRules;
use weft_rules::policy::PolicyContainer;

use super::*;

/// Returns rules with one service on this port, which has one backend.
pub(super) fn services(port: u16, is_complete: bool) -> ServiceRules {
    let spec = serde_json::json!({
        "name": "web",
        "labels": {"app": "web"},
        "addresses": ["10.32.0.100/12"],
        "ports": [{"protocol": "tcp", "port": port, "target": 8080}],
    });
    let service = service::Service::new(serde_json::from_value(spec).unwrap());
    let backend = PolicyContainer {
        labels: Some([("app".to_owned(), "web".to_owned())].into()),
        addresses: vec![[10, 32, 0, 5].into()],
        port: None,
    };
    ServiceRules {
        services: vec![Arc::new(service.unwrap())],
        reachable: vec![Arc::new(backend)].into(),
        is_complete,
        ..ServiceRules::default()
    }
}

fn has_rule_for(port: u16) -> bool {
    sh("nft list ruleset").contains(&format!("dport {port}"))
}

async fn set(host: &mut Host, rules: ServiceRules) {
    assert_eq!(host.apply(Part::Services, |all| all.services.set(rules)).await, []);
}

#[test]
#[ignore = "needs root"]
fn a_host_table_is_updated_and_restored_after_deletion() {
    in_namespace(async |_, _| {
        let mut host = Host::start().await;
        for port in [81, 82] {
            set(&mut host, services(port, false)).await;
            assert!(has_rule_for(port) && !has_rule_for(port - 1));
        }
        for damage in ["delete", "flush"] {
            sh(&format!("nft {damage} table {}", service::TABLE));
            until(damage, async || has_rule_for(82)).await;
        }
        set(&mut host, ServiceRules::default()).await;
        assert_eq!(sh("nft list ruleset"), "");
    });
}

#[test]
#[ignore = "needs root"]
fn the_table_of_an_earlier_run_stays_until_the_new_one_has_caught_up() {
    in_namespace(async |_, _| {
        set(&mut Host::start().await, services(81, true)).await;
        let mut host = Host::start().await;
        host.desired.services.set(services(82, false));
        host.kernel.set(&host.desired);
        sleep(Duration::from_millis(500)).await;
        assert!(has_rule_for(81));
        assert_eq!(host.applied(Part::Services), None);
        set(&mut host, services(82, true)).await;
        assert!(has_rule_for(82) && !has_rule_for(81));
        drop(host);
        remove_tables().unwrap();
        assert_eq!(sh("nft list ruleset"), "");
    });
}
