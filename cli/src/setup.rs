//! `weft setup`: integrates weft with this host's container runtimes, and with scripts.

mod kubernetes;

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};
use weft_engines::cni::setup;

use crate::args::setup::{
    SetupArgs, SetupCniArgs, SetupCommand, SetupDockerPluginArgs, SetupPodmanArgs, SetupWeaveArgs,
};
use crate::caller::{Caller, Done};
use crate::docker;
use crate::weave_name;

const NOT_SET_UP: &str = "it is not set up";

impl Caller {
    pub(crate) async fn setup(&mut self, args: SetupArgs) -> Done {
        match args.what {
            None => {
                self.output.note(
                    "there is nothing to fetch; `weft setup docker` makes weft known to Docker",
                );
                Ok(())
            }
            Some(SetupCommand::Docker(args)) => {
                let notes = docker::setup(&args, &self.client).await?;
                self.explain(&notes);
                Ok(())
            }
            Some(SetupCommand::Cni(args)) => self.setup_cni(&args),
            Some(SetupCommand::Kubernetes(args)) => self.setup_kubernetes(&args).await,
            Some(SetupCommand::Podman(args)) => self.setup_podman(&args),
            Some(SetupCommand::DockerPlugin(args)) => self.setup_docker_plugin(&args).await,
            Some(SetupCommand::Weave(args)) => self.setup_weave(&args),
        }
    }

    pub(crate) fn setup_cni(&mut self, args: &SetupCniArgs) -> Done {
        let (bin, conf) = (&args.bin_dir, &args.conf_dir);
        if args.undo {
            setup::remove(bin, conf).context(NOT_SET_UP)?;
            self.explain(&setup::notes(conf));
            return Ok(());
        }
        let [program, network] = setup::install(bin, conf).context(NOT_SET_UP)?;
        let (program, network) = (program.display(), network.display());
        let note = format!("{program} and {network} are in place: podman run --network weft IMAGE");
        self.output.note(&note);
        self.explain(&setup::notes(conf));
        Ok(())
    }

    fn setup_podman(&mut self, args: &SetupPodmanArgs) -> Done {
        if args.undo {
            return setup::unlink(&args.driver_dir, setup::DRIVER).context(NOT_SET_UP);
        }
        let driver = setup::link(&args.driver_dir, setup::DRIVER).context(NOT_SET_UP)?;
        let driver = driver.display();
        let note = format!("{driver} is in place: podman network create -d weft NAME");
        self.output.note(&note);
        Ok(())
    }

    async fn setup_docker_plugin(&mut self, args: &SetupDockerPluginArgs) -> Done {
        if !args.undo {
            let note = "setting up the plugin; Docker may take some seconds to copy the program";
            self.output.note(note);
        }
        let note = docker::setup_plugin(args, self.client.socket()).await?;
        self.output.note(&note);
        Ok(())
    }

    fn setup_weave(&mut self, args: &SetupWeaveArgs) -> Done {
        let (dir, name) = (&args.bin_dir, weave_name::NAME);
        let link = dir.join(name);
        if link.symlink_metadata().is_ok() && !is_ours(&link) {
            bail!(
                "{} is another program: move it out of the way, once `weave stop` and `weave reset` have ended that",
                link.display()
            );
        }
        if args.undo {
            return setup::unlink(dir, name).context(NOT_SET_UP);
        }
        let link = setup::link(dir, name).context(NOT_SET_UP)?;
        let note = format!("{} is weft: `weave launch` starts it", link.display());
        self.output.note(&note);
        Ok(())
    }
}

/// Whether a link points to this program, or to an earlier installation of it.
fn is_ours(link: &Path) -> bool {
    let target = fs::read_link(link);
    target.is_ok_and(|target| target.file_name().is_some_and(|name| name == "weft"))
}
