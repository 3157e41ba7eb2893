// The Leases view: leases and their attached keys.

import { call } from "./api.js";
import { fromBase64, show as formatKey } from "./bytes.js";
import { openDialog, bar, count, duration, every, h, link, patch, steps, table } from "./elements.js";

const KEYS_SHOWN = 3;
// Maximum number of leases shown. Each costs a request.
const LEASES_MAX = 100;
const INTERVAL_MILLISECONDS = 5000;

async function loadLeases(signal) {
  const { leases = [] } = await call("lease/leases", {}, signal);
  const responses = await Promise.all(
    leases.slice(0, LEASES_MAX).map(({ ID }) => call("lease/timetolive", { ID, keys: true }, signal)),
  );
  const active = responses
    .filter(({ TTL = 0 }) => TTL > 0)
    .map(({ ID, TTL, grantedTTL, keys = [] }) => ({
      id: ID,
      ttl: Number(TTL),
      grantedTtl: Number(grantedTTL),
      keys: keys.map((key) => formatKey(fromBase64(key))),
    }));
  return { total: leases.length, active: active.sort((a, b) => (a.keys[0] ?? "~").localeCompare(b.keys[0] ?? "~")) };
}

export async function show({ main, signal, reportError, isReadOnly }) {
  async function revoke(id, keys) {
    if (
      !(await openDialog(
        `Revoke the lease ${BigInt(id).toString(16)}?`,
        keys.length ? `This deletes its ${count(keys.length, "key")} immediately.` : "It has no keys.",
        "Revoke",
        null,
        true,
        () => call("lease/revoke", { ID: id }),
      ))
    )
      return;
    await render();
  }
  const row = ({ id, ttl, grantedTtl, keys }) => [
    keys.length
      ? h(
          "ul",
          keys.slice(0, KEYS_SHOWN).map((key) => h("li.key", h("a", { id: `key ${key}`, href: link({ key }) }, key))),
          keys.length > KEYS_SHOWN && h("li.soft", `and ${keys.length - KEYS_SHOWN} more`),
        )
      : h("span.soft", "no keys"),
    // Clients renew a lease well before it expires. With less than a third of the TTL left, the
    // client is probably gone.
    [bar(ttl, grantedTtl, ttl < grantedTtl / 3), `${duration(ttl)} of ${duration(grantedTtl)}`],
    h("code", BigInt(id).toString(16)),
    !isReadOnly &&
      h("button.quiet", { id: `lease ${id}`, onclick: () => revoke(id, keys).catch(reportError) }, "Revoke"),
  ];
  async function render() {
    const result = await loadLeases(signal).catch((error) => {
      if (error.status !== 403) throw error;
    });
    if (!result) {
      patch(main, [
        h("h1", "You cannot see the leases."),
        h("p", "Some leases have keys that your roles do not let you read. A user with the root role sees all leases."),
      ]);
      return;
    }
    const { total, active } = result;
    const keyCount = active.reduce((sum, lease) => sum + lease.keys.length, 0);
    const headline =
      total > LEASES_MAX
        ? `${count(total, "lease")}. Showing ${LEASES_MAX} of them.`
        : active.length
          ? `${count(active.length, "lease")} ${active.length === 1 ? "keeps" : "keep"} ${count(keyCount, "key")} alive.`
          : "There are no leases.";
    const focused = document.activeElement.id;
    patch(main, [
      h("h1", headline),
      h("p", "A running client keeps renewing its lease. When the lease expires, its keys are deleted."),
      active.length
        ? table("Leases", ["Keys", "Time left", "Lease", ""], active.map(row))
        : steps(["metastorectl lease grant 60", "metastorectl put --lease=ID services/web 10.0.0.7"]),
    ]);
    document.getElementById(focused)?.focus({ preventScroll: true });
  }
  await render();
  every(
    INTERVAL_MILLISECONDS,
    () => {
      if (!document.hidden && !document.querySelector("dialog[open]")) render().catch(reportError);
    },
    signal,
  );
}
