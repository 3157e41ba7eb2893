// Reads, changes and watches keys. Keys are strings here, in the form of `show` in bytes.js.

import { CallError, call, read as get, stream } from "./api.js";
import { prefixEnd, fromBase64, fromPercent, isSame, parse, show, toBase64, toPercent } from "./bytes.js";
import { isAvailable } from "./recent.js";

const RETRY_MILLISECONDS = 1000;
// After this time, a linearizable read falls back to the member's local copy.
const READ_TIMEOUT_MILLISECONDS = 3000;
// Longer than a member's own request timeout.
const WRITE_TIMEOUT_MILLISECONDS = 15000;
// The state of a key that does not exist.
export const MISSING = { bytes: new Uint8Array(), revision: 0n, version: 0, lease: "0" };
const encoded = (key) => toBase64(parse(key));
const decoded = (key) => show(fromPercent(key));

// Returns the prefixes directly below a prefix, with the number and the size of their keys.
export async function prefixes(prefix, signal) {
  const { prefixes: children } = await get(`prefixes.json?prefix=${toPercent(parse(prefix))}`, signal);
  return children.map(({ prefix: id, keys, bytes, is_estimate: isEstimate, has_children: hasChildren }) => ({
    id: decoded(id),
    keys,
    bytes,
    isEstimate,
    hasChildren,
  }));
}

// Returns up to 100 keys with this prefix that contain all words, and the number of matches.
export async function names(prefix, words, after, signal) {
  const [begin, query, last] = [prefix, words, after].map((text) => toPercent(parse(text)));
  const { count, items } = await get(`names.json?prefix=${begin}&words=${query}&after=${last}`, signal);
  return { count, items: items.map(({ key, bytes }) => ({ key: decoded(key), bytes })) };
}

export const toVersion = (kv) =>
  kv && {
    bytes: fromBase64(kv.value),
    revision: BigInt(kv.mod_revision),
    version: Number(kv.version),
    lease: kv.lease ?? "0",
  };

// Returns a key at a revision (0: the latest), or null if it does not exist. `now` is the revision of the store. `isStale` is set if
// no quorum has confirmed that the value is the latest. Past revisions never change, so they need no quorum.
export async function read(key, revision, signal) {
  const request = { key: encoded(key), revision: String(revision) };
  const confirmed =
    !revision &&
    isAvailable &&
    (await call("kv/range", request, AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MILLISECONDS)])).catch(
      (error) => {
        if (!error.isIndeterminate) throw error;
      },
    ));
  const { header, kvs } = confirmed || (await call("kv/range", { ...request, serializable: true }, signal));
  return kvs?.[0] ? { ...toVersion(kvs[0]), now: BigInt(header.revision), isStale: !revision && !confirmed } : null;
}

// The last version of a deleted key, and as `deleted` the revision that deleted it. Null: it never existed, or this is compacted.
export async function readDeleted(key, signal) {
  const { revision: deleted } = await get(`deletion.json?key=${toPercent(parse(key))}`, signal);
  return deleted && { ...(await read(key, deleted - 1, signal)), deleted };
}

// Waits until the cluster responds, and returns a key's state after all writes in the log. A plain read could overtake an unconfirmed
// write. So this sends a write transaction, which goes through the log, with a condition that never holds.
async function readAfterBarrier(name, signal) {
  const compare = [{ key: name, target: "VERSION", result: "LESS", version: "0" }];
  const request = {
    compare,
    success: [{ request_delete_range: { key: name } }],
    failure: [{ request_range: { key: name } }],
  };
  for (;;) {
    try {
      const { responses } = await call(
        "kv/txn",
        request,
        AbortSignal.any([signal, AbortSignal.timeout(WRITE_TIMEOUT_MILLISECONDS)]),
      );
      return toVersion(responses[0].response_range.kvs?.[0]) ?? MISSING;
    } catch (error) {
      if (!error.isIndeterminate) throw error;
    }
    await pause(signal);
  }
}

// Writes a key and keeps its lease, or deletes it if `bytes` is null, provided that it is still at the version `expected`. Fails if nothing was
// written. If the outcome is unknown, calls `report` with a text for the user, and waits for the cluster.
export async function change(key, expected, bytes, report, signal) {
  const name = encoded(key);
  const compare = [{ key: name, target: "MOD", result: "EQUAL", mod_revision: String(expected.revision) }];
  const operation = bytes
    ? { request_put: { key: name, value: toBase64(bytes), lease: expected.lease } }
    : { request_delete_range: { key: name } };
  const conflict = expected.revision ? "Another client changed this key." : `${key} already exists.`;
  try {
    const { succeeded } = await call(
      "kv/txn",
      { compare, success: [operation] },
      AbortSignal.timeout(WRITE_TIMEOUT_MILLISECONDS),
    );
    if (succeeded) return;
    throw new CallError(412, `${conflict} Nothing was written.`);
  } catch (error) {
    if (!error.isIndeterminate) throw error;
  }
  report(
    "The cluster did not confirm this change, but may still apply it. The result appears here when the cluster responds again.",
  );
  const { revision, bytes: newest } = await readAfterBarrier(name, signal);
  if (revision === expected.revision) throw new CallError(503, "Nothing was written. Try again.");
  if (bytes ? revision && isSame(newest, bytes) : !revision) return;
  throw new CallError(412, `${conflict} Check the key's history to see whether your change was applied first.`);
}

function toChange({ type, kv, prev_kv: before }) {
  const kind = type === "DELETE" ? "deleted" : kv.version === "1" ? "created" : "changed";
  return { type: kind, key: show(fromBase64(kv.key)), before: toVersion(before), after: toVersion(kv) };
}

async function pause(signal) {
  await new Promise((resolve) => {
    setTimeout(resolve, RETRY_MILLISECONDS);
  });
  signal.throwIfAborted();
}

// Waits until a key with this prefix changes.
export async function changed(prefix, options) {
  for await (const changes of watch(prefix, options)) if (!Array.isArray(changes) || changes.length) break;
  options.signal.throwIfAborted();
}

// Yields lists of changes of the keys with this prefix, or a revision if the changes before it are compacted. Resumes after a broken
// connection. `isSingleKey`: watches only this key.
export async function* watch(prefix, { signal, next = 0n, isSingleKey = false, reportError = () => {} }) {
  const begin = parse(prefix);
  const range = isSingleKey
    ? { key: toBase64(begin) }
    : { key: toBase64(begin.length ? begin : Uint8Array.of(0)), range_end: toBase64(prefixEnd(begin)) };
  let isBroken = false;
  watching: while (!signal.aborted) {
    // A browser opens at most six connections to a member, so a hidden tab releases its own.
    const hidden = new AbortController();
    const onVisibilityChange = () => {
      if (document.hidden) hidden.abort();
    };
    document.addEventListener("visibilitychange", onVisibilityChange);
    try {
      const request = { create_request: { ...range, start_revision: String(next), prev_kv: true, fragment: true } };
      if (!document.hidden) {
        for await (const {
          compact_revision: compacted,
          canceled,
          cancel_reason: reason,
          fragment: isFragment,
          header,
          events = [],
        } of stream("watch", request, AbortSignal.any([signal, hidden.signal]))) {
          if (compacted) {
            next = BigInt(compacted);
            yield next;
            continue watching;
          }
          if (canceled) throw new Error(reason || "The member canceled the watch.");
          if (isBroken) reportError();
          isBroken = false;
          if (next === 0n) next = BigInt(header.revision) + 1n;
          if (events.length && !isFragment) next = BigInt(events.at(-1).kv.mod_revision) + 1n;
          yield events.map(toChange);
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      if (!hidden.signal.aborted) {
        isBroken = true;
        reportError(error);
      }
    } finally {
      document.removeEventListener("visibilitychange", onVisibilityChange);
    }
    await pause(signal);
  }
}
