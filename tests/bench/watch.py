#!/usr/bin/env python3
"""watch.py [PAIRS] - what `weft debug watch` on both hosts costs one TCP stream between them.

A few per cent drown in the difference between two runs. So one stream runs throughout, and is measured in pairs of half
seconds with and without, in alternating order. As root, alone on the machine; $WEFT is the program (target/release/weft).
"""

import math
import os
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

WEFT = os.environ.get("WEFT", os.path.join(os.path.dirname(__file__), "../../target/release/weft"))
MEASURE_SECONDS = 0.5
# Longer than `weft debug watch` takes to start or to end on a busy machine.
SETTLE_SECONDS = 0.5


def start(place: str, *command: str, **options: Any) -> subprocess.Popen[bytes]:
    return subprocess.Popen([WEFT, "lab", "exec", place, "--", *command], **options)


def rate(counter: subprocess.Popen[bytes]) -> float:
    """Bytes a second that the receiving container gets, once things have settled."""

    def received() -> tuple[int, float]:
        assert counter.stdin and counter.stdout
        counter.stdin.write(b"\n")
        return int(counter.stdout.readline()), time.monotonic()

    time.sleep(SETTLE_SECONDS)
    before, begin = received()
    time.sleep(MEASURE_SECONDS)
    after, end = received()
    return (after - before) / (end - begin)


def watched_rate(counter: subprocess.Popen[bytes]) -> float:
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, "start_new_session": True}
    watchers = [start(host, "weft", "debug", "watch", **quiet) for host in ("host1", "host2")]
    measured = rate(counter)
    for watcher in watchers:
        if watcher.poll() is not None:
            sys.exit("watch.py: weft debug watch has ended by itself")
        os.killpg(watcher.pid, signal.SIGTERM)
        watcher.wait()
    return measured


def log_ratios(pairs: int) -> Iterator[float]:
    start("c2", "iperf3", "--server", "--daemon").wait()
    time.sleep(1)
    start("c1", "iperf3", "--client", "c2", "--time", "0", "--congestion", "cubic", stdout=subprocess.DEVNULL)
    script = "while read line; do awk '/ethwe/ { print $2 }' /proc/net/dev; done"
    counter = start("c2", "sh", "-c", script, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    time.sleep(2)
    for pair in range(pairs):
        order = (rate, watched_rate) if pair % 2 else (watched_rate, rate)
        rates = {measure: measure(counter) for measure in order}
        yield math.log(rates[watched_rate] / rates[rate])


def main() -> None:
    pairs = int(sys.argv[1]) if len(sys.argv) > 1 else 100
    lab_up = os.path.join(os.path.dirname(__file__), "lab-up.sh")
    subprocess.run([lab_up, WEFT, "default", "2"], check=True, capture_output=True)
    try:
        logs = list(log_ratios(pairs))
    finally:
        subprocess.run([WEFT, "lab", "down"], capture_output=True)
    mean, margin = statistics.mean(logs), 1.96 * statistics.stdev(logs) / math.sqrt(pairs)
    low, ratio, high = (math.exp(mean + side * margin) for side in (-1, 0, 1))
    print(f"with weft debug watch, of without: {ratio:.3f} (95 % interval {low:.3f} to {high:.3f}, {pairs} pairs)")


main()
