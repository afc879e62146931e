// Three members on free loopback ports, with an archive.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

const BIN = resolve(process.env.BIN ?? "../../target/debug");
const MEMBERS = [0, 1, 2];

async function freeUrls(count) {
    const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
    await Promise.all(servers.map((server) => once(server, "listening")));
    const urls = servers.map((server) => `http://127.0.0.1:${server.address().port}`);
    await Promise.all(servers.map((server) => once(server.close(), "close")));
    return urls;
}

export class Cluster {
    folder = mkdtempSync(join(tmpdir(), "holdfast-console-"));
    processes = [];
    hasEnded = false;

    static async start() {
        const cluster = new Cluster();
        mkdirSync(join(cluster.folder, "archive"));
        const urls = await freeUrls(6);
        [cluster.urls, cluster.peerUrls] = [urls.slice(0, 3), urls.slice(3)];
        MEMBERS.forEach((member) => cluster.start(member));
        await cluster.ctl("--command-timeout=60s", "put", "ready", "yes");
        return cluster;
    }

    dataDir(member) {
        return join(this.folder, `n${member + 1}`);
    }

    start(member) {
        const flags = {
            name: `n${member + 1}`,
            zone: "abc"[member],
            "data-dir": this.dataDir(member),
            "listen-client-urls": this.urls[member],
            "advertise-client-urls": this.urls[member],
            "listen-peer-urls": this.peerUrls[member],
            "initial-advertise-peer-urls": this.peerUrls[member],
            "initial-cluster": this.peerUrls.map((url, other) => `n${other + 1}=${url}`).join(","),
            "archive-url": join(this.folder, "archive"),
        };
        const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
        this.processes[member] = spawn(join(BIN, "holdfast"), ["serve", ...args], { stdio: "ignore" });
    }

    async stop(member, signal = "SIGKILL") {
        const process = this.processes[member];
        if (process.kill(signal)) await once(process, "exit");
    }

    ctl(...args) {
        return promisify(execFile)(join(BIN, "holdfastctl"), [`--endpoints=${this.urls}`, ...args], {
            cwd: this.folder,
        });
    }

    /** Calls the JSON API of n1. */
    async call(path, request, token) {
        const headers = token ? { authorization: token } : {};
        const body = JSON.stringify(request);
        const response = await fetch(`${this.urls[0]}/v3/${path}`, { method: "POST", body, headers });
        if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
        return response.json();
    }

    async load(member) {
        for (let number = 0; !this.hasEnded; number++) {
            const body = JSON.stringify({ key: btoa(`load/${number % 500}`), value: btoa(`${number}`.repeat(50)) });
            const put = fetch(`${this.urls[member]}/v3/kv/put`, {
                method: "POST",
                body,
                signal: AbortSignal.timeout(9000),
            });
            await put.then((response) => response.text()).catch(() => {});
            await setTimeout(40);
        }
    }

    async end() {
        this.hasEnded = true;
        await Promise.all(MEMBERS.map((member) => this.stop(member)));
        rmSync(this.folder, { recursive: true });
    }
}
