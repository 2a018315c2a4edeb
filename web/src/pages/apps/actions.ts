import { rpc } from "@/api/rpc";
import { type Live, type Named } from "@/api/store";
import { DesiredState } from "@/gen/argon/v1/machine_pb";
import { action, type Actions, type Field, nameField, networkField, on } from "@/lib/action";
import { exactSize } from "@/lib/format";
import { lines, match, parsePublishedPorts, parseSize, removedKeys } from "@/lib/parse";
import { createAction, deleteAction, updateAction } from "@/lib/resource";
import { href, leave, navigate, pathOf } from "@/lib/router";
import { lifecycleFields, parseHealthCheck, parseLifecycle } from "@/pages/apps/lifecycle";
import { parseRuntimeOptions, runtimeFields } from "@/pages/apps/options";
import { backUp } from "@/pages/backups/actions";
import { imagesOfFormat } from "@/pages/storage/images";
import { pullField, resolveImage } from "@/pages/storage/registries";

const imageField: Field = {
  label: "Image",
  flag: "image",
  required: true,
  suggestions: (project) => imagesOfFormat("app")(project),
  hint: "An image in the project, or a reference such as nginx:1.27.",
};
const environmentField: Field = {
  label: "Environment",
  type: "list",
  flag: "env",
  hint: "One NAME=VALUE on each line.",
};
const instancesField: Field = { label: "Instances", type: "number", flag: "instances", required: true, value: 1 };

const volumeSyntax = "NAME:PATH[,size=SIZE][,subpath=DIR][,nocopy]";

const shareSyntax = "NAME:PATH[,ro] or external/NAME[/SUBPATH]:PATH[,ro]";

function parseShare(line: string) {
  const pattern = /^(?:external\/([^/:]+)(?:\/([^:]+))?|([^/:]+)):([^,]+)(,ro)?$/;
  const [external, subPath, name, path, mode] = match(line, pattern, "share", shareSyntax);
  return { external, subPath, name, path, readOnly: !!mode };
}

function parseVolume(line: string) {
  const [name, path, size, subPath, noCopy] = match(
    line,
    /^([^:]+):([^,]+)(?:,size=([^,]+))?(?:,subpath=([^,]+))?(,nocopy)?$/,
    "volume",
    volumeSyntax,
  );
  return { name, path, sizeBytes: parseSize(size), subPath, noCopy: !!noCopy };
}

function parseSecret(line: string) {
  const [variable, name] = match(line, /^([^=]+)=(.+)$/, "secret", "NAME=SECRET");
  return { variable, name };
}

export const runApp = (job: boolean) =>
  createAction("app", {
    label: job ? "Run job" : "Run app",
    fields: {
      name: nameField,
      image: imageField,
      pull: pullField,
      memory: { label: "Memory", flag: "memory", placeholder: "256MiB" },
      singleton: {
        label: "Singleton",
        type: "checkbox",
        flag: "singleton",
        hint: "Two instances never run at the same time.",
        when: () => !job,
      },
      instances: { ...instancesField, when: (v) => !job && !v.singleton },
      tasks: { label: "Tasks", type: "number", flag: "tasks", placeholder: "1", when: () => job },
      retries: { label: "Retries", type: "number", min: 0, flag: "retries", when: () => job },
      schedule: { label: "Cron schedule (UTC)", flag: "schedule", placeholder: "Run once, now", when: () => job },
      network: networkField,
      ...lifecycleFields(job),
      ports: {
        label: "Published ports",
        type: "list",
        flag: "publish",
        hint: "One on each line, such as 8080:80.",
        when: () => !job,
      },
      args: { label: "Arguments", type: "list", hint: "One on each line." },
      env: environmentField,
      volumes: { label: "Volumes", type: "list", flag: "volume", hint: volumeSyntax },
      shares: { label: "Shares", type: "list", flag: "share", hint: shareSyntax },
      secrets: { label: "Secret variables", type: "list", flag: "env-secret", hint: "NAME=SECRET" },
      ...runtimeFields,
    },
    command: (v) => [
      "app",
      "run",
      v.name || "NAME",
      ...(job ? ["--job"] : []),
      ...(v.args ? ["--", ...lines(v.args)] : []),
    ],
    request: async (v, submission) => ({
      name: v.name,
      spec: {
        instances: job || v.singleton ? undefined : Number(v.instances),
        singleton: !!v.singleton,
        ...parseLifecycle(v),
        volumes: lines(v.volumes).map(parseVolume),
        job: job ? { tasks: Number(v.tasks), retries: Number(v.retries), schedule: v.schedule } : undefined,
        template: {
          memoryBytes: parseSize(v.memory),
          ports: parsePublishedPorts(v.ports),
          shares: lines(v.shares).map(parseShare),
          networks: v.network ? [{ networkId: v.network }] : [],
          container: {
            ...parseRuntimeOptions(v),
            arguments: lines(v.args),
            environment: lines(v.env),
            secrets: lines(v.secrets).map(parseSecret),
            health: parseHealthCheck(v),
            imageId: await resolveImage(v, submission),
          },
        },
      },
    }),
    done: (_, { name, project }) => navigate(href(pathOf("apps", { name, project }))),
  });

function update(app: Live<"app">) {
  const template = app.record.spec?.template;
  const container = template?.container;
  return (
    container &&
    updateAction("app", {
      ...on(app, "Update", "app update"),
      edit: true,
      description: "Instances are replaced in a rolling update.",
      fields: {
        image: { ...imageField, value: app.status.image, when: () => !container.bus },
        pull: { ...pullField, when: (v) => v.image && v.image !== app.status.image },
        memory: { label: "Memory", flag: "memory", required: true, value: exactSize(template.memoryBytes) },
        env: { ...environmentField, value: container.environment },
      },
      command: (v) => [
        "app",
        "update",
        app.name,
        ...removedKeys(container.environment, v.env).flatMap((key) => ["--remove-env", key]),
      ],
      async request(v, submission) {
        const imageId = submission.changed.includes("image") ? await resolveImage(v, submission) : container.imageId;
        const environment = submission.changed.includes("env") ? lines(v.env) : container.environment;
        return {
          name: app.name,
          revision: app.meta.revision,
          spec: { template: { memoryBytes: parseSize(v.memory), container: { imageId, environment } } },
          paths: ["template.memory_bytes", "template.container.image_id", "template.container.environment"],
        };
      },
    })
  );
}

function scale(app: Live<"app">) {
  const { spec } = app.record;
  if (!spec || spec.job || spec.singleton || spec.everywhere) return undefined;
  return updateAction("app", {
    ...on(app, "Scale", "app update"),
    edit: true,
    fields: { instances: { ...instancesField, value: spec.instances } },
    request: (v) => ({
      name: app.name,
      revision: app.meta.revision,
      spec: { instances: Number(v.instances) },
      paths: ["instances"],
    }),
  });
}

export const rollBackApp = (app: Named, to: number) =>
  action(rpc.app.rollBackApp, {
    ...on(app, "Roll back", `app rollback --to ${to}`),
    description: `Instances return to revision ${to}. The contents of volumes do not change.`,
    request: () => ({ name: app.name, to }),
  });

export function appActions(app: Live<"app">): Actions {
  const candidates = app.status.history.filter((r) => !r.failure);
  const previous = candidates.findLast((r) => !r.unverified) ?? candidates.at(-1);
  return [update(app), scale(app), previous && rollBackApp(app, previous.revision)];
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
    deleteAction("app", {
      ...on(app, "Remove", "app rm --force"),
      danger: `${danger} The app's revisions and logs are deleted. Its volumes are kept.`,
      request: (_, { acceptedLosses }) => ({ name: app.name, force: true, acceptedLosses }),
      done: () => leave(pathOf("apps", app), "/apps"),
    }),
  ];
}
