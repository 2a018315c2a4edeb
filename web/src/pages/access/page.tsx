import { rpc } from "@/api/rpc";
import { can, isClusterAdmin } from "@/api/session";
import { live, names } from "@/api/store";
import { CredentialType, type Project } from "@/gen/argon/v1/access_pb";
import { AuditResult, type Event as ClusterEvent } from "@/gen/argon/v1/event_pb";
import { type Amount, compare, enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { resourceKind } from "@/lib/resource";
import { currentProject, param, setParam } from "@/lib/router";
import { Credentials } from "@/pages/access/account";
import { Certificates, Groups, Roles, Users } from "@/pages/access/users";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";

const quota = (label: string, flag: string) => ({ label, flag, placeholder: "Unlimited" });

export const projects: Kind<"project"> = {
  ...resourceKind("project", {
    command: "project",
    list: "/access",
    fields: () => ({
      description: { flag: "description" },
      requireEncryption: { label: "Require encrypted disks", flag: "encrypt" },
      "quota.cpus": { ...quota("vCPUs", "cpus"), section: "Quotas" },
      "quota.memoryBytes": quota("Memory", "memory"),
      "quota.storageBytes": quota("Storage", "storage"),
      "quota.ips": quota("IP addresses", "ips"),
      hostAccess: {
        section: "Host access",
        label: "Features",
        flag: "allow",
        hint: "Each feature weakens the isolation of the servers.",
      },
      networkIds: {
        label: "Bridged networks",
        flag: "network",
        options: names(live.network.in("default").filter((n) => n.record.spec?.kind.case === "bridged")),
      },
    }),
  }),
  actions: (p) => [
    projects.edit(p),
    projects.remove(p, "The project's default network and its role bindings are deleted."),
  ],
};

function Projects() {
  const usage =
    (key: "cpus" | "memoryBytes" | "storageBytes" | "ips") =>
    (p: Project): [Amount?, Amount?] => [p.status?.used?.[key] ?? 0, p.spec?.quota?.[key]];
  return (
    <ResourceList<"project">
      kind={projects}
      columns={[
        col.text("Description", (p) => p.spec?.description),
        col.meter("vCPUs", usage("cpus"), String),
        col.meter("Memory", usage("memoryBytes")),
        col.meter("Storage", usage("storageBytes")),
        col.meter("IPs", usage("ips"), String),
      ]}
    />
  );
}

function AuditLog() {
  const pageToken = param("page");
  const { data, error } = useQuery(
    rpc.event.listEvents,
    { kind: "audit", limit: 500, pageToken },
    { project: currentProject.value, refreshMs: 10_000 },
  );
  return (
    <List<ClusterEvent>
      label="entries"
      rows={data?.events.toSorted((a, b) => compare(b.id, a.id))}
      error={error}
      toolbar={() => (
        <div class="row end">
          <button disabled={!pageToken} onClick={() => setParam("page", "")}>
            Newest
          </button>
          <button disabled={!data?.nextPageToken} onClick={() => setParam("page", data?.nextPageToken ?? "")}>
            Older
          </button>
        </div>
      )}
      columns={[
        col.time("Time", (e) => e.time, true),
        col.text("User", (e) => e.audit?.user || e.audit?.credential),
        col.text("Source", (e) => e.audit?.sourceAddress, 120),
        col.text("Action", (e) => e.reason),
        col.text("Object", (e) => [e.project, e.subjectName].filter(Boolean).join("/")),
        col.state((e) => enumName(AuditResult, e.audit?.result), "Result"),
        col.text("Details", (e) => e.audit?.errorReason || e.audit?.details),
      ]}
    />
  );
}

export function AccessPage() {
  const [clusterAdmin, admin] = [isClusterAdmin(), can(rpc.access.listRoles)];
  return (
    <Page title="Access">
      <Tabs
        base="/access"
        tabs={{
          Projects: <Projects />,
          Users: clusterAdmin && <Users />,
          Groups: clusterAdmin && <Groups />,
          Roles: admin && <Roles />,
          "API tokens": <Credentials type={CredentialType.API_TOKEN} />,
          Sessions: <Credentials type={CredentialType.SESSION} />,
          Certificates: clusterAdmin && <Certificates />,
          "Audit log": admin && <AuditLog />,
        }}
      />
    </Page>
  );
}
