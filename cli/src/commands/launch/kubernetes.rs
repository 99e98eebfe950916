//! The router's Kubernetes arguments.

use std::path::PathBuf;

use clap::Args;
use clap::builder::FalseyValueParser;

/// The Kubernetes cluster that this host is in.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Kubernetes")]
pub struct KubernetesArgs {
    /// This host is a node of a Kubernetes cluster: connect to all its nodes, and carry out its network policies
    ///
    /// In a pod all that is needed for this is there. Elsewhere set KUBERNETES_SERVICE_HOST and
    /// KUBERNETES_SERVICE_PORT to where the API server is.
    #[arg(long, env = "WEFT_KUBERNETES", value_parser = FalseyValueParser::new())]
    pub kubernetes: bool,
    /// Take the range that kube-proxy or kubeadm have for pods, if they have one, in place of WEFT_IPALLOC_RANGE
    ///
    /// Without the API server, the first launch waits, and later ones keep the last range.
    #[arg(long, env = "WEFT_KUBERNETES_RANGE", requires = "kubernetes", value_parser = FalseyValueParser::new())]
    pub kubernetes_range: bool,
    /// What the cluster calls this node [default: the host name]
    #[arg(long, env = "WEFT_KUBERNETES_NODE", value_name = "NAME")]
    pub kubernetes_node: Option<String>,
    /// Folder with `token` and `ca.crt` of a service account that may get, list and watch nodes, pods, namespaces and
    /// networkpolicies
    #[arg(
        long,
        env = "WEFT_KUBERNETES_ACCOUNT",
        value_name = "DIR",
        default_value = "/var/run/secrets/kubernetes.io/serviceaccount"
    )]
    pub kubernetes_account: PathBuf,
}
