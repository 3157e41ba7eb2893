// The Watch view: live changes, their rate, and filters.

import { call } from "./api.js";
import { inputKey } from "./bytes.js";
import { FORBIDDEN_MESSAGE, every, prefixOf, h, link, number, steps, table, time } from "./elements.js";
import { errorReporter, withRetries } from "./errors.js";
import { revisionTimestamp } from "./recent.js";
import * as store from "./store.js";
import { isHeartbeat, prepare, summary } from "./value.js";

// Maximum number of visible rows. The same number of hidden rows is retained, in case the filter
// changes.
const ROWS_MAX = 300;
// Maximum number of changes processed per repaint. The excess is dropped and reported in one row.
const PENDING_MAX = 1000;
// Number of past revisions whose changes are shown when the view opens.
const EARLIER_REVISIONS = 100;
const CHART_SECONDS = 60;
const HOVER_PAUSE_MILLISECONDS = 3000;
// Only changes within this window count towards the rate. Their timestamps are accurate to five
// seconds.
const RECENT_MILLISECONDS = 10000;
const MARKS = { created: "+", changed: "~", deleted: "−", lost: "!" };

const gapRow = (at, text) =>
  Object.assign(h("tr.deleted", h("td.soft", time(at)), h("td.mark", MARKS.lost), h("td", text), h("td"), h("td")), {
    keyPrefix: "",
  });

// Describes the two prefixes with the most changes.
function busiest(rows) {
  const counts = new Map();
  for (const { keyPrefix } of rows) counts.set(keyPrefix, (counts.get(keyPrefix) ?? 0) + 1);
  // Ignore top-level keys, which have no prefix to report.
  counts.delete("");
  const top = [...counts]
    .sort(([, a], [, b]) => b - a)
    .slice(0, 2)
    .map(([keyPrefix, count]) => `${keyPrefix} ${Math.round((count / rows.length) * 100)} %`);
  return top.length ? `Busiest: ${top.join(", ")}.` : "Newest first.";
}

// `isEmbedded` is set in the Keys view, which has its own field for the prefix.
export async function show({ main, parameters: initial, signal, isEmbedded }) {
  let watchController = new AbortController();
  let isPaused = false;
  let pausedUntil = 0;
  let pending = [];
  let dropped = 0;
  let removedCount = 0;
  let emptyText = "Connecting.";
  const counts = Array(CHART_SECONDS).fill(0);
  const prefix = h("input.key", {
    "aria-label": "Prefix",
    placeholder: "all keys, or /prefix",
    spellcheck: "false",
    autocapitalize: "off",
  });
  const filter = h("input", {
    type: "search",
    "aria-label": "Filter",
    placeholder: "include -exclude",
    oninput: render,
  });
  const hideHeartbeats = h("input", { type: "checkbox", checked: true, oninput: render });
  const [rate, status, pause] = [h("h1"), h("p", { role: "status" }), h("button", { type: "button", onclick: toggle })];
  const bars = h("svg", { viewBox: `0 0 ${CHART_SECONDS * 4} 30`, preserveAspectRatio: "none", "aria-hidden": "true" });
  const list = table("Changes", ["Time", "", "Key", "Change", " Revision"], []);
  const body = list.querySelector("tbody");
  const hint = steps(["metastorectl put greeting hello"]);
  list.className = "";
  const overflow = h("p.soft");
  const applyPrefix = (event) => {
    event.preventDefault();
    location.hash = `#/watch?prefix=${encodeURIComponent(inputKey(prefix))}`;
  };
  main.append(
    h(
      "section.changes",
      h(
        "div.tools",
        rate,
        !isEmbedded && h("form", { onsubmit: applyPrefix }, prefix, h("button", "Apply")),
        filter,
        h("label", hideHeartbeats, "Hide heartbeats"),
        pause,
        bars,
      ),
      status,
      overflow,
      list,
    ),
  );

  const matches = ({ words, heartbeat }) =>
    !words ||
    (!(heartbeat && hideHeartbeats.checked) &&
      filter.value
        .toLowerCase()
        .split(/\s+/)
        .every((word) => (/^-./.test(word) ? !words.includes(word.slice(1)) : words.includes(word))));
  // Strips the watched prefix from a key. Uses the submitted prefix, not the text being typed.
  const relativeKey = (key) => key.slice(prefixOf(prefix.defaultValue).length);
  function row(event) {
    const { type, key, at, before, after } = event;
    if (type === "lost") return gapRow(at, "Changes are missing here: their history is compacted.");
    const text = type === "deleted" ? "" : summary(before?.bytes, after.bytes);
    const name = h(
      "a",
      { href: link({ key, show: before && type !== "deleted" ? "history" : undefined }) },
      h("span.soft", relativeKey(prefixOf(key))),
      key.slice(prefixOf(key).length),
    );
    const element = h(
      `tr.${type}`,
      h("td.soft", at && time(at)),
      h("td.mark", { title: type }, MARKS[type]),
      h("td.key", name),
      h("td", text),
      h("td.number.soft", number(after.revision)),
    );
    return Object.assign(element, {
      words: `${key} ${text}`.toLowerCase(),
      heartbeat: type === "changed" && isHeartbeat(key, before?.bytes, after.bytes),
      keyPrefix: relativeKey(prefixOf(key))
        .split("/", prefix.defaultValue ? 1 : 3)
        .join("/")
        .replace(/\/$/, ""),
    });
  }
  // Turns pending changes into rows, the newest first, until the list is full. A final row reports
  // how many changes were dropped.
  function takePending() {
    const rows = [];
    for (let shown = 0; pending.length && shown < ROWS_MAX - 1; shown += matches(rows.at(-1)))
      rows.push(row(pending.pop()));
    dropped += pending.splice(0).length;
    if (dropped)
      rows.push(
        gapRow(Date.now(), `Changes that arrived too quickly to be shown: ${number(dropped)}. Try a longer prefix.`),
      );
    dropped = 0;
    return rows;
  }
  function render() {
    const isFrozen = isPaused || Date.now() < pausedUntil;
    if (!isFrozen) body.prepend(...takePending());
    const all = [...body.children];
    for (const element of all) element.hidden = !matches(element);
    for (const isHidden of [false, true])
      for (const element of all.filter(({ hidden }) => hidden === isHidden).slice(ROWS_MAX)) element.remove();
    const rows = [...body.children];
    removedCount += all.length - rows.length;
    overflow.textContent = removedCount
      ? `Older changes that were dropped: ${number(removedCount)}. The list keeps the newest ${ROWS_MAX} that match the filters, and ${ROWS_MAX} others.`
      : "";
    if (rows.length || prefix.defaultValue || emptyText === FORBIDDEN_MESSAGE) hint.remove();
    else list.after(hint);
    pause.textContent = isPaused ? "Resume" : "Pause";
    const hiddenCount = rows.filter((element) => element.hidden).length;
    const text = isFrozen
      ? `Paused. Changes pending: ${number(pending.length + dropped)}.`
      : rows.length
        ? `${busiest(rows)}${hiddenCount ? ` ${hiddenCount} of ${rows.length} are hidden.` : ""}`
        : emptyText;
    if (status.textContent !== text) status.textContent = text;
  }
  function toggle() {
    isPaused = !isPaused;
    pausedUntil = 0;
    render();
  }
  function updateRate() {
    rate.textContent = `${number(counts.slice(-10).reduce((sum, value) => sum + value) / 10)} changes/s`;
    const max = Math.max(...counts, 4);
    bars.replaceChildren(
      ...counts.map((value, at) =>
        h("rect", { x: at * 4, width: 3, y: 30 - (value / max) * 30, height: (value / max) * 30 }),
      ),
    );
    counts.push(0);
    counts.shift();
  }
  document.addEventListener(
    "keydown",
    (event) => {
      if (event.key !== " " || event.target.closest("input, button, textarea, summary, dialog")) return;
      event.preventDefault();
      toggle();
    },
    { signal },
  );
  every(1000, updateRate, signal);
  // Keeps the list readable under load: it is repainted a few times a second, and pauses while the
  // pointer moves over it.
  every(
    300,
    () => {
      if (pending.length) render();
    },
    signal,
  );
  list.addEventListener("pointermove", () => {
    pausedUntil = Date.now() + HOVER_PAUSE_MILLISECONDS;
  });

  async function streamChanges(headRevision, watchSignal) {
    // Start with recent history, which does not count towards the rate.
    const next = BigInt(Math.max(1, Number(headRevision) - EARLIER_REVISIONS));
    const reportError = errorReporter(watchSignal);
    const onError = (error) => {
      if (error?.status === 403) emptyText = FORBIDDEN_MESSAGE;
      reportError(error);
      render();
    };
    for await (const update of store.watch(prefix.defaultValue, { signal: watchSignal, next, reportError: onError })) {
      emptyText = "Waiting for the next change.";
      const isCompacted = !Array.isArray(update);
      if (isCompacted && update <= headRevision) continue;
      // A tab that becomes visible again receives its backlog in one burst, which must not inflate
      // the rate.
      const at = isCompacted ? Date.now() : update.length && revisionTimestamp(Number(update.at(-1).after.revision));
      if (!isCompacted && update.at(-1)?.after.revision > headRevision && Date.now() - at < RECENT_MILLISECONDS)
        counts[CHART_SECONDS - 1] += update.length;
      const events = isCompacted
        ? [{ type: "lost", at }]
        : update
            .slice(-PENDING_MAX)
            .map((event) => ({ ...event, at: revisionTimestamp(Number(event.after.revision)) }));
      await prepare(...events.flatMap(({ before, after }) => [before?.bytes, after?.bytes])).then(
        () => reportError(),
        reportError,
      );
      watchSignal.throwIfAborted();
      pending.push(...events);
      dropped +=
        (isCompacted ? 0 : update.length - events.length) + pending.splice(0, pending.length - PENDING_MAX).length;
      if (!body.childElementCount) render();
    }
  }
  async function navigate(parameters) {
    watchController.abort();
    watchController = new AbortController();
    prefix.defaultValue = parameters.get("prefix") ?? "";
    prefix.value = prefix.defaultValue;
    emptyText = "Connecting.";
    pending = [];
    dropped = 0;
    removedCount = 0;
    body.replaceChildren();
    const watchSignal = AbortSignal.any([signal, watchController.signal]);
    const start = withRetries(async () => {
      const { header } = await call("maintenance/status", {}, watchSignal);
      streamChanges(BigInt(header.revision), watchSignal).catch(errorReporter(watchSignal));
    }, watchSignal);
    start();
    updateRate();
    render();
  }
  navigate(initial);
  return navigate;
}
