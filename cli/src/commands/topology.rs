//! `weft debug topology`: draws the hosts and their links as a graph.

use std::collections::{BTreeMap, BTreeSet};
use std::f64::consts::TAU;
use std::fmt::Write;

use clap::{Args, ValueEnum};
use weft_api::report::{Reach, Router};
use weft_terminal::caller::{Caller, CommandResult};
use weft_wire::PeerName;

/// Draw the hosts and their connections
#[derive(Debug, Clone, Args)]
#[command(after_help = "\
Example:
  weft debug topology --format svg > network.svg")]
pub struct TopologyArgs {
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "dot")]
    format: TopologyFormat,
}

pub(super) async fn run(caller: &mut Caller, args: &TopologyArgs) -> CommandResult {
    let router = caller.client.status().await?.router;
    let picture = match args.format {
        TopologyFormat::Dot => dot(&router),
        TopologyFormat::Svg => svg(&router),
    };
    Ok(caller.output.text(&picture)?)
}

/// A format for pictures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TopologyFormat {
    /// For Graphviz
    Dot,
    /// For browsers
    Svg,
}

/// Returns each link that peers report once, with true if at least one end considers it established.
fn links(router: &Router) -> BTreeMap<(PeerName, PeerName), bool> {
    let known: BTreeSet<PeerName> = router.peers.iter().map(|peer| peer.name).collect();
    let mut links = BTreeMap::new();
    for peer in &router.peers {
        for link in peer.links.iter().filter(|link| known.contains(&link.peer)) {
            let ends = (peer.name.min(link.peer), peer.name.max(link.peer));
            *links.entry(ends).or_insert(false) |= link.established;
        }
    }
    links
}

/// Draws the topology in the language of Graphviz.
fn dot(router: &Router) -> String {
    let mut text = String::from("graph weft {\n");
    for peer in &router.peers {
        let label = format!("{}\n{}", peer.nickname, peer.name);
        let style = match peer.reachable {
            Reach::Unreachable => " color=red",
            Reach::Us => " style=bold",
            Reach::Direct | Reach::Via(_) => "",
        };
        // `Debug` adds quotes and escapes inner ones, as Graphviz requires.
        let _ = writeln!(text, "  \"{}\" [label={label:?}{style}]", peer.name);
    }
    for ((a, b), established) in links(router) {
        let style = if established { "" } else { " [style=dashed]" };
        let _ = writeln!(text, "  \"{a}\" -- \"{b}\"{style}");
    }
    text + "}\n"
}

/// Draws the topology as SVG, with all peers on a circle.
fn svg(router: &Router) -> String {
    const STYLE: &str = "<style>text{font:12px sans-serif;fill:#1c2024}line{stroke:#8a94a0;stroke-width:.7}.pending{stroke-dasharray:4}circle{fill:#17703c}.via{fill:#8a5a00}.gone{fill:#b3261e}@media(prefers-color-scheme:dark){text{fill:#e8eaed}}</style>\n";
    // The circle grows with the number of peers, to leave space for their names.
    let radius = (router.peers.len() as f64 * 3.0).max(200.0);
    let middle_x = radius + 130.0;
    let middle_y = radius + 20.0;
    let width = middle_x * 2.0;
    let height = middle_y * 2.0;
    let positions: BTreeMap<PeerName, (f64, f64)> = router
        .peers
        .iter()
        .enumerate()
        .map(|(at, peer)| {
            let angle = at as f64 / router.peers.len() as f64 * TAU;
            let x = middle_x + angle.sin() * radius;
            let y = middle_y - angle.cos() * radius;
            (peer.name, (x, y))
        })
        .collect();

    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" role=\"img\" aria-label=\"{} hosts\">\n{STYLE}",
        router.peers.len()
    );
    for ((a, b), established) in links(router) {
        if let (Some((x1, y1)), Some((x2, y2))) = (positions.get(&a), positions.get(&b)) {
            let class = if established { "" } else { " class=\"pending\"" };
            let _ = writeln!(text, "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\"{class}/>");
        }
    }
    for peer in &router.peers {
        let Some((x, y)) = positions.get(&peer.name) else {
            continue;
        };
        let class = match peer.reachable {
            Reach::Us | Reach::Direct => "",
            Reach::Via(_) => " class=\"via\"",
            Reach::Unreachable => " class=\"gone\"",
        };
        let (anchor, beside) = if *x >= middle_x - 1.0 { ("start", 9.0) } else { ("end", -9.0) };
        let _ = writeln!(
            text,
            "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"5\"{class}/><text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"{anchor}\">{}</text>",
            x + beside,
            y + 4.0,
            escaped(&peer.nickname)
        );
    }
    text + "</svg>\n"
}

/// Escapes text for XML. Nicknames come from other hosts, and must not be interpreted as markup.
fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use weft_status::testing::busy;

    use super::*;

    #[test]
    fn every_host_and_every_connection_is_drawn_once() {
        let mut router = busy().router;
        router.peers[0].nickname = "a\"<b>".to_owned();
        let dot = dot(&router);
        let svg = svg(&router);
        let connections = links(&router).len();
        assert!(connections > 0);
        assert_eq!(dot.matches(" -- ").count(), connections);
        assert_eq!(svg.matches("<line").count(), connections);
        assert_eq!(svg.matches("<circle").count(), router.peers.len());
        assert!(dot.contains(r#"a\"<b>\n"#), "{dot}");
        assert!(svg.contains("a\"&lt;b&gt;</text>"), "{svg}");
    }
}
