// Tests the overview of real members. The tests share one cluster, and each leaves it healthy.

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { click, enter, logIn, openUrl, PHONE, screenshot, shows } from "./browser.js";
import { Cluster } from "./cluster.js";

let cluster;

before(async () => {
    cluster = await Cluster.start();
    [0, 1, 2].forEach((member) => cluster.load(member));
});

after(() => cluster?.end());

const open = (context, device) => openUrl(context, `${cluster.urls[0]}/console`, device);

test("healthy cluster shows its leader, traffic, scrub, archive, drill and events", async (context) => {
    const page = await open(context);
    await shows(page, "#protection", /Archive.*State\s*restorable/);
    await cluster.ctl("scrub", "--now");
    await cluster.ctl("backup", "drill");
    await shows(page, "#verdict", /Healthy.*3 of 3 up/);
    await shows(page, "#protection", /all equal.*passed/);
    await shows(page, "#traffic", /Requests\s*[1-9]/);
    await shows(page, "#events", "leader");
    assert.equal(await page.locator(".member .leader").count(), 1);
    await screenshot(page, "healthy");
});

test("root path leads to the console, which merges equal events of several members", async (context) => {
    const page = await openUrl(context, cluster.urls[0]);
    assert.equal(page.url(), `${cluster.urls[0]}/console`);
    await shows(page, "#events li", /./);
    for (const button of await page.getByRole("button", { name: "Show more" }).all()) await button.click();
    await shows(page, "#events li", /n1, n2, n3leaderleader elected/);
    // These differ in a field.
    assert.equal(await page.locator("#events li", { hasText: "ready to serve client requests" }).count(), 3);
});

test("leader without a quorum has no badge", async (context) => {
    const page = await open(context);
    await shows(page, ".member .leader", "leader");
    // A real leader is in this state only until its next election timeout.
    await page.route("**/topology", async (route) => {
        const topology = await (await route.fetch()).json();
        await route.fulfill({ json: { ...topology, availability: "NO_QUORUM" } });
    });
    await shows(page, "#verdict", /Leader\s*none/);
    assert.equal(await page.locator(".member .leader").count(), 0);
    await page.unrouteAll({ behavior: "ignoreErrors" });
});

test("runbooks link to each other, and to their sections", async (context) => {
    const page = await openUrl(context, `${cluster.urls[0]}/console#/docs/runbooks/keys-deleted-by-mistake.md`);
    await shows(page, ".doc td code", "--delete-newer");
    await page.getByRole("link", { name: "archive", exact: true }).click();
    await shows(page, ".doc pre", "--archive-url");
    await page.goto(`${cluster.urls[0]}/console#/docs/operate/monitoring.md#events`);
    await page.waitForFunction(() => Math.abs(document.getElementById("doc-events")?.getBoundingClientRect().top) < 2);
    await page.goto(`${cluster.urls[0]}/console#/docs/../../metrics`);
    await shows(page, ".doc", "has no page");
});

test("lost zone appears without a reload, with the command to run, and fits a phone", async (context) => {
    const [page, phone] = [await open(context), await open(context, PHONE)];
    await shows(page, "#verdict", "Healthy");
    await cluster.stop(2);
    for (const view of [page, phone]) {
        await shows(view, "#verdict", "no further failure");
        await shows(view, "[data-zone=zone-c].bad", "unreachable");
        await shows(view, "#problems code", "systemctl");
        await shows(view, "#events li:nth-child(-n+4)", /unreachable peer_name=n3.*runbook/);
    }
    assert.equal(await phone.evaluate(() => document.documentElement.scrollWidth), PHONE.viewport.width);
    await screenshot(page, "lost-zone");
    await screenshot(phone, "phone");
    await phone.locator("#problems").getByRole("link", { name: "member-down.md" }).click();
    await shows(phone, ".doc h2", /member.* down/i);
    cluster.start(2);
    await shows(page, "#verdict", "Healthy");
});

test("last of three members serves the page", async (context) => {
    await Promise.all([cluster.stop(1), cluster.stop(2)]);
    const page = await open(context);
    await shows(page, "#verdict", /No quorum.*1 of 3 up/);
    await shows(page, "#events", /n., n. may be missing/);
    await shows(page, "#traffic", /Failed or rejected.*peak [1-9]/);
    await screenshot(page, "no-quorum");
    await page.getByRole("link", { name: "Keys" }).click();
    await shows(page, "#level tr", "load/");
    await enter(page, "Changed since", "5m");
    await shows(page, "#changes", /Without a quorum.*Enter a revision/);
    await enter(page, "Changed since", "1");
    await shows(page, "#changes li", "load/");
    await click(page, "Overview");

    await cluster.stop(0);
    await shows(page, "#unknown", "does not answer");
    [0, 1, 2].forEach((member) => cluster.start(member));
    await shows(page, "main:not(.outdated) #verdict", "Healthy");
});

test("page of a member that has died links to the same page of the others", async (context) => {
    const page = await openUrl(context, `${cluster.urls[2]}/console#/key?name=ready`);
    await shows(page, "#history li", "created");
    await cluster.stop(2);
    await shows(page, "#unknown", "another member: n1, n2.");
    await screenshot(page, "dead-member");
    await click(page, "n2");
    await shows(page, "header", "as seen by n2");
    await shows(page, "#history li", "created");
    cluster.start(2);
    await shows(page, "header .badge", "Healthy");
});

test("damage and its repair are shown", async (context) => {
    const page = await open(context);
    await cluster.stop(1, "SIGTERM");
    const tables = readdirSync(cluster.dataDir(1), { recursive: true }).filter((file) => file.endsWith(".sst"));
    assert.notDeepEqual(tables, []);
    for (const table of tables.map((file) => join(cluster.dataDir(1), file))) {
        writeFileSync(table, readFileSync(table).fill(0xff, 20, 60));
    }
    cluster.start(1);
    await shows(page, "#events li", /n2\s*damage/);
    await screenshot(page, "damage");
    await shows(page, "#events li", /n2\s*repair/);
    await shows(page, "[data-member=n2] .badge.good", "ok");
    await screenshot(page, "repair");
});

test("authentication hides all data until a login", async (context) => {
    await cluster.ctl("user", "add", "root:secret");
    await cluster.ctl("user", "add", "<i>guest</i>:secret");
    await cluster.ctl("user", "grant-role", "root", "root");
    await cluster.ctl("auth", "enable");
    const page = await open(context);
    await logIn(page, "root", "wrong");
    await shows(page, "[role=alert]", "authentication failed");
    assert.doesNotMatch(await page.locator("body").innerText(), /n1/);

    await logIn(page, "<i>guest</i>", "secret");
    await shows(page, "#verdict", "3 of 3 up");
    await shows(page, "header #login", "<i>guest</i>");
    await shows(page, "#events", "role holdfast:monitor");
    await page.getByRole("button", { name: "Log out" }).click();

    await Promise.all([cluster.stop(1), cluster.stop(2)]);
    await shows(page, "#verdict", "No quorum");
    await logIn(page, "<i>guest</i>", "secret");
    await shows(page, "[role=alert]", "no leader, so only users with the role root can log in");
    await screenshot(page, "login");
    await logIn(page, "root", "secret");
    await shows(page, "#events li", "n1");
});
