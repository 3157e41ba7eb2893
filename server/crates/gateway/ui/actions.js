// Runs the user's actions, and reports each one as done, failed or unknown. The reports are outside
// the views, so an action neither stops nor loses its outcome when the user moves on.

import { readSettings } from "./api.js";
import { duration, h } from "./elements.js";

/** @typedef {Error & { isOutcomeUnknown?: boolean }} Failure */
/** @typedef {(text: string) => void} Report */
/** @typedef {"running" | "done" | "failed" | "unknown"} State */
/** @typedef {{ title: string, state: State, isCovered?: boolean, element: Element, controller: AbortController }} Action */

const COLOURS = { running: "soft", done: "ok", failed: "bad", unknown: "warn" };

const list = /** @type {HTMLElement} */ (document.querySelector("#outcomes"));
/** @type {Set<Action>} */
const actions = new Set();

const openDialog = () => document.querySelector("dialog[open]");

/** @param {(action: Action) => boolean} isObsolete */
function dismiss(isObsolete) {
  for (const action of [...actions].filter(isObsolete)) {
    action.controller.abort();
    action.element.remove();
    actions.delete(action);
  }
}

/**
 * Whether an action with this title is in progress.
 * @param {string} title
 */
export const isRunning = (title) => [...actions].some((action) => action.title === title && action.state === "running");

/** The member may have been restarted with --ui-read-only since this page was loaded. */
async function checkWritable() {
  const { readOnly } = await readSettings().catch((/** @type {Error} */ error) => {
    throw new Error(`${error.message} Nothing was changed.`, { cause: error });
  });
  if (readOnly) throw new Error("The web UI of this member is now read-only. Nothing was changed.");
}

/**
 * Runs an action, unless it is already running. Rethrows its error after reporting it.
 * @param {string} title Names the action and its object.
 * @param {(report: Report, signal: AbortSignal) => Promise<string | void>} work May return a remark.
 * @param {object} [options]
 * @param {Report} [options.onProgress] Also gets the progress reports.
 * @param {boolean} [options.isRead] The action changes nothing, so it can be stopped.
 * @param {Node} [options.afterFailure] Shown after the error.
 */
export async function perform(title, work, { onProgress, isRead = false, afterFailure } = {}) {
  if (isRunning(title)) throw new Error(`${title}: this is still in progress.`);
  // The user has seen these outcomes, unless a dialog has covered them. An unknown one stays,
  // because it still needs to be checked.
  dismiss(({ state, isCovered }) => state === "done" || (state === "failed" && !isCovered));
  for (const earlier of actions) earlier.isCovered = false;
  const ownDialog = openDialog();

  const text = h("span.soft", `${title} …`);
  const button = h("button.quiet", { hidden: !isRead }, "Stop");
  /** @type {Action} */
  const action = { title, state: "running", element: h("p", text, button), controller: new AbortController() };
  button.addEventListener("click", () => {
    if (action.state === "running") action.controller.abort();
    else dismiss((other) => other === action);
  });
  actions.add(action);
  list.append(action.element);
  document.dispatchEvent(new Event("actionchange"));

  /** @type {(state: State, ...parts: (string | Node)[]) => void} */
  const finish = (state, ...parts) => {
    action.state = state;
    action.isCovered = ![null, ownDialog].includes(openDialog());
    text.setAttribute("class", COLOURS[state]);
    text.replaceChildren(`${title}: `, ...parts);
    button.textContent = "Dismiss";
    button.removeAttribute("hidden");
    document.dispatchEvent(new Event("actionchange"));
  };
  /** @type {Report} */
  const report = (progress) => {
    text.textContent = `${title} … ${progress}`;
    onProgress?.(progress);
  };

  const start = performance.now();
  try {
    if (!isRead) await checkWritable();
    const remark = await work(report, action.controller.signal);
    finish("done", `done in ${duration((performance.now() - start) / 1000)}. ${remark ?? ""}`);
  } catch (thrown) {
    const error = /** @type {Failure} */ (thrown);
    if (error.name === "AbortError") finish("failed", "stopped.");
    else if (error.isOutcomeUnknown && !isRead)
      finish("unknown", `outcome unknown. ${error.message} It may have taken effect, so check before you repeat it.`);
    else finish("failed", `failed. ${error.message} `, afterFailure ?? "");
    throw error;
  }
}

// The reports name keys that the next user may not read.
document.addEventListener("userchange", () => dismiss(() => true));
window.addEventListener("beforeunload", (event) => {
  if ([...actions].some(({ state }) => state === "running")) event.preventDefault();
});

// The first click of a double click changes the page, so the second would repeat the action, or hit
// a control that the user has not seen. The same goes for an Enter key that is held down.
document.addEventListener(
  "click",
  (event) => {
    if (event.detail < 2 || !(event.target instanceof Element && event.target.closest("a, button"))) return;
    event.preventDefault();
    event.stopImmediatePropagation();
  },
  { capture: true },
);
document.addEventListener(
  "keydown",
  (event) => {
    const isNewLine = event.target instanceof HTMLTextAreaElement && !event.ctrlKey && !event.metaKey;
    if (!event.repeat || event.key !== "Enter" || isNewLine) return;
    event.preventDefault();
    event.stopImmediatePropagation();
  },
  { capture: true },
);
