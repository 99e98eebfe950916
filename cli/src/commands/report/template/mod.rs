//! `weft report --format`: a text with `{{actions}}` in it, filled in from the report.
//!
//! An action is either a path (names and list indices separated by dots) or a construct of Go's `text/template`, the
//! language of Docker's and Weave Net's formats:
//!
//! ```text
//! {{.Router.Name}}                              a path; {{router.name}} is the same
//! {{range .Router.Peers}}{{.Name}} {{end}}      also {{range $i, $peer := …}}, {{else}}, {{if …}}, {{with …}}
//! {{len .DNS.Entries}}  {{json .IPAM}}          functions, see `eval.rs`; also {{.IPAM | json}}
//! ```
//!
//! Names match regardless of case and underscores.

mod eval;
mod parse;

use serde_json::Value;
use thiserror::Error;

/// The reason why a template cannot be filled in.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum TemplateError {
    /// Two braces open and never close.
    #[error("in the format, the {{{{ before {0:?} is never closed by }}}}")]
    Unclosed(String),
    /// A path does not exist.
    #[error("in the format, {{{{{path}}}}} leads nowhere: {whole} has {known}", whole = if parent.is_empty() { "the report" } else { parent })]
    NoSuchPath {
        /// The path as written.
        path: String,
        /// The part of the path that exists.
        parent: String,
        /// The fields or items that the existing part has.
        known: String,
    },
    /// An action that is not understood.
    #[error("in the format, {{{{{0}}}}}: {1}")]
    Action(String, &'static str),
}

/// Fills in a template.
///
/// # Errors
/// An action is unclosed or invalid, or a path does not exist.
pub(super) fn fill(template: &str, report: &Value) -> Result<String, TemplateError> {
    eval::fill(&parse::parse(template)?, report)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn filled(template: &str) -> Result<String, String> {
        let report = json!({
            "router": { "name": "02:00:00:00:00:01", "nickname": "host1", "port": 6783 },
            "ipam": { "default_subnet": "10.32.0.0/12", "owners": [{ "addresses": 7 }] },
            "dns": null,
        });
        fill(template, &report).map_err(|error| error.to_string())
    }

    #[test]
    fn template_paths_are_replaced_by_their_values() {
        assert_eq!(filled("{{router.name}}").unwrap(), "02:00:00:00:00:01");
        assert_eq!(filled("a {{ router.port }} b").unwrap(), "a 6783 b");
        assert_eq!(filled("{{ipam.owners.0.addresses}}").unwrap(), "7");
        assert_eq!(filled("{{ipam.owners}}").unwrap(), r#"[{"addresses":7}]"#);
        assert_eq!(filled("{{dns}}|").unwrap(), "|");
        assert!(filled("{{ }}").unwrap().starts_with('{'));
        assert_eq!(filled("no path }} {").unwrap(), "no path }} {");
    }

    #[test]
    fn field_names_in_weave_net_spelling_are_matched() {
        assert_eq!(filled("{{.Router.NickName}}").unwrap(), "host1");
        assert_eq!(filled("{{.IPAM.DefaultSubnet}}").unwrap(), "10.32.0.0/12");
    }

    #[test]
    fn go_template_constructs_are_evaluated() {
        for (template, expected) in [
            ("{{len .ipam.owners}} {{len .Router.NickName}}", "1 5"),
            ("{{json .ipam.owners}}", r#"[{"addresses":7}]"#),
            ("{{.ipam.owners | json}}", r#"[{"addresses":7}]"#),
            ("{{range .ipam.owners}}<{{.Addresses}}>{{end}}", "<7>"),
            ("{{range $i, $o := .ipam.owners}}{{$i}}={{$o.addresses}} of {{$.Router.Port}}{{end}}", "0=7 of 6783"),
            ("{{range .dns}}x{{else}}none{{end}}", "none"),
            ("{{if .dns}}on{{else if .ipam}}addresses{{else}}off{{end}}", "addresses"),
            ("{{if and .ipam (not .dns)}}yes{{end}}", "yes"),
            ("{{with .router}}{{.name}}{{end}}", "02:00:00:00:00:01"),
            ("{{(index .ipam.owners 0).addresses}}", "7"),
            ("{{if eq .router.nickname \"host2\" `host1`}}ours{{end}}", "ours"),
            ("{{if gt .router.port 1024}}high{{end}}", "high"),
            ("{{$p := .router.port}}{{printf \"%-6v|%s|%05d\" $p .router.nickname 7}}", "6783  |host1|00007"),
            ("a {{- /* nothing */ -}} b {{print 1 2}}{{println \"x\" 3}}", "ab 1 2x 3\n"),
            ("{{\"}}\"}}", "}}"),
        ] {
            assert_eq!(filled(template).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn invalid_template_actions_are_rejected() {
        for template in [
            "{{range .ipam.owners}}",
            "{{end}}",
            "{{else}}",
            "{{if}}x{{end}}",
            "{{len}}",
            "{{len 7}}",
            "{{index .ipam.owners 9}}",
            "{{$x}}",
            "{{.router.name .router.port}}",
            "{{(len .dns}}",
            "{{\"x}}",
            "{{range .router.port}}{{end}}",
            "{{printf}}",
        ] {
            let why = filled(template).unwrap_err();
            assert!(why.starts_with("in the format, "), "{template}: {why}");
        }
        let deep = "{{if 1}}".repeat(10_000);
        assert!(filled(&deep).is_err());
        assert!(filled(&format!("{{{{{}1}}}}", "(".repeat(10_000))).is_err());
    }

    #[test]
    fn a_wrong_template_path_lists_the_fields_that_exist() {
        assert_eq!(
            filled("{{router.nam}}").unwrap_err(),
            "in the format, {{router.nam}} leads nowhere: router has name, nickname, port"
        );
        assert_eq!(
            filled("{{nothing}}").unwrap_err(),
            "in the format, {{nothing}} leads nowhere: the report has dns, ipam, router"
        );
        assert_eq!(
            filled("{{ipam.owners.1}}").unwrap_err(),
            "in the format, {{ipam.owners.1}} leads nowhere: ipam.owners has items 0 to 0"
        );
        assert_eq!(
            filled("{{router.port.x}}").unwrap_err(),
            "in the format, {{router.port.x}} leads nowhere: router.port has no parts, it is 6783"
        );
        assert_eq!(filled("x {{router").unwrap_err(), "in the format, the {{ before \"router\" is never closed by }}");
    }
}
