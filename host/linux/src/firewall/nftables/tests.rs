//! Tests against the kernel's nftables. The `nft` program inspects the results and makes outside changes.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use tokio::time::timeout;
use weft_api::Cidr;
use weft_rules::PolicyRules;
use weft_rules::nft::Field::*;
use weft_rules::nft::{Chain, Family, Hook, Ip, Map, Rule, Set, Source, Table, Test, Type, Value, Verdict, diff};
use weft_rules::tables::gate::Gate;
use weft_rules::tables::{interlock, vxlan_guard};

use super::batch::Batch;
use super::socket::Refusal;
use super::*;
use crate::net::netns::{NetNs, run_in};
use crate::testing::in_namespace;

const ID: TableId = TableId::new(Family::Inet, "weft_test");

fn nft(command: &str) -> String {
    let output = Command::new("nft").args(["-n", command]).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn sh(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

fn subnet(text: &str) -> Cidr {
    text.parse().unwrap()
}

fn generation() -> u32 {
    listing::generation(&Socket::open().unwrap()).unwrap()
}

fn addr(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// Builds a table that records the senders of UDP datagrams, and sends each of these ports to a chain that drops.
fn blocking(ports: impl IntoIterator<Item = u16>) -> Arc<Table> {
    let mut table = Table::new(ID);
    let mut map = Set::map([Type::Port], Type::Verdict);
    for port in ports {
        let name = format!("port_{port}");
        map.insert_data([port.into()], Verdict::Goto(name.as_str().into()));
        table.add_chain(name, Chain::new([Rule::new().eq(Dport, port).drop()]));
    }
    table.add_set("ports", map);
    table.add_set("seen", Set::dynamic([Type::Addr(Ip::V4), Type::Port], Duration::from_mins(10), 100));
    let rules = [
        Rule::new().udp().update_counting("seen", [Saddr(Ip::V4), Dport]),
        Rule::new().one_of(L4proto, [6_u8, 17]).vmap(Dport, Map::named("ports")),
    ];
    table.add_chain("input", Chain::filter(Hook::Input, 0, rules));
    Arc::new(table)
}

/// Returns whether a UDP datagram to this port on the loopback link gets through.
fn passes(port: u16) -> bool {
    // A child that another test forks holds the last socket until it executes its program.
    let deadline = Instant::now() + Duration::from_secs(10);
    let socket = loop {
        match UdpSocket::bind(("127.0.0.1", port)) {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(5)),
            bound => break bound.unwrap(),
        }
    };
    socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
    socket.send_to(b"x", ("127.0.0.1", port)).unwrap();
    socket.recv(&mut [0]).is_ok()
}

/// Returns the keys in the dynamic set `seen`, each with its packet count.
fn seen() -> Vec<(Vec<Value>, u64)> {
    let elements = elements(ID, "seen").unwrap();
    elements.into_iter().map(|element| (element.key, element.packets)).collect()
}

/// Returns the handle of the first rule in a chain, which changes when the chain is rewritten.
fn first_handle(chain: &str) -> u64 {
    let chain = foreign::Chain { family: ID.family, table: ID.name.to_owned(), name: chain.into(), drops: false };
    chain.rules().unwrap()[0].handle
}

#[test]
#[ignore = "needs root"]
fn a_change_writes_only_the_difference() {
    in_namespace(async |_, _| {
        let mut writer = TableWriter::new(ID);
        assert_eq!(writer.sync(None), Ok(Synced::Unchanged));
        assert_eq!(writer.sync(Some(&blocking([81, 82]))), Ok(Synced::Updated));
        assert!(exists(ID) && !passes(81) && !passes(82) && passes(83));
        let handles = ["input", "port_81"].map(first_handle);
        let before = generation();
        assert_eq!(writer.sync(Some(&blocking([81, 82]))), Ok(Synced::Unchanged));
        assert_eq!(writer.sync(Some(&blocking([81, 83]))), Ok(Synced::Updated));
        assert_eq!((["input", "port_81"].map(first_handle), generation()), (handles, before + 1));
        assert!(!passes(81) && passes(82) && !passes(83));
        assert_eq!(writer.sync(None), Ok(Synced::Updated));
        assert_eq!((nft("list ruleset"), seen()), (String::new(), Vec::new()));
    });
}

#[test]
#[ignore = "needs root"]
fn every_kind_of_tampering_is_noticed_and_repaired() {
    for new_writer in [TableWriter::new, TableWriter::watching] {
        in_namespace(async |_, _| {
            let mut writer = new_writer(ID);
            let table = blocking([81]);
            writer.sync(Some(&table)).unwrap();
            for tampering in [
                "flush ruleset",
                "flush table inet weft_test",
                "add table inet weft_test { flags dormant; }",
                "insert rule inet weft_test input accept",
                "flush chain inet weft_test port_81; add rule inet weft_test port_81 accept",
                "add chain inet weft_test input { type filter hook input priority 0; policy drop; }",
                "add chain inet weft_test other { type filter hook input priority -5; policy drop; }",
                "delete element inet weft_test ports { 81 }",
                "add element inet weft_test ports { 82 : drop }",
                "add map inet weft_test more { type ipv4_addr : verdict; elements = { 10.0.0.1 : goto port_81 }; }",
            ] {
                nft(tampering);
                assert_eq!(writer.sync(Some(&table)), Ok(Synced::Repaired), "{tampering}");
                assert!(!passes(81) && passes(82), "{tampering}");
                assert_eq!(TableWriter::new(ID).sync(Some(&table)), Ok(Synced::Unchanged), "{tampering}");
            }
            nft("add table inet unrelated");
            assert_eq!(writer.sync(Some(&table)), Ok(Synced::Unchanged));
        });
    }
}

#[test]
#[ignore = "needs root"]
fn only_another_programs_change_to_the_watched_table_wakes_the_writer() {
    in_namespace(async |_, _| {
        let mut writer = TableWriter::watching(ID);
        // The notifications of so large a table overflow the socket.
        writer.sync(Some(&blocking(1..=4096))).unwrap();
        nft("add table inet unrelated; add table ip weft_test");
        assert!(timeout(Duration::from_millis(200), writer.disturbed()).await.is_err());
        nft("flush chain inet weft_test input");
        timeout(Duration::from_secs(10), writer.disturbed()).await.unwrap();
    });
}

#[test]
#[ignore = "needs root"]
fn taking_over_a_table_written_by_nft_keeps_its_dynamic_set_elements() {
    in_namespace(async |_, _| {
        nft("table inet weft_test {
            set seen { type ipv4_addr . inet_service; flags dynamic,timeout; timeout 10m; size 100; }
            set old { type ipv4_addr; elements = { 10.0.0.1 }; }
            chain old { ip saddr @old drop; }
            map ports { type ifname : verdict; elements = { eth0 : goto old }; }
            chain input { type filter hook input priority 0; update @seen { ip saddr . udp dport counter }; iifname vmap @ports; }
        }");
        assert!(passes(81));
        assert_eq!(TableWriter::new(ID).sync(Some(&blocking([81]))), Ok(Synced::Updated));
        assert!(!passes(81) && !nft("list ruleset").contains("old"));
        assert_eq!(seen(), [(vec![addr("127.0.0.1").into(), 81_u16.into()], 2)]);
    });
}

#[test]
#[ignore = "needs root"]
fn an_element_of_a_dynamic_set_is_added_once() {
    in_namespace(async |_, _| {
        fn table(names: &[&str]) -> Arc<Table> {
            let mut table = Table::new(ID);
            let set = Set::dynamic([Type::Ifname], Duration::from_mins(10), 10);
            table.add_set("fresh", set.with_keys(names.iter().copied()));
            Arc::new(table)
        }

        let mut writer = TableWriter::new(ID);
        writer.sync(Some(&table(&["a"]))).unwrap();
        nft("delete element inet weft_test fresh { a }");
        writer.sync(Some(&table(&["a", "b"]))).unwrap();
        assert_eq!(writer.sync(Some(&table(&[]))), Ok(Synced::Unchanged));
        let keys: Vec<_> = elements(ID, "fresh").unwrap().into_iter().map(|element| element.key).collect();
        assert_eq!(keys, [[Value::from("b")]]);
    });
}

#[test]
#[ignore = "needs root"]
fn an_owned_table_survives_a_flush_and_is_deleted_with_its_writer() {
    in_namespace(async |_, _| {
        let mut writer = TableWriter::watching(interlock::TABLE);
        let table =
            Arc::new(PolicyRules { gate: Some(Gate::default()), ..PolicyRules::default() }.interlock().unwrap());
        if let Err(error) = writer.sync(Some(&table)) {
            assert!(error.is_unsupported() && error.to_string().contains("Linux 5.12"), "{error}");
            return;
        }
        nft("flush ruleset");
        assert_eq!(writer.sync(Some(&table)), Ok(Synced::Unchanged));
        let refused = TableWriter::new(interlock::TABLE).sync(Some(&table)).unwrap_err();
        assert!(refused.to_string().contains("own the table"), "{refused}");
        assert_eq!(writer.sync(None), Ok(Synced::Updated));
        assert_eq!(writer.sync(Some(&table)), Ok(Synced::Updated));
        drop(writer);
        // A process that another test is starting may still hold the socket.
        let gone = async {
            while exists(interlock::TABLE) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(Duration::from_secs(10), gone).await.unwrap();
    });
}

#[test]
#[ignore = "needs root"]
fn shared_batches_update_namespaces_that_hold_different_tables() {
    in_namespace(async |_, _| {
        let mut all: Vec<_> = (0..3).map(|_| (NetNs::create().unwrap(), TableWriter::new(ID))).collect();
        for (count, table) in [(2, blocking([81])), (3, blocking([82]))] {
            let batches = Batches::default();
            for (ns, writer) in &mut all[..count] {
                let synced = run_in(ns, || writer.sync_shared(Some(&table), &batches));
                assert_eq!(synced.unwrap(), Ok(Synced::Updated));
                let again = run_in(ns, || TableWriter::new(ID).sync(Some(&table)));
                assert_eq!(again.unwrap(), Ok(Synced::Unchanged));
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_change_that_exceeds_the_socket_buffer_is_split() {
    in_namespace(async |_, _| {
        let socket = Socket::open().unwrap();
        let tables = [Arc::new(Table::new(ID)), blocking(1..=300), blocking(301..=600)];
        for pair in tables.windows(2) {
            let mut batch = Batch::new(ID.family, ID.name);
            batch.add_table(false);
            batch.apply(&diff(&pair[0], &pair[1])).unwrap();
            let before = generation();
            let refused = batch.commit_within(&socket, 1000).unwrap_err();
            assert!(refused.to_string().contains("net.core.wmem_max") && generation() == before, "{refused}");
            assert!(batch.commit_within(&socket, 32 * 1024).unwrap() > 2);
            assert_eq!(TableWriter::new(ID).sync(Some(&pair[1])), Ok(Synced::Unchanged));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_refused_table_leaves_the_old_one() {
    in_namespace(async |_, _| {
        let mut writer = TableWriter::new(ID);
        writer.sync(Some(&blocking([81]))).unwrap();
        for (rule, expected) in [
            (Rule::new().goto("nowhere"), "a rule of the chain broken"),
            (Rule::new().eq(Iifname, "a-name-that-is-too-long"), "not of the type Ifname"),
            (Rule::new().eq(Dport, 70_000_u32), "not of the type Port"),
        ] {
            let mut table = Table::clone(&blocking([82]));
            table.add_chain("broken", Chain::new([rule]));
            let error = writer.sync(Some(&Arc::new(table))).unwrap_err();
            assert!(error.to_string().contains(expected) && !error.is_unsupported(), "{error}");
            assert!(!passes(81) && passes(82));
        }
    });
}

#[test]
fn a_refusal_names_the_missing_kernel_option_and_module() {
    let mut table = Table::new(ID);
    let rules = [Rule::new().ct_new().accept(), Rule::new().ct_dnat().ne(SaddrType, 2_u32).masquerade()];
    table.add_chain("nat", Chain::nat(Hook::Postrouting, 100, rules));
    let mut batch = Batch::new(Family::Bridge, ID.name);
    batch.add_table(false);
    batch.apply(&diff(&Table::new(ID), &table)).unwrap();
    for (request, errno, expected) in [
        (1, Errno::EOPNOTSUPP, "needs CONFIG_NF_TABLES_BRIDGE (module nf_tables),"),
        (2, Errno::ENOENT, "needs CONFIG_NFT_NAT (module nft_chain_nat),"),
        (3, Errno::ENOENT, "needs CONFIG_NFT_CT (module nft_ct),"),
        (4, Errno::ENOENT, "needs CONFIG_NFT_FIB_INET (module nft_fib_inet) or CONFIG_NFT_MASQ"),
    ] {
        let error = Error::new(ID, batch.explain(Refusal { errno, request }));
        assert!(error.is_unsupported() && error.to_string().contains(expected), "{error}");
    }
}

#[test]
#[ignore = "needs root"]
fn some_variant_of_the_vxlan_guard_loads_and_the_last_always_does() {
    in_namespace(async |_, _| {
        let mut writer = TableWriter::new(vxlan_guard::TABLE);
        let mut outcome = Ok(Synced::Unchanged);
        for variant in vxlan_guard::Variant::all() {
            for (admitted, is_passed) in [(Ipv4Addr::LOCALHOST, true), (Ipv4Addr::new(192, 0, 2, 1), false)] {
                writer.sync(None).unwrap();
                outcome = writer.sync(Some(&Arc::new(vxlan_guard::table(6784, &[admitted].into(), variant))));
                match &outcome {
                    Ok(_) => assert_eq!(passes(6784), is_passed, "{variant:?}"),
                    Err(error) => assert!(error.is_unsupported(), "{error}"),
                }
            }
        }
        outcome.unwrap();
    });
}

#[test]
#[ignore = "needs root"]
fn a_reverse_path_check_stops_an_admitted_address_on_another_link() {
    in_namespace(async |netlink, _| {
        let far = NetNs::create().unwrap();
        let peer = Ipv4Addr::new(192, 0, 2, 2);
        netlink.add_veth("near", "far").await.unwrap();
        netlink.set_ns("far", &far).await.unwrap();
        netlink.add_veth("other", "end").await.unwrap();
        sh("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.near.rp_filter=0
            ip link set near address 02:00:00:00:00:01 up; ip link set other up; ip link set end up
            ip address add 192.0.2.1/24 dev near");
        let sender = run_in(&far, || {
            sh("ip link set far up; ip address add 192.0.2.2/24 dev far
                ip neighbour add 192.0.2.1 lladdr 02:00:00:00:00:01 dev far");
            UdpSocket::bind((peer, 0)).unwrap()
        })
        .unwrap();
        let receiver = UdpSocket::bind("192.0.2.1:6784").unwrap();

        let mut writer = TableWriter::new(vxlan_guard::TABLE);
        let mut checked = 0;
        for variant in vxlan_guard::Variant::all().filter(|variant| variant.check != vxlan_guard::SenderCheck::Address)
        {
            writer.sync(None).unwrap();
            if writer.sync(Some(&Arc::new(vxlan_guard::table(6784, &[peer].into(), variant)))).is_err() {
                continue;
            }
            for (link, is_passed, timeout_ms) in [("other", false, 200), ("near", true, 10_000)] {
                sh(&format!("ip route replace {peer} dev {link}"));
                receiver.set_read_timeout(Some(Duration::from_millis(timeout_ms))).unwrap();
                sender.send_to(b"x", "192.0.2.1:6784").unwrap();
                assert_eq!(receiver.recv(&mut [0]).is_ok(), is_passed, "{variant:?}, {link}");
            }
            checked += 1;
        }
        assert!(checked >= 2);
    });
}

/// Returns a source that picks one of two values at random.
fn random(values: [Value; 2]) -> Source {
    Source::Map(Random(2), Map::inline([0_u32, 1].into_iter().zip(values)))
}

/// Returns rules that use every field and statement, each with the same rule in the syntax of `nft`.
fn samples(family: Family) -> Vec<(Rule, &'static str)> {
    if family == Family::Bridge {
        return vec![
            (Rule::new().starts_with(Iifname, "weft").ne(Oifname, "a").ret(), "iifname \"weft*\" oifname != a return"),
            (Rule::new().not_in_set([Iifname, EtherSaddr], "own"), "iifname . ether saddr != @own"),
            (Rule::new().in_set([Oifname, EtherDaddr], "own"), "oifname . ether daddr @own"),
            (Rule::new().in_set([Iifname, ArpSaddrEther], "own"), "iifname . arp saddr ether @own"),
            (Rule::new().eq(ArpSaddrIp, addr("10.0.0.1")), "arp saddr ip 10.0.0.1"),
            (Rule::new().none_of(EtherType, [0x0800_u16, 0x86dd]), "ether type != { ip, ip6 }"),
            (Rule::new().masked_eq(VlanTag, 0xfff, 0), "@ll,112,16 & 0xfff == 0"),
            (Rule::new().in_subnet(Saddr, subnet("10.32.0.9/12")), "ip saddr 10.32.0.0/12"),
            (Rule::new().not_in_subnet(Daddr, subnet("fd00::/64")), "ip6 daddr != fd00::/64"),
            (Rule::new().ip(Ip::V6).counter(), "meta protocol ip6 counter"),
            (Rule::new().later_fragment(Ip::V4), "ip frag-off & 0x1fff != 0"),
            (Rule::new().later_fragment(Ip::V6), "frag frag-off != 0"),
            (Rule::new().tcp_not_opening(), "tcp flags & (syn | ack) != syn"),
            (Rule::new().one_of(IcmpType, [0_u8, 3]), "icmp type { 0, 3 }"),
            (Rule::new().ne(Icmpv6Type, 128_u8), "icmpv6 type != 128"),
            (Rule::new().eq(NdTarget, addr("::1")), "@th,64,128 1"),
            (Rule::new().in_range(Skuid, 0..=u32::MAX), "meta skuid >= 0"),
            (Rule::new().in_range(Sport, 0..=9_u16).in_range(Dport, 9..=u16::MAX), "th sport <= 9 th dport >= 9"),
            (Rule::new().udp().in_range(Dport, 3..=9_u16), "udp dport 3-9"),
            (Rule::new().is_not(Dport, Test::Range(3..=9)), "th dport != 3-9"),
            (Rule::new().eq(Priority, 0x1_0002_u32).set(Priority, 0_u32), "meta priority 1:2 meta priority set 0"),
            (
                Rule::new().set(Priority, Source::Map(Oifname, Map::named("classes"))),
                "meta priority set oifname map @classes",
            ),
            (
                Rule::new().update_counting("seen", [Saddr(Ip::V4), Zero(Type::Port)]),
                "update @seen { ip saddr . 0 counter }",
            ),
            (Rule::new().add_to("seen", [Daddr(Ip::V4), Dport]), "add @seen { ip daddr . th dport }"),
        ];
    }
    vec![
        (Rule::new().ct_new().ct_established().ct_dnat(), "ct state new ct state established,related ct status dnat"),
        (Rule::new().ne(SaddrType, 2_u32).eq(DaddrType, 1_u32), "fib saddr type != local fib daddr type unicast"),
        (Rule::new().eq(ReversePath, 0_u32).notrack(), "fib saddr . iif oif missing notrack"),
        (Rule::new().eq(Iif, 1_u32).masquerade(), "iif lo masquerade"),
        (Rule::new().snat(addr("fd00::1")), "snat ip6 to fd00::1"),
        (Rule::new().udp().dnat(Ip::V4, addr("10.0.0.1"), 53), "meta l4proto udp dnat ip to 10.0.0.1:53"),
        (
            Rule::new().tcp().dnat(Ip::V6, random(["::1", "::2"].map(|text| addr(text).into())), 80),
            "meta l4proto tcp dnat ip6 to numgen random mod 2 map { 0 : ::1, 1 : ::2 } : 80",
        ),
        (
            Rule::new().set(Mark, random([7_u32.into(), 8_u32.into()])),
            "meta mark set numgen random mod 2 map { 0 : 7, 1 : 8 }",
        ),
        (
            Rule::new().udp().dnat(
                Ip::V4,
                Source::Map(SaddrHash(Ip::V4, 1), Map::inline([(0_u32, addr("10.0.0.1"))])),
                53,
            ),
            "meta l4proto udp dnat ip to jhash ip saddr mod 1 seed 6783 map { 0 : 10.0.0.1 } : 53",
        ),
        (Rule::new().keep_source(Ip::V6), "snat ip6 to ip6 saddr"),
        (
            Rule::new().ip(Ip::V4).eq(ReplySaddr(Ip::V4), addr("10.0.0.1")),
            "meta nfproto ipv4 ct reply ip saddr 10.0.0.1",
        ),
        (Rule::new().vmap(Mark, Map::inline([(1_u32, Verdict::Drop)])), "meta mark vmap { 1 : drop }"),
        (Rule::new().ct_invalid().ct_reply().eq(Iif, 0_u32), "ct state invalid ct direction reply iif 0"),
        (
            Rule::new().tcp().ip(Ip::V4).eq(OriginalDport, 80_u16).not_in_subnet(OriginalDaddr, subnet("10.0.0.0/8")),
            "meta l4proto tcp meta nfproto ipv4 ct original proto-dst 80 ct original ip daddr != 10.0.0.0/8",
        ),
        (Rule::new().eq(OriginalDaddr(Ip::V6), addr("::1")), "ct original ip6 daddr ::1"),
        (Rule::new().reject_with_reset(), "reject with tcp reset"),
        (Rule::new().reject(), "reject"),
    ]
}

#[test]
#[ignore = "needs root"]
fn compiled_rules_are_listed_exactly_like_rules_created_by_nft() {
    for family in [Family::Bridge, Family::Inet] {
        in_namespace(async |_, _| {
            let (rules, lines): (Vec<_>, Vec<_>) = samples(family).into_iter().unzip();
            let mut table = Table::new(TableId::new(family, "t"));
            table.add_chain("c", Chain::new(rules));
            let mut classes = Set::map([Type::Ifname], Type::Classid);
            classes.insert_data(["a".into()], 0x1_0002_u32);
            let mut own = Set::new([Type::Ifname, Type::Mac]);
            own.insert(["a".into(), weft_wire::MacAddr::from_bytes([1, 2, 3, 4, 5, 6]).into()]);
            table.add_set("classes", classes);
            table.add_set("own", own);
            table.add_set("seen", Set::dynamic([Type::Addr(Ip::V4), Type::Port], Duration::from_secs(60), 10));
            TableWriter::new(table.id).sync(Some(&Arc::new(table))).unwrap();
            let ours = nft("list ruleset");
            nft(&format!(
                "flush ruleset; table {family} t {{
                    map classes {{ type ifname : classid; elements = {{ a : \"1:2\" }}; }}
                    set own {{ type ifname . ether_addr; elements = {{ a . 01:02:03:04:05:06 }}; }}
                    set seen {{ type ipv4_addr . inet_service; flags dynamic,timeout; timeout 1m; size 10; }}
                    chain c {{ {}; }}
                }}",
                lines.join("\n")
            ));
            let theirs = nft("list ruleset");
            assert!(ours == theirs, "{ours}\n{theirs}");
        });
    }
}
