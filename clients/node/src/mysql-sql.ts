// What a statement does to a local transaction of MySQL or MariaDB, whose answers have no tag.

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
const WRITE = /^(insert|replace|update|delete|call|load)\b/i;
const QUOTED = /'[^'\\]*(?:\\.[^'\\]*)*'|"[^"\\]*(?:\\.[^"\\]*)*"|`[^`]*`/;
const INERT = new RegExp(`${QUOTED.source}|${GAP}`, "gs");

export type Kind = "begin" | "commit" | "rollback" | "rollback to" | "write" | "other";

/** Other writes, such as one after WITH or after a semicolon, show in their row counts. */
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
