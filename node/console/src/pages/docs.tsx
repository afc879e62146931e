// Shows a page of docs/, which the member has as Markdown. Its tokens become elements, so no HTML is ever parsed.

import { Lexer, type MarkedToken, type Token } from "marked";
import { type ComponentChildren, h } from "preact";
import { useEffect, useMemo } from "preact/hooks";
import { ApiError } from "../api";
import { Answer } from "../parts";
import { useAnswer } from "../poll";

/** The folders that node/build.rs embeds. */
const PATH = /^docs\/(operate|reference|runbooks|start)\/[\w-]+\.md$/;
const TIMEOUT_MS = 7000;

/** As GitHub and mdBook make it. */
const anchorOf = (heading: string) =>
    heading
        .toLowerCase()
        .replace(/[^\p{L}\p{N}_ -]/gu, "")
        .replaceAll(" ", "-");

/** Absent for a file that the member does not have. */
function target(href: string, path: string) {
    if (href.startsWith("https://")) return href;
    const { pathname, hash } = new URL(href, `file:///${path}`);
    return PATH.test(pathname.slice(1)) ? `#${pathname}${hash}` : undefined;
}

function element(token: MarkedToken, path: string): ComponentChildren {
    const inner = "tokens" in token && token.tokens ? elements(token.tokens, path) : undefined;
    switch (token.type) {
        case "heading":
            return h(`h${Math.min(6, token.depth + 1)}`, { id: `doc-${anchorOf(token.text)}` }, inner);
        case "paragraph":
            return <p>{inner}</p>;
        case "strong":
        case "em":
        case "blockquote":
            return h(token.type, null, inner);
        case "code":
            return <pre>{token.text}</pre>;
        case "codespan":
            return <code>{token.text}</code>;
        case "link": {
            const href = target(token.href, path);
            return href ? (
                <a href={href} rel="noreferrer">
                    {inner}
                </a>
            ) : (
                inner
            );
        }
        case "list": {
            const items = token.items.map((item) => <li>{elements(item.tokens, path)}</li>);
            return token.ordered ? <ol start={Number(token.start)}>{items}</ol> : <ul>{items}</ul>;
        }
        case "table": {
            const rows = [token.header, ...token.rows].map((cells, index) => (
                <tr>{cells.map((cell) => h(index ? "td" : "th", null, elements(cell.tokens, path)))}</tr>
            ));
            return (
                <table>
                    <tbody>{rows}</tbody>
                </table>
            );
        }
        case "html":
            return token.text.startsWith("<!--") ? null : token.text;
        case "text":
        case "escape":
            return inner ?? token.text;
        default:
            return null;
    }
}

const elements = (tokens: Token[], path: string) => tokens.map((token) => element(token as MarkedToken, path));

async function loadMarkdown(path: string) {
    const response = PATH.test(path) && (await fetch(`console/${path}`, { signal: AbortSignal.timeout(TIMEOUT_MS) }));
    if (!response || !response.ok) throw new ApiError(`this member has no page ${path}`);
    return response.text();
}

export function DocPage({ path, anchor }: { path: string; anchor: string }) {
    const markdown = useAnswer(path, () => loadMarkdown(path));
    const content = useMemo(() => elements(Lexer.lex(markdown.answer ?? ""), path), [markdown.answer]);
    useEffect(() => void document.getElementById(`doc-${anchor}`)?.scrollIntoView(), [content, anchor]);
    return (
        <article class="card doc">
            <Answer of={markdown}>{() => content}</Answer>
        </article>
    );
}
