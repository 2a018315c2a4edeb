import { useState } from "preact/hooks";
import { backOff, errorText } from "@/api/client";
import { type Live, syncCount } from "@/api/store";
import { useAbortable } from "@/lib/hooks";

/**
 * Keeps a connection to a machine open across restarts, migrations and failovers, and returns its status.
 * The promise of connect must settle when the connection ends.
 */
export function useMachineConnection(
  machine: Live<"machine">,
  connect: (signal: AbortSignal, onOpen: () => void) => Promise<void>,
): string {
  const [status, setStatus] = useState("Connecting…");
  const { assignedServerId: serverId, assignedEpoch: epoch } = machine.status;
  useAbortable(
    async (abort) => {
      // Every attempt is audited, so repeated failures are retried less and less often.
      for (let failures = 0; serverId && !abort.aborted; failures++) {
        const attempt = new AbortController();
        const onOpen = () => {
          failures = 0;
          setStatus("Connected");
        };
        const reason = await connect(AbortSignal.any([abort, attempt.signal]), onOpen).then(
          () => "connection closed",
          errorText,
        );
        attempt.abort();
        if (!abort.aborted) setStatus(`Reconnecting: ${reason}`);
        for (let i = 0; i <= Math.min(failures, 30); i++) await backOff(abort);
      }
    },
    [machine.id, serverId, epoch, syncCount.value],
  );
  return serverId ? status : "The machine is not running.";
}
