/** Why the guards of PostgreSQL and MySQL refuse a statement. */
export const BYPASS: string =
  "this connection goes to the database itself, so its work would not be part of the global " +
  "transaction; connect to accede proxy instead, do the work inside local, or upgrade the proxy";
