import { createHmac, timingSafeEqual } from "node:crypto";

import { VerificationError } from "../context/errors.js";

const TOLERANCE_SECONDS = 300;
const MIN_SECRET_BYTES = 24;
export const UUID: RegExp = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;
/** No dot: it separates the signed parts, which could otherwise be split differently. */
const ID = /^[!-\-/-~]+$/;

/** A request with its unparsed body, as Express provides it after `express.raw`. */
export interface SignedRequest {
  /** The headers of node:http, or the `Headers` of a fetch request. */
  readonly headers:
    | Readonly<Record<string, string | readonly string[] | undefined>>
    | { get(name: string): string | null };
  readonly body: Uint8Array | ArrayBuffer | undefined;
}

/** A received message. The signature covers only `id` and `body`. */
export interface Message {
  readonly id: string;
  readonly topic: string;
  readonly key: string | undefined;
  /** The sender's headers. */
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Buffer;
}

/** Checks the coordinator's signatures, which follow the Standard Webhooks specification. */
export class Verifier {
  readonly #keys: Buffer[];

  /** Accepts requests that are signed with any of the secrets. Pass two during a rotation. */
  constructor(secrets: string | readonly string[]) {
    this.#keys = [secrets].flat().map(keyOf);
    if (this.#keys.length === 0) {
      throw new TypeError("no secret was given; pass one from the callback credentials file");
    }
  }

  /**
   * Returns the `webhook-id` of a message, saga step or check-back. Throws a `VerificationError`
   * unless the request was signed within five minutes of now.
   */
  verify(request: SignedRequest): string {
    const id = signatureHeader(request, "webhook-id");
    const timestamp = signatureHeader(request, "webhook-timestamp");
    const offered = signatureHeader(request, "webhook-signature").split(" ");
    const body = rawBody(request);
    if (!ID.test(id) || !/^[0-9]{1,15}$/.test(timestamp)) {
      throw new VerificationError("the header webhook-id or webhook-timestamp is malformed");
    }
    if (Math.abs(Date.now() / 1000 - Number(timestamp)) > TOLERANCE_SECONDS) {
      throw new VerificationError(
        "the request's timestamp is more than 5 minutes from now; " +
          "unless it is a replay, synchronize the clocks",
      );
    }
    for (const key of this.#keys) {
      const expected = Buffer.from(signatureOf(key, `${id}.${timestamp}.`, body));
      for (const signature of offered.map((text) => Buffer.from(text))) {
        if (signature.length === expected.length && timingSafeEqual(signature, expected)) return id;
      }
    }
    throw new VerificationError(
      "no signature of the request matches; check that the secret is the coordinator's " +
        "for this URL, and that the body is unchanged",
    );
  }

  /** Verifies a request and returns its message, which may be a duplicate. */
  message(request: SignedRequest): Message {
    const id = this.verify(request);
    const topic = attribute(request, "ce-type");
    if (!UUID.test(id) || !topic) {
      throw new VerificationError(
        `the request ${id} is not a message; give saga steps and check-backs their own URL`,
      );
    }
    const key = attribute(request, "ce-partitionkey");
    return { id, topic, key, headers: sendersHeaders(request), body: rawBody(request) };
  }
}

/** Proves to the coordinator that this process has one of its secrets. */
export function sign(secrets: readonly string[], text: string): string {
  return secrets.map((secret, index) => signatureOf(keyOf(secret, index), text)).join(" ");
}

function signatureOf(key: Buffer, text: string, body: Buffer | string = ""): string {
  return `v1,${createHmac("sha256", key).update(text).update(body).digest("base64")}`;
}

function keyOf(secret: unknown, index: number): Buffer {
  // Buffer.from skips what is not base64.
  const match = /^(?:whsec_)?([A-Za-z0-9+/]+)={0,2}$/.exec(String(secret).trim());
  const key = Buffer.from(match?.[1] ?? "", "base64");
  if (key.length >= MIN_SECRET_BYTES) return key;
  throw new TypeError(
    `secret ${String(index + 1)} is not whsec_ and the base64 of at least ` +
      `${String(MIN_SECRET_BYTES)} bytes; copy it from the callback credentials file`,
  );
}

function rawBody(request: SignedRequest): Buffer {
  const body: unknown = request.body;
  if (ArrayBuffer.isView(body)) return Buffer.from(body.buffer, body.byteOffset, body.byteLength);
  if (body instanceof ArrayBuffer) return Buffer.from(body);
  // Express sets no body for an empty one.
  const isEmpty =
    !Number(header(request, "content-length") ?? 0) && !header(request, "transfer-encoding");
  if (body === undefined && isEmpty) return Buffer.alloc(0);
  throw new TypeError(
    "the body is parsed or unread, but the signature covers the raw bytes; pass a Buffer. " +
      "In Express, give the route express.raw({ type: () => true }), before any other body parser",
  );
}

function header({ headers }: SignedRequest, name: string): string | undefined {
  if (typeof headers.get === "function") return headers.get(name) ?? undefined;
  const found = Object.entries(headers).find(([given]) => given.toLowerCase() === name);
  const value = found?.[1] as string | string[] | undefined;
  return Array.isArray(value) ? value.join(" ") : value;
}

function signatureHeader(request: SignedRequest, name: string): string {
  const value = header(request, name);
  if (value) return value;
  throw new VerificationError(
    `the request has no header ${name}; the coordinator signs only requests to the URLs ` +
      "in its callback credentials file",
  );
}

function attribute(request: SignedRequest, name: string): string | undefined {
  const value = header(request, name);
  try {
    return value && decodeURIComponent(value);
  } catch (cause) {
    throw new VerificationError(`the header ${name} is malformed`, { cause });
  }
}

function sendersHeaders(request: SignedRequest): Record<string, string> {
  const text = attribute(request, "ce-accedeheaders") ?? "{}";
  try {
    const parsed: unknown = JSON.parse(text);
    if (isObjectOfStrings(parsed)) return parsed;
  } catch {
    // Reported below.
  }
  throw new VerificationError("the header ce-accedeheaders is not a JSON object of strings");
}

/** Only plain objects: JSON would silently turn a `Map` or `Headers` into `{}`. */
export function isObjectOfStrings(value: unknown): value is Record<string, string> {
  return (
    Object.prototype.toString.call(value) === "[object Object]" &&
    Object.values(value as object).every((field) => typeof field === "string")
  );
}
