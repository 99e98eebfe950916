//! An eavesdropper between two hosts sees only encrypted bytes; a password file that all users can read is warned of.

use std::fs;

use support::lab::{Lab, PROPAGATION_TIMEOUT, shared_file};
use support::tasks::{read_capture, udp_payload};

/// A payload that is too long to appear by chance, and that weft itself never sends.
const PAYLOAD: &str = "PAYLOAD-that-nobody-on-the-way-may-read";
const CONTAINER: &str = "container-whose-name-is-nobodys-business";
const NICKNAME: &str = "nickname-whose-name-is-nobodys-business";

/// The way in which the second host enters the network.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Admission {
    Invitation,
    Password,
    Names,
}

#[test]
#[ignore = "needs root"]
fn nothing_but_sealed_bytes_crosses_the_lan() {
    for admission in [Admission::Invitation, Admission::Password, Admission::Names] {
        let lab = Lab::bare("capture", 2, 1);
        let folder = tempfile::tempdir().unwrap();
        let (path, capture_file) = shared_file(&folder, "frames");
        let capture = lab.helper("lan", &["capture", "host1", &capture_file]);
        launch_and_attach(&lab, admission);
        let listener = lab.helper("c2", &["udp-hear", "-", "7001"]);
        for _ in 0..20 {
            lab.task("c1", &["udp-say", CONTAINER, "7001", PAYLOAD]);
        }
        assert_eq!(listener.line(), PAYLOAD, "the payload did cross");
        listener.end();
        capture.end();
        assert_no_plaintext(&fs::read(path).unwrap());
    }
}

/// Launches both routers and attaches their containers. The capture must already run, so that it has the whole
/// conversation.
fn launch_and_attach(lab: &Lab, admission: Admission) {
    let launch = match admission {
        Admission::Password => "weft launch --password a-password-for-the-lan",
        Admission::Invitation | Admission::Names => "weft launch",
    };
    lab.sh("host1", &format!("{launch} --nickname {NICKNAME}"));
    if admission == Admission::Invitation {
        lab.join("host2", &[]);
    } else {
        lab.sh("host2", &format!("{launch} host1"));
        lab.sh("host1", "weft connect host2");
    }
    lab.ok("host1", &["weft", "attach", "--name", "c1", "netns:c1"]);
    lab.ok("host2", &["weft", "attach", "--name", CONTAINER, "netns:c2"]);
    // A ping by name shows that the name was gossiped.
    lab.wait_for_ping("c1", CONTAINER, PROPAGATION_TIMEOUT);
    let peers = lab.ok("host2", &["weft", "status", "peers"]);
    assert!(peers.contains(NICKNAME), "{peers}");
}

/// Returns whether `bytes` occur anywhere in a frame.
pub(crate) fn contains_bytes(frame: &[u8], bytes: &[u8]) -> bool {
    frame.windows(bytes.len()).any(|part| part == bytes)
}

/// Asserts that a capture has sealed datagrams, and no payload, name or container address in clear.
fn assert_no_plaintext(capture: &[u8]) {
    let frames = read_capture(capture);
    let sealed = frames.iter().filter(|frame| udp_payload(frame, 6783).is_some()).count();
    assert!(sealed >= 20, "only {sealed} datagrams in the capture");
    let words = [
        PAYLOAD,
        CONTAINER,
        NICKNAME,
        "weft.local",
        "weft\u{5}local",
        "host1",
        "host2",
        "netns",
        env!("CARGO_PKG_VERSION"),
    ];
    for word in words {
        let word = word.as_bytes();
        let found = frames.iter().find(|frame| contains_bytes(frame, word));
        assert!(found.is_none(), "{} shows in {found:?}", String::from_utf8_lossy(word));
    }
    // No outer IPv4 header has a container's address, in 10.0.0.0/8.
    for frame in &frames {
        let outer = frame.get(26..34).unwrap_or_default();
        let is_ipv4 = frame.get(12..14) == Some(&[8, 0]);
        let has_container_address = outer.starts_with(&[10]) || outer.get(4) == Some(&10);
        assert!(!(is_ipv4 && has_container_address), "a container's address on the LAN: {frame:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_password_that_every_user_can_read_is_warned_of() {
    let lab = Lab::bare("readable", 1, 0);
    let secret = "one-password-that-nobody-guesses";
    for (file, text, launch) in [
        ("/run/password", secret.to_owned(), "--password-file=/run/password"),
        ("/run/weft.toml", format!("password = \"{secret}\""), ""),
    ] {
        let launch = format!("WEFT_CONFIG=/run/weft.toml weft launch {launch} 2>&1; weft stop");
        for (mode, is_open) in [("644", true), ("600", false)] {
            let write = format!("touch /run/weft.toml; echo '{text}' > {file}; chmod {mode} {file}");
            lab.ok("host1", &["sh", "-c", &write]);
            let output = lab.ok("host1", &["sh", "-c", &launch]);
            let warned = output.contains(&format!("`chmod 600 {file}`"));
            assert_eq!(warned, is_open, "{mode}: {output}");
        }
    }
}
