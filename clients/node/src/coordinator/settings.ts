import { isUtf8 } from "node:buffer";
import { readFile } from "node:fs/promises";
import { isIPv4 } from "node:net";

/** How to reach the coordinator. Each option defaults to the environment variable that it names. */
export interface CoordinatorOptions {
  /** `ACCEDE_COORDINATOR`: one address, or several in an array or separated by commas. */
  addresses?: string | readonly string[];
  /** `ACCEDE_CLIENT_TOKEN` */
  token?: string;
  /** `ACCEDE_CLIENT_TOKEN_FILE`, which takes precedence over the token. */
  tokenFile?: string;
  /** `ACCEDE_CLIENT_CA`: the authorities to trust instead of Node's own. */
  caFile?: string;
  /** `ACCEDE_CLIENT_CERTIFICATE` */
  certificateFile?: string;
  /** `ACCEDE_CLIENT_KEY` */
  keyFile?: string;
  /** How long a request is retried. Defaults to 30 s for a commit, and to 5 s otherwise. */
  retryForMs?: number;
}

export interface Credentials {
  token?: string;
  ca?: string;
  cert?: string;
  key?: string;
}

const DEFAULT_ADDRESS = "http://127.0.0.1:7700";

/** The options, completed from the environment and checked. */
export class Settings {
  readonly addresses: readonly URL[];
  // Private, so that logging a coordinator does not print its token.
  readonly #options: CoordinatorOptions;

  constructor(given: CoordinatorOptions) {
    const addresses = given.addresses ?? variable("ACCEDE_COORDINATOR") ?? DEFAULT_ADDRESS;
    this.addresses = [addresses].flat().join(",").split(",").map(parseAddress);
    this.#options = {
      token: given.token ?? variable("ACCEDE_CLIENT_TOKEN"),
      tokenFile:
        given.tokenFile ??
        (given.token === undefined ? variable("ACCEDE_CLIENT_TOKEN_FILE") : undefined),
      caFile: given.caFile ?? variable("ACCEDE_CLIENT_CA"),
      certificateFile: given.certificateFile ?? variable("ACCEDE_CLIENT_CERTIFICATE"),
      keyFile: given.keyFile ?? variable("ACCEDE_CLIENT_KEY"),
    };
    const { token, tokenFile, certificateFile, keyFile } = this.#options;
    if (!certificateFile !== !keyFile) {
      throw new TypeError("set both the client's certificate and its key, or neither");
    }
    const exposed = this.addresses.find((url) => url.protocol === "http:" && !isLoopback(url));
    if (exposed && (tokenFile ?? token)) {
      throw new TypeError(`a token is not sent to ${exposed.host} without TLS; use https://`);
    }
  }

  /** Reads the files each time, so that they can be rotated without a restart. */
  async credentials(): Promise<Credentials> {
    const options = this.#options;
    const token = ((await read("token", options.tokenFile)) ?? options.token)?.trim();
    if (token && !/^[ -~]+$/.test(token)) {
      throw new Error("the client's token must be one line of ASCII text");
    }
    return {
      token,
      ca: await read("CA", options.caFile),
      cert: await read("certificate", options.certificateFile),
      key: await read("key", options.keyFile),
    };
  }
}

export function variable(name: string): string | undefined {
  const value = process.env[name];
  return value === "" ? undefined : value;
}

function parseAddress(address: string): URL {
  const text = address.includes("://") ? address.trim() : `http://${address.trim()}`;
  if (!/^https?:\/\/[^/@?#]+:[0-9]+\/?$/.test(text) || !URL.canParse(text)) {
    const shown = JSON.stringify(address.replace(/[^/]*@/, "…@"));
    throw new TypeError(
      `the coordinator's address ${shown} is invalid; use http://HOST:PORT or https://HOST:PORT`,
    );
  }
  return new URL(text);
}

function isLoopback({ hostname }: URL): boolean {
  return isIPv4(hostname) ? hostname.startsWith("127.") : ["localhost", "[::1]"].includes(hostname);
}

async function read(what: string, file: string | undefined): Promise<string | undefined> {
  if (!file) return undefined;
  const bytes = await readFile(file).catch((error: unknown) => {
    // Not the file's name: people put the secret itself where its file belongs.
    const { code } = error as NodeJS.ErrnoException;
    throw new Error(`cannot read the client's ${what} file: ${String(code)}`);
  });
  if (!isUtf8(bytes)) throw new Error(`the client's ${what} file is not UTF-8; save it as UTF-8`);
  return new TextDecoder().decode(bytes);
}
