//! Checks that `dist/kubernetes.yaml` matches the program, since the manifest cannot be tried without a cluster.

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Args, Command, Parser};
use serde_json::{Value, json};
use weft_kubernetes::{ClusterNetworkPolicy, Namespace, NetworkPolicy, Node, Object, Pod};
use weft_settings::{Layers, Settings};
use weft_terminal::flags;

use crate::LaunchArgs;
use crate::commands::policy::documents;
use crate::commands::setup::{SetupArgs, SetupCommand};

const MANIFEST: &str = include_str!("../../../../../dist/kubernetes.yaml");

fn objects() -> Vec<Value> {
    documents::parse("kubernetes.yaml", MANIFEST).unwrap().into_iter().map(|document| document.value).collect()
}

fn object(kind: &str) -> Value {
    let mut objects = objects().into_iter().filter(|object| object["kind"] == kind);
    let object = objects.next().unwrap();
    assert!(objects.next().is_none(), "there are two of {kind}");
    object
}

fn pod() -> Value {
    object("DaemonSet")["spec"]["template"]["spec"].take()
}

fn container(name: &str) -> Value {
    let containers = pod()["containers"].take();
    containers.as_array().unwrap().iter().find(|container| container["name"] == name).unwrap().clone()
}

fn texts(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|text| text.as_str().unwrap()).collect()
}

/// Returns the settings that the manifest gives the router. Values that only the cluster knows are left out.
fn router_settings() -> Settings {
    let router = container("weft");
    let command = LaunchArgs::augment_args(Command::new("launch"));
    let mut words: Vec<String> = texts(&router["args"]).into_iter().map(str::to_owned).collect();
    for variable in router["env"].as_array().unwrap() {
        let name = variable["name"].as_str().unwrap();
        let arg = command
            .get_arguments()
            .find(|arg| arg.get_env().is_some_and(|env| env == name))
            .unwrap_or_else(|| panic!("no option reads {name}"));
        let flag = format!("--{}", arg.get_long().unwrap());
        match variable["value"].as_str() {
            Some(value) if arg.get_action().takes_values() => words.push(format!("{flag}={value}")),
            Some(_) => words.push(flag),
            None => assert!(variable["valueFrom"].is_object(), "{name} has no value"),
        }
    }
    let matches = command.clone().try_get_matches_from(&words).unwrap();
    Settings::merge(Layers { flags: flags::from_command_line(&matches), ..Layers::default() }).unwrap()
}

#[test]
fn the_router_accepts_the_arguments_and_variables_of_the_manifest() {
    let settings = router_settings();
    assert!(settings.foreground && settings.takeover && settings.kubernetes);
    assert_mounted(&container("weft"), &[settings.state_dir.as_path(), Path::new("/run/weft")]);
}

#[test]
fn the_manifest_serves_metrics_only_on_loopback_where_the_probes_ask() {
    let settings = router_settings();
    let address = settings.status_addr.unwrap();
    assert!(address.ip().is_loopback(), "{address}");
    assert_eq!((settings.metrics_addr, settings.http_addr), (None, None));
    assert!(objects().iter().all(|object| object["kind"] != "Service"));

    // The kubelet shares the node's loopback interface only with a pod in the node's network.
    assert_eq!(pod()["hostNetwork"], true);
    for probe in ["livenessProbe", "readinessProbe"] {
        let request = &container("weft")[probe]["httpGet"];
        assert_eq!(request["host"], address.ip().to_string());
        assert_eq!(request["port"], address.port());
    }
}

#[test]
fn the_installer_writes_to_the_host() {
    #[derive(Parser)]
    struct Setup {
        #[command(flatten)]
        args: SetupArgs,
    }
    let installer = container("cni");
    let words = texts(&installer["args"]);
    let Some(SetupCommand::Kubernetes(args)) = Setup::parse_from(words).args.what else {
        panic!("it does not run `weft setup kubernetes`");
    };
    assert!(args.stay);
    assert_mounted(&installer, &[&args.bin_dir, &args.conf_dir, Path::new("/run/weft")]);
}

/// Asserts that the container mounts each of these directories from the same path on the host.
fn assert_mounted(container: &Value, folders: &[&Path]) {
    let pod = pod();
    let mounts = container["volumeMounts"].as_array().unwrap();
    for folder in folders {
        let folder = folder.to_str().unwrap();
        let mut mounts = mounts.iter().filter(|mount| mount["mountPath"] == folder);
        let mount = mounts.next().unwrap_or_else(|| panic!("{folder} is not mounted"));
        let volumes = pod["volumes"].as_array().unwrap();
        let volume = volumes.iter().find(|volume| volume["name"] == mount["name"]);
        assert_eq!(volume.unwrap()["hostPath"]["path"], folder);
    }
}

#[test]
fn the_account_has_the_rights_that_are_used_and_no_others() {
    let role = object("ClusterRole");
    let rules = role["rules"].as_array().unwrap().iter();
    let (watched, others): (Vec<_>, Vec<_>) = rules.partition(|rule| rule["verbs"] == json!(["get", "list", "watch"]));
    let resources = |rules: &[&Value]| -> BTreeSet<String> {
        rules.iter().flat_map(|rule| texts(&rule["resources"])).map(str::to_owned).collect()
    };
    let used = [Node::PATH, Pod::PATH, Namespace::PATH, NetworkPolicy::PATH, ClusterNetworkPolicy::PATH];
    assert_eq!(resources(&watched), used.map(|path| path.rsplit('/').next().unwrap().to_owned()).into());
    assert_eq!(resources(&others), ["configmaps", "nodes/status", "servicecidrs"].map(str::to_owned).into());
    let account = object("ServiceAccount");
    let binding = object("ClusterRoleBinding");
    assert_eq!(binding["roleRef"]["name"], role["metadata"]["name"]);
    for part in ["name", "namespace"] {
        assert_eq!(binding["subjects"][0][part], account["metadata"][part]);
    }
    assert_eq!(pod()["serviceAccountName"], account["metadata"]["name"]);
}

/// Objects are deleted in the manifest's order, and the pods must see that their rights are gone.
#[test]
fn the_pods_are_deleted_last() {
    let objects = objects();
    assert_eq!(objects.last().unwrap()["kind"], "DaemonSet");
}
