//! One fuzz target under libFuzzer: `FUZZ_TARGET` names it, the arguments are libFuzzer's, first of them the folder
//! for what gets far into the target. Without `FUZZ_TARGET` it says which there are. `cargo xtask fuzz` calls it.
//!
//! An input that costs too much fails like one that panics. The cost is how often code was entered, as the counters
//! say that `-C instrument-coverage` puts into each block: the same on every machine, however busy it is.
#![no_main]

mod targets;

use std::ffi::c_void;
use std::fs;
use std::path::Path;
use std::slice;
use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use targets::Target;

/// Steps that an empty input may take, and those for each byte more: ten times what inputs take that have got far. The
/// router's answer to a handshake has four key agreements in it, of some hundred thousand steps each.
const ONCE: u64 = 1_000_000;
const EACH: u64 = 200;

fuzz_target!(init: begin(), |data: &[u8]| {
    let target = target();
    let before = steps();
    (target.run)(data);
    let taken = steps() - before;
    let allowed = ONCE + EACH * data.len() as u64;
    assert!(taken <= allowed, "{taken} steps for {} bytes, and not {allowed} at the most", data.len());
});

fn target() -> &'static Target {
    static TARGET: OnceLock<&Target> = OnceLock::new();
    TARGET.get_or_init(|| {
        let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
        let found = targets::ALL.iter().find(|target| target.name == name);
        found.expect("FUZZ_TARGET names a target of targets.rs")
    })
}

/// Puts the inputs to begin from where libFuzzer looks for them.
fn begin() {
    if std::env::var_os("FUZZ_TARGET").is_none() {
        targets::ALL.iter().for_each(|target| println!("{}", target.name));
        std::process::exit(0);
    }
    let folder = std::env::args().nth(1).expect("a folder");
    for (number, input) in (target().corpus)().iter().enumerate() {
        let file = Path::new(&folder).join(format!("seed-{number}"));
        fs::write(file, input).expect("a folder that can be written to");
    }
}

unsafe extern "C" {
    fn __llvm_profile_begin_counters() -> *const c_void;
    fn __llvm_profile_end_counters() -> *const c_void;
}

/// How often any block of code was entered until now.
fn steps() -> u64 {
    // SAFETY: between these two are the program's counters, which this thread alone changes.
    let counters = unsafe {
        let (begin, end) = (__llvm_profile_begin_counters().cast::<u64>(), __llvm_profile_end_counters().cast::<u64>());
        slice::from_raw_parts(begin, end.offset_from(begin).unsigned_abs())
    };
    counters.iter().fold(0, |sum, count| sum.wrapping_add(*count))
}
