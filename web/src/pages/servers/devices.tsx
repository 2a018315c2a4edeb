import { rpc } from "@/api/rpc";
import { type HostDeviceView } from "@/gen/argon/v1/device_pool_pb";
import { useQuery } from "@/lib/hooks";
import { resourceKind } from "@/lib/resource";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { Failure } from "@/ui/display";
import { Card } from "@/ui/layout";
import { Table } from "@/ui/table";

export const devicePools: Kind<"devicePool"> = {
  ...resourceKind("devicePool", {
    command: "device-pool",
    list: "/servers/device-pools",
    fields: () => ({
      pciIds: { flag: "pci" },
      usbIds: { flag: "usb" },
      locations: { flag: "location" },
      description: { flag: "description" },
      projects: { label: "Granted to projects", flag: "grant", choose: true },
    }),
  }),
  actions: (p) => [devicePools.edit(p), devicePools.remove(p, "The pool and its grants are lost.")],
};

export const DevicePools = () => (
  <ResourceList<"devicePool">
    kind={devicePools}
    columns={[
      col.text("IDs", (p) => p.spec?.pciIds.join(", ") || p.spec?.usbIds.join(", ")),
      col.text("Free", (p) => `${p.status?.free} of ${p.status?.total}`),
      col.text("Projects", (p) => p.spec?.projects.join(", ")),
      col.text("Description", (p) => p.spec?.description),
    ]}
  />
);

export function HostDevices({ server }: { server: string }) {
  const { data, error } = useQuery(rpc.devicePool.listHostDevices, { server }, { refreshMs: 15_000 });
  return (
    <Card title="PCI and USB devices">
      <Failure error={error} />
      <Table<HostDeviceView>
        label="devices"
        rows={data?.devices}
        columns={[
          col.text("Address", (d) => d.device?.address),
          col.text("ID", (d) => d.device?.id),
          col.text("Description", (d) => d.device?.description),
          col.text("Pools", (d) => d.pools.join(", ")),
          col.text("Machine", (d) => d.machine),
          col.text("Problem", (d) => d.device?.problem),
        ]}
      />
    </Card>
  );
}
