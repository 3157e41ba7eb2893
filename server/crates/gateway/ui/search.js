// Finds the keys for a text in the search field, which can be a prefix, words, or both.

import { prefixOf } from "./elements.js";
import * as store from "./store.js";

/** @typedef {{ prefix: string, words: string }} Query */
/** @typedef {{ key: string, bytes: number }} Name */
/** @typedef {{ query: Query, count: number, items: Name[] }} Matches */

/**
 * Returns the ways to read a text, the most specific first.
 * @param {string} text
 * @param {string} selected The prefix that the field was prefilled with.
 * @returns {Query[]}
 */
function interpretations(text, selected) {
  const asPrefix = { prefix: text, words: "" };
  const below = (/** @type {string} */ prefix) => ({ prefix, words: text.slice(prefix.length) });
  if (!text || text === selected) return [asPrefix];
  if (selected && text.startsWith(selected)) return [asPrefix, below(selected)];
  // A search of all keys may be denied to a user who can read the text as a prefix.
  if (!text.includes("/")) return [below(""), asPrefix];
  return [asPrefix, below(prefixOf(text.split(" ")[0])), below("")];
}

/**
 * Returns the first page for the first interpretation that matches any key, or null if the user may
 * not read the keys of any interpretation.
 * @param {string} text
 * @param {string} selected The prefix that the field was prefilled with.
 * @param {boolean} wantsWords Prefers the widest search for words to a prefix.
 * @param {AbortSignal} signal
 * @returns {Promise<Matches | null>}
 */
export async function find(text, selected, wantsWords, signal) {
  const queries = interpretations(text, selected);
  /** @type {Matches | null} */
  let matches = null;
  for (const query of wantsWords ? queries.toReversed() : queries) {
    try {
      matches = { query, ...(await store.names(query.prefix, query.words, "", signal)) };
    } catch (error) {
      if (Object(error).status !== 403) throw error;
    }
    if (matches?.count) return matches;
  }
  if (matches || !text) return matches;

  // The user may have permission for just this key.
  const entry = await store.read(text, 0, signal).catch(() => null);
  signal.throwIfAborted();
  return entry && { query: { prefix: text, words: "" }, count: 1, items: [{ key: text, bytes: entry.bytes.length }] };
}

/**
 * Loads further pages until there are `minimum` names, or no more.
 * @param {Matches} matches
 * @param {number} minimum
 * @param {AbortSignal} signal
 * @returns {Promise<Matches>}
 */
export async function extend({ query, count, items }, minimum, signal) {
  const all = [...items];
  while (all.length < Math.min(minimum, count)) {
    const page = await store.names(query.prefix, query.words, all.at(-1)?.key ?? "", signal);
    all.push(...page.items);
    // Keys may have been created before the last page since it was read.
    count = page.items.length ? page.count : all.length;
  }
  return { query, count, items: all };
}
