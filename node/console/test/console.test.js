// Tests the console of real members in Chromium. The tests share one cluster, and each leaves it healthy.
//
//   BIN=target/debug             directory with `holdfast` and `holdfastctl`
//   CHROMIUM=/usr/bin/chromium
//   SCREENSHOTS=target/console   where the screenshots go

import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { chromium } from "playwright-core";
import { Cluster } from "./cluster.js";

const SCREENSHOTS = process.env.SCREENSHOTS ?? "../../target/console";
const DESKTOP = { viewport: { width: 1200, height: 800 } };
const PHONE = { viewport: { width: 360, height: 740 }, isMobile: true, colorScheme: "dark" };

let browser, cluster;

before(async () => {
    browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
    cluster = await Cluster.start();
});

after(() => Promise.all([browser?.close(), cluster?.end()]));

/** Opens the console of n1. A script error, or a violation of the content security policy, fails the test. */
async function open(context, device = DESKTOP) {
    const page = await browser.newPage(device);
    const errors = [];
    page.on("pageerror", (error) => errors.push(error));
    page.on("console", (line) => /Content.Security.Policy/.test(line.text()) && errors.push(line.text()));
    context.after(() => page.close().then(() => assert.deepEqual(errors, [])));
    page.setDefaultTimeout(30_000);
    await page.goto(`${cluster.urls[0]}/console`);
    return page;
}

async function shows(page, selector, text) {
    const shown = page.locator(selector, { hasText: text }).first().waitFor();
    await shown.catch(async () => assert.fail(`no ${text} in ${selector}: ${await page.locator("body").innerText()}`));
}

const screenshot = (page, name) => page.screenshot({ path: join(SCREENSHOTS, `${name}.png`), fullPage: true });

async function logIn(page, name, password) {
    await page.getByLabel("User").fill(name);
    await page.getByLabel("Password").fill(password);
    await page.getByRole("button", { name: "Log in" }).click();
}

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

test("lost zone appears without a reload, with the command to run, and fits a phone", async (context) => {
    const [page, phone] = [await open(context), await open(context, PHONE)];
    await shows(page, "#verdict", "Healthy");
    await cluster.stop(2);
    for (const view of [page, phone]) {
        await shows(view, "#verdict", "no further failure");
        await shows(view, "[data-zone=c].bad", "unreachable");
        await shows(view, "#problems code", "systemctl");
        await shows(view, "#events", /unreachable.*n3/);
    }
    assert.equal(await phone.evaluate(() => document.documentElement.scrollWidth), PHONE.viewport.width);
    await screenshot(page, "lost-zone");
    await screenshot(phone, "phone");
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

    await cluster.stop(0);
    await shows(page, "#unknown", "does not answer");
    [0, 1, 2].forEach((member) => cluster.start(member));
    await shows(page, "main:not(.outdated) #verdict", "Healthy");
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
    await shows(page, "#events", "role root");
    await page.getByRole("button", { name: "Log out" }).click();

    await Promise.all([cluster.stop(1), cluster.stop(2)]);
    await shows(page, "#verdict", "No quorum");
    await logIn(page, "root", "secret");
    await shows(page, "#events li", "n1");
});
