//! Tests of the store as a whole, and of the formats that releases have written.

use serde_json::json;
use weft_api::compose::ComposeService;
use weft_api::project::ProjectNetwork;
use weft_gossip::RecordKind;
use weft_trust::{Admin, Authority, Member, Role, SigningKey, Subject, verify};

use super::*;
use crate::staging::COMMIT_TIMEOUT;
use crate::state::ServiceRecord;

const PEER: PeerName = PeerName::from_bytes([2; 6]);

fn policy(name: &str) -> Policy {
    let manifest = json!({ "kind": "NetworkPolicy", "metadata": { "name": name }, "spec": { "podSelector": {} } });
    Policy::decode(&manifest.to_string()).unwrap()
}

/// Returns the state that the next write would save.
fn saved(objects: &Objects) -> State {
    let mut state = State::default();
    state.history = objects.save(&mut state.sections);
    state
}

fn stage(objects: &mut Objects, names: &[&str], now: Now) {
    let policies: Vec<Policy> = names.iter().map(|name| policy(name)).collect();
    let edit = objects.apply(&policies, now).unwrap();
    objects.stage(Some(Ticket(1)), vec![edit], now);
}

/// Writes what is staged; returns whether each command succeeded.
fn write(objects: &mut Objects, outcome: &Result<(), Failure>) -> Vec<bool> {
    objects.handle_submitted();
    objects.handle_saved(outcome).iter().map(|(_, result)| result.is_ok()).collect()
}

fn ids(objects: &Objects) -> Vec<String> {
    objects.all::<Policy>().map(|policy| policy.id()).collect()
}

#[test]
fn an_edit_is_in_force_only_after_its_write_and_a_failed_one_leaves_nothing() {
    let mut objects = Objects::new(&State::default());
    let now = Now::for_test();
    stage(&mut objects, &["a"], now);
    assert_eq!(ids(&objects), [""; 0]);
    assert_eq!(ids(&Objects::new(&saved(&objects))), ["default/a"]);
    assert_eq!(write(&mut objects, &Err(Failure::unavailable("full"))), [false]);
    assert_eq!(ids(&objects), [""; 0]);
    assert_eq!(ids(&Objects::new(&saved(&objects))), [""; 0]);

    stage(&mut objects, &["a"], now);
    assert_eq!(write(&mut objects, &Ok(())), [true]);
    assert_eq!(ids(&objects), ["default/a"]);
    assert!(objects.apply(&[policy("a")], now).unwrap().is_empty());
}

#[test]
fn a_host_signs_nothing_more_once_another_conversion_has_won_over_its_own() {
    let [key, own_key, winning_key] = [1, 2, 3].map(|byte| SigningKey::derive(&[byte; 32]));
    let subject = Subject { name: PEER, static_key: [0; 32], signing_key: key.public() };
    let [own, winning] = [&own_key, &winning_key].map(|key| {
        let certificate = Admin::network_key(key.clone()).certify(subject, Role::Member);
        TrustState { converting: Some(Vec::new()), ..TrustState::new([key.public()].into(), certificate, Vec::new()) }
    });
    let authority = Authority { network_keys: [own_key.public()].into(), ..Authority::default() };
    let member = Member { key, certificate: own.certificate.clone(), authority, is_enforced: false, verify };
    let mut objects = Objects::new(&State::default());
    objects.trust = Some(own);
    objects.set_signing(Signing { member: member.into(), admin: Some(Admin::network_key(own_key)), broken: None });
    let now = Now::for_test();
    assert!(objects.apply(&[policy("a")], now).is_ok());

    objects.stage(None, vec![Edit::Trust(winning.into())], now);
    assert!(objects.apply(&[policy("a")], now).is_err());
}

#[test]
fn a_command_that_repeats_a_staged_one_does_not_fail_with_it() {
    let mut objects = Objects::new(&State::default());
    let now = Now::for_test();
    stage(&mut objects, &["a"], now);
    objects.handle_submitted();
    stage(&mut objects, &["a"], now);
    assert_eq!(objects.handle_saved(&Err(Failure::unavailable("full"))).len(), 1);
    assert_eq!(write(&mut objects, &Ok(())), [true]);
    assert_eq!(ids(&objects), ["default/a"]);
}

#[test]
fn a_command_that_times_out_on_the_disk_reports_whether_its_change_may_still_apply() {
    let mut objects = Objects::new(&State::default());
    let now = Now::for_test();
    stage(&mut objects, &["submitted"], now);
    objects.handle_submitted();
    stage(&mut objects, &["queued"], now);
    let failed = objects.handle_timeout(now + COMMIT_TIMEOUT);
    let errors: Vec<String> = failed.into_iter().map(|(_, result)| result.unwrap_err().error).collect();
    assert!(errors[0].contains("will be if") && errors[1].contains("nothing was changed"), "{errors:?}");
    assert!(objects.handle_saved(&Ok(())).is_empty());
    assert_eq!(ids(&objects), ["default/submitted"]);
}

#[test]
fn a_local_change_survives_its_removal_by_a_distrusted_peer() {
    let mut objects = Objects::new(&State::default());
    let now = Now::for_test();
    stage(&mut objects, &["a", "b"], now);
    write(&mut objects, &Ok(()));
    for (id, manifest) in [("default/b", None), ("default/c", Some(policy("c").encode().unwrap().into()))] {
        let revision = Revision { since: now.unix_seconds() + 9, manifest, after: Vec::new(), signature: None };
        objects.handle_published(PEER, Kind::Policy, id.to_owned(), revision, now);
    }
    objects.distrust();

    let mut objects = Objects::new(&saved(&objects));
    assert_eq!(objects.count_confirmed(), 1);
    assert_eq!(objects.drop_provisional(), ["policy default/c"]);
    assert_eq!(ids(&Objects::new(&saved(&objects))), ["default/a", "default/b"]);
}

#[test]
fn a_field_of_a_later_release_makes_a_gateway_or_service_undecodable() {
    let gateway = r#"{"name":"out","to":["0.0.0.0/0"],"inner":"10.32.0.9/12","hosts":["a"]}"#;
    let service = r#"{"name":"web","ports":[{"port":80,"target":80}],"labels":{"a":"b"},"addresses":["10.32.0.9/12"]}"#;
    assert!(Gateway::decode(gateway).is_some() && Gateway::decode(&with_unknown_field(gateway)).is_none());
    assert!(Service::decode(service).is_some() && Service::decode(&with_unknown_field(service)).is_none());
}

fn with_unknown_field(manifest: &str) -> String {
    manifest.replacen('{', r#"{"more":1,"#, 1)
}

/// Decodes a manifest, checks its id, and encodes it again.
fn rewritten<T: Object>(id: &str, manifest: &str) -> String {
    let object = T::decode(manifest).unwrap();
    assert_eq!(object.id(), id);
    object.encode().unwrap()
}

#[test]
fn gossip_of_release_0_5_0_is_read_whole_and_written_the_same() {
    for (recorded, all) in [
        (
            include_str!("../../../tests/released/0.5.0/gossip-certificates.txt"),
            "carrier compose container declared decree ephemeral fastdp gateway groups host ingress invitation labels \
             link mac name net outside-name peer policy project relay revocation ring service trust",
        ),
        (
            include_str!("../../../tests/released/0.5.0/gossip-password.txt"),
            "carrier container fastdp gateway groups ingress link mac name net password peer policy ring service",
        ),
        (
            include_str!("../../../tests/released/0.5.0/gossip-open.txt"),
            "container groups ingress link mac name peer policy ring service",
        ),
    ] {
        assert_eq!(rewrite_gossip(recorded), all.split(' ').collect());
    }
}

/// Reads recorded entries, a key and its value on each line, and writes each again. Returns their kinds.
fn rewrite_gossip(recorded: &str) -> BTreeSet<&str> {
    let mut kinds = BTreeSet::new();
    // Certificates and seals stay within the crate `gossip`.
    for line in recorded.lines().filter(|line| !line.starts_with("certificate ") && !line.starts_with("seal ")) {
        let (key, value) = line.split_once(' ').unwrap_or((line, ""));
        let entry = Entry::parse(key, value).unwrap().unwrap();
        if let Entry::Shared(kind, id, revision) = &entry {
            let rewrite = match kind {
                Kind::Policy => rewritten::<Policy>,
                Kind::Gateway => rewritten::<Gateway>,
                Kind::Service => rewritten::<Service>,
                Kind::Decree => rewritten::<trust::Decree>,
                Kind::Revocation => rewritten::<trust::Revocation>,
                Kind::Invitation => rewritten::<trust::Invitation>,
                Kind::Host => rewritten::<trust::HostRecord>,
                Kind::Ephemeral => rewritten::<trust::EphemeralPage>,
                Kind::OutsideName => rewritten::<OutsideName>,
            };
            match &revision.manifest {
                // A signed manifest has its fields in alphabetical order.
                Some(manifest) if revision.signature.is_some() => {
                    let sorted: serde_json::Value = rewrite(id, manifest).parse().unwrap();
                    assert_eq!(sorted.to_string(), **manifest);
                }
                Some(manifest) => assert_eq!(rewrite(id, manifest), **manifest),
                None => {}
            }
        }
        if let Entry::Record(RecordKind::ProjectNetwork, _, record) = &entry {
            let network: ProjectNetwork = serde_json::from_str(record).unwrap();
            assert_eq!(serde_json::to_string(&network).unwrap(), *record);
        }
        if let Entry::Record(RecordKind::ComposeService, _, record) = &entry {
            let service: ComposeService = serde_json::from_str(record).unwrap();
            assert_eq!(serde_json::to_string(&service).unwrap(), *record);
        }
        if let Entry::Record(RecordKind::Declared, _, record) = &entry {
            let service: ServiceRecord = serde_json::from_str(record).unwrap();
            assert_eq!(serde_json::to_string(&service).unwrap(), *record);
        }
        assert_eq!(entry.encode(), Ok((key.to_owned(), value.to_owned())));
        kinds.extend(key.split('/').next());
    }
    kinds
}

#[test]
fn objects_in_a_state_of_release_0_2_0_are_in_force_and_saved_the_same() {
    let file: serde_json::Value =
        serde_json::from_str(include_str!("../../../tests/released/0.2.0/state.json")).unwrap();
    let mut state = State::default();
    for (kind, section) in Kind::ALL.into_iter().zip(["policies", "gateways", "services"]) {
        *state.sections.objects_mut(kind) = serde_json::from_value(file[section].clone()).unwrap();
    }
    let objects = Objects::new(&state);
    assert_eq!(objects.count_confirmed(), Kind::ALL.into_iter().flat_map(|kind| state.sections.objects(kind)).count());
    assert!(objects.stored().all(|(.., stored)| stored.object.is_some()));
    assert_eq!(saved(&objects).sections, state.sections);
}
