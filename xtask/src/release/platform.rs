//! The platforms of a release, and the static program for each.

use std::env::consts::ARCH;
use std::path::PathBuf;

use crate::step::{Step, cargo};
use crate::{built, install_packages};

/// A processor architecture that weft is released for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Platform {
    /// The architecture's name in Rust, rpm and `uname`.
    pub machine: &'static str,
    /// The architecture's name in Debian and in container images.
    pub architecture: &'static str,
    /// Debian's packages with the cross compiler and the C library for this architecture.
    cross: [&'static str; 2],
}

/// The program `weft` for a platform.
#[derive(Debug)]
pub struct Program {
    pub platform: Platform,
    pub file: PathBuf,
}

impl Platform {
    pub(super) const ALL: [Self; 2] = [
        Self { machine: "x86_64", architecture: "amd64", cross: ["gcc-x86-64-linux-gnu", "libc6-dev-amd64-cross"] },
        Self { machine: "aarch64", architecture: "arm64", cross: ["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"] },
    ];

    /// Returns the platform of this machine.
    pub fn host() -> Result<Self, String> {
        Self::ALL.into_iter().find(|platform| platform.is_host()).ok_or(format!("there is no release for {ARCH}"))
    }

    fn is_host(self) -> bool {
        self.machine == ARCH
    }

    /// Returns the target triple for cargo. With an explicit target, build scripts are compiled without `RUSTFLAGS`.
    pub fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine)
    }

    /// Returns the Debian package whose C library is linked in.
    pub(super) fn libc(self) -> &'static str {
        if self.is_host() { "libc6-dev" } else { self.cross[1] }
    }

    /// Builds the statically linked program for this platform.
    pub fn program(self) -> Result<Program, String> {
        let target = self.target();
        // Frame pointers let profilers walk the stack.
        let flags = "-C target-feature=+crt-static -C force-frame-pointers=yes -C strip=symbols";
        let mut build =
            cargo("build", &format!("build --release --locked --bin weft --target {target}")).env("RUSTFLAGS", flags);
        if !self.is_host() {
            let gcc = format!("{}-linux-gnu-gcc", self.machine);
            let libc = format!("/usr/{}-linux-gnu/lib/libc.a", self.machine);
            install_packages(&[(&gcc, self.cross[0]), (&libc, self.cross[1])])?;
            Step::new("the standard library", "rustup").args(["target", "add", &target]).run()?;
            let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
            build = build.env(&linker, gcc);
        }
        build.run()?;
        println!("dist: target/{target}/release/weft");
        Ok(Program { platform: self, file: built(&format!("{target}/release/weft"))? })
    }
}
