import { fromJson, toJson } from "@bufbuild/protobuf";
import { call } from "@/api/client";
import { rpc } from "@/api/rpc";
import { clusterStatus, serverName } from "@/api/store";
import { SettingsSchema } from "@/gen/argon/v1/cluster_pb";
import { action, type Action, blaming, changedFields, on, type Values } from "@/lib/action";
import { saveFile } from "@/lib/download";
import { useQuery } from "@/lib/hooks";
import { lines } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { leavesOf, toJsonObject } from "@/lib/schema";
import { type Design, loadSources, schemaFields } from "@/lib/schema-form";
import { Maintenance } from "@/pages/maintenance";
import { factsOf, type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { Facts, Failure, Notices, serverLink, Time } from "@/ui/display";
import { Card, Page, Tabs } from "@/ui/layout";
import { Review } from "@/ui/review";

const otherFlags = {
  voterGrace: "voter-grace",
  scrubInterval: "scrub-interval",
  memoryOvercommitPercent: "memory-overcommit",
  maxUnpackedImageBytes: "max-unpacked-image",
  balanceHours: "balance-hours",
  balanceBytesPerSecond: "balance-rate",
  balanceLinkMoves: "balance-link-moves",
  cpuLevel: "cpu",
  cpuModel: "cpu",
  acmeCaPem: "acme-ca",
  acmeHttpPort: "acme-http-port",
};

const settingsDesign: Design = {
  consoleName: { label: "DNS name of the console", flag: "console-name" },
  consoleIp: { flag: "console-ip", danger: "Open connections to the former address end." },
  acmeDirectory: { flag: "acme-directory", danger: "Setting a URL accepts the CA's terms of service." },
  acmeEmail: { flag: "acme-email" },
  lease: { section: "Availability and capacity", flag: "lease" },
  replicaGrace: { flag: "replica-grace" },
  cpuOvercommit: { flag: "cpu-overcommit" },
  balance: { label: "Rebalancing", flag: "balance" },
  defaultStore: { flag: "default-store" },
  importAllow: { label: "Private hosts for imports", flag: "import-allow" },
  ...Object.fromEntries(Object.entries(otherFlags).map(([path, flag]) => [path, { flag, group: "General" }])),
};

function editSettings(): Action {
  const leaves = leavesOf(SettingsSchema);
  const request = (v: Values, changed: string[]) => {
    const sent = leaves.filter(({ path }) => changed.includes(path));
    return {
      settings: fromJson(SettingsSchema, toJsonObject(sent, v)),
      updateMask: { paths: sent.map(({ field }) => field.name) },
    };
  };
  const base = action(rpc.cluster.setCluster, {
    label: "Edit",
    title: "Edit the cluster's settings",
    edit: true,
    command: () => ["cluster", "set"],
    request: (v, { changed }) => request(v, changed),
  });
  async function load(): Promise<Action> {
    const [{ cluster }, sources] = await Promise.all([call(rpc.cluster.status, {}), loadSources(SettingsSchema)]);
    const fields = schemaFields(leaves, toJson(SettingsSchema, cluster!.settings!), settingsDesign, sources);
    return {
      ...base,
      fields,
      script: (v) =>
        changedFields(fields, v).every((path) => fields[path].flag)
          ? undefined
          : "argon cluster set --help # lists the flags",
      async review(v, { changed }) {
        await blaming(changed, (paths) => call(rpc.cluster.setCluster, { ...request(v, paths), validateOnly: true }));
        return <Review fields={fields} values={v} />;
      },
    };
  }
  return { ...base, load };
}

function ClusterSettings() {
  const settings = clusterStatus.value?.cluster?.settings;
  return (
    <Card title="Cluster" actions={[editSettings()]}>
      {settings && <Facts of={factsOf(SettingsSchema, toJson(SettingsSchema, settings))} />}
    </Card>
  );
}

function ConsoleAddress() {
  const status = clusterStatus.value?.cluster?.console;
  const command = () => ["cluster", "set"];
  const upload = action(rpc.cluster.setConsoleCertificate, {
    label: "Install certificate",
    command,
    fields: {
      chain: { label: "Certificate chain (PEM)", type: "document", flag: "console-cert", required: true },
      key: { label: "Private key (PEM)", type: "document", flag: "console-key", required: true },
    },
    request: (v) => ({ certificatePem: v.chain, keyPem: v.key }),
  });
  return (
    <Card title="Console" actions={[upload]}>
      <button
        class="link start"
        onClick={() => saveFile("ca.pem", [clusterStatus.value?.cluster?.caCertificatePem ?? ""])}
      >
        Download the cluster's CA
      </button>
      <Notices items={[status?.ipProblem, status?.certificateProblem]} />
      <Facts
        of={{
          "Served by": serverLink(serverName(status?.serverId)),
          "Certificate issuer": status?.certificateIssuer || "Cluster CA",
          "Certificate expires": <Time at={status?.certificateExpires} />,
        }}
      />
    </Card>
  );
}

function SingleSignOn() {
  const { data, error } = useQuery(rpc.access.getIdentityProvider, {});
  const provider = data?.provider;
  const configure = action(rpc.access.setIdentityProvider, {
    label: "Configure",
    title: "Configure OpenID Connect",
    command: (v) => ["oidc", "set", ...(v.secret ? ["--client-secret-file", "FILE"] : [])],
    fields: {
      issuer: { label: "Issuer URL", flag: "issuer", required: true, value: provider?.issuer },
      id: { label: "Client ID", flag: "client-id", required: true, value: provider?.clientId },
      secret: { label: "Client secret", type: "password", placeholder: provider && "Unchanged" },
      claim: { label: "Groups claim", flag: "groups-claim", placeholder: "groups", value: provider?.groupsClaim },
      username: {
        label: "User name claim",
        flag: "username-claim",
        placeholder: "Automatic",
        value: provider?.usernameClaim,
      },
      scopes: { label: "Scopes", type: "list", flag: "scope", value: provider?.scopes },
      ca: { label: "CA certificates (PEM)", type: "document", flag: "ca-file", value: provider?.caPem },
    },
    request: (v) => ({
      clientSecret: v.secret,
      provider: {
        scopes: lines(v.scopes),
        usernameClaim: v.username,
        issuer: v.issuer,
        clientId: v.id,
        groupsClaim: v.claim,
        caPem: v.ca,
      },
    }),
  });
  const disable = action(rpc.access.setIdentityProvider, {
    label: "Disable",
    danger: "The provider's users can no longer log in.",
    command: () => ["oidc", "rm"],
    request: () => ({}),
  });
  return (
    <Card title="Identity provider" actions={[data && configure, provider && disable]}>
      <Failure error={error} />
      <Facts of={{ Issuer: provider?.issuer, "Client ID": provider?.clientId }} />
      <small>Redirect URI: {location.origin}/login/callback</small>
    </Card>
  );
}

const byEmail = (v: Values) => v.type === "email";

export const notifiers: Kind<"notifier"> = {
  ...resourceKind("notifier", {
    command: "notifier",
    list: "/settings/notifiers",
    fields: (notifier) => ({
      type: {
        extra: true,
        label: "Type",
        required: true,
        options: ["webhook", "email"],
        value: notifier?.spec?.smtpServer ? "email" : "webhook",
      },
      webhookUrl: { label: "URL", type: undefined, required: true, when: (v) => !byEmail(v) },
      smtpServer: { flag: "smtp", required: true, when: byEmail },
      from: { label: "Sender", flag: "from", required: true, when: byEmail },
      to: { label: "Recipients", flag: "to", required: true, when: byEmail },
      smtpUser: { flag: "smtp-user", when: byEmail },
      secret: { label: "Password or bearer token" },
    }),
  }),
  actions: (n) => [
    action(rpc.notifier.testNotifier, { ...on(n.meta!, "Send test message", "notifier test"), immediate: true }),
    notifiers.edit(n),
    notifiers.remove(n, "Warnings are no longer sent to this destination."),
  ],
};

const Notifiers = () => (
  <ResourceList<"notifier">
    kind={notifiers}
    columns={[
      col.text("Destination", (n) => n.status?.webhook || n.spec?.to.join(", ")),
      col.text("Open incidents", (n) => n.status?.openIncidents.length),
      col.time("Last sent", (n) => n.status?.lastSent),
      col.text("Problem", (n) => n.status?.problem),
    ]}
  />
);

export function SettingsPage() {
  const general = (
    <>
      <ClusterSettings />
      <ConsoleAddress />
      <SingleSignOn />
    </>
  );
  return (
    <Page title="Settings">
      <Tabs base="/settings" tabs={{ General: general, Notifiers: <Notifiers />, Maintenance: <Maintenance /> }} />
    </Page>
  );
}
