// Formats values, and computes diffs between their versions.

import { asText, bytesEqual } from "./bytes.js";
import { size } from "./elements.js";
import { content, inflate, isKubernetes, loadFields, toObject } from "./kubernetes.js";

// If the product of the old and new line counts exceeds this limit, the diff is one removed and one
// added block.
const LINE_PAIRS_MAX = 2000000;
const HEX_BYTES_MAX = 65536;
// Indented JSON is not offered if it is this many times longer than the original.
const JSON_GROWTH_MAX = 20;
const SUMMARY_LENGTH_MAX = 160;
// Limits for structured display: nesting depth, total indentation over all lines, and field path
// length.
const DEPTH_MAX = 100;
const INDENTATION_MAX = 2000000;
const PATH_LENGTH_MAX = 2000;
// The version counters and timestamps of a Kubernetes object. They change even in updates that are
// only heartbeats.
const BOOKKEEPING =
  /^\.(metadata\.(generation|resourceVersion)|status\.(.+\.)?(observedGeneration|last(Heartbeat|Probe|Update|Transition)Time))$/;
// Values above this size are summarized without a field-level diff.
const SUMMARY_BYTES_MAX = 262144;
const isNested = (value) => value !== null && typeof value === "object" && !(value instanceof RawNumber);

// Preserves the source text of a number that does not round-trip through JavaScript, such as 1.10.
class RawNumber {
  constructor(text) {
    this.text = text;
  }
  toString() {
    return this.text;
  }
}
const keepRawNumber = (_, value, context) =>
  typeof value === "number" && context?.source && context.source !== String(value)
    ? new RawNumber(context.source)
    : value;

// Inflates compressed values, and loads the names of protobuf fields when the first Kubernetes
// value needs them.
export async function prepare(...values) {
  const present = values.filter(Boolean);
  await Promise.all(present.map(inflate));
  if (present.map(content).some(isKubernetes)) await loadFields();
}

// Converts any parsed value to a string. `String()` throws for an object with a field named
// toString.
const toText = (value) => (isNested(value) ? "" : String(value));

// Whether a parsed value can be formatted without exhausting the stack or the memory.
function isWithinLimits(object) {
  let indentation = 0;
  for (let level = [object], depth = 1; level.length; depth += 1) {
    for (const value of level) indentation += depth * (typeof value === "string" ? value.split("\n").length : 1);
    if (depth > DEPTH_MAX || indentation > INDENTATION_MAX) return false;
    level = level.filter(isNested).flatMap(Object.values);
  }
  return true;
}

// Parses a value as an object or a list. Returns null if it is neither, or too complex.
export function parse(stored) {
  const object = stored && decode(content(stored));
  return object && isWithinLimits(object) ? object : null;
}

function decode(bytes) {
  if (isKubernetes(bytes)) return toObject(bytes);
  if (!/[[{\s]/.test(String.fromCharCode(bytes[0]))) return null;
  try {
    const parsed = JSON.parse(asText(bytes), keepRawNumber);
    return isNested(parsed) ? parsed : null;
  } catch {
    return null;
  }
}

// Whether a parsed value has the form of a Kubernetes object, whoever wrote it.
export const isManifest = (object) =>
  [object?.apiVersion, object?.kind].every((text) => typeof text === "string") && isNested(object.metadata);
// Returns the name of a Kubernetes object. Some internal objects of the API server have none.
export const nameOf = (object) =>
  isManifest(object) && typeof object.metadata.name === "string" ? object.metadata.name : "";
export const isSecret = (object) => object?.apiVersion === "v1" && object.kind === "Secret";

// Whether an API server stores this value, as opposed to a user who keeps a manifest in a key.
export function belongsToApiServer(key, bytes) {
  const object = parse(bytes);
  if (!isManifest(object)) return false;
  if (isKubernetes(content(bytes)) || key.startsWith("/registry/")) return true;
  // Under another --etcd-prefix, the traces are a UID and the missing resource version.
  const { uid, resourceVersion } = object.metadata;
  return key.endsWith(`/${nameOf(object)}`) && Boolean(uid) && !resourceVersion;
}

const isBookkeeping = (object, [path]) =>
  isManifest(object) &&
  (BOOKKEEPING.test(path) || (path === ".spec.renewTime" && object.apiVersion.startsWith("coordination.k8s.io/")));

// Whether an API server's write changed nothing, or only bookkeeping fields.
export function isHeartbeat(key, before, after) {
  const diff = changes(before, after);
  if (!diff || !belongsToApiServer(key, after)) return false;
  const object = parse(after);
  return diff.length ? diff.every((change) => isBookkeeping(object, change)) : bytesEqual(before, after);
}

function yamlScalar(value, indent) {
  if (typeof value !== "string") return String(value);
  const isBlock = value.includes("\n") && !/[^\P{Cc}\n\t]|^\s/u.test(value);
  if (isBlock)
    return `|${value.endsWith("\n\n") ? "+" : value.endsWith("\n") ? "" : "-"}\n${value.replace(/\n$/, "").replace(/^(?=.)/gm, indent)}`;
  const isPlainScalar =
    /^[A-Za-z/•][\w ./:@•-]*$/.test(value) && !/: |[:\s]$|^(true|false|null|yes|no|on|off|y|n)$/i.test(value);
  return isPlainScalar ? value : JSON.stringify(value);
}

function yaml(value, indent = "") {
  if (!isNested(value)) return yamlScalar(value, indent || "  ");
  const entries = Object.entries(value).filter(([, child]) => child !== undefined);
  if (!entries.length) return Array.isArray(value) ? "[]" : "{}";
  return entries
    .map(([name, child]) => {
      const content = yaml(child, `${indent}  `);
      const label = /^[\w./-]+$/.test(name) ? name : JSON.stringify(name);
      return `${indent}${Array.isArray(value) ? `- ${content.trimStart()}` : `${label}:${isNested(child) && Object.keys(child).length ? "\n" : " "}${content}`}`;
    })
    .join("\n");
}

// Indents JSON, changing only whitespace. JSON.stringify would reformat numbers, sort numeric keys
// and drop duplicates.
function indentJson(json) {
  let lineBreak = "\n";
  let length = 0;
  return json.replace(/"(?:[^"\\]+|\\.)*"|[[{]\s*[\]}]|[[\]{},:]|\s+/g, (part) => {
    let output = part;
    if (part === "{" || part === "[") output += lineBreak += "  ";
    else if (part === "}" || part === "]") output = (lineBreak = lineBreak.slice(0, -2)) + part;
    else if (part === ",") output += lineBreak;
    else if (part === ":") output += " ";
    else if (part[0] !== '"') output = part.replace(/\s+/, "");
    length += output.length;
    if (length > JSON_GROWTH_MAX * json.length) throw new RangeError("nested too deeply");
    return output;
  });
}

const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";
const redact = (data) =>
  !isNested(data)
    ? data && "••••"
    : Object.fromEntries(
        Object.entries(data).map(([name, value]) => [
          name,
          `•••• ${Math.floor(toText(value).replace(/==?$/, "").length * 0.75)} bytes`,
        ]),
      );

// Omits managedFields, and redacts the data of a Secret.
function sanitize(object) {
  const metadata = { ...object.metadata, managedFields: undefined };
  if (!isSecret(object)) return { ...object, metadata };
  if (metadata.annotations?.[LAST_APPLIED]) metadata.annotations = { ...metadata.annotations, [LAST_APPLIED]: "••••" };
  return { ...object, metadata, data: redact(object.data) };
}

function hex(bytes) {
  const lines = [];
  for (let offset = 0; offset < Math.min(bytes.length, HEX_BYTES_MAX); offset += 16) {
    const row = [...bytes.subarray(offset, offset + 16)];
    const ascii = row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(
      `${row
        .map((byte) => byte.toString(16).padStart(2, "0"))
        .join(" ")
        .padEnd(49)}${ascii}`,
    );
  }
  if (bytes.length > HEX_BYTES_MAX) lines.push(`… ${bytes.length - HEX_BYTES_MAX} bytes more`);
  return lines.join("\n");
}

// Returns a value's display formats as [name, render function] pairs, most readable first.
export function availableFormats(bytes) {
  const object = parse(bytes);
  const text = asText(bytes);
  const formats = [];
  if (isManifest(object)) formats.push(["YAML", () => yaml(sanitize(object))], ["Full YAML", () => yaml(object)]);
  if (object && text !== null) {
    try {
      const json = indentJson(text);
      formats.push(["JSON", () => json]);
    } catch {
      // Too deeply nested to indent. The Text format still shows it.
    }
  }
  if (text !== null) formats.push(["Text", () => text]);
  return [...formats, ["Hex", () => hex(bytes)]];
}

function* leaves(value, path = "") {
  if (!isNested(value) || path.length > PATH_LENGTH_MAX) {
    yield [
      path,
      typeof value === "string" && /^(-?[\d.]+|true|false|null)$/.test(value) ? `"${value}"` : toText(value),
    ];
    return;
  }
  const entries = Object.entries(value);
  // List entries are identified by their `type` or `name`, if those are unique.
  const names = entries.map(([name, child]) =>
    toText(Array.isArray(value) ? (child?.type ?? child?.name ?? name) : name),
  );
  const areDistinct = new Set(names).size === names.length;
  for (const [index, [name, child]] of entries.entries())
    yield* leaves(child, `${path}.${areDistinct ? names[index] : name}`);
  // Empty objects and lists are leaves too, because they can matter: an empty NetworkPolicy rule
  // allows all traffic.
  if (!entries.length) yield [path, Array.isArray(value) ? "[]" : "{}"];
}

const isLarge = (bytes) => bytes?.length > SUMMARY_BYTES_MAX;

// Returns [path, old, new] for each changed field, or null if either value is unstructured or too
// large.
function changes(before, after) {
  if (isLarge(before) || isLarge(after)) return null;
  const [old, next] = [before, after].map(parse);
  if (!old || !next) return null;
  const [from, to] = [old, next].map(
    (object) =>
      new Map(
        leaves(isManifest(object) ? { ...object, metadata: { ...object.metadata, managedFields: null } } : object),
      ),
  );
  const isRedacted = (path) => [old, next].some(isSecret) && /^\.data|last-applied/.test(path);
  // Sort changes to or from `{}` and `[]` last, because the fields that were added or removed are
  // more informative.
  const isEmpty = (path) => [from, to].some((fields) => /^(\[\]|\{\})$/.test(fields.get(path)));
  return [...new Set([...from.keys(), ...to.keys()])]
    .filter((path) => from.get(path) !== to.get(path))
    .sort((a, b) => isEmpty(a) - isEmpty(b))
    .map((path) => [
      path,
      ...[from, to].map((fields) => (isRedacted(path) && fields.has(path) ? "••••" : fields.get(path))),
    ]);
}

// Returns a one-line summary of a change.
export function summary(before, after) {
  if (isLarge(after)) return size(after.length);
  const diff = changes(before, after);
  const object = parse(after);
  if (!diff) {
    if (isSecret(object)) return "";
    const text = isManifest(object) ? toText(object.message ?? object.note ?? "") : asText(after);
    return (text ?? `${after.length} bytes`).slice(0, SUMMARY_LENGTH_MAX);
  }
  if (!diff.length) return bytesEqual(before, after) ? "value unchanged" : "no visible field changed";
  // A counter that changes with every write says the least about this one.
  const isRoutine = (change) => isBookkeeping(object, change) || change[0].endsWith(".generation");
  const [path, old = "nothing", next = "nothing"] = diff.find((change) => !isRoutine(change)) ?? diff[0];
  return `${path.split(".").slice(-2).filter(Boolean).join(".")}: ${old.slice(0, 40)} → ${next.slice(0, 40)}${diff.length > 1 ? `, and ${diff.length - 1} more` : ""}`;
}

// Returns a line diff: " " marks unchanged, "-" removed and "+" added lines.
export function diffLines(before, after) {
  const [old, next] = [before.split("\n"), after.split("\n")];
  let start = 0;
  while (start < Math.min(old.length, next.length) && old[start] === next[start]) start += 1;
  let tail = 0;
  while (tail < Math.min(old.length, next.length) - start && old.at(-1 - tail) === next.at(-1 - tail)) tail += 1;
  const common = (lines) => lines.map((line) => [" ", line]);
  return [
    ...common(old.slice(0, start)),
    ...diffByLcs(old.slice(start, old.length - tail), next.slice(start, next.length - tail)),
    ...common(old.slice(old.length - tail)),
  ];
}

function diffByLcs(a, b) {
  if (a.length * b.length > LINE_PAIRS_MAX) return [...a.map((line) => ["-", line]), ...b.map((line) => ["+", line])];
  const lcs = Array.from({ length: a.length + 1 }, () => new Uint32Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i -= 1) {
    for (let j = b.length - 1; j >= 0; j -= 1)
      lcs[i][j] = a[i] === b[j] ? lcs[i + 1][j + 1] + 1 : Math.max(lcs[i + 1][j], lcs[i][j + 1]);
  }
  const lines = [];
  for (let [i, j] = [0, 0]; i < a.length || j < b.length;) {
    const isSame = i < a.length && a[i] === b[j];
    const isOld = isSame || j === b.length || (i < a.length && lcs[i + 1][j] >= lcs[i][j + 1]);
    lines.push([isSame ? " " : isOld ? "-" : "+", isOld ? a[i] : b[j]]);
    if (isOld) i += 1;
    if (isSame || !isOld) j += 1;
  }
  return lines;
}
