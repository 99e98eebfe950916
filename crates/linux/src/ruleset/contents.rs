//! Listing an nftables table, to see later whether somebody has changed it.

use std::collections::BTreeSet;

use crate::nfnetlink::lacks_table;
use crate::nft;

/// The most sets that are listed one by one, which spares listing the many elements of dynamic sets. Each takes a process
/// that reads the whole table, so more of them are listed together.
const MAX_SINGLE_LISTINGS: usize = 8;

/// All that a table consists of, but for what packets write into its sets; none if there is no such table, or `nft` does not
/// print it.
pub(super) async fn contents((table, look): (&str, &[&str])) -> Option<String> {
    if lacks_table(table) {
        return None;
    }
    let (family, name) = table.split_once(' ')?;
    let print = async |words: &[&str]| nft::ask(words).await.ok();
    let Some(mut contents) = print(&["-s", "-t", "list", "table", family, name]).await else {
        // Before nftables 0.9.1 there is no `-t`: a part has to do.
        return print(&[&["-s"], look].concat()).await;
    };
    let sets = lasting_sets(&contents);
    if sets.len() > MAX_SINGLE_LISTINGS {
        let whole = print(&["-s", "list", "table", family, name]).await?;
        return Some(without_dynamic_sets(&whole));
    }
    for (kind, set) in sets {
        contents += &print(&["-s", "list", &kind, family, name, &set]).await?;
    }
    Some(contents)
}

/// The script that takes all out of a table, as [`contents`] lists it, but the sets that `script` declares as
/// dynamic.
pub(super) fn emptied(table: &str, contents: &str, script: &str) -> String {
    let (mut sets, mut chains) = (BTreeSet::new(), BTreeSet::new());
    for line in contents.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [kind @ ("set" | "map"), name, "{"] => drop(sets.insert((kind, name))),
            ["chain", name, "{"] => drop(chains.insert(name)),
            _ => {}
        }
    }
    let is_dynamic = |line: &&str| line.contains("flags dynamic");
    let dynamic: Vec<&str> = script.lines().filter(is_dynamic).collect();
    sets.retain(|(_, name)| {
        !dynamic
            .iter()
            .any(|line| line.contains(&format!(" {name} {{")))
    });
    // A chain can go only when no rule and no element leads to it.
    let sets = sets
        .iter()
        .map(|(kind, name)| format!("flush {kind} {table} {name}\ndelete {kind} {table} {name}\n"));
    let chains = chains
        .iter()
        .map(|name| format!("delete chain {table} {name}\n"));
    // Adding the table wakes it if it was made dormant.
    let rules = format!("add table {table}\nflush table {table}\n");
    [rules].into_iter().chain(sets).chain(chains).collect()
}

/// The sets and maps of a table whose elements are rules of ours, each with its kind, from how `nft` prints the table.
///
/// ```text
///     set replies {
///         flags dynamic,timeout
///     }
/// ```
fn lasting_sets(printed: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for line in printed.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [kind @ ("set" | "map"), name, "{"] => found.push((kind.to_owned(), name.to_owned())),
            ["flags", flags, ..] if flags.contains("dynamic") => drop(found.pop()),
            _ => {}
        }
    }
    found
}

/// The listing of a table without the bodies of the sets that packets write into.
fn without_dynamic_sets(printed: &str) -> String {
    let (mut kept, mut body, mut is_dynamic) = (String::new(), 0, false);
    for line in printed.split_inclusive('\n') {
        kept += line;
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["set" | "map", _, "{"] => body = kept.len(),
            ["flags", flags, ..] if flags.contains("dynamic") => is_dynamic = true,
            ["}"] if std::mem::take(&mut is_dynamic) => kept.truncate(body),
            _ => {}
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn what_packets_write_is_not_compared() {
        let printed = "table bridge t {\n\tmap ingress {\n\t\ttype ifname : verdict\n\t}\n\tset replies {\n\t\tsize 9\n\t\tflags dynamic,timeout\n\t}\n\
            \tset users {\n\t\ttype ipv4_addr\n\t}\n\tchain c {\n\t}\n}\n";
        let [map, set] = &lasting_sets(printed)[..] else {
            panic!("a map and a set last");
        };
        assert_eq!((&*map.0, &*map.1), ("map", "ingress"));
        assert_eq!((&*set.0, &*set.1), ("set", "users"));
    }

    #[test]
    fn any_change_shows_but_what_packets_write_however_many_sets_there_are() {
        for sets in [1, MAX_SINGLE_LISTINGS + 1] {
            testing::in_namespace(async move |_, _| {
                let change = async |script: &str| {
                    nft::apply(format!("{script}\n")).await.unwrap();
                    contents(("inet t", &[])).await.unwrap()
                };
                let set =
                    |n| format!("set s{n} {{ type ipv4_addr; elements = {{ 10.0.0.1 }}; }}\n");
                let sets: String = (0..sets).map(set).collect();
                let dynamic = "set d { type ipv4_addr; size 9; flags dynamic,timeout; }";
                let first = change(&format!(
                    "table inet t {{\n{dynamic}\n{sets} chain c {{ }}\n}}"
                ))
                .await;
                let written =
                    "add element inet t d { 10.0.0.1 timeout 1m, 10.0.0.2, 10.0.0.3, 10.0.0.4 }";
                assert_eq!(change(written).await, first);
                let flushed = change("flush set inet t s0").await;
                assert_ne!(flushed, first);
                assert_ne!(change("add rule inet t c drop").await, flushed);
            });
        }
    }
}
