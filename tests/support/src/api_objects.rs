//! The folder that the API server for tests serves: its certificate, and the objects of the cluster.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

/// Makes the folder, with a token and a certificate for these addresses.
pub fn prepare(folder: &Path, addresses: &[&str]) {
    for kind in ["nodes", "pods", "namespaces", "networkpolicies"] {
        fs::create_dir_all(folder.join(kind)).unwrap();
    }
    fs::write(folder.join("token"), "first\n").unwrap();
    let names: Vec<_> = addresses.iter().map(|ip| format!("IP:{ip}")).collect();
    let names = format!("subjectAltName={}", names.join(","));
    fs::write(folder.join("openssl.cnf"), "[req]\ndistinguished_name=name\n[name]\n").unwrap();
    let made = Command::new("openssl")
        .args(["req", "-config", "openssl.cnf", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"])
        .args(["-nodes", "-days", "2", "-subj", "/CN=api", "-keyout", "key.pem", "-out", "ca.crt"])
        .args(["-addext", &names, "-addext", "basicConstraints=critical,CA:FALSE"])
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

/// Puts an object into the cluster, in the place of the one with its name.
pub fn put(folder: &Path, kind: &str, name: &str, object: &Value) {
    let (fresh, file) = (folder.join("fresh"), folder.join(kind).join(format!("{name}.json")));
    let (namespace, name) = name.split_once('.').unwrap_or(("", name));
    let mut object = object.clone();
    let metadata = &mut object["metadata"];
    metadata["name"] = json!(name);
    metadata["namespace"] = json!(namespace);
    if metadata["uid"].is_null() {
        metadata["uid"] = json!(format!("uid-{name}"));
    }
    fs::write(&fresh, object.to_string()).unwrap();
    fs::rename(fresh, file).unwrap();
}

/// Takes one out.
pub fn remove(folder: &Path, kind: &str, name: &str) {
    fs::remove_file(folder.join(kind).join(format!("{name}.json"))).unwrap();
}
