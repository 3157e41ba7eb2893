// Reads, writes and watches keys. Keys are passed as strings, escaped by `show` in bytes.js.

import { CallError, WRITE_TIMEOUT_MILLISECONDS, call, read as get, stream } from "./api.js";
import { prefixEnd, fromBase64, percentDecode, bytesEqual, parse, show, toBase64, percentEncode } from "./bytes.js";
import { shorten } from "./elements.js";
import { isAvailable } from "./recent.js";

const RETRY_MILLISECONDS = 1000;
// After this time, a linearizable read falls back to the member's local copy.
const READ_TIMEOUT_MILLISECONDS = 3000;
// The state of a key that does not exist.
export const MISSING = { bytes: new Uint8Array(), revision: 0n, version: 0, lease: "0" };
const encodeKey = (key) => toBase64(parse(key));
const decodeKey = (key) => show(percentDecode(key));

// Returns the prefixes directly below a prefix, with the number and the size of their keys.
export async function prefixes(prefix, signal) {
  const { prefixes: children } = await get(`kv/range?view=prefixes&prefix=${percentEncode(parse(prefix))}`, signal);
  return children.map(({ prefix: id, keys, bytes, is_estimate: isEstimate, has_children: hasChildren }) => ({
    id: decodeKey(id),
    keys,
    bytes,
    isEstimate,
    hasChildren,
  }));
}

// Returns up to 100 keys with this prefix that contain every search term in `words`, and the number
// of matches.
export async function names(prefix, words, after, signal) {
  const [start, query, afterKey] = [prefix, words, after].map((text) => percentEncode(parse(text)));
  const { count, items } = await get(`kv/range?view=names&prefix=${start}&words=${query}&after=${afterKey}`, signal);
  return { count, items: items.map(({ key, bytes }) => ({ key: decodeKey(key), bytes })) };
}

export const toVersion = (kv) =>
  kv && {
    bytes: fromBase64(kv.value),
    revision: BigInt(kv.mod_revision),
    version: Number(kv.version),
    lease: kv.lease ?? "0",
  };

// Reads a key at a revision (0 for the latest). Returns null if it does not exist. `isStale` is set
// if the latest value came from a serializable read. Past revisions are immutable, so they always
// use a serializable read.
export const read = async (key, revision, signal) => (await lookUp(key, revision, signal)).entry;

// Like `read`, but also returns the store's revision, from which a watch misses no change.
export async function lookUp(key, revision, signal) {
  const request = { key: encodeKey(key), revision: String(revision) };
  const linearizable =
    !revision &&
    isAvailable &&
    (await call("kv/range", request, AbortSignal.any([signal, AbortSignal.timeout(READ_TIMEOUT_MILLISECONDS)])).catch(
      (error) => {
        if (!error.isIndeterminate) throw error;
      },
    ));
  const { header, kvs } = linearizable || (await call("kv/range", { ...request, serializable: true }, signal));
  const isStale = !revision && !linearizable;
  return { entry: kvs?.[0] ? { ...toVersion(kvs[0]), isStale } : null, storeRevision: BigInt(header.revision) };
}

// Returns a deleted key's last version and its deletion revision (`deleted`), or null if no
// deletion is in the history. With `before`, looks for a deletion before that revision.
export async function readDeleted(key, before, signal) {
  const query = `key=${percentEncode(parse(key))}${before ? `&before=${before}` : ""}`;
  const { revision: deleted } = await get(`kv/range?view=deletion&${query}`, signal);
  return deleted && { ...(await read(key, deleted - 1, signal)), deleted };
}

// Reads a key through the Raft log, retrying until the cluster responds. A plain read could
// overtake an unacknowledged write. Only transactions that contain a write go through the log, so
// the request includes a delete whose condition never holds.
async function readAfterBarrier(encodedKey) {
  const compare = [{ key: encodedKey, target: "VERSION", result: "LESS", version: "0" }];
  const request = {
    compare,
    success: [{ request_delete_range: { key: encodedKey } }],
    failure: [{ request_range: { key: encodedKey } }],
  };
  for (;;) {
    try {
      const { responses } = await call("kv/txn", request, AbortSignal.timeout(WRITE_TIMEOUT_MILLISECONDS));
      return toVersion(responses[0].response_range.kvs?.[0]) ?? MISSING;
    } catch (error) {
      if (!error.isIndeterminate) throw Object.assign(error, { isOutcomeUnknown: true });
    }
    await waitBeforeRetry();
  }
}

// Puts a key with the lease `expected.lease`, or deletes the key if `bytes` is null. Throws if the
// key's mod revision is no longer `expected.revision`. If the outcome is unknown, notifies the user
// through `report` and waits until it is known.
export async function compareAndSwap(key, expected, bytes, report) {
  const encodedKey = encodeKey(key);
  const compare = [{ key: encodedKey, target: "MOD", result: "EQUAL", mod_revision: String(expected.revision) }];
  const operation = bytes
    ? { request_put: { key: encodedKey, value: toBase64(bytes), lease: expected.lease } }
    : { request_delete_range: { key: encodedKey } };
  const conflict = expected.revision ? "Another client changed this key." : `${shorten(key)} already exists.`;
  const isInEffect = (current) =>
    bytes
      ? current.revision && current.lease === expected.lease && bytesEqual(current.bytes, bytes)
      : !current.revision;
  try {
    const { succeeded, responses } = await call(
      "kv/txn",
      { compare, success: [operation], failure: [{ request_range: { key: encodedKey } }] },
      AbortSignal.timeout(WRITE_TIMEOUT_MILLISECONDS),
    );
    // A browser repeats a request whose connection closes, and the first attempt may have worked.
    if (succeeded || isInEffect(toVersion(responses[0].response_range.kvs?.[0]) ?? MISSING)) return;
    throw new CallError(412, `${conflict} Nothing was written.`);
  } catch (error) {
    if (!error.isIndeterminate) throw error;
  }
  report(
    "The outcome is unknown. The cluster did not confirm this change, but may still apply it. The result appears here when the cluster responds again.",
  );
  const newest = await readAfterBarrier(encodedKey);
  if (newest.revision === expected.revision) throw new Error("Nothing was written. Try again.");
  if (isInEffect(newest)) return;
  const message = `${conflict} Its history shows whether your change was applied first.`;
  throw Object.assign(new CallError(412, message), { isOutcomeUnknown: true });
}

function toChange({ type, kv, prev_kv: before }) {
  const kind = type === "DELETE" ? "deleted" : kv.version === "1" ? "created" : "changed";
  return { type: kind, key: show(fromBase64(kv.key)), before: toVersion(before), after: toVersion(kv) };
}

async function waitBeforeRetry(signal) {
  await new Promise((resolve) => {
    setTimeout(resolve, RETRY_MILLISECONDS);
  });
  signal?.throwIfAborted();
}

// Waits until a key with this prefix changes.
export async function waitForChange(prefix, options) {
  for await (const changes of watch(prefix, options)) if (!Array.isArray(changes) || changes.length) break;
  options.signal.throwIfAborted();
}

// Watches a prefix, or one key if `isSingleKey`, from revision `next`, and reconnects after errors.
// Yields batches of changes, or the compact revision if changes were lost to compaction.
export async function* watch(prefix, { signal, next = 0n, isSingleKey = false, reportError = () => {} }) {
  const start = parse(prefix);
  const range = isSingleKey
    ? { key: toBase64(start) }
    : { key: toBase64(start.length ? start : Uint8Array.of(0)), range_end: toBase64(prefixEnd(start)) };
  let hasFailed = false;
  // How many events at or after revision `next` were already yielded, from an incomplete fragmented
  // response. After a reconnect, the member sends these events again, and they must be skipped.
  let yieldedCount = 0;
  watching: while (!signal.aborted) {
    // A browser opens at most six connections to a member, so a hidden tab closes its watch
    // connection.
    const hidden = new AbortController();
    const onVisibilityChange = () => {
      if (document.hidden) hidden.abort();
    };
    document.addEventListener("visibilitychange", onVisibilityChange);
    let duplicates = yieldedCount;
    try {
      const request = { create_request: { ...range, start_revision: String(next), prev_kv: true, fragment: true } };
      if (!document.hidden) {
        for await (const {
          compact_revision: compactRevision,
          canceled,
          cancel_reason: reason,
          fragment: isFragment,
          header,
          events = [],
        } of stream("watch", request, AbortSignal.any([signal, hidden.signal]))) {
          if (compactRevision) {
            next = BigInt(compactRevision);
            yieldedCount = 0;
            yield next;
            continue watching;
          }
          if (canceled)
            throw new CallError(
              reason?.includes("permission denied") ? 403 : 500,
              reason || "The member canceled the watch.",
            );
          if (hasFailed) reportError();
          hasFailed = false;
          if (next === 0n) next = BigInt(header.revision) + 1n;
          const newEvents = events.slice(duplicates);
          duplicates -= events.length - newEvents.length;
          yieldedCount += newEvents.length;
          if (events.length && !isFragment) {
            next = BigInt(events.at(-1).kv.mod_revision) + 1n;
            yieldedCount = duplicates;
          }
          yield newEvents.map(toChange);
        }
      }
    } catch (error) {
      if (signal.aborted) return;
      if (!hidden.signal.aborted) {
        hasFailed = true;
        reportError(error);
      }
    } finally {
      document.removeEventListener("visibilitychange", onVisibilityChange);
    }
    await waitBeforeRetry(signal);
  }
}
