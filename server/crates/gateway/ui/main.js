// The application shell: navigation, the cluster's status at a glance, the login, and keyboard
// shortcuts.

import "./actions.js";
import {
  call,
  forgetLogin,
  isLoggedOutElsewhere,
  isProxied,
  logIn,
  logOut,
  readSettings,
  tryStorage,
  user,
} from "./api.js";
import { openDialog, h, setCommandUser, table } from "./elements.js";
import { errorReporter, withRetries } from "./errors.js";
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
// Polling intervals. The Overview and Maintenance poll most often, so that they show a failed
// member or a new leader within two seconds. Other views only need to update the status badge.
// `hidden` applies while the browser tab is hidden.
const INTERVALS_MILLISECONDS = { overview: 1000, maintenance: 1000, others: 5000, hidden: 30000 };

const main = document.querySelector("main");
const notice = document.querySelector("#notice");
const session = document.querySelector("#session");
const identity = document.querySelector("#identity");
const reportPollError = errorReporter();
// View name → its loaded module.
const modules = new Map();
let currentView = { controller: new AbortController() };
let latest = null;
let timer = 0;
let pollCount = 0;
let newestPoll = null;
let shownAccess = "";
let previousUser = user;
// Undefined until it is known.
let isAuthEnabled;
// Whether the user closed the login dialog. The dialog reopens when the user switches views.
let isLoginDismissed = false;

// Closes the dialogs of a view, except those with a text editor.
function closeDialogs() {
  for (const dialog of document.querySelectorAll(`dialog:not(${LOGIN_SELECTOR}):not(:has(textarea))`)) dialog.close();
}

// Removes what the user was allowed to see from the page. The Overview needs no login.
function concealView() {
  if (currentView.name === "overview") return;
  currentView.controller.abort();
  currentView = { name: currentView.name, controller: currentView.controller };
  closeDialogs();
  main.className = "";
  main.replaceChildren(h("h1", "Log in to see this view."));
}

function requireLogin() {
  const reason = user && "Your session has expired.";
  forgetLogin();
  concealView();
  if (!isLoginDismissed) promptLogin(reason);
}

function renderSession() {
  session.hidden = !user && !isAuthEnabled;
  // A certificate or the proxy's login can name a user too.
  const name = latest?.user ?? user;
  identity.hidden = !name;
  // A user whom the browser's certificate names may have no password.
  setCommandUser(user || (isProxied && name) || (latest?.isReady && latest.is_anonymous ? "NAME" : ""));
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
  renderSession();
  if (document.querySelector(LOGIN_SELECTOR)) return;
  if (latest?.isAvailable === false)
    reason ||= "Logging in needs a quorum, which this member cannot reach. The Overview works without a login.";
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
    ({ name, password }) =>
      logIn(name, password).catch((error) => {
        throw Object.assign(error, { isOutcomeUnknown: false });
      }),
  );
  isLoginDismissed = !input;
  if (isLoginDismissed) return;
  // Discard the previous user's unsaved input.
  if (previousUser && previousUser !== input.name) {
    for (const dialog of document.querySelectorAll("dialog")) dialog.close();
    document.dispatchEvent(new Event("userchange"));
  }
  previousUser = user;
  renderSession();
  reopen();
}

// Opens the view again, for another user.
function reopen() {
  currentView.controller.abort();
  currentView = { controller: currentView.controller };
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

async function loadModule(name) {
  if (modules.has(name)) return modules.get(name);
  // A browser does not repeat a failed import, so first make sure that the member responds.
  await readSettings();
  const reloadKey = `metastore-reload-${name}`;
  const module = await VIEWS[name][1]().catch(async (error) => {
    await readSettings();
    // The member has come back, and only a reload makes the browser fetch the file again.
    if (currentView.name === name && tryStorage(() => !sessionStorage.getItem(reloadKey))) {
      sessionStorage.setItem(reloadKey, "done");
      location.reload();
    }
    throw new Error("This view cannot be loaded. Reload the page.", { cause: error });
  });
  tryStorage(() => sessionStorage.removeItem(reloadKey));
  modules.set(name, module);
  return module;
}

const currentParameters = () => new URLSearchParams(location.hash.split("?")[1]);

// Shows the view that the address names. Unless `isRebuilt`, a view that is already shown gets only
// the new parameters.
async function open(isRebuilt = false) {
  const [path] = location.hash.slice(2).split("?");
  const name = Object.hasOwn(VIEWS, path) ? path : "overview";
  if (currentView.name === name && currentView.navigate && !isRebuilt) {
    const { navigate, reportError } = currentView;
    await navigate(currentParameters()).catch(reportError);
    return;
  }
  currentView.controller.abort();
  const controller = new AbortController();
  const { signal } = controller;
  const view = { name, controller, reportError: errorReporter(signal) };
  currentView = view;
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === `#/${name}` ? "page" : null;
    if (link.ariaCurrent) link.scrollIntoView({ block: "nearest", inline: "nearest" });
  }
  render();
  main.replaceChildren();
  main.className = name;
  main.focus();
  if (unavailableReason(name)) {
    view.isWaiting = true;
    main.append(h("h1", unavailableReason(name)), h("p", h("a", { href: "#/overview" }, "See what to do")));
    return;
  }
  await withRetries(async () => {
    const { show } = await loadModule(name);
    signal.throwIfAborted();
    main.replaceChildren();
    view.navigate = await show({
      main,
      parameters: currentParameters(),
      signal,
      status: latest,
      isReadOnly: latest.isReadOnly,
      user: latest.user ?? user,
      reportError: view.reportError,
      refreshStatus: poll,
    });
  }, signal)();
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
  document.querySelector("#mode").hidden = !latest.isReadOnly;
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

// Resolves when the page has a status that was requested after this call.
function poll() {
  pollCount += 1;
  newestPoll = pollOnce(pollCount);
  return newestPoll;
}

// What decides which data and controls a view has.
const accessOf = (status) => JSON.stringify([status.user, status.is_anonymous, status.is_admin]);

async function pollOnce(pollNumber) {
  clearTimeout(timer);
  const hadLogin = Boolean(user);
  const { status, error } = await update().then(
    (result) => ({ status: result }),
    (failure) => ({ error: failure }),
  );
  // A slow response must not replace a newer one.
  if (pollNumber !== pollCount) return newestPoll;

  const previous = latest;
  if (status) latest = status;
  else if (!error.needsLogin) latest &&= { ...latest, isUnresponsive: true, isProxyLost: error.isProxyLost };
  // The Overview has its own message for an unresponsive member.
  reportPollError(latest?.isUnresponsive && currentView.name === "overview" && !error.needsLogin ? undefined : error);

  // A member that is not ready treats everybody as anonymous.
  const hasOtherAccess = status?.isReady && accessOf(status) !== shownAccess;
  if (hasOtherAccess) shownAccess = accessOf(status);
  if (status && !previous) {
    open(true).then(() => performance.mark("first view"));
  } else if (status && status.isReadOnly !== previous.isReadOnly) {
    closeDialogs();
    open(true);
  } else if (status && (hasOtherAccess || currentView.isWaiting) && !unavailableReason(currentView.name)) {
    open(true);
  } else if (latest) {
    render();
    document.dispatchEvent(new CustomEvent("status", { detail: latest }));
  }

  const interval =
    INTERVALS_MILLISECONDS[document.hidden ? "hidden" : currentView.name] ?? INTERVALS_MILLISECONDS.others;
  // If the token was dropped, continue anonymously at once.
  timer = setTimeout(poll, hadLogin && !user ? 0 : interval);
  return undefined;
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
  // The user can refuse the reload, which discards any unsaved input.
  concealView();
  location.reload();
});
for (const name of ["storage", "pageshow"])
  window.addEventListener(name, () => {
    if (!isLoggedOutElsewhere()) return;
    forgetLogin();
    concealView();
    reopen();
  });
document.addEventListener("unauthenticated", requireLogin);
document
  .querySelector("nav")
  .append(...Object.entries(VIEWS).map(([name, [title]]) => h("a", { href: `#/${name}` }, title)));
window.addEventListener("hashchange", () => {
  closeDialogs();
  const wasLoginDismissed = isLoginDismissed;
  isLoginDismissed = false;
  if (!latest) return;
  const previousName = currentView.name;
  open();
  // A view must not wait for the previous view's longer polling interval.
  if (wasLoginDismissed || (currentView.name !== previousName && currentView.name in INTERVALS_MILLISECONDS)) poll();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && latest) poll();
});
poll();
