import { timestampDate } from "@bufbuild/protobuf/wkt";
import { useMemo } from "preact/hooks";
import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { can } from "@/api/session";
import { live, type Live, type Named } from "@/api/store";
import { type AppRevision } from "@/gen/argon/v1/app_pb";
import { type Machine } from "@/gen/argon/v1/machine_pb";
import { type Choice } from "@/lib/action";
import { count } from "@/lib/format";
import { resourcePath } from "@/lib/kind";
import { param } from "@/lib/router";
import { appActions, appMenu, rollBackApp } from "@/pages/apps/actions";
import { appState, rollbackNotice } from "@/pages/apps/list";
import { ObjectEvents } from "@/pages/events";
import { Exec } from "@/pages/exec";
import { machineAddresses, machineState } from "@/pages/machines/actions";
import { portNames } from "@/pages/machines/detail";
import { Configuration, UsedBy, Yaml } from "@/pages/resource";
import { WorkloadCharts } from "@/ui/charts";
import { col } from "@/ui/columns";
import { Facts, Notices, ParamSelect, ProgressBar, Tags, Time } from "@/ui/display";
import { Card, NotFound, Page, Tabs } from "@/ui/layout";
import { Links } from "@/ui/links";
import { Log, type LogSource } from "@/ui/log";
import { Table } from "@/ui/table";

interface Props {
  app: Live<"app">;
}

function failoverTarget({ status }: Machine) {
  return status?.failoverTarget && status.failoverTarget + (status.failoverReady ? "" : " (not ready)");
}

function Instances({ app }: Props) {
  const { project, status } = app;
  const { spec } = app.record;
  const routes = live.route.in(project).filter((r) => r.record.spec?.app === app.name);
  const volumes = status.instances.flatMap((i) => i.status?.volumeNames ?? []);
  const dependents = live.app.in(project).filter((a) => a.record.spec?.dependsOn.some((d) => d.app === app.name));
  return (
    <>
      <Card title="Status">
        <Facts
          of={{
            Image: status.image,
            Project: project,
            Revision: status.revision,
            "Last update": <Time at={app.meta.lastChange?.time} />,
            ...(spec?.job
              ? {
                  Tasks: `${status.done} done, ${status.failed} failed`,
                  "Last run": <Time at={status.runStarted} />,
                  "Next run": <Time at={status.nextRun} />,
                }
              : { Healthy: `${status.healthy} of ${status.desiredInstances}` }),
            "Health check": status.usesImageHealthCheck && "The image's HEALTHCHECK",
            "Published ports": <Tags items={portNames(spec?.template?.ports)} />,
            Routes: routes.length > 0 && <Links to={routes.map(({ name }) => ({ kind: "route", name, project }))} />,
            Volumes: volumes.length > 0 && <Links to={volumes.map((name) => ({ kind: "volume", name, project }))} />,
          }}
        />
      </Card>
      <Table<Machine>
        label="instances"
        rows={app.status.instances}
        columns={[
          col.text("Instance", (i) => i.meta?.name),
          col.state((i) => machineState(i)),
          col.server((i) => i.status?.serverName),
          col.text("Failover", (i) => failoverTarget(i)),
          col.text("Revision", (i) => i.status?.instanceOf?.revision, 90),
          col.text("Starts", (i) => i.status?.starts, 75),
          col.text("Address", (i) => machineAddresses(i)[0]),
          col.text("Detail", (i) => i.status?.instanceOf?.result?.description || i.status?.reason),
          col.text("Last failure", (i) => i.status?.lastFailure),
        ]}
      />
      <Configuration field="app" record={app.record} omit={["template.ports", "template.container.imageId"]} />
      <UsedBy field="app" record={app.record} also={dependents.map(({ name }) => ({ kind: "app", name, project }))} />
      <WorkloadCharts of={app} />
    </>
  );
}

function InstanceSelect({ app, any }: Props & { any: string }) {
  return (
    <ParamSelect
      name="instance"
      label="Instance"
      options={[
        ["", any],
        ...app.status.instances.map((i): Choice => [String(i.status?.instanceOf?.number), i.meta?.name ?? ""]),
      ]}
    />
  );
}

function appLog({ name, project }: Named, instance: number): LogSource {
  const decoder = new TextDecoder();
  const instanceSince: Record<number, { seconds: bigint; nanos: number }> = {};
  return async function* (signal) {
    for await (const r of stream(
      rpc.app.readAppLog,
      { name, instance, lines: 500, follow: true, bookmark: true, instanceSince },
      { project, signal },
    )) {
      if (r.time)
        instanceSince[r.instance] = { seconds: r.time.seconds, nanos: Math.min(r.time.nanos + 1, 999_999_999) };
      const time = r.time ? timestampDate(r.time).toTimeString().slice(0, 8) : "";
      yield r.time || r.missing
        ? [{ prefix: `${time} #${r.instance}`, text: r.missing || decoder.decode(r.line), stderr: r.errorStream }]
        : [];
    }
  };
}

function Logs({ app }: Props) {
  const instance = Number(param("instance"));
  return (
    <Log source={useMemo(() => appLog(app, instance), [app.id, instance])}>
      <InstanceSelect app={app} any="All instances" />
    </Log>
  );
}

function Revisions({ app }: Props) {
  return (
    <Table<AppRevision>
      label="earlier revisions"
      rows={app.status.history.toReversed()}
      menu={(r) => [rollBackApp(app, r.revision)]}
      columns={[
        col.text("Revision", (r) => r.revision, 90),
        col.text("Image", (r) => r.spec?.template?.container?.imageId),
        col.size("Memory", (r) => r.spec?.template?.memoryBytes),
        col.time("Since", (r) => r.since),
        col.text("Failure", (r) => r.failure),
      ]}
    />
  );
}

export function AppPage({ project, name }: { project: string; name: string }) {
  const app = live.app.find(name, project);
  if (!app) return <NotFound what={`App ${name}`} />;
  const { revision, updating, problem, waitingFor } = app.status;
  const updated = app.status.instances.filter(
    (i) => i.status?.instanceOf?.revision === revision && machineState(i) === "running",
  ).length;
  return (
    <Page title={name} parent={["Apps", "/apps"]} state={appState(app)} actions={appActions(app)} menu={appMenu(app)}>
      <Notices items={[problem, rollbackNotice(app), waitingFor && `Waiting for ${waitingFor}.`]} />
      {updating && (
        <Card title={`Rolling update to revision ${revision}`}>
          <ProgressBar
            label={`${Math.min(updated, app.status.desiredInstances)} of ${count(app.status.desiredInstances, "instance")}`}
            done={updated}
            total={app.status.desiredInstances}
          />
        </Card>
      )}
      <Tabs
        base={resourcePath("app", app)}
        tabs={{
          Instances: <Instances app={app} />,
          Logs: can(rpc.app.readAppLog, project) && <Logs app={app} />,
          Shell: can(rpc.app.execInApp, project) && (
            <Exec method={rpc.app.execInApp} workload={app}>
              <InstanceSelect app={app} any="Any instance" />
            </Exec>
          ),
          Revisions: <Revisions app={app} />,
          YAML: <Yaml field="app" record={app.record} />,
          Events: <ObjectEvents kind="app" name={name} project={project} />,
        }}
      />
    </Page>
  );
}
