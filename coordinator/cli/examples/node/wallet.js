// The wallet service: keeps the guests' balances.

import { instrumentPg, middleware } from "accede";
import express from "express";
import pg from "pg";

/** Used unless `DATABASE_URL` is set. The port is that of `accede proxy`. */
const DEFAULT_DATABASE = "postgres://postgres@127.0.0.1:6543/wallet";
const LISTEN = new URL("http://127.0.0.1:8081");

const connectionString = process.env.DATABASE_URL ?? DEFAULT_DATABASE;
const pool = instrumentPg(new pg.Pool({ connectionString }));
pool.on("error", console.error); // otherwise a lost idle connection ends the process

const app = express();
app.use(middleware({ strict: true })); // first: it covers only the routes below it
app.use(express.json());

// Joins the caller's transaction: the pool takes the XID from the request.
app.post("/pay", async (request, response) => {
  const { owner, euros } = request.body ?? {};
  response.type("text");
  if (typeof owner !== "string" || !Number.isSafeInteger(euros) || euros < 0) {
    return response.status(422).send("send an owner and a whole number of euros");
  }
  const paid = await pool.query(
    "UPDATE account SET euros = euros - $1 WHERE owner = $2 AND euros >= $1",
    [euros, owner],
  );
  if (paid.rowCount === 0) {
    return response.status(409).send(`${owner} does not have ${euros} euros`);
  }
  return response.end();
});

app.get("/accounts/:owner", async (request, response) => {
  const { owner } = request.params;
  const { rows } = await pool.query("SELECT euros FROM account WHERE owner = $1", [owner]);
  response.type("text");
  if (rows.length === 0) return response.status(404).send(`${owner} has no account\n`);
  return response.send(`${owner} has ${rows[0].euros} euros\n`);
});

app.listen(Number(LISTEN.port), LISTEN.hostname, (error) => {
  if (error) throw error;
  console.log(`the wallet serves ${LISTEN.origin}`);
});
