// Decodes objects that kube-apiserver stores as protobuf. kubernetes.txt has the names of their
// fields.

import { CallError, failConnection } from "./api.js";
import { asText, toBase64 } from "./bytes.js";

// The first bytes of every value that an API server encodes as protobuf.
const MAGIC = [0x6b, 0x38, 0x73, 0x00];
const FIELD = /^(?:(\d+);)?([^$#?!~:*%]*)([$#?!~]|:[^*%]+)?(0?)([*%]?)$/;
// Message name → its field descriptions from kubernetes.txt. On first use they are parsed into
// fields by number.
let messages = null;

export const isKubernetes = (bytes) => MAGIC.every((byte, offset) => bytes[offset] === byte);

// The compression frame of Kubernetes 1.38 (KEP-6264): its magic bytes, header size and maximum
// inflated size.
const FRAME_MAGIC = [0x00, 0x6b, 0x38, 0x73];
const HEADER_BYTES = 9;
const INFLATED_BYTES_MAX = 1507328;
const inflated = new WeakMap();

// Returns the decompressed value if `inflate` has cached it, and otherwise the input.
export const content = (bytes) => inflated.get(bytes) ?? bytes;

export async function inflate(bytes) {
  if (inflated.has(bytes) || !FRAME_MAGIC.every((byte, offset) => bytes[offset] === byte)) return;
  const body = bytes.subarray(HEADER_BYTES);
  if (bytes[4] === 0) inflated.set(bytes, body);
  if (bytes[4] !== 1) return;
  // The length of the content comes first, as a varint.
  const stream = new Blob([body.subarray(body.findIndex((byte) => byte < 0x80) + 1)]).stream();
  let length = 0;
  const sizeLimiter = new TransformStream({
    transform(part, output) {
      length += part.length;
      if (length > INFLATED_BYTES_MAX) throw new RangeError("the inflated value is too large");
      output.enqueue(part);
    },
  });
  try {
    const decompressed = await new Response(
      stream.pipeThrough(new DecompressionStream("deflate-raw")).pipeThrough(sizeLimiter),
    ).arrayBuffer();
    inflated.set(bytes, new Uint8Array(decompressed));
  } catch {
    // A damaged frame is shown as hex.
  }
}

export async function loadFields() {
  if (messages) return;
  const response = await fetch("./kubernetes.txt").catch(failConnection);
  if (!response.ok) throw new CallError(response.status, "The names of Kubernetes' fields cannot be loaded.");
  const text = await response.text().catch(failConnection);
  messages = new Map(
    text.split("\n").map((line) => [line.slice(0, line.indexOf(" ")), line.slice(line.indexOf(" ") + 1).split(" ")]),
  );
}

// The script .ci/scripts/kubernetes-fields.py explains the format of the descriptions.
function fieldsOf(message) {
  let fields = messages.get(message);
  if (!Array.isArray(fields)) return fields;
  let number = 0;
  const group = message.slice(0, message.lastIndexOf("."));
  fields = new Map(
    fields.map((word) => {
      const [, explicitNumber, name, type = "", zero, cardinality] = word.match(FIELD);
      number = Number(explicitNumber ?? number + 1);
      return [
        number,
        {
          name,
          type: type.startsWith(":") && !type.includes(".") ? `:${group}.${type.slice(1)}` : type,
          keepsZero: Boolean(zero),
          cardinality,
        },
      ];
    }),
  );
  messages.set(message, fields);
  return fields;
}

function* read(bytes) {
  let offset = 0;
  const readVarint = () => {
    let value = 0n;
    for (let shift = 0n; shift < 70n; shift += 7n) {
      const byte = bytes[offset];
      if (byte === undefined) break;
      offset += 1;
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return value;
    }
    throw new RangeError("truncated varint");
  };
  while (offset < bytes.length) {
    const tag = Number(readVarint());
    const wireType = tag & 7;
    let value = null;
    if (wireType === 0) value = BigInt.asIntN(64, readVarint());
    else if (wireType === 1 || wireType === 2 || wireType === 5) {
      const length = wireType === 2 ? Number(readVarint()) : wireType === 1 ? 8 : 4;
      if (tag < 8 || length > bytes.length - offset) throw new RangeError("a field is too long");
      value = bytes.subarray(offset, (offset += length));
    } else throw new RangeError("unknown wire type");
    yield [tag >> 3, value];
  }
}

const readFields = (bytes) => Object.fromEntries(read(bytes));
const toNumber = (value) => (Number.isSafeInteger(Number(value)) ? Number(value) : value);

function toTime({ 1: seconds = 0n, 2: nanos = 0n }, hasMicros) {
  const text = new Date(Number(seconds) * 1000).toISOString().slice(0, 19);
  return `${text}${hasMicros ? `.${String(nanos / 1000n).padStart(6, "0")}` : ""}Z`;
}

const toJson = ({ 1: text }) => (text?.length ? JSON.parse(asText(text)) : undefined);

// Messages that have a special JSON form.
const CUSTOM_DECODERS = {
  "meta.v1.Time": (bytes) => (bytes.length ? toTime(readFields(bytes)) : undefined),
  "meta.v1.MicroTime": (bytes) => (bytes.length ? toTime(readFields(bytes), true) : undefined),
  "resource.Quantity": (bytes) => asText(readFields(bytes)[1] ?? new Uint8Array()),
  "intstr.IntOrString": (bytes) => {
    const { 1: type, 2: number = 0n, 3: text } = readFields(bytes);
    return type ? asText(text) : Number(number);
  },
  "meta.v1.FieldsV1": (bytes) => toJson(readFields(bytes)),
  "runtime.RawExtension": (bytes) => toJson(readFields(bytes)),
};

function convert(value, type) {
  if (type.startsWith(":")) return decodeMessage(value, type.slice(1));
  switch (type[0]) {
    case "#":
      return toNumber(value);
    case "?":
      return value !== 0n;
    case "~":
      return new DataView(value.buffer, value.byteOffset).getFloat64(0, true);
    case "!":
      return toBase64(value);
    default:
      return asText(value);
  }
}

const isPrintable = (text) => text !== null && !/[\p{Cc}\p{Cf}]/u.test(text.replaceAll("\n", ""));

// Limits the nesting of unknown messages, because each level rescans its bytes.
const UNKNOWN_DEPTH_MAX = 20;

// Guesses the type of an unknown field: a string, a message, or bytes.
function decodeUnknown(value, depth) {
  if (!(value instanceof Uint8Array)) return toNumber(value);
  const text = asText(value);
  if (isPrintable(text)) return text;
  try {
    return depth < UNKNOWN_DEPTH_MAX ? decodeMessage(value, undefined, depth + 1) : toBase64(value);
  } catch {
    return toBase64(value);
  }
}

function decodeMessage(bytes, name, depth = 0) {
  if (CUSTOM_DECODERS[name]) return CUSTOM_DECODERS[name](bytes);
  const fields = fieldsOf(name);
  const object = {};
  for (const [number, value] of read(bytes)) {
    const field = fields?.get(number);
    if (!field) {
      const prior = object[number];
      if (Array.isArray(prior)) prior.push(decodeUnknown(value, depth));
      else object[number] = prior === undefined ? decodeUnknown(value, depth) : [prior, decodeUnknown(value, depth)];
    } else if (field.cardinality === "%") {
      const { 1: key = new Uint8Array(), 2: entry = new Uint8Array() } = readFields(value);
      (object[field.name] ??= {})[asText(key)] = convert(entry, field.type);
    } else if (field.cardinality === "*") {
      (object[field.name] ??= []).push(convert(value, field.type));
    } else if (field.name === "^") {
      Object.assign(object, convert(value, field.type));
    } else {
      const converted = convert(value, field.type);
      // As in JSON, most empty strings and zeros are omitted.
      if (converted || field.keepsZero || (converted === 0 && field.type.startsWith(":")))
        object[field.name] = converted;
    }
  }
  return object;
}

// Returns the object in kube-apiserver's JSON form, or null if the value cannot be decoded.
export function toObject(bytes) {
  try {
    const { 1: type, 2: fields } = readFields(bytes.subarray(MAGIC.length));
    const { 1: rawVersion, 2: kind } = readFields(type);
    const [apiVersion, name] = [asText(rawVersion), asText(kind)];
    const [group, version] = apiVersion.includes("/") ? apiVersion.split("/") : ["core", apiVersion];
    const shortGroup = group.split(".")[0];
    // If this version is unknown, use another version of the same API group: its fields are nearly
    // the same.
    const messageName = messages.has(`${shortGroup}.${version}.${name}`)
      ? `${shortGroup}.${version}.${name}`
      : [...messages.keys()].find((key) => key.startsWith(`${shortGroup}.`) && key.endsWith(`.${name}`));
    return { apiVersion, kind: name, ...decodeMessage(fields, messageName) };
  } catch {
    return null;
  }
}
