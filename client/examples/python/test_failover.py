"""A test with its own cluster, whose leader it kills, restarts and freezes. It needs `holdfast` in PATH."""

import json
import os
import signal
import subprocess
import time
from urllib.request import Request, urlopen

import pytest


@pytest.fixture
def start():
    """Runs commands until the test ends."""
    processes = []

    def run(command):
        processes.append(subprocess.Popen(command, stdout=subprocess.PIPE))
        return processes[-1]

    yield run
    for process in processes:
        process.terminate()
        process.communicate()


@pytest.fixture
def cluster(tmp_path, start):
    dev = start(["holdfast", "dev", "--data-dir", tmp_path, "--client-port", "0", "--json"])
    return json.loads(dev.stdout.readline())


def leader(cluster, failed=None):
    """Waits until a member other than `failed` leads."""
    end = time.monotonic() + 60
    while time.monotonic() < end:
        for member, endpoint in enumerate(cluster["endpoints"]):
            try:
                if member != failed:
                    status = json.load(urlopen(f"{endpoint}/v3/maintenance/status", b"{}", timeout=1))
                    if status.get("leader") == status["header"]["member_id"]:
                        return member
            except OSError:
                pass  # It is starting.
        time.sleep(0.01)
    pytest.fail("no leader")


def test_key_outlives_its_leaders(cluster, start):
    urls = [f"{endpoint}/kv/key" for endpoint in cluster["endpoints"]]
    urlopen(Request(urls[0], b"kept", method="PUT"))

    killed = leader(cluster)
    os.kill(cluster["pids"][killed], signal.SIGKILL)
    frozen = leader(cluster, failed=killed)
    start(cluster["commands"][killed])
    os.kill(cluster["pids"][frozen], signal.SIGSTOP)
    last = leader(cluster, failed=frozen)
    os.kill(cluster["pids"][frozen], signal.SIGCONT)

    assert urlopen(urls[last]).read() == b"kept"
