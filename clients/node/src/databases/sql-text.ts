// Reads from a statement's text what neither the proxy nor a driver can say.

const GAP = String.raw`(?:\s|(?:--\s|#)[^\n]*(?:\n|$)|/\*(?!M?!)(?:[^*]|\*(?!/))*\*/)`;
const LEADING = new RegExp(`^${GAP}*`);
const TRAILING = new RegExp(`^(?:${GAP}|;)*$`);
const CHAIN = String.raw`(\s+work)?(\s+and(\s+no)?\s+chain)?((\s+no)?\s+release)?`;
/** Each must be the whole text, because what follows might write. */
const CONTROLS: [Kind, RegExp][] = [
  ["begin", /^(begin(\s+work)?|start\s+transaction[\w\s,]*)/i],
  ["commit", new RegExp(`^commit${CHAIN}`, "i")],
  ["rollback", new RegExp(`^rollback${CHAIN}`, "i")],
  ["rollback to", /^rollback(\s+work)?\s+to\s+(savepoint\s+)?(`[^`]+`|"[^"]+"|[\w$]+)/i],
];
const BEGINNING = /^(begin|(start|set)\s+transaction)\b/i;
const WRITE = /^(insert|replace|update|delete|call|load)\b/i;
const WRITING_WORD = /\b(insert|update|delete|merge|truncate)\b/i;
const WRITE_AND_TABLE =
  /^(insert|replace|update|delete|merge|truncate)\b(\s+(into|from|table|only|ignore)\b)*(\s+[\w."`]+)?/i;
const QUERY_OR_CONTROL =
  /^\(*(select|with|begin|start|commit|end|rollback|savepoint|release|set|show|fetch|close|$)/i;
const ROW_LOCK = /\bfor\s+(no\s+key\s+)?update\b/gi;
/** Except for the built-in functions that are commonly called on their own. */
const FUNCTION_CALL = /\b(?!(now|version|(pg_)?sleep)\()\w+\(/i;
const FROM_TABLE = /\bfrom\s+(?![\w."]+\()/i;
const SAVEPOINT =
  /^(?:savepoint|(rollback)(?:\s+(?:work|transaction))?\s+to(?:\s+savepoint)?)\s+["`]?([^"`\s;]+)/i;
const QUOTED = /'[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"|`[^`]*`/;
const INERT = new RegExp(`${QUOTED.source}|${GAP}`, "gs");

const MYSQL_SET = String.raw`set(?!\s+(statement|password|default)\b)`;
const MYSQL_BEGIN = String.raw`begin(?!\s+not)|start\s+transaction`;
const MYSQL_CONTROL = new RegExp(
  String.raw`^\s*(${MYSQL_BEGIN}|commit|rollback|savepoint|release|use|show|${MYSQL_SET})\b`,
  "i",
);
const MYSQL_QUERY = new RegExp(
  String.raw`^[\s(]*(select|with|table|values|show|describe|desc|explain|${MYSQL_SET})\b`,
  "i",
);
/** The first can commit, and the second would count the rows of a guard's own statements. */
const MYSQL_UNGUARDABLE = /\bautocommit`?\s*:?=|\bfound_rows\s*\(/i;

/** The start of a comment, a quoted text, a word or any other character. */
const POSTGRES_TOKEN =
  /--[^\n\r]*|\/\*|e'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(\$[\p{L}\w]*\$).*?\1|[\p{L}\w$]+|\S/gsu;
const POSTGRES_BOUNDARY =
  /^(begin|start|commit|end|rollback|abort|savepoint|release|prepare transaction) /;
const POSTGRES_SETTING = /^(set|reset|show) /;
/** These lift read-only mode, run their query at the commit, or create a table despite the mode. */
const POSTGRES_LOOPHOLE =
  /^((re)?set .*transaction|declare .* with hold |explain .*analy[sz]e .*\b(create|into|execute) )/s;

export type PostgresKind = "control" | "escape" | "other";
export type Kind = "begin" | "commit" | "rollback" | "rollback to" | "write" | "other";

/**
 * What a statement does to a local transaction, for answers without a tag, such as MySQL's. Other
 * writes, such as one after WITH or after a semicolon, show in their row counts.
 */
export function kindOf(text: string): Kind {
  const sql = text.replace(LEADING, "");
  if (WRITE.test(sql)) return "write";
  for (const [kind, pattern] of CONTROLS) {
    const match = pattern.exec(sql);
    if (match && TRAILING.test(sql.slice(match[0].length))) return kind;
  }
  return "other";
}

/** Whether a text commits one of its writes before its last statement. */
export function commitsMidway(text: string, isOpen: boolean, autocommits: boolean): boolean {
  const statements = text.replace(INERT, " ").split(";");
  const kinds = statements.filter((sql) => sql.trim()).map(kindOf);
  let hasWritten = false;
  for (const kind of kinds.slice(0, -1)) {
    hasWritten = kind === "write" || (hasWritten && kind !== "rollback");
    const ends = kind === "begin" || kind === "commit" || kind === "rollback";
    if (hasWritten && (ends || (autocommits && !isOpen))) return true;
    if (ends) isOpen = kind === "begin";
  }
  return false;
}

/** A `control` cannot write, a read could do so in a function, and no guard can stop the others. */
export function mysqlKindOf(text: string): "control" | "read" | "other" {
  const statements = text.replace(INERT, " ").split(";").filter((sql) => sql.trim());
  // SET and SHOW can call functions.
  if (statements.every((sql) => MYSQL_CONTROL.test(sql) && !sql.includes("("))) return "control";
  if (MYSQL_UNGUARDABLE.test(text)) return "other";
  return statements.every((sql) => MYSQL_QUERY.test(sql)) ? "read" : "other";
}

/** A `control` cannot write, and an `escape` could do so even if it began in read-only mode. */
export function postgresKindOf(text: unknown): PostgresKind {
  if (typeof text !== "string") return "other";
  const statements = postgresStatementsOf(text.toLowerCase());
  if (statements.every((sql) => POSTGRES_BOUNDARY.test(sql) || POSTGRES_SETTING.test(sql)))
    return "control";
  const escapes = (sql: string): boolean =>
    POSTGRES_BOUNDARY.test(sql) || POSTGRES_LOOPHOLE.test(sql);
  return statements.some(escapes) ? "escape" : "other";
}

/** Whether a text for PostgreSQL is a single SELECT, which could write only in a function. */
export function isOneSelect(text: string): boolean {
  const [first = "", ...rest] = postgresStatementsOf(text.toLowerCase());
  return first.startsWith("select ") && rest.length === 0;
}

/** Also true for such a word in a comment or a literal. */
export function mentionsWrite(text: unknown): boolean {
  return typeof text === "string" && WRITING_WORD.test(text);
}

/**
 * False for a text that only reads, locks or controls a transaction. The functions in a query of a
 * table are taken to read, and those that are called on their own to write.
 */
export function mayWrite(text: string): boolean {
  const sql = text.replace(LEADING, "");
  if (!QUERY_OR_CONTROL.test(sql)) return true;
  return mentionsWrite(sql.replace(ROW_LOCK, "")) || (!FROM_TABLE.test(sql) && FUNCTION_CALL.test(sql));
}

/** For a statement that sets a savepoint, or rolls back to one. */
export function savepointCommandOf(text: string): { name: string; isRollback: boolean } | undefined {
  const [, rollback, name] = SAVEPOINT.exec(text.replace(LEADING, "")) ?? [];
  return name ? { name: name.toLowerCase(), isRollback: rollback !== undefined } : undefined;
}

/** The first words of a statement that begins as a write, such as `DELETE FROM cart`. */
export function nameOfWrite(text: unknown): string | undefined {
  const match = typeof text === "string" ? WRITE_AND_TABLE.exec(text.replace(LEADING, "")) : null;
  return match?.[0].replace(/\s+/g, " ");
}

/** Without comments and literals, and with one space after each token. */
function postgresStatementsOf(text: string): string[] {
  const tokens = new RegExp(POSTGRES_TOKEN);
  let plain = "";
  for (let match = tokens.exec(text); match; match = tokens.exec(text)) {
    const [token] = match;
    if (token === "/*") tokens.lastIndex = endOfNestedComment(text, match.index);
    else if (token === ";") plain += token;
    else if (!token.startsWith("--")) plain += /[';$]/.test(token) ? "? " : `${token} `;
  }
  return plain.split(";").filter(Boolean);
}

function endOfNestedComment(text: string, start: number): number {
  let depth = 0;
  for (const mark of text.slice(start).matchAll(/\/\*|\*\//g)) {
    depth += mark[0] === "/*" ? 1 : -1;
    if (depth === 0) return start + mark.index + 2;
  }
  return text.length;
}

/** On MySQL, the isolation level precedes the BEGIN. */
export function beginsTransaction(text: string): boolean {
  return BEGINNING.test(text.replace(LEADING, ""));
}
