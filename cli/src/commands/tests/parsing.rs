//! Tests of the parsing of command-line arguments.

use clap::Parser;

use crate::LaunchArgs;
use crate::commands::attach::AddressOrTarget;
use crate::commands::weave::WeaveCommand;
use crate::commands::*;

/// One Ethernet for containers on many hosts
#[derive(Debug, Parser)]
#[command(name = "weft")]
struct Weft {
    #[command(flatten)]
    global: GlobalArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Launch(LaunchArgs),
    #[command(flatten)]
    Client(ClientCommand),
}

fn parse(args: &str) -> Result<ClientCommand, clap::Error> {
    let args = ["weft"].into_iter().chain(args.split_whitespace());
    match Weft::try_parse_from(args)?.command {
        Command::Client(command) => Ok(command),
        Command::Launch(_) => panic!("launch is no call"),
    }
}

#[test]
fn addresses_and_containers_are_told_apart() {
    let Ok(ClientCommand::Attach(args)) = parse("attach net:default 10.2.1.7/24 --name www.weft.local netns:/run/c1")
    else {
        panic!("attach");
    };
    let address = |text: &str| AddressOrTarget::Address(text.parse().unwrap());
    let target = AddressOrTarget::Target("netns:/run/c1".parse().unwrap());
    let expected = [address("net:default"), address("10.2.1.7/24"), target];
    assert_eq!(args.operands, expected);
    assert_eq!(args.name.as_deref(), Some("www.weft.local"));
}

#[test]
fn short_h_sets_the_dns_name_in_weave_net_commands() {
    let Ok(ClientCommand::Weave(WeaveCommand::Expose(args))) = parse("expose -h gw.weft.local") else {
        panic!("expose");
    };
    assert_eq!(args.name.as_deref(), Some("gw.weft.local"));
    let Ok(ClientCommand::Weave(WeaveCommand::DnsAdd(args))) = parse("dns-add 192.0.2.1 c1 -h db") else {
        panic!("dns-add");
    };
    assert_eq!(args.operands.len(), 2);
    assert_eq!(args.name.as_deref(), Some("db"));
    let help = parse("expose --help").unwrap_err();
    assert_eq!(help.kind(), clap::error::ErrorKind::DisplayHelp);
}

#[test]
fn invalid_arguments_get_a_specific_error_message() {
    for (args, message) in [
        ("attach", "CONTAINER"),
        ("attach net:web c1", "is not an address with a prefix length"),
        ("attach 10.2.1.7 c1", "has no prefix length"),
        ("attach pid:x", "is not a process number"),
        ("connect", "HOST"),
        ("attach --host --label a=b", "cannot be used with"),
        ("attach --without-masquerade c1", "--host"),
        ("detach --bridge docker0 c1", "cannot be used with"),
        ("status everything", "[possible values: targets, connections, peers, macs, dns, ipam]"),
        ("atach c1", "attach"),
        ("attach c1 --name x --without-dns", "cannot be used with"),
        ("dns-add", "IP|CONTAINER"),
    ] {
        let error = parse(args).unwrap_err().to_string();
        assert!(error.contains(message), "{args}: {error}");
    }
}

#[test]
fn json_and_socket_may_stand_anywhere() {
    for args in ["weft --json --socket /s status", "weft status --json --socket /s"] {
        let weft = Weft::try_parse_from(args.split(' ')).unwrap();
        assert!(weft.global.json);
        assert_eq!(weft.global.socket, PathBuf::from("/s"));
    }
}
