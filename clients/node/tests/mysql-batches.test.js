// `retry` around one call that runs several statements, of which one meets a conflict.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";

import { job, retry, transaction } from "accede";

import { insert, newPool, newSequelize, PROXY, rows, visit } from "./mysql.js";

/** Not 40001, after which the proxy would first repeat the statement for all of --lock-wait. */
const CONFLICT = "SIGNAL SQLSTATE '45000'";

function asConflict(error) {
  throw error.sqlState === "45000" ? Object.assign(error, { sqlState: "40001" }) : error;
}

/** Runs `work(email, isFirstAttempt)` inside `repeat`, and returns the attempts and the visits. */
async function outcomeOf(repeat, work) {
  const email = randomUUID();
  await rows(insert(email));
  let attempts = 0;
  const attempt = () => work(email, ++attempts === 1).catch(asConflict);
  await job(() => repeat(attempt)).catch((error) => {
    assert.equal(error.sqlState, "40001", error);
  });
  const [{ visits }] = await rows("SELECT visits FROM buyer WHERE email = ?", [email]);
  return [attempts, visits];
}

async function withMariaDb(t, work) {
  const dialectOptions = { allowPublicKeyRetrieval: true, multipleStatements: true };
  const { connectionManager } = newSequelize(t, "mariadb", 1, PROXY, { dialectOptions });
  const connection = await connectionManager.getConnection();
  await work(connection).finally(() => connectionManager.releaseConnection(connection));
}

async function checkTexts(db) {
  const send = (text) => (email, fails) =>
    db
      .query(text.replace("WRITE", visit(email)).replace("FAIL", fails ? CONFLICT : "DO 1"))
      .finally(() => db.query("ROLLBACK"));
  for (const text of ["WRITE; FAIL", "SELECT 1; WRITE; FAIL", "BEGIN; WRITE; COMMIT; FAIL"])
    assert.deepEqual(await outcomeOf(retry, send(text)), [1, 1], text);
  for (const text of ["BEGIN; WRITE; FAIL; COMMIT", "SELECT '; DELETE;'; FAIL; WRITE; -- end"])
    assert.deepEqual(await outcomeOf(retry, send(text)), [2, 1], text);
}

test("a text of mysql2 is repeated unless it has committed a write", (t) =>
  checkTexts(newPool(t, { connectionLimit: 1, multipleStatements: true })));

test("a text of mariadb is repeated unless it has committed a write", (t) =>
  withMariaDb(t, checkTexts));

test("a batch of mariadb is repeated only if it has left nothing", async (t) => {
  await rows(`CREATE FUNCTION visit_unless(fails int) RETURNS int DETERMINISTIC NO SQL
    BEGIN IF fails THEN ${CONFLICT}; END IF; RETURN 1; END`);
  t.after(() => rows("DROP FUNCTION visit_unless"));
  await withMariaDb(t, async (db) => {
    const sql = "UPDATE buyer SET visits = visits + visit_unless(?) WHERE email = ?";
    const one = (email, fails) => db.batch(sql, [[Number(fails), email]]);
    const two = (email, fails) =>
      db.batch(sql, [
        [0, email],
        [Number(fails), email],
      ]);
    const atomic = async (email, fails) => {
      await db.beginTransaction();
      await two(email, fails)
        .then(() => db.commit())
        .finally(() => db.rollback());
    };
    const inside = (work) => transaction("test", () => retry(work));
    const around = (work) => retry(() => transaction("test", work));
    assert.deepEqual(await outcomeOf(inside, two), [1, 0]);
    assert.deepEqual(await outcomeOf(retry, two), [1, 1]);
    assert.deepEqual(await outcomeOf(around, two), [2, 2]);
    assert.deepEqual(await outcomeOf(retry, atomic), [2, 2]);
    assert.deepEqual(await outcomeOf(retry, one), [2, 1]);
  });
});
