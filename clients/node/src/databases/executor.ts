/** Runs this package's statements in an application's local transaction, whatever its library. */
export interface Executor {
  /** The library's name for the database, such as `postgres`, `postgresql` or `mariadb`. */
  readonly database: string;
  /** Whether its statements run under the XID of the task that sends them. */
  readonly isHooked: boolean;
  /** Resolves to the number of rows that were written. */
  run(sql: string, values: unknown[]): PromiseLike<number | null | undefined>;
  rows(sql: string): PromiseLike<object[]>;
  /** When the local transaction began, if its connection is hooked. */
  readonly beganAt: number | undefined;
}
