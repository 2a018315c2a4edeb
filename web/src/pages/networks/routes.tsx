import { rpc } from "@/api/rpc";
import { can } from "@/api/session";
import { CertificateSource } from "@/gen/argon/v1/cluster_pb";
import { type Domain, type Route, type RouteRequest } from "@/gen/argon/v1/route_pb";
import { type Values } from "@/lib/action";
import { useQuery } from "@/lib/hooks";
import { resourceKind } from "@/lib/resource";
import { type Kind, problemOf, readiness, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { Notices } from "@/ui/display";
import { List } from "@/ui/table";

function Requests({ route: { meta } }: { route: Route }) {
  const options = { project: meta!.project || "default", refreshMs: 5000 };
  const { data, error } = useQuery(rpc.network.readRouteLog, { name: meta!.name }, options);
  return (
    <>
      <Notices items={data?.unreachableServers.map((name) => `The requests to server ${name} are missing.`) ?? []} />
      <List<RouteRequest & { id: string }>
        label="recent requests"
        error={error}
        rows={data?.requests.map((request, i) => ({ ...request, id: String(i) })).reverse()}
        columns={[
          col.time("Time", (e) => e.time, true),
          col.text("Client", (e) => e.client),
          col.text("Status", (e) => e.status, 70),
          col.text("Request", (e) => `${e.method} ${e.path}`),
        ]}
      />
    </>
  );
}

/** Derives the same name as the CLI. */
const routeName = (host: string, prefix: string) =>
  (host.replace("*", "wildcard") + prefix.replace(/\/+$/, "")).toLowerCase().replace(/[^a-z0-9._-]/g, "_");

export const routes: Kind<"route"> = {
  ...resourceKind("route", {
    command: "route",
    list: "/networks/routes",
    fields: () => ({
      name: { required: false, hint: "", placeholder: "From the host and the path" },
      host: { required: true },
      pathPrefix: {},
      app: { choose: true },
      machine: { choose: true, when: (v) => !v.app },
      port: { required: true },
      allowedSources: { flag: "allow" },
    }),
    prepare: (v) => ({ ...v, name: v.name || routeName(v.host, v.pathPrefix) }),
  }),
  actions: (r) => [routes.edit(r), routes.remove(r, "The host stops answering.")],
  tabs: (r) => ({ Requests: can(rpc.network.readRouteLog, r.meta!.project || "default") && <Requests route={r} /> }),
};

const sources = {
  [CertificateSource.UNSPECIFIED]: "Cluster CA",
  [CertificateSource.UPLOADED]: "Uploaded",
  [CertificateSource.ACME]: "ACME",
};

const target = ({ meta, spec }: Route) => ({
  kind: spec!.app ? "app" : "machine",
  name: spec!.app || spec!.machine,
  project: meta!.project,
});

function createCommand(v: Values) {
  const to = `${v.app ? `app/${v.app}` : `machine/${v.machine}`}:${v.port}`;
  return ["route", "create", (v.host || "HOST") + v.pathPrefix, "--to", to, ...(v.name ? ["--name", v.name] : [])];
}

export const Routes = () => (
  <ResourceList<"route">
    kind={routes}
    actions={[routes.create({ command: createCommand, script: () => undefined })]}
    empty="A route serves an app or a machine over HTTPS by host name."
    columns={[
      col.state(readiness),
      col.text("Address", (r) => r.spec && r.spec.host + r.spec.pathPrefix),
      col.link("Target", target),
      col.text("Healthy", (r) => r.status?.healthyBackends, 80),
      col.text("Certificate", (r) => r.status?.certificate?.expires && sources[r.status.certificate.source], 110),
      col.text("Problem", (r) => problemOf(r) || r.status?.certificate?.problem),
    ]}
  />
);

export const domains: Kind<"domain"> = {
  ...resourceKind("domain", {
    command: "domain",
    list: "/networks/domains",
    fields: () => ({
      name: { hint: "A DNS name, such as example.com." },
      projects: { label: "Granted to projects", flag: "grant", choose: true, hint: "" },
      clusterCa: { label: "Use the cluster CA", flag: "cluster-ca" },
      dnsProvider: { flag: "dns", placeholder: "None", when: (v) => !v.clusterCa },
      dnsCredentials: { when: (v) => v.dnsProvider },
      certificatePem: { label: "Certificate chain (PEM)", when: (v) => !v.clusterCa && !v.dnsProvider },
      keyPem: { label: "Key (PEM)", when: (v) => v.certificatePem },
    }),
  }),
  actions: (d) => [domains.edit(d), domains.remove(d, "Its routes get the default certificates.")],
};

const certificates = ({ spec }: Domain) =>
  spec?.clusterCa
    ? "Cluster CA"
    : spec?.certificatePem
      ? "Uploaded"
      : spec?.dnsProvider && `ACME (${spec.dnsProvider})`;

export const Domains = () => (
  <ResourceList<"domain">
    kind={domains}
    empty="A domain lets projects create routes, and selects the certificates of those routes."
    columns={[
      col.text("Projects", (d) => d.spec?.projects.join(", ")),
      col.text("Certificates", certificates),
      col.tags("Routes", (d) => d.status?.routes),
    ]}
  />
);
