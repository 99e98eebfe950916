//! The folder that the API server for tests serves: its certificate, and the objects of the cluster.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

/// Creates the API server's folder, with a token and a certificate for these addresses.
pub fn prepare(folder: &Path, addresses: &[&str]) {
    for kind in ["nodes", "pods", "namespaces", "networkpolicies"] {
        fs::create_dir_all(folder.join(kind)).unwrap();
    }
    fs::write(folder.join("token"), "first\n").unwrap();

    let names: Vec<_> = addresses.iter().map(|ip| format!("IP:{ip}")).collect();
    let alt_names = format!("subjectAltName={}", names.join(","));
    fs::write(folder.join("openssl.cnf"), "[req]\ndistinguished_name=name\n[name]\n").unwrap();
    let openssl = Command::new("openssl")
        .args(["req", "-config", "openssl.cnf", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"])
        .args(["-nodes", "-days", "2", "-subj", "/CN=api", "-keyout", "key.pem", "-out", "ca.crt"])
        .args(["-addext", &alt_names, "-addext", "basicConstraints=critical,CA:FALSE"])
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{}", String::from_utf8_lossy(&openssl.stderr));
}

/// Creates or replaces an object of the cluster. The name of an object in a namespace is `NAMESPACE.NAME`.
pub fn put(folder: &Path, kind: &str, name: &str, object: &Value) {
    let temporary = folder.join("fresh");
    let file = folder.join(kind).join(format!("{name}.json"));
    let (namespace, name) = name.split_once('.').unwrap_or(("", name));
    let mut object = object.clone();
    let metadata = &mut object["metadata"];
    metadata["name"] = json!(name);
    metadata["namespace"] = json!(namespace);
    if metadata["uid"].is_null() {
        metadata["uid"] = json!(format!("uid-{name}"));
    }
    fs::write(&temporary, object.to_string()).unwrap();
    fs::rename(temporary, file).unwrap();
}

/// Deletes an object from the cluster.
pub fn remove(folder: &Path, kind: &str, name: &str) {
    fs::remove_file(folder.join(kind).join(format!("{name}.json"))).unwrap();
}
