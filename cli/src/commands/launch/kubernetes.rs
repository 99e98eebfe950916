//! The router's Kubernetes arguments.

use std::path::PathBuf;

use clap::Args;
use clap::builder::FalseyValueParser;

/// The Kubernetes cluster that this host is in.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Kubernetes")]
pub struct KubernetesArgs {
    /// Connect to all nodes of this Kubernetes cluster, and enforce its network policies
    ///
    /// Outside a pod, set KUBERNETES_SERVICE_HOST and
    /// KUBERNETES_SERVICE_PORT to the API server's address.
    #[arg(long, env = "WEFT_KUBERNETES", value_parser = FalseyValueParser::new())]
    pub kubernetes: bool,
    /// Use the pod range of kube-proxy or kubeadm, if there is one, instead of --ipalloc-range
    ///
    /// Without the API server, the first launch waits, and later ones keep the last range.
    #[arg(long, env = "WEFT_KUBERNETES_RANGE", requires = "kubernetes", value_parser = FalseyValueParser::new())]
    pub kubernetes_range: bool,
    /// Name of this node [default: the hostname]
    #[arg(long, env = "WEFT_KUBERNETES_NODE", value_name = "NAME")]
    pub kubernetes_node: Option<String>,
    /// Directory with `token` and `ca.crt` of a service account that may get, list and watch nodes, pods, namespaces and
    /// networkpolicies
    #[arg(
        long,
        env = "WEFT_KUBERNETES_ACCOUNT",
        value_name = "DIR",
        default_value = "/var/run/secrets/kubernetes.io/serviceaccount"
    )]
    pub kubernetes_account: PathBuf,
}
