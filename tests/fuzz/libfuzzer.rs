//! Runs one fuzz target under libFuzzer. `FUZZ_TARGET` names it, and the arguments are libFuzzer's, starting with the
//! corpus folder. Without `FUZZ_TARGET` the program lists the targets. `cargo xtask fuzz` calls it.
//!
//! An input that costs too much fails like one that panics. The cost is the number of executed blocks ("steps"), from
//! the counters of `-C instrument-coverage`, so it is the same on every machine, however busy.
#![no_main]

mod targets;

use std::ffi::c_void;
use std::fs;
use std::path::Path;
use std::slice;
use std::sync::OnceLock;

use libfuzzer_sys::fuzz_target;
use targets::Target;

/// The steps that an empty input may take. Both limits are ten times what deep inputs need. The router's answer to a
/// handshake includes four key agreements, of some hundred thousand steps each.
const BASE_STEPS: u64 = 1_000_000;
/// The additional steps that each byte of input may take.
const STEPS_PER_BYTE: u64 = 200;
/// The steps that the target `token` may take in place of [`BASE_STEPS`]. Its parser tries every possible end within
/// 4,096 characters, which takes up to 150 million steps, and runs up to three times. Tokens come from the operator and
/// never from the network, so that search only has to be bounded.
const TOKEN_BASE_STEPS: u64 = 450_000_000;

fuzz_target!(init: write_seeds(), |data: &[u8]| {
    let target = target();
    let before = steps();
    (target.run)(data);
    let taken = steps() - before;
    let base = if target.name == "token" { TOKEN_BASE_STEPS } else { BASE_STEPS };
    let allowed = base + STEPS_PER_BYTE * data.len() as u64;
    assert!(taken <= allowed, "{taken} steps for {} bytes, but at most {allowed} are allowed", data.len());
});

fn target() -> &'static Target {
    static TARGET: OnceLock<&Target> = OnceLock::new();
    TARGET.get_or_init(|| {
        let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
        let found = targets::ALL.iter().find(|target| target.name == name);
        found.expect("FUZZ_TARGET names a target of targets/mod.rs")
    })
}

/// Writes the target's seed inputs to libFuzzer's corpus folder. Without `FUZZ_TARGET`, lists the targets and exits.
fn write_seeds() {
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

/// Returns the total number of blocks that the program has executed so far.
fn steps() -> u64 {
    // SAFETY: between these two are the program's counters, which this thread alone changes.
    let counters = unsafe {
        let begin = __llvm_profile_begin_counters().cast::<u64>();
        let end = __llvm_profile_end_counters().cast::<u64>();
        slice::from_raw_parts(begin, end.offset_from(begin).unsigned_abs())
    };
    counters.iter().fold(0, |sum, count| sum.wrapping_add(*count))
}
