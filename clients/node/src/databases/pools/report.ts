// Tells the coordinator who waits at a pool gate, and learns who must go first.

import type { Calls, Json } from "../../context/coordinator-calls.js";
import { messageOf, warnOnce } from "../../context/errors.js";
import { fromDecimal, toDecimal } from "../../context/xid.js";
import { defaultCalls } from "../../coordinator/client.js";

const MAX_REPORTED = 10_000;
/** One attempt of about a second at each address. */
const ONE_TRY = { forMs: 0, blocksMs: 2000 };

type Transactions = readonly { readonly xid: string }[];

interface Report {
  readonly pool: string;
  readonly size: number;
  readonly waiting: Transactions;
  readonly admitted: Transactions;
}

interface Advice {
  readonly holders: readonly string[];
  readonly isContended: boolean;
}

/** Never rejects: without advice, a gate is slower, but still lets everybody through. */
export async function reportPool(calls: Calls | undefined, report: Report): Promise<Advice> {
  const request = { ...report, waiting: oldest(report.waiting), admitted: oldest(report.admitted) };
  try {
    return await (calls ?? defaultCalls()).call("Pools/Report", request, adviceOf, ONE_TRY);
  } catch (error) {
    warnOnce(
      "pool report",
      `transactions wait for ${report.pool}, and the coordinator cannot be asked which must go ` +
        `first; check ACCEDE_COORDINATOR in this service: ${messageOf(error)}`,
    );
    return { holders: [], isContended: false };
  }
}

function oldest(transactions: Transactions): string[] {
  const xids = transactions.map(({ xid }) => xid);
  return xids.sort().slice(0, MAX_REPORTED).map(toDecimal);
}

function adviceOf({ holders = [], contended }: Json): Advice {
  if (typeof contended !== "boolean") throw new Error("the response is not advice for a pool");
  return { holders: (holders as string[]).map(fromDecimal), isContended: contended };
}
