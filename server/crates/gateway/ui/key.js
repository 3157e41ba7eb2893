// The detail view of a key: its value, its history, and an editor that saves with compare-and-swap.

import { asText, encode, bytesEqual, inputKey } from "./bytes.js";
import { openDialog, submitForm, copy, count, date, facts, prefixOf, h, link, number, size, time } from "./elements.js";
import { revisionTimestamp } from "./recent.js";
import * as store from "./store.js";
import { diffLines, availableFormats, isKubernetesObject, parse, prepare, summary } from "./value.js";

const VERSIONS_PER_PAGE = 12;
// The number of context lines in a diff.
const CONTEXT_LINES = 3;
const LINES_MAX = 5000;
const DIFF_CLASSES = { "+": ".added", "-": ".removed", " ": "" };

const open = (parameters) => {
  location.hash = link(parameters);
};
// Notifies the prefix tree and the key list that a key was created or deleted.
const refresh = () => document.dispatchEvent(new Event("refresh"));
const revisionTime = (revision, timestamp) =>
  timestamp
    ? `${date(timestamp)} ${time(timestamp, false)}`
    : revisionTimestamp(Number(revision)) && time(revisionTimestamp(Number(revision)), false);
// Calls a function of archive.js, if an archiver is connected. If the call fails, the cluster's own
// data is still shown.
const fromArchive = ({ status, signal, reportError }, name, ...rest) =>
  status.history && import("./archive.js").then((archive) => archive[name](...rest, signal)).catch(reportError);
const leaseText = ({ lease }) => (lease === "0" ? "no lease" : `lease ${BigInt(lease).toString(16)}`);

// Replaces a view's content, and restores the focus to the value or to the control with the same
// label.
function replace(main, children) {
  const labelOf = ({ tagName, textContent }) => (tagName === "PRE" ? tagName : textContent);
  const focused = main.contains(document.activeElement) && labelOf(document.activeElement);
  main.replaceChildren(...children.filter(Boolean));
  if (focused)
    [...main.querySelectorAll("a, button, select, summary, pre")]
      .find((element) => labelOf(element) === focused)
      ?.focus({ preventScroll: true });
}

// Field names are dimmed, so that the values stand out.
function renderLine([mark, line], sign = "") {
  const [, name, rest] = line.match(/^(\s*(?:- )?(?:"[^"]*"|[\w./-]+):)(.*)$/) ?? [null, "", line];
  return h(`span${DIFF_CLASSES[mark]}`, sign, name && h("i", name), `${rest}\n`);
}

// Renders a value, truncated to LINES_MAX lines.
function renderValue(lines) {
  const omitted = lines.length - LINES_MAX;
  return h(
    "pre",
    { tabindex: 0 },
    lines.slice(0, LINES_MAX).map((line) => renderLine(line)),
    omitted > 0 && `… ${count(omitted, "line")} more. Use Copy to get all of them.`,
  );
}
const unmarkedLines = (text) => text.split("\n").map((line) => [" ", line]);

// Shows a key and keeps it up to date. A failed read is retried at the next status poll. On a
// redraw, `oldText` is the previous value as text, which is used to highlight the changed lines.
export function showKey(view, key, oldText) {
  const { signal, reportError } = view;
  const retry = () => {
    reportError();
    showKey(view, key, oldText);
  };
  draw(view, key, oldText).catch((error) => {
    reportError(error);
    if (error.status !== 403) document.addEventListener("status", retry, { once: true, signal });
  });
}

async function draw(view, key, oldText) {
  const { main, parameters, signal, reportError, isReadOnly } = view;
  const entry = await store.read(key, 0, signal);
  if (!entry) {
    const last = (await store.readDeleted(key, signal)) || (await fromArchive(view, "deleted", key));
    const canUndo = last && view.status.history;
    const versions = last && (await history(view, key, last, oldText !== undefined));
    signal.throwIfAborted();
    replace(main, [
      h("h1", last ? "This key has been deleted." : "There is no such key."),
      h("p.key", key),
      last && facts([`deleted at revision ${number(last.deleted)}`, revisionTime(last.deleted, last.deletedTime)]),
      !isReadOnly &&
        h(
          "div.tools",
          canUndo &&
            h("button.main", { onclick: async () => (await fromArchive(view, "undo", key)) && refresh() }, "Undo"),
          h(canUndo ? "button" : "button.main", { onclick: () => create(key).catch(reportError) }, "Create it"),
        ),
      versions,
    ]);
    await store.waitForChange(key, {
      signal,
      reportError,
      isSingleKey: true,
      next: BigInt(last && !last.plan ? last.deleted + 1 : 0),
    });
    showKey(view, key, "");
    return;
  }
  await prepare(entry.bytes);
  signal.throwIfAborted();
  const object = parse(entry.bytes);
  const activeTab = isReadOnly && parameters.get("show") === "edit" ? "value" : (parameters.get("show") ?? "value");
  const available = availableFormats(entry.bytes);
  const [format, toText] = available.find(([name]) => name === parameters.get("as")) ?? available[0];
  const text = toText();
  const tab = (name, title) =>
    h("a", { href: link({ key, show: name }), "aria-current": activeTab === name ? "page" : null }, title);
  const tools = activeTab === "value" && [
    h(
      "select",
      { "aria-label": "Format", onchange: ({ target }) => open({ key, as: target.value }) },
      available.map(([name]) => h("option", { selected: name === format }, name)),
    ),
    h("button", { onclick: copy(text) }, "Copy"),
    !isReadOnly && [
      h("a.button", { id: "edit", href: link({ key, show: "edit" }) }, "Edit"),
      h("button.danger", { onclick: () => remove(key, entry, object).catch(reportError) }, "Delete"),
    ],
  ];
  const lines = oldText === undefined ? unmarkedLines(text) : diffLines(oldText, text).filter(([mark]) => mark !== "-");
  const content =
    activeTab === "history"
      ? await history(view, key, entry, oldText !== undefined)
      : activeTab === "edit"
        ? editor(view, key, entry, object)
        : renderValue(lines);
  signal.throwIfAborted();
  const changedAt = revisionTime(entry.revision);
  replace(main, [
    h(
      "h1",
      isKubernetesObject(object)
        ? [h("span.soft", `${object.kind} `), object.metadata.name]
        : key.slice(prefixOf(key).length) || key,
    ),
    h("p.key", h("a", { href: link({ prefix: prefixOf(key) }) }, key)),
    facts([
      entry.isStale && h("strong.warn", "possibly stale"),
      `revision ${number(entry.revision)}`,
      changedAt && `changed at ${changedAt}`,
      `version ${number(entry.version)}`,
      size(entry.bytes.length),
      entry.lease !== "0" && h("a", { href: "#/leases" }, leaseText(entry)),
    ]),
    h("div.tools", h("nav", { "aria-label": "Tabs" }, tab("value", "Value"), tab("history", "History")), tools),
    content,
  ]);
  if (activeTab === "edit") {
    main.querySelector("textarea")?.focus();
    return;
  }
  // Redraw when the key changes, with the changed lines marked.
  if (entry.isStale)
    await new Promise((resolve) => {
      document.addEventListener("status", resolve, { once: true, signal });
    });
  else await store.waitForChange(key, { signal, reportError, isSingleKey: true, next: entry.storeRevision + 1n });
  showKey(view, key, text);
}

// Renders a diff of two versions, using the first display format in which they differ.
function renderDiff(before, after) {
  const newFormats = new Map(availableFormats(after.bytes));
  const isRedacted = parse(after.bytes)?.kind === "Secret";
  const texts = availableFormats(before.bytes)
    .slice(0, isRedacted ? 1 : undefined)
    .map(([name, toText]) => [toText(), newFormats.get(name)?.()])
    .find(([old, text]) => text !== undefined && old !== text);
  if (!texts)
    return h(
      "p.soft",
      isRedacted
        ? "Only hidden data differs. The Full YAML format shows it."
        : bytesEqual(before.bytes, after.bytes)
          ? "The same value was written again."
          : "The two versions differ in a part that the web UI does not show.",
    );
  const lines = diffLines(...texts);
  const isNearChange = (index) =>
    lines.slice(Math.max(0, index - CONTEXT_LINES), index + CONTEXT_LINES + 1).some(([mark]) => mark !== " ");
  const parts = [];
  for (let index = 0; index < lines.length && parts.length < LINES_MAX; index += 1) {
    if (isNearChange(index)) parts.push(renderLine(lines[index], `${lines[index][0]} `));
    else if (isNearChange(index + 1)) parts.push(h("span.soft", "⋯"));
  }
  return h("pre", parts);
}

// Shows a key's versions, even if the key is deleted. On a redraw, expanded versions stay expanded.
async function history(view, key, latest, isRedraw) {
  const { main, parameters, signal, reportError, isReadOnly } = view;
  const limit = Number(parameters.get("versions")) || VERSIONS_PER_PAGE;
  const versions = [latest];
  const needsMore = () => versions.length <= limit && versions.at(-1).version > 1;
  let isCompacted = false;
  while (needsMore() && !isCompacted) {
    const previous = await store.read(key, versions.at(-1).revision - 1n, signal).catch((error) => {
      if (!error.message?.includes("compacted")) throw error;
    });
    if (previous) versions.push(previous);
    else isCompacted = true;
  }
  while (needsMore()) {
    const older = await fromArchive(view, "before", key, versions.at(-1).revision);
    if (!older?.length) break;
    versions.push(...older);
  }
  await prepare(...versions.map(({ bytes }) => bytes));
  const current = latest.deleted ? store.MISSING : latest;
  const restore = async (version) => {
    const warning = isKubernetesObject(parse(version.bytes))
      ? "This bypasses the API server and its validation. Prefer kubectl. "
      : "";
    const effect = `${warning}This version had ${leaseText(version)}. The key ${current.lease === "0" ? "will have no lease" : `keeps ${leaseText(current)}`}.`;
    if (
      !(await openDialog(
        `Restore revision ${number(version.revision)}?`,
        effect,
        "Restore",
        null,
        false,
        (_, report, closed) => store.compareAndSwap(key, current, version.bytes, report, closed),
      ))
    )
      return;
    open({ key });
    refresh();
  };
  const previousDetails = isRedraw ? [...main.querySelectorAll("details")] : [];
  const isOpen = (revision) =>
    previousDetails.length
      ? previousDetails.some(({ open, dataset }) => open && dataset.revision === String(revision))
      : revision === latest.revision;
  return h(
    "ol.history",
    versions.slice(0, limit).map((version, index) => {
      const previous = versions[index + 1];
      const title = previous
        ? summary(previous.bytes, version.bytes)
        : version.version === 1
          ? "created"
          : "earlier versions are compacted";
      const content = h("div");
      const details = h(
        "details",
        { open: isOpen(version.revision), "data-revision": version.revision },
        h(
          "summary",
          number(version.revision),
          h("span.soft", revisionTime(version.revision, version.time)),
          h("span.name", title),
        ),
        content,
      );
      // A diff is computed only when it is expanded.
      const fill = () => {
        if (!details.open || content.childElementCount) return;
        const isDeleted = version === latest && latest.deleted;
        content.append(
          previous && !isDeleted
            ? renderDiff(previous, version)
            : renderValue(unmarkedLines(availableFormats(version.bytes)[0][1]())),
        );
        if ((index > 0 || isDeleted) && !isReadOnly)
          content.append(h("button", { onclick: () => restore(version).catch(reportError) }, "Restore this version"));
      };
      details.addEventListener("toggle", fill);
      fill();
      return h("li", details);
    }),
    versions.length > limit &&
      h(
        "li",
        h(
          "p",
          h("a", { href: link({ key, show: "history", versions: limit + VERSIONS_PER_PAGE }) }, "Show older versions"),
        ),
      ),
  );
}

// Unsaved edits, each with the version that it is based on, so that the back button loses nothing.
const drafts = new Map();
document.addEventListener("userchange", () => drafts.clear());
window.addEventListener("beforeunload", (event) => {
  const hasUnsavedText = [...document.querySelectorAll("dialog textarea")].some(({ value }) => value);
  if (drafts.size || hasUnsavedText) event.preventDefault();
});

function editor({ signal }, key, entry, object) {
  if (isKubernetesObject(object)) {
    const { name, namespace } = object.metadata;
    return h(
      "p",
      "The API server owns this object. Edit it with kubectl: ",
      h(
        "code",
        `kubectl edit ${object.kind.toLowerCase()} ${name}${namespace && typeof namespace === "string" ? ` -n ${namespace}` : ""}`,
      ),
    );
  }
  const text = asText(entry.bytes);
  // A text field would change line endings.
  if (text === null || text.includes("\r"))
    return h("p", "This value cannot be edited as text. metastorectl can write any bytes.");
  const draft = drafts.get(key);
  let base = draft?.base ?? entry;
  const saveDraft = () => {
    if (field.value === asText(base.bytes)) drafts.delete(key);
    else drafts.set(key, { text: field.value, base });
  };
  const field = h("textarea", { "aria-label": "New value", spellcheck: "false" }, draft?.text ?? text);
  field.addEventListener("input", saveDraft);
  const write = async (report) => {
    try {
      await store.compareAndSwap(key, base, encode(field.value), report, signal);
    } catch (error) {
      if (error.status !== 412) throw error;
      const newest = (await store.read(key, 0, signal)) ?? store.MISSING;
      error.details = newest.revision
        ? [" Save again to replace this:", renderDiff(base, newest)]
        : [" It has been deleted. Save again to create it."];
      base = newest;
      saveDraft();
      throw error;
    }
  };
  const save = async (event) => {
    event.preventDefault();
    if (!(await submitForm(form, write))) return;
    drafts.delete(key);
    if (!signal.aborted) open({ key });
  };
  field.addEventListener("keydown", (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
  });
  const form = h(
    "form",
    { onsubmit: save },
    field,
    h(
      "footer",
      h("div.soft", { role: "status" }, `Saving requires that the key is still at revision ${number(base.revision)}.`),
      h("a.button", { href: link({ key }), onclick: () => drafts.delete(key) }, "Cancel"),
      h("button.main", "Save"),
    ),
  );
  return form;
}

async function remove(key, entry, object) {
  const effect = isKubernetesObject(object)
    ? "This bypasses the API server, so finalizers do not run. Prefer kubectl delete."
    : "Clients that watch this key are notified immediately.";
  if (
    !(await openDialog(`Delete ${key}?`, effect, "Delete", null, true, (_, report, closed) =>
      store.compareAndSwap(key, entry, null, report, closed),
    ))
  )
    return;
  drafts.delete(key);
  refresh();
}

export async function create(name) {
  const [field, value] = [
    h("input.key", { name: "key", value: name, required: true, spellcheck: "false" }),
    h("textarea", { name: "value" }, drafts.get(name)?.text),
  ];
  const write = (_, report, closed) =>
    store.compareAndSwap(inputKey(field), store.MISSING, encode(value.value), report, closed);
  if (
    !(await openDialog("New key", "", "Create", [h("label", "Key", field), h("label", "Value", value)], false, write))
  )
    return;
  drafts.delete(name);
  open({ key: inputKey(field) });
  refresh();
}
