import { signal } from "@preact/signals";
import { type ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { errorDetail, errorText, sessionEnded } from "@/api/client";
import { can, isProjectScoped } from "@/api/session";
import { live, names, watchNames } from "@/api/store";
import {
  type Action,
  changedFields,
  commandLine,
  Conflict,
  isConflict,
  type Field,
  rebase,
  resolveValues,
  shownFields,
  type Submission,
  type Values,
} from "@/lib/action";
import { actionCount, preference } from "@/lib/hooks";
import { FieldError, lines } from "@/lib/parse";
import { currentProject } from "@/lib/router";
import { isBelow } from "@/lib/schema";
import { Bullets, Copyable, Failure } from "@/ui/display";
import { Fields } from "@/ui/field";
import { toast, toastError } from "@/ui/toast";

const showCommand = preference("show-command", "on");

/** The project that the user has last chosen in a form. */
const lastProject = signal("default");

function fieldsOf({ fields = {}, project, method }: Action, options: string[], value: string): Record<string, Field> {
  if (project || !isProjectScoped(method)) return fields;
  return {
    project: { label: "Project", required: true, options, value },
    ...fields,
  };
}

const reveal = (element: Element | null) => void element?.scrollIntoView({ block: "nearest" });

interface Outcome {
  busy?: string;
  error?: string;
  /** The errors and notes that belong to one field, by the field's name. */
  fieldErrors?: Values;
  losses?: string[];
  review?: ComponentChildren;
  result?: ComponentChildren;
}

/** Replaces the CLI's flags in a message with the labels of their fields. */
const withLabels = (message: string, fields: Field[]) =>
  message.replace(/(?<= )--([a-z-]+)/g, (word, flag) => {
    const label = fields.find((field) => field.flag === flag)?.label;
    return label ? `"${label}"` : word;
  });

/** Puts an error beside the shown field that it is about, if there is one. */
function locate(error: unknown, fields: Record<string, Field>, values: Values): Outcome {
  if (sessionEnded.value) return { error: "Your session had ended. Submit the form again." };
  const path =
    error instanceof FieldError ? error.field : errorDetail(error)?.field.replace(/^(meta|spec)\.|\[.*/g, "");
  const name = shownFields(fields, values).find((name) => path && isBelow(path, name));
  const message = withLabels(errorText(error), Object.values(fields));
  return name ? { fieldErrors: { [name]: message } } : { error: message };
}

interface FormProps {
  action: Action;
  onClose?(): void;
}

/**
 * The form of an action. With onClose, it closes on success or is replaced by the result.
 * Without onClose, it stays and the result appears below it.
 */
export function Form({ action, onClose }: FormProps) {
  const [{ loaded, error }, setState] = useState<{ loaded?: Action; error?: string }>({});
  const load = async () => {
    const loaded = await action.load!();
    setState({ loaded });
    return loaded;
  };
  useEffect(() => void (action.load && load().catch((error) => setState({ error: errorText(error) }))), []);
  if (!action.load) return <LoadedForm action={action} onClose={onClose} />;
  if (loaded) return <LoadedForm action={loaded} onClose={onClose} reload={load} />;
  return error ? <Failure error={error} /> : <p class="empty">Loading…</p>;
}

function LoadedForm({ action, onClose, reload }: FormProps & { reload?(): Promise<Action> }) {
  const [input, setInput] = useState<Values>({});
  const [files, setFiles] = useState<File[]>([]);
  const [{ busy, error, fieldErrors, losses, review, result }, setOutcome] = useState<Outcome>({});
  const element = useRef<HTMLFormElement>(null);
  // The choice is fixed, so that a change of roles cannot redirect an open form to another project.
  const [projects] = useState(() => names(live.project.all).filter((name) => can(action.method, name)));
  const [project] = useState(currentProject.value || lastProject.peek());
  const fields = fieldsOf(action, projects, project);
  const values = resolveValues(fields, input, action.project);
  const changed = changedFields(fields, values);
  // A review applies only to the input for which it was made.
  const reviewed = useRef(input);
  const reusedBy = useRef(watchNames());
  // The dialog could not focus a form that it had yet to load.
  useEffect(() => {
    if (reload && onClose) element.current?.querySelector<HTMLElement>("input, select, textarea, summary")?.focus();
  }, []);
  // Escape discards input only if it is pressed twice.
  const [warnedAt, setWarnedAt] = useState<Values>();
  useLayoutEffect(() => {
    const warn = (event: Event) => {
      if (!Object.keys(input).length || warnedAt === input || (busy && !needsReview)) return;
      event.preventDefault();
      setWarnedAt(input);
    };
    const form = element.current;
    form?.addEventListener("discard", warn);
    return () => form?.removeEventListener("discard", warn);
  });
  const needsReview = !!action.review && !(review && reviewed.current === input);

  async function explain(error: unknown): Promise<Outcome> {
    const detail = errorDetail(error);
    if (detail?.losses.length) return { losses: detail.losses };
    if (!isConflict(error) || !action.edit || !reload) return locate(error, fields, values);
    const { merged, notes } = rebase(input, fields, (await reload()).fields!);
    setInput(merged);
    const changedBy = error instanceof Conflict ? error.changedBy : detail?.changedBy;
    const author = changedBy ? `by ${changedBy}` : "elsewhere";
    return { fieldErrors: notes, error: `Nothing was saved, because this was changed ${author}. Review it again.` };
  }

  /** Fails once if a name in the input has passed to another object since the form was opened. */
  function checkNames() {
    for (const field of Object.keys(fields).filter((name) => fields[name].options || changed.includes(name)))
      for (const name of lines(values[field])) {
        const kind = reusedBy.current(name, values.project);
        if (!kind) continue;
        reusedBy.current = watchNames();
        throw new FieldError(field, `The name ${name} now belongs to another ${kind}. Check your input.`);
      }
  }

  async function perform(submission: Submission) {
    checkNames();
    if (needsReview) {
      const review = await action.review!(values, submission);
      reviewed.current = input;
      return setOutcome({ review });
    }
    const result = (await action.run(values, submission)) ?? undefined;
    actionCount.value++;
    setOutcome({ result });
    if (result) return;
    toast(`Accepted. ${action.title ?? action.label}`);
    onClose?.();
  }

  async function submit(event: Event) {
    event.preventDefault();
    if (busy) return;
    const onProgress = (busy: string) => setOutcome({ busy, review });
    onProgress("Working…");
    try {
      await perform({ file: files[0], files, changed, acceptedLosses: losses ?? [], onProgress });
    } catch (error) {
      if (!element.current)
        toastError(error); // The user has closed the form.
      else setOutcome(await explain(error).catch((failure) => ({ error: errorText(failure) })));
    }
  }

  if (result && onClose)
    return (
      <div class="stack">
        {result}
        <div class="row end">
          <button ref={(button) => button?.focus()} onClick={onClose}>
            Close
          </button>
        </div>
      </div>
    );
  return (
    <form ref={element} class="form" onSubmit={submit}>
      <div class="stack">
        {action.description && <div class="muted">{action.description}</div>}
        {action.obstacle && <div class="notice bad">{withLabels(action.obstacle, Object.values(fields))}</div>}
        {action.danger && <div class="notice warn">{action.danger}</div>}
        <Fields
          {...{ fields, values, project: values.project, errors: fieldErrors }}
          set={(name, value, chosen) => {
            setInput((before) => ({ ...before, [name]: value }));
            if (chosen) setFiles(chosen);
            if (name === "project") lastProject.value = value;
          }}
        />
      </div>
      <div class="stack submit">
        <details open={!!showCommand.value} onToggle={(e) => (showCommand.value = e.currentTarget.open ? "on" : "")}>
          <summary>Equivalent command</summary>
          <Copyable text={commandLine(action, values)} />
        </details>
        {!needsReview && review && (
          <section ref={reveal} class="stack review" aria-label="Review" aria-live="polite">
            {review}
          </section>
        )}
        {error && (
          <div key={error} ref={fieldErrors && Object.keys(fieldErrors).length ? undefined : reveal}>
            <Failure error={error} />
          </div>
        )}
        {losses && (
          <div ref={reveal} class="notice bad" role="alert">
            This also permanently destroys:
            <Bullets items={losses} />
            <label class="row">
              <input type="checkbox" required />
              Destroy this data
            </label>
          </div>
        )}
        <div class="row end">
          <span class="muted" role="status">
            {warnedAt === input && (!busy || needsReview) ? "Press Escape again to discard your input." : busy}
          </span>
          {onClose && (
            <button type="button" onClick={onClose}>
              {busy || action.label.startsWith("Cancel") ? "Close" : "Cancel"}
            </button>
          )}
          <button
            class={action.danger ? "danger" : "primary"}
            aria-disabled={!!busy}
            disabled={action.edit && !changed.length}
          >
            {needsReview ? "Review" : action.edit ? "Save" : action.label}
          </button>
        </div>
      </div>
      {result && (
        <div ref={reveal} class="stack result">
          {result}
        </div>
      )}
    </form>
  );
}
