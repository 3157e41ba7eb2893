// The Users view: users, roles and their key permissions.

import { call } from "./api.js";
import { encode, prefixEnd, fromBase64, show as formatKey } from "./bytes.js";
import { count, h, link, steps, table } from "./elements.js";
import { withRetries } from "./errors.js";

const VERBS = { READ: "read", WRITE: "write", READWRITE: "read and write" };
const FULL_ACCESS = { verb: "read and write", keys: "all keys", includes: () => true };
// Hex strings compare in the same order as the raw key bytes.
const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

function permission({ permType = "READ", key, range_end: rangeEnd }) {
  const [start, end] = [key, rangeEnd].map(fromBase64);
  const [from, to] = [start, end].map(hex);
  const isUnbounded = to === "00";
  const keys =
    isUnbounded && (from === "" || from === "00")
      ? "all keys"
      : h(
          "span.key",
          !end.length
            ? formatKey(start)
            : to === hex(prefixEnd(start))
              ? `${formatKey(start)}…`
              : `${formatKey(start)} up to ${isUnbounded ? "the last key" : formatKey(end)}`,
        );
  const includes = (candidate) => {
    const name = hex(encode(candidate));
    return end.length ? name >= (from === "00" ? "" : from) && (isUnbounded || name < to) : name === from;
  };
  const isPrefix = end.length && to === hex(prefixEnd(start));
  return {
    verb: VERBS[permType],
    keys,
    includes,
    canRead: permType !== "WRITE",
    href: link({ [isPrefix ? "prefix" : "key"]: formatKey(start) }),
  };
}

// Returns the read permissions of a user's roles.
export async function readableBy(name, signal) {
  const { roles = [] } = await call("auth/user/get", { name }, signal);
  const responses = await Promise.all(roles.map((role) => call("auth/role/get", { role }, signal)));
  return responses.flatMap(({ perm = [] }) => perm.map(permission)).filter(({ canRead }) => canRead);
}

export async function show(view) {
  const { signal } = view;
  // The field outlives a reload, which keeps what the user has typed.
  const key = h("input.key", {
    type: "search",
    placeholder: "/registry/secrets/",
    spellcheck: "false",
    autocapitalize: "off",
  });
  const load = withRetries(() => draw(view, key), signal);
  let revision = view.status.auth_revision;
  document.addEventListener(
    "status",
    ({ detail }) => {
      if (!detail.auth_revision || detail.auth_revision === revision) return;
      revision = detail.auth_revision;
      load();
    },
    { signal },
  );
  await load();
}

async function draw({ main, signal, isReadOnly, user }, key) {
  const read = (path, message = {}) => call(`auth/${path}`, message, signal);
  const { enabled } = await read("status");
  if (!enabled) {
    main.replaceChildren(
      h("h1", "Every client can read and write all keys."),
      h("p", "Authentication is off. To turn it on, create the user root first:"),
      steps(["metastorectl user add root", "metastorectl user grant-role root root", "metastorectl auth enable"]),
    );
    return;
  }
  let isRoot = true;
  const [{ users = [] }, { roles = [] }] = await Promise.all([read("user/list"), read("role/list")]).catch(
    async (error) => {
      if (error.status !== 403) throw error;
      isRoot = false;
      return [{ users: [user] }, await read("user/get", { name: user })];
    },
  );
  const [userDetails, roleDetails] = await Promise.all([
    Promise.all(users.map((name) => read("user/get", { name }))),
    Promise.all(roles.map((role) => read("role/get", { role }))),
  ]);
  // The root role has implicit full access, and may be missing from the role list.
  const permissions = new Map([
    ...roles.map((role, index) => [role, (roleDetails[index].perm ?? []).map(permission)]),
    ["root", [FULL_ACCESS]],
  ]);
  const result = h("div");
  const list = (grants) =>
    h(
      "ul",
      grants.map(({ verb, keys }) => h("li", `${verb} `, keys.cloneNode?.(true) ?? keys)),
    );
  function render() {
    const rows = users.map((name, index) => {
      const userRoles = userDetails[index].roles ?? [];
      return [
        h("strong", name),
        userRoles.join(", "),
        userRoles
          .flatMap((role) => permissions.get(role) ?? [])
          .filter(({ includes }) => !key.value || includes(key.value)),
      ];
    });
    result.replaceChildren(
      table(
        "Users",
        ["User", "Roles", "Permissions"],
        rows.filter(([, , all]) => all.length || !key.value).map(([name, granted, all]) => [name, granted, list(all)]),
      ),
    );
  }
  key.oninput = render;
  render();
  const hadFocus = document.activeElement === key;
  main.replaceChildren(
    h(
      "h1",
      isRoot ? `${count(users.length, "user")} ${users.length === 1 ? "has" : "have"} access.` : `You are ${user}.`,
    ),
    h(
      "p",
      isRoot
        ? "Authentication is on. Users have the permissions of their roles."
        : "You see what your own roles allow. A user with the root role sees all users and roles.",
    ),
    h(
      "div.split",
      h("section", h("label", "Only users with access to the key", key), result),
      table(
        "Roles",
        ["Role", "Permissions"],
        [...permissions]
          .filter(([role]) => isRoot || roles.includes(role))
          .map(([role, grants]) => [h("strong", role), list(grants)]),
      ),
    ),
  );
  if (hadFocus) key.focus();
  if (isReadOnly || !isRoot) return;
  main.append(
    h("h2", "Add a user with write access to a prefix"),
    steps([
      "metastorectl role add editor",
      "metastorectl role grant-permission editor --prefix=true readwrite /config/",
      "metastorectl user add grace",
      "metastorectl user grant-role grace editor",
    ]),
  );
}
