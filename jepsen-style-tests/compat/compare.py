#!/usr/bin/env python3
"""Compares builds of the server on a machine whose speed drifts.

    jepsen-style-tests/compat/compare.py OLD NEW... -- --workload put --clients 256 --value-bytes 256 --seconds 20

Runs one benchmark for each build. They take turns of 100 ms, while the others are stopped, so that all see the same
machine. Rates and CPU times are comparable; latencies and memory are not. Members keep their freed pages, as under
full load, unless MIMALLOC_PURGE_DELAY is set.
BENCH_BIN names the load generator.
"""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

TURN_S = 0.1
# With more, members would be stopped for longer than their heartbeat interval.
BUILDS_MAX = 5
# Until the benchmarks have started their servers.
START_S = 2.5


def start(build, report, arguments):
    # Timers go on while a cluster is stopped. In a script, because the benchmark passes on no settings.
    timers = "HOLDFAST_HEARTBEAT_INTERVAL=600 HOLDFAST_ELECTION_TIMEOUT=4000"
    timers += " MIMALLOC_PURGE_DELAY=" + shlex.quote(os.environ.get("MIMALLOC_PURGE_DELAY", "30000"))
    server = report.with_suffix(".sh")
    server.write_text(f'#!/bin/sh\nexec env {timers} {shlex.quote(os.path.abspath(build))} "$@"\n')
    server.chmod(0o700)
    command = [os.environ.get("BENCH_BIN", "target/release/bench"), "--only", "holdfast", "--holdfast", server]
    command += ["--no-ceiling", "--rounds", "1", "--warm-up", "3", "--json", report, *arguments]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, start_new_session=True)


def processes_of(bench):
    found = subprocess.run(["pgrep", "--session", str(bench.pid)], capture_output=True, check=False)
    return [int(pid) for pid in found.stdout.split()]


def send(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def take_turns(benches):
    time.sleep(START_S)
    groups = [processes_of(bench) for bench in benches]
    # Turns are more exact if this process need not wait for a core.
    with contextlib.suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    while any(bench.poll() is None for bench in benches):
        for group in groups:
            send(group, signal.SIGCONT)
            time.sleep(TURN_S)
            send(group, signal.SIGSTOP)


def show(build, builds, report):
    for run in json.loads(report.read_text())["runs"]:
        measured = run["measured"]
        rate = measured["operations"] / measured["window_s"] * builds
        cpu_us = measured["server_cpu_s"] / measured["operations"] * 1e6
        print(f"{run['case']['workload']}: {rate:6.0f}/s, {cpu_us:6.1f} us of CPU each: {build}")


def main():
    end = sys.argv.index("--") if "--" in sys.argv else 0
    builds, arguments = sys.argv[1:end], sys.argv[end + 1 :]
    if not 2 <= len(builds) <= BUILDS_MAX:
        sys.exit(f"need 2 to {BUILDS_MAX} builds, then --\n\n{__doc__}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory() as folder:
        reports = [Path(folder, f"{number}.json") for number in range(len(builds))]
        benches = [start(build, report, arguments) for build, report in zip(builds, reports)]
        try:
            take_turns(benches)
        finally:
            for bench in benches:
                send(processes_of(bench), signal.SIGCONT)
                bench.terminate()
        if any(bench.returncode for bench in benches):
            sys.exit("a benchmark failed; see above")
        for build, report in zip(builds, reports):
            show(build, len(builds), report)


if __name__ == "__main__":
    main()
