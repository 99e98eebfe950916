//! The platforms of a release, and the static program for each.

use std::env::consts::ARCH;
use std::path::PathBuf;

use crate::step::cargo;
use crate::{built, conda, install_packages};

/// A kind of processor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Platform {
    /// Its name for Rust, rpm and `uname`.
    pub(crate) machine: &'static str,
    /// Its name for Debian and in images.
    pub(crate) architecture: &'static str,
    /// Debian's packages with the compiler and the C library that build for it on another.
    cross: [&'static str; 2],
}

/// The program `weft` for a platform.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) platform: Platform,
    pub(crate) file: PathBuf,
}

/// The release of Rust that builds for other platforms.
const CROSS_RUST: &str = "1.94";

impl Platform {
    pub(super) const ALL: [Self; 2] = [
        Self { machine: "x86_64", architecture: "amd64", cross: ["gcc-x86-64-linux-gnu", "libc6-dev-amd64-cross"] },
        Self { machine: "aarch64", architecture: "arm64", cross: ["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross"] },
    ];

    /// This machine's.
    pub(crate) fn host() -> Result<Self, String> {
        Self::ALL.into_iter().find(|platform| platform.is_host()).ok_or(format!("there is no release for {ARCH}"))
    }

    fn is_host(self) -> bool {
        self.machine == ARCH
    }

    /// Its name for cargo. With one that is named, build scripts are built without `RUSTFLAGS`.
    pub(crate) fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine)
    }

    /// Debian's package whose C library is linked in.
    pub(super) fn libc(self) -> &'static str {
        if self.is_host() { "libc6-dev" } else { self.cross[1] }
    }

    /// Builds the program, which needs no library.
    pub(crate) fn program(self) -> Result<Program, String> {
        let target = self.target();
        // Frame pointers let profilers walk the stack.
        let flags = "-C target-feature=+crt-static -C force-frame-pointers=yes -C strip=symbols";
        let mut build =
            cargo("build", &format!("build --release --locked --bin weft --target {target}")).env("RUSTFLAGS", flags);
        if !self.is_host() {
            let (gcc, libc) =
                (format!("{}-linux-gnu-gcc", self.machine), format!("/usr/{}-linux-gnu/lib/libc.a", self.machine));
            install_packages(&[(&gcc, self.cross[0]), (&libc, self.cross[1])])?;
            let packages =
                ["rust".to_owned(), format!("rust-std-{target}"), format!("rust-std-{ARCH}-unknown-linux-gnu")];
            let [rust, theirs, ours] = packages.map(|package| format!("{package}={CROSS_RUST}"));
            // Without conda's own C compiler.
            let programs = conda::programs(&format!("rust-{}", self.machine), &["--no-deps", &rust, &theirs, &ours])?;
            let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
            build = build.env("RUSTC", programs.join("rustc")).env(&linker, gcc);
        }
        build.run()?;
        println!("dist: target/{target}/release/weft");
        Ok(Program { platform: self, file: built(&format!("{target}/release/weft"))? })
    }
}
