//! The command line of `cargo xtask`. The comments on the tasks and their options are its help.

use clap::Parser;
use clap::builder::PossibleValuesParser;

use crate::release::{image, package};
use crate::step::cargo;
use crate::tiers::{self, NIGHTLY, RELEASE};
use crate::{
    chart, docker, engines, fuzz, install_packages, kubernetes, lint, prepare_for_namespaces, release, released, sim,
    static_program, sudo, suite,
};

/// The tasks of weft's developers and of CI
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask")]
pub enum Task {
    /// Run `lint` and then `test`, as before a commit
    Check,
    /// Run all that `.ci/run` leaves out, except the parts that have passed with the same inputs (root, some hours)
    Nightly {
        /// Run only these parts, in this order
        #[arg(value_parser = PossibleValuesParser::new(NIGHTLY.iter().map(|part| part.task)))]
        parts: Vec<String>,
    },
    /// Try packages, kernels and Kubernetes, except the parts that have passed with the same inputs (root)
    ReleaseCheck {
        /// Run only these parts, in this order
        #[arg(value_parser = PossibleValuesParser::new(RELEASE.iter().map(|part| part.task)))]
        parts: Vec<String>,
    },
    /// Build the program as the tests do, and run `weft lab` (root or sudo)
    Lab,
    /// Run the unit tests, a few seeds of the simulation, and a namespace test of each feature (root or sudo)
    Test(suite::Selection),
    /// Run the tests with needs that `test` has built
    #[command(hide = true)]
    TestBuilt(suite::Selection),
    /// Build the last release for the tests of upgrades, unless WEFT_RELEASED names its program
    LastRelease,
    /// Test weft with real Docker daemons, as three hosts on this machine (root)
    Docker(docker::Options),
    /// Test weft as the network of a real Kubernetes cluster, with a Docker host beside it (root)
    Kubernetes(kubernetes::Options),
    /// Write dist/kubernetes.yaml from the Helm chart
    Manifest,
    /// Follow the manual on whole machines, which are then restarted, cut off and firewalled (root)
    #[command(disable_help_flag = true)]
    Machines {
        /// The options, which `machines --help` explains
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Run the simulated cluster under faults; `sim --optimised` pays off from about 500 seeds
    #[command(disable_help_flag = true)]
    Sim {
        /// Use an optimised build of the simulator
        #[arg(long)]
        optimised: bool,
        /// The simulator's options, which `sim --help` explains
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Break real routers in namespaces at random (root)
    Chaos {
        /// For `histories`, use Docker 20, 26 or 28 instead of this machine's
        #[arg(long, value_name = "RELEASE")]
        docker: Option<String>,
        /// `--minutes M` and `--seed S`; or `histories`, on hosts with Docker, and its options
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Test the status page in headless Chromium, and leave screenshots in target/tmp
    Page,
    /// Measure how much longer `docker run` takes with weft (root, some minutes)
    DockerBench,
    /// Measure what clusters cost: simulated, and up to 50 routers real ones too (root)
    Scale {
        /// The sizes of the clusters
        #[arg(long, value_delimiter = ',', default_value = "20,50,100,300")]
        peers: Vec<u16>,
    },
    /// Build all that is published, for x86-64 and arm64, in target/dist
    Release(release::Options),
    /// Build the static program for this machine
    Dist,
    /// Build the Debian package for this machine
    Deb,
    /// Build the RPM package for this machine
    Rpm,
    /// Build the image for this machine
    Image,
    /// Lint the code, the scripts, the unit for systemd and the Helm chart
    Lint {
        /// Also lint the fuzzer, the code's documentation and the dependencies
        #[arg(long)]
        all: bool,
    },
    /// Time each stage of the data path, or compare weft with other overlays
    #[command(disable_help_flag = true)]
    Bench {
        /// The options, which `bench --help` explains
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Run each fuzz target under libFuzzer
    Fuzz {
        /// The time for each target
        #[arg(default_value_t = 60)]
        seconds: u32,
    },
}

impl Task {
    /// Runs the task.
    pub fn run(self) -> Result<(), String> {
        match self {
            Self::Check => lint::run(false).and_then(|()| suite::run(&suite::Selection::default())),
            Self::Nightly { parts } => tiers::run(NIGHTLY, &parts),
            Self::ReleaseCheck { parts } => tiers::run(RELEASE, &parts),
            Self::Lab => lab(),
            Self::Test(selection) => suite::run(&selection),
            Self::TestBuilt(selection) => suite::run_built(&selection),
            Self::LastRelease => released::build_if_missing(),
            Self::Docker(options) => docker::test(&options),
            Self::Kubernetes(options) => kubernetes::test(&options),
            Self::Manifest => chart::write_manifest(),
            Self::Machines { options } => run_package("machines", &options),
            Self::Sim { optimised, options } => sim::run(optimised, &options),
            Self::Chaos { docker, options } => chaos(docker.as_deref(), &options),
            Self::Page => page(),
            Self::DockerBench => docker::bench(),
            Self::Scale { peers } => sim::scale(&peers),
            Self::Release(options) => release::build(&options),
            Self::Dist => static_program().map(drop),
            Self::Deb => package::deb(&static_program()?).map(drop),
            Self::Rpm => package::rpm(&static_program()?).map(drop),
            Self::Image => image::router(&static_program()?).map(drop),
            Self::Lint { all } => lint::run(all),
            Self::Bench { options } => run_package("bench", &options),
            Self::Fuzz { seconds } => fuzz::fuzz(seconds),
        }
    }
}

/// Runs `weft lab` with the test build, which `cargo xtask test` then need not build again.
fn lab() -> Result<(), String> {
    sudo::step("lab", &suite::program()?).args(["lab"]).run_untimed()
}

/// Runs the tests of the status page in `tests/page.rs`.
fn page() -> Result<(), String> {
    install_packages(&[("chromium", "chromium")])?;
    cargo("page", "test --workspace --locked --test page").run()
}

/// Runs real routers under random faults, see `tests/chaos/main.rs`.
fn chaos(docker: Option<&str>, options: &[String]) -> Result<(), String> {
    prepare_for_namespaces()?;
    let mut step = cargo("chaos", "test --workspace --quiet --locked --test chaos --");
    if options.first().is_some_and(|word| word == "histories") {
        docker::prepare_for_docker()?;
        step = step.env(released::VARIABLE, released::program()?);
        step = step.env("WEFT_TEST_CONDA", engines::nomad_and_compose()?);
    }
    if options.iter().any(|word| word == "--data") {
        step = step.env("WEFT_TEST_APPLICATIONS", engines::applications()?);
    }
    if let Some(release) = docker {
        step = step.env("WEFT_TEST_DOCKER", docker::docker_release(release)?);
    }
    step.args(options).run_untimed()
}

/// Runs the program of a package in `tests`.
fn run_package(name: &str, options: &[String]) -> Result<(), String> {
    cargo(name, &format!("run --quiet --locked --package {name} --")).args(options).run_untimed()
}
