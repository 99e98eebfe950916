//! Container images as archives, made of Debian's packages without an engine or a registry.
//!
//! An archive has the OCI layout, and beside it the list that Docker before 25 reads.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::{Platform, Program, VERSION, copy, empty_folder, notices, output, read, tar, write};
use crate::capture::stdout_of;
use crate::{debian, failed_at, project_root, write_file};

/// A script that deletes the parts of packages that no container needs. Their licences stay.
const PRUNE_SCRIPT: &str = "rm -rf complete usr/share/man usr/share/locale usr/share/lintian usr/lib/*/gconv
    find usr/share/doc -type f ! -name copyright -delete";

/// Writes the router's image to `target/dist`, and returns its path.
pub fn router(program: &Program) -> Result<PathBuf, String> {
    let name = format!("weft-{VERSION}-{}.oci.tar", program.platform.architecture);
    write_router(program, &output(&name)?)?;
    println!("image: target/dist/{name}");
    output(&name)
}

/// Writes the image `weft:VERSION`, with the entry point, command and environment of the `Dockerfile`.
pub fn write_router(program: &Program, file: &Path) -> Result<(), String> {
    let platform = program.platform;
    let root = stage_root(platform, &["iptables"])?;
    copy(&program.file, &root.join("usr/local/bin/weft"), 0o755)?;
    write(&root.join("usr/share/doc/weft/copyright"), notices::render(platform)?, 0o644)?;
    link(&root, "host/run", "/run")?;

    let dockerfile = read(&project_root().join("Dockerfile"))?;
    let mut env = instruction_arguments(&dockerfile, "ENV ");
    env.push(PATH);
    let config = json!({
        "Entrypoint": exec_form(&dockerfile, "ENTRYPOINT ")?,
        "Cmd": exec_form(&dockerfile, "CMD ")?,
        "Env": env,
    });
    pack(&root, platform, ("weft", VERSION), config, file)
}

/// Returns the rest of each line of a Dockerfile that starts with this instruction.
fn instruction_arguments<'a>(dockerfile: &'a str, instruction: &str) -> Vec<&'a str> {
    dockerfile.lines().filter_map(|line| line.strip_prefix(instruction)).collect()
}

/// Parses the JSON array that follows an instruction of a Dockerfile.
fn exec_form(dockerfile: &str, instruction: &str) -> Result<Value, String> {
    serde_json::from_str(&instruction_arguments(dockerfile, instruction).concat())
        .map_err(|e| format!("the Dockerfile's {instruction}: {e}"))
}

/// Writes the image `socat:1` for the pods of tests.
pub fn write_socat(file: &Path) -> Result<(), String> {
    let platform = Platform::host()?;
    let config = json!({ "Cmd": ["busybox", "sleep", "inf"], "Env": [PATH] });
    pack(&stage_root(platform, &["socat", "perl-base"])?, platform, ("socat", "1"), config, file)
}

const PATH: &str = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Creates a root file system with some packages, their dependencies, and busybox as the shell and the usual commands.
fn stage_root(platform: Platform, wanted: &[&str]) -> Result<PathBuf, String> {
    let name = format!("{}-{}", wanted.join("-"), platform.architecture);
    let packages = debian::cache("images")?.join(name);
    debian::unpack_for_architecture(
        platform.architecture,
        "bookworm",
        &[wanted, &["busybox-static"]].concat(),
        &packages,
    )?;
    let root = empty_folder("stage/image-root")?;
    let script = format!("cp -a \"$0\"/. .; mkdir -p run; mkdir -pm 1777 tmp; {PRUNE_SCRIPT}");
    stdout_of(Command::new("sh").arg("-ec").arg(script).arg(packages).current_dir(&root))?;
    link(&root, "bin/sh", "busybox")?;
    link(&root, "var/run", "/run")?;
    Ok(root)
}

fn link(root: &Path, path: &str, target: &str) -> Result<(), String> {
    let link = root.join(path);
    fs::create_dir_all(link.with_file_name("")).and_then(|()| symlink(target, &link)).map_err(failed_at(&link))
}

/// Writes an image of one layer.
fn pack(root: &Path, platform: Platform, (name, tag): (&str, &str), config: Value, to: &Path) -> Result<(), String> {
    let layout = empty_folder("stage/image")?;
    tar(root, &["."], &layout.join(STAGED_BLOB))?;
    let (layer, layer_blob) = store_staged_blob(&layout, "layer.v1.tar")?;
    let (config, config_blob) = store_document(
        &layout,
        "config.v1+json",
        &json!({
            "architecture": platform.architecture, "os": "linux", "config": config,
            "rootfs": { "type": "layers", "diff_ids": [layer["digest"]] },
        }),
    )?;

    let kind = "manifest.v1+json";
    let (mut manifest, _) = store_document(
        &layout,
        kind,
        &json!({ "schemaVersion": 2, "mediaType": media_type(kind), "config": config, "layers": [layer] }),
    )?;
    let full_name = format!("docker.io/library/{name}:{tag}");
    manifest["platform"] = json!({ "architecture": platform.architecture, "os": "linux" });
    manifest["annotations"] =
        json!({ "io.containerd.image.name": full_name, "org.opencontainers.image.ref.name": tag });

    let lists = [
        ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
        ("index.json", json!({ "schemaVersion": 2, "manifests": [manifest] })),
        (
            "manifest.json",
            json!([{ "Config": config_blob, "RepoTags": [format!("{name}:{tag}")], "Layers": [layer_blob] }]),
        ),
    ];
    for (list, content) in &lists {
        write_file(&layout.join(list), content.to_string())?;
    }
    tar(&layout, &[&lists.map(|(list, _)| list)[..], &["blobs"]].concat(), to)
}

/// The temporary file in an image's layout that holds a blob until its digest is known.
const STAGED_BLOB: &str = "part";

/// Stores a JSON document as a blob, and returns its descriptor and its path within the layout.
fn store_document(layout: &Path, kind: &str, content: &Value) -> Result<(Value, String), String> {
    write_file(&layout.join(STAGED_BLOB), content.to_string())?;
    store_staged_blob(layout, kind)
}

/// Stores [`STAGED_BLOB`] under its digest, and returns its descriptor and its path within the layout.
fn store_staged_blob(layout: &Path, kind: &str) -> Result<(Value, String), String> {
    let staged = layout.join(STAGED_BLOB);
    let stdout = stdout_of(Command::new("sha256sum").arg(&staged))?;
    let digest = stdout.split(' ').next().unwrap_or_default();
    let size = staged.metadata().map_err(failed_at(&staged))?.len();
    let blob = format!("blobs/sha256/{digest}");
    copy(&staged, &layout.join(&blob), 0o644)?;
    let descriptor = json!({ "mediaType": media_type(kind), "digest": format!("sha256:{digest}"), "size": size });
    Ok((descriptor, blob))
}

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}
