import { useEffect, useRef, useState } from "preact/hooks";
import { call, errorText } from "@/api/client";
import { rpc } from "@/api/rpc";
import { beginOidcLogin, identity, logIn, userName } from "@/api/session";
import { type GetLoginOptionsResponse } from "@/gen/argon/v1/auth_service_pb";
import { type Values } from "@/lib/action";
import { Failure } from "@/ui/display";
import logo from "@/logo.svg";

/** Logs in through the identity provider. An open page stays as it is, and gets the session from a new tab. */
function logInWithProvider() {
  if (identity.value) window.open("/", "_blank", "noopener");
  else return beginOidcLogin();
}

export function LoginForm({ hint, error: initialError }: { hint?: string; error?: string }) {
  const [options, setOptions] = useState<GetLoginOptionsResponse>();
  const [error, setError] = useState(initialError);
  const [needsCode, setNeedsCode] = useState(false);
  const [busy, setBusy] = useState(false);
  const codeInput = useRef<HTMLInputElement>(null);
  const fail = (error: unknown) => setError(errorText(error));
  useEffect(() => void call(rpc.auth.getLoginOptions, {}).then(setOptions, fail), []);
  useEffect(() => codeInput.current?.focus(), [needsCode]);

  function submit(event: Event) {
    event.preventDefault();
    const { user, password, totpCode } = Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Values;
    setBusy(true);
    setError(undefined);
    void logIn({ case: "password", value: { user, password, totpCode } })
      .then((r) => setNeedsCode(r.totpRequired), fail)
      .finally(() => setBusy(false));
  }

  return (
    <form class="stack" onSubmit={submit}>
      <p class="muted">{hint ?? `Cluster ${options?.clusterName ?? "…"}`}</p>
      <label class="field">
        User
        <input name="user" required autofocus autocomplete="username" autocapitalize="off" defaultValue={userName()} />
      </label>
      <label class="field">
        Password
        <input name="password" type="password" required autocomplete="current-password" />
      </label>
      {needsCode && (
        <label class="field">
          Authenticator code
          <input ref={codeInput} name="totpCode" required inputMode="numeric" autocomplete="one-time-code" />
        </label>
      )}
      <Failure error={error} />
      <button class="primary" disabled={busy}>
        Log in
      </button>
      {options?.oidc && (
        <button type="button" onClick={() => logInWithProvider()?.catch(fail)}>
          Use single sign-on
        </button>
      )}
      <small>
        No password? Run <code>argon web</code> and open its link in another tab.
      </small>
    </form>
  );
}

export function LoginPage({ error }: { error?: string }) {
  return (
    <main class="login card">
      <img src={logo} alt="" />
      <h1>Log in to Argon</h1>
      <LoginForm error={error} />
    </main>
  );
}
