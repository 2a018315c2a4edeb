import { resourceKind } from "@/lib/resource";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";

export const externalShares: Kind<"externalShare"> = {
  ...resourceKind("externalShare", {
    command: "external-share",
    list: "/storage/external-shares",
    fields: () => ({
      nfs: { label: "NFS export", flag: "nfs" },
      smb: { label: "SMB share", flag: "smb", when: (v) => !v.nfs },
      username: { label: "User name", flag: "username", placeholder: "Guest", when: (v) => v.smb },
      password: { when: (v) => v.username },
      hostPath: { flag: "host-path", when: (v) => !v.nfs && !v.smb },
      servers: { flag: "on", choose: true, when: (v) => v.hostPath },
      options: { label: "Mount options", flag: "option", when: (v) => v.nfs || v.smb },
      readOnly: { label: "Read-only", flag: "read-only" },
      projects: { label: "Granted to projects", flag: "grant", choose: true },
      description: { flag: "description" },
    }),
  }),
  actions: (e) => [externalShares.edit(e), externalShares.remove(e, "The grants are lost. The files are kept.")],
};

export const ExternalShares = () => (
  <ResourceList<"externalShare">
    kind={externalShares}
    empty="An external share lets apps mount a NAS or a directory of the servers."
    columns={[
      col.text("Source", (e) => e.spec?.nfs || e.spec?.smb || e.spec?.hostPath),
      col.text("Access", (e) => (e.spec?.readOnly ? "read-only" : "read-write")),
      col.link("Servers", (e) => e.spec?.servers.map((name) => ({ kind: "server", name }))),
      col.text("Projects", (e) => e.spec?.projects.join(", ")),
      col.tags("Used by", (e) => e.status?.apps ?? []),
    ]}
  />
);
