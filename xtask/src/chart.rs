//! The Helm chart, and the plain manifest that is generated from it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::capture::stdout_of;
use crate::step::Step;
use crate::{conda, project_root, write_file};

pub(crate) const CHART: &str = "dist/helm/weft";
const MANIFEST: &str = "dist/kubernetes.yaml";
const MANIFEST_HEADER: &str = r#"# weft as the network of a Kubernetes cluster, see docs/reference/kubernetes.md. `cargo xtask manifest` makes this of the Helm chart.
#
#   kubectl create secret generic weft -n kube-system --from-literal=password="$(openssl rand -hex 16)"
#   kubectl apply -f dist/kubernetes.yaml
"#;

/// Returns the path of `helm`, which is downloaded on first use.
pub(crate) fn helm() -> Result<PathBuf, String> {
    Ok(conda::programs("helm", &["kubernetes-helm=4"])?.join("helm"))
}

/// Generates `dist/kubernetes.yaml` from the chart.
pub(crate) fn write_manifest() -> Result<(), String> {
    write_file(&project_root().join(MANIFEST), manifest()?)
}

/// Lints the chart with and without its optional parts, and checks that the manifest is up to date.
pub(crate) fn lint() -> Result<(), String> {
    let optional_parts = "metrics.serviceMonitor.enabled=true,resetOnRemoval=false,privileged=true,image.pullSecrets={a},env.A=1,\
        enabled=true,updateStrategy.type=OnDelete,tolerations[0].key=a,nodeSelector.a=b,podAnnotations.a=b,cni.env.A=1";
    for values in ["metrics.enabled=false", optional_parts] {
        Step::new("the Helm chart", helm()?)
            .args(["lint", "--strict", "--kube-version=1.34", "--set", values, CHART])
            .run()?;
    }
    check_values()?;
    check_metrics_port()?;
    if fs::read_to_string(project_root().join(MANIFEST)).ok() != Some(manifest()?) {
        return Err(format!("{MANIFEST} differs from the chart: run `cargo xtask manifest`"));
    }
    Ok(())
}

/// Checks that values reach the rendered chart unchanged, even those that look like numbers or booleans.
fn check_values() -> Result<(), String> {
    let digest = format!("sha256:{}", "0".repeat(64));
    for (value, expected, times) in [
        ("--set-json=image.tag=20261230".to_owned(), "image: weft:20261230\n".to_owned(), 2),
        (format!("--set=image.digest={digest}"), format!("image: weft@{digest}\n"), 2),
        ("--set=env.WEFT_NO_PROXY=no".to_owned(), "name: WEFT_NO_PROXY\n".to_owned(), 1),
        ("--set-json=env.WEFT_LIMIT=20261230".to_owned(), "value: \"20261230\"\n".to_owned(), 1),
    ] {
        if render(&value)?.matches(&expected).count() != times {
            return Err(format!("with {value}, the chart does not have {expected:?} {times} times"));
        }
    }
    Ok(())
}

/// Checks that the metrics port leaves loopback and gets its Service only if a value asks for the metrics.
fn check_metrics_port() -> Result<(), String> {
    for (values, is_open) in [
        ("--set=image.tag=latest", false),
        ("--set=metrics.address=[::]", false),
        ("--set=metrics.enabled=true", true),
        ("--set=metrics.serviceMonitor.enabled=true", true),
    ] {
        let text = render(values)?;
        for (part, is_expected) in [
            ("name: WEFT_STATUS_ADDR\n", is_open),
            ("value: \"0.0.0.0:6782\"\n", is_open),
            ("name: weft-metrics\n", is_open),
            ("name: WEFT_STATUS_PRIVATE\n", true),
        ] {
            if text.contains(part) != is_expected {
                let fault = if is_expected { "lacks" } else { "has" };
                return Err(format!("with {values}, the chart {fault} {part:?}"));
            }
        }
    }
    Ok(())
}

fn render(values: &str) -> Result<String, String> {
    let mut template = Command::new(helm()?);
    template.args(["template", "weft", "--namespace=kube-system", "--kube-version=1.34", values]);
    stdout_of(template.arg(project_root().join(CHART)))
}

fn manifest() -> Result<String, String> {
    let text = render("--set=password.create=false,image.tag=latest")?;
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with("# Source:"));
    let mut manifest = MANIFEST_HEADER.to_owned();
    for line in lines.skip(1) {
        manifest.push_str(line);
        manifest.push('\n');
    }
    Ok(manifest)
}
