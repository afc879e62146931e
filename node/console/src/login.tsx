import { useState } from "preact/hooks";
import { type ApiError, logIn } from "./api";
import { DocLink } from "./parts";

const NO_LEADER = "The cluster has no leader, so only users with the role root can log in.";

function explain(error: ApiError, hasLeader: boolean) {
    if (!error.isUnavailable) return error.message;
    return hasLeader ? `The member could not check the password; try again (${error.message}).` : NO_LEADER;
}

export function Login({ hasLeader, onLogin }: { hasLeader: boolean; onLogin: () => void }) {
    const [error, setError] = useState<ApiError>();
    const submit = (event: SubmitEvent) => {
        event.preventDefault();
        const form = new FormData(event.currentTarget as HTMLFormElement);
        setError(undefined);
        logIn(String(form.get("name")), String(form.get("password"))).then(onLogin, setError);
    };
    return (
        <form class="card login" onSubmit={submit}>
            <h2>Log in</h2>
            <label>
                User <input name="name" autocomplete="username" autocapitalize="none" required />
            </label>
            <label>
                Password <input name="password" type="password" autocomplete="current-password" required />
            </label>
            <button>Log in</button>
            {error && <p role="alert">{explain(error, hasLeader)}</p>}
            {!hasLeader && (
                <p class="note">
                    {!error?.isUnavailable && NO_LEADER} See the{" "}
                    <DocLink doc="docs/runbooks/quorum-loss.md">runbook</DocLink>.
                </p>
            )}
        </form>
    );
}
