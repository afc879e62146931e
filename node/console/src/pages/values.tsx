// Shows values and their differences. The output is limited, since a value can have megabytes.

import { structuredPatch } from "diff";
import { useMemo, useState } from "preact/hooks";
import { type Bytes, hexDump, indentedJson, isText, valueText } from "../bytes";
import { counted, size } from "../format";
import { Empty } from "../parts";

const VALUE_BYTES_MAX = 64 * 1024;
const DIFF_LINES_MAX = 200;
/** Longer lines are split, so that a diff shows the part that has changed. */
const DIFF_LINE_CHARACTERS_MAX = 400;
const DIFF_TIMEOUT_MS = 100;
const DIFF_CLASSES: Record<string, string> = { "+": "good", "-": "bad" };

export const ValuesButton = ({ isShown, setShown }: { isShown: boolean; setShown: (isShown: boolean) => void }) => (
    <button class="end" onClick={() => setShown(!isShown)}>
        {isShown ? "Hide values" : "Show values"}
    </button>
);

export function Value({ value }: { value: Bytes }) {
    const json = useMemo(() => indentedJson(value), [value]);
    const [chosen, setChosen] = useState<string>();
    const isCut = value.length > VALUE_BYTES_MAX;
    const formats = ["Text", ...(json && !isCut ? ["JSON"] : []), "Hex"];
    const fitting = useMemo(() => (formats.includes("JSON") ? "JSON" : isText(value) ? "Text" : "Hex"), [value]);
    const format = chosen ?? fitting;
    const text = useMemo(() => {
        if (format === "JSON") return json;
        return format === "Hex" ? hexDump(value.slice(0, VALUE_BYTES_MAX)) : valueText(value, VALUE_BYTES_MAX);
    }, [value, format]);
    if (!value) return <Empty>The value is empty.</Empty>;
    return (
        <div class="value">
            <span class="tabs">
                {formats.map((name) => (
                    <button aria-current={name === format} onClick={() => setChosen(name)}>
                        {name}
                    </button>
                ))}
            </span>
            <pre class={format === "Hex" ? "hex" : undefined}>{text}</pre>
            {isCut && (
                <p class="note">
                    The first {size(VALUE_BYTES_MAX)} of {size(value.length)}. <code>holdfastctl get</code> prints all.
                </p>
            )}
        </div>
    );
}

/** Absent if the comparison takes too long. */
function diffLines(before: Bytes, after: Bytes, isBinary: boolean) {
    const longLine = new RegExp(`^.{${DIFF_LINE_CHARACTERS_MAX + 1},}`, "gm");
    const part = new RegExp(`.{1,${DIFF_LINE_CHARACTERS_MAX}}`, "gu");
    const [from = "", to = ""] = [before, after].map((value) => {
        const text = isBinary ? hexDump(value) : (indentedJson(value) ?? valueText(value));
        return text && `${text.replace(longLine, (line) => line.match(part)?.join("\n") ?? line)}\n`;
    });
    const patch = structuredPatch("", "", from, to, "", "", { context: 2, timeout: DIFF_TIMEOUT_MS });
    return patch?.hunks.flatMap(({ lines }, index) => (index ? [" ⋯", ...lines] : lines));
}

export function ValueDiff({ before, after }: { before: Bytes; after: Bytes }) {
    const { isBinary, lines } = useMemo(() => {
        const isBinary = !isText(before) || !isText(after);
        return { isBinary, lines: diffLines(before, after, isBinary) };
    }, [before, after]);
    if (before === after) return <p class="note">{after ? "The value is the same." : "The value is empty."}</p>;
    if (!lines) return <p class="note">The values differ in too many lines to compare them here.</p>;
    if (!lines.length) return <p class="note">The values differ only in white space or escapes.</p>;
    return (
        <pre class={isBinary ? "diff hex" : "diff"}>
            {lines.slice(0, DIFF_LINES_MAX).map((line) => (
                <div class={DIFF_CLASSES[line.charAt(0)]}>{`${line.charAt(0)} ${line.slice(1)}`}</div>
            ))}
            {lines.length > DIFF_LINES_MAX && <div>{`  ⋯ ${counted(lines.length - DIFF_LINES_MAX, "more line")}`}</div>}
        </pre>
    );
}
