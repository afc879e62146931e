// A cluster of `holdfast dev`, on free loopback ports.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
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
    hasEnded = false;
    ctlFlags = [];
    /** By member; `undefined` while it is stopped. */
    pids = [];

    /** A cluster that runs, and has a key. */
    static async start(size = 3) {
        const cluster = await new Cluster().launch(`--members=${size}`);
        await cluster.ctl("--command-timeout=60s", "put", "ready", "yes");
        return cluster;
    }

    /** Runs `holdfast dev` with these further arguments, and waits for its members. */
    async launch(...args) {
        const dev = ["dev", `--data-dir=${this.folder}`, "--client-port=0", "--log-level=info", "--json", ...args];
        const { stdout } = spawn(join(BIN, "holdfast"), dev, { stdio: ["ignore", "pipe", "ignore"] });
        for await (const line of createInterface(stdout)) {
            ({ endpoints: this.urls, pids: this.pids, commands: this.commands } = JSON.parse(line));
            return this;
        }
        throw new Error(`the cluster has not started: holdfast ${dev.join(" ")}`);
    }

    get archive() {
        return join(this.folder, "archive");
    }

    dataDir(member) {
        return join(this.folder, `n${member + 1}`);
    }

    start(member, ...flags) {
        const [program, ...args] = this.commands[member];
        this.pids[member] = spawn(program, [...args, ...flags], { stdio: "ignore" }).pid;
    }

    async stop(member, signal = "SIGKILL") {
        const isRunning = () => existsSync(`/proc/${this.pids[member]}`);
        if (isRunning()) process.kill(this.pids[member], signal);
        while (isRunning()) await setTimeout(10);
        this.pids[member] = undefined;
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
        await Promise.all(this.pids.map((_, member) => this.stop(member)));
        rmSync(this.folder, { recursive: true });
    }
}
