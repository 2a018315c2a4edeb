// This file defines the actions that call the standard methods of ResourceService.

import { type DescField, fromJson, getOption, type JsonObject, type MessageInitShape } from "@bufbuild/protobuf";
import { call, errorText, pinned } from "@/api/client";
import { rpc } from "@/api/rpc";
import { showUpdate } from "@/api/store";
import { type Meta, MetaSchema } from "@/gen/argon/v1/meta_pb";
import { type DeleteResourceRequest, ResourceSchema } from "@/gen/argon/v1/resource_service_pb";
import { computed, create_only, immutable, input_only, secret_for } from "@/gen/argon/v1/rules_pb";
import {
  action,
  type Action,
  blaming,
  Conflict,
  type Field,
  initialValue,
  nameField,
  on,
  removal,
  resolveValues,
  type Submission,
  type UnaryAction,
  type Values,
} from "@/lib/action";
import { escapeInvisible, shellQuote } from "@/lib/format";
import {
  type Case,
  inProjects,
  kindOf,
  type Kinds,
  nounOf,
  partJson,
  partOf,
  projectOf,
  reading,
  resourcePath,
  watched,
  writing,
} from "@/lib/kind";
import { lines, removedKeys } from "@/lib/parse";
import { currentPath, href, leave, navigate } from "@/lib/router";
import * as schema from "@/lib/schema";
import { type Design, loadSources, schemaFields } from "@/lib/schema-form";
import { Review } from "@/ui/review";
import { toast } from "@/ui/toast";

type ResourceInit = MessageInitShape<typeof ResourceSchema>;
type Inits = { [K in Case]: Extract<ResourceInit["kind"], { case: K }>["value"] };
type Fields<M> = Partial<Omit<M, "$typeName" | "$unknown">>;

/** The writable fields of a resource. An update fails if it has an outdated revision. */
type Draft<K extends Case> = Fields<Meta> & { name: string; spec?: Inits[K]["spec"] };

/** An update. Its paths are within the spec, and may be omitted if it sets only the spec's populated fields. */
type Change<K extends Case> = Draft<K> & { paths?: string[]; newName?: string };

const wrap = <K extends Case>(field: K, { spec, ...meta }: Draft<K>) =>
  ({ kind: { case: field, value: { meta, spec } } }) as ResourceInit;

export const getAction = <K extends Case>(field: K, spec: UnaryAction<{ name: string }, Kinds[K]>) =>
  action(reading(field, rpc.resource.getResource), {
    ...spec,
    request: async (...input) => ({ ...(await spec.request(...input)), kind: kindOf(field).name }),
    done: (r, v) => spec.done?.(r.resource?.kind.value as Kinds[K], v),
  });

export const createAction = <K extends Case>(field: K, spec: UnaryAction<Draft<K>, unknown>) =>
  action(writing(field, rpc.resource.createResource), {
    ...spec,
    request: async (...input) => ({ resource: wrap(field, await spec.request(...input)) }),
  });

export const updateAction = <K extends Case>(field: K, spec: UnaryAction<Change<K>, unknown>) =>
  action(writing(field, rpc.resource.updateResource), {
    ...spec,
    async request(...input) {
      const { paths = [], newName, ...draft } = await spec.request(...input);
      return { resource: wrap(field, draft), updateMask: { paths: paths.map((path) => `spec.${path}`) }, newName };
    },
    done(response, values) {
      showUpdate(response.resource?.kind.value ?? {});
      return spec.done?.(response, values);
    },
  });

function deleteAction(field: Case, name: string, spec: UnaryAction<Fields<DeleteResourceRequest>, unknown>): Action {
  const kind = kindOf(field).name;
  const base = action(writing(field, rpc.resource.deleteResource), {
    ...spec,
    request: async (...input) => ({ ...(await spec.request(...input)), kind }),
  });
  // The form itself asks for the confirmations.
  const dryRun = { kind, name, validateOnly: true, force: true, acceptLoss: true };
  const obstacle = () => call(rpc.resource.deleteResource, dryRun, spec).then(() => undefined, errorText);
  return { ...base, load: async () => ({ ...base, obstacle: await obstacle() }) };
}

/** What the schema cannot say about the form of a creation or an edit. */
export interface FormDesign<K extends Case> {
  /** Returns the common fields. The record is absent in a creation. */
  fields(record?: Kinds[K]): Design;
  /** Reports whether a field applies. The default is that all do. */
  applies?(path: string, values: Values, record?: Kinds[K]): unknown;
  /** Returns the values to send, for example with the name of an image that it has pulled. */
  prepare?(values: Values, submission: Submission): Values | Promise<Values>;
}

export interface Creation<K extends Case>
  extends Partial<FormDesign<K>>, Partial<Pick<Action, "label" | "danger" | "description" | "method" | "script">> {
  /** Replaces the words "NOUN create NAME" of the command. */
  command?(values: Values): string[];
  /** Replaces the call of CreateResource, unless it returns undefined. */
  send?(resource: Kinds[K], values: Values, submission: Submission): ReturnType<Action["run"]> | undefined;
  /** Opens the page of the new resource. */
  open?: boolean;
}

const metaLeaves = schema.leavesOf(MetaSchema).filter((l) => ["name", "labels", "deletionProtection"].includes(l.path));
const specLeaves = (field: Case) => schema.leavesOf(partOf(field, "spec"));

function isMutable(field: Case, { field: f, parents }: schema.Leaf): boolean {
  const chain = [...parents, f];
  const path = ["spec", ...chain.map((at) => at.name)].join(".");
  const isFixed = chain.some((at) => getOption(at, immutable) || getOption(at, create_only));
  return !isFixed && !kindOf(field).documents?.createOnly.includes(path);
}

const editable = (field: Case) => [...metaLeaves.slice(1), ...specLeaves(field)];
const jsonOf = (field: Case, record?: Kinds[Case]) => ({
  ...partJson(field, "meta", record),
  ...partJson(field, "spec", record),
});
const valuesOf = (field: Case, record: Kinds[Case]) => schema.toValues(editable(field), jsonOf(field, record));
const isDirective = (f: DescField) => getOption(f, input_only) || getOption(f, secret_for);
const removalKey = (path: string) => `${path}:remove`;

/** Returns the fields that create a resource, or that edit a record. */
async function formFields<K extends Case>(field: K, design: FormDesign<K>, record?: Kinds[K]) {
  const sources = await loadSources(partOf(field, "spec"), record && projectOf(field, record.meta));
  const leaves = record
    ? editable(field).filter((leaf) => isMutable(field, leaf))
    : [...metaLeaves, ...specLeaves(field)];
  const derived = schemaFields(leaves, jsonOf(field, record), { name: nameField, ...design.fields(record) }, sources);
  const fields: Record<string, Field> = {};
  for (const [path, f] of Object.entries(derived)) {
    const when = (v: Values) => (f.when?.(v) ?? true) && (!design.applies || design.applies(path, v, record));
    const isStoredSecret = record && leaves.some((leaf) => leaf.path === path && schema.isSecret(leaf.field));
    fields[path] = { ...f, when, ...(isStoredSecret && { placeholder: "Unchanged", required: false }) };
    if (isStoredSecret)
      fields[removalKey(path)] = {
        label: `Remove: ${f.label}`,
        type: "checkbox",
        group: "Stored secrets",
        when,
        danger: "The stored secret is lost.",
      };
  }
  // A hidden field is empty, so hiding a stored value at the start would remove it unasked.
  const shown = resolveValues(fields, {});
  for (const [path, f] of Object.entries(fields)) if (record && initialValue(f) && !shown[path]) f.when = undefined;
  fields.labels = { flag: "label", ...fields.labels, hint: "One KEY=VALUE on each line." };
  fields.deletionProtection = { flag: "deletion-protection", ...fields.deletionProtection, hint: "Refuse a removal." };
  return fields;
}

function toResource<K extends Case>(field: K, values: Values) {
  const json = { meta: schema.toJsonObject(metaLeaves, values), spec: schema.toJsonObject(specLeaves(field), values) };
  return { json, resource: fromJson(ResourceSchema, { [field]: json }) };
}

/** Returns a command for the changed fields, unless flags can express them all. name is absent in a creation. */
function script(field: Case, fields: Record<string, Field>, values: Values, name?: string) {
  const { name: kind, documents } = kindOf(field);
  const before = (path: string) => (name ? initialValue(fields[path]) : "");
  const changed = editable(field).filter(
    ({ path }) => path in fields && (values[path] !== before(path) || values[removalKey(path)]),
  );
  const hasFlag = ({ path, field: f }: schema.Leaf) =>
    fields[path].flag && (values[path] || fields[path].type === "checkbox") && !(name && schema.isMany(f));
  if (changed.every(hasFlag) || documents?.unsupported) return undefined;
  const project = inProjects(field) ? ` --project ${shellQuote(values.project)}` : "";
  // A document that omits something keeps it.
  const unsets = ({ path, field: f }: schema.Leaf) =>
    f.fieldKind === "map"
      ? removedKeys(lines(before(path)), values[path]).length
      : !values[path] && (schema.hasPresence(f) || !!f.enum || getOption(f, computed));
  if (name && changed.some(unsets)) return `argon edit ${kind} ${shellQuote(name)}${project}`;
  const document: JsonObject = { kind, name: name ?? (values.name || "NAME") };
  for (const leaf of changed) {
    const path = metaLeaves.includes(leaf) ? leaf.path : `spec.${leaf.path}`;
    schema.setValue(document, path, schema.documentValue(leaf, values[leaf.path]));
  }
  const text = JSON.stringify(document, null, 1).replace(/\n */g, " ");
  return `printf %s ${shellQuote(escapeInvisible(text))} | argon apply -f -${project}`;
}

function createForm<K extends Case>(field: K, command: string, design: FormDesign<K> & Creation<K>): Action {
  const method = design.method ?? writing(field, rpc.resource.createResource);
  const create = async (resource: ResourceInit, project: string) =>
    (await call(rpc.resource.createResource, { resource }, { project })).warnings.forEach((w) => toast(w, "warn"));
  const base: Action = {
    label: design.label ?? `Create ${nounOf(field)}`,
    method,
    danger: design.danger,
    description: design.description,
    command: design.command ?? ((v) => [...command.split(" "), "create", v.name || "NAME"]),
    async run(input, submission) {
      const values = (await design.prepare?.(input, submission)) ?? input;
      const { resource } = toResource(field, values);
      const result = await (design.send?.(resource.kind.value as Kinds[K], values, submission) ??
        create(resource, inProjects(field) ? values.project : ""));
      if (design.open) navigate(href(resourcePath(kindOf(field).name, { name: values.name, project: values.project })));
      return result;
    },
  };
  const load = async () => {
    const fields = await formFields(field, design);
    return { ...base, fields, script: design.script ?? ((v: Values) => script(field, fields, v)) };
  };
  return { ...base, load };
}

/** Returns the request that makes the changes of a form to a record. */
function updateRequest(field: Case, { id, name, revision }: Meta, values: Values, changed: string[]) {
  const { json, resource } = toResource(field, values);
  Object.assign(resource.kind.value!.meta!, { id, name, revision });
  const isChanged = ({ path }: schema.Leaf) => changed.includes(path) || changed.includes(removalKey(path));
  const paths = [
    ...metaLeaves.filter(isChanged).map((leaf) => `meta.${leaf.field.name}`),
    ...specLeaves(field)
      .filter(isChanged)
      .map((leaf) => `spec.${schema.maskPath(leaf, json.spec)}`),
  ];
  return { resource, updateMask: { paths: [...new Set(paths)] } };
}

/** Reads the current state of a resource, which may have been renamed. */
async function reread<K extends Case>(field: K, meta: Meta) {
  const request = { kind: kindOf(field).name, name: watched(field)?.get(meta.id)?.name ?? meta.name };
  const { resource } = await call(rpc.resource.getResource, request, { project: projectOf(field, meta) });
  const record = resource!.kind.value as Kinds[K];
  if (record.meta!.id !== meta.id) throw new Error(`Another ${nounOf(field)} now has the name ${meta.name}.`);
  return record;
}

/**
 * Returns the current meta of a record that a form shows, or throws a Conflict. The revision alone cannot decide that: a
 * migration changes it, and the rename of a resource that the form names does not.
 */
async function unchangedMeta(field: Case, shown: Kinds[Case]): Promise<Meta> {
  const now = await reread(field, shown.meta!);
  const state = (r: Kinds[Case]) => JSON.stringify(valuesOf(field, r)) + r.meta!.generation;
  if (state(now) === state(shown)) return now.meta!;
  throw new Conflict(now.meta!.revision === shown.meta!.revision ? undefined : now.meta!.lastChange?.by);
}

/** Returns the values that the fields have after a dry run. The cluster may have completed or ignored input. */
function predicted(field: Case, fields: Record<string, Field>, input: Values, before: Values, after: Values): Values {
  // The cluster returns no secrets, and a form may show a friendlier value than the stored one.
  const isReturned = ({ path, field: f }: schema.Leaf) =>
    fields[path] && initialValue(fields[path]) === before[path] && !schema.isSecret(f) && !isDirective(f);
  return {
    ...input,
    ...Object.fromEntries(
      editable(field)
        .filter(isReturned)
        .map(({ path }) => [path, after[path]]),
    ),
  };
}

function editForm<K extends Case>(field: K, words: string[], design: FormDesign<K>, meta: Meta, label: string): Action {
  const project = projectOf(field, meta);
  const base = {
    ...on({ name: meta.name, project }, label, words.join(" ")),
    method: writing(field, rpc.resource.updateResource),
    edit: true,
  };
  async function load(): Promise<Action> {
    const record = await reread(field, meta);
    const fields = await formFields(field, design, record);
    const stored = valuesOf(field, record);
    async function prepare(input: Values, submission: Submission) {
      const values = { ...stored, ...((await design.prepare?.(input, submission)) ?? input) };
      const current = await unchangedMeta(field, record);
      return (changed: string[], validateOnly = true) =>
        call(
          rpc.resource.updateResource,
          { ...updateRequest(field, current, values, changed), validateOnly },
          { project },
        );
    }
    return {
      ...base,
      fields,
      script: (v) => script(field, fields, v, meta.name),
      async review(input, submission) {
        const effects = await blaming(submission.changed, await prepare(input, submission));
        const values = predicted(field, fields, input, stored, valuesOf(field, effects.resource!.kind.value!));
        return <Review {...{ fields, input, values, effects }} />;
      },
      async run(input, submission) {
        const update = await prepare(input, submission);
        showUpdate((await update(submission.changed, false)).resource!.kind.value!);
      },
    };
  }
  return { ...base, load, run: () => Promise.reject(new Error("The form has not loaded.")) };
}

export interface KindDesign<K extends Case> extends FormDesign<K> {
  /** The CLI's command group, such as "device-pool". */
  command: string;
  /** The CLI's verb for an edit, if that is not "set". */
  setVerb?: string;
  /** The path of the page that lists the kind. */
  list: string;
}

/** Binds the standard methods to one kind. */
export function resourceKind<K extends Case>(field: K, design: KindDesign<K>) {
  const { name: kind, renamable } = kindOf(field);
  const subject = (meta: Meta) => ({
    name: meta.name,
    project: projectOf(field, meta),
    pin: watched(field)?.get(meta.id)?.pin ?? pinned(kind, meta).pin,
  });
  const words = [...design.command.split(" "), design.setVerb ?? "set"];
  return {
    field,
    list: design.list,
    subject,
    create: (creation: Creation<K> = {}) =>
      createForm(field, design.command, { ...design, command: undefined, ...creation }),
    /** Returns the form for all mutable fields. It can put other fields first. */
    edit: ({ meta }: Kinds[K], label = "Edit", fields = design.fields) =>
      editForm(field, words, { ...design, fields }, meta!, label),
    rename: ({ meta }: Kinds[K]) =>
      renamable &&
      updateAction(field, {
        ...on(subject(meta!), "Rename", `${design.command} rename`),
        fields: { name: { ...nameField, value: meta!.name } },
        command: (v) => [design.command, "rename", meta!.name, v.name],
        request: (v) => ({ name: meta!.name, newName: v.name }),
        done(_, { name }) {
          const isOpen = `${currentPath.value}/`.startsWith(`${resourcePath(kind, meta!)}/`);
          if (isOpen) navigate(href(resourcePath(kind, { ...meta, name })), { replace: true });
        },
      }),
    remove: (
      { meta }: Kinds[K],
      danger: Action["danger"],
      more?: Partial<UnaryAction<Fields<DeleteResourceRequest>, unknown>>,
    ) =>
      deleteAction(field, meta!.name, {
        ...removal(subject(meta!), design.command, danger),
        title: `Remove ${nounOf(field)} ${meta!.name}`,
        done: () => leave(resourcePath(kind, meta!), design.list),
        ...more,
      }),
  };
}
