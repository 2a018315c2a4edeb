import { rpc } from "@/api/rpc";
import { live, names } from "@/api/store";
import { type Share } from "@/gen/argon/v1/share_service_pb";
import { action, type Field, nameField, networkField, on, replicasField, sizeField, storeField } from "@/lib/action";
import { resourceKind } from "@/lib/resource";
import { backUp } from "@/pages/backups/actions";
import { machineState } from "@/pages/machines/actions";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { List } from "@/ui/table";

const restarts = "The file server restarts, and its clients pause.";

function mountActions(share: Share) {
  const subject = shares.subject(share.meta!);
  const { name } = subject;
  const fields: Record<string, Field> = {
    server: { label: "Server", flag: "on", required: true, options: names(live.server.all) },
    path: { label: "Path on the server", required: true },
  };
  return [
    action(rpc.share.mountShare, {
      ...on(subject, "Mount on a server", "share mount"),
      fields: { ...fields, readOnly: { label: "Read-only", type: "checkbox", flag: "read-only" } },
      command: (v) => ["share", "mount", name, v.path || "PATH"],
      request: (v) => ({ name, server: v.server, path: v.path, readOnly: !!v.readOnly }),
    }),
    action(rpc.share.unmountShare, {
      ...on(subject, "Unmount from a server", "share unmount"),
      danger: "Programs that have files open there lose access to them.",
      fields,
      command: (v) => ["share", "unmount", name, v.path || "PATH"],
      request: (v) => ({ name, server: v.server, path: v.path }),
    }),
  ];
}

function ShareSnapshots({ share }: { share: Share }) {
  const subject = shares.subject(share.meta!);
  const { name } = subject;
  const take = action(rpc.share.createShareSnapshot, {
    ...on(subject, "Take snapshot", "share snapshot"),
    fields: { name: nameField },
    command: (v) => ["share", "snapshot", name, v.name || "NAME"],
    request: (v) => ({ name, snapshot: v.name }),
  });
  const remove = (snapshot: string) =>
    action(rpc.share.removeShareSnapshot, {
      ...on(subject, "Remove", "share snapshot"),
      danger: `The files that only snapshot ${snapshot} has are lost.`,
      command: () => ["share", "snapshot", name, snapshot, "--remove"],
      request: () => ({ name, snapshot }),
    });
  return (
    <List<{ id: string }>
      label="snapshots"
      rows={share.status?.snapshots.map((id) => ({ id }))}
      columns={[col.text("Name", (s) => s.id)]}
      actions={[take]}
      menu={(s) => [remove(s.id)]}
    />
  );
}

export const shares: Kind<"share"> = {
  ...resourceKind("share", {
    command: "share",
    list: "/storage/shares",
    fields: (share) => ({
      sizeBytes: share ? {} : sizeField,
      replicas: replicasField,
      store: storeField,
      networkId: networkField,
      memoryBytes: { group: "General", flag: "memory", danger: restarts },
      "export.rootSquash": { group: "Export", flag: "root-squash", danger: restarts },
      "export.readOnly": { group: "Export", flag: "read-only", danger: restarts },
      "export.allow": { group: "Export", danger: restarts },
    }),
  }),
  actions: (s) => [
    shares.edit(s),
    backUp("share", s.meta!),
    ...mountActions(s),
    shares.remove(s, "All files and snapshots in the share are lost."),
  ],
  tabs: (s) => ({ Snapshots: <ShareSnapshots share={s} /> }),
};

export const Shares = () => (
  <ResourceList<"share">
    kind={shares}
    columns={[
      col.state((s) => machineState(s.status?.fileServer)),
      col.meter("Used", (s) => [s.status?.usage?.usedBytes, s.spec?.sizeBytes]),
      col.text("Address", (s) => s.status?.addresses[0]),
      col.tags("Used by", (s) => s.status?.users),
      col.tags("Snapshots", (s) => s.status?.snapshots),
      col.text("Problem", (s) => s.status?.problem),
    ]}
  />
);
