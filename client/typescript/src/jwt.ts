// The parts of a JWT (RFC 7519) that need no key.

import { checkRecord, checkString, wrongType } from "./arguments.js";
import { RefusedError } from "./errors.js";

const RESERVED_HEADERS = ["alg", "kid", "b64"];

/** JSON.stringify would drop `undefined`, and turn NaN into null and a Date into text. A token could so lose its expiry. */
function checkJson(what: string, value: unknown): void {
  if (typeof value === "string") {
    checkString(what, value);
  } else if (Array.isArray(value)) {
    for (const item of value) checkJson(what, item);
  } else if (typeof value === "object" && value !== null) {
    for (const [name, inner] of Object.entries(checkRecord(what, value))) checkJson(`"${name}"`, inner);
  } else if (value !== null && typeof value !== "boolean" && !Number.isFinite(value)) {
    throw wrongType(what, "a JSON value", value);
  }
}

export function encodePart(what: string, part: unknown): string {
  checkJson(what, checkRecord(what, part));
  return Buffer.from(JSON.stringify(part)).toString("base64url");
}

export function checkHeaders(headers: unknown): void {
  checkJson("headers", checkRecord("headers", headers));
  const reserved = RESERVED_HEADERS.find((name) => Object.hasOwn(headers as object, name));
  if (reserved) throw new TypeError(`the JWT header "${reserved}" cannot be set: remove it from headers`);
}

export function encodeHeader(jwks: string, kid: string, headers: object): string {
  const { keys } = JSON.parse(jwks) as { keys: Record<string, string>[] };
  const jwk = keys.find((key) => key.kid === kid);
  // An RSA key with several schemes has no `alg`. Its default is PSS with SHA-256.
  const alg = jwk?.alg ?? (jwk?.kty === "RSA" && jwk.use === "sig" ? "PS256" : undefined);
  if (!alg) throw new RefusedError(`${kid} is not an enabled version of a key that signs JWTs`, "bad_request");

  const fields = Object.entries({ alg, kid, typ: "JWT", ...headers }).filter(([, value]) => value !== null);
  return encodePart("headers", Object.fromEntries(fields));
}
