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

/** Ends the message of a refusal that only the switch has caused. */
export function blameChecks(problem: string): string {
  return `${problem} (ACCEDE_CHECKS=warn allows this)`;
}

/**
 * Reports that a check has tripped, and returns the message of its refusal. Without the switch, it
 * only warns, once for each check.
 */
export function checkedRefusal(check: Check, problem: string): string | undefined {
  if (checksAreOn()) return blameChecks(problem);
  warnOnce(check, `${problem}. ACCEDE_CHECKS=all prevents this`);
  return undefined;
}
