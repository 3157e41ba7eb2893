// The application shell: navigation, the cluster's status at a glance, the login, and keyboard
// shortcuts.

import { call, failConnection, isProxied, logIn, logOut, user } from "./api.js";
import { openDialog, h, table } from "./elements.js";
import { update } from "./recent.js";

// Each view's module exports `show(view)`, which may return a callback that is invoked when only
// the URL parameters change.
const VIEWS = {
  overview: ["Overview", () => import("./overview.js")],
  keys: ["Keys", () => import("./keys.js")],
  watch: ["Watch", () => import("./watch.js")],
  leases: ["Leases", () => import("./leases.js")],
  users: ["Users", () => import("./users.js")],
  maintenance: ["Maintenance", () => import("./maintenance.js")],
};
const LOGIN_SELECTOR = "[aria-label='Log in']";
const ALARMS = { NOSPACE: "store full", CORRUPT: "data differs" };
// Polling intervals. The Overview polls most often, so that it reports a failed member within two
// seconds. Other views only need to update the status badge. `hidden` applies while the browser tab
// is hidden.
const INTERVALS_MILLISECONDS = { overview: 1000, others: 5000, hidden: 30000 };

const main = document.querySelector("main");
const errorBanner = document.querySelector("#problem");
const notice = document.querySelector("#notice");
const session = document.querySelector("#session");
const identity = document.querySelector("#identity");
const settings = fetch("settings.json").then((response) => response.json());
let currentView = { controller: new AbortController() };
let latest = null;
let timer = 0;
let previousUser = user;
// Undefined until it is known.
let isAuthEnabled;
// Whether the user closed the login dialog. The dialog reopens when the user switches views.
let isLoginDismissed = false;

function reportError(error) {
  if (error?.name === "AbortError") return;
  if (error?.needsLogin && !isLoginDismissed) {
    promptLogin(user && "Your session has expired.");
    return;
  }
  errorBanner.hidden = !error;
  errorBanner.textContent = error?.needsLogin ? "Log in to see this view." : (error?.message ?? "");
}

function renderSession() {
  session.hidden = !user && !isAuthEnabled;
  // A certificate or the proxy's login can name a user too.
  const name = latest?.user ?? user;
  identity.hidden = !name;
  for (const [element, text] of [
    [identity, `User: ${name}`],
    [session, user ? "Log out" : name ? "Switch user" : "Log in"],
  ])
    if (element.textContent !== text) element.textContent = text;
}

// A client with a certificate is not anonymous, but may still want to log in with a password.
async function detectAuthentication() {
  if (!latest.isReady) return;
  if (latest.is_anonymous || latest.user) isAuthEnabled = true;
  if (isAuthEnabled !== undefined || !latest.isAvailable) return;
  isAuthEnabled = false;
  const { enabled } = await call("auth/status").catch((error) => ({ enabled: error.status === 403 }));
  isAuthEnabled ||= Boolean(enabled);
  renderSession();
}

async function promptLogin(reason = "") {
  isAuthEnabled = true;
  logOut();
  renderSession();
  if (document.querySelector(LOGIN_SELECTOR)) return;
  if (latest?.isAvailable === false)
    reason = "Logging in needs a quorum, which this member cannot reach. The Overview works without a login.";
  const field = (label, name, type) =>
    h(
      "label",
      label,
      h("input", {
        name,
        type,
        autocomplete: type === "password" ? "current-password" : "username",
        required: name === "name",
      }),
    );
  const input = await openDialog(
    "Log in",
    reason,
    "Log in",
    [field("Name", "name", "text"), field("Password", "password", "password")],
    false,
    ({ name, password }) => logIn(name, password),
  );
  isLoginDismissed = !input;
  if (isLoginDismissed) {
    if (currentView.name !== "overview") reportError({ needsLogin: true });
    return;
  }
  // Discard the previous user's unsaved input.
  if (previousUser && previousUser !== input.name) {
    for (const dialog of document.querySelectorAll("dialog")) dialog.close();
    document.dispatchEvent(new Event("userchange"));
  }
  previousUser = user;
  renderSession();
  reportError();
  reopen();
}

function reopen() {
  currentView.name = null;
  latest = null;
  poll();
}

// Returns an explanation if the view's requests would time out, and otherwise an empty string.
function unavailableReason(name) {
  if (name === "overview" || name === "maintenance") return "";
  if (!latest.isReady) return "This member serves no clients until it has caught up.";
  return !latest.isAvailable && ["leases", "users"].includes(name)
    ? "This view needs a quorum, which this member cannot reach."
    : "";
}

async function open() {
  const [path, query] = location.hash.slice(2).split("?");
  const name = Object.hasOwn(VIEWS, path) ? path : "overview";
  const parameters = new URLSearchParams(query);
  if (currentView.name === name) {
    const navigate = await currentView.navigate?.catch(() => null);
    if (navigate) {
      await navigate(parameters);
      return;
    }
  }
  currentView.controller.abort();
  const controller = new AbortController();
  const { signal } = controller;
  currentView = { name, controller };
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === `#/${name}` ? "page" : null;
    if (link.ariaCurrent) link.scrollIntoView({ block: "nearest", inline: "nearest" });
  }
  render();
  const [{ show }, { readOnly }] = await Promise.all([VIEWS[name][1](), settings]).catch(failConnection);
  if (signal.aborted) return;
  main.replaceChildren();
  main.className = name;
  main.focus();
  if (unavailableReason(name)) {
    currentView.needsRetry = true;
    main.append(h("h1", unavailableReason(name)), h("p", h("a", { href: "#/overview" }, "See what to do")));
    return;
  }
  currentView.navigate = show({
    main,
    parameters,
    signal,
    status: latest,
    isReadOnly: readOnly,
    user: latest.user ?? user,
    reportError: (error) => {
      if (!signal.aborted) reportError(error);
    },
  });
  const opened = currentView;
  await currentView.navigate.catch((error) => {
    opened.needsRetry = error.isIndeterminate;
    throw error;
  });
}

function openAndReportErrors() {
  isLoginDismissed = false;
  reportError();
  return open().catch(reportError);
}

// Draws a ring with one arc per member, with a thicker arc for the leader. Also used as the
// favicon.
function ring(members, colours = []) {
  const length = 100 / members.length;
  const gap = members.length > 1 ? 7 : 0;
  return h(
    "svg.ring",
    { viewBox: "0 0 24 24", "aria-hidden": "true" },
    members.map(({ role, isUp }, index) =>
      h(isUp ? "circle" : "circle.lost", {
        cx: 12,
        cy: 12,
        r: 8,
        fill: "none",
        "stroke-width": role === "leader" ? 5 : 3.5,
        pathLength: 100,
        stroke: colours[Number(isUp)],
        "stroke-dasharray": `${length - gap} ${100 - length + gap}`,
        "stroke-dashoffset": 25 - index * length - gap / 2,
      }),
    ),
  );
}

// Returns the common prefix of the members' names.
function clusterName(members) {
  if (latest.is_anonymous) return location.host;
  const [first, ...others] = members.map(({ name }) => name);
  const end = [...first].findIndex((char, at) => others.some((name) => name[at] !== char));
  const common = first.slice(0, Math.max(0, end)).replace(/[-_.]?\d*$/, "");
  // The proxy's address says nothing about the cluster.
  const address = isProxied && members.find(({ isLocal }) => isLocal).address;
  return common.length > 2 ? common : address ? address.replace(/^\w+:\/\//, "") : location.host;
}

function render() {
  const { members, alarms, hasQuorum, isReady, isUnresponsive } = latest;
  const text =
    currentView.name === "overview"
      ? latest.is_anonymous &&
        isReady &&
        "Without a login, you see only this member's metrics. Log in for names, addresses and events."
      : currentView.name === "keys" &&
        isReady &&
        !latest.isAvailable &&
        "This member cannot reach a quorum. Keys and values come from its local copy and may be stale.";
  notice.hidden = !text;
  if (text && notice.textContent !== text) notice.textContent = text;
  detectAuthentication();
  renderSession();
  const downCount = members.filter(({ isUp }) => !isUp).length;
  const corruption = members.find(({ corruption }) => corruption)?.corruption;
  const badge = isUnresponsive
    ? latest.isProxyLost
      ? "proxy stopped"
      : "no response"
    : !hasQuorum
      ? "no quorum"
      : !isReady
        ? "starting"
        : alarms.length
          ? ALARMS[alarms[0].type]
          : corruption
            ? `storage ${corruption.state}`
            : downCount
              ? `${downCount} down`
              : "";
  const name = clusterName(members);
  document.title = [badge, VIEWS[currentView.name][0], name].filter(Boolean).join(" · ");
  const image = new XMLSerializer().serializeToString(
    ring(members, [
      "#e5484d",
      hasQuorum && isReady && !alarms.length && !corruption && !isUnresponsive ? "#12a594" : "#e5484d",
    ]),
  );
  const iconUrl = `data:image/svg+xml,${encodeURIComponent(image)}`;
  const icon = document.querySelector("link[rel=icon]");
  const brand = document.querySelector("#brand");
  if (icon.href === iconUrl && brand.textContent === name + badge) return;
  icon.href = iconUrl;
  brand.replaceChildren(ring(members), h("strong", name), h("span.bad", badge));
}

async function poll() {
  clearTimeout(timer);
  const previous = latest;
  try {
    latest = await update();
    if (previous?.isUnresponsive) reportError();
  } catch (error) {
    // The Overview has its own message for an unresponsive member.
    if (error.needsLogin || !latest || currentView.name !== "overview") reportError(error);
    // Drop the invalid token, so that polling continues anonymously.
    if (error.needsLogin) logOut();
    else latest &&= { ...latest, isUnresponsive: true, isProxyLost: error.isProxyLost };
  }
  if (latest && !previous) {
    await openAndReportErrors();
    performance.mark("first view");
  } else if (latest && currentView.needsRetry && !latest.isUnresponsive && !unavailableReason(currentView.name)) {
    currentView.name = null;
    openAndReportErrors();
  } else if (latest && currentView.name) {
    render();
    document.dispatchEvent(new CustomEvent("status", { detail: latest }));
  }
  clearTimeout(timer);
  timer = setTimeout(
    poll,
    INTERVALS_MILLISECONDS[document.hidden ? "hidden" : currentView.name === "overview" ? "overview" : "others"],
  );
}

const SHORTCUTS = {
  "/": "Find a key",
  "g, then o k w l u m": "Open a view",
  "↑ ↓ or k j": "Move in a list",
  "← →": "Collapse or expand a prefix, move through time",
  e: "Edit the key",
  Space: "Pause the watch",
  Esc: "Leave a field",
};
const VIEW_SHORTCUTS = { o: "overview", k: "keys", w: "watch", l: "leases", u: "users", m: "maintenance" };
const ACTIONS = {
  "/": () => {
    const field = document.querySelector(".names input");
    if (field?.offsetParent) field.select();
    else location.hash = "#/keys?find";
  },
  "?": () =>
    openDialog(
      "Keyboard",
      "",
      "Close",
      table(
        "Keyboard",
        ["Key", "Action"],
        Object.entries(SHORTCUTS).map(([key, text]) => [h("kbd", key), text]),
      ),
    ),
  ...Object.fromEntries(
    Object.entries(VIEW_SHORTCUTS).map(([key, name]) => [
      `g${key}`,
      () => {
        location.hash = `#/${name}`;
      },
    ]),
  ),
};
let chordPrefix = "";
document.addEventListener(
  "keydown",
  (event) => {
    const { key, target } = event;
    if (key === "Escape") target.blur();
    if (event.ctrlKey || event.metaKey || event.altKey || target.closest("input, textarea, select, dialog")) return;
    const action = ACTIONS[chordPrefix + key] ?? ACTIONS[key];
    chordPrefix = key === "g" ? "g" : "";
    if (!action) return;
    event.preventDefault();
    event.stopImmediatePropagation();
    action();
  },
  { capture: true },
);

document.querySelector("#find").addEventListener("click", ACTIONS["/"]);
document.querySelector("#help").addEventListener("click", ACTIONS["?"]);
session.addEventListener("click", () => {
  if (!user) {
    promptLogin();
    return;
  }
  logOut();
  // Discard the data that is shown, and any unsaved input.
  location.reload();
});
document
  .querySelector("nav")
  .append(...Object.entries(VIEWS).map(([name, [title]]) => h("a", { href: `#/${name}` }, title)));
window.addEventListener("hashchange", () => {
  // Closes the previous view's dialogs, except the login and those with a text editor.
  for (const dialog of document.querySelectorAll(`dialog:not(${LOGIN_SELECTOR}):not(:has(textarea))`)) dialog.close();
  const wasLoginDismissed = isLoginDismissed;
  isLoginDismissed = false;
  if (latest) openAndReportErrors();
  // The Overview must not wait for the previous view's longer polling interval.
  if (wasLoginDismissed || (latest && location.hash === "#/overview")) poll();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && latest) poll();
});
poll();
