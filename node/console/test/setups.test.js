// Tests the console with TLS, under a host name, on a secondary, and during a migration. Each test has its own members.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { click, enter, logIn, openUrl, screenshot, search, shows, showValues } from "./browser.js";
import { Cluster, freeUrls } from "./cluster.js";

const ETCD = resolve(process.env.ETCD ?? "../../target/tools/etcd");

function newCluster(context) {
    const cluster = new Cluster();
    context.after(() => cluster.end());
    return cluster;
}

const launch = (context, ...args) => newCluster(context).launch("--members=1", ...args);

async function showsValue(page, key, value) {
    await search(page, key);
    await showValues(page);
    await shows(page, "#current pre", value);
}

test("with TLS, the browser needs a client certificate, and then a login", async (context) => {
    const cluster = newCluster(context);
    const issue = (...args) => execFileSync("../../deploy/dev-ca.sh", [cluster.folder, ...args], { stdio: "pipe" });
    const pem = (name) => join(cluster.folder, `${name}.pem`);
    issue("ca");
    issue("member", "n1", "127.0.0.1");
    issue("client", "root");
    const files = [`--cert-file=${pem("n1")}`, `--key-file=${pem("n1-key")}`, `--trusted-ca-file=${pem("ca")}`];
    await cluster.launch("--members=1", "--", ...files, "--client-cert-auth=true");
    const origin = cluster.urls[0];
    cluster.ctlFlags = [`--cacert=${pem("ca")}`, `--cert=${pem("root")}`, `--key=${pem("root-key")}`];
    await cluster.ctl("--command-timeout=60s", "put", "key", "over TLS");

    const withoutCertificate = { ignoreHTTPSErrors: true };
    // With TLS 1.3, the browser may notice the closed connection before it reads the alert.
    const rejection =
        /ERR_(BAD_SSL_CLIENT_AUTH_CERT|SSL_CLIENT_AUTH_CERT_NEEDED|SOCKET_NOT_CONNECTED|CONNECTION_RESET)/;
    await assert.rejects(openUrl(context, origin, withoutCertificate), rejection);
    const clientCertificates = [{ origin, certPath: pem("root"), keyPath: pem("root-key") }];
    const page = await openUrl(context, origin, { ...withoutCertificate, clientCertificates });
    await shows(page, "#verdict", "1 of 1 up");

    await cluster.ctl("user", "add", "root:secret");
    await cluster.ctl("user", "grant-role", "root", "root");
    await cluster.ctl("auth", "enable");
    await logIn(page, "root", "secret");
    await shows(page, "header #login", /^root/);
    await showsValue(page, "key", "over TLS");
});

test("without TLS, the console works under the advertised name, and another name is rejected", async (context) => {
    const cluster = await launch(context);
    // Chromium resolves these names to loopback by itself.
    const [advertised, other] = ["n1", "other"].map((name) =>
        cluster.urls[0].replace("127.0.0.1", `${name}.localhost`),
    );
    await cluster.stop(0);
    cluster.start(0, `--advertise-client-urls=${advertised}`);
    await cluster.ctl("--command-timeout=60s", "put", "key", "by name");
    await showsValue(await openUrl(context, advertised), "key", "by name");
    await shows(await openUrl(context, other), "body", "--host-whitelist=other.localhost");
});

test("secondary names its primary and the age of its keys, and the primary lists it", async (context) => {
    const east = await launch(context, "--", "--initial-cluster-token=east");
    const west = await launch(context, "--wait-for-init", "--", "--initial-cluster-token=west");
    await east.ctl("--command-timeout=60s", "put", "key", "from the east");
    await east.ctl("backup", "now");
    await west.ctl("--command-timeout=60s", "init", "--follow", east.archive);

    const secondary = await openUrl(context, west.urls[0]);
    await shows(secondary, "#verdict", /^Secondary.*Writes\s*no/);
    await shows(secondary, "#replication", /secondary of east.*Lag/);
    await screenshot(secondary, "secondary");
    await showsValue(secondary, "key", "from the east");
    await shows(secondary, "#secondary", /not the primary.*up to \d+ s behind/);
    await screenshot(secondary, "secondary-key");
    await search(secondary, "");
    await enter(secondary, "Changed since", "1h");
    await shows(secondary, "#changes li", "key");

    const primary = await openUrl(context, east.urls[0]);
    await shows(primary, "#replication tbody tr", /^west/);
    await screenshot(primary, "primary");
    await east.ctl("replication", "switchover", "--to", west.urls[0]);
    await shows(primary, "#replication", "secondary of west");
    await secondary.locator("#secondary").waitFor({ state: "detached" });
});

test("migration shows its phase, and whether writes work", async (context) => {
    const cluster = await launch(context);
    const [source, peer] = await freeUrls(2);
    const flags = {
        "data-dir": join(cluster.folder, "etcd"),
        "listen-client-urls": source,
        "advertise-client-urls": source,
        "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer,
        "initial-cluster": `default=${peer}`,
    };
    const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
    const etcd = spawn(ETCD, args, { stdio: "ignore", signal: context.signal, killSignal: "SIGKILL" });
    await once(etcd, "spawn");
    etcd.on("error", () => {});
    await cluster.shell(`HOLDFASTCTL_ENDPOINTS=${source} holdfastctl --command-timeout=60s put key 'from etcd'`);
    await cluster.ctl("--command-timeout=60s", "migrate", "start", "--from", source);

    const page = await openUrl(context, cluster.urls[0]);
    await shows(page, "#verdict", /^Migration following.*Writes\s*yes/);
    await showsValue(page, "key", "from etcd");
    await shows(page, "#history li", "not recorded");
    await click(page, "Overview");
    etcd.kill("SIGSTOP");
    await shows(page, "#verdict", /^Migration stalled.*Writes\s*no/);
    await screenshot(page, "migration");
    etcd.kill("SIGCONT");
    await shows(page, "#verdict", "Migration following");
    await cluster.ctl("migrate", "cutover", "--yes");
    await shows(page, "#verdict", /^Migration moved.*Writes\s*yes/);
});
