import { type Live, live } from "@/api/store";
import { DesiredState } from "@/gen/argon/v1/machine_pb";
import { type Secret } from "@/gen/argon/v1/secret_pb";
import { resourcePath } from "@/lib/kind";
import { resourceKind } from "@/lib/resource";
import { appActions, appMenu, createBus, runApp } from "@/pages/apps/actions";
import { ComposeProjects } from "@/pages/apps/compose";
import { portNames } from "@/pages/machines/detail";
import { type Kind, ResourceList } from "@/pages/resource";
import { col } from "@/ui/columns";
import { Page, Tabs } from "@/ui/layout";
import { List } from "@/ui/table";

export function appState({ record, status }: Live<"app">): string {
  if (status.desired === DesiredState.REMOVED) return "removing";
  if (record.spec?.job && status.runEnded) return status.failed ? "failed" : "succeeded";
  if (status.desired === DesiredState.STOPPED) return "stopped";
  if (status.waitingFor) return "pending";
  if (record.spec?.job) return status.run ? "running" : "scheduled";
  if (status.updatePaused) return "paused";
  if (status.updating) return "updating";
  return status.healthy + status.done < status.desiredInstances ? "degraded" : "running";
}

/** Describes the app's last update if that update was rolled back. */
export function rollbackNotice({ status: { failedUpdate: f } }: Live<"app">): string {
  return f?.rolledBack ? `Update to revision ${f.revision} failed and was rolled back: ${f.reason}` : "";
}

function Apps({ jobs }: { jobs: boolean }) {
  return (
    <List<Live<"app">>
      label={jobs ? "jobs" : "apps"}
      rows={live.app.visible.filter((a) => !!a.record.spec?.job === jobs)}
      actions={[!jobs && createBus(), runApp(jobs)]}
      menu={(a) => [...appActions(a), ...appMenu(a)]}
      columns={[
        col.name((a) => resourcePath("app", a)),
        col.state(appState),
        col.project(),
        jobs
          ? col.text("Tasks done", (a) => `${a.status.done} of ${a.record.spec?.job?.tasks}`, 110)
          : col.text("Healthy", (a) => `${a.status.healthy} of ${a.status.desiredInstances}`, 100),
        col.text("Image", (a) => a.status.image),
        jobs
          ? col.text("Schedule", (a) => a.record.spec?.job?.schedule)
          : col.tags("Ports", (a) => portNames(a.record.spec?.template?.ports)),
        jobs && col.time("Next run", (a) => a.status.nextRun),
        col.text("Problem", (a) =>
          a.status.waitingFor ? `waiting for ${a.status.waitingFor}` : a.status.problem || rollbackNotice(a),
        ),
      ]}
    />
  );
}

export const secrets: Kind<"secret"> = {
  ...resourceKind("secret", {
    command: "secret",
    list: "/apps/secrets",
    fields: (secret) => ({
      value: { flag: "file", required: true, hint: "", danger: secret && "The former value is lost." },
    }),
  }),
  actions: (s) => [secrets.edit(s), secrets.remove(s, "The secret's value is lost.")],
};

function Secrets() {
  const users = (kind: string, s: Secret, names: string[] = []) =>
    names.map((name) => ({ kind, name, project: s.meta?.project }));
  return (
    <ResourceList<"secret">
      kind={secrets}
      actions={[secrets.create({ command: (v) => ["secret", "set", v.name || "NAME"] })]}
      columns={[
        col.link("Used by", (s) => [...users("app", s, s.status?.apps), ...users("machine", s, s.status?.machines)]),
        col.time("Changed", (s) => s.status?.since),
      ]}
    />
  );
}

export function AppsPage() {
  return (
    <Page title="Apps">
      <Tabs
        base="/apps"
        tabs={{
          Services: <Apps jobs={false} />,
          Jobs: <Apps jobs />,
          Compose: <ComposeProjects />,
          Secrets: <Secrets />,
        }}
      />
    </Page>
  );
}
