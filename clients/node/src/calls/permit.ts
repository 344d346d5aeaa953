// The coordinator lets only one attempt of a call run, whatever repeats it on its way.

import { randomBytes } from "node:crypto";

import type { Json } from "../context/coordinator-calls.js";
import { messageOf } from "../context/errors.js";
import { toDecimal } from "../context/xid.js";
import { defaultCalls } from "../coordinator/client.js";

/** The coordinator waits this long for an earlier attempt to be released. */
const START_WAIT = { longerMs: 3000, blocksMs: 3000 };
const ONE_TRY = { forMs: 0, blocksMs: 2000 };
/** Further releases are dropped. That only refuses a repeat that would have been harmless. */
const MAX_RELEASES_AT_ONCE = 256;

let releases = 0;

/** The permission of one request to run as its call's only attempt. */
export class CallPermit {
  readonly #request: Json;
  #isHeld = false;

  /** `target` is the method and the path, as in `POST /pay`. */
  constructor(xid: string, call: string, target: string) {
    const attempt = String(randomBytes(8).readBigUInt64BE());
    this.#request = { xid: toDecimal(xid), call, target, attempt };
  }

  /** Resolves to the reason if the request must not run. */
  async acquire(): Promise<string | undefined> {
    try {
      const refusal = await defaultCalls().call("Calls/Start", this.#request, refusalOf, START_WAIT);
      this.#isHeld = refusal === undefined;
      return refusal;
    } catch (error) {
      return (
        `the coordinator cannot be asked whether it is a repeat: ${messageOf(error)}; check ` +
        "ACCEDE_COORDINATOR and the client's credentials in the called service"
      );
    }
  }

  /** Lets another attempt run. It tells the coordinator once, in the background. */
  release(): void {
    if (!this.#isHeld || releases >= MAX_RELEASES_AT_ONCE) return;
    this.#isHeld = false;
    releases++;
    const end = (): number => releases--;
    defaultCalls().call("Calls/Release", this.#request, Boolean, ONE_TRY).then(end, end);
  }
}

function refusalOf({ granted, reason }: Json): string | undefined {
  if (typeof granted !== "boolean") throw new Error("the response has no verdict");
  return granted ? undefined : String(reason);
}
