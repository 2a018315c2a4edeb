import { type Live } from "@/api/store";
import { type MachineSpec } from "@/gen/argon/v1/machine_pb";
import { type Field, on, type Values } from "@/lib/action";
import { exactSize, pairs } from "@/lib/format";
import { commaList, match, parseLabels, parseSize } from "@/lib/parse";
import { updateAction } from "@/lib/resource";

/** The fields that decide when and where a machine starts. Their names are update mask paths. */
export const schedulingFields = (spec?: MachineSpec): Record<string, Field> => ({
  server_labels: {
    label: "Required server labels",
    type: "commas",
    flag: "on-label",
    placeholder: "KEY=VALUE, KEY=VALUE",
    value: pairs(spec?.serverLabels ?? {}).join(),
  },
  start_order: {
    label: "Start order",
    type: "number",
    min: 0,
    flag: "start-order",
    hint: "Lower numbers start first. Without a number, the machine starts last.",
    value: spec?.startOrder || "",
  },
  start_delay: {
    label: "Start delay",
    flag: "start-delay",
    hint: "The time that later machines wait, such as 30s.",
    value: spec?.startDelay ? `${spec.startDelay.seconds}s` : "",
  },
  cpuset: { label: "CPU pinning", flag: "cpuset", hint: "Host CPUs, such as 4-7,12.", value: spec?.cpuset },
  huge_page_bytes: {
    label: "Huge pages",
    flag: "huge-pages",
    options: ["2MiB", "1GiB"],
    placeholder: "None",
    value: spec?.hugePageBytes ? exactSize(spec.hugePageBytes) : "",
  },
  device_pools: {
    label: "Host devices",
    type: "commas",
    flag: "host-device",
    hint: "One device pool for each PCI or USB device.",
    value: spec?.devicePools.join(),
  },
});

export const schedulingSpec = (v: Values) => ({
  serverLabels: parseLabels(commaList(v.server_labels).join("\n")),
  startOrder: Number(v.start_order),
  startDelay: v.start_delay
    ? { seconds: BigInt(match(v.start_delay, /^(\d+)s$/, "delay", "seconds, such as 30s")[0]) }
    : undefined,
  cpuset: v.cpuset,
  hugePageBytes: parseSize(v.huge_page_bytes),
  devicePools: commaList(v.device_pools),
});

export const editScheduling = (m: Live<"machine">) =>
  updateAction("machine", {
    ...on(m, "Change placement", "machine set"),
    description: "The machine must be stopped to change its CPU pinning, huge pages or host devices.",
    edit: true,
    fields: schedulingFields(m.record.spec),
    request: (v, { changed }) => ({ name: m.name, revision: m.meta.revision, spec: schedulingSpec(v), paths: changed }),
  });

export function convertTemplate(m: Live<"machine">) {
  const template = !m.record.spec?.template;
  return updateAction("machine", {
    ...on(m, template ? "Convert to template" : "Convert to machine", `machine set --template=${template}`),
    description: "A template can be cloned but not started.",
    request: () => ({ name: m.name, spec: { template }, paths: ["template"] }),
  });
}
