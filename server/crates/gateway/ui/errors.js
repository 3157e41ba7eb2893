// The banner for data that cannot be loaded, and the retries that clear it again.

/** @typedef {Error & { status?: number, needsLogin?: boolean }} Failure */

const banner = /** @type {HTMLElement} */ (document.querySelector("#problem"));
/**
 * The current error of each reporter, the newest last.
 * @type {Map<unknown, string>}
 */
const messages = new Map();

/**
 * Returns a function that shows an error, or without an argument clears it. It never clears the
 * error of another reporter, so one part of the page cannot hide that another part is broken.
 * @param {AbortSignal} [signal] Clears the error for good.
 * @returns {(error?: Failure) => void}
 */
export function errorReporter(signal) {
  /** @param {Failure} [error] */
  function report(error) {
    if (error && (error.name === "AbortError" || signal?.aborted)) return;
    if (error?.needsLogin) {
      document.dispatchEvent(new Event("unauthenticated"));
      return;
    }
    if (error) messages.set(report, error.message);
    else messages.delete(report);
    const text = [...messages.values()].at(-1) ?? "";
    banner.hidden = !text;
    // Update only on change, because screen readers announce every update.
    if (banner.textContent !== text) banner.textContent = text;
  }
  signal?.addEventListener("abort", () => report(), { once: true });
  return report;
}

/**
 * Wraps a read so that it recovers from an outage. After a failure, the error is shown and the read
 * is repeated at each status poll that the member answers, until it succeeds.
 * @param {() => Promise<unknown>} read
 * @param {AbortSignal} signal Ends the retries.
 * @returns {() => Promise<void>} Starts the read. Never rejects.
 */
export function withRetries(read, signal) {
  const report = errorReporter(signal);
  let needsRetry = false;
  async function load() {
    needsRetry = false;
    try {
      await read();
      report();
    } catch (thrown) {
      const error = /** @type {Failure} */ (thrown);
      // Each denied request would add a line to the audit log.
      needsRetry = error.name !== "AbortError" && error.status !== 403;
      report(error);
    }
  }
  document.addEventListener(
    "status",
    (event) => {
      const { detail } = /** @type {CustomEvent<{ isUnresponsive?: boolean }>} */ (event);
      if (needsRetry && !detail.isUnresponsive) load();
    },
    { signal },
  );
  return load;
}
