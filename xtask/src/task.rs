//! The command line of `cargo xtask`. The comments on the tasks and their options are its help.

use clap::Parser;
use clap::builder::PossibleValuesParser;

use crate::release::{image, package};
use crate::{
    bench, chaos, chart, docker, fuzz, kubernetes, lab, lint, machines, optimised_sim, page, release, release_check,
    released, scale, sim, static_program, suite,
};

/// The tasks of weft's developers and of CI
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask")]
pub(crate) enum Task {
    /// Run `lint` and then `test`, as before a commit
    Check,
    /// Run every check at full length, resuming with those that have not passed on this commit (root, some hours)
    ReleaseCheck {
        /// Run only these parts, in this order
        #[arg(value_parser = PossibleValuesParser::new(release_check::PARTS))]
        parts: Vec<String>,
    },
    /// Build the program as the tests do, and run `weft lab` (root or sudo)
    Lab,
    /// Run `cargo test`, the kernel's unit tests and a namespace test of each feature (root or sudo)
    Test(suite::Selection),
    /// Run the tests with needs that `test` has built
    #[command(hide = true)]
    TestBuilt(suite::Selection),
    /// Build the last release and 0.4.0 for the tests of upgrades, unless WEFT_RELEASED names their programs
    LastRelease,
    /// Test weft with real Docker daemons, as three hosts on this machine (root)
    Docker(docker::Options),
    /// Test weft as the network of a real Kubernetes cluster, with a Docker host beside it (root)
    Kubernetes(kubernetes::Options),
    /// Write dist/kubernetes.yaml from the Helm chart
    Manifest,
    /// Follow the manual on emulated machines, which are then restarted, cut off and firewalled (root)
    Machines(machines::Options),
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
    /// Lint the code, its documentation and dependencies, the scripts, the unit for systemd and the Helm chart
    Lint,
    /// Time each stage of the data path, or compare weft with other overlays
    Bench(bench::Options),
    /// Run each fuzz target under libFuzzer
    Fuzz {
        /// The time for each target
        #[arg(default_value_t = 60)]
        seconds: u32,
    },
}

impl Task {
    pub(crate) fn run(self) -> Result<(), String> {
        match self {
            Self::Check => lint::run().and_then(|()| suite::run(&suite::Selection::default())),
            Self::ReleaseCheck { parts } => release_check::check(&parts),
            Self::Lab => lab(),
            Self::Test(selection) => suite::run(&selection),
            Self::TestBuilt(selection) => suite::run_built(&selection),
            Self::LastRelease => released::build_missing(),
            Self::Docker(options) => docker::test(&options),
            Self::Kubernetes(options) => kubernetes::test(&options),
            Self::Manifest => chart::write_manifest(),
            Self::Machines(options) => machines::run(&options),
            Self::Sim { optimised: true, options } => optimised_sim(&options),
            Self::Sim { optimised: false, options } => sim(&options),
            Self::Chaos { docker, options } => chaos(docker.as_deref(), &options),
            Self::Page => page(),
            Self::DockerBench => docker::bench(),
            Self::Scale { peers } => scale(&peers),
            Self::Release(options) => release::build(&options),
            Self::Dist => static_program().map(drop),
            Self::Deb => package::deb(&static_program()?).map(drop),
            Self::Rpm => package::rpm(&static_program()?).map(drop),
            Self::Image => image::router(&static_program()?).map(drop),
            Self::Lint => lint::run(),
            Self::Bench(options) => bench::run(&options),
            Self::Fuzz { seconds } => fuzz::fuzz(seconds),
        }
    }
}
