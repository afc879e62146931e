#!/usr/bin/env python3
"""Runs `tests/common` and `tests/e2e` of etcd 3.7 on Holdfast, and compares the results with etcd-suites.toml.

    BIN=target/debug  directory with `holdfast`
    TEST=             a regular expression for whole names: `common/.*`, `e2e/TestCtlV3Lock`. A test that
                      etcd-suites.toml lists as untried runs only if this is exactly its name
    RESUME=1          keeps the expected results of earlier runs with the same programs, and runs the other tests
    JOBS=2            tests that run at the same time
    TIMEOUT=600       seconds for one test with its subtests
    SERVER=etcd       runs the tests on etcd, where none may fail. If one fails there too, suspect the machine

The suites use fixed ports, and leave members behind when they fail. So each test is a process with its own network
and process namespaces. Its output is kept in target/etcd-suites/logs.
"""

import collections
import concurrent.futures
import dataclasses
import fnmatch
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

if sys.version_info < (3, 11):
    sys.exit("Python is too old: install 3.11 or newer")
import tomllib

HERE = Path(__file__).resolve().parent
TARGET = HERE.parents[1] / "target"
WORK = TARGET / "etcd-suites"
GO_MODULE = HERE / "go/suites"
LIST = HERE / "etcd-suites.toml"
TESTS_MODULE = "go.etcd.io/etcd/tests/v3"
SUITES = ("common", "e2e")

SERVER = os.environ.get("SERVER") or "holdfast"
LOGS = WORK / "logs" / SERVER
TIMEOUT_S = int(os.environ.get("TIMEOUT") or 600)
# Go's own timeout comes first, because it prints the stacks.
KILL_DELAY_S = 30

# The shell stays the first process of the namespace, which collects orphans and takes all others with it.
ISOLATED = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]
ISOLATED += ["sh", "-c", 'ip link set lo up && "$@"; exit $?', "sh"]
# Variables for other clusters must not apply here.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD", "HOLDFAST", "E2E_"))}
ENVIRONMENT["PATH"] += ":/usr/sbin:/sbin"

# The outcome that each kind of entry expects. Only `timing` also allows a pass.
KINDS = {"difference": "FAIL", "internals": "FAIL", "timing": "FAIL", "skipped": "SKIP", "untried": None}
# With -test.v=test2json, Go starts its own lines with this byte.
EVENT = re.compile(r"\x16(?:=== RUN +(?P<started>\S+)|\s*--- (?P<outcome>PASS|FAIL|SKIP): (?P<ended>\S+))")
EXIT = re.compile(r"^\x16exit status (-?\d+)\n", re.MULTILINE)
# Some tests do not wait for the processes that they stop. Run alone, they cause this complaint on etcd too.
LEAK = "Unexpected goroutines running after all test(s)"


@dataclasses.dataclass(frozen=True)
class Entry:
    """One pattern of etcd-suites.toml."""

    pattern: str
    kind: str
    output: str
    timeout_s: int

    def belongs_to(self, test):
        return fnmatch.fnmatchcase(test, "/".join(self.pattern.split("/")[:2]))

    def matches(self, name):
        return fnmatch.fnmatchcase(name, self.pattern) or fnmatch.fnmatchcase(name, self.pattern + "/*")


Result = collections.namedtuple("Result", "outcome output")


def read_entries():
    entries = []
    for kind, groups in tomllib.loads(LIST.read_text()).items():
        if kind not in KINDS:
            sys.exit(f"{LIST.name}: unknown kind: {kind}")
        for group in groups:
            if not group.get("reason") or (KINDS[kind] == "FAIL" and not group.get("output")):
                sys.exit(f"{LIST.name}: reason or output missing: {group['tests'][0]}")
            output, timeout_s = group.get("output", ""), group.get("timeout_s", TIMEOUT_S)
            entries += [Entry(pattern, kind, output, timeout_s) for pattern in group["tests"]]
    return entries


def check_machine():
    if SERVER not in ("holdfast", "etcd"):
        sys.exit(f"unknown server: {SERVER}; use holdfast or etcd")
    sources = {"go": "https://go.dev/dl", "unshare": "util-linux", "ip": "iproute2", "curl": "curl"}
    for program, source in sources.items():
        if not shutil.which(program, path=ENVIRONMENT["PATH"]):
            sys.exit(f"{program} is missing: install {source}")
    if subprocess.run([*ISOLATED, "true"], env=ENVIRONMENT, check=False).returncode:
        sys.exit("cannot create namespaces: allow user namespaces, or run as root")


def go(*arguments):
    return subprocess.run(["go", *arguments], cwd=GO_MODULE, check=True, stdout=subprocess.PIPE, text=True).stdout


def link(path, target):
    path.parent.mkdir(parents=True, exist_ok=True)
    if not target.exists():
        sys.exit(f"file missing: {target}")
    if path.resolve() != target.resolve():
        path.unlink(missing_ok=True)
        path.symlink_to(target.resolve())


def build():
    """Builds the suites and etcd's tools. Returns the folder of the suites' certificates."""
    peers = subprocess.check_output([HERE / "peers.sh"], text=True).strip()
    version = go("list", "-m", "-f", "{{.Version}}", TESTS_MODULE).strip()
    if peers != f"etcd Version: {version.removeprefix('v')}":
        sys.exit(f"the suites need the tools of etcd {version}, but peers.sh printed: {peers}")
    server = TARGET / "peers/etcd" if SERVER == "etcd" else Path(os.environ.get("BIN") or TARGET / "debug") / SERVER
    link(WORK / SERVER / "etcd", server)
    for tool in ("etcdctl", "etcdutl"):
        link(WORK / SERVER / tool, TARGET / "peers" / tool)
    go("test", "-c", "-vet=off", "-tags=e2e", "-o", f"{WORK}/", *(f"{TESTS_MODULE}/{suite}" for suite in SUITES))
    return Path(go("list", "-m", "-f", "{{.Dir}}", TESTS_MODULE).strip(), "fixtures")


def list_tests():
    for suite in SUITES:
        names = subprocess.check_output([WORK / f"{suite}.test", "-test.list=^Test"], text=True).split()
        if not names:
            sys.exit(f"suite without tests: {suite}")
        yield from (f"{suite}/{name}" for name in names)


def hash_programs():
    digest = hashlib.sha256()
    for path in [*sorted((WORK / SERVER).iterdir()), *(WORK / f"{suite}.test" for suite in SUITES)]:
        with path.open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return f"programs {digest.hexdigest()}\n"


def parse_process(test, text, status):
    """Returns the results of one process by name, and the subtest in which it died, if any."""
    suite = test.split("/")[0]
    running, results = {}, {}
    for event in EVENT.finditer(text):
        name = f"{suite}/{event['started'] or event['ended']}"
        if event["started"]:
            running[name] = event.end()
        elif name in running:
            results[name] = Result(event["outcome"], text[running.pop(name) : event.start()])
    last = None
    if running:
        last = list(running)[-1]
        results[last] = Result("FAIL", text[running[last] :])
    elif status not in (0, 1) and (failed := [name for name in results if results[name].outcome == "FAIL"]):
        # Before a panic, Go reports the subtest and then its parents as failed.
        last = failed[-1]
        while len(failed) > 1 and failed[-2].startswith(last + "/"):
            failed.pop()
            last = failed[-1]
        results[last] = Result("FAIL", results[last].output + text[event.end() :])
    elif test not in results or (status != 0 and results[test].outcome != "FAIL" and LEAK not in text):
        # The test has not started, or the process has failed after it.
        results[test] = Result("FAIL", text)
    return results, last if last != test else None


def parse_log(test, log):
    """Returns the results of the innermost subtests, and of each parent that fails although none of those does."""
    parts = EXIT.split(log)
    merged = {}
    for text, status in zip(parts[0::2], parts[1::2]):
        results, _ = parse_process(test, text, int(status))
        for name, result in results.items():
            inner = {other.outcome for path, other in results.items() if path.startswith(name + "/")}
            is_parent = inner or any(path.startswith(name + "/") for path in merged)
            if not is_parent or (result.outcome == "FAIL" and "FAIL" not in inner):
                merged[name] = result
    return merged


def go_pattern(name):
    return "/".join(f"^{re.escape(part)}$" for part in name.split("/")[1:])


def run_process(test, finished, fixtures, timeout_s):
    suite = test.split("/")[0]
    with tempfile.TemporaryDirectory(prefix="suite") as root, tempfile.TemporaryFile() as output:
        folder = Path(root, "tests", suite)
        folder.mkdir(parents=True)
        link(folder.parent / "fixtures", fixtures)
        command = [*ISOLATED, WORK / f"{suite}.test", f"-bin-dir={WORK / SERVER}", "-test.v=test2json"]
        command += [f"-test.timeout={timeout_s}s", f"-test.run={go_pattern(test)}"]
        command += ["-test.skip=" + "|".join(map(go_pattern, finished))]
        # `unshare` ignores signals while it waits, so `timeout` kills it. An interrupt ends the test itself.
        command = ["timeout", "--foreground", "--signal=KILL", str(timeout_s + KILL_DELAY_S), *command]
        streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
        process = subprocess.run(command, cwd=folder, env=ENVIRONMENT | {"TMPDIR": root}, check=False, **streams)
        output.seek(0)
        return output.read().decode(errors="replace"), process.returncode


def run_test(test, fixtures, timeout_s):
    """Returns the log. After a panic or a timeout in a subtest, another process runs the remaining subtests."""
    log, finished = "", set()
    while True:
        text, status = run_process(test, sorted(finished), fixtures, timeout_s)
        log += f"{text}\n\x16exit status {status}\n"
        results, last = parse_process(test, text, status)
        if last is None or last in finished:
            return log
        finished |= {name for name in results if not (last + "/").startswith(name + "/")} | {last}


def compare(test, results, entries):
    """Returns the kind of the test's result, and how it differs from the list."""
    entries = [entry for entry in entries if entry.belongs_to(test)]
    if any(entry.kind == "untried" for entry in entries):
        outcomes = ", ".join(sorted({result.outcome for result in results.values()}))
        return "unexpected", [f"{test}: {outcomes}, but listed as untried"]
    unused = [entry for entry in entries if not any(map(entry.matches, results))]
    problems = [f"{entry.pattern}: listed, but did not run in {test}" for entry in unused]
    kinds = set()
    for name, (outcome, output) in results.items():
        listed = [entry for entry in entries if entry.matches(name)]
        allowing = [entry for entry in listed if outcome == KINDS[entry.kind]]
        if outcome == "PASS":
            if any(entry.kind != "timing" for entry in listed):
                problems.append(f"{name}: PASS, but listed as {listed[0].kind}")
        elif fitting := [entry for entry in allowing if re.search(entry.output, output)]:
            kinds.add(fitting[0].kind)
        elif allowing:
            problems.append(f"{name}: {outcome} without the listed output: {allowing[0].output}")
        elif SERVER == "etcd" and outcome == "SKIP":
            kinds.add("skipped")
        else:
            problems.append(f"{name}: {outcome}")
    if problems:
        return "unexpected", problems
    if kinds == {"skipped"} and any(result.outcome == "PASS" for result in results.values()):
        return "passed, with skipped subtests", []
    kind = next((kind for kind in KINDS if kind in kinds), "passed")
    return (kind if kind in ("passed", "skipped") else f"failed as listed ({kind})"), []


def check_test(test, entries, fixtures, header):
    path = LOGS / f"{test}.log"
    if os.environ.get("RESUME") and path.exists() and (log := path.read_text()).startswith(header):
        kind, problems = compare(test, parse_log(test, log), entries)
        if not problems and EXIT.search(log):
            return kind, [], "earlier run"
    start = time.monotonic()
    timeout_s = min((entry.timeout_s for entry in entries if entry.belongs_to(test)), default=TIMEOUT_S)
    log = header + run_test(test, fixtures, timeout_s)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.with_suffix(".new").write_text(log)
    path.with_suffix(".new").replace(path)
    return *compare(test, parse_log(test, log), entries), f"{time.monotonic() - start:.0f} s"


def select(tests, entries):
    """Returns the tests that TEST matches: those to run, and the untried ones."""
    if unknown := [entry.pattern for entry in entries if not any(map(entry.belongs_to, tests))]:
        sys.exit(f"{LIST.name}: no such tests: {' '.join(unknown)}")
    pattern = os.environ.get("TEST") or ".*"
    matching = [test for test in tests if re.fullmatch(pattern, test)]
    left_out = [entry for entry in entries if entry.kind == "untried"]
    untried = [test for test in matching if test != pattern and any(entry.belongs_to(test) for entry in left_out)]
    if not matching:
        sys.exit(f"no test matches: {pattern}; names look like {tests[0]}")
    return [test for test in matching if test not in untried], untried


def main():
    entries = read_entries()
    check_machine()
    fixtures = build()
    selected, untried = select(list(list_tests()), entries)
    if SERVER == "etcd":
        entries = []

    header = hash_programs()
    counts = collections.defaultdict(collections.Counter)
    unexpected = []
    pool = concurrent.futures.ThreadPoolExecutor(int(os.environ.get("JOBS") or 2))
    try:
        futures = {pool.submit(check_test, test, entries, fixtures, header): test for test in selected}
        for future in concurrent.futures.as_completed(futures):
            test, (kind, problems, note) = futures[future], future.result()
            print(f"{test}: {kind}, {note}", flush=True)
            counts[test.split("/")[0]][kind] += 1
            if problems:
                unexpected += [*problems, f"    see {LOGS / test}.log; repeat: make etcd-suites TEST={test}"]
    finally:
        pool.shutdown(cancel_futures=True)

    print()
    for test in untried:
        print(f"UNTRIED {test}")
        counts[test.split("/")[0]]["untried"] += 1
    for line in unexpected:
        print(line)
    for suite, count in sorted(counts.items()):
        print(f"{suite}: {count.total()} tests: " + "; ".join(f"{n} {kind}" for kind, n in count.most_common()))
    if unexpected:
        sys.exit("FAILED: unexpected results; RESUME=1 repeats only those tests")
    if all(set(count) <= {"skipped", "untried"} for count in counts.values()):
        sys.exit("FAILED: all tests were skipped or untried")


if __name__ == "__main__":
    main()
