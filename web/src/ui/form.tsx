import { type ComponentChildren } from "preact";
import { useRef, useState } from "preact/hooks";
import { errorDetail, errorText, sessionEnded } from "@/api/client";
import { can, isProjectScoped } from "@/api/session";
import { live, names } from "@/api/store";
import { type Action, commandLine, type Field, initialValue, resolveValues, type Values } from "@/lib/action";
import { actionCount, preference } from "@/lib/hooks";
import { currentProject } from "@/lib/router";
import { Bullets, Copyable, Failure } from "@/ui/display";
import { FormField } from "@/ui/field";
import { toast, toastError } from "@/ui/toast";

const showCommand = preference("show-command", "on");

function fieldsOf({ fields = {}, project, method }: Action, options: string[]): Record<string, Field> {
  if (project || !isProjectScoped(method)) return fields;
  return {
    project: { label: "Project", required: true, options, value: currentProject.value || "default" },
    ...fields,
  };
}

const reveal = (element: Element | null) => void element?.scrollIntoView({ block: "nearest" });

interface Outcome {
  busy?: string;
  error?: string;
  losses?: string[];
  result?: ComponentChildren;
}

/**
 * The form of an action. With onClose, it closes on success or is replaced by the result.
 * Without onClose, it stays and the result appears below it.
 */
export function Form({ action, onClose }: { action: Action; onClose?(): void }) {
  const [input, setInput] = useState<Values>({});
  const [files, setFiles] = useState<File[]>([]);
  const [{ busy, error, losses, result }, setOutcome] = useState<Outcome>({});
  const element = useRef<HTMLFormElement>(null);
  // The choice is fixed, so that a change of roles cannot redirect an open form to another project.
  const [projects] = useState(() => names(live.project.all).filter((name) => can(action.method, name)));
  const fields = fieldsOf(action, projects);
  const values = resolveValues(fields, input, action.project);
  const shown = Object.entries(fields).filter(([, field]) => !field.when || field.when(values));
  const changed = Object.keys(fields).filter((name) => values[name] !== initialValue(fields[name]));

  async function submit(event: Event) {
    event.preventDefault();
    if (busy) return;
    const onProgress = (busy: string) => setOutcome({ busy });
    onProgress("Working…");
    try {
      const result =
        (await action.run(values, { file: files[0], files, changed, acceptedLosses: losses ?? [], onProgress })) ??
        undefined;
      actionCount.value++;
      setOutcome({ result });
      if (!result) {
        toast(`Accepted. ${action.title ?? action.label}`);
        onClose?.();
      }
    } catch (error) {
      const losses = errorDetail(error)?.losses;
      if (!element.current)
        toastError(error); // The user has closed the form.
      else if (losses?.length) setOutcome({ losses });
      else
        setOutcome({ error: sessionEnded.value ? "Your session had ended. Submit the form again." : errorText(error) });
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
        {action.danger && <div class="notice warn">{action.danger}</div>}
        {shown.length > 0 && (
          <div class="fields">
            {shown.map(([name, field]) => (
              <FormField
                key={name}
                field={field}
                value={values[name]}
                project={values.project}
                set={(value, chosen) => {
                  setInput((before) => ({ ...before, [name]: value }));
                  if (chosen) setFiles(chosen);
                }}
              />
            ))}
          </div>
        )}
      </div>
      <div class="stack submit">
        <details open={!!showCommand.value} onToggle={(e) => (showCommand.value = e.currentTarget.open ? "on" : "")}>
          <summary>Equivalent command</summary>
          <Copyable text={commandLine(action, values)} />
        </details>
        <Failure error={error} />
        {losses && (
          <div class="notice bad" role="alert">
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
            {busy}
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
            {action.edit ? "Save" : action.label}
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
