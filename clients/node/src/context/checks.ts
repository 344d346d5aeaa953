// The safety level, and the switch for the checks that could refuse a program that is right.

import { warnOnce } from "./errors.js";
import { quoted } from "./xid.js";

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
  | "returned work"
  | "inner transaction awaits the response"
  | "unread stream";

/** Reads the variable each time, so that a `.env` file can be loaded after this module. */
export function hasSafetyLevel(): boolean {
  const level = process.env.ACCEDE_SAFETY ?? "";
  if (["", "0", "1"].includes(level)) return level === "1";
  throw new Error(
    `${quoted(level)} is not a level that this version knows; ` +
      "set ACCEDE_SAFETY to 1, or upgrade Accede",
  );
}

// An unknown level stops the process at the import.
hasSafetyLevel();

export function checksAreOn(): boolean {
  return hasSafetyLevel() || process.env.ACCEDE_CHECKS === "all";
}

/** Ends the message of a refusal that only the switch has caused. */
export function blameChecks(problem: string): string {
  return hasSafetyLevel() ? problem : `${problem} (ACCEDE_CHECKS=warn allows this)`;
}

/**
 * Reports that a check has tripped, and returns the message of its refusal. Without the switch, it
 * only warns, once for each check.
 */
export function checkedRefusal(check: Check, problem: string): string | undefined {
  if (checksAreOn()) return blameChecks(problem);
  warnOnce(check, `${problem}. ACCEDE_SAFETY=1 prevents this, as does ACCEDE_CHECKS=all`);
  return undefined;
}
