// Shows values and their differences. A value can have megabytes, so the reader must request its rest.

import { structuredPatch } from "diff";
import { useMemo, useState } from "preact/hooks";
import { type Bytes, hexDump, indentedJson, isText, valueText } from "../bytes";
import { counted, size } from "../format";
import { Empty } from "../parts";

const FIRST_VALUE_BYTES = 64 * 1024;
const FIRST_DIFF_LINES = 200;
/** Longer lines are split, so that a diff shows the part that has changed. */
const DIFF_LINE_CHARACTERS_MAX = 400;
const DIFF_TIMEOUT_MS = 100;
const DIFF_CLASSES: Record<string, string> = { "+": "good", "-": "bad" };

export const ValuesButton = ({ isShown, setShown }: { isShown: boolean; setShown: (isShown: boolean) => void }) => (
    <button class="end" onClick={() => setShown(!isShown)}>
        {isShown ? "Hide values" : "Show values"}
    </button>
);

const Choice = ({ names, chosen, choose }: { names: string[]; chosen: string; choose: (name: string) => void }) => (
    <span class="tabs">
        {names.map((name) => (
            <button aria-current={name === chosen} onClick={() => choose(name)}>
                {name}
            </button>
        ))}
    </span>
);

export function Value({ value }: { value: Bytes }) {
    const json = useMemo(() => indentedJson(value), [value]);
    const [chosen, setChosen] = useState<string>();
    const [bytesMax, setBytesMax] = useState(FIRST_VALUE_BYTES);
    const isCut = value.length > bytesMax;
    const formats = ["Text", ...(json && !isCut ? ["JSON"] : []), "Hex"];
    const fitting = useMemo(() => (formats.includes("JSON") ? "JSON" : isText(value) ? "Text" : "Hex"), [value]);
    const format = chosen ?? fitting;
    const text = useMemo(() => {
        if (format === "JSON") return json;
        return format === "Hex" ? hexDump(value.slice(0, bytesMax)) : valueText(value, bytesMax);
    }, [value, format, bytesMax]);
    if (!value) return <Empty>The value is empty.</Empty>;
    return (
        <div class="value">
            <Choice names={formats} chosen={format} choose={setChosen} />
            <pre class={format.toLowerCase()}>{text}</pre>
            {isCut && (
                <p class="note">
                    The first {size(bytesMax)} of {size(value.length)}.{" "}
                    <button onClick={() => setBytesMax(value.length)}>Show all</button>
                </p>
            )}
        </div>
    );
}

/** `lines` is absent if the comparison takes too long. */
function compare(before: Bytes, after: Bytes) {
    const isBinary = !isText(before) || !isText(after);
    const longLine = new RegExp(`^.{${DIFF_LINE_CHARACTERS_MAX + 1},}`, "gm");
    const part = new RegExp(`.{1,${DIFF_LINE_CHARACTERS_MAX}}`, "gu");
    const [from = "", to = ""] = [before, after].map((value) => {
        const text = isBinary ? hexDump(value) : (indentedJson(value) ?? valueText(value));
        return text && `${text.replace(longLine, (line) => line.match(part)?.join("\n") ?? line)}\n`;
    });
    if (!from || !to) {
        const lines = (from || to).split("\n").slice(0, -1);
        return { isBinary, lines: lines.map((line) => `${from ? "-" : "+"}${line}`), hasAllLines: true };
    }
    const patch = structuredPatch("", "", from, to, "", "", { context: 2, timeout: DIFF_TIMEOUT_MS });
    const lines = patch?.hunks.flatMap(({ lines }, index) => (index ? [" ⋯", ...lines] : lines));
    const hasAllLines = patch?.hunks.length === 1 && patch.hunks[0]?.oldLines === from.split("\n").length - 1;
    return { isBinary, lines, hasAllLines };
}

function Lines({ lines, isBinary }: { lines: string[]; isBinary: boolean }) {
    const [linesMax, setLinesMax] = useState(FIRST_DIFF_LINES);
    return (
        <>
            <pre class={isBinary ? "diff hex" : "diff"}>
                {lines.slice(0, linesMax).map((line) => (
                    <div class={DIFF_CLASSES[line.charAt(0)]}>{`${line.charAt(0)} ${line.slice(1)}`}</div>
                ))}
            </pre>
            {lines.length > linesMax && (
                <p class="note">
                    {counted(lines.length - linesMax, "more line")}.{" "}
                    <button onClick={() => setLinesMax(linesMax * 10)}>Show more</button>
                </p>
            )}
        </>
    );
}

/** Also offers each value as a whole, unless the difference shows all of both. */
export function ValueDiff({ before, after }: { before: Bytes; after: Bytes }) {
    const { isBinary, lines, hasAllLines } = useMemo(() => compare(before, after), [before, after]);
    const [chosen, setChosen] = useState("Difference");
    if (!before && !after) return <p class="note">The value is empty.</p>;
    const difference = () => {
        if (before === after) return <p class="note">The value is the same.</p>;
        if (!lines) return <p class="note">The values differ in too many lines to compare them here.</p>;
        if (!lines.length) return <p class="note">The values differ only in white space or escapes.</p>;
        return <Lines lines={lines} isBinary={isBinary} />;
    };
    if (hasAllLines && lines && lines.length <= FIRST_DIFF_LINES) return difference();
    const names = ["Difference", ...(before ? ["Before"] : []), ...(after ? ["After"] : [])];
    return (
        <div class="value">
            <Choice names={names} chosen={chosen} choose={setChosen} />
            {chosen === "Difference" ? (
                difference()
            ) : (
                <Value key={chosen} value={chosen === "Before" ? before : after} />
            )}
        </div>
    );
}
