import { fromJson } from "@bufbuild/protobuf";
import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { type Live, type Named } from "@/api/store";
import { CloudInitSchema, DesiredState, type Machine, MachineState } from "@/gen/argon/v1/machine_pb";
import { action, type Action, type Actions, type Field, nameField, on, type Values } from "@/lib/action";
import { download } from "@/lib/download";
import { bytes, enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { updateAction } from "@/lib/resource";
import { leavesOf, toJsonObject } from "@/lib/schema";
import { loadSources, schemaFields } from "@/lib/schema-form";
import { backUp } from "@/pages/backups/actions";
import { volumesOf } from "@/pages/machines/devices";
import { machines } from "@/pages/machines/form";
import { Bullets, Failure, Notices } from "@/ui/display";

export function machineState(machine?: Machine): string {
  if (machine?.status?.desired === DesiredState.REMOVED) return "removing";
  if (machine?.spec?.template) return "template";
  if (machine?.status?.migration) return "migrating";
  if (machine?.status?.state === MachineState.RUNNING && machine.status.unhealthy) return "unhealthy";
  return enumName(
    MachineState,
    machine?.status?.state ||
      (machine?.status?.desired === DesiredState.RUNNING ? MachineState.PENDING : MachineState.STOPPED),
  );
}

export const isSystemContainer = (m: Live<"machine">) => !!m.record.spec?.container?.system;

export function machineAddresses(machine?: Machine): string[] {
  return [
    ...new Set([
      ...(machine?.spec?.networks.flatMap((nic) => nic.addresses) ?? []),
      ...(machine?.status?.guest?.addresses ?? []),
    ]),
  ];
}

const forceField: Field = {
  label: "Power off immediately",
  type: "checkbox",
  flag: "force",
  hint: "Unsaved data in the guest is lost.",
};
const powerFields = (m: Named) => ({
  description: "The guest is asked to shut down. If it has not stopped after its stop timeout, it is powered off.",
  fields: { force: forceField },
  request: (v: Values) => ({ name: m.name, force: !!v.force }),
});

export const startMachine = (m: Named) =>
  action(rpc.machine.startMachine, { ...on(m, "Start", "machine start"), immediate: true });
export const stopMachine = (m: Named) =>
  action(rpc.machine.stopMachine, { ...on(m, "Stop", "machine stop"), ...powerFields(m) });
export const restartMachine = (m: Named) =>
  action(rpc.machine.restartMachine, { ...on(m, "Restart", "machine restart"), ...powerFields(m) });

export function removeMachine(m: Live<"machine">) {
  const owned = volumesOf(m).filter((v) => v.status.ownerMachineId === m.id);
  const disks = (
    <>
      All data on these disks is lost, unless you keep them:
      <Bullets items={owned.map((v) => `${v.name} (${bytes(v.status.sizeBytes)})`)} />
    </>
  );
  return machines.remove(m.record, owned.length ? disks : "The machine's configuration and addresses are lost.", {
    description: "A running machine must be powered off. Disks that were attached after its creation are kept.",
    fields: { force: forceField, keep: { label: "Keep the disks", type: "checkbox", flag: "keep-volumes" } },
    request: (v, { acceptedLosses }) => ({ name: m.name, force: !!v.force, keepVolumes: !!v.keep, acceptedLosses }),
  });
}

function MigrationTargets({ machine, value, set }: { machine: Named; value: string; set(server: string): void }) {
  const { data, error } = useQuery(
    rpc.machine.listMigrationTargets,
    { name: machine.name },
    { project: machine.project, refreshMs: 3000 },
  );
  const option = (server: string, note: string, disabled = false) => (
    <label key={server} class="chip">
      <input type="radio" name="target" checked={value === server} disabled={disabled} onChange={() => set(server)} />
      {server || "Automatic"} <small class="end">{note}</small>
    </label>
  );
  return (
    <>
      {option("", "The cluster chooses")}
      {data?.targets.map((t) =>
        option(
          t.server,
          t.obstacle || `${t.preferred ? "Best fit" : "Fits"}${t.zone && `, zone ${t.zone}`}`,
          !!t.obstacle,
        ),
      )}
      <Failure error={error} />
    </>
  );
}

const migrate = (m: Named) =>
  action(rpc.machine.migrateMachine, {
    ...on(m, "Migrate", "machine migrate"),
    description: "The machine keeps running while its memory is copied.",
    fields: {
      to: {
        label: "Target server",
        flag: "to",
        render: (value, set) => <MigrationTargets machine={m} value={value} set={set} />,
      },
    },
    request: (v) => ({ name: m.name, toServer: v.to }),
  });

function setCloudInit(m: Live<"machine">): Action {
  const leaves = leavesOf(CloudInitSchema);
  const base = action(rpc.machine.setCloudInit, {
    ...on(m, "Set cloud-init data", "machine cloud-init"),
    danger:
      "This replaces all cloud-init data, including keys and user data, which cannot be shown. It applies at the next start.",
    request: (v) => ({
      name: m.name,
      cloudInit: leaves.some(({ path }) => v[path]) ? fromJson(CloudInitSchema, toJsonObject(leaves, v)) : undefined,
    }),
  });
  const design = {
    user: { flag: "user" },
    sshKeys: { label: "SSH public keys", flag: "ssh-key" },
    passwordHash: { flag: "password-hash" },
    userData: { flag: "user-data" },
    networkConfig: { flag: "network-config" },
  };
  const current = { user: m.status.cloudInit?.user ?? "" };
  return {
    ...base,
    load: async () => ({ ...base, fields: schemaFields(leaves, current, design, await loadSources(CloudInitSchema)) }),
  };
}

const exportMachine = ({ name, project }: Named): Action => ({
  ...on({ name, project }, "Export", "machine export"),
  method: rpc.machine.exportMachine,
  fields: {
    format: {
      label: "Format",
      required: true,
      options: [
        ["ova", "OVA with all disks"],
        ["qcow2", "qcow2, for one disk"],
      ],
    },
  },
  command: (v) => ["machine", "export", name, `${name}.${v.format}`],
  async run({ format }, { onProgress }) {
    const open = (signal: AbortSignal) => stream(rpc.machine.exportMachine, { name, format }, { project, signal });
    const warnings = await download(`${name}.${format}`, open, onProgress);
    return warnings.length ? <Notices items={warnings} /> : undefined;
  },
});

function convertTemplate(m: Live<"machine">) {
  const template = !m.record.spec?.template;
  return updateAction("machine", {
    ...on(m, template ? "Convert to template" : "Convert to machine", `machine set --template=${template}`),
    description: "A template can be cloned but not started.",
    request: () => ({ name: m.name, spec: { template }, paths: ["template"] }),
  });
}

const copy = (m: Named) =>
  action(rpc.machine.copyMachine, {
    ...on(m, "Clone", "machine clone"),
    fields: { name: nameField, linked: { label: "Linked clone", type: "checkbox", flag: "linked" } },
    command: (v) => ["machine", "clone", m.name, v.name || "NAME"],
    request: (v) => ({ name: m.name, copy: v.name, linked: !!v.linked }),
    done: ({ notes }, v) => (
      <>
        Machine {v.name} was created.
        <Bullets items={notes} />
      </>
    ),
  });

const unpause = (m: Named) =>
  action(rpc.machine.unpauseMachine, { ...on(m, "Unpause", "machine unpause"), immediate: true });

export function powerActions(m: Live<"machine">): Actions {
  if (m.record.spec?.template) return [copy(m)];
  if (m.status.migration)
    return [
      action(rpc.machine.cancelMigration, {
        ...on(m, "Cancel migration", "machine migrate --cancel"),
        immediate: true,
      }),
    ];
  switch (m.status.desired) {
    case DesiredState.RUNNING:
      return [m.status.paused && unpause(m), stopMachine(m), restartMachine(m), !isSystemContainer(m) && migrate(m)];
    case DesiredState.SUSPENDED:
      return [action(rpc.machine.resumeMachine, { ...on(m, "Resume", "machine resume"), immediate: true })];
    default:
      return [["running", "unhealthy", "stopping"].includes(machineState(m.record)) && stopMachine(m), startMachine(m)];
  }
}

export function machineMenu(m: Live<"machine">): Actions {
  const vm = !isSystemContainer(m);
  const stopped = ["stopped", "template"].includes(machineState(m.record));
  const running = vm && machineState(m.record) === "running";
  return [
    machines.rename(m.record),
    vm && setCloudInit(m),
    backUp("machine", m, { running }),
    !m.record.spec?.template && copy(m),
    stopped && convertTemplate(m),
    stopped && vm && exportMachine(m),
    running && action(rpc.machine.pauseMachine, { ...on(m, "Pause", "machine pause"), immediate: true }),
    running &&
      action(rpc.machine.suspendMachine, {
        ...on(m, "Suspend", "machine suspend"),
        description: "The machine's memory is saved and freed.",
      }),
    running &&
      action(rpc.machine.resetMachine, {
        ...on(m, "Reset", "machine reset"),
        danger: "The guest reboots without shutting down. Unsaved data is lost.",
      }),
    removeMachine(m),
  ];
}
