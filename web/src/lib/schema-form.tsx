// This file derives the fields of a form from the schema, with their help texts and limits.

import { type DescField, type DescMessage, getOption, type JsonValue, ScalarType } from "@bufbuild/protobuf";
import { type Duration } from "@bufbuild/protobuf/wkt";
import { live } from "@/api/store";
import { computed, default_value, needs_stop } from "@/gen/argon/v1/rules_pb";
import { field as validation } from "@/gen/buf/validate/validate_pb";
import { choices, type Field, type Values } from "@/lib/action";
import { exactDuration, exactSize } from "@/lib/format";
import { caseOf, inProjects, listResources, watched } from "@/lib/kind";
import { lines } from "@/lib/parse";
import * as schema from "@/lib/schema";
import { Rows } from "@/ui/field";

/**
 * The common fields of a form in their order, with what the schema cannot say about each. A key is the path of a leaf,
 * or of a leaf in a row.
 */
export type Design = Record<string, Designed>;

interface Designed extends Partial<Field> {
  /** Offers the resources that a reference can name as the only choices. */
  choose?: boolean;
  /** The field is not in the schema, and is not sent. */
  extra?: boolean;
}

export interface Sources {
  comments: Record<string, string>;
  /** Returns the names that a reference to a kind can have. */
  names(kind: string, project: string): string[];
}

/** Loads the help texts, and the resources that a message can refer to. */
export async function loadSources(message: DescMessage, project?: string): Promise<Sources> {
  const kinds = [...new Set(schema.targetKinds(message))].flatMap((kind) => caseOf(kind) ?? []);
  const [{ default: comments }, ...lists] = await Promise.all([
    import("../../../api/schema/comments/comments.json"),
    ...kinds.map((field) => listResources(field, project)),
  ]);
  return {
    comments,
    names(kind, project) {
      const field = caseOf(kind);
      const metas = field
        ? (watched(field)?.all ?? lists[kinds.indexOf(field)]).map((r) => r.meta!)
        : live.server.all.map((s) => s.meta);
      const own = metas.filter((meta) => !field || !inProjects(field) || (meta.project || "default") === project);
      return own.map((meta) => meta.name);
    },
  };
}

function formatLimit(f: DescField, limit: number | bigint | Duration): string {
  if (typeof limit === "object") return exactDuration(Number(limit.seconds) + limit.nanos / 1e9) || "0s";
  return schema.isSize(f) ? exactSize(BigInt(limit)) : String(limit);
}

function range(f: DescField): string {
  const rules = getOption(f, validation).type.value;
  if (!rules || !("lessThan" in rules)) return "";
  const [least, most] = [rules.greaterThan, rules.lessThan].map(
    ({ value }) => value !== undefined && formatLimit(f, value as number),
  );
  return least && most ? `From ${least} to ${most}.` : least ? `At least ${least}.` : most ? `At most ${most}.` : "";
}

function stringRules(f: DescField) {
  const { type } = getOption(f, validation);
  const single = type.case === "repeated" ? type.value.items?.type : type;
  return single?.case === "string" ? single.value : undefined;
}

function placeholder({ field: f, parents }: schema.Leaf): string | undefined {
  const text = parents.length ? "" : getOption(f, default_value);
  const number = /\d+/.exec(text)?.[0] ?? "";
  if (text && schema.isSize(f)) return exactSize(BigInt(number));
  if (text) return schema.isDuration(f) ? exactDuration(Number(number)) : text.replaceAll("'", "");
  if (getOption(f, computed)) return "Automatic";
  const example = stringRules(f)?.example[0] ?? (schema.isSize(f) ? "512MiB" : schema.isDuration(f) && "30s");
  return example ? `Such as ${example}` : undefined;
}

function control(f: DescField): Partial<Field> {
  const options = f.enum?.values.slice(1).map(schema.enumWord) ?? stringRules(f)?.in ?? [];
  if (schema.isMany(f)) return { type: "list", keyed: f.fieldKind === "map", ...(options.length > 0 && { options }) };
  if (options.length) return { options, placeholder: "Default" };
  if (f.scalar === ScalarType.BOOL)
    return schema.hasPresence(f) ? { options: ["on", "off"], placeholder: "Default" } : { type: "checkbox" };
  if (f.scalar === ScalarType.BYTES || f.name.endsWith("_pem")) return { type: "document" };
  return schema.isSecret(f) ? { type: "password" } : {};
}

function hint({ field: f, parents }: schema.Leaf, { comments }: Sources, isChoice?: boolean): string {
  const comment = comments[`${f.parent.typeName}.${f.name}`];
  return [
    !(f.message && comment?.startsWith(f.message.name)) && comment, // The comment of a type is written for programmers.
    range(f),
    f.fieldKind === "map" ? "One KEY=VALUE on each line." : !isChoice && listHint(f),
    [f, ...parents].some((at) => getOption(at, needs_stop)) && "Can change only while the workload is stopped.",
  ]
    .filter(Boolean)
    .join(" ");
}

const listHint = (f: DescField) => schema.isMany(f) && !f.enum && !schema.isRows(f) && "One on each line.";

/** Hides a member of a oneof while an earlier member has input. */
function oneofCondition({ field, parents }: schema.Leaf) {
  const member = [...parents, field].find((f) => f.oneof);
  const earlier = member?.oneof!.fields.slice(0, member.oneof!.fields.indexOf(member)) ?? [];
  return (v: Values) =>
    !earlier.some((f) => Object.keys(v).some((path) => v[path] && schema.isBelow(path, f.jsonName)));
}

function rowsOf({ path, field }: schema.Leaf, design: Design, sources: Sources): Partial<Field> {
  const leaves = schema.leavesOf(field.message!);
  const designed = Object.entries(design).filter(([key]) => key.startsWith(`${path}.`));
  const common = designed.length
    ? designed.map(([key, value]) => [key.slice(path.length + 1), value])
    : leaves.map((leaf) => [leaf.path, {}]);
  const fields = schemaFields(leaves, undefined, Object.fromEntries(common), sources);
  return { render: (value, set, project) => <Rows {...{ fields, value, set, project }} /> };
}

function leafField(leaf: schema.Leaf, value: string, design: Design, sources: Sources): Field {
  const { field: f, path } = leaf;
  const kind = schema.targetKind(f);
  const names = kind ? (project: string) => sources.names(kind, project) : undefined;
  const derived: Field = {
    label: schema.labelOf(f),
    value,
    hint: hint(leaf, sources, design[path]?.choose || !!design[path]?.options),
    placeholder: placeholder(leaf),
    suggestions: names,
    when: oneofCondition(leaf),
    describe: (text) => (schema.isSecret(f) && text ? ["(secret)"] : schema.describe(f, text)),
    group: path in design ? undefined : leaf.parents.map(schema.labelOf).join(" › ") || "General",
    ...control(f),
    ...(schema.isRows(f) && rowsOf(leaf, design, sources)),
    ...(design[path]?.choose && { options: names }),
    ...design[path],
  };
  // A current value must stay selectable, even if the user cannot list the resource that it names.
  const options = (project: string) => {
    const offered = choices(derived, project);
    return [...offered, ...lines(value).filter((item) => !offered.some(([key]) => key === item))];
  };
  return derived.options ? { ...derived, options } : derived;
}

/** Returns the fields for the leaves of a message, by path. The design's fields come first, and the rest is folded. */
export function schemaFields(leaves: schema.Leaf[], json: JsonValue | undefined, design: Design, sources: Sources) {
  const values = schema.toValues(leaves, json);
  const fields: Record<string, Field> = {};
  for (const path of new Set([...Object.keys(design), ...Object.keys(values)])) {
    const leaf = leaves.find((l) => l.path === path);
    if (leaf) fields[path] = leafField(leaf, values[path], design, sources);
    else if (design[path].extra) fields[path] = design[path] as Field;
  }
  return fields;
}
