// The cluster's status, and its members' measurements and events of the last 15 minutes.

import { read, readSettings } from "./api.js";

const WINDOW_SECONDS = 900;
// Time between two measurements of a member.
const STEP_SECONDS = 5;
const POINTS = WINDOW_SECONDS / STEP_SECONDS + 1;
// Identical events within this window are shown once, because several members report the same
// event.
const EVENT_DEDUP_SECONDS = 30;
// Number of recent measurements that must all be high for a problem to count as sustained.
const SUSTAINED_POINTS = 6;
const LEVELS = { info: "info", warn: "warn", error: "bad" };

// Member ID → sample time → sample.
const samples = new Map();
const events = new Map();
// Without a timeout, a hanging member would leave the web UI showing "All is well".
const TIMEOUT_MILLISECONDS = 6000;
let lastPolled = -Infinity;
let wasAnonymous = false;
// Whether this member had a leader and a quorum at the last poll, which linearizable reads need.
export let isAvailable = true;
// The member's settings, and when the process that they came from was started. A restart may change
// them.
let settings = null;
let startedAt = 0;
// The most that the store has used since the NOSPACE alarm was raised, as far as this page has
// seen.
let sizeAtAlarm = 0;
// The IDs of the members whose removal this page has requested, unless it is known to have failed.
export const requestedRemovals = new Set();

const toRow = ([, requests, median, p99, sync, size, watchers, cpu, revision]) => ({
  requests,
  median,
  p99,
  sync,
  size,
  watchers,
  cpu,
  revision,
});
const EMPTY = toRow(Array(9).fill(null));

// Returns a member's samples at regular intervals, the newest last. `now` is the time of the
// member's own clock.
function series(id, measurements, now) {
  if (!samples.has(id)) samples.set(id, new Map());
  const byTime = samples.get(id);
  for (const measurement of measurements) byTime.set(measurement[0], measurement);
  const newest = Math.max(...byTime.keys());
  const rows = Array(POINTS).fill(EMPTY);
  // The newest measurement counts as current for 5 seconds, plus one second for delays.
  const end = POINTS - 1 - Math.max(0, Math.floor((now - newest - 1) / STEP_SECONDS));
  for (const [time, measurement] of byTime) {
    const index = end - Math.round((newest - time) / STEP_SECONDS);
    if (index >= 0) rows[index] = toRow(measurement);
    else byTime.delete(time);
  }
  return rows;
}

// Returns when the store reached this revision, to within five seconds, or undefined if that
// predates all samples.
export function revisionTimestamp(revision) {
  let predatesSamples = false;
  for (const measurements of samples.values()) {
    const sorted = [...measurements.values()].sort(([a], [b]) => a - b);
    const index = sorted.findIndex((measurement) => measurement.at(-1) >= revision);
    if (index > 0) return sorted[index][0] * 1000;
    predatesSamples ||= index === 0;
  }
  return predatesSamples ? undefined : Date.now();
}

// Returns the newest revision that is at least this old, or 0 if the samples do not reach that far
// back.
export function revisionBefore(seconds) {
  // The members' clocks may differ, so a sample's age is relative to the newest sample of the same
  // member.
  return Math.max(
    0,
    ...[...samples.values()].flatMap((measurements) => {
      const newest = Math.max(...measurements.keys());
      return [...measurements.values()]
        .filter(([time]) => time <= newest - seconds)
        .map((measurement) => measurement.at(-1));
    }),
  );
}

// Returns the minimum of a metric's recent samples, which ignores spikes. Returns 0 if there are
// too few samples.
function sustained(rows, metric) {
  const values = rows
    .slice(-SUSTAINED_POINTS)
    .map((row) => row[metric])
    .filter((value) => value !== null);
  return values.length > SUSTAINED_POINTS / 2 ? Math.min(...values) : 0;
}

// Merges the members' events, and replaces member ids with names.
function mergeEvents(members, clockOffsets) {
  for (const { id, recent } of members) {
    for (const event of recent?.events ?? [])
      events.set(`${id} ${event.time} ${event.text}`, { ...event, time: event.time + clockOffsets.get(id) });
  }
  const sorted = [...events.values()].sort((a, b) => b.time - a.time);
  const isFirst = (event, index) =>
    !sorted
      .slice(index + 1)
      .some((earlier) => earlier.text === event.text && event.time - earlier.time < EVENT_DEDUP_SECONDS);
  return sorted
    .filter(isFirst)
    .map(({ time, level, text }) => ({
      at: time * 1000,
      level: LEVELS[level],
      text: members.reduce((sentence, { id, name }) => (name ? sentence.replaceAll(id, name) : sentence), text),
    }));
}

// Splits an entry of Status.errors: see proto/src/storage_status.rs.
function parseCorruption(problem) {
  const [, state, detail] = problem?.match(/^metastore: storage is (corrupt|being repaired): (.*)/s) ?? [];
  return state && { state, detail };
}

// Natural sort order: member-10 follows member-9. Unnamed members come last.
const sortKey = ({ name }) => (name || "~").replace(/\d+/g, (digits) => digits.padStart(9, "0"));

export async function update() {
  // The first request fetches all measurements, later ones only the new ones.
  const seconds = Math.ceil((performance.now() - lastPolled) / 1000) + 2 * STEP_SECONDS;
  const query = seconds < WINDOW_SECONDS ? `&seconds=${seconds}` : "";
  const response = await read(
    `cluster/member/list?view=recent${query}`,
    AbortSignal.timeout(TIMEOUT_MILLISECONDS),
  ).catch((error) => {
    settings = null;
    throw error;
  });
  // After a login, the next request fetches the other members' earlier samples, too.
  lastPolled = wasAnonymous && !response.is_anonymous ? -Infinity : performance.now();
  // Events name members and keys, which an anonymous client may not see.
  if (response.is_anonymous) events.clear();
  wasAnonymous = response.is_anonymous;
  const members = response.members.sort((a, b) => (sortKey(a) < sortKey(b) ? -1 : 1));
  const local = members.find(({ id }) => id === response.member).recent;
  // The uptime is in whole seconds.
  const hasRestarted = Math.abs(local.time - local.uptime_seconds - startedAt) > 1.5;
  if (!settings || hasRestarted) settings = await readSettings();
  startedAt = local.time - local.uptime_seconds;
  const isOutOfSpace = response.alarms.some(({ alarm }) => alarm === "NOSPACE");
  sizeAtAlarm = isOutOfSpace ? Math.max(sizeAtAlarm, local.bytes_in_use) : 0;
  // The clocks of the members may differ.
  const clockOffsets = new Map(members.map(({ id, recent }) => [id, local.time - (recent?.time ?? local.time)]));
  const rows = members.map(({ id, recent }) => series(id, recent?.measurements ?? [], recent?.time ?? local.time));
  const highestAppliedIndex = Math.max(...members.map(({ recent }) => recent?.applied_index ?? 0));
  const voters = members.filter((member) => !member.is_learner);
  const end = Math.round(local.time / STEP_SECONDS) * STEP_SECONDS * 1000;
  const hasQuorum = voters.filter((member) => member.silent_for_seconds === null).length > voters.length / 2;
  isAvailable = hasQuorum && response.has_leader;
  return {
    ...response,
    isAvailable,
    isReadOnly: settings.readOnly,
    isOutOfSpace,
    sizeAtAlarm,
    isReady: local.is_ready,
    revisionsBehind:
      Math.max(0, ...members.map(({ recent }) => recent?.mirror_source_revision ?? 0)) - response.revision,
    now: local.time * 1000,
    term: local.term,
    version: local.version,
    hasQuorum,
    alarms: response.alarms.map(({ alarm, member }) => ({
      type: alarm,
      member,
      name: members.find(({ id }) => id === member)?.name || member,
      isKnownMember: members.some(({ id }) => id === member),
    })),
    members: members.map(
      (
        {
          id,
          name,
          peer_urls: peerUrls,
          client_urls: clientUrls,
          is_learner: isLearner,
          silent_for_seconds: silentSeconds,
          recent,
        },
        index,
      ) => ({
        id,
        name: name || id,
        host: URL.canParse(peerUrls[0]) ? new URL(peerUrls[0]).hostname : peerUrls[0],
        address: clientUrls[0],
        isLocal: id === response.member,
        isStarted: Boolean(name) || response.is_anonymous,
        isUp: silentSeconds === null,
        isVoter: !isLearner,
        lastSeen: (local.time - silentSeconds) * 1000,
        role:
          id === response.leader
            ? "leader"
            : isLearner
              ? "learner"
              : response.is_anonymous && id !== response.member
                ? "voter"
                : "follower",
        isStarting: recent?.is_ready === false,
        version: recent?.version ?? null,
        memory: recent?.resident_bytes ?? null,
        cpu: recent && rows[index].at(-1).cpu,
        corruption: parseCorruption(recent?.storage_problem),
        slowness: recent?.withdrawal ?? recent?.slowness ?? null,
        size: recent?.bytes_in_use ?? null,
        quota: recent?.quota_bytes ?? null,
        free: recent?.disk_free_bytes ?? null,
        disk: recent?.disk_size_bytes ?? null,
        behind: recent ? highestAppliedIndex - recent.applied_index : null,
        uptime: recent?.uptime_seconds ?? null,
        p99: recent && rows[index].at(-1).p99,
        sync: recent && rows[index].at(-1).sync,
        sustainedLatency: sustained(rows[index], "p99"),
        sustainedSync: sustained(rows[index], "sync"),
      }),
    ),
    times: rows[0].map((_, index) => end - (POINTS - 1 - index) * STEP_SECONDS * 1000),
    series: rows,
    events: mergeEvents(members, clockOffsets),
  };
}
