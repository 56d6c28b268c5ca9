// Opens a connection to a node: TCP, TLS 1.3 with the check of the node's certificate, and HTTP/2.

import { isIP, isIPv6, type Socket } from "node:net";
import * as tls from "node:tls";
import * as grpc from "@grpc/grpc-js";
import type { Address } from "./config.js";
import { listUris, type TlsFiles } from "./credentials.js";
import { type ClavigerError, DeniedError, UnavailableError } from "./errors.js";

export const CONNECT_TIMEOUT_MS = 2_000;
/** An address has this long before the next one is dialed too (RFC 8305 section 5). */
const NEXT_ADDRESS_DELAY_MS = 250;
const NODE_URI = /^spiffe:\/\/([^/]+)\/claviger\/node\/(?:0|[1-9]\d*)$/;
const CERTIFICATE_ALERT = /ALERT_.*(CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|DECRYPT_ERROR)/;

const CHANNEL_OPTIONS: grpc.ChannelOptions = {
  "grpc.enable_retries": 0,
  "grpc.enable_http_proxy": 0,
  "grpc.enable_channelz": 0,
  "grpc.use_local_subchannel_pool": 1,
  "grpc.keepalive_time_ms": 10_000,
  "grpc.keepalive_timeout_ms": 5_000,
  "grpc.keepalive_permit_without_calls": 1,
  // The longest answer holds the cluster's whole config chain.
  "grpc.max_receive_message_length": 256 << 20,
};

export interface Target {
  address: Address;
  files: TlsFiles;
  domain: string | undefined;
}

export interface Dialed {
  ip: string;
  stub: grpc.Client;
  close(): void;
}

export class DialTimeout extends UnavailableError {
  override name = "UnavailableError";

  constructor() {
    super("timed out while connecting", "unreachable");
  }
}

/**
 * Accepts a certificate whose only URI names a node. The address proves nothing: programs have certificates from the same CA.
 * Only a port for tokens may show a certificate without a URI, for its host name.
 */
export function verifyNode(certificate: tls.PeerCertificate, { address, files, domain }: Target): Error | undefined {
  const [uri, ...others] = listUris(certificate.subjectaltname);
  if (certificate.ca) return new Error("its certificate is a CA certificate");
  if (uri === undefined && !files.own && !domain) return tls.checkServerIdentity(address.host, certificate);
  if (uri === undefined || others.length > 0) return new Error("its certificate must have exactly one URI");

  const [, nodeDomain] = NODE_URI.exec(uri) ?? [];
  if (!nodeDomain) return new Error("its certificate is not a node's");
  return domain && nodeDomain !== domain ? new Error("its certificate belongs to another trust domain") : undefined;
}

/** Does the TLS handshake for gRPC, which would report a failure only as text, and would leave a hung handshake open. */
class Handshake extends grpc.ChannelCredentials {
  socket: tls.TLSSocket | undefined;
  failure: NodeJS.ErrnoException | undefined;
  isClosed = false;

  constructor(private readonly target: Target) {
    super();
  }

  _isSecure = () => true;
  _equals = (other: grpc.ChannelCredentials): boolean => other === this;

  _createSecureConnector(): grpc.experimental.SecureConnector {
    return {
      connect: (socket) => this.connect(socket),
      waitForReady: () => Promise.resolve(),
      getCallCredentials: () => grpc.CallCredentials.createEmpty(),
      destroy: () => undefined,
    };
  }

  private connect(plain: Socket): Promise<grpc.experimental.SecureConnectResult> {
    return new Promise((resolve, reject) => {
      // The client reconnects by itself, with the newest files.
      if (this.socket || this.isClosed) throw new Error("the connection is closed");

      const { host } = this.target.address;
      const socket = tls.connect({
        socket: plain,
        servername: isIP(host) ? undefined : host,
        secureContext: this.target.files.context,
        ALPNProtocols: ["h2"],
        // Overrides NODE_TLS_REJECT_UNAUTHORIZED.
        rejectUnauthorized: true,
        checkServerIdentity: (_, certificate) => verifyNode(certificate, this.target),
      });
      this.socket = socket;

      socket.once("secureConnect", () => resolve({ socket, secure: true }));
      socket.once("close", () => reject(new Error("the connection is closed")));
      // In TLS 1.3, the alert that refuses the program's certificate arrives after the handshake.
      socket.on("error", (error: Error) => {
        this.failure ??= error;
        reject(error);
      });
    });
  }

  explainFailure(): ClavigerError {
    const { address, files } = this.target;
    const code = this.failure?.code ?? "";
    const own = files.own;
    const isOutOfDate = own && (Date.now() < Date.parse(own.validFrom) || Date.now() > Date.parse(own.validTo));

    if (own && (CERTIFICATE_ALERT.test(code) || (isOutOfDate && this.socket?.authorized))) {
      const facts = `its issuer is "${own.issuer.replaceAll("\n", ", ")}", and it is valid from ${own.validFrom} to ${own.validTo}`;
      return new DeniedError(`${address.text} does not accept your certificate (${code}): ${facts}`, "unauthenticated");
    }

    let cause = this.failure?.message ?? "it closed the connection, or does not speak HTTP/2";
    if (!this.socket) cause = "the port is closed, or the host cannot be reached";
    if (CERTIFICATE_ALERT.test(code)) cause = "this port requires a certificate; tokens work only at the port in `[tokens] grpc`";
    return new UnavailableError(`cannot connect: ${cause}`, "unreachable");
  }
}

function dial(ip: string, target: Target, signal: AbortSignal): Promise<Dialed> {
  const handshake = new Handshake(target);
  const { port, text } = target.address;
  const options = { ...CHANNEL_OPTIONS, "grpc.default_authority": text };
  const stub = new grpc.Client(isIPv6(ip) ? `ipv6:[${ip}]:${port}` : `ipv4:${ip}:${port}`, handshake, options);

  const close = () => {
    handshake.isClosed = true;
    stub.close();
    handshake.socket?.destroy();
  };

  return new Promise((resolve, reject) => {
    const channel = stub.getChannel();
    const deadline = Date.now() + CONNECT_TIMEOUT_MS;
    signal.addEventListener("abort", close);

    const watch = (timeout?: Error) => {
      const state = channel.getConnectivityState(!handshake.isClosed);
      if (state === grpc.connectivityState.READY) {
        signal.removeEventListener("abort", close);
        resolve({ ip, stub, close });
      } else if (timeout || state === grpc.connectivityState.TRANSIENT_FAILURE || state === grpc.connectivityState.SHUTDOWN) {
        reject(timeout ? new DialTimeout() : handshake.explainFailure());
        signal.removeEventListener("abort", close);
        close();
      } else {
        channel.watchConnectivityState(state, deadline, watch);
      }
    };
    watch();
  });
}

/** Returns the first connection that completes its handshakes. The kernel accepts TCP connections also for a hung node. */
export async function dialAny(ips: string[], target: Target, signal: AbortSignal): Promise<Dialed> {
  const losers = new AbortController();
  const stop = () => losers.abort();
  signal.addEventListener("abort", stop);
  const dials: Promise<Dialed>[] = [];
  let timer: NodeJS.Timeout | undefined;

  try {
    for (const ip of ips) {
      if (signal.aborted) break;
      dials.push(dial(ip, target, losers.signal));
      const delay = new Promise<undefined>((resolve) => (timer = setTimeout(resolve, NEXT_ADDRESS_DELAY_MS, undefined)));
      const winner = await Promise.race([Promise.any(dials).catch(() => undefined), delay]);
      clearTimeout(timer);
      if (winner) break;
    }

    const winner = await Promise.any(dials);
    for (const other of dials) {
      other.then((dialed) => dialed === winner || dialed.close()).catch(() => undefined);
    }
    return winner;
  } catch (error) {
    if (!(error instanceof AggregateError)) throw error;
    // A closed port must not hide a problem with a certificate.
    const failures = error.errors as ClavigerError[];
    const telling = failures.find((failure) => failure.kind === "denied") ?? failures.find((failure) => failure instanceof DialTimeout);
    throw telling ?? new UnavailableError([...new Set(failures.map((failure) => failure.message))].join(", "), "unreachable");
  } finally {
    stop();
    signal.removeEventListener("abort", stop);
  }
}
