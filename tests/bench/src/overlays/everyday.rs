//! Everyday loads: requests to Redis and nginx, and what the daemons use while traffic is light.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use super::hosts::Hosts;
use xtask::{engines, failed_at, write_file};

/// Measures how many thousand `GET` requests Redis answers each second.
pub(super) fn redis(hosts: &mut Hosts, clients: u32) -> Result<f64, String> {
    // redis-tools contains the server's program, whose role depends on its name. Installing redis-server would start a
    // server.
    hosts.run("c2", "ln -sf \"$(command -v redis-check-rdb)\" redis-server")?;
    hosts.serve(6379, "./redis-server --protected-mode no --save ''")?;
    let requests = if clients == 1 { 8_000 } else { 40_000 };
    let command = format!("timeout 60 redis-benchmark -h {} -t get --csv -c {clients} -n {requests}", hosts.server);
    let report = hosts.run("c1", &command)?;
    Ok(number_after(&report, r#""GET",""#)? / 1e3)
}

/// Measures how many thousand requests for a page of 10 kB nginx answers each second, over 32 connections.
pub(super) fn nginx(hosts: &mut Hosts) -> Result<f64, String> {
    write_file(&hosts.folder.join("index.html"), "x".repeat(10_000))?;
    write_file(&hosts.folder.join("nginx.conf"), NGINX_SETTINGS)?;
    let program = engines::servers()?.join("usr/sbin/nginx");
    hosts.serve(8080, &format!("{} -p $PWD -c nginx.conf", program.display()))?;
    let report = hosts.run("c1", &format!("wrk -t1 -c32 -d1 http://{}:8080/", hosts.server))?;
    if report.contains("Non-2xx") {
        return Err(format!("nginx does not serve the page:\n{report}"));
    }
    Ok(number_after(&report, "Requests/sec:")? / 1e3)
}

/// The configuration of nginx: a single process, so that a kill leaves nothing running, and no file outside its folder.
const NGINX_SETTINGS: &str = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server { listen 8080; root .; }
}";

/// Measures the percentage of one processor that both daemons together use at the given number of pings a second.
pub(super) fn processor_use(hosts: &Hosts, pings: u32) -> Result<f64, String> {
    // At shorter intervals `ping` spins, so several send 500 a second each. They start at different times, as clients do.
    let script = format!("for _ in $(seq {}); do ping -q -i 0.002 -w 2 10.32.0.2 & done; wait", pings / 500);
    thread::scope(|scope| {
        let pinging = scope.spawn(|| hosts.run("c1", &script));
        thread::sleep(Duration::from_millis(500));
        let before = processor_time(hosts)?;
        let start = Instant::now();
        thread::sleep(Duration::from_secs(1));
        let used = processor_time(hosts)?.saturating_sub(before);
        let percentage = 100.0 * used.as_secs_f64() / start.elapsed().as_secs_f64();
        pinging.join().map_err(|_| "the pings have failed")??;
        Ok(percentage)
    })
}

/// Returns the time that all threads of the daemons have run. `schedstat` is exact, while `stat` is sampled.
fn processor_time(hosts: &Hosts) -> Result<Duration, String> {
    let mut nanoseconds = 0.0;
    for statistics in thread_files(hosts, "schedstat")? {
        nanoseconds += number_after(&statistics, "")?;
    }
    Ok(Duration::from_secs_f64(nanoseconds / 1e9))
}

/// The number of pings over which system calls and wake-ups are counted.
const COUNTED_PINGS: u32 = 200;

/// Counts the system calls that both daemons together make for a ping.
pub(super) fn system_calls(hosts: &Hosts) -> Result<f64, String> {
    let [first, second] = hosts.daemon_pids[..] else { return Ok(0.0) };
    let script = format!(
        "strace -f -c -U name,calls -o calls -p {first} -p {second} 2>attached & sleep 0.3
        ping -q -i 0.005 -c {COUNTED_PINGS} 10.32.0.2; kill -TERM $!; wait; cat calls"
    );
    Ok(number_after(&hosts.run("c1", &script)?, "\ntotal")? / f64::from(COUNTED_PINGS))
}

/// Counts how often the threads of both daemons are woken for a ping.
pub(super) fn wake_ups(hosts: &Hosts) -> Result<f64, String> {
    let before = sleeps(hosts)?;
    hosts.run("c1", &format!("ping -q -i 0.002 -c {COUNTED_PINGS} 10.32.0.2"))?;
    Ok((sleeps(hosts)? - before) / f64::from(COUNTED_PINGS))
}

fn sleeps(hosts: &Hosts) -> Result<f64, String> {
    thread_files(hosts, "status")?.iter().map(|status| number_after(status, "\nvoluntary_ctxt_switches:")).sum()
}

/// Reads a file of each thread of the daemons, except of threads that end meanwhile.
fn thread_files(hosts: &Hosts, name: &str) -> Result<Vec<String>, String> {
    let mut files = Vec::new();
    for pid in &hosts.daemon_pids {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).map_err(|error| format!("daemon {pid}: {error}"))?;
        files.extend(threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join(name)).ok()));
    }
    Ok(files)
}

/// Returns the resident megabytes of the first host's daemon, or 0 if the overlay has none.
pub(super) fn memory(hosts: &Hosts) -> Result<f64, String> {
    let Some(pid) = hosts.daemon_pids.first() else {
        return Ok(0.0);
    };
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).map_err(failed_at(path.as_ref()))?;
    Ok(number_after(&status, "VmRSS:")? * 1024.0 / 1e6)
}

/// Parses the number that follows a label in a program's output.
pub(super) fn number_after(output: &str, label: &str) -> Result<f64, String> {
    let (_, rest) = output.split_once(label).unwrap_or_default();
    let digits = rest.trim_start().split(|c: char| !c.is_ascii_digit() && c != '.').next();
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| format!("no number follows {label:?} in:\n{output}"))
}
