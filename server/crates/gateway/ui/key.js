// The detail view of a key: its value, its history, and the actions on it.

import { perform } from "./actions.js";
import * as archive from "./archive.js";
import { asText, encode, bytesEqual, inputKey, show } from "./bytes.js";
import { drafts, editor, restoreLineEnds } from "./editor.js";
import { openDialog, copy, count, date, facts, prefixOf, h, link, number, shorten, size, time } from "./elements.js";
import { withRetries } from "./errors.js";
import { revisionTimestamp } from "./recent.js";
import * as store from "./store.js";
import { belongsToApiServer, diffLines, availableFormats, isSecret, nameOf, parse, prepare, summary } from "./value.js";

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
const fromArchive = ({ status, signal, reportError }, read, ...rest) =>
  status.history && read(...rest, signal).catch(reportError);
const leaseId = ({ lease }) => BigInt(lease).toString(16);
const leaseText = (version) => (version.lease === "0" ? "no lease" : `lease ${leaseId(version)}`);
// Puts a key, or deletes it if `bytes` is null, as an action of the user.
const write = (verb, key, expected, bytes, onProgress) =>
  perform(`${verb} ${shorten(key)}`, (report) => store.compareAndSwap(key, expected, bytes, report), { onProgress });
// Makes invisible characters visible, without which two different lines would look the same.
const reveal = (line) =>
  line.replace(/(?!\t)[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (char) => (char === "\r" ? "\\r" : show(encode(char))));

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
  const [, name, rest] = line.match(/^(\s*(?:- )?(?:"[^"]*"|[\w./-]+):)(.*)$/s) ?? [null, "", line];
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

// Shows a key and keeps it up to date.
export function showKey(view, key) {
  let oldText;
  const redraw = withRetries(async () => {
    const { text, nextChange } = await draw(view, key, oldText);
    oldText = text;
    nextChange?.then(redraw, view.reportError);
  }, view.signal);
  redraw();
}

// Returns the value as text, and a promise for the time to redraw. On a redraw, `oldText` is the
// previous text, which is used to highlight the changed lines.
async function draw(view, key, oldText) {
  const { main, parameters, signal, reportError, isReadOnly } = view;
  const { entry, storeRevision } = await store.lookUp(key, 0, signal);
  const waitForChange = () =>
    store.waitForChange(key, { signal, reportError, isSingleKey: true, next: storeRevision + 1n });
  if (!entry) {
    const last = (await store.readDeleted(key, 0, signal)) || (await fromArchive(view, archive.deleted, key));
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
            h(
              "button.main",
              { onclick: async () => (await fromArchive(view, archive.undo, key)) && refresh() },
              "Undo",
            ),
          h(canUndo ? "button" : "button.main", { onclick: () => create(key).catch(reportError) }, "Create it"),
        ),
      versions,
    ]);
    return { text: "", nextChange: waitForChange() };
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
      h("button.danger", { onclick: () => remove(key, entry).catch(reportError) }, "Delete"),
    ],
  ];
  const lines = oldText === undefined ? unmarkedLines(text) : diffLines(oldText, text).filter(([mark]) => mark !== "-");
  const content =
    activeTab === "history"
      ? await history(view, key, entry, oldText !== undefined)
      : activeTab === "edit"
        ? editTab(view, key, entry, object)
        : renderValue(lines);
  signal.throwIfAborted();
  const changedAt = revisionTime(entry.revision);
  replace(main, [
    h(
      "h1",
      nameOf(object)
        ? [h("span.soft", `${object.kind} `), shorten(nameOf(object))]
        : shorten(key.slice(prefixOf(key).length) || key),
    ),
    h("p.key", h("a", { href: link({ prefix: prefixOf(key) }) }, key)),
    facts([
      entry.isStale && h("strong.warn", "possibly stale"),
      `revision ${number(entry.revision)}`,
      changedAt && `changed at ${changedAt}`,
      `version ${number(entry.version)}`,
      size(entry.bytes.length),
      entry.lease !== "0" && h("a", { href: `#/leases?lease=${leaseId(entry)}` }, leaseText(entry)),
      drafts.has(key) && activeTab !== "edit" && h("strong.warn", "you have an unsaved draft"),
    ]),
    h("div.tools", h("nav", { "aria-label": "Tabs" }, tab("value", "Value"), tab("history", "History")), tools),
    content,
  ]);
  if (activeTab === "edit") {
    main.querySelector("textarea")?.focus();
    return { text };
  }
  const waitForStatus = () =>
    new Promise((resolve) => {
      document.addEventListener("status", resolve, { once: true, signal });
    });
  return { text, nextChange: entry.isStale ? waitForStatus() : waitForChange() };
}

// Renders a diff of two versions, using the first display format in which they differ.
function renderDiff(before, after) {
  const newFormats = new Map(availableFormats(after.bytes));
  const isRedacted = isSecret(parse(after.bytes));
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
    const [mark, line] = lines[index];
    if (isNearChange(index)) parts.push(renderLine([mark, reveal(line)], `${mark} `));
    else if (isNearChange(index + 1)) parts.push(h("span.soft", "⋯"));
  }
  return h("pre", parts);
}

// Shows a key's versions, even if the key is deleted. On a redraw, expanded versions stay expanded.
async function history(view, key, latest, isRedraw) {
  const { main, parameters, signal, reportError, isReadOnly } = view;
  const limit = Number(parameters.get("versions")) || VERSIONS_PER_PAGE;
  const versions = [latest];
  const needsMore = () => versions.length <= limit;
  while (needsMore()) {
    const { version, revision } = versions.at(-1);
    // Before version 1, the key may have existed until a deletion.
    const read = version > 1 ? store.read(key, revision - 1n, signal) : store.readDeleted(key, revision, signal);
    const previous = await read.catch((error) => {
      if (!error.message?.includes("compacted")) throw error;
    });
    if (!previous) break;
    versions.push(previous);
  }
  while (needsMore() && versions.at(-1).version > 1) {
    const older = await fromArchive(view, archive.before, key, versions.at(-1).revision);
    if (!older?.length) break;
    versions.push(...older);
  }
  await prepare(...versions.map(({ bytes }) => bytes));
  const current = latest.deleted ? store.MISSING : latest;
  const restore = async (version) => {
    const warning = belongsToApiServer(key, version.bytes)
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
        (_, onProgress) => write("Restore", key, current, version.bytes, onProgress),
      ))
    )
      return;
    if (!signal.aborted) open({ key });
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
      const deletion = versions[index + 1]?.deleted;
      const previous = !deletion && versions[index + 1];
      const title = previous
        ? summary(previous.bytes, version.bytes)
        : deletion
          ? `created again, after a deletion at revision ${number(deletion)}`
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

function editTab({ signal }, key, entry, object) {
  if (belongsToApiServer(key, entry.bytes)) {
    const [name, { namespace }] = [nameOf(object), object.metadata];
    if (!name) return h("p", "The API server owns this value, and keeps it up to date itself.");
    return h(
      "p",
      "The API server owns this object. Edit it with kubectl: ",
      h(
        "code",
        `kubectl edit ${object.kind.toLowerCase()} ${name}${namespace && typeof namespace === "string" ? ` -n ${namespace}` : ""}`,
      ),
    );
  }
  return asText(entry.bytes) === null
    ? h("p", "This value cannot be edited as text. metastorectl can write any bytes.")
    : editor(key, entry, renderDiff, signal);
}

async function remove(key, entry) {
  const effect = belongsToApiServer(key, entry.bytes)
    ? "This bypasses the API server, so finalizers do not run. Prefer kubectl delete."
    : "Clients that watch this key are notified immediately.";
  const work = (_, onProgress) => write("Delete", key, entry, null, onProgress);
  if (!(await openDialog(`Delete ${shorten(key)}?`, effect, "Delete", null, true, work))) return;
  drafts.delete(key);
  refresh();
}

export async function create(name) {
  const draft = drafts.get(name);
  const [field, value] = [
    h("input.key", { name: "key", value: name, required: true, spellcheck: "false" }),
    h("textarea", { name: "value" }, draft?.text),
  ];
  const original = draft ? asText(draft.base.bytes) : "";
  const work = (_, onProgress) =>
    write("Create", inputKey(field), store.MISSING, encode(restoreLineEnds(original, value.value)), onProgress);
  const note = draft ? "The value is your unsaved draft." : "";
  if (
    !(await openDialog("New key", note, "Create", [h("label", "Key", field), h("label", "Value", value)], false, work))
  )
    return;
  drafts.delete(name);
  open({ key: inputKey(field) });
  refresh();
}
