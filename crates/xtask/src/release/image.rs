//! Container images as archives, made of Debian's packages without an engine or a registry.
//!
//! An archive has the OCI layout, and beside it the list that Docker before 25 reads.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::{Platform, Program, VERSION, copy, fresh, notices, output, read, tar, write};
use crate::debian::{self, finish};
use crate::{failed_at, project, write_file};

/// What no container needs of a package. Of its documents the licence stays.
const LEFT_OUT: &str = "rm -rf complete usr/share/man usr/share/locale usr/share/lintian usr/lib/*/gconv
    find usr/share/doc -type f ! -name copyright -delete";

/// Puts the router's image among the parts of the release, and says where it is.
pub(crate) fn router(program: &Program) -> Result<PathBuf, String> {
    let name = format!("weft-{VERSION}-{}.oci.tar", program.platform.architecture);
    write_router(program, &output(&name)?)?;
    println!("image: target/dist/{name}");
    output(&name)
}

/// Writes the image `weft:VERSION`, which runs as that of the `Dockerfile` does.
pub(crate) fn write_router(program: &Program, file: &Path) -> Result<(), String> {
    let platform = program.platform;
    let root = root(platform, &["iptables"])?;
    copy(&program.file, &root.join("usr/local/bin/weft"), 0o755)?;
    write(&root.join("usr/share/doc/weft/copyright"), notices::of(platform)?, 0o644)?;
    link(&root, "host/run", "/run")?;
    let dockerfile = read(&project().join("Dockerfile"))?;
    let said = |word: &str| -> Vec<&str> { dockerfile.lines().filter_map(|line| line.strip_prefix(word)).collect() };
    let words =
        |word| serde_json::from_str::<Value>(&said(word).concat()).map_err(|e| format!("the Dockerfile's {word}: {e}"));
    let env = [said("ENV "), vec![PATH]].concat();
    let config = json!({ "Entrypoint": words("ENTRYPOINT ")?, "Cmd": words("CMD ")?, "Env": env });
    pack(&root, platform, ("weft", VERSION), config, file)
}

/// Writes the image `socat:1` for the pods of tests.
pub(crate) fn write_socat(file: &Path) -> Result<(), String> {
    let platform = Platform::host()?;
    let config = json!({ "Cmd": ["busybox", "sleep", "inf"], "Env": [PATH] });
    pack(&root(platform, &["socat", "perl-base"])?, platform, ("socat", "1"), config, file)
}

const PATH: &str = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A new folder with some packages, all that they need, and a shell that has the usual commands built in.
fn root(platform: Platform, wanted: &[&str]) -> Result<PathBuf, String> {
    let name = format!("{}-{}", wanted.join("-"), platform.architecture);
    let packages = debian::cache("images")?.join(name);
    debian::unpack_whole_for(platform.architecture, "bookworm", &[wanted, &["busybox-static"]].concat(), &packages)?;
    let root = fresh("stage/image-root")?;
    let script = format!("cp -a \"$0\"/. .; mkdir -p run; mkdir -pm 1777 tmp; {LEFT_OUT}");
    finish(Command::new("sh").arg("-ec").arg(script).arg(packages).current_dir(&root))?;
    link(&root, "bin/sh", "busybox")?;
    link(&root, "var/run", "/run")?;
    Ok(root)
}

fn link(root: &Path, at: &str, target: &str) -> Result<(), String> {
    let link = root.join(at);
    fs::create_dir_all(link.with_file_name("")).and_then(|()| symlink(target, &link)).map_err(failed_at(&link))
}

/// Writes an image of one layer.
fn pack(root: &Path, platform: Platform, (name, tag): (&str, &str), config: Value, to: &Path) -> Result<(), String> {
    let layout = fresh("stage/image")?;
    let part = layout.join("part");
    // Files what was written to `part` under its digest, and describes it.
    let file = |kind: &str| {
        let sum = finish(Command::new("sha256sum").arg(&part))?;
        let sum = sum.split(' ').next().unwrap_or_default();
        let (blob, size) = (format!("blobs/sha256/{sum}"), part.metadata().map_err(failed_at(&part))?.len());
        copy(&part, &layout.join(&blob), 0o644)?;
        let described = json!({ "mediaType": media_type(kind), "digest": format!("sha256:{sum}"), "size": size });
        Ok::<_, String>((described, blob))
    };
    let document = |kind, content: Value| write_file(&part, content.to_string()).and_then(|()| file(kind));
    let (layer, layer_blob) = tar(root, &["."], &part).and_then(|()| file("layer.v1.tar"))?;
    let (config, config_blob) = document(
        "config.v1+json",
        json!({
            "architecture": platform.architecture, "os": "linux", "config": config,
            "rootfs": { "type": "layers", "diff_ids": [layer["digest"]] },
        }),
    )?;
    let kind = "manifest.v1+json";
    let (mut manifest, _) = document(
        kind,
        json!({ "schemaVersion": 2, "mediaType": media_type(kind), "config": config, "layers": [layer] }),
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

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}
