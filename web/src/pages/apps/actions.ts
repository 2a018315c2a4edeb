import { rpc } from "@/api/rpc";
import { type Live, live, type Named } from "@/api/store";
import { importImage } from "@/api/upload";
import { DesiredState } from "@/gen/argon/v1/machine_pb";
import {
  action,
  type Actions,
  type Field,
  nameField,
  networkField,
  on,
  type Submission,
  type Values,
} from "@/lib/action";
import { exactSize } from "@/lib/format";
import { lines, match, parsePublishedPorts, parseSize, removedKeys } from "@/lib/parse";
import { href, leave, navigate, pathOf } from "@/lib/router";
import { lifecycleFields, parseHealthCheck, parseLifecycle } from "@/pages/apps/lifecycle";
import { parseRuntimeOptions, runtimeFields } from "@/pages/apps/options";
import { imagesOfFormat } from "@/pages/storage/images";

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

/** Returns the name of the project's image for a reference. Like the CLI, it pulls the image if necessary. */
async function resolveImage({ image, project }: Values, { onProgress }: Submission): Promise<string> {
  const url = `oci://${image}`;
  const known =
    live.image.find(image, project) ??
    live.image.in(project).find((i) => i.record.source === url && i.record.sourceFormat === "app");
  if (known) return known.name;
  const base =
    image
      .toLowerCase()
      .replace(/^.*\//, "")
      .slice(0, 50)
      .match(/[a-z0-9]+/g)
      ?.join("-") ?? "image";
  let name = base;
  for (let n = 2; live.image.find(name, project); n++) name = `${base}-${n}`;
  await importImage({ name, format: "app", url, source: url }, project, onProgress);
  return name;
}

function parseVolume(line: string) {
  const [name, path, size] = match(line, /^([^:]+):([^,]+)(?:,size=(.+))?$/, "volume", "NAME:PATH[,size=SIZE]");
  return { name, path, sizeBytes: parseSize(size) };
}

function parseSecret(line: string) {
  const [variable, name] = match(line, /^([^=]+)=(.+)$/, "secret", "NAME=SECRET");
  return { variable, name };
}

export const runApp = (job: boolean) =>
  action(rpc.app.createApp, {
    label: job ? "Run job" : "Run app",
    fields: {
      name: nameField,
      image: imageField,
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
      volumes: { label: "Volumes", type: "list", flag: "volume", hint: "NAME:PATH[,size=SIZE]" },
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
        instances: Number(v.instances),
        singleton: !!v.singleton,
        ...parseLifecycle(v),
        volumes: lines(v.volumes).map(parseVolume),
        job: job ? { tasks: Number(v.tasks), retries: Number(v.retries), schedule: v.schedule } : undefined,
        template: {
          memoryBytes: parseSize(v.memory),
          ports: parsePublishedPorts(v.ports),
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
  const { spec } = app.record;
  const template = spec?.template;
  const container = template?.container;
  return (
    container &&
    action(rpc.app.setApp, {
      ...on(app, "Update", "app update"),
      edit: true,
      description: "Instances are replaced in a rolling update.",
      fields: {
        image: { ...imageField, value: app.view.image, when: () => !container.bus },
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
          spec: {
            ...spec!,
            template: {
              ...template,
              memoryBytes: parseSize(v.memory) ?? 0n,
              container: { ...container, imageId, environment },
            },
          },
        };
      },
    })
  );
}

function scale(app: Live<"app">) {
  const { spec } = app.record;
  if (!spec || spec.job || spec.singleton || spec.everywhere) return undefined;
  return action(rpc.app.setApp, {
    ...on(app, "Scale", "app update"),
    edit: true,
    fields: { instances: { ...instancesField, value: spec.instances } },
    request: (v) => ({
      name: app.name,
      revision: app.meta.revision,
      spec: { ...spec, instances: Number(v.instances) },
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
  const previous = app.record.history.at(-1);
  return [update(app), scale(app), previous && rollBackApp(app, previous.revision)];
}

export function appMenu(app: Live<"app">): Actions {
  const running = app.record.desired === DesiredState.RUNNING;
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
    action(rpc.app.removeApp, {
      ...on(app, "Remove", "app rm --force"),
      danger: `${danger} The app's revisions and logs are deleted. Its volumes are kept.`,
      request: (_, { acceptedLosses }) => ({ name: app.name, force: true, acceptedLosses }),
      done: () => leave(pathOf("apps", app), "/apps"),
    }),
  ];
}
