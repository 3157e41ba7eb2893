// The Leases view: leases and their attached keys.

import { perform } from "./actions.js";
import { WRITE_TIMEOUT_MILLISECONDS, call } from "./api.js";
import { fromBase64, show as formatKey } from "./bytes.js";
import { openDialog, bar, count, duration, every, h, link, number, patch, steps, table } from "./elements.js";
import { withRetries } from "./errors.js";

const KEYS_SHOWN = 3;
// How many leases, or keys of a lease, are added at a time. Each lease costs a request.
const PAGE_SIZE = 100;
const INTERVAL_MILLISECONDS = 5000;
const DIALOG_INTERVAL_MILLISECONDS = 2000;
// The delay between refreshes, as a multiple of the last refresh's duration. Limits the load on the
// member, because a search may read every lease.
const BACKOFF_FACTOR = 10;

const hex = (id) => BigInt(id).toString(16);

// Returns the decimal ID for a hexadecimal one, or null if the text is not a lease ID.
function parseId(text) {
  const [, sign, digits] = text.match(/^(-?)([\da-f]+)$/) ?? [];
  const id = digits && BigInt(`0x${digits}`) * (sign ? -1n : 1n);
  return id && BigInt.asIntN(64, id) === id ? String(id) : null;
}

async function readLease(id, signal) {
  const { TTL = 0, grantedTTL = 0, keys = [] } = await call("lease/timetolive", { ID: id, keys: true }, signal);
  const names = keys.map((key) => formatKey(fromBase64(key))).sort();
  return { id, ttl: Math.max(0, TTL), grantedTtl: Number(grantedTTL), exists: TTL >= 0, keys: names };
}

// Reads leases until `limit` of them match the search text. A lease matches by its ID, or by keys
// that contain all words. `matchingKeys` has the keys to show.
async function findLeases(text, limit, signal) {
  const id = parseId(text);
  // This needs no permission for the keys of other leases.
  const named = id && (await readLease(id, signal));
  if (named?.exists) return { found: [{ ...named, matchingKeys: named.keys }], isNamed: true };

  const { leases = [] } = await call("lease/leases", {}, signal);
  // The member sorts by expiry, which changes with each renewal.
  const ids = leases.map(({ ID }) => ID).sort();
  const words = text.split(/\s+/);
  const isMatch = (name) => words.every((word) => name.toLowerCase().includes(word));
  const found = [];
  while (ids.length && found.length < limit) {
    for (const lease of await Promise.all(ids.splice(0, PAGE_SIZE).map((next) => readLease(next, signal)))) {
      const isIdMatch = isMatch(hex(lease.id));
      const matchingKeys = isIdMatch ? lease.keys : lease.keys.filter(isMatch);
      if (lease.exists && (isIdMatch || matchingKeys.length)) found.push({ ...lease, matchingKeys });
    }
  }
  // Sorting an incomplete list would scatter the next page among the rows.
  if (leases.length <= PAGE_SIZE) found.sort((a, b) => (a.keys[0] ?? "~").localeCompare(b.keys[0] ?? "~"));
  return { found, total: leases.length, hasMore: ids.length > 0 };
}

function headline(text, { found, total, hasMore, isNamed }) {
  if (isNamed) return `The lease ${hex(found[0].id)} keeps ${count(found[0].keys.length, "key")} alive.`;
  if (text) return `${hasMore ? "At least " : ""}${number(found.length)} of ${count(total, "lease")} match.`;
  if (hasMore) return `${count(total, "lease")}. Showing ${number(found.length)} of them.`;
  if (!found.length) return "There are no leases.";
  const keyCount = found.reduce((sum, lease) => sum + lease.keys.length, 0);
  return `${count(found.length, "lease")} ${found.length === 1 ? "keeps" : "keep"} ${count(keyCount, "key")} alive.`;
}

// Asks for confirmation, and revokes the lease unless it has more keys than the dialog says.
async function revoke({ id, keys }) {
  const effect = h("span");
  let shownCount = 0;
  const describe = ({ length }) => {
    shownCount = length;
    effect.textContent = length ? `This deletes its ${count(length, "key")} immediately.` : "It has no keys.";
  };
  const closed = new AbortController();
  const refresh = withRetries(async () => describe((await readLease(id, closed.signal)).keys), closed.signal);
  describe(keys);
  refresh();
  every(DIALOG_INTERVAL_MILLISECONDS, refresh, closed.signal);

  const title = `Revoke the lease ${hex(id)}`;
  await openDialog(`${title}?`, effect, "Revoke", null, true, (_, onProgress) => {
    const confirmedCount = shownCount;
    const work = async () => {
      const timeout = () => AbortSignal.timeout(WRITE_TIMEOUT_MILLISECONDS);
      const { keys: current } = await readLease(id, timeout()).catch((error) => {
        throw new Error(`${error.message} Nothing was revoked.`, { cause: error });
      });
      if (current.length > confirmedCount)
        throw new Error(`The lease now has ${count(current.length, "key")}. Nothing was revoked.`);
      await call("lease/revoke", { ID: id }, timeout()).catch((error) => {
        // It has just expired, or the browser has repeated the request after a lost response.
        if (!error.reason?.includes("lease not found")) throw error;
      });
    };
    return perform(title, work, { onProgress });
  });
  closed.abort();
}

export async function show({ main, parameters, signal, isReadOnly }) {
  let limit = PAGE_SIZE;
  // Lease ID → how many of its keys the user has asked for.
  const keyLimits = new Map();
  let result = null;
  let searchController = new AbortController();
  let nextRefreshAt = 0;

  const title = h("h1");
  const explanation = h("p");
  const search = h("input.key", {
    type: "search",
    "aria-label": "A lease ID, or words from a key",
    placeholder: "lease ID or key",
    value: parameters.get("lease"),
    spellcheck: "false",
    autocapitalize: "off",
  });
  const list = h("div");
  const searchText = () => search.value.trim().toLowerCase();

  function keyList({ id, matchingKeys: keys }) {
    const shown = keyLimits.get(id) ?? (result.isNamed ? PAGE_SIZE : KEYS_SHOWN);
    const showMore = () => {
      keyLimits.set(id, shown + PAGE_SIZE);
      render();
    };
    return h(
      "ul",
      keys.slice(0, shown).map((key) => h("li.key", h("a.name", { id: `key ${key}`, href: link({ key }) }, key))),
      keys.length > shown &&
        h("li", h("button.quiet", { id: `more ${id}`, onclick: showMore }, `and ${number(keys.length - shown)} more`)),
    );
  }
  const row = (lease) => [
    lease.keys.length ? keyList(lease) : h("span.soft", "no keys"),
    // Clients renew a lease well before it expires. With less than a third of the TTL left, the
    // client is probably gone.
    [
      bar(lease.ttl, lease.grantedTtl, lease.ttl < lease.grantedTtl / 3),
      `${duration(lease.ttl)} of ${duration(lease.grantedTtl)}`,
    ],
    h("code", hex(lease.id)),
    !isReadOnly && h("button.quiet", { id: `lease ${lease.id}`, onclick: () => revoke(lease).then(refresh) }, "Revoke"),
  ];
  function showMoreLeases() {
    limit = result.found.length + PAGE_SIZE;
    refresh();
  }
  function render() {
    if (!title.isConnected) main.append(title, explanation, h("div.tools", search), list);
    title.textContent = result ? headline(searchText(), result) : "You cannot see the leases.";
    explanation.textContent = result
      ? "A running client keeps renewing its lease. When the lease expires, its keys are deleted."
      : "Some leases have keys that your roles do not let you read. A user with the root role sees all leases.";
    const focused = document.activeElement.id;
    patch(
      list,
      [
        result?.found.length > 0 && table("Leases", ["Keys", "Time left", "Lease", ""], result.found.map(row)),
        result?.hasMore && h("button.quiet", { id: "more", onclick: showMoreLeases }, `Show ${PAGE_SIZE} more`),
        result?.total === 0 &&
          steps(["metastorectl lease grant 60", "metastorectl put --lease=ID services/web 10.0.0.7"]),
      ].filter(Boolean),
    );
    document.getElementById(focused)?.focus({ preventScroll: true });
  }
  const refresh = withRetries(async () => {
    searchController.abort();
    searchController = new AbortController();
    const superseded = AbortSignal.any([signal, searchController.signal]);
    const start = performance.now();
    nextRefreshAt = Infinity;
    const next = await findLeases(searchText(), limit, superseded).catch((error) => {
      if (error.status !== 403) throw error;
    });
    superseded.throwIfAborted();
    nextRefreshAt = performance.now() + BACKOFF_FACTOR * (performance.now() - start);
    result = next;
    list.ariaBusy = "false";
    render();
  }, signal);

  search.addEventListener("input", () => {
    limit = PAGE_SIZE;
    list.ariaBusy = "true";
    refresh();
  });
  every(
    INTERVAL_MILLISECONDS,
    () => {
      if (performance.now() > nextRefreshAt && !document.hidden && !document.querySelector("dialog[open]")) refresh();
    },
    signal,
  );
  await refresh();
}
