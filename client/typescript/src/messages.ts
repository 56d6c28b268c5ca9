// Converts between the API's messages and protobuf.js, which by itself would send a wrong type as an empty value.

import { Enum, type Field, type Long, MapField, Root, Type } from "protobufjs/light";
import { checkBigInt, checkBoolean, checkBytes, checkInteger, checkRecord, checkString, UINT32_MAX, wrongType } from "./arguments.js";
import { methods, types } from "./generated/schema.js";

/** A checked message, in the form that protobuf.js encodes. */
export type Wire = Record<string, unknown>;
export type MethodName = keyof typeof methods;

export interface Method {
  name: MethodName;
  path: string;
  request: Type;
  response: Type;
  retry: string;
  requestStream: boolean;
  responseStream: boolean;
}

/** These fields of responses are not enumerable, so that `console.log` and `JSON.stringify` leave them out. */
const SECRET_FIELDS = new Set(["plaintext", "messageKey", "sharedSecret", "secret", "token", "ticket", "material", "data", "bearer"]);

// The parts of google.rpc and grpc.health.v1 that the client reads.
const root = Root.fromJSON({
  nested: {
    ...types,
    RpcStatus: { fields: { details: { id: 3, type: "RpcAny", rule: "repeated" } } },
    RpcAny: { fields: { typeUrl: { id: 1, type: "string" }, value: { id: 2, type: "bytes" } } },
    RpcErrorInfo: { fields: { reason: { id: 1, type: "string" }, metadata: { id: 3, keyType: "string", type: "string" } } },
    HealthRequest: { fields: { service: { id: 1, type: "string" } } },
    HealthResponse: { fields: { status: { id: 1, type: "int32" } } },
  } as Record<string, object>,
}).resolveAll();

export const findType = (name: string): Type => root.lookupType(name);

export const METHODS = Object.fromEntries(
  Object.entries(methods).map(([name, method]) => {
    const path = `/claviger.v1.${name}`;
    return [name, { ...method, name, path, request: findType(method.request), response: findType(method.response) }];
  }),
) as Record<MethodName, Method>;

export function encode(type: Type, wire: Wire): Buffer {
  return type.encode(wire).finish() as Buffer;
}

export function decode<Message>(type: Type, bytes: Uint8Array): Message {
  return fromWire(type, type.decode(bytes)) as Message;
}

/** Throws a TypeError for an unknown field or a wrong type. */
export function toWire(type: Type, message: unknown): Wire {
  const fields = checkRecord(type.name, message);
  const wire: Wire = {};

  // Not Object.keys, because a secret of a response may be passed on in a request.
  for (const name of Object.getOwnPropertyNames(fields)) {
    if (fields[name] === toJSON) continue;
    const field = Object.hasOwn(type.fields, name) ? type.fields[name] : undefined;
    if (!field) throw new TypeError(`${type.name} cannot have "${name}"; choose from: ${Object.keys(type.fields).join(", ")}`);
    if (fields[name] === undefined) continue;

    const rival = field.partOf?.oneof.find((other) => other in wire);
    if (rival) throw new TypeError(`${type.name} cannot have both "${rival}" and "${name}"`);
    wire[name] = fieldToWire(field, fields[name]);
  }

  // The node would encrypt zero bytes.
  if (type.name === "EncryptRequest" && !("plaintext" in wire)) throw wrongType("plaintext", "bytes", undefined);
  return wire;
}

function fieldToWire(field: Field, value: unknown): unknown {
  if (field instanceof MapField) {
    const entries = Object.entries(checkRecord(field.name, value));
    return Object.fromEntries(entries.map(([key, item]) => [checkString(field.name, key), valueToWire(field, item)]));
  }
  if (!field.repeated) return valueToWire(field, value);

  if (!Array.isArray(value)) throw wrongType(field.name, "an array", value);
  return Array.from(value, (item) => valueToWire(field, item));
}

function valueToWire({ name, type, resolvedType }: Field, value: unknown): unknown {
  if (resolvedType instanceof Type) return toWire(resolvedType, value);
  if (resolvedType instanceof Enum) {
    if (typeof value === "string" && Object.hasOwn(resolvedType.values, value)) return resolvedType.values[value];
    throw wrongType(name, `one of ${Object.keys(resolvedType.values).join(", ")}`, value);
  }

  switch (type) {
    case "string":
      return checkString(name, value);
    case "bytes":
      return checkBytes(name, value);
    case "bool":
      return checkBoolean(name, value);
    case "uint32":
      return checkInteger(name, value, 0, UINT32_MAX);
    case "int32":
      return checkInteger(name, value, -(2 ** 31), 2 ** 31 - 1);
    case "uint64":
    case "int64":
      return toLong(checkBigInt(name, value, type === "int64"));
    default:
      if (typeof value !== "number") throw wrongType(name, "a number", value);
      return value;
  }
}

export function toLong(value: bigint): Long {
  return { low: Number(BigInt.asIntN(32, value)), high: Number(BigInt.asIntN(32, value >> 32n)), unsigned: value >= 0n };
}

export function fromLong({ low, high, unsigned }: Long): bigint {
  return high === 0 ? BigInt(low >>> 0) : (BigInt(unsigned ? high >>> 0 : high) << 32n) | BigInt(low >>> 0);
}

/** JSON.stringify throws for a bigint. */
function toJSON(this: Wire): Wire {
  const convert = (value: unknown): unknown => (typeof value === "bigint" ? String(value) : value);
  const entries = Object.entries(this).map(([name, value]) => [name, Array.isArray(value) ? value.map(convert) : convert(value)]);
  return Object.fromEntries(entries) as Wire;
}

function fromWire(type: Type, wire: Wire): Wire {
  const message: Wire = {};
  for (const field of type.fieldsArray) {
    const value = wire[field.name];
    if (value === null || (field.partOf && !Object.hasOwn(wire, field.name))) continue;

    if (field.map) {
      message[field.name] = Object.fromEntries(Object.entries(value as Wire).map(([key, item]) => [key, valueFromWire(field, item)]));
    } else if (field.repeated) {
      message[field.name] = (value as unknown[]).map((item) => valueFromWire(field, item));
    } else if (SECRET_FIELDS.has(field.name)) {
      Object.defineProperty(message, field.name, { value: isolate(valueFromWire(field, value)), writable: true, configurable: true });
    } else {
      message[field.name] = valueFromWire(field, value);
    }
  }

  // Only where it is needed, because it costs as much as the rest of this function.
  if (type.fieldsArray.some((field) => field.long)) Object.defineProperty(message, "toJSON", { value: toJSON });
  return message;
}

/** Moves a secret out of Node's shared pool, which the `buffer` of any other small Buffer exposes. */
function isolate(value: unknown): unknown {
  if (!Buffer.isBuffer(value)) return value;

  const own = Buffer.alloc(value.length);
  own.set(value);
  value.fill(0);
  return own;
}

function valueFromWire(field: Field, value: unknown): unknown {
  if (field.resolvedType instanceof Type) return fromWire(field.resolvedType, value as Wire);
  // A newer node may send a value that has no name here.
  if (field.resolvedType instanceof Enum) return field.resolvedType.valuesById[value as number] ?? String(value);
  if (field.long) return fromLong(value as Long);
  // protobuf.js gives an array for empty bytes.
  return field.bytes && !Buffer.isBuffer(value) ? Buffer.from(value as Uint8Array) : value;
}
