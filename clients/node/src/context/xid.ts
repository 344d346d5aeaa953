const HEX = /^[0-9a-f]{16}$/i;
/** The form in which Seata's clients send an XID of this coordinator. */
const SEATA = /^0\.0\.0\.0:0:([1-9][0-9]{0,18})$/;

/** Returns the XID as 16 lowercase hex digits, which are safe to put into SQL. */
export function parseXid(text: string): string {
  const digits = HEX.test(text) ? `0x${text}` : SEATA.exec(text)?.[1];
  const number = BigInt(digits ?? 0);
  if (number === 0n || number >> 63n !== 0n) {
    throw new TypeError(`${quoted(text)} is not an XID, which has 16 hex digits`);
  }
  return number.toString(16).padStart(16, "0");
}

/** The coordinator's JSON has XIDs as decimal strings. */
export function toDecimal(xid: string): string {
  return BigInt(`0x${xid}`).toString();
}

export function fromDecimal(decimal: string): string {
  return parseXid(BigInt(decimal).toString(16).padStart(16, "0"));
}

/** Shows a value from outside in an error message. */
export function quoted(text: unknown): string {
  return JSON.stringify(String(text).slice(0, 40));
}
