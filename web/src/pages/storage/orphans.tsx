import { rpc } from "@/api/rpc";
import { live } from "@/api/store";
import { type OrphanedVolume } from "@/gen/argon/v1/volume_service_pb";
import { action, nameField } from "@/lib/action";
import { useQuery } from "@/lib/hooks";
import { col } from "@/ui/columns";
import { Failure, Notices, Time } from "@/ui/display";
import { List } from "@/ui/table";

const adopt = ({ id }: OrphanedVolume) =>
  action(rpc.volume.adoptVolume, {
    label: "Adopt",
    fields: { name: nameField },
    command: (v) => ["volume", "adopt", v.name || "NAME", id],
    request: (v) => ({ name: v.name, id }),
  });

/** The volumes that servers store although the catalog does not know them. */
export function Orphans() {
  const { data, error } = useQuery(rpc.volume.listOrphanedVolumes, {}, { version: live.volume.all.length });
  return (
    <>
      <Failure error={error} />
      <Notices items={data?.warnings ?? []} />
      <List<OrphanedVolume>
        label="orphaned volumes"
        rows={data?.volumes}
        rowKey={(v) => v.id}
        empty="No orphaned volumes. They can appear after a restore of the catalog."
        menu={(v) => [adopt(v)]}
        columns={[
          col.text("ID", (v) => v.id),
          col.size("Size", (v) => v.sizeBytes),
          col.tags("Servers", (v) => v.servers),
          { title: "Created", value: (v) => v.id, cell: (v) => <Time at={v.created} /> },
        ]}
      />
    </>
  );
}
