// The booking service: books a room and charges the wallet service, in one global transaction.

import { setTimeout as sleep } from "node:timers/promises";

import { instrumentFetch, instrumentPg, OutcomeUnknownError, transaction } from "accede";
import express from "express";
import pg from "pg";

/** Used unless `DATABASE_URL` is set. The port is that of `accede proxy`. */
const DEFAULT_DATABASE = "postgres://postgres@127.0.0.1:6544/booking";
const LISTEN = new URL("http://127.0.0.1:8082");
const WALLET = "http://127.0.0.1:8081";

const connectionString = process.env.DATABASE_URL ?? DEFAULT_DATABASE;
const pool = instrumentPg(new pg.Pool({ connectionString }));
pool.on("error", console.error); // otherwise a lost idle connection ends the process
const fetch = instrumentFetch(); // a failed call rolls the transaction back

/**
 * A global transaction: returning commits in both databases, throwing undoes both.
 * @param {{ guest: string, room: string, euros: number, seconds?: number }} booking
 */
function book({ guest, room, euros, seconds = 0 }) {
  const work = async () => {
    await pool.query("INSERT INTO booking (room, guest) VALUES ($1, $2)", [room, guest]);
    const paid = await fetch(`${WALLET}/pay`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ owner: guest, euros }),
    });
    if (!paid.ok) throw new Error(await paid.text());
    await sleep(seconds * 1000); // keeps the transaction open after the payment
  };
  return transaction("book", work, { timeoutMs: 30_000 });
}

const app = express();
app.use(express.json());

app.post("/book", async (request, response) => {
  response.type("text");
  try {
    await book(request.body);
    response.send(`${request.body.guest} has the ${request.body.room} room\n`);
  } catch (error) {
    const { message } = /** @type {Error} */ (error);
    if (error instanceof OutcomeUnknownError) response.status(503).send(`${message}\n`);
    else response.status(409).send(`nothing is booked: ${message}\n`);
  }
});

app.get("/rooms", async (_request, response) => {
  const { rows } = await pool.query("SELECT room, guest FROM booking");
  response.type("text").send(rows.map(({ room, guest }) => `${room}: ${guest}\n`).join(""));
});

app.listen(Number(LISTEN.port), LISTEN.hostname, (error) => {
  if (error) throw error;
  console.log(`booking serves ${LISTEN.origin}`);
});
