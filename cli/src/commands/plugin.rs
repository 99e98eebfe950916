//! `weft plugin`: serves Docker's network plugin.

use std::path::PathBuf;

use clap::Args;
use clap::builder::FalseyValueParser;
use weft_api::types::LogLevel;
use weft_docker::plugin::{self, PluginConfig};
use weft_settings::paths::{DEFAULT_PLUGIN_SOCKET, DEFAULT_STATE_DIR};
use weft_terminal::flags;

use crate::GlobalArgs;

/// Serve Docker's network plugin `weft`
///
/// `weft launch` does so by itself, unless --no-plugin is given. Exits when its socket is deleted.
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft plugin")]
pub(crate) struct PluginArgs {
    /// Socket at which dockerd finds the plugin; its file name is the driver's name
    #[arg(long, env = "WEFT_PLUGIN_SOCKET", value_name = "PATH", default_value = DEFAULT_PLUGIN_SOCKET, value_parser = flags::socket())]
    plugin_socket: PathBuf,
    /// The router's state directory, in which the plugin notes the addresses of containers
    #[arg(long, env = "WEFT_STATE_DIR", value_name = "DIR", default_value = DEFAULT_STATE_DIR)]
    state_dir: PathBuf,
    /// Do not create or maintain the Docker network `weft`
    #[arg(long, env = "WEFT_NO_DOCKER_NETWORK", value_parser = FalseyValueParser::new())]
    no_docker_network: bool,
    /// Leave the queries of containers to Docker's resolver, which knows only this host
    #[arg(long, env = "WEFT_NO_DOCKER_NAMES", value_parser = FalseyValueParser::new())]
    no_docker_names: bool,
    /// Serve a swarm, as a plugin that Docker itself runs: see `weft setup docker-plugin`
    #[arg(long)]
    swarm: bool,
    /// Log lines of this level and above
    #[arg(long, env = "WEFT_LOG_LEVEL", value_name = "LEVEL", default_value = "info", value_parser = flags::log_level())]
    log_level: LogLevel,
}

pub(crate) fn run(global: &GlobalArgs, args: PluginArgs) -> anyhow::Result<()> {
    plugin::run(&PluginConfig {
        router: global.socket.clone(),
        state_dir: args.state_dir,
        socket: args.plugin_socket,
        maintains_network: !args.no_docker_network,
        forwards_names: !args.no_docker_names,
        is_for_swarm: args.swarm,
        log_level: args.log_level,
    })
}
