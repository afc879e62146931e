#!/usr/bin/env python3
"""Runs the commands in the code blocks of README.md and docs/, each page against its own cluster of three members.

Examples like host names and placeholders are replaced by real ones. BIN is the directory of the binaries.
The README and the tutorial are run as written, on `holdfast dev`. Excerpts of programs are compared with their files.
"""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ.get("BIN", ROOT / "target/debug")).resolve()
PAGES = ["README.md", *(str(page.relative_to(ROOT)) for page in sorted(ROOT.glob("docs/*/*.md")))]
# The commands of these pages depend on one another, so they run in one shell.
TUTORIALS = ("README.md", "docs/start/tutorial.md")
# Each Rust, Go or Python block of these pages follows a link to its program. examples.sh runs the programs.
GUIDES = ("docs/start/applications.md",)
DEV_PORT, DEV_PORT_STEP = 2379, 10_000
# Each is used once. They are below those of outgoing connections, which could take a port before its member listens.
PORTS = iter(random.sample(range(24_000, 32_000), 8_000))
# install.sh runs the commands that need the package or systemd, and the tests of the archive those of restores.
# Those that need containers are not run.
RUN = re.compile(r"(target/debug/)?holdfast(ctl)? |(grp)?curl |df |deploy/dev-ca|etcdctl (put|get|watch|endpoint)")
# These are stopped after some seconds.
ENDLESS = re.compile(r"holdfast (serve|dev)|curl -N|etcdctl watch|holdfastctl probe$")
# In place of an error.
SKIPPED = object()
TLS_OPTION = r" --(?:cacert|cert|key) (\S+)"
# Commands that end with another code than 0 here, and why.
EXIT_CODES = {
    "holdfastctl scrub": (1, "the first one begins after ten minutes"),
}


def free_url():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return f"http://127.0.0.1:{port}"
    raise OSError("no free ports")


def free_dev_port():
    """A value for `holdfast dev --client-port`, with all its ports below those of outgoing connections."""
    for first in range(DEV_PORT + 100, DEV_PORT_STEP, 2):
        with contextlib.suppress(OSError):
            for port in (first + member * DEV_PORT_STEP + peer for member in range(3) for peer in range(2)):
                socket.create_server(("127.0.0.1", port)).close()
            return first
    raise OSError("no free ports")


def lines_of(page):
    """The lines of the code blocks that have no language."""
    for language, block in re.findall(r"^ *```(\w*)\n(.*?)^ *```", (ROOT / page).read_text(), re.M | re.S):
        for line in block.replace("\\\n", " ").splitlines() if not language else []:
            yield " ".join(re.sub(r"\s#.*", "", line).split())


def check_excerpts(page):
    """Yields each excerpt's file, and what is wrong, if anything."""
    text = (ROOT / page).read_text()
    for path, block in re.findall(r"(?:\]\((\S+)\):\n\n)?^```(?:rust|go|python)\n(.*?)^```", text, re.M | re.S):
        lines = ((ROOT / page).parent / path).read_text().splitlines(keepends=True) if path else []
        parts = (textwrap.dedent("".join(lines[at : at + block.count("\n")])) for at in range(len(lines)))
        yield path, None if block in parts else f"not a part of {path or 'a linked file'}:\n{block}"


def run_tutorial(page, folder):
    """Returns what is wrong, if anything. Leaves out the builds, and commands with a <placeholder>."""
    (folder / "target").mkdir()
    (folder / "target/debug").symlink_to(BIN)
    first = free_dev_port()
    script = "\n".join(line for line in lines_of(page) if not re.search(r"^make |<\w+>", line))
    script = re.sub(rf"(?<=:)[12]?{DEV_PORT}\b", lambda port: str(int(port[0]) - DEV_PORT + first), script)
    wait = f"{BIN}/holdfastctl --endpoints=127.0.0.1:{first} status >/dev/null 2>&1"
    script = script.replace("holdfast dev", f"holdfast dev --client-port {first} &\nuntil {wait}; do sleep 0.5; done")
    with open(folder / "output", "w") as output:
        options = {"cwd": folder, "env": {"PATH": os.environ["PATH"]}, "stdout": output, "stderr": output}
        shell = subprocess.Popen(["bash", "-exc", script], stdin=subprocess.DEVNULL, start_new_session=True, **options)
        try:
            code = shell.wait(timeout=180)
        except subprocess.TimeoutExpired:
            code = "none after 180 s"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    return None if code == 0 else f"exit code {code}: {(folder / 'output').read_text()[-1500:]}"


class Cluster:
    """Runs in `folder`, which is also the working directory of the commands."""

    def __init__(self, folder, stack):
        self.folder, self.stack = folder, stack
        dev = [BIN / "holdfast", "dev", "--data-dir=.", "--client-port=0", "--log-level=info", "--json"]
        line = self.start([*dev, "--", "--max-learners=9"]).stdout.readline()
        assert line, f"the cluster has not started: {self.log()}"
        started = json.loads(line)
        self.urls, self.pids, self.commands = started["endpoints"], started["pids"], started["commands"]
        self.restarted = {}
        self.env = {"PATH": f"{BIN}:{os.environ['PATH']}", "ETCDCTL_ENDPOINTS": ",".join(self.urls)}
        (folder / "deploy").symlink_to(ROOT / "deploy")
        # A new cluster takes writes a moment before its archive starts.
        self.output("until holdfastctl put app/key value && holdfastctl backup now; do sleep 0.5; done")
        time.sleep(2)
        self.written_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        time.sleep(1)
        assert all(map(self.is_running, range(3))), f"a member has ended: {self.log()}"

    def log(self):
        return (self.folder / "members.log").read_text()[-1500:]

    def start(self, args):
        with (self.folder / "members.log").open("a") as log:
            process = subprocess.Popen(args, cwd=self.folder, stdout=subprocess.PIPE, stderr=log)
        self.stack.enter_context(process)
        self.stack.callback(process.terminate)
        return process

    def is_running(self, number):
        if number in self.restarted:
            return self.restarted[number].poll() is None
        return Path(f"/proc/{self.pids[number]}").exists()

    def shell(self, command):
        args = ["bash", "-o", "pipefail", "-c", command]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen(args, cwd=self.folder, env=self.env, stdin=subprocess.PIPE, **pipes)

    def output(self, command):
        process = self.shell(command)
        output = process.communicate(timeout=120)[0]
        assert process.returncode == 0, f"{command}: {output}"
        return output

    def member_id(self, command):
        """A voter to lead, else a new learner, which the command may change or remove."""
        if "move-leader" in command:
            return f"{json.loads(self.output('holdfastctl member list -w json'))['members'][0]['ID']:x}"
        added = self.output(f"holdfastctl member add spare --learner --peer-urls={free_url()} -w json")
        return f"{json.loads(added)['member']['ID']:x}"

    def stopped_copy(self):
        copy = Path(tempfile.mkdtemp(dir=self.folder)) / "copy"
        self.restart(2, lambda: shutil.copytree(self.folder / "n3", copy))
        return copy

    def restart(self, number, meanwhile=lambda: None):
        os.kill(self.pids[number], signal.SIGTERM)
        while self.is_running(number):
            time.sleep(0.02)
        meanwhile()
        self.restarted[number] = self.start(self.commands[number])
        self.pids[number] = self.restarted[number].pid
        self.output(f"holdfastctl --endpoints={self.urls[number]} --command-timeout=60s get app/key")

    def realize(self, command):
        new_directory = lambda: tempfile.mkdtemp(dir=self.folder)
        client, peer = free_url(), free_url()
        own = f"--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
        replacements = {
            r"^target/debug/": "",
            r"holdfast dev": "holdfast dev --client-port 0",
            r"serve \.\.\.": lambda: f"serve --data-dir {new_directory()} {own} --initial-advertise-peer-urls {peer}",
            r"--listen-client-urls http://0.0.0.0:2379(.*) --listen-peer-urls \S+": own,
            r"\$peers": ",".join(f"n{n}=http://n{n}.example.internal:2380" for n in (1, 2, 3)),
            r" \.\.\.$": " get app/key",
            r"--endpoints https://\S+": "",
            r"^curl": "curl --silent --fail --noproxy '*'",
            r"http://<client address>|<one member>": self.urls[0],
            r"<client address>|localhost:2379(?=/kv/)": self.urls[0].removeprefix("http://"),
            r"(http://<new address>:2380|<url>|<new URL>)": free_url,
            r"verify /var/lib/holdfast/data": lambda: f"verify {self.stopped_copy()}",
            r"(?<=backup.db --data-dir )\S+": lambda: str(self.stopped_copy()),
            r"/var/lib/\S+|/tmp/trial": new_directory,
            r"<(data |log )?directory[^>]*>": "n1",
            r"<id>": lambda: self.member_id(command),
            r"<name>": "new",
            r"<token>": "",
            r"(?<=--archive-url )s3://\S+": new_directory,
            r"s3://\S+": str(self.folder / "archive"),
            r"14:31": self.written_at,
            r"(?<=user add root)|(?<=user add web)": ":secret",
            r"'ssh \{host\}[^']*'": "'touch restart-{member}; while [ -e restart-{member} ]; do sleep 0.1; done'",
            r"upgrade run": "upgrade run --observe 1s --max-latency-rise 1000",
        }
        for pattern, new in replacements.items():
            if re.search(pattern, command):
                text = new() if callable(new) else new
                command = re.sub(pattern, lambda _: text, command)
        # This cluster has no TLS, so the certificates only have to exist.
        if command.startswith("holdfastctl") and (files := re.findall(TLS_OPTION, command)):
            return f"ls {' '.join(files)} && {re.sub(TLS_OPTION, '', command)}"
        return command

    def run(self, command):
        """Returns what is wrong, if anything."""
        real, is_endless = self.realize(command).removesuffix(" &"), ENDLESS.search(command)
        process = self.shell(f"timeout {4 if is_endless else 120} bash -o pipefail -c \"$(cat)\"")
        process.stdin.write(real)
        process.stdin.close()
        while "upgrade run" in real and process.poll() is None:
            time.sleep(0.1)
            for request in self.folder.glob("restart-n?"):
                self.restart(int(request.name[-1]) - 1)
                request.unlink()
        output, expected = process.stdout.read(), 124 if is_endless else EXIT_CODES.get(command, (0,))[0]
        return None if process.wait() == expected else f"{real}\nexit code {process.returncode}: {output[-1500:]}"


def check(page):
    """Yields each part of the page that was checked, and what is wrong with it, if anything."""
    if page in GUIDES:
        yield from check_excerpts(page)
    if not (commands := list(dict.fromkeys(filter(RUN.match, lines_of(page))))):
        return
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        if page in TUTORIALS:
            yield "all commands, in one shell", run_tutorial(page, Path(folder))
            return
        cluster = Cluster(Path(folder), stack)
        for command in commands:
            if (program := command.split()[0]) in ("etcdctl", "grpcurl") and not shutil.which(program):
                yield command, SKIPPED
            else:
                yield command, cluster.run(command)


def main():
    counts = {"ok": 0, "FAILED": 0, "SKIPPED": 0}
    for page in sys.argv[1:] or PAGES:
        for part, error in check(page):
            outcome = "SKIPPED" if error is SKIPPED else "FAILED" if error else "ok"
            print(f"{outcome} {page}: {error if outcome == 'FAILED' else part}", flush=True)
            counts[outcome] += 1
    print(f"{counts['ok']} passed, {counts['FAILED']} failed, {counts['SKIPPED']} skipped for a missing program")
    return min(counts["FAILED"], 1)


if __name__ == "__main__":
    sys.exit(main())
