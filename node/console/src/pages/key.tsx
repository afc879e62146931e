// What `holdfastctl history` prints: the versions of a key, with their authors.

import { useState } from "preact/hooks";
import type { Topology } from "../api";
import { type Bytes, ctl, fromBase64 } from "../bytes";
import { count, leaseId, number, size, time } from "../format";
import type { History, KeyVersion } from "../inspect";
import { Ago, Answer, Badge, Commands, Empty, Facts, Pages, Section, Who } from "../parts";
import { useScan } from "../poll";
import { link, type Params } from "../route";
import { Breadcrumbs } from "./prefix";
import { Value, ValueDiff, ValuesButton } from "./values";

const PAGE_VERSIONS = 20;

const isCreation = ({ kv }: KeyVersion) => kv.version === "1";

function Current({ version, isShown }: { version: KeyVersion; isShown: boolean }) {
    const { kv, author } = version;
    if (version.is_deletion) return <Facts facts={{ Deleted: <Ago author={author} />, By: <Who author={author} /> }} />;
    const facts = {
        Size: size(version.value_bytes),
        Version: count(kv.version),
        "Created at revision": kv.create_revision,
        "Last write": <Ago author={author} />,
        By: <Who author={author} />,
        Lease: kv.lease ? <a href={link("locks", { lease: kv.lease })}>{leaseId(kv.lease)}</a> : "none",
    };
    return (
        <>
            <Facts facts={facts} />
            {isShown && <Value value={fromBase64(kv.value)} />}
        </>
    );
}

function Version({ version, previous, isShown }: { version: KeyVersion; previous?: KeyVersion; isShown: boolean }) {
    const { kv, author, is_deletion } = version;
    const value = fromBase64(kv.value);
    const content =
        previous || isCreation(version) ? (
            <ValueDiff before={fromBase64(previous?.kv.value)} after={value} />
        ) : (
            !is_deletion && <Value value={value} />
        );
    return (
        <li>
            <div class="version">
                <time>{author ? time(number(author.unix_ms)) : "–"}</time>
                <Badge tone={is_deletion ? "bad" : isCreation(version) ? "good" : "plain"}>
                    {is_deletion ? "deleted" : isCreation(version) ? "created" : "changed"}
                </Badge>
                <Who author={author} />
                <span class="note">
                    {!is_deletion && `${size(version.value_bytes)}, `}revision {kv.mod_revision}
                </span>
            </div>
            {isShown && content}
        </li>
    );
}

interface VersionsProps {
    history: History;
    params: Params;
    isShown: boolean;
    hasArchive: boolean;
}

function Versions({ history, params, isShown, hasArchive }: VersionsProps) {
    const { versions = [], more, start } = history;
    // The oldest revision is only the base of the last diff, and the next page begins with it.
    const newer = versions.filter(({ kv }) => kv.mod_revision !== versions.at(-1)?.kv.mod_revision);
    const shown = more && newer.length ? newer : versions;
    return (
        <>
            <ul class="list">
                {shown.map((version, index) => (
                    <Version version={version} previous={versions[index + 1]} isShown={isShown} />
                ))}
            </ul>
            {!versions.length && <Empty>The cluster has no version of this key.</Empty>}
            {!more && start?.compact_revision && (
                <p class="note footer">
                    History before revision {start.compact_revision} is compacted.
                    {hasArchive && " The archive may have earlier versions."}
                </p>
            )}
            <Pages
                first={params.before && link("key", { name: params.name })}
                next={more ? link("key", { ...params, before: shown.at(-1)?.kv.mod_revision }) : undefined}
            />
        </>
    );
}

function commands(name: Bytes, { start }: History, hasArchive: boolean, newest?: KeyVersion) {
    const previous = number(newest?.kv.mod_revision) - 1;
    const canUndo = newest && !isCreation(newest) && previous >= number(start?.compact_revision);
    return {
        "Write a value from a file": ctl(newest?.kv.lease ? "put --ignore-lease" : "put", name, "< new-value"),
        "Preview an undo, of all keys with this prefix":
            canUndo && ctl("restore --prefix=", name, `--to 'revision ${previous}' --dry-run`),
        "Delete the key": newest && !newest.is_deletion && ctl("del", name),
        "Read versions in the archive": hasArchive && start?.compact_revision && ctl("history", name),
    };
}

export function KeyPage({ params, topology }: { params: Params; topology: Topology }) {
    const hasArchive = !topology.history_without_archive;
    const { name = "", before } = params;
    const [isShown, setShown] = useState(false);
    const history = useScan<History>("holdfast/history", {
        key: btoa(name),
        before_revision: before,
        limit: PAGE_VERSIONS + 1,
        keys_only: !isShown,
        serializable: true,
    });
    const newest = before ? undefined : history.answer?.versions?.[0];
    return (
        <>
            <div class="heading">
                <Breadcrumbs name={name} />
                <ValuesButton isShown={isShown} setShown={setShown} />
            </div>
            {history.answer && !before && (
                <section id="current" class="card">
                    {newest ? (
                        <Current version={newest} isShown={isShown} />
                    ) : (
                        <Empty>
                            This key does not exist.{" "}
                            <a href={link("keys", { prefix: name })}>List the keys that begin with it.</a>
                        </Empty>
                    )}
                </section>
            )}
            <Section
                id="history"
                title="History"
                note={
                    history.answer &&
                    `up to revision ${before ? number(before) - 1 : history.answer.header?.revision}, newest first`
                }
            >
                <Answer of={history} denied="Your roles do not allow you to read this key.">
                    {(history) => (
                        <Versions history={history} params={params} isShown={isShown} hasArchive={hasArchive} />
                    )}
                </Answer>
            </Section>
            {history.answer && !before && <Commands commands={commands(name, history.answer, hasArchive, newest)} />}
        </>
    );
}
