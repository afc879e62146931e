// Tests that the pages of keys and changes are complete and current, and that their commands work. The tests share one
// member. The first needs its whole history, and the last removes its archive.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { duration, exactTime } from "../src/format.ts";
import { click, enter, openUrl, screenshot, search, shows, showValues, text } from "./browser.js";
import { Cluster } from "./cluster.js";

let cluster;

before(async () => (cluster = await Cluster.start(1)));
after(() => cluster?.end());

const open = (context, route) => openUrl(context, `${cluster.urls[0]}/console#/${route}`);
const base64 = (text) => Buffer.from(text).toString("base64");
const put = (key, value) => cluster.call("kv/put", { key: base64(key), value: base64(value) });
const press = (page, name) => page.getByRole("button", { name, exact: true }).first().click();

async function runCommand(page, purpose) {
    const command = await page.locator(`#commands dt:has-text("${purpose}") + dd`).textContent();
    return (await cluster.shell(command)).stdout;
}

test("young cluster is compared from its start, with a key that came and went", async (context) => {
    await put("young/kept", "1");
    await put("young/gone", "1");
    await put("young/gone", "2");
    await cluster.ctl("del", "young/gone");
    const page = await open(context, "changes?prefix=young/&since=1h");
    await shows(page, "#start", /history begins later.*compares from its start/);
    await shows(page, "#changes ul", /^transientgone.*3 writes, created and deleted.*createdkept/);
    await showValues(page);
    await shows(page, "#changes li", "Its values are in its history");
    await screenshot(page, "young");
    assert.match(await runCommand(page, "Preview a restore"), /young\/kept/);
    assert.doesNotMatch(await text(page), /archive/);
    await search(page, "");
    await press(page, "Compare");
    assert.match(await runCommand(page, "Preview a restore"), /ready/);
    await click(page, "Storage");
    await shows(page, "#restorable tr", "Cluster's history");
    await runCommand(page, "Preview a restore");
});

test("asking again shows the new answer", async (context) => {
    await put("again/key", "first");
    const page = await open(context, "key?name=again/key");
    await shows(page, "#current", /Version\s*1/);
    await put("again/key", "second");
    await search(page, "again/key");
    await shows(page, "#current", /Version\s*2/);

    await search(page, "again/");
    await shows(page, "#level td", /^key$/);
    await put("again/listed", "");
    await click(page, "By name");
    await shows(page, "#level td", /^listed$/);

    await press(page, "Compare");
    await shows(page, "#changes li", "listed");
    await put("again/compared", "");
    await press(page, "Compare");
    await shows(page, "#changes li", "compared");
});

test("values are those of the period that is shown", async (context) => {
    const page = await open(context, "keys?prefix=period/");
    await page.route("**/point", (route) => put("period/first", "shown").then(() => route.continue()), { times: 1 });
    await enter(page, "Changed since", "3s");
    await shows(page, "#changes li", "first");
    await setTimeout(4000);
    await put("period/later", "");
    await showValues(page);
    await shows(page, "#changes .diff", "shown");
    assert.equal(await page.locator("#changes li").count(), 1);
});

test("times are read as holdfastctl reads them, and a date that does not exist is rejected", async (context) => {
    const page = await open(context, "keys");
    const today = new Date().toISOString().slice(0, 10);
    for (const since of ["1.5h", "90min", "1w", "10 minutes ago", today, `${today} 00:00 UTC`, "revision 1"]) {
        await enter(page, "Changed since", "2025-02-31");
        await shows(page, "#changes", /Cannot compare: invalid.*"2025-02-31"/);
        await enter(page, "Changed since", since);
        await shows(page, "#changes li", "period/later");
    }
    await enter(page, "Changed since", "999999");
    await shows(page, "#changes", /Cannot compare: .*future revision/);
});

test("printed durations and times are read back", async () => {
    const parse = async (body) => {
        const answer = await (await fetch(`${cluster.urls[0]}/console/point`, { method: "POST", body })).json();
        return answer.unix_ms ?? assert.fail(answer.message);
    };
    // Up to 50 years, in steps that meet each unit with many rests.
    for (let ms = 1; ms < 1.6e12; ms = Math.ceil(ms * 1.37)) {
        assert.equal(await parse(exactTime(ms)), ms);
        const [earliest, parsed, latest] = [Date.now(), await parse(duration(ms)), Date.now()];
        const isClose = latest - parsed >= 0.9 * ms && earliest - parsed <= ms;
        assert.ok(isClose, `${ms} ms is printed as ${duration(ms)}, and read as ${latest - parsed} ms`);
    }
});

test("old values can be read to their end", async (context) => {
    const lines = (word) => Array.from({ length: 9000 }, (_, line) => `${word} ${line}`).join("\n");
    await put("long", lines("oldest"));
    await put("long", lines("newer"));
    await cluster.ctl("del", "long");
    const page = await open(context, "key?name=long");
    await showValues(page);
    const [changed, created] = [1, 2].map((index) => page.locator("#history li").nth(index));
    await press(created, "Show more");
    await shows(created, ".diff div", /oldest 1999$/);
    await press(changed, "Before");
    await screenshot(page, "long");
    await press(changed, "Show all");
    await shows(changed, "pre", /oldest 8999$/);
});

test("emoji and Persian keep their joiners, which are escaped where they only disguise a name", async (context) => {
    const scotland = "\u{1f3f4}\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}";
    const whole = ["👩\u200d💻", "🏳\ufe0f\u200d🌈", scotland, "می\u200cخواهم", "API\u200cها", "क्\u200dष"];
    const escaped = { "ad\u200dmin": "ad\\xe2\\x80\\x8dmin", "א\u202eb": "א\\xe2\\x80\\xaeb" };
    const shown = { ...Object.fromEntries(whole.map((word) => [word, word])), ...escaped };
    for (const word of Object.keys(shown)) await put(`words/${word}`, word);
    const page = await open(context, "changes?prefix=words/&since=1");
    await showValues(page);
    await shows(page, ".diff", "min");
    const expected = Object.values(shown).sort();
    assert.deepEqual((await page.locator("#changes .name").allTextContents()).sort(), expected);
    assert.deepEqual(
        (await page.locator(".diff").allTextContents()).sort(),
        expected.map((word) => `+ ${word}`),
    );
    await screenshot(page, "words");
});

test("lease of two and a half hours is not rounded to hours", async (context) => {
    await cluster.call("lease/grant", { TTL: 9000 });
    await shows(await open(context, "locks"), "#leases tr", /2 h 30 min2 h 29 min/);
});

test("compacted period is compared from the start, and with the archive if that has it", async (context) => {
    const page = await open(context, "storage");
    await shows(page, "#bases tbody tr", "n1");
    const archived = (await put("old/key", "archived")).header.revision;
    await put("old/key", "compacted");
    await cluster.ctl("compaction", (await put("old/other", "")).header.revision);
    await put("old/key", "new");
    await cluster.ctl("backup", "now");
    await search(page, "old/");
    await enter(page, "Changed since", archived);
    await shows(page, "#start", "Earlier changes are compacted");
    await shows(page, "#changes ul", /^changedkey[^,]*1 write/);
    assert.match(await runCommand(page, "Compare with the archive"), /old\/other/);
    await screenshot(page, "compacted");

    await Promise.all([page.waitForResponse("**/backup/list"), enter(page, "Changed since", "1d")]);
    await runCommand(page, "Preview a restore");
    assert.doesNotMatch(await text(page), /Compare with the archive/);

    await click(page, "Storage");
    const first = await page.locator("#restorable tr:has(.archive) [data-title=From]").textContent();
    await cluster.shell(`holdfastctl restore --prefix old/ --to '${first}' --dry-run`);
    await runCommand(page, "Discard the cluster's history");
    await runCommand(page, "Return free space");
});

test("writes that are switched off, and an archive that is gone, are not shown as working", async (context) => {
    const page = await open(context, "");
    await shows(page, "#verdict", /Writes\s*yes/);
    await shows(page, "#protection", /State\s*restorable/);
    await cluster.ctl("switch", "off", "prefix-writes", "--all", "--reason=test");
    await shows(page, "#verdict", /switched off.*Writes\s*no/);
    rmSync(cluster.archive, { recursive: true });
    await shows(page, "#protection", /State\s*not restorable/);
    await screenshot(page, "archive-gone");
});
