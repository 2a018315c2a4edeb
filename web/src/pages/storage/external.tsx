import { type ExternalShare, type ExternalShareSpec } from "@/gen/argon/v1/external_share_pb";
import { type Field, type Values } from "@/lib/action";
import { commaList } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { col } from "@/ui/columns";
import { List } from "@/ui/table";

const fields = (spec?: ExternalShareSpec): Record<string, Field> => ({
  nfs: { label: "NFS export", flag: "nfs", hint: "HOST:/PATH", value: spec?.nfs },
  smb: { label: "SMB share", flag: "smb", hint: "//HOST/SHARE", value: spec?.smb, when: (v) => !v.nfs },
  username: { label: "User name", flag: "username", placeholder: "Guest", value: spec?.username, when: (v) => v.smb },
  password: { label: "Password", type: "password", placeholder: spec && "Unchanged", when: (v) => v.username },
  host_path: { label: "Host path", flag: "host-path", value: spec?.hostPath, when: (v) => !v.nfs && !v.smb },
  servers: { label: "Servers", type: "commas", flag: "on", value: spec?.servers.join(), when: (v) => v.host_path },
  options: {
    label: "Mount options",
    type: "commas",
    flag: "option",
    hint: "Such as vers=3 or uid=1000.",
    value: spec?.options.join(),
    when: (v) => v.nfs || v.smb,
  },
  read_only: { label: "Read-only", type: "checkbox", flag: "read-only", value: spec?.readOnly },
  projects: { label: "Granted to projects", type: "commas", flag: "grant", value: spec?.projects.join() },
  description: { label: "Description", flag: "description", value: spec?.description },
});

const spec = (v: Values) => ({
  nfs: v.nfs,
  smb: v.smb,
  username: v.username,
  password: v.password || undefined,
  hostPath: v.host_path,
  servers: commaList(v.servers),
  options: commaList(v.options),
  readOnly: !!v.read_only,
  projects: commaList(v.projects),
  description: v.description,
});

const passwordFlag = (v: Values) => (v.password ? ["--password-file", "password.txt"] : []);

const shares = resourceKind("externalShare", {
  command: "external-share",
  noun: "external share",
  fields,
  spec,
  createFlags: passwordFlag,
});

export function ExternalShares() {
  const { rows, error } = shares.useList(15_000);
  return (
    <List<ExternalShare>
      label="external shares"
      rows={rows}
      error={error}
      empty="An external share lets apps mount a NAS or a directory of the servers."
      actions={[shares.create("Add external share")]}
      menu={(e) => [shares.edit(e, passwordFlag), shares.remove(e, "The grants are lost. The files are kept.")]}
      columns={[
        col.text("Name", (e) => e.meta?.name),
        col.text("Source", (e) => e.spec?.nfs || e.spec?.smb || e.spec?.hostPath),
        col.text("Access", (e) => (e.spec?.readOnly ? "read-only" : "read-write")),
        col.text("Servers", (e) => e.spec?.servers.join(", ")),
        col.text("Projects", (e) => e.spec?.projects.join(", ")),
        col.tags("Used by", (e) => e.status?.apps ?? []),
      ]}
    />
  );
}
