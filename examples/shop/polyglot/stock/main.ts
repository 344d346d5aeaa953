// The shop's stock service with Express and Prisma. It takes part in the caller's transaction
// through `middleware` and `instrumentPrisma`, and a database URL that points to `accede proxy`.

import { PrismaMariaDb } from "@prisma/adapter-mariadb";
import { PrismaPg } from "@prisma/adapter-pg";
import { instrumentPrisma, middleware, retry } from "accede";
import express, { type NextFunction, type Request, type Response } from "express";

import { PrismaClient as MySqlClient } from "./generated/mysql/client.js";
import { PrismaClient as PostgresClient } from "./generated/postgresql/client.js";

/** COMMIT can wait seconds for a global lock, while other requests wait for the row or the pool. */
const WAIT_MS = 30_000;

const url = process.env.STOCK_DATABASE_URL ?? "";
const transactionOptions = { maxWait: WAIT_MS, timeout: WAIT_MS };
const prisma = instrumentPrisma(
  url.startsWith("mysql:")
    ? (new MySqlClient({ adapter: new PrismaMariaDb(url), transactionOptions }) as PostgresClient)
    : new PostgresClient({ adapter: new PrismaPg({ connectionString: url }), transactionOptions }),
);

interface Order {
  user: number;
  product: number;
  count: number;
}

class Refusal extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

function isOrder(body: Partial<Order> | undefined): body is Order {
  const numbers = [body?.user, body?.product, body?.count];
  return numbers.every((number = 0) => Number.isSafeInteger(number) && number > 0);
}

/** Takes the goods in one local transaction, and returns their unit price. */
function take({ user, product, count }: Order): Promise<number> {
  return prisma.$transaction(async (local) => {
    const taken = await local.stock.updateMany({
      where: { product, count: { gte: count } },
      data: { count: { decrement: count } },
    });
    if (taken.count === 0) throw new Refusal(422, `product ${String(product)} is sold out`);
    await local.watch.deleteMany({ where: { user, product } });
    const { unitPrice } = await local.stock.findUniqueOrThrow({ where: { product } });
    return Number(unitPrice);
  });
}

const app = express();
app.use(middleware({ strict: true }));

app.get("/health", (_request, response) => {
  response.end();
});

app.post("/", express.json(), async (request, response) => {
  const order = request.body as Partial<Order> | undefined;
  if (!isOrder(order)) throw new Refusal(400, "user, product and count must be positive integers");
  response.json(await retry(() => take(order)));
});

// Express's own errors, such as that for invalid JSON, have a status too.
app.use((error: Partial<Refusal>, _request: Request, response: Response, next: NextFunction) => {
  if (response.headersSent) next(error);
  else
    response
      .status(error.status ?? 503)
      .type("text")
      .send(error.message);
});

const { hostname, port } = new URL(`http://${process.argv[2]}`);
app.listen(Number(port), hostname, (error) => {
  if (error) throw error;
});
process.on("SIGTERM", () => process.exit(0));
