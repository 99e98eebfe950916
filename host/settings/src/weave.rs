//! Detects that weft stands in for Weave Net, and translates between the names of the two.

use std::process::Command;

/// The name that scripts for Weave Net invoke, which is also that of its bridge and of its Docker network.
pub const NAME: &str = "weave";
/// The variable that is set when the program was invoked as `weave`.
pub const CALLED_AS_WEAVE: &str = "WEFT_CALLED_AS_WEAVE";
/// The variable that is set for a router that is launched because the last one has crashed.
pub const AFTER_CRASH: &str = "WEFT_REVIVED";
/// The file in the state directory that exists while a step of `weft migrate` is unfinished.
pub const MIGRATION_JOURNAL: &str = "migration.json";
/// The ids of the address holders that are not containers, in weft and in Weave Net.
const HOLDERS: [(&str, &str); 2] = [("weft:expose", "weave:expose"), ("weft:extern", "weave:extern")];

/// Returns whether the program was invoked as `weave`.
pub fn is_called_as_weave() -> bool {
    std::env::var_os(CALLED_AS_WEAVE).is_some()
}

/// Makes a command behave as if it were invoked as `weave`.
pub fn mark_called_as_weave(command: &mut Command) {
    command.env(CALLED_AS_WEAVE, "1");
}

/// Returns whether a host with this bridge also uses Weave Net's names, in Docker and in the metrics: either Weave Net
/// scripts launched weft there, or weft replaced Weave Net.
pub fn uses_weave_names(bridge: &str) -> bool {
    is_called_as_weave() || bridge == NAME
}

/// Returns whether one of Weave Net's switches was turned off, as in `--proxy=false`.
pub fn is_off(switch: Option<&str>) -> bool {
    switch.is_some_and(|text| crate::spelling::switch(text.as_ref(), false) == Some(false))
}

/// Returns a container's id as the caller knows it: scripts for Weave Net get its names for the special holders.
pub fn displayed_id(id: &str) -> String {
    let displayed = if is_called_as_weave() { to_weave_holder(id) } else { id };
    displayed.to_owned()
}

/// Translates a holder's name in weft to its name in Weave Net.
pub fn to_weave_holder(weft_id: &str) -> &str {
    HOLDERS.iter().find(|(known, _)| weft_id == *known).map_or(weft_id, |(_, weave_id)| weave_id)
}

/// Translates a holder's name in Weave Net to its name in weft.
pub fn to_weft_holder(weave_id: &str) -> &str {
    HOLDERS.iter().find(|(_, known)| weave_id == *known).map_or(weave_id, |(weft_id, _)| weft_id)
}
