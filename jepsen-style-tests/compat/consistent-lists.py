#!/usr/bin/env python3
"""Measures how long consistent lists wait for the watch cache of a real kube-apiserver.

    jepsen-style-tests/compat/consistent-lists.py ENDPOINTS [SECONDS]

ENDPOINTS are those of an empty cluster without TLS, of Holdfast or etcd, separated by commas. One client writes another
key 200 times a second, so the cache is always behind. Another one lists config maps 50 times a second. Needs
kube-apiserver and openssl in PATH.
"""

import http.client
import random
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from pathlib import Path

TOKEN = "token-of-the-test"
WRITE_INTERVAL_S = 0.005
LIST_INTERVAL_S = 0.02
START_TIMEOUT_S = 120
LIST = "/api/v1/namespaces/default/configmaps"


def start_api_server(folder: Path, endpoints: str, port: int) -> subprocess.Popen[bytes]:
    key, tokens = folder / "accounts.pem", folder / "tokens.csv"
    subprocess.run(["openssl", "genrsa", "-out", key], check=True, capture_output=True)
    tokens.write_text(f"{TOKEN},admin,admin,system:masters\n")
    command = ["kube-apiserver", f"--etcd-servers={endpoints}", f"--cert-dir={folder}", f"--token-auth-file={tokens}"]
    command += ["--bind-address=127.0.0.1", f"--secure-port={port}", "--advertise-address=192.0.2.1"]
    command += ["--endpoint-reconciler-type=none", "--service-account-issuer=https://kubernetes.default.svc"]
    command += [f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"]
    with (folder / "log").open("wb") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


def get(connection: http.client.HTTPConnection, path: str) -> str:
    connection.request("GET", path, headers={"Authorization": f"Bearer {TOKEN}"})
    response = connection.getresponse()
    body = response.read().decode()
    if response.status != 200:
        raise OSError(f"{path}: status {response.status}")
    return body


def connect_when_ready(folder: Path, port: int) -> http.client.HTTPConnection:
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        time.sleep(1)
        try:
            context = ssl.create_default_context(cafile=folder / "apiserver.crt")
            connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=10)
            get(connection, "/readyz")
        except OSError:
            continue
        return connection
    sys.exit("the API server is not ready:\n" + (folder / "log").read_text()[-2000:])


def write_until(endpoint: str, done: threading.Event) -> None:
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(endpoint).netloc)
    while not done.wait(WRITE_INTERVAL_S):
        connection.request("POST", "/v3/kv/put", b'{"key":"b3RoZXI="}')
        connection.getresponse().read()


def lists_from_cache(connection: http.client.HTTPConnection) -> int:
    pattern = r'^apiserver_watch_cache_consistent_read_total\{.*resource="configmaps".*success="true".*\} (\d+)$'
    return sum(map(int, re.findall(pattern, get(connection, "/metrics"), re.MULTILINE)))


def measure(connection: http.client.HTTPConnection, seconds: float) -> None:
    before, times_ms, end = lists_from_cache(connection), [], time.monotonic() + seconds
    while time.monotonic() < end:
        time.sleep(random.expovariate(1 / LIST_INTERVAL_S))
        begun = time.monotonic()
        get(connection, LIST)
        times_ms.append(1000 * (time.monotonic() - begun))
    times_ms.sort()
    p50, p99 = (times_ms[len(times_ms) * percent // 100] for percent in (50, 99))
    cached = lists_from_cache(connection) - before
    print(f"{len(times_ms)} lists, {cached} from the cache: p50 {p50:.1f} ms, p99 {p99:.1f} ms")


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    endpoints, seconds = sys.argv[1], float(sys.argv[2]) if len(sys.argv) == 3 else 30
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    done = threading.Event()
    with tempfile.TemporaryDirectory() as name, start_api_server(Path(name), endpoints, port) as server:
        try:
            connection = connect_when_ready(Path(name), port)
            threading.Thread(target=write_until, args=(endpoints.split(",")[0], done)).start()
            measure(connection, seconds)
        finally:
            done.set()
            server.kill()


if __name__ == "__main__":
    main()
