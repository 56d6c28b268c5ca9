// The client of Claviger, a replicated key store. Start with `Client`.

// Keeps Node's types available to programs whose tsconfig.json does not list them.
/// <reference types="node" preserve="true" />

export { Client } from "./client.js";
export { type Config, configFromEnv } from "./config.js";
export { BrokenError, ClavigerError, ConfigError, DeniedError, RefusedError, UnavailableError } from "./errors.js";
export type * as v1 from "./generated/v1.js";
export type * from "./types.js";
