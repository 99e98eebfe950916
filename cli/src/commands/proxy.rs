//! `weft proxy`: serves Docker's API.

use clap::Args;
use weft_docker::proxy_process as proxy;
use weft_settings::{Flags, Layers, Settings};
use weft_terminal::flags;

use crate::GlobalArgs;

/// Attach the containers that are created through Docker's API to the network
///
/// `weft launch` starts it where there is Docker, and `weft env` points a shell to it. It keeps running when the
/// router stops; `weft reset` stops it.
#[derive(Debug, Clone, Args)]
#[command(args = flags::proxy_arguments())]
pub(crate) struct ProxyArgs {
    /// Socket of dockerd: unix:///PATH
    #[arg(long, env = "WEFT_DOCKER_HOST", value_name = "URL", default_value = "unix:///var/run/docker.sock")]
    docker: String,
}

pub(crate) fn run(global: &GlobalArgs, args: &ProxyArgs, flags: Flags) -> anyhow::Result<()> {
    // The router has merged the other layers into these flags.
    let settings = Settings::merge(Layers { flags, ..Layers::default() })?;
    proxy::run(&global.socket, &args.docker, &settings.proxy)
}
