// A checkout that takes stock, charges a card and sends an email: all of it, or none.

import {
  Actions,
  InProgressError,
  instrumentPg,
  KeyReusedError,
  publish,
  retry,
  transaction,
  Verifier,
} from "accede";
import express from "express";
import pg from "pg";

interface Order {
  id: string;
  product: string;
  cents: number;
}

class SoldOut extends Error {}
class Declined extends Error {}

function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`set the variable ${name}; ../README.md lists them all`);
  return value;
}

const secret = setting("WEBHOOK_SECRET");
const providerUrl = setting("PROVIDER_URL");
const timeoutMs = 1000 * Number(setting("ORDER_TIMEOUT"));
const connectionString = setting("DATABASE_URL");
const pool = instrumentPg(new pg.Pool({ connectionString }));
pool.on("error", console.error);

/** Each of the provider's calls is idempotent by `reference`. */
async function provider(path: string, reference: string, fields?: object): Promise<string> {
  const response = await fetch(providerUrl + path, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ reference, ...fields }),
  });
  const text = await response.text();
  if (response.status === 402) throw new Declined("the card was declined");
  if (!response.ok) throw new Error(`the provider's ${path} failed: ${text}`);
  return text;
}

const actions = new Actions(`${setting("PUBLIC_URL")}/accede`, { secret });

const charge = actions.define("card.charge", {
  async run(call, { id, cents }: Order) {
    const payment = await provider("/authorize", call.key, { order: id, cents });
    return (JSON.parse(payment) as { id: string }).id;
  },
  confirm: (call) => provider("/capture", call.key),
  cancel: (call) => provider("/void", call.key),
  timeoutMs,
});

async function takeUnit(product: string): Promise<void> {
  const take = "UPDATE stock SET units = units - 1 WHERE product = $1 AND units > 0";
  const { rowCount } = await pool.query(take, [product]);
  if (rowCount === 0) throw new SoldOut(`${product} is sold out`);
}

async function save({ id, product, cents }: Order, payment: string): Promise<void> {
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    const insert = "INSERT INTO orders (id, product, cents, payment) VALUES ($1, $2, $3, $4)";
    await client.query(insert, [id, product, cents, payment]);
    await publish(client, "order.placed", { id });
    await client.query("COMMIT");
  } catch (error) {
    await client.query("ROLLBACK");
    throw error;
  } finally {
    client.release();
  }
}

function place(order: Order): Promise<{ id: string; payment: string }> {
  return transaction(
    "order",
    async () => {
      await retry(() => takeUnit(order.product));
      const payment = await charge(order);
      await save(order, payment);
      return { id: order.id, payment };
    },
    { key: order.id, request: order, timeoutMs },
  );
}

function statusOf(error: unknown): number {
  if (error instanceof Declined) return 402;
  if (error instanceof SoldOut) return 409;
  if (error instanceof KeyReusedError) return 422;
  return error instanceof InProgressError ? 425 : 503;
}

const app = express();
const verifier = new Verifier(secret);

app.get("/health", (_, response) => response.send("ok"));
app.use("/accede", actions.handler());

app.post("/orders", express.json(), async (request, response) => {
  const { id, product, cents } = Object(request.body) as Partial<Record<string, unknown>>;
  if (typeof id !== "string" || typeof product !== "string" || typeof cents !== "number") {
    response.status(400).json({ error: "an order needs an id, a product and cents" });
    return;
  }
  try {
    response.json(await place({ id, product, cents }));
  } catch (error) {
    response.status(statusOf(error)).json({ error: String(error) });
  }
});

app.post("/events/order-placed", express.raw({ type: () => true }), async (request, response) => {
  const message = verifier.message(request);
  const { id } = JSON.parse(message.body.toString()) as { id: string };
  await provider("/email", message.id, { order: id });
  response.sendStatus(204);
});

app.listen(Number(setting("PORT")), "127.0.0.1");
