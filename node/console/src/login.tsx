import { useState } from "preact/hooks";
import { type ApiError, logIn } from "./api";

export function Login({ onLogin }: { onLogin: () => void }) {
    const [error, setError] = useState("");
    const submit = (event: SubmitEvent) => {
        event.preventDefault();
        const form = new FormData(event.currentTarget as HTMLFormElement);
        logIn(String(form.get("name")), String(form.get("password"))).then(onLogin, (error: ApiError) =>
            setError(error.message),
        );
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
            {error && <p role="alert">{error}</p>}
        </form>
    );
}
