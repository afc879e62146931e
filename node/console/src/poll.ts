import { createContext } from "preact";
import { useContext, useEffect, useState } from "preact/hooks";
import { type ApiError, call } from "./api";

export interface Polled<Answer> {
    /** The last answer, which is outdated if there is an error. */
    answer?: Answer;
    answeredAt?: number;
    error?: ApiError;
}

/** Called when any call fails for lack of a login. */
export const OnLoginNeeded = createContext(() => {});

/** Changes whenever the reader requests a page, also the current one. */
export const Visit = createContext(0);

/**
 * Runs `load` for each visit and whenever `id` changes, and cancels it when its answer is no longer needed. With an
 * interval, repeats it while the page is visible. Each call waits for the one before, so a slow member gets fewer.
 */
export function useAnswer<Answer>(id: unknown, load: (signal: AbortSignal) => Promise<Answer>, intervalMs?: number) {
    const key = JSON.stringify([id, useContext(Visit)]);
    const [polled, setPolled] = useState<Polled<Answer> & { key?: string }>({});
    const onLoginNeeded = useContext(OnLoginNeeded);
    useEffect(() => {
        const controller = new AbortController();
        const { signal } = controller;
        void (async () => {
            let last: Polled<Answer> = {};
            while (!signal.aborted) {
                last = await load(signal).then(
                    (answer) => ({ answer, answeredAt: Date.now() }),
                    (error: ApiError) => ({ ...last, error }),
                );
                if (signal.aborted) return;
                setPolled({ ...last, key });
                if (last.error?.needsLogin) onLoginNeeded();
                if (!intervalMs) return;
                await new Promise((resolve) => setTimeout(resolve, intervalMs));
                if (document.hidden)
                    await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
            }
        })();
        return () => controller.abort();
    }, [key, intervalMs]);
    return (polled.key === key ? polled : {}) as Polled<Answer>;
}

export const usePoll = <Answer>(path: string, intervalMs: number, request: object = {}) =>
    useAnswer([path, request], (signal) => call<Answer>(path, request, { signal }), intervalMs);

/** For calls that are too costly to repeat, and may take long. */
const SCAN_TIMEOUT_MS = 120_000;

export const scan = <Answer>(path: string, request: object, signal: AbortSignal) =>
    call<Answer>(path, request, { signal, timeoutMs: SCAN_TIMEOUT_MS });

export const useScan = <Answer>(path: string, request: object = {}) =>
    useAnswer([path, request], (signal) => scan<Answer>(path, request, signal));
