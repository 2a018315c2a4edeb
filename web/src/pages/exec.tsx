import { type ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { type rpc } from "@/api/rpc";
import { type Named } from "@/api/store";
import { param } from "@/lib/router";
import { Empty, lazy } from "@/ui/layout";

const Shell = lazy(async () => (await import("@/remote/terminal")).Shell);

interface Props {
  method: typeof rpc.app.execInApp;
  workload: Named;
  /** Further controls, which may set the parameter "instance". */
  children?: ComponentChildren;
}

/** Runs a command in an instance or in a system container. */
export function Exec({ method, workload, children }: Props) {
  const [command, setCommand] = useState("/bin/sh");
  const [attempt, setAttempt] = useState(0);
  const connect = (event: Event) => {
    event.preventDefault();
    setAttempt(attempt + 1);
  };
  return (
    <>
      <form class="row" onSubmit={connect}>
        {children}
        <input aria-label="Command" required value={command} onInput={(e) => setCommand(e.currentTarget.value)} />
        <button class="primary">Connect</button>
      </form>
      {attempt ? (
        <Shell
          key={attempt}
          {...{ method, workload }}
          instance={Number(param("instance"))}
          command={command.trim().split(/\s+/)}
        />
      ) : (
        <Empty>The command runs in a terminal inside the container. The audit log records the session.</Empty>
      )}
    </>
  );
}
