// Form fields, dialogs, and the flow of a change: a preview, the equivalent command, confirmation.

import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { apiUrl, refresh } from "../api";
import { quote, sentence, visible } from "../format";
import { useSession } from "../session";
import { Icon, type IconName } from "./icon";
import { type Children, Notice } from "./layout";

export const toast = (message: string) =>
  dispatchEvent(new CustomEvent("toast", { detail: visible(message) }));

export function saveFile(name: string, contents: Blob) {
  const link = Object.assign(document.createElement("a"), {
    href: URL.createObjectURL(contents),
    download: name,
  });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }) {
  const [isCopied, setCopied] = useState(false);
  // `navigator.clipboard` does not exist over plain HTTP, except on loopback.
  const copy = () => {
    const supply = (event: ClipboardEvent) => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    document.addEventListener("copy", supply, { once: true });
    setCopied(document.execCommand("copy"));
    document.removeEventListener("copy", supply);
    setTimeout(() => setCopied(false), 1500);
  };
  return (
    <button type="button" class="quiet" aria-label={label} title={label} onClick={copy}>
      <Icon name={isCopied ? "check" : "copy"} />
    </button>
  );
}

/** The words of a `corelog` command. Nested lists are flattened, and `false` is left out. */
export type Words = (string | number | false | Words)[];

const flatten = (words: Words): string[] =>
  words.flatMap((word) =>
    word === false ? [] : Array.isArray(word) ? flatten(word) : [quote(word)],
  );

/** Formats a command for this cluster. */
export function useCli() {
  const { bootstrap, profile } = useSession();
  return (...words: Words) => {
    // Without an address, the command would go to the cluster of the default profile.
    return [
      "corelog",
      ...flatten([words, profile ? ["--profile", profile] : !!bootstrap && ["-b", bootstrap]]),
    ].join(" ");
  };
}

/** For the changes that only the HTTP API offers. */
export const curl = (resource: string, body: unknown) =>
  `curl ${quote(apiUrl(resource))} --json ${quote(JSON.stringify(body))}`;

export function Command({ text }: { text: string }) {
  const shown = text.length > 600 ? `${text.slice(0, 600)}…` : text;
  return (
    <div class="command">
      <pre>{visible(shown, true)}</pre>
      <CopyButton text={text} label="Copy the command" />
    </div>
  );
}

export interface Binding {
  value: string;
  set: (value: string) => void;
}

/** The values of a form, and a function that binds a field to one of them. */
export function useForm<T extends Record<string, string>>(initial: T) {
  const [values, setValues] = useState(initial);
  const bind = (name: keyof T): Binding => ({
    value: values[name],
    set: (value) => setValues((old) => ({ ...old, [name]: value })),
  });
  return [values, bind] as const;
}

/** Each choice is a value, or a value and its label. */
export type Choices = (string | [string, string])[];
const labelled = (choices: Choices) =>
  choices.map((it) => (typeof it === "string" ? [it, it] : it));

export function Select({
  label,
  choices,
  value,
  set,
}: Binding & { label: string; choices: Choices }) {
  return (
    <select aria-label={label} value={value} onChange={(event) => set(event.currentTarget.value)}>
      {labelled(choices).map(([value, text]) => (
        <option key={value} value={value}>
          {visible(text)}
        </option>
      ))}
    </select>
  );
}

export function Segments({
  label,
  choices,
  value,
  set,
}: Binding & { label: string; choices: Choices }) {
  return (
    <div class="segments" role="group" aria-label={label}>
      {labelled(choices).map(([choice, text]) => (
        <button
          type="button"
          key={choice}
          aria-pressed={choice === value}
          onClick={() => set(choice)}
        >
          {text}
        </button>
      ))}
    </div>
  );
}

export function Check({
  label,
  checked,
  set,
}: {
  label: string;
  checked: boolean;
  set: (checked: boolean) => void;
}) {
  return (
    <label class="check">
      <input
        type="checkbox"
        checked={checked}
        onChange={(event) => set(event.currentTarget.checked)}
      />
      {label}
    </label>
  );
}

interface FieldProps extends Binding {
  label: string;
  hint?: string;
  placeholder?: string;
  type?: "text" | "password" | "datetime-local";
  /** Accepts only digits. */
  digits?: boolean;
  required?: boolean;
  lines?: number;
  choices?: Choices;
}

export function Field({
  label,
  hint,
  type = "text",
  digits,
  lines,
  choices,
  value,
  set,
  ...rest
}: FieldProps) {
  const common = {
    ...rest,
    value,
    spellcheck: false,
    "aria-label": label,
    onInput: (event: Event) => set((event.target as HTMLInputElement).value),
  };
  return (
    <label class="field">
      <span>{label}</span>
      {choices ? (
        <Select label={label} choices={choices} value={value} set={set} />
      ) : lines ? (
        <textarea rows={lines} {...common} />
      ) : (
        <input
          type={type as "text"}
          pattern={digits ? "[0-9]*" : undefined}
          title={digits ? "A whole number" : undefined}
          {...common}
        />
      )}
      {hint && <small>{hint}</small>}
    </label>
  );
}

export type Closable = { close: () => void };

export function Dialog({
  title,
  kind = "",
  close,
  children,
}: Children & Closable & { title: string; kind?: string }) {
  const [dialog, id] = [useRef<HTMLDialogElement>(null), useId()];
  useLayoutEffect(() => {
    const [element, opener] = [dialog.current!, document.activeElement as HTMLElement | null];
    element.showModal();
    if (kind.startsWith("drawer")) element.focus();
    if (!kind) element.querySelector<HTMLElement>("input, select, textarea")?.focus();
    return () => void setTimeout(() => opener?.isConnected && opener.focus());
  }, []);
  return (
    <dialog
      ref={dialog}
      class={kind}
      tabIndex={-1}
      aria-labelledby={id}
      onClose={close}
      onClick={(event) => kind && event.target === dialog.current && close()}
    >
      <div class="content">
        <div class={kind === "palette" ? "hidden" : "row"}>
          <h2 id={id} class="grow">
            {visible(title)}
          </h2>
          {kind !== "palette" && (
            <button type="button" class="quiet" aria-label="Close" onClick={close}>
              <Icon name="close" />
            </button>
          )}
        </div>
        {children}
      </div>
    </dialog>
  );
}

interface ActionProps {
  label: string;
  icon?: IconName;
  class?: string;
  /** Why the user may not do this. */
  denial?: string;
  /** Whether the action works in a read-only console. */
  onlyReads?: boolean;
  children: (close: () => void) => ComponentChildren;
}

/** A button that opens a dialog. */
export function Action({ label, icon, denial, onlyReads, children, ...rest }: ActionProps) {
  const [isOpen, setOpen] = useState(false);
  if (useSession().is_read_only && !onlyReads) denial = "This console is read-only.";
  return (
    <>
      <button
        type="button"
        {...rest}
        aria-disabled={denial ? true : undefined}
        title={denial}
        onClick={() => (denial ? toast(denial) : setOpen(true))}
      >
        {icon && <Icon name={icon} />}
        {label}
      </button>
      {isOpen && children(() => setOpen(false))}
    </>
  );
}

interface ChangeProps extends Children, Closable {
  title: string;
  /** The label of the button. */
  verb: string;
  command?: string;
  isDestructive?: boolean;
  /** The name that the user must type first. */
  confirm?: string;
  isBlocked?: boolean;
  /** Makes the change, and returns the message to show. `signal` aborts when the dialog closes. */
  run: (signal: AbortSignal) => Promise<string>;
}

export function Change({
  title,
  verb,
  command,
  isDestructive,
  confirm,
  isBlocked,
  run,
  close,
  children,
}: ChangeProps) {
  const [typed, setTyped] = useState("");
  const [status, setStatus] = useState<{ isBusy?: boolean; error?: string }>({});
  const [lifetime] = useState(() => new AbortController());
  useLayoutEffect(() => () => lifetime.abort(), []);
  const submit = async (event: Event) => {
    event.preventDefault();
    event.stopPropagation();
    setStatus({ isBusy: true });
    const route = () => location.hash.split("?")[0];
    const before = route();
    try {
      toast(await run(lifetime.signal));
      close();
      // The page that is being left may be that of a deleted object.
      if (route() === before) refresh();
    } catch (error) {
      setStatus({ error: (error as Error).message });
    }
  };
  // A name with invisible characters cannot be typed.
  const word =
    confirm && (visible(confirm) === confirm && confirm.length < 250 ? confirm : "delete");
  return (
    <Dialog title={title} close={close}>
      <form class="stack" onSubmit={submit}>
        {children}
        {word && <Field label={`Type ${word} to confirm`} value={typed} set={setTyped} />}
        {command && (
          <div class="field">
            <h3>The same from a terminal</h3>
            <Command text={command} />
          </div>
        )}
        {status.error && <Notice tone="critical">{sentence(status.error)}</Notice>}
        <div class="row">
          <span class="grow" />
          <button type="button" onClick={close}>
            Cancel
          </button>
          <button
            class={isDestructive || word ? "primary danger" : "primary"}
            disabled={status.isBusy || isBlocked || (!!word && typed !== word)}
          >
            {status.isBusy ? "Working…" : verb}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
