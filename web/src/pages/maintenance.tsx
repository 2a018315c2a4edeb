import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { clusterStatus } from "@/api/store";
import { ShutdownPhase } from "@/gen/argon/v1/cluster_pb";
import { action, type Action } from "@/lib/action";
import { download } from "@/lib/download";
import { count, enumName } from "@/lib/format";
import { useQuery } from "@/lib/hooks";
import { Bullets, Facts, Failure, Notices } from "@/ui/display";
import { Card } from "@/ui/layout";

/** Returns the defaults for an action whose request is empty. */
const plain = (label: string, command: string) => ({ label, command: () => command.split(" "), request: () => ({}) });

const refresh = { refreshMs: 3000 };

function HighAvailability() {
  const { data, error } = useQuery(rpc.cluster.getHa, {}, refresh);
  const shutdown = clusterStatus.value?.shutdown;
  const toggle = data?.status?.paused
    ? action(rpc.cluster.resumeHa, plain("Resume failover", "cluster ha resume"))
    : action(rpc.cluster.pauseHa, {
        ...plain("Pause failover", "cluster ha pause"),
        danger: "Workloads do not fail over until you resume.",
      });
  const stop = shutdown
    ? action(rpc.cluster.cancelClusterShutdown, plain("Cancel shutdown", "cluster shutdown --cancel"))
    : action(rpc.cluster.shutDownCluster, {
        ...plain("Shut down cluster", "cluster shutdown"),
        danger: "All workloads stop, so that the servers can be powered off.",
      });
  return (
    <Card title="High availability" actions={[data && toggle, stop]}>
      <Failure error={error} />
      <Facts
        of={{
          Failover: data && (data.status?.paused ? "Paused" : "Active"),
          "Yet to apply this": data?.status?.pendingServers.join(", "),
          Shutdown:
            shutdown && `${enumName(ShutdownPhase, shutdown.phase)}, ${count(shutdown.remaining, "workload")} left`,
        }}
      />
    </Card>
  );
}

function Upgrade() {
  const { data, error } = useQuery(rpc.cluster.checkUpgrade, {}, refresh);
  const finish = action(rpc.cluster.finishUpgrade, {
    ...plain("Finish upgrade", "upgrade finish"),
    danger: "Afterwards, no server can return to the former version.",
  });
  return (
    <Card title="Upgrade" actions={[data?.unfinished && finish]}>
      <Failure error={error} />
      {data?.ready && <p class="dot good">The next server can be upgraded. Use this order:</p>}
      <Notices items={data?.reasons ?? []} />
      <Bullets items={data?.order.map((step) => `${step.server} (${step.version})`) ?? []} />
    </Card>
  );
}

const rotateSecretKey: Action = {
  ...plain("Rotate the secret key", "secret rotate-key"),
  method: rpc.secret.rotateSecretKey,
  description: "All secrets are encrypted with a new key. Back up the catalog again afterwards.",
  async run(_, { onProgress }) {
    for await (const r of stream(rpc.secret.rotateSecretKey, {}, {}))
      onProgress(r.waitsFor.length ? `Waiting for ${r.waitsFor.join(", ")}` : `${count(r.secretsLeft, "secret")} left`);
  },
};

function Keys() {
  const { cluster, caRotationBlockers = [] } = clusterStatus.value ?? {};
  const rotateCa = action(rpc.cluster.rotateCa, {
    ...plain("Rotate the CA", "cluster rotate-ca"),
    danger: "Every client must renew its certificate, and browsers must trust the new CA.",
  });
  return (
    <Card title="Keys" actions={[rotateSecretKey, !cluster?.caRotation && rotateCa]}>
      <p class="muted">{cluster?.caRotation ? "A CA rotation is in progress." : "No CA rotation is in progress."}</p>
      <Notices items={caRotationBlockers} />
    </Card>
  );
}

const backUpCatalog: Action = {
  ...plain("Download catalog backup", "cluster backup argon-catalog.backup"),
  method: rpc.cluster.backupCluster,
  danger: "The file contains the cluster's keys. Keep it secret.",
  async run(_, { onProgress }) {
    await download("argon-catalog.backup", (signal) => stream(rpc.cluster.backupCluster, {}, { signal }), onProgress);
  },
};

const supportBundle: Action = {
  ...plain("Download support bundle", "support"),
  method: rpc.cluster.getSupportBundle,
  description: "The bundle has the status, the logs and the records of the cluster, without secrets.",
  async run(_, { onProgress }) {
    async function* open(signal: AbortSignal) {
      for await (const { data, missing } of stream(rpc.cluster.getSupportBundle, {}, { signal }))
        yield { data, warnings: missing ? [missing] : [] };
    }
    const missing = await download("argon-support.tar.gz", open, onProgress);
    return missing.length ? <Notices items={missing} /> : undefined;
  },
};

const check = () =>
  action(rpc.cluster.checkCluster, {
    ...plain("Check the cluster", "cluster check"),
    description: "Looks for inconsistent records and leaked resources, for up to 30 seconds. Nothing is changed.",
    done: ({ findings }) =>
      findings.length ? (
        <Notices items={findings.map((f) => `${f.kind} ${f.name}: ${f.message}`)} />
      ) : (
        "No problem was found."
      ),
  });

export const Maintenance = () => (
  <>
    <HighAvailability />
    <Upgrade />
    <Keys />
    <Card title="Diagnosis" actions={[check(), supportBundle, backUpCatalog]} />
  </>
);
