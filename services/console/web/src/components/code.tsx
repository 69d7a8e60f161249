// Text with JSON colors. The text is split by a regular expression and never parsed.

import { visible } from "../format";

const TOKEN = /("(?:[^"\\]|\\.)*"(?:\s*:)?|-?\d[\d.eE+-]*|\b(?:true|false|null)\b)/;

export function JsonText({ text }: { text: string }) {
  const kind = (token: string) =>
    token.endsWith(":") ? "key" : token.startsWith('"') ? "string" : "number";
  return (
    <>
      {text.split(TOKEN).map((token, at) =>
        at % 2 ? (
          <span key={at} class={`json-${kind(token)}`}>
            {token}
          </span>
        ) : (
          token
        ),
      )}
    </>
  );
}

export function Code({ text, isJson }: { text: string; isJson?: boolean }) {
  const shown = visible(text, true);
  return (
    <pre class="code" tabIndex={0}>
      {isJson ? <JsonText text={shown} /> : shown}
    </pre>
  );
}

/** A comparison takes time and memory for every pair of lines. */
const MAX_LINE_PAIRS = 4_000_000;
const CONTEXT_LINES = 6;

/** The lines of `after`, with those that were added to `before` or removed from it marked. */
export function Diff({ before, after }: { before: string; after: string }) {
  const [a, b] = [before.split("\n"), after.split("\n")];
  if (a.length * b.length > MAX_LINE_PAIRS)
    return <p>These versions are too long to compare here. Use corelog schema diff.</p>;
  // The length of the longest common subsequence of each pair of suffixes.
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--)
      common[i][j] =
        a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
  }
  const lines: string[][] = [];
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (i < a.length && a[i] === b[j]) {
      lines.push(["same", `  ${a[i++]}`]);
      j++;
    } else if (j === b.length || (i < a.length && common[i + 1][j] >= common[i][j + 1]))
      lines.push(["removed", `- ${a[i++]}`]);
    else lines.push(["added", `+ ${b[j++]}`]);
  }
  if (before === after) return <p class="muted">These versions are the same.</p>;
  const isNearChange = (at: number) =>
    lines
      .slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1)
      .some(([kind]) => kind !== "same");
  const folded = lines.flatMap((line, at) =>
    isNearChange(at) ? [line] : at === 0 || isNearChange(at - 1) ? [["same muted", "  ⋯"]] : [],
  );
  return (
    <pre class="code" tabIndex={0}>
      {folded.map(([kind, line], at) => (
        <span key={at} class={kind}>
          {visible(line, true)}
        </span>
      ))}
    </pre>
  );
}
