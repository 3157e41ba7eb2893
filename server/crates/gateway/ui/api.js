// Requests to this member, on behalf of the logged-in user.

// The login is in session storage, so it survives a reload and is gone when the tab is closed. The
// key is the path, because a proxy may serve several clusters from one origin.
const LOGIN_KEY = location.pathname;
let token = "";
// The name of the logged-in user. Empty without a login, even if a certificate names a user.
export let user = "";
try {
  ({ token, user } = JSON.parse(sessionStorage.getItem(LOGIN_KEY)) ?? { token, user });
} catch {
  // The browser blocks storage.
}

function setLogin(login) {
  ({ token, user } = login);
  try {
    sessionStorage.setItem(LOGIN_KEY, JSON.stringify(login));
  } catch {
    // The login then lasts until the next reload.
  }
}

export class CallError extends Error {
  constructor(status, message, options) {
    super(message, options);
    this.status = status;
  }

  // Whether the outcome is unknown: the request may still be executed.
  get isIndeterminate() {
    return [0, 502, 503, 504].includes(this.status);
  }

  get needsLogin() {
    const texts = ["user name is empty", "invalid auth token", "revision of auth store is old"];
    return this.status === 401 || texts.some((text) => this.message.includes(text));
  }
}

// Paths are relative, because a proxy may serve the member under a path prefix.
async function send(path, options) {
  const headers = token ? { Authorization: token } : {};
  const response = await fetch(`../${path}`, { headers, cache: "no-store", ...options }).catch((error) => {
    if (error.name !== "TimeoutError") options.signal?.throwIfAborted();
    // Browsers do not expose the cause of a network error.
    throw new CallError(0, "This member is not responding.", { cause: error });
  });
  if (response.ok) return response;
  const text = await response.text();
  let problem = text;
  try {
    problem = JSON.parse(text).message;
  } catch {
    // Not JSON: the response came from a proxy.
  }
  throw new CallError(response.status, problem || `${response.status} ${response.statusText}`);
}

export const read = async (path, signal) => (await send(path, { signal })).json();

const post = (path, message, signal) => send(`v3/${path}`, { method: "POST", body: JSON.stringify(message), signal });

export const call = async (path, message = {}, signal = undefined) => (await post(path, message, signal)).json();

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
      const { done, value } = await reader.read();
      if (done) return;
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

export const logOut = () => setLogin({ token: "", user: "" });

export async function logIn(name, password) {
  logOut();
  setLogin({ token: (await call("auth/authenticate", { name, password })).token, user: name });
}
