import { useEffect, useState } from "preact/hooks";
import { type ApiError, call } from "./api";

export interface Polled<Answer> {
    /** The last answer, which is outdated if there is an error. */
    answer?: Answer;
    answeredAt?: number;
    error?: ApiError;
}

/** Repeats a call while the page is visible. Each call waits for the one before, so a slow member gets fewer. */
export function usePoll<Answer>(path: string, intervalMs: number, request: object = {}): Polled<Answer> {
    const [polled, setPolled] = useState<Polled<Answer>>({});
    useEffect(() => {
        let isActive = true;
        void (async () => {
            while (isActive) {
                try {
                    const answer = await call<Answer>(path, request);
                    if (isActive) setPolled({ answer, answeredAt: Date.now() });
                } catch (error) {
                    if (isActive) setPolled((last) => ({ ...last, error: error as ApiError }));
                }
                await new Promise((resolve) => setTimeout(resolve, intervalMs));
                if (document.hidden)
                    await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
            }
        })();
        return () => void (isActive = false);
    }, [path, intervalMs, JSON.stringify(request)]);
    return polled;
}
