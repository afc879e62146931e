// Tests the pages of keys, load, locks and storage, on one cluster with authentication.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { click, enter, logIn, openUrl, PHONE, screenshot, search, shows, showValues, text } from "./browser.js";
import { Cluster } from "./cluster.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const USERS = ["root", "alice", "batch", MARKUP];
const tokens = {};
let cluster;

const call = (user, path, request) => cluster.call(path, request, tokens[user]);
const put = (user, key, value) => call(user, "kv/put", { key: btoa(key), value: btoa(value) });

before(async () => {
    cluster = await Cluster.start();
    for (const [name, prefix] of [
        ["alice", "app/"],
        ["batch", "jobs/"],
        [MARKUP, "odd/"],
    ]) {
        await cluster.call("auth/role/add", { name: prefix });
        const perm = { permType: "READWRITE", key: btoa(prefix), range_end: btoa(prefix.replace("/", "0")) };
        await cluster.call("auth/role/grant", { name: prefix, perm });
        await cluster.ctl("user", "add", `${name}:secret`);
        await cluster.ctl("user", "grant-role", name, prefix);
    }
    await cluster.ctl("user", "add", "root:secret");
    await cluster.ctl("user", "grant-role", "root", "root");
    await cluster.ctl("auth", "enable");
    for (const name of USERS)
        tokens[name] = (await cluster.call("auth/authenticate", { name, password: "secret" })).token;
    await put("root", "app/config", '{"id":9007199254740993,"password":"first"}');
    await put("alice", "app/config", '{"id":9007199254740993,"password":"second"}');
    await Promise.all(Array.from({ length: 120 }, (_, n) => put("batch", `jobs/done/${1000 + n}`, "x".repeat(30_000))));
});

after(() => cluster?.end());

async function open(context, user = "root", route = "", device) {
    const page = await openUrl(context, `${cluster.urls[0]}/console${route}`, device);
    await logIn(page, user, "secret");
    await page.getByRole("button", { name: "Log in" }).waitFor({ state: "detached" });
    return page;
}

test("one click finds the prefix that fills the store, and addresses survive a reload", async (context) => {
    const page = await open(context);
    await click(page, "Keys");
    await shows(page, "#largest li:nth-child(2)", /^jobs\/done\/3.4 MiB/);
    await screenshot(page, "keys");
    await click(page, "jobs/done/");
    await click(page, "Next page »");
    await page.reload();
    await shows(page, "#level tbody tr:first-child", /^1100.*batch/);
    await shows(page, "#commands", "holdfastctl del --prefix jobs/done/");
    await page.goBack();
    await shows(page, "#level tbody tr:first-child", /^1000/);
});

test("one click finds the client that loads the cluster", async (context) => {
    const page = await open(context);
    await click(page, "Load");
    await shows(page, "#users tbody tr:first-child", /^batch.*Put/);
    await shows(page, "#clients tbody tr:first-child", /^127.0.0.1batch/);
    await shows(page, ".heat > :first-child", /^jobs\/done\/Put by batch/);
    await shows(page, "#commands", "limits set --tenant-user=batch --requests-per-second");
    await screenshot(page, "load");
});

test("search finds who changed a key, and values are fetched only after a click", async (context) => {
    const page = await open(context);
    const [response] = await Promise.all([page.waitForResponse("**/history"), search(page, "app/config")]);
    const { versions } = await response.json();
    assert.deepEqual(
        versions.map(({ kv }) => kv.value),
        [undefined, undefined],
    );
    await shows(page, "#history li:first-child", /changedalice 127.0.0.1:\d+/);
    await showValues(page);
    await shows(page, "#history .diff .bad", '"password": "first"');
    await shows(page, "#history .diff .good", '"password": "second"');
    await shows(page, "#current pre", '"id": 9007199254740993');
    await screenshot(page, "key");
    await page.getByRole("button", { name: "Hex" }).click();
    await shows(page, "#current pre", "000000  7b 22 69 64");

    await search(page, "jobs/done/1000");
    await shows(page, "#history li", "batch");
    assert.equal(await page.locator("pre").count(), 0);
});

test("search and a time find what has changed below a prefix", async (context) => {
    await Promise.all(["same", "edited", "removed"].map((name) => put("alice", `app/flags/${name}`, "old")));
    await setTimeout(1050 - (Date.now() % 1000));
    const since = new Date().toISOString().slice(11, 19);
    await Promise.all(["edited", "added"].map((name) => put("alice", `app/flags/${name}`, "new")));
    await call("root", "kv/deleterange", { key: btoa("app/flags/removed") });
    const page = await open(context);
    await search(page, "app/flags/");
    const [response] = await Promise.all([page.waitForResponse("**/diff"), enter(page, "Changed since", since)]);
    assert.doesNotMatch(await response.text(), /"value"/);
    await shows(page, "#changes ul", /^createdaddedalice.*changededitedalice.*deletedremovedroot/);
    assert.equal(await page.locator("#changes li").count(), 3);
    await showValues(page);
    await shows(page, "#changes li:nth-child(2) .diff", "- old+ new");
    await screenshot(page, "changes");
    await search(page, "app/flags/");
    await click(page, "By size");
    await shows(page, "#level tr", /^removeddeleted.*root 127.0.0.1:\d+last put by alice/);
    await screenshot(page, "deleted");
});

test("one click finds the holder of a lock", async (context) => {
    await call("alice", "lease/grant", { ID: 0xa1, TTL: 600 });
    await call("root", "lease/grant", { ID: 0xb2, TTL: 600 });
    await call("alice", "lock/lock", { name: btoa("app/deploy"), lease: 0xa1 });
    await call("root", "kv/put", { key: btoa("app/deploy/b2"), lease: 0xb2 });
    await call("root", "election/campaign", { name: btoa("app/primary"), lease: 0xb2, value: btoa("host-7") });
    const page = await open(context);
    await click(page, "Locks");
    await shows(page, ".lock", /^app\/deploylock1 waitingHolderalice 127.0.0.1/);
    await page.getByText("Waiters, and how").click();
    await shows(page, ".lock details", /root.*holdfastctl lease revoke 00000000000000a1/);
    await shows(page, "#leases tr", /a1alice.*app\/deploy\/a1/);
    await screenshot(page, "locks");
    assert.doesNotMatch(await text(page), /host-7/);
    await showValues(page);
    await shows(page, ".lock", /election.*host-7/);
    await page.getByText("Waiters, and how").click();
    await click(page, "runbook");
    await shows(page, ".doc h2", /lock/i);
});

test("storage shows the space of each member, and the restorable period", async (context) => {
    const page = await open(context);
    await shows(page, "#protection", /Archive.*State\s*restorable/);
    await click(page, "Storage");
    await shows(page, "#space [data-member=n3]", /Quota8 GiB.*Free disk[1-9]/);
    await shows(page, "#restorable tbody", /Cluster's history.*Archive/);
    await shows(page, "#bases tbody tr", /n\d/);
    await screenshot(page, "storage");
});

test("markup is text, and commands pass any key through a shell", async (context) => {
    const keys = [`odd/${MARKUP.replace("(1)", "")}`, "odd/it's $(id) `id` \\ !&?#%41", "odd/\xff\n'\x1b[0m"];
    for (const key of keys) await put(MARKUP, key, MARKUP);
    const page = await open(context, "root", "#/keys?prefix=odd/");
    for (const [index, key] of keys.entries()) {
        await shows(page, "#level tr", /^<img src=x onerror=alert>.*<img/);
        await page.locator("#level tbody a").nth(index).click();
        await showValues(page);
        await shows(page, "#current pre", MARKUP);
        await shows(page, "#history .user", MARKUP);
        assert.equal(await page.locator("img").count(), 0);
        const command = await page.locator("#commands code", { hasText: "holdfastctl del" }).textContent();
        const passed = execFileSync("bash", ["-c", command.replace("holdfastctl del", "printf %s")]);
        assert.equal(passed.toString("latin1"), key);
        await page.goBack();
    }
});

test("huge and binary keys and values fit a phone, as all pages do", async (context) => {
    const key = `odd/huge/${"k/".repeat(20_000)}`.slice(0, -1);
    const values = ["\xff\0".repeat(500_000), "\0\xfe".repeat(500_000), "[".repeat(9000) + "]".repeat(9000)];
    for (const value of values) await put(MARKUP, key, value);
    const page = await open(context, "root", `#/key?name=${key}`, PHONE);
    await showValues(page);
    await shows(page, "#history li:last-child", /more lines/);
    const pages = { "#/keys": "#largest", "#/load": ".heat", "#/locks": "#leases", "#/storage": ".timeline" };
    const width = () => page.evaluate(() => document.documentElement.scrollWidth);
    assert.equal(await width(), PHONE.viewport.width);
    for (const [route, selector] of Object.entries({ ...pages, "#/changes?prefix=odd/&since=1": ".change" })) {
        await page.goto(`${cluster.urls[0]}/console${route}`);
        await shows(page, selector, /./);
        assert.equal(await width(), PHONE.viewport.width, route);
    }
});

test("user without the role root sees only their keys and calls", async (context) => {
    const page = await open(context, "alice", "#/keys");
    await shows(page, "#largest", "app/");
    await shows(page, "header #login", /^alice/);
    await shows(page, ".notice", "Only the keys that your roles allow");
    assert.doesNotMatch(await text(page), /jobs|batch/);
    await search(page, "jobs/done/1000");
    await shows(page, "#history", "do not allow you to read this key");
    await click(page, "Load");
    await shows(page, ".notice", "only your own calls");
    assert.doesNotMatch(await text(page), /batch/);
    await click(page, "Storage");
    await shows(page, "#restorable", "role holdfast:monitor");
});
