//! An idle router uses almost no processor time and little memory.

use std::thread;
use std::time::Duration;

use support::lab::Lab;

/// Clock ticks of `/proc/PID/stat` per second: the same on all Linux machines we know (USER_HZ).
const TICKS_PER_SECOND: u64 = 100;
/// The time that a newly started network needs to become idle.
const SETTLING_TIME: Duration = Duration::from_secs(20);
const MEASURING_TIME: Duration = Duration::from_secs(10);

#[test]
#[ignore = "needs root"]
fn a_router_at_rest_takes_little_time_and_memory() {
    let lab = Lab::up("rest", 3, 1, &[]);
    let hosts = ["host1", "host2", "host3"];
    let routers = hosts.map(|host| (host, lab.router_pid(host)));
    thread::sleep(SETTLING_TIME);
    let before = routers.each_ref().map(|(host, pid)| cpu_ticks(&lab, host, pid));
    thread::sleep(MEASURING_TIME);
    for ((host, pid), before) in routers.iter().zip(before) {
        let spent = cpu_ticks(&lab, host, pid) - before;
        let memory = anonymous_memory_kib(&lab, host, pid);
        println!("{host}: {spent} ticks in {MEASURING_TIME:?}, {memory} KiB");
        // A debug build is about ten times slower.
        let is_debug = env!("CARGO_BIN_EXE_weft").ends_with("/debug/weft");
        let allowed = if is_debug { 10 } else { 1 };
        let one_percent = TICKS_PER_SECOND * MEASURING_TIME.as_secs() / 100;
        assert!(
            spent <= one_percent * allowed,
            "{host}: {spent} ticks of {TICKS_PER_SECOND} a second in {MEASURING_TIME:?}"
        );
        assert!(memory < 6 * 1024, "{host}: {memory} KiB of its own");
    }
}

/// Returns the processor time that a process has used, in ticks.
fn cpu_ticks(lab: &Lab, host: &str, pid: &str) -> u64 {
    let stat = lab.ok(host, &["cat", &format!("/proc/{pid}/stat")]);
    // Fields are counted after the process name, which may contain spaces; utime and stime are fields 14 and 15.
    let (_, after_name) = stat.rsplit_once(") ").unwrap();
    let fields: Vec<_> = after_name.split(' ').collect();
    [14, 15].into_iter().map(|field| fields[field - 3].parse::<u64>().unwrap()).sum()
}

/// Returns the anonymous memory that a process can write to, in KiB. The pages of the program and its relocations do not
/// count, since a debug build has megabytes of them.
fn anonymous_memory_kib(lab: &Lab, host: &str, pid: &str) -> u64 {
    let sum = "/^[0-9a-f]+-/ { access = $2 } /^Anonymous:/ && access ~ /w/ { sum += $2 } END { print sum }";
    lab.ok(host, &["awk", sum, &format!("/proc/{pid}/smaps")]).trim().parse().unwrap()
}
