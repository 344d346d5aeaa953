// The switch for the checks that could refuse a program that is right.

import { warnOnce } from "./errors.js";

type Check =
  | "bypass"
  | "unconfirmed call"
  | "error after a write"
  | "allowed error after a write"
  | "caught conflict"
  | "older local transaction"
  | "key without request"
  | "repeated lenient call"
  | "leak from withXid"
  | "inner transaction awaits the response"
  | "unread stream";

export function checksAreOn(): boolean {
  return process.env.ACCEDE_CHECKS === "all";
}

/** Reports that a check has tripped. Without the switch, it only warns, once for each check. */
export function mustRefuse(check: Check, problem: string): boolean {
  if (checksAreOn()) return true;
  warnOnce(check, `${problem}. ACCEDE_CHECKS=all prevents this`);
  return false;
}
