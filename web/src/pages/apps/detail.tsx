import { timestampDate } from "@bufbuild/protobuf/wkt";
import { useMemo, useState } from "preact/hooks";
import { stream } from "@/api/client";
import { rpc } from "@/api/rpc";
import { can } from "@/api/session";
import { live, type Live, type Named } from "@/api/store";
import { type AppRevision } from "@/gen/argon/v1/app_pb";
import { type Machine } from "@/gen/argon/v1/machine_pb";
import { type Choice } from "@/lib/action";
import { bytes, count } from "@/lib/format";
import { param, pathOf } from "@/lib/router";
import { appActions, appMenu, rollBackApp } from "@/pages/apps/actions";
import { dependencyName, probeName } from "@/pages/apps/lifecycle";
import { appState, rollbackNotice } from "@/pages/apps/list";
import { runtimeFacts } from "@/pages/apps/options";
import { ObjectEvents } from "@/pages/events";
import { machineAddresses, machineState } from "@/pages/machines/actions";
import { portNames } from "@/pages/machines/detail";
import { WorkloadCharts } from "@/ui/charts";
import { col } from "@/ui/columns";
import { Facts, Notices, ParamSelect, ProgressBar, Tags, Time } from "@/ui/display";
import { Card, Empty, lazy, NotFound, Page, Tabs } from "@/ui/layout";
import { Log, type LogSource } from "@/ui/log";
import { Table } from "@/ui/table";

const AppShell = lazy(async () => (await import("@/remote/terminal")).AppShell);

interface Props {
  app: Live<"app">;
}

function Instances({ app }: Props) {
  const { spec } = app.record;
  return (
    <>
      <Card title="Details">
        <Facts
          of={{
            Image: app.status.image,
            Project: app.project,
            Revision: app.status.revision,
            "Memory limit": bytes(spec?.template?.memoryBytes),
            "Depends on": <Tags items={spec?.dependsOn.map(dependencyName) ?? []} />,
            Shares: <Tags items={spec?.template?.shares.map((m) => `${m.name || m.external}:${m.path}`) ?? []} />,
            ...(spec?.job
              ? {
                  Tasks: `${app.status.done} done, ${app.status.failed} failed`,
                  "Last run": <Time at={app.status.runStarted} />,
                  "Next run": <Time at={app.status.nextRun} />,
                }
              : {
                  Healthy: `${app.status.healthy} of ${app.status.desiredInstances}`,
                  "Health check": probeName(app.record),
                  "Published ports": <Tags items={portNames(spec?.template?.ports)} />,
                }),
            ...runtimeFacts(spec?.template?.container),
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
          col.text("Revision", (i) => i.status?.instanceOf?.revision, 90),
          col.text("Starts", (i) => i.status?.starts, 75),
          col.text("Address", (i) => machineAddresses(i)[0]),
          col.text("Detail", (i) => i.status?.instanceOf?.result?.description || i.status?.reason),
          col.text("Last failure", (i) => i.status?.lastFailure),
        ]}
      />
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

function Exec({ app }: Props) {
  const [command, setCommand] = useState("/bin/sh");
  const [attempt, setAttempt] = useState(0);
  return (
    <>
      <form
        class="row"
        onSubmit={(e) => {
          e.preventDefault();
          setAttempt(attempt + 1);
        }}
      >
        <InstanceSelect app={app} any="Any instance" />
        <input aria-label="Command" required value={command} onInput={(e) => setCommand(e.currentTarget.value)} />
        <button class="primary">Connect</button>
      </form>
      {attempt ? (
        <AppShell key={attempt} app={app} instance={Number(param("instance"))} command={command.trim().split(/\s+/)} />
      ) : (
        <Empty>The command runs in a terminal inside the instance. The audit log records the session.</Empty>
      )}
    </>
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
        base={pathOf("apps", app)}
        tabs={{
          Instances: <Instances app={app} />,
          Logs: can(rpc.app.readAppLog, project) && <Logs app={app} />,
          Shell: can(rpc.app.execInApp, project) && <Exec app={app} />,
          Revisions: <Revisions app={app} />,
          Events: <ObjectEvents kind="app" name={name} project={project} />,
        }}
      />
    </Page>
  );
}
