// The editor of a value, which saves with compare-and-swap, and the drafts that it leaves behind.

import { perform } from "./actions.js";
import { asText, encode } from "./bytes.js";
import { h, link, number, shorten, submitForm } from "./elements.js";
import * as store from "./store.js";
import { diffLines } from "./value.js";

/** @typedef {{ bytes: Uint8Array, revision: bigint, lease: string }} Version */

const LINE_END = /\r\n|\r|\n/g;

/**
 * Unsaved edits by key, each with the version that it is based on, so that the back button loses
 * nothing.
 * @type {Map<string, { text: string, base: Version }>}
 */
export const drafts = new Map();
document.addEventListener("userchange", () => drafts.clear());
window.addEventListener("beforeunload", (event) => {
  const hasUnsavedText = [...document.querySelectorAll("textarea")].some(
    (field) => field.value && field.closest("dialog"),
  );
  if (drafts.size || hasUnsavedText) event.preventDefault();
});

/**
 * A text field turns every line end into LF. This gives each line the end that it had in the
 * original. A new line gets the end of the line before it.
 * @param {string} original
 * @param {string} edited
 */
export function restoreLineEnds(original, edited) {
  const ends = original.match(LINE_END) ?? [];
  if (!original.includes("\r")) return edited;

  const parts = [];
  let originalIndex = 0;
  let previousEnd = ends[0];
  /** @type {(string | undefined)[]} */
  let replacedEnds = [];
  // The diff of a large value removes and adds even the lines that have not changed.
  /** @type {Map<string, string[]>} */
  const removedEnds = new Map();
  for (const [mark, line] of diffLines(original.replace(LINE_END, "\n"), edited)) {
    if (mark === " ") replacedEnds = [];
    if (mark !== "+") replacedEnds.push(ends[originalIndex++]);
    if (mark === "-") {
      if (!removedEnds.has(line)) removedEnds.set(line, []);
      removedEnds.get(line)?.push(ends[originalIndex - 1]);
      continue;
    }
    const replacedEnd = replacedEnds.shift();
    const end = (mark === "+" ? removedEnds.get(line)?.shift() : undefined) ?? replacedEnd ?? previousEnd;
    // CR and LF around an empty line would read as one line end.
    if (line || previousEnd !== "\r" || end !== "\n") previousEnd = end;
    parts.push(line, previousEnd);
  }
  return parts.slice(0, -1).join("");
}

/**
 * Returns the form that edits a text value.
 * @param {string} key
 * @param {Version} entry The current version.
 * @param {(before: Version, after: Version) => Node} renderDiff
 * @param {AbortSignal} signal Aborted when the user leaves the editor.
 */
export function editor(key, entry, renderDiff, signal) {
  const draft = drafts.get(key);
  const base = draft?.base ?? entry;
  const original = asText(base.bytes) ?? "";
  const unchanged = original.replace(LINE_END, "\n");
  const field = document.createElement("textarea");
  Object.assign(field, { ariaLabel: "New value", spellcheck: false, value: draft?.text ?? unchanged });
  const conflict = h("div.conflict");

  /**
   * Save always expects the version that was edited. Only a separate button, below the other
   * client's change, replaces that change.
   * @param {Version} newest
   */
  function showConflict(newest) {
    conflict.replaceChildren(
      h("p", newest.revision ? "Since you began to edit, the value has changed:" : "The key has been deleted."),
      newest.revision ? renderDiff(base, newest) : "",
      h(
        "button.danger",
        { type: "button", onclick: () => save(newest) },
        newest.revision ? "Overwrite this change" : "Create it again",
      ),
    );
  }

  /** @param {Version} expected */
  async function save(expected) {
    const text = field.value;
    const bytes = encode(restoreLineEnds(original, text));
    const afterFailure = h("a", { href: link({ key, show: "edit" }) }, "Open your draft");
    /** @param {(text: string) => void} onProgress */
    const write = async (onProgress) => {
      try {
        await perform(`Save ${shorten(key)}`, (report) => store.compareAndSwap(key, expected, bytes, report), {
          onProgress,
          afterFailure,
        });
      } catch (error) {
        if (Object(error).status === 412) {
          // Without the newest version, there is nothing to overwrite. Saving again retries the
          // read.
          const newest = await store.read(key, 0, signal).catch(() => undefined);
          if (newest !== undefined) showConflict(newest ?? store.MISSING);
        }
        throw error;
      }
    };
    if (!(await submitForm(form, write))) return;
    // The user may have left, come back and typed more.
    if (drafts.get(key)?.text === text) drafts.delete(key);
    if (!signal.aborted) location.hash = link({ key });
  }

  field.addEventListener("input", () => {
    if (field.value === unchanged) drafts.delete(key);
    else drafts.set(key, { text: field.value, base });
  });
  field.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) save(base);
  });
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    save(base);
  };
  const form = h(
    "form",
    { onsubmit },
    draft && h("p.warn", "This is your unsaved draft, not the stored value. Cancel discards it."),
    field,
    h(
      "footer",
      h("div.soft", { role: "status" }, `Saving requires that the key is still at revision ${number(base.revision)}.`),
      h("a.button", { href: link({ key }), onclick: () => drafts.delete(key) }, "Cancel"),
      h("button.main", "Save"),
    ),
    conflict,
  );
  if (base.revision !== entry.revision) showConflict(entry);
  return form;
}
