//! `cargo xtask release`: all that is published, for each platform, in `target/dist`.

pub mod image;
mod notices;
pub mod package;
mod platform;
mod trial;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

pub use self::platform::{Platform, Program};
use crate::capture::stdout_of;
use crate::{chart, failed_at, project_root, write_file};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The image's name in the chart and the manifest of the repository.
const LOCAL_IMAGE: &str = "weft";

/// The command line of `cargo xtask release`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Then install the rpm, lint the debs, and run arm64 beside x86-64 (root)
    #[arg(long = "try")]
    with_trial: bool,
    /// The address at which the files will be published
    #[arg(long)]
    url: Option<String>,
    /// The name under which the image will be published
    #[arg(long, default_value = LOCAL_IMAGE)]
    image: String,
}

/// Builds the programs, packages and images, the chart, the install script and the checksums.
pub fn build(options: &Options) -> Result<(), String> {
    let folder = empty_folder("dist")?;
    let programs = Platform::ALL.iter().map(|platform| platform.program()).collect::<Result<Vec<_>, _>>()?;
    for program in &programs {
        archive(program)?;
        package::deb(program)?;
        package::rpm(program)?;
        image::router(program)?;
    }
    kubernetes_files(&folder, &options.image)?;
    install_script(&folder, options.url.as_deref().unwrap_or_default())?;
    let sums = checksums(&folder, "*")?;
    write_file(&folder.join("SHA256SUMS"), &sums)?;
    print!("release: in target/dist\n{sums}");
    if options.with_trial { trial::run(&folder) } else { Ok(()) }
}

/// Builds the files that the install script needs on a Debian machine, for a server at `url`; returns their folder.
pub fn build_for_trial(program: &Program, url: &str) -> Result<PathBuf, String> {
    let folder = empty_folder("dist")?;
    archive(program)?;
    package::deb(program)?;
    install_script(&folder, url)?;
    Ok(folder)
}

/// Writes the chart and the manifest, both with this name for the image.
fn kubernetes_files(folder: &Path, image_name: &str) -> Result<(), String> {
    let staged = empty_folder("stage/chart")?;
    stdout_of(Command::new("cp").arg("-rT").arg(project_root().join(chart::CHART)).arg(&staged))?;
    let values = staged.join("values.yaml");
    let repository = format!("repository: {image_name}\n");
    write_file(&values, read(&values)?.replace(&format!("repository: {LOCAL_IMAGE}\n"), &repository))?;
    stdout_of(Command::new(chart::helm()?).arg("package").arg(&staged).current_dir(folder))?;

    // The header's command names the file where the reader has it.
    let manifest = read(&project_root().join("dist/kubernetes.yaml"))?.replace("-f dist/", "-f ");
    let image = format!("image: {image_name}:{VERSION}");
    write(&folder.join("kubernetes.yaml"), manifest.replace(&format!("image: {LOCAL_IMAGE}:latest"), &image), 0o644)
}

/// Writes the install script, which holds the checksums of the files that are in the folder.
fn install_script(folder: &Path, url: &str) -> Result<(), String> {
    let script = read(&project_root().join("dist/install.sh"))?
        .replace("@VERSION@", VERSION)
        .replace("@URL@", url)
        .replace("@CHECKSUMS@", &checksums(folder, "weft*")?);
    write(&folder.join("install.sh"), script, 0o755)
}

/// Returns the lines of `sha256sum` for the files of a folder that match a pattern of the shell.
fn checksums(folder: &Path, pattern: &str) -> Result<String, String> {
    stdout_of(Command::new("sh").args(["-c", &format!("sha256sum -- {pattern}")]).current_dir(folder))
}

/// Writes the tar archive with only the program and its licence notices.
fn archive(program: &Program) -> Result<(), String> {
    let folder = empty_folder("stage/archive")?;
    copy(&program.file, &folder.join("weft"), 0o755)?;
    write(&folder.join("NOTICES"), notices::render(program.platform)?, 0o644)?;
    tar(&folder, &["-z", "weft", "NOTICES"], &output(&format!("weft-{VERSION}-{}.tar.gz", program.platform.machine))?)
}

/// Returns the path of a file of the release in `target/dist`, and creates that folder.
fn output(name: &str) -> Result<PathBuf, String> {
    let folder = project_root().join("target/dist");
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder.join(name))
}

/// Creates an empty folder below `target`, deleting any previous contents.
fn empty_folder(name: &str) -> Result<PathBuf, String> {
    let folder = project_root().join("target").join(name);
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(failed_at(&folder))?;
    Ok(folder)
}

/// Writes a reproducible tar archive, which depends only on the files' names, contents and modes.
fn tar(folder: &Path, args: &[&str], to: &Path) -> Result<(), String> {
    let mut tar = Command::new("tar");
    tar.args(["-c", "--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner", "-f"]).arg(to);
    stdout_of(tar.arg("-C").arg(folder).args(args)).map(drop)
}

fn copy(from: &Path, to: &Path, mode: u32) -> Result<(), String> {
    write(to, fs::read(from).map_err(failed_at(from))?, mode)
}

fn write(to: &Path, contents: impl AsRef<[u8]>, mode: u32) -> Result<(), String> {
    write_file(to, contents)?;
    fs::set_permissions(to, fs::Permissions::from_mode(mode)).map_err(failed_at(to))
}

fn read(path: &Path) -> Result<String, String> {
    let bytes = fs::read(path).map_err(failed_at(path))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
