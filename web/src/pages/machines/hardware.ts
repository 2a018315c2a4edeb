import { type Live } from "@/api/store";
import { Watchdog } from "@/gen/argon/v1/machine_pb";
import { on } from "@/lib/action";
import { updateAction } from "@/lib/resource";

const watchdogs: Record<string, Watchdog> = { restart: Watchdog.RESTART, stop: Watchdog.STOP, off: Watchdog.OFF };

export function editHardware(m: Live<"machine">) {
  const model = m.record.spec?.model;
  return updateAction("machine", {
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
        value: m.record.spec?.machineVersion || "newest",
      },
    },
    request: (v, { changed }) => ({
      name: m.name,
      revision: m.meta.revision,
      spec: {
        model: { cpuType: v.cpu_type, watchdog: watchdogs[v.watchdog] },
        machineVersion: v.version.replace(/^newest$/, ""),
      },
      paths: changed.map((name) => (name === "version" ? "machine_version" : `model.${name}`)),
    }),
  });
}
