// What `holdfastctl locks` and `lease list` print.

import { useState } from "preact/hooks";
import type { Int64 } from "../api";
import { fromBase64, fromText, nameText, toText } from "../bytes";
import { age, count, counted, duration, leaseId, number } from "../format";
import type { Lease, Leases, LockKey, LockQueue, Locks } from "../inspect";
import {
    Ago,
    Answer,
    Badge,
    type Column,
    Commands,
    DocLink,
    Empty,
    Facts,
    KeyLink,
    Pages,
    Section,
    Table,
    Who,
} from "../parts";
import { usePoll } from "../poll";
import { go, link, type Params } from "../route";
import { DENIED } from "./prefix";
import { ValuesButton } from "./values";

const INTERVAL_MS = 5000;
const LOCKS_MAX = 100;
const PAGE_LEASES = 25;

const ageOf = ({ author, age_ms }: LockKey) => (author ? age(number(age_ms)) : "unknown");

function remaining(seconds?: Int64) {
    if (seconds === undefined) return "unknown";
    return number(seconds) > 0 ? duration(number(seconds) * 1000) : "0 s";
}

const LeaseLink = ({ id }: { id: Int64 }) => (
    <a class="name" href={link("locks", { lease: id })}>
        {leaseId(id)}
    </a>
);

const WAITER_COLUMNS: Column<LockKey>[] = [
    { title: "Waiter", cell: (waiter) => <Who author={waiter.author} /> },
    { title: "Waits for", cell: ageOf },
    { title: "Token", cell: (waiter) => waiter.token },
    { title: "Lease", class: "minor", cell: ({ lease }) => lease && <LeaseLink id={lease} /> },
];

function Lock({ lock, isShown }: { lock: LockQueue; isShown: boolean }) {
    const { holder, waiters = [], is_election } = lock;
    const waiterCount = number(lock.waiter_count);
    const facts = {
        [lock.is_holder_foreign ? "Blocking key by" : "Holder"]: <Who author={holder.author} />,
        Age: ageOf(holder),
        Token: holder.token,
        Lease: holder.lease ? <LeaseLink id={holder.lease} /> : "none",
        "Expires in": holder.lease ? remaining(holder.remaining_s) : "never",
        ...(is_election && isShown && { Value: <span class="name">{nameText(fromBase64(holder.value))}</span> }),
    };
    return (
        <li class="lock">
            <div class="row">
                <strong class="name">{nameText(fromBase64(lock.name))}</strong>
                <Badge tone="plain">{is_election ? "election" : "lock"}</Badge>
                {waiterCount > 0 && <Badge tone={is_election ? "plain" : "warn"}>{count(waiterCount)} waiting</Badge>}
            </div>
            <Facts facts={facts} />
            {lock.is_holder_foreign && (
                <p class="note">
                    Blocked by <KeyLink name={fromBase64(holder.key)} />, which is not a key of this lock.
                </p>
            )}
            <details>
                <summary class="note">{waiterCount ? "Waiters, and how to release it" : "How to release it"}</summary>
                {waiterCount > 0 && <Table rows={waiters} columns={WAITER_COLUMNS} empty="" />}
                {waiterCount > waiters.length && (
                    <p class="note">And {counted(waiterCount - waiters.length, "more waiter")}.</p>
                )}
                <p class="note">
                    {lock.is_holder_foreign ? "Move that key away. Read" : "Stop the holder first, and read"} the{" "}
                    <DocLink doc="docs/runbooks/stuck-lock.md">runbook</DocLink>.{" "}
                    {holder.lease && !lock.is_holder_foreign && (
                        <>
                            This deletes all keys of its lease:{" "}
                            <code>holdfastctl lease revoke {leaseId(holder.lease)}</code>
                        </>
                    )}
                </p>
            </details>
        </li>
    );
}

const LeaseKeys = ({ lease: { keys = [], key_count } }: { lease: Lease }) => (
    <ul>
        {keys.map((key) => (
            <li>
                <KeyLink name={fromBase64(key)} />
            </li>
        ))}
        {number(key_count) > keys.length && <li class="note">and {count(number(key_count) - keys.length)} more</li>}
        {!keys.length && <li class="note">none</li>}
    </ul>
);

const LEASE_COLUMNS: Column<Lease>[] = [
    { title: "Lease", cell: ({ id }) => <LeaseLink id={id} /> },
    { title: "Owner", class: "double", cell: ({ owner }) => <Who author={owner} /> },
    { title: "Granted", class: "number minor", cell: ({ owner }) => <Ago author={owner} /> },
    { title: "TTL", class: "number minor", cell: ({ granted_s }) => remaining(granted_s) },
    { title: "Expires in", class: "number", cell: ({ remaining_s }) => remaining(remaining_s) },
    { title: "Keys", class: "wide", cell: (lease) => <LeaseKeys lease={lease} /> },
];

function OneLease({ id }: { id: Int64 }) {
    const leases = usePoll<Leases>("holdfast/leases", INTERVAL_MS, { start_id: id, limit: 1, serializable: true });
    const rows = leases.answer?.leases?.filter((lease) => lease.id === id);
    const empty = "This lease has ended, or your roles do not allow you to read its keys.";
    return (
        <>
            <Section id="leases" title={`Lease ${leaseId(id)}`}>
                <Answer of={leases}>{() => <Table rows={rows} columns={LEASE_COLUMNS} empty={empty} />}</Answer>
            </Section>
            {rows?.[0] && (
                <Commands commands={{ "Revoke it, and delete its keys": `holdfastctl lease revoke ${leaseId(id)}` }} />
            )}
        </>
    );
}

function AllLeases({ params: { prefix, start } }: { params: Params }) {
    const request = { start_id: start, limit: PAGE_LEASES, serializable: true };
    const leases = usePoll<Leases>("holdfast/leases", INTERVAL_MS, request);
    return (
        <Section id="leases" title="Leases">
            <Answer of={leases} denied={DENIED}>
                {({ leases, next_id }) => (
                    <>
                        <Table rows={leases} columns={LEASE_COLUMNS} empty="There are no leases that you may see." />
                        <Pages
                            first={start && link("locks", { prefix })}
                            next={next_id && link("locks", { prefix, start: next_id })}
                        />
                    </>
                )}
            </Answer>
        </Section>
    );
}

function AllLocks({ prefix }: { prefix: string }) {
    const [isShown, setShown] = useState(false);
    const request = { prefix: btoa(prefix), limit: LOCKS_MAX, keys_only: !isShown, serializable: true };
    const locks = usePoll<Locks>("holdfast/locks", INTERVAL_MS, request);
    const filter = (event: SubmitEvent) => {
        event.preventDefault();
        const typed = String(new FormData(event.currentTarget as HTMLFormElement).get("prefix"));
        go(link("locks", { prefix: fromText(typed) }));
    };
    const label = "Names that begin with";
    const controls = (
        <div class="row">
            <form onSubmit={filter}>
                <input
                    key={prefix}
                    name="prefix"
                    defaultValue={toText(prefix)}
                    aria-label={label}
                    placeholder={label}
                />
            </form>
            {locks.answer?.locks?.some((lock) => lock.is_election) && (
                <ValuesButton isShown={isShown} setShown={setShown} />
            )}
        </div>
    );
    return (
        <Section id="locks" title="Locks and elections" controls={controls}>
            <Answer of={locks} denied={DENIED}>
                {({ locks, more }) => (
                    <>
                        <ul class="list">
                            {locks?.map((lock) => (
                                <Lock key={lock.name} lock={lock} isShown={isShown} />
                            ))}
                        </ul>
                        {!locks && <Empty>No lock that you may see is held.</Empty>}
                        {more && <p class="note footer">There are more. Enter the start of a name to find them.</p>}
                    </>
                )}
            </Answer>
        </Section>
    );
}

export function LocksPage({ params }: { params: Params }) {
    if (params.lease && /^-?\d+$/.test(params.lease)) return <OneLease id={params.lease} />;
    return (
        <>
            <AllLocks prefix={params.prefix ?? ""} />
            <AllLeases params={params} />
        </>
    );
}
