//! Tests which of a predecessor's connections a successor continues.

use serde_json::{Value, json};
use weft_wire::control::Control;
use weft_wire::handover::Bytes;

use super::net::{Net, config};
use crate::{Config, Router};

#[test]
fn a_connection_goes_on_although_its_hello_is_of_a_release_that_is_too_old() {
    let hello = Config { version: "0.3.0".to_owned(), ..config(1) }.hello([10, 0, 0, 1].into());
    let hello = Bytes::from(Control::Hello(hello).emit());
    assert!(goes_on(|connection| connection["hello"] = json!(hello)));
}

#[test]
fn a_connection_without_reassembly_or_path_options_is_not_continued() {
    assert!(goes_on(|connection| connection["joins"] = json!(true)));
    assert!(!goes_on(|connection| connection["joins"] = json!(false)));
    assert!(!goes_on(|connection| connection["paths"]["their_options"] = Value::Null));
}

/// Returns whether a successor continues a connection whose record in the handover was changed like this.
fn goes_on(change: impl FnOnce(&mut Value)) -> bool {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(2);
    let mut handed = json!(net.nodes[0].router.hand_over(net.now));
    change(&mut handed["connections"][0]);

    let mut successor = Router::new(config(0), [7; 32], net.now);
    assert!(successor.resume(serde_json::from_value(handed).unwrap(), net.now));
    !successor.connected().is_empty()
}
