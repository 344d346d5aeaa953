import { acquireHooked } from "./acquire.js";
import { runIn } from "./context.js";
import { once, wrap } from "./hook.js";
import { notePool } from "./key-database.js";
import { hookMysql2 } from "./mysql2-connection.js";
import { hookClient } from "./pg.js";

interface Client {
  readonly dialect: string;
  readonly driverName: string;
  acquireConnection(): unknown;
  releaseConnection(connection: unknown): unknown;
}

/** Makes every query of a Knex instance run under the XID of the task that awaits it. */
export function instrumentKnex<T extends { readonly client: Client }>(knex: T): T {
  const { client } = knex;
  const isPostgres = client.dialect === "postgresql";
  if (!isPostgres && client.driverName !== "mysql2") {
    throw new TypeError(
      `instrumentKnex needs the client "pg" or "mysql2", not "${client.driverName}"`,
    );
  }
  once(client, () => {
    wrap(client, "acquireConnection", (_, args, acquire) =>
      acquireHooked(() => acquire(...args), isPostgres ? hookClient : hookMysql2),
    );
    // A release can make the pool open a connection too.
    wrap(client, "releaseConnection", (_, args, release) =>
      runIn(undefined, () => release(...args)),
    );
    // `withUserParams` copies the client's enumerable properties.
    const copied = { enumerable: true };
    Object.defineProperties(client, { acquireConnection: copied, releaseConnection: copied });
  });
  notePool(knex);
  return knex;
}
