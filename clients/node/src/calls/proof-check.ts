// Keeps a request from joining a transaction whose XID it has only guessed.

import type { IncomingHttpHeaders } from "node:http";

import { messageOf, warn } from "../context/errors.js";
import { toDecimal } from "../context/xid.js";
import { defaultCalls } from "../coordinator/client.js";
import { askAboutProof, isProved } from "../coordinator/proofs.js";
import { PROOF_HEADER, readXid, valuesOf } from "./headers.js";

/** The coordinator may wait this long for the transaction's begin. */
const BEGIN_WAIT = { longerMs: 3000, blocksMs: 3000 };

/** The response to a request that has no part in the transaction that it names. */
export interface ProofRefusal {
  readonly status: 400 | 424;
  readonly text: string;
}

/**
 * Returns a promise only if the coordinator must be asked, which alone knows whether a transaction
 * needs a proof. Throws if the XID is invalid.
 */
export function checkProof(headers: IncomingHttpHeaders): Promise<ProofRefusal | undefined> | undefined {
  const xid = readXid(headers);
  if (xid === undefined) return undefined;
  const proofs = valuesOf(headers[PROOF_HEADER]);
  return isProved(xid, proofs) ? undefined : ask(xid, proofs.join(","));
}

async function ask(xid: string, proof: string): Promise<ProofRefusal | undefined> {
  try {
    if (await askAboutProof(defaultCalls(), { xid: toDecimal(xid), proof }, BEGIN_WAIT)) return;
  } catch (error) {
    const text =
      "nothing was done, because the coordinator did not say whether the request may join " +
      `transaction ${xid}`;
    // The error names the coordinator's address, which is not for outsiders.
    warn(`${text}: ${messageOf(error)}`);
    return { status: 424, text };
  }
  const text =
    `the request names transaction ${xid} without a valid ${PROOF_HEADER}, so nothing was done; ` +
    "send it through Accede's client or with xidHeaders(), upgrade every service that passes it " +
    "on, let gateways pass that header, and give all services the same coordinator";
  warn(text);
  return { status: 400, text };
}
