import { rpc } from "@/api/rpc";
import { type Live } from "@/api/store";
import { Watchdog } from "@/gen/argon/v1/machine_pb";
import { action, on } from "@/lib/action";

const watchdogs: Record<string, Watchdog> = { restart: Watchdog.RESTART, stop: Watchdog.STOP, off: Watchdog.OFF };

export function editHardware(m: Live<"machine">) {
  const model = m.record.spec?.model;
  return action(rpc.machine.setMachine, {
    ...on(m, "Change hardware", "machine set"),
    description: "The machine must be stopped to change its CPU type or its watchdog.",
    edit: true,
    fields: {
      cpu_type: {
        label: "CPU type",
        flag: "cpu-type",
        placeholder: "The cluster's setting",
        suggestions: () => ["v2", "v3", "v4", "host", "host-nested"],
        value: model?.cpuType,
      },
      watchdog: {
        label: "Watchdog",
        flag: "watchdog",
        options: Object.keys(watchdogs),
        placeholder: "Default",
        hint: "The action when the guest panics or its watchdog expires.",
        value: Object.keys(watchdogs).find((word) => watchdogs[word] === model?.watchdog),
      },
      version: {
        label: "Machine version",
        flag: "machine-version",
        hint: "The version of QEMU's virtual hardware, from the next start.",
        suggestions: () => ["newest"],
        value: m.record.machineVersion || "newest",
      },
    },
    request: (v, { changed }) => ({
      name: m.name,
      revision: m.meta.revision,
      spec: { model: { cpuType: v.cpu_type, watchdog: watchdogs[v.watchdog] } },
      updateMask: { paths: changed.filter((name) => name !== "version").map((name) => `model.${name}`) },
      machineVersion: changed.includes("version") ? v.version.replace(/^newest$/, "") : undefined,
    }),
  });
}
