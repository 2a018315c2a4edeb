import { rpc } from "@/api/rpc";
import { type Live, type Named } from "@/api/store";
import { type App } from "@/gen/argon/v1/app_pb";
import { DesiredState } from "@/gen/argon/v1/machine_pb";
import { action, type Actions, nameField, on, replicasField, sizeField } from "@/lib/action";
import { parseSize } from "@/lib/parse";
import { resourceKind } from "@/lib/resource";
import { isBelow } from "@/lib/schema";
import { type Design } from "@/lib/schema-form";
import { backUp } from "@/pages/backups/actions";
import { networkFields } from "@/pages/machines/form";
import { imagesOfFormat } from "@/pages/storage/images";
import { pullField, resolveImage } from "@/pages/storage/registries";

const container = "template.container";
const imagePath = `${container}.imageId`;

/** The cluster sets these fields for the apps that it manages. */
const managed = ["bus", "export", "serverMount", "system", "ownNetworkConfig"].map((name) => `${container}.${name}`);

const removesInstances = "The instances that no longer fit are removed, with their files outside volumes and shares.";

function appFields(job: boolean, app?: App): Design {
  const image = app?.status?.image ?? "";
  const service: Design = {
    singleton: { flag: "singleton", hint: "Two instances never run at the same time.", danger: removesInstances },
    instances: {
      flag: "instances",
      hint: "",
      placeholder: "1",
      danger: (was, now) => Number(now) < Number(was) && removesInstances,
    },
    ...networkFields("template."),
    [`${container}.health.port`]: {
      section: "Health check",
      label: "Port to probe",
      hint: "Without a path, a TCP connection is enough.",
    },
    [`${container}.health.httpPath`]: { label: "HTTP path", hint: "Such as /health." },
    [`${container}.health.command`]: { label: "Command to run", hint: "Instead of a port. One argument on each line." },
  };
  const jobs: Design = {
    "job.tasks": { flag: "tasks" },
    "job.retries": { flag: "retries" },
    "job.schedule": { flag: "schedule", danger: (_, now) => !now && "Without a schedule, the job runs now." },
  };
  return {
    [imagePath]: {
      flag: "image",
      required: true,
      value: image,
      suggestions: imagesOfFormat("app"),
      hint: "An image in the project, or a reference such as nginx:1.27.",
      when: () => !app?.spec?.template?.container?.bus,
    },
    pull: { ...pullField, extra: true, when: (v) => v[imagePath] !== image },
    "template.memoryBytes": { flag: "memory", hint: "", placeholder: "256MiB" },
    [`${container}.environment`]: { flag: "env", keyed: true, hint: "One NAME=VALUE on each line." },
    [`${container}.arguments`]: { hint: "One on each line. They replace the image's command." },
    ...(job ? jobs : service),
    volumes: {
      section: "Data",
      hint: "With several instances, a name must contain {instance}. A volume that is removed here is kept.",
    },
    "volumes.name": { required: true, hint: "" },
    "volumes.path": { required: true, hint: "" },
    "volumes.sizeBytes": { hint: "" },
    "template.shares": { hint: "" },
    "template.shares.name": { label: "Share", choose: true, hint: "" },
    "template.shares.external": { label: "External share", choose: true, hint: "" },
    "template.shares.path": { required: true, hint: "" },
    [`${container}.secrets`]: { hint: "" },
    [`${container}.secrets.name`]: { label: "Secret", choose: true, hint: "" },
    [`${container}.secrets.variable`]: { hint: "" },
    [`${container}.secrets.path`]: { hint: "" },
    everywhere: { group: "General", danger: removesInstances },
    zone: { group: "General", danger: removesInstances },
    serverLabels: { group: "General", danger: removesInstances },
    stopped: { group: "General", danger: "The app starts or stops." },
  };
}

const applies = (job: boolean, path: string) =>
  !managed.some((prefix) => isBelow(path, prefix)) && (job || !isBelow(path, "job"));

export const apps = resourceKind("app", {
  command: "app",
  setVerb: "update",
  list: "/apps",
  fields: (app) => appFields(!!app?.spec?.job, app),
  applies: (path, _, app) => applies(!!app?.spec?.job, path),
  async prepare(v, submission) {
    if (!submission.changed.includes(imagePath)) return v;
    return { ...v, [imagePath]: await resolveImage({ ...v, image: v[imagePath] }, submission) };
  },
});

export const runApp = (job: boolean) =>
  apps.create({
    label: job ? "Run job" : "Run app",
    open: true,
    command: (v) => ["app", "run", v.name || "NAME", ...(job ? ["--job"] : [])],
    fields: () => ({ ...appFields(job), ...(job && { "job.tasks": { flag: "tasks", value: 1, required: true } }) }),
    applies: (path) => applies(job, path),
  });

export const createBus = () =>
  action(rpc.app.createBus, {
    label: "Create bus",
    description: "A bus stores the messages of its project's apps. It is listed as an app.",
    fields: { name: { ...nameField, value: "default" }, size: sizeField, replicas: replicasField },
    command: (v) => ["bus", "create", v.name],
    request: (v) => ({ name: v.name, sizeBytes: parseSize(v.size), replicas: Number(v.replicas) }),
  });

export const rollBackApp = (app: Named, to: number) =>
  action(rpc.app.rollBackApp, {
    ...on(app, "Roll back", `app rollback --to ${to}`),
    description: `Instances return to revision ${to}. The contents of volumes do not change.`,
    request: () => ({ name: app.name, to }),
  });

export function appActions(app: Live<"app">): Actions {
  const candidates = app.status.history.filter((r) => !r.failure);
  const previous = candidates.findLast((r) => !r.unverified) ?? candidates.at(-1);
  return [apps.edit(app.record), previous && rollBackApp(app, previous.revision)];
}

export function appMenu(app: Live<"app">): Actions {
  const running = app.status.desired === DesiredState.RUNNING;
  const danger = "All instances stop, and the files outside their volumes are lost.";
  return [
    (!running || !!app.record.spec?.job) &&
      action(rpc.app.startApp, { ...on(app, "Start", "app start"), immediate: true }),
    running && action(rpc.app.stopApp, { ...on(app, "Stop", "app stop"), danger }),
    running &&
      !app.record.spec?.job &&
      action(rpc.app.restartApp, {
        ...on(app, "Restart", "app restart"),
        description: "Instances restart one at a time.",
      }),
    backUp("app", app),
    apps.remove(app.record, `${danger} The app's revisions and logs are deleted. Its volumes are kept.`, {
      command: () => ["app", "rm", app.name, "--force"],
      request: (_, { acceptedLosses }) => ({ name: app.name, force: true, acceptedLosses }),
    }),
  ];
}
