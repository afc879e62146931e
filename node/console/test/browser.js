// Chromium for the tests of one file.
//
//   BIN=target/debug             directory with `holdfast` and `holdfastctl`
//   CHROMIUM=/usr/bin/chromium
//   ETCD=target/tools/etcd
//   SCREENSHOTS=target/console   where the screenshots go

import assert from "node:assert/strict";
import { join } from "node:path";
import { after, before } from "node:test";
import { chromium } from "playwright-core";

const SCREENSHOTS = process.env.SCREENSHOTS ?? "../../target/console";
const DESKTOP = { viewport: { width: 1200, height: 800 } };
export const PHONE = { viewport: { width: 360, height: 740 }, isMobile: true, colorScheme: "dark" };

let browser;

before(async () => {
    browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });
});

after(() => browser?.close());

/** A script error, or a violation of the content security policy, fails the test. */
export async function openUrl(context, url, device = DESKTOP) {
    const page = await browser.newPage(device);
    const errors = [];
    page.on("pageerror", (error) => errors.push(error));
    page.on("console", (line) => /Content.Security.Policy/.test(line.text()) && errors.push(line.text()));
    context.after(() => page.close().then(() => assert.deepEqual(errors, [])));
    page.setDefaultTimeout(30_000);
    await page.goto(url);
    return page;
}

export async function shows(page, selector, text) {
    const shown = page.locator(selector, { hasText: text }).first().waitFor();
    await shown.catch(async () => assert.fail(`no ${text} in ${selector}: ${await page.locator("body").innerText()}`));
}

export const screenshot = (page, name) => page.screenshot({ path: join(SCREENSHOTS, `${name}.png`), fullPage: true });

export async function logIn(page, name, password) {
    await page.getByLabel("User").fill(name);
    await page.getByLabel("Password").fill(password);
    await page.getByRole("button", { name: "Log in" }).click();
}

export const click = (page, name) => page.getByRole("link", { name, exact: true }).first().click();
export const showValues = (page) => page.getByRole("button", { name: "Show values" }).click();
export const text = (page) => page.locator("body").innerText();

export async function enter(page, label, typed) {
    await page.getByLabel(label).fill(typed);
    await page.keyboard.press("Enter");
}

export const search = (page, name) => enter(page, "Go to a key or prefix", name);
