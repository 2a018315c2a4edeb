import { useState } from "preact/hooks";
import { errorText } from "@/api/client";
import { rpc } from "@/api/rpc";
import { can } from "@/api/session";
import { type Live, live, names } from "@/api/store";
import { MachineState } from "@/gen/argon/v1/machine_pb";
import { type Action, commandLine } from "@/lib/action";
import { cores, count, duration, pairs } from "@/lib/format";
import { resourcePath, writing } from "@/lib/kind";
import { currentProject, href, navigate, param } from "@/lib/router";
import {
  machineAddresses,
  machineMenu,
  machineState,
  powerActions,
  removeMachine,
  restartMachine,
  startMachine,
  stopMachine,
} from "@/pages/machines/actions";
import { importMachine } from "@/pages/machines/create";
import { machines } from "@/pages/machines/form";
import { Buttons } from "@/ui/actions";
import { useUsage } from "@/ui/charts";
import { col } from "@/ui/columns";
import { Notices, ParamSelect } from "@/ui/display";
import { Page } from "@/ui/layout";
import { List, type TableProps } from "@/ui/table";

const maxNamed = 20;

/** Applies an action to each machine in turn, and reports the machines for which it failed. */
function bulk(machines: Live<"machine">[], single: (m: Live<"machine">) => Action, danger?: string): Action {
  const { label, method, project, fields, command } = single(machines[0]); // The other parts concern only one machine.
  return {
    label,
    method,
    project,
    fields,
    command,
    title: `${label} ${count(machines.length, "machine")}`,
    danger,
    description:
      names(machines.slice(0, maxNamed)).join(", ") +
      (machines.length > maxNamed ? ` and ${machines.length - maxNamed} more` : ""),
    script: (v) => machines.map((m) => commandLine(single(m), { ...v, project: m.project })).join("\n"),
    async run(v, submission) {
      const failures: string[] = [];
      for (const [i, m] of machines.entries()) {
        submission.onProgress(`${i + 1} of ${machines.length}`);
        await single(m)
          .run({ ...v, project: m.project }, submission)
          .catch((error) => failures.push(`${m.name}: ${errorText(error)}`));
      }
      return (
        failures.length > 0 && (
          <>
            <p>
              {machines.length - failures.length} of {machines.length} succeeded.
            </p>
            <Notices tone="bad" items={failures} />
          </>
        )
      );
    },
  };
}

/** Returns the vCPUs and memory that a machine has now. The spec may apply only after a restart. */
const currentSize = ({ record, status }: Live<"machine">) =>
  (status.pendingRestart.length > 0 && status.activeHardware) || record.spec;

const isRunning = (m: Live<"machine">) => m.status.state === MachineState.RUNNING && !m.status.serverLost;

export function useMachineColumns(): TableProps<Live<"machine">>["columns"] {
  const usage = useUsage({});
  const sample = (m: Live<"machine">) => (isRunning(m) ? usage.get(m.id) : undefined);
  const since = (m: Live<"machine">) => (isRunning(m) ? m.status.since?.seconds : undefined);
  return [
    col.name((m) => resourcePath("machine", m)),
    col.state((m) => machineState(m.record)),
    col.project(),
    col.server((m) => m.status.serverName),
    { ...col.meter("vCPUs", (m) => [sample(m)?.cpuCores, currentSize(m)?.cpus], cores), width: 105 },
    col.meter("Memory", (m) => [sample(m)?.memoryBytes, currentSize(m)?.memoryBytes]),
    {
      title: "Uptime",
      width: 80,
      value: (m) => since(m) && -since(m)!,
      cell: (m) => since(m) && duration(Date.now() / 1000 - Number(since(m))),
    },
    {
      title: "Address",
      width: 130,
      value: (m) => machineAddresses(m.record).join(" "),
      cell: (m) => machineAddresses(m.record)[0],
    },
    col.tags("Labels", (m) => pairs(m.meta.labels)),
  ];
}

function Toolbar({ selected }: { selected: Live<"machine">[] }) {
  return (
    <>
      <ParamSelect
        name="state"
        label="State"
        options={[["", "All states"], "running", "stopped", "suspended", "pending", "migrating", "paused", "failed"]}
      />
      <ParamSelect name="server" label="Server" options={[["", "All servers"], ...names(live.server.all)]} />
      <div class="row end">
        {selected.length ? (
          <>
            <span class="muted">{selected.length} selected</span>
            <Buttons
              actions={[
                bulk(selected, startMachine),
                bulk(selected, stopMachine),
                bulk(selected, restartMachine),
                bulk(
                  selected,
                  removeMachine,
                  "All data on the disks that were created with these machines is lost, unless you keep the disks.",
                ),
              ]}
            />
          </>
        ) : (
          <>
            <Buttons actions={[importMachine()]} />
            <button
              class="primary"
              disabled={!can(writing("machine", rpc.resource.createResource), currentProject.value)}
              onClick={() => navigate(href("/machines/new"))}
            >
              Create machine
            </button>
          </>
        )}
      </div>
    </>
  );
}

export function MachinesPage() {
  const [keys, set] = useState(new Set<string>());
  const [state, server] = [param("state"), param("server")];
  const rows = live.machine.visible.filter(
    (m) => (!state || machineState(m.record) === state) && (!server || m.status.serverName === server),
  );
  return (
    <Page title="Machines">
      <List
        label="machines"
        rows={rows}
        columns={useMachineColumns()}
        selection={{ keys, set }}
        menu={(m) => [...powerActions(m), machines.edit(m.record), ...machineMenu(m)]}
        toolbar={(matching) => <Toolbar selected={matching.filter((m) => keys.has(m.id))} />}
      />
    </Page>
  );
}
