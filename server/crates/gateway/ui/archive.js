// Reads compacted versions of a key from the archive of `metastore-history`.

import { perform } from "./actions.js";
import { read } from "./api.js";
import { parse, percentEncode } from "./bytes.js";
import { openDialog, h, shorten } from "./elements.js";
import * as store from "./store.js";

const lookUp = (key, before, signal) =>
  read(`kv/range?view=history&key=${percentEncode(parse(key))}&before=${before}`, signal);
const toVersion = (version) => ({ ...store.toVersion(version), time: version.time_ms });

// Returns the versions older than `revision`, newest first.
export const before = async (key, revision, signal) => (await lookUp(key, revision, signal)).versions.map(toVersion);

// Returns a deleted key's last version, like store.readDeleted, plus a description of what an undo
// would do (`plan`).
export async function deleted(key, signal) {
  const {
    versions,
    deleted_revision: revision,
    deleted_ms: time,
    plan,
    can_undo: canUndo,
  } = await lookUp(key, 0, signal);
  return versions[0] && { ...toVersion(versions[0]), deleted: revision, deletedTime: time, plan, canUndo };
}

// Asks for confirmation, then restores the key if it is still missing. The result is truthy if the
// key was restored.
export async function undo(key, signal) {
  const version = await deleted(key, signal);
  const plan = h("pre", { tabindex: 0 }, version?.plan ?? "The archive has no deletion of this key.");
  if (!version?.canUndo) return openDialog("This key cannot be restored here", "", "Close", plan).then(() => false);
  const write = (report) =>
    store.compareAndSwap(key, { ...store.MISSING, lease: version.lease }, version.bytes, report);
  return openDialog("Undo the deletion?", "", "Undo", plan, false, (_, onProgress) =>
    perform(`Undo the deletion of ${shorten(key)}`, write, { onProgress }),
  );
}
