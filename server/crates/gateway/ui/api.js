// Requests to this member, on behalf of the logged-in user.

// The login is in session storage, so it survives a reload and is gone when the tab is closed. The
// key is the path, because a proxy may serve several clusters from one origin.
const LOGIN_KEY = location.pathname;
const NO_LOGIN = { token: "", user: "", lastLogout: null };
let token = "";
// The name of the logged-in user. Empty without a login, even if a certificate names a user.
export let user = "";
// A duplicated tab has a copy of the login, and etcd's API cannot revoke a token. So a logout
// leaves a mark in local storage, which all tabs share. A login is valid while that mark is
// unchanged.
let lastLogout = null;
const logoutKey = (name) => `${LOGIN_KEY} logout ${name}`;

// If the browser blocks storage, a login lasts until the next reload.
export function tryStorage(access) {
  try {
    return access();
  } catch {
    return null;
  }
}
const readLastLogout = (name) => tryStorage(() => localStorage.getItem(logoutKey(name)));

function setLogin(login) {
  ({ token, user, lastLogout = null } = login);
  tryStorage(() => sessionStorage.setItem(LOGIN_KEY, JSON.stringify(login)));
}

export const forgetLogin = () => setLogin(NO_LOGIN);
export const isLoggedOutElsewhere = () => Boolean(user) && readLastLogout(user) !== lastLogout;

setLogin(tryStorage(() => JSON.parse(sessionStorage.getItem(LOGIN_KEY))) ?? NO_LOGIN);
if (isLoggedOutElsewhere()) forgetLogin();

// Whether the page comes from `metastorectl ui` or `kubectl metastore ui`.
export let isProxied = false;

// What to say instead of the server's errors. The first match applies.
const EXPLANATIONS = [
  ["permission denied", "Your user does not have permission for this."],
  ["authentication failed", "The name or the password is wrong."],
  ["no leader", "This member has no leader. Try again in a few seconds."],
  ["timed out|deadline exceeded", "The cluster did not respond in time."],
  ["too many requests", "This member is overloaded. Try again in a few seconds."],
  ["space exceeded", "The store is full. The Overview says what to do."],
  ["^CommonName", "This member accepts a certificate that names a user only with --enable-http-cert-auth."],
];

// Errors that have the status of an outage or a crash, but mean that the request was not executed.
const REJECTIONS = /unhealthy cluster|not enough started members|too many requests|corrupt cluster/;
// Longer than a member's own request timeout.
export const WRITE_TIMEOUT_MILLISECONDS = 15000;

function explain(reason) {
  const text = reason.replace(/^(rpc error: code = \w+ desc = )?(etcdserver: |metastore: )?(mvcc: )?/, "");
  const [, explanation] = EXPLANATIONS.find(([pattern]) => new RegExp(pattern).test(text)) ?? [];
  return explanation ?? (text === reason ? text : `${text[0].toUpperCase()}${text.slice(1)}.`);
}

export class CallError extends Error {
  constructor(status, reason, options) {
    super(explain(reason), options);
    this.status = status;
    this.reason = reason;
    // Whether a write may have been executed, or may still be.
    this.isOutcomeUnknown = (status === 0 || status >= 499) && !REJECTIONS.test(reason);
  }

  // Whether the member or its cluster did not respond.
  get isIndeterminate() {
    return [0, 502, 503, 504].includes(this.status);
  }

  get needsLogin() {
    const texts = ["user name is empty", "invalid auth token", "revision of auth store is old"];
    return this.status === 401 || texts.some((text) => this.reason.includes(text));
  }
}

// Returns the error for a failed connection. Browsers do not expose its cause. The proxy reports a
// lost member with a response, so without one it is gone itself.
function connectionError(cause) {
  if (cause instanceof CallError || cause.name === "AbortError") return cause;
  const isProxyLost = isProxied && cause.name !== "TimeoutError";
  const message = isProxyLost ? "The proxy on your machine has stopped." : "This member is not responding.";
  return Object.assign(new CallError(0, message, { cause }), { isProxyLost });
}

export const failConnection = (cause) => {
  throw connectionError(cause);
};

// A response that breaks off does not show who is gone.
const failResponse = (cause) => {
  throw cause.name === "AbortError" ? cause : new CallError(0, "The connection to this member was lost.", { cause });
};

// Paths are relative, because a proxy may serve the member under a path prefix.
async function post(path, message, signal) {
  const headers = token ? { Authorization: token } : {};
  const request = { method: "POST", headers, body: JSON.stringify(message), signal };
  const response = await fetch(`../v3/${path}`, request).catch(failConnection);
  isProxied = Boolean(response.headers.get("via")?.includes("metastore-ui-proxy"));
  if (response.ok) return response;

  const text = await response.text().catch(failResponse);
  let reason = text.trim();
  try {
    reason = JSON.parse(text).message;
  } catch {
    // The error page of a reverse proxy is of no use here.
    if (reason.startsWith("<")) reason = "";
  }
  if (response.status === 502) reason = "The proxy cannot reach this member.";
  throw new CallError(response.status, reason || `A proxy rejected the request with the status ${response.status}.`);
}

export const call = async (path, message = {}, signal = undefined) =>
  (await post(path, message, signal)).json().catch(failResponse);

// Reads the member's settings for the web UI, which change when it restarts with other flags.
export async function readSettings() {
  const signal = AbortSignal.timeout(WRITE_TIMEOUT_MILLISECONDS);
  const response = await fetch("settings.json", { signal }).catch(failConnection);
  if (!response.ok) throw new CallError(response.status, "This member does not serve the web UI now.");
  return response.json().catch(failResponse);
}

// Reads data that etcd's API does not have. The parameters are in the query, and there is no body.
export const read = async (path, signal) => (await post(path, undefined, signal)).json().catch(failResponse);

// An error within a stream has only a gRPC code. These are the HTTP statuses for the codes that the
// UI handles: DeadlineExceeded, PermissionDenied, Unavailable and Unauthenticated.
const HTTP_STATUS = { 4: 504, 7: 403, 14: 503, 16: 401 };

// Yields the messages of a streaming call.
export async function* stream(path, message, signal) {
  const response = await post(path, message, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let parts = [];
  try {
    for (;;) {
      const { done, value } = await reader.read().catch(failResponse);
      // With HTTP/1.0 between a proxy and the member, a response that breaks off seems to end.
      if (done) return parts.join("").trim() && failResponse(new Error("unfinished message"));
      parts.push(value);
      if (!value.includes("\n")) continue;
      const lines = parts.join("").split("\n");
      parts = [lines.pop()];
      for (const line of lines.filter((line) => line)) {
        const { result, error } = JSON.parse(line);
        if (error) throw new CallError(HTTP_STATUS[error.code] ?? 500, error.message);
        yield result;
      }
    }
  } finally {
    // The caller may stop before the stream ends.
    reader.cancel().catch(() => {});
  }
}

// Ends the user's login in all tabs of this browser.
export function logOut() {
  tryStorage(() => localStorage.setItem(logoutKey(user), String(Date.now())));
  forgetLogin();
}

export async function logIn(name, password) {
  forgetLogin();
  const response = await call("auth/authenticate", { name, password });
  setLogin({ token: response.token, user: name, lastLogout: readLastLogout(name) });
}
