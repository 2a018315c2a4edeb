import { render } from "preact";
import { errorText, sessionEnded } from "@/api/client";
import { identity, startSession } from "@/api/session";
import { startRouter } from "@/lib/router";
import { LoginForm, LoginPage } from "@/pages/login";
import { Shell } from "@/shell";
import { ActionDialog } from "@/ui/actions";
import { Dialog } from "@/ui/dialog";
import { Toasts } from "@/ui/toast";
import "./styles/base.css";
import "./styles/layout.css";
import "./styles/components.css";

function Root({ loginError }: { loginError?: string }) {
  if (!identity.value) return <LoginPage error={loginError} />;
  return (
    <>
      <Shell />
      <ActionDialog />
      {sessionEnded.value && (
        <Dialog title="Your session has ended">
          <LoginForm hint="Log in again to continue. Your input is kept." />
        </Dialog>
      )}
      <Toasts />
    </>
  );
}

startRouter();
void startSession()
  .then(() => undefined, errorText)
  .then((error) => render(<Root loginError={error} />, document.getElementById("root")!));
