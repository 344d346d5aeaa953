// Notices a connection to the database itself, where writes under an XID would be permanent.

const COMMENTS = /^(\s|--[^\n]*\n|\/\*([^*]|\*(?!\/))*\*\/)*/;
const CHANGE = /insert|update|delete|merge|with\b.*\b(insert\s+into|delete\s+from|set)/.source;
const OTHER_WRITE = /truncate|call|do|copy\b(?!.*\bto\s+stdout\b)/.source;
const WRITE = new RegExp(String.raw`^((copy\s*\(\s*)?(${CHANGE})|${OTHER_WRITE})\b`, "is");

/** The way to the database, which connections share if their pool does not tell them apart. */
export interface Route {
  isChecked: boolean;
}

/**
 * Other statements are not checked. The check takes a snapshot, which must not come before SET
 * TRANSACTION, and a direct connection that only reads does no harm.
 */
export function isWrite(text: unknown): boolean {
  return typeof text === "string" && WRITE.test(text.replace(COMMENTS, ""));
}

/** The proxy passes an XID to the server only for the capture, which has its own check. */
export function checkStatement(xid: string): string {
  return (
    `DO $$ BEGIN IF current_setting('accede.xid', true) = '${xid}' ` +
    "AND to_regnamespace('accede_capture') IS NULL THEN RAISE feature_not_supported USING " +
    "MESSAGE = 'accede: a write on this connection would not be part of the global " +
    "transaction; connect to accede proxy instead of the database, or write inside local'; " +
    "END IF; END $$"
  );
}
