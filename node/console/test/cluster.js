// Members on free loopback ports, with an archive.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

const BIN = resolve(process.env.BIN ?? "../../target/debug");

export async function freeUrls(count) {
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

    /** Of each member, in addition to those of `start`. */
    flags = {};
    ctlFlags = [];

    /** A cluster that runs, and has a key. */
    static async start(size = 3) {
        const cluster = await Cluster.plan(size);
        cluster.startAll();
        await cluster.ctl("--command-timeout=60s", "put", "ready", "yes");
        return cluster;
    }

    /** A cluster whose URLs and flags can still be changed. */
    static async plan(size) {
        const cluster = new Cluster();
        mkdirSync(cluster.archive);
        const urls = await freeUrls(2 * size);
        [cluster.urls, cluster.peerUrls] = [urls.slice(0, size), urls.slice(size)];
        return cluster;
    }

    get archive() {
        return join(this.folder, "archive");
    }

    startAll() {
        this.urls.forEach((_, member) => this.start(member));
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
            "archive-url": this.archive,
            ...this.flags,
        };
        const args = Object.entries(flags).flatMap(([name, value]) => (value ? `--${name}=${value}` : []));
        this.processes[member] = spawn(join(BIN, "holdfast"), ["serve", ...args], { stdio: "ignore" });
    }

    async stop(member, signal = "SIGKILL") {
        const process = this.processes[member];
        if (process.kill(signal)) await once(process, "exit");
    }

    ctl(...args) {
        return promisify(execFile)(join(BIN, "holdfastctl"), [`--endpoints=${this.urls}`, ...this.ctlFlags, ...args], {
            cwd: this.folder,
        });
    }

    /** Runs a command that the console shows, as a shell does. */
    shell(command) {
        const env = { ...process.env, PATH: `${BIN}:${process.env.PATH}`, HOLDFASTCTL_ENDPOINTS: `${this.urls}` };
        // Not in UTC, as the console is.
        return promisify(execFile)("bash", ["-c", command], { cwd: this.folder, env: { ...env, TZ: "EST5" } });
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
        await Promise.all(this.processes.map((_, member) => this.stop(member)));
        rmSync(this.folder, { recursive: true });
    }
}
