import {
  type DescMessage,
  type DescMethod,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
} from "@bufbuild/protobuf";
import { type ComponentChildren } from "preact";
import { call, errorDetail, errorText } from "@/api/client";
import { isProjectScoped } from "@/api/session";
import { live, names } from "@/api/store";
import { ErrorReason } from "@/gen/argon/v1/error_pb";
import { type Amount, shellQuote } from "@/lib/format";
import { FieldError, lines } from "@/lib/parse";
import { toast } from "@/ui/toast";

/** Form input by field name. A checkbox is "on" or empty, and a list has one item on each line. */
export type Values = Record<string, string>;

/** An option's value, or its value and label. */
export type Choice = string | [string, string];

export interface Field {
  label: string;
  type?: "number" | "password" | "checkbox" | "list" | "document" | "file" | "directory";
  /** The initial input. A required select defaults to its first option. */
  value?: string | Amount | boolean | string[];
  /** The CLI flag with the same effect, without dashes. */
  flag?: string;
  /** Turns the field into a select, or into a group of checkboxes if the type is "list". */
  options?: Choice[] | ((project: string) => Choice[]);
  suggestions?: (project: string) => string[];
  required?: boolean;
  min?: number;
  placeholder?: string;
  hint?: string;
  /** A heading that is shown before the field. */
  section?: string;
  /** Shows the field only if an earlier field has certain input. A hidden field is empty. */
  when?: (values: Values) => unknown;
  /** Folds the field away with the others of this group. */
  group?: string;
  /** Says what a change of the field destroys or interrupts. */
  danger?: string | ((before: string, after: string) => string | false);
  render?: (value: string, set: (value: string) => void, project: string) => ComponentChildren;
  /** Returns one text for each element of a value, for display. */
  describe?: (value: string) => string[];
  /** The lines of the list have the form KEY=VALUE. */
  keyed?: boolean;
  /** Allows several files. */
  multiple?: boolean;
}

export interface Submission {
  file?: File;
  /** All files of a chosen directory. */
  files?: File[];
  /** The losses that the server has listed and the user has confirmed. */
  acceptedLosses: string[];
  /** The names of the fields that the user has changed. */
  changed: string[];
  onProgress(text: string): void;
}

/** An operation that the user can start. It defines the button, the form and the equivalent command. */
export interface Action {
  label: string;
  title?: string;
  /** The RPC whose permission the user needs. */
  method: DescMethod;
  /** If this is unset and the RPC acts on a project, the form asks for the project. */
  project?: string;
  description?: ComponentChildren;
  /** Says what the action destroys or interrupts. */
  danger?: ComponentChildren;
  /** Says why the action would fail now, unless the form's input removes the cause. */
  obstacle?: string;
  fields?: Record<string, Field>;
  /** The form changes an existing object, so the command has only the changed flags. */
  edit?: boolean;
  /** The action runs without a dialog. */
  immediate?: boolean;
  /** Returns the CLI arguments, without the flags of the fields. */
  command(values: Values): string[];
  /** Replaces the command if the action needs several commands. */
  script?(values: Values): string | undefined;
  /** Returns the complete action for the object's current state. A form calls it when it opens, and after a conflict. */
  load?(): Promise<Action>;
  /** Predicts the effect, which the form shows before it lets the user save. */
  review?(values: Values, submission: Submission): Promise<ComponentChildren>;
  /** Performs the action. Any content that it returns is shown as the result. */
  run(values: Values, submission: Submission): Promise<ComponentChildren | void>;
}

/** Actions, with falsy entries for the actions that do not apply. */
export type Actions = (Action | false | undefined)[];

export interface UnaryAction<Request, Response> extends Omit<Action, "run" | "method"> {
  /** Keeps the action on the object that the user chose, even if its name is reused while the dialog is open. */
  pin?: string;
  request(values: Values, submission: Submission): Request | Promise<Request>;
  done?(response: Response, values: Values): ComponentChildren | void;
}

/** Defines an action that calls one RPC. */
export function action<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  spec: NoInfer<UnaryAction<MessageInitShape<I>, MessageShape<O>>>,
): Action {
  return {
    ...spec,
    method,
    async run(values, submission) {
      const project = isProjectScoped(method) ? values.project : undefined;
      const response = await call(method, await spec.request(values, submission), { project, pin: spec.pin });
      (response as { warnings?: string[] }).warnings?.forEach((warning) => toast(warning, "warn"));
      return spec.done?.(response, values);
    },
  };
}

interface Subject {
  name: string;
  project?: string;
  pin?: string;
}

/** Returns the defaults for an action with the command "argon NOUN VERB NAME". */
export function on({ name, project, pin }: Subject, label: string, command: string) {
  return {
    label,
    title: `${label}: ${name}`,
    project,
    pin,
    command: () => [...command.split(" "), name],
    request: () => ({ name }),
  };
}

/** Returns the defaults for an action with the command "argon NOUN rm NAME". */
export function removal(subject: Subject, noun: string, danger: ComponentChildren) {
  return {
    ...on(subject, "Remove", `${noun} rm`),
    title: `Remove ${noun} ${subject.name}`,
    danger,
    request: (_: Values, { acceptedLosses }: Submission) => ({ name: subject.name, acceptedLosses }),
  };
}

export const nameField: Field = { label: "Name", required: true, hint: "Lowercase letters, digits and hyphens." };
export const sizeField: Field = { label: "Size", flag: "size", required: true, value: "10GiB" };
export const labelsField: Field = { label: "Labels", type: "list", flag: "label", hint: "One KEY=VALUE on each line." };
export const replicasField: Field = {
  label: "Replicas",
  flag: "replicas",
  options: ["1", "2", "3"],
  placeholder: "Store default",
};
export const storeField: Field = {
  label: "Store",
  flag: "store",
  options: () => ["mirror", "local", ...names(live.store.all)],
  placeholder: "Cluster default",
};
export const encryptField: Field = { label: "Encrypt", type: "checkbox", flag: "encrypt" };
export const networkField: Field = {
  label: "Network",
  flag: "network",
  placeholder: "Project default",
  options: (project) => [
    ...new Set([...names(live.network.in(project)), ...(live.project.find(project)?.record.spec?.networkIds ?? [])]),
  ],
};

export function choices({ options = [] }: Field, project: string): [string, string][] {
  return (typeof options === "function" ? options(project) : options).map((c) => (typeof c === "string" ? [c, c] : c));
}

export function initialValue({ value = "" }: Field): string {
  if (typeof value === "boolean") return value ? "on" : "";
  return Array.isArray(value) ? value.join("\n") : String(value);
}

/** Combines the user's input with the defaults. A select never keeps a value that it no longer offers. */
export function resolveValues(fields: Record<string, Field>, input: Values, project = ""): Values {
  const values: Values = { project };
  for (const [name, field] of Object.entries(fields)) {
    let value = input[name] ?? initialValue(field);
    if (field.options && field.type !== "list") {
      const offered = choices(field, values.project).map(([choice]) => choice);
      if (!offered.includes(value)) value = (field.required && !field.placeholder && !input[name] && offered[0]) || "";
    }
    values[name] = !field.when || field.when(values) ? value : "";
  }
  return values;
}

export const shownFields = (fields: Record<string, Field>, values: Values) =>
  Object.keys(fields).filter((name) => !fields[name].when || fields[name].when(values));

export const changedFields = (fields: Record<string, Field>, values: Values) =>
  Object.keys(fields).filter((name) => values[name] !== initialValue(fields[name]));

/** Says that another user has changed the object of a form. */
export class Conflict extends Error {
  constructor(readonly changedBy?: string) {
    super("The object was changed meanwhile.");
  }
}

export const isConflict = (error: unknown) =>
  error instanceof Conflict || errorDetail(error)?.reason === ErrorReason.CONFLICT;

/** Runs a dry run. It gives an error without a field the first changed field that causes the same error on its own. */
export async function blaming<T>(changed: string[], dryRun: (changed: string[]) => Promise<T>): Promise<T> {
  try {
    return await dryRun(changed);
  } catch (error) {
    if (errorDetail(error)?.field !== "" || isConflict(error)) throw error;
    for (const name of changed) {
      const alone = changed.length === 1 ? errorText(error) : await dryRun([name]).then(() => "", errorText);
      if (alone === errorText(error)) throw new FieldError(name, alone);
    }
    throw error;
  }
}

/** Merges the KEY=VALUE lines that two users have changed. The first user's value of a key wins. */
function mergeByKey(...texts: [mine: string, theirs: string, base: string]): string {
  const [mine, theirs, base] = texts.map((text) => new Map(lines(text).map((line) => [line.split("=")[0], line])));
  const keys = [...new Set([...mine.keys(), ...theirs.keys()])];
  return keys.flatMap((key) => (mine.get(key) === base.get(key) ? theirs : mine).get(key) ?? []).join("\n");
}

/**
 * Moves the user's input from a form's old fields to those that have another user's changes, and returns a note for
 * each of those changes. Only keyed lists are merged, because a merge of other lists is what neither user wrote.
 */
export function rebase(input: Values, old: Record<string, Field>, current: Record<string, Field>) {
  const [merged, notes]: Values[] = [{}, {}];
  for (const [name, field] of Object.entries(current)) {
    const [base, theirs] = [old[name] ?? field, field].map(initialValue);
    const mine = input[name] ?? base;
    if (mine !== base) merged[name] = field.keyed && theirs !== base ? mergeByKey(mine, theirs, base) : mine;
    if (theirs === base || theirs === mine) continue;
    const shown = field.describe?.(theirs).join("; ") || "an empty value";
    const outcome = mine === base ? "" : field.keyed ? " Your entries are added." : " Your input would replace that.";
    notes[name] = `Meanwhile, this has changed to: ${shown}.${outcome}`;
  }
  return { merged, notes };
}

function flagWords(field: Field, value: string, edit = false): string[] {
  if (!field.flag || value === (edit ? initialValue(field) : "")) return [];
  const flag = `--${field.flag}`;
  if (field.type === "checkbox") return [value ? flag : `${flag}=false`];
  if (field.type === "list") return lines(value).flatMap((item) => [flag, item]);
  if (field.type === "password") return [flag]; // Such flags read standard input.
  return [flag, field.type === "document" ? "FILE" : value];
}

/** Returns the shell command that has the same effect as submitting the form. */
export function commandLine(action: Action, values: Values): string {
  const script = action.script?.(values);
  if (script) return script;
  const words = action.command(values);
  const flags = Object.entries(action.fields ?? {}).flatMap(([name, field]) =>
    flagWords(field, values[name], action.edit),
  );
  // The CLI may have saved another project, so even the default project is named.
  if (isProjectScoped(action.method)) flags.push("--project", values.project);
  const end = words.includes("--") ? words.indexOf("--") : words.length;
  return ["argon", ...words.toSpliced(end, 0, ...flags)].map(shellQuote).join(" ");
}
