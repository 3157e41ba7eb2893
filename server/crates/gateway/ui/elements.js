// DOM helpers, formatters and widgets shared by all views.

const SVG_TAGS = ["svg", "path", "line", "circle", "text", "g", "rect"];

// Creates an element: h("a.button", { href }, child, …). Strings become text nodes and are never
// parsed as HTML.
export function h(name, ...children) {
  const [tag, ...classes] = name.split(".");
  const element = SVG_TAGS.includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  const attributes = Object.getPrototypeOf(children[0] ?? 0) === Object.prototype ? children.shift() : {};
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (key.startsWith("--")) element.style.setProperty(key, value);
    else if (value !== false && value !== undefined && value !== null)
      element.setAttribute(key, value === true ? "" : value);
  }
  for (const child of children.flat(3)) if (child || child === 0) element.append(child);
  return element;
}

// Numbers, times and dates are formatted by hand, because each Intl formatter would add
// milliseconds to the page load.
const digits = (value) =>
  typeof value === "bigint" ? String(value) : value.toFixed(value < 10 ? 1 : 0).replace(".0", "");
export const number = (value) => digits(value).replace(/\B(?=(\d{3})+$)/g, ",");
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const time = (at, hasSeconds = true) => new Date(at).toTimeString().slice(0, hasSeconds ? 8 : 5);
export const date = (at) => new Date(at).toDateString().replace(/^\w+ (\w+) 0?(\d+).*/, "$2 $1");

export function size(bytes) {
  const unit = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const value = bytes / 1024 ** unit;
  return `${value.toFixed(unit && value < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}

// Formats a duration in a suitable unit: 0.27 ms, 48 s, 12 d.
export function duration(seconds) {
  const [, unit, unitSeconds] = [
    [1, "ms", 1e-3],
    [120, "s", 1],
    [7200, "min", 60],
    [172800, "h", 3600],
    [Infinity, "d", 86400],
  ].find(([limit]) => seconds < limit);
  const value = seconds / unitSeconds;
  return `${value.toFixed(unit !== "ms" || value >= 10 ? 0 : value < 0.995 ? 2 : 1)} ${unit}`;
}

// Returns the key up to and including its last slash.
export const prefixOf = (key) => key.slice(0, key.lastIndexOf("/") + 1);
const NAME_LENGTH_MAX = 120;
// Omits the middle of a key that is too long for a heading or a message.
export function shorten(key) {
  const [characters, half] = [[...key], NAME_LENGTH_MAX / 2];
  return characters.length > NAME_LENGTH_MAX
    ? [...characters.slice(0, half), "…", ...characters.slice(-half)].join("")
    : key;
}
export const link = (parameters) =>
  `#/keys?${Object.entries(parameters)
    .filter(([, value]) => value !== undefined)
    .map(([name, value]) => `${name}=${encodeURIComponent(value).replaceAll("%2F", "/")}`)
    .join("&")}`;

export const FORBIDDEN_MESSAGE = "You cannot read all of these keys. Enter a prefix that you have access to.";

const ICONS = {
  ok: "M5 12.5l4.5 4.5L19 7.5",
  warn: "M12 4L2.5 20h19zM12 10v4.5M12 17.2v.3",
  bad: "M8 3h8l5 5v8l-5 5H8l-5-5V8zM12 8v5M12 16v.3",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  next: "M9 6l6 6-6 6",
};
export const icon = (name) =>
  h(`svg.icon.${name}`, { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: ICONS[name] }));
// Returns a row of short summary texts. Empty texts are skipped.
export const facts = (texts) =>
  h(
    "p.facts",
    texts.map((text) => text && h("span", text)),
  );
export const bar = (value, max, isBad) =>
  h(isBad ? "span.bar.warn" : "span.bar", { "--share": `${(value / max) * 100}%` });

// Returns a click handler that copies `text`. Avoids the Clipboard API, which needs TLS.
export const copy =
  (text) =>
  ({ currentTarget }) => {
    // The field only provides a selection. Copying its content would turn CRLF into LF.
    const oncopy = (event) => {
      event.clipboardData.setData("text/plain", text);
      event.preventDefault();
    };
    const field = h("textarea", { oncopy }, " ");
    currentTarget.after(field);
    field.select();
    document.execCommand("copy");
    field.remove();
    currentTarget.replaceChildren("Copied");
    currentTarget.focus();
  };

let userFlag = "";
// Sets the user whom sample commands log in as. Empty if they need no password.
export function setCommandUser(name) {
  userFlag = name && ` --user ${/^\w[\w.@-]*$/.test(name) ? name : "NAME"}`;
}
export function command(template) {
  const text = template.replace(/^metastorectl(?= )/, `$&${userFlag}`);
  return h(
    "span.command",
    h("code", text),
    h("button.quiet", { type: "button", "aria-label": `Copy ${text}`, onclick: copy(text) }, icon("copy")),
  );
}
export const steps = (items) =>
  h(
    "ol.steps",
    items.map((item) => h("li", h("div", typeof item === "string" ? command(item) : item))),
  );

// Returns the getting-started hints, shown while the store has no keys.
export const gettingStarted = (isReadOnly) => [
  h("h1", "MetaStore is running. Write your first key."),
  h("p", "Type this in a terminal. The key appears here as soon as it is written."),
  steps(["metastorectl put greeting hello", "metastorectl get greeting", "metastorectl watch greeting"]),
  !isReadOnly && h("p", "No terminal at hand? ", h("a", { href: "#/keys?new=greeting" }, "Write it in the web UI")),
];

// Replaces only the children that differ, to preserve hover state and focus.
export function patch(parent, children) {
  const old = [...parent.children];
  for (const [index, child] of children.entries()) {
    if (!old[index]) parent.append(child);
    else if (!old[index].isEqualNode(child)) old[index].replaceWith(child);
  }
  for (const extra of old.slice(children.length)) extra.remove();
}

// Returns a table. Rows are lists of cells. A column whose heading begins with a space is
// right-aligned.
export function table(caption, headers, rows) {
  const align = (head) => (head.startsWith(" ") ? ".number" : "");
  return h(
    "table.cards",
    { "aria-label": caption },
    h(
      "thead",
      h(
        "tr",
        headers.map((head) => h(head ? `th${align(head)}` : "td", head)),
      ),
    ),
    h(
      "tbody",
      rows.map((row) =>
        h(
          "tr",
          row.map((cell, column) => h(`td${align(headers[column])}`, { "data-head": headers[column].trim() }, cell)),
        ),
      ),
    ),
  );
}

// Runs a form's action, and shows its progress in the form. The fields are read-only until the
// action has failed. After a success, the form cannot be submitted again.
export async function submitForm(form, work) {
  const [statusLine, button] = ["[role=status]", "footer > :last-child"].map((query) => form.querySelector(query));
  if (button.ariaBusy === "true") return false;
  const setBusy = (isBusy) => {
    button.ariaBusy = String(isBusy);
    for (const field of form.elements) field.readOnly = isBusy;
  };
  setBusy(true);
  statusLine.textContent = "Waiting for the cluster to confirm. This can no longer be cancelled.";
  try {
    await work((text) => {
      statusLine.textContent = text;
    });
    return true;
  } catch (error) {
    statusLine.replaceChildren(
      error.isOutcomeUnknown
        ? h("strong.warn", `The outcome is unknown. ${error.message}`)
        : h("strong.bad", error.message),
    );
    setBusy(false);
    return false;
  }
}

// Opens a modal dialog with `fields` between the text and the buttons. It stays open until `work`
// is done. Returns the fields' values, or null if the user cancelled or the dialog is already open.
export function openDialog(title, text, action, fields, isDangerous, work) {
  if ([...document.querySelectorAll("dialog[open]")].some(({ ariaLabel }) => ariaLabel === title))
    return Promise.resolve(null);
  const closed = new AbortController();
  const values = () => Object.fromEntries(new FormData(form));
  const preventCloseIfDirty = (event) => {
    if (form.querySelector("textarea")?.value) event.preventDefault();
  };
  const submit = async (event) => {
    if (!work) return;
    event.preventDefault();
    if (await submitForm(form, (report) => work(values(), report))) dialog.close("yes");
  };
  const form = h(
    "form",
    { method: "dialog", onsubmit: submit },
    h("h2", title),
    h("p", text),
    fields,
    // Pressing Enter in a field activates the first submit button.
    h(
      "footer",
      h("div.soft", { role: "status" }),
      action !== "Close" && h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"),
      h(isDangerous ? "button.danger" : "button.main", { value: "yes" }, action),
    ),
  );
  // Dialogs can stack: a login may be needed while another dialog has unsaved text.
  const dialog = h("dialog", { "aria-label": title, oncancel: preventCloseIfDirty }, form);
  // A `cancel` handler can block only the first press of Esc, so intercept the key itself too.
  document.addEventListener(
    "keydown",
    (event) => {
      if (event.key === "Escape" && !dialog.nextElementSibling) preventCloseIfDirty(event);
    },
    { signal: closed.signal },
  );
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener(
      "close",
      () => {
        closed.abort();
        dialog.remove();
        resolve(dialog.returnValue ? values() : null);
      },
      { once: true },
    );
  });
}

// Removes a parameter that opened a dialog from the address, so that a reload does not reopen it.
export function dropParameter(name) {
  const [path, query] = location.hash.split("?");
  const rest = query
    ?.split("&")
    .filter((part) => part.split("=")[0] !== name)
    .join("&");
  if (rest !== query) history.replaceState(null, "", rest ? `${path}?${rest}` : path);
}

// Makes a whole list one tab stop. The arrow keys, Home and End move within it.
export function enableArrowKeys(list) {
  list.addEventListener("focusin", ({ target }) => {
    for (const item of list.querySelectorAll("a")) item.tabIndex = item === target ? 0 : -1;
  });
  list.addEventListener("keydown", (event) => {
    const all = [...list.querySelectorAll("a")];
    const at = all.indexOf(event.target);
    const next = { ArrowDown: at + 1, j: at + 1, ArrowUp: at - 1, k: at - 1, Home: 0, End: all.length - 1 }[event.key];
    if (at < 0 || next === undefined) return;
    event.preventDefault();
    all[Math.max(0, Math.min(next, all.length - 1))].focus();
  });
}

// Updates a list that uses `enableArrowKeys`. If the focused entry was removed, the first entry
// gets the focus.
export function updateList(list, entries, selectedId) {
  const hasFocus = list.contains(document.activeElement);
  const links = entries.map((entry) => entry.closest("a") ?? entry.querySelector("a")).filter(Boolean);
  const tabStop = links.find(({ id }) => id === (hasFocus ? document.activeElement.id : selectedId)) ?? links[0];
  if (tabStop) tabStop.tabIndex = 0;
  patch(list, entries);
  if (hasFocus && !list.contains(document.activeElement))
    list.querySelector("a[tabindex='0']")?.focus({ preventScroll: true });
}

// Repeats `work` until the user leaves the view.
export function every(milliseconds, work, signal) {
  const timer = setInterval(work, milliseconds);
  signal.addEventListener("abort", () => clearInterval(timer), { once: true });
}
